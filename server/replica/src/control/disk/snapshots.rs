//! Sends snapshots to peers and installs snapshots received from them. A snapshot is the sender's
//! checkpoint, that is, its keystore-file. The Raft core decides when a peer needs one.
//!
//! **Sending.** While a checkpoint is being sent, both the checkpoint and the log after it are
//! retained. They are released if the peer goes silent or stops making progress, because the log
//! would otherwise fill the disk. Such a peer starts over with the newest checkpoint.
//!
//! **Receiving.**
//!
//! 1. The chunks are written to a file next to the keystore-file.
//! 2. The complete snapshot is verified and made durable.
//! 3. The old state is freed before the snapshot is loaded, so the server needs memory for only one
//!    of them. If the snapshot cannot be read at this point, the server restarts from its previous
//!    files.
//! 4. The snapshot waits for all earlier disk writes to finish.
//! 5. The snapshot replaces the keystore-file, the log is reset to start after it, and the server
//!    continues with the snapshot's state.

use std::collections::BTreeMap;
use std::sync::mpsc::Sender;
use std::time::Duration;

use raft::{Index, NodeId, SnapshotMeta, SnapshotTask, Time};
use state::keystore::Keystore;

use super::checkpoints::Checkpoints;
use super::log::Log;
use crate::control::shutdown::Shutdown;
use crate::control::{NeedsRestart, SnapshotStore, elapsed};
use crate::requests::{Driver, Now};

/// The maximum number of snapshot bytes in one message.
///
/// Only one chunk is in flight at a time, so this is the amount transferred per round trip. A round
/// trip involves six threads, each of which has to wait for a CPU on a busy machine. With 1 MiB
/// chunks, a fully loaded server received only 6 MB per second. Copying a chunk takes about a
/// millisecond, and urgent messages never queue behind one.
pub const CHUNK_BYTES: u64 = 4 * 1024 * 1024;

/// A checkpoint is released when no chunk has been requested for a peer for this long, which means
/// that the peer has the snapshot or is gone.
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// A checkpoint is also released when the peer makes no progress for this long, for example because
/// its disk is full. The timeout is long because a peer may need minutes to load a large snapshot
/// after the last chunk.
const STUCK_AFTER: Duration = Duration::from_secs(300);

/// No chunks are read for a peer that has been silent for this many maximum election timeouts.
const SILENT_AFTER_TIMEOUTS: Time = 2;

/// While a standby receives a snapshot, the log after that snapshot is retained for at most this
/// many checkpoints. Between two checkpoints, the log grows by the size of the data. A standby that
/// needs longer therefore receives data more slowly than clients write it, and would never catch
/// up.
const STANDBY_CHECKPOINTS: u32 = 2;

/// A received snapshot that is complete and durably stored next to the keystore-file.
#[derive(Debug)]
pub struct ReceivedSnapshot {
    /// The snapshot's index, term and membership.
    pub meta: SnapshotMeta,
    /// The snapshot's length in bytes.
    pub next_offset: u64,
    /// The state loaded from the snapshot.
    pub keystore: Keystore,
}

/// A chunk of the newest checkpoint, read in response to `SnapshotTask::Read`.
#[derive(Debug)]
pub struct Chunk {
    /// The index, term and membership of the checkpoint.
    pub meta: SnapshotMeta,
    /// Byte offset of `data`.
    pub offset: u64,
    /// Bytes of the keystore-file. If empty and not `done`, no checkpoint can be read.
    pub data: Vec<u8>,
    /// Whether this is the last chunk.
    pub done: bool,
}

/// The reason why a chunk of the checkpoint could not be read.
#[derive(Debug)]
pub enum ChunkReadError {
    /// The file is temporarily unreadable, for example because too many files are open.
    Transient(String),
    /// The file is damaged or missing.
    Damaged(String),
}

/// The state of a snapshot transfer to one peer.
#[derive(Default, Debug)]
struct OutgoingSnapshot {
    /// The snapshot's last index, known once its first chunk has been read.
    index: Option<Index>,
    /// Whether a chunk is being read.
    is_reading: bool,
    /// When the Raft core last requested a chunk.
    requested_at: Time,
    /// The snapshot index and offset of the furthest chunk requested so far.
    furthest: Option<(Index, u64)>,
    /// When the furthest chunk was first requested.
    advanced: Time,
    /// The number of checkpoints that have ended since the first chunk of this snapshot was read.
    checkpoints: u32,
}

impl OutgoingSnapshot {
    /// Records that the Raft core requested a chunk.
    fn record_request(&mut self, now: Now, index: Index, offset: u64) {
        self.requested_at = now.mono_us;
        if Some((index, offset)) > self.furthest {
            (self.furthest, self.advanced) = (Some((index, offset)), now.mono_us);
        }
    }

    /// Returns whether the checkpoint and the log after it should still be retained for the peer.
    fn is_active(&self, now: Now) -> bool {
        elapsed(now, self.requested_at) < FORGET_AFTER && elapsed(now, self.advanced) < STUCK_AFTER
    }
}

/// Returns whether the leader has not heard from `peer` recently. The Raft core keeps requesting
/// chunks even for a silent peer.
fn is_silent(driver: &Driver, now: Now, peer: NodeId) -> bool {
    let node = driver.node();
    let limit = SILENT_AFTER_TIMEOUTS * node.config().election_timeout_max_us;
    let status = node.status().peers.into_iter().find(|status| status.id == peer);
    status.is_none_or(|status| now.mono_us.saturating_sub(status.last_contact) > limit)
}

/// The state of this server's outgoing and incoming snapshot transfers.
#[derive(Default, Debug)]
pub(crate) struct Snapshots {
    sending: BTreeMap<NodeId, OutgoingSnapshot>,
    /// The time at which the last chunk arrived.
    received: Option<Time>,
    /// The channel to a thread that loads a complete snapshot once it receives the old state.
    reader: Option<Sender<Keystore>>,
    /// A complete snapshot that is waiting for earlier disk writes to finish.
    arrived: Option<ReceivedSnapshot>,
    /// The snapshot that is replacing the keystore-file.
    placing: Option<ReceivedSnapshot>,
}

impl Snapshots {
    /// Carries out a snapshot task from the Raft core.
    pub(crate) fn handle_task(
        &mut self,
        now: Now,
        task: SnapshotTask,
        driver: &Driver,
        devices: &mut impl SnapshotStore,
    ) {
        match task {
            SnapshotTask::Read { peer, .. } if is_silent(driver, now, peer) => {}
            SnapshotTask::Read { peer, index, offset } => {
                let sending = self.sending.entry(peer).or_default();
                sending.record_request(now, index, offset);
                // If a chunk is already being read, the core is only repeating its request.
                if !std::mem::replace(&mut sending.is_reading, true) {
                    devices.read_chunk(peer, index, offset);
                }
            }
            SnapshotTask::Write { meta, offset, data, done } => {
                self.received = Some(now.mono_us);
                devices.write_chunk(meta, offset, data, done);
            }
        }
    }

    /// Returns the index of the oldest snapshot that is being sent, whose receiver needs the log
    /// after it. Also releases stale transfers. Must be called exactly once at the end of each
    /// checkpoint.
    pub(crate) fn oldest_sent(
        &mut self,
        now: Now,
        driver: &Driver,
        devices: &mut impl SnapshotStore,
    ) -> Option<Index> {
        self.sending.retain(|peer, sending| {
            let keep = sending.is_reading || sending.is_active(now);
            if !keep {
                devices.forget_snapshot(*peer);
            }
            keep
        });
        let needed = self.sending.iter_mut().filter_map(|(peer, sending)| {
            sending.checkpoints += 1;
            let is_outrun =
                sending.checkpoints > STANDBY_CHECKPOINTS && driver.roster().is_standby(*peer);
            sending.index.filter(|_| !is_outrun)
        });
        needed.min()
    }

    /// Removes a partially received snapshot whose transfer was abandoned. A snapshot that is being
    /// installed is kept, because loading it can take a long time after the last chunk.
    pub(crate) fn remove_if_abandoned(
        &self,
        now: Now,
        driver: &Driver,
        devices: &mut impl SnapshotStore,
    ) {
        let is_abandoned = self.received.is_none_or(|at| elapsed(now, at) > FORGET_AFTER);
        if is_abandoned && !driver.node().is_installing() {
            devices.remove_partial();
        }
    }

    /// Handles the result of writing a received chunk, including the case that the snapshot had to
    /// be abandoned.
    pub(crate) fn chunk_written(
        &mut self,
        now: Now,
        index: Index,
        next_offset: u64,
        driver: &mut Driver,
        shutdown: &mut Shutdown,
    ) {
        if driver.local.awaits_snapshot {
            let why = "a snapshot was received completely but cannot be read, and the previous \
                     state was already discarded to free memory for it";
            return shutdown.end(NeedsRestart::memory_failed(why).into());
        }
        self.reader = None;
        driver.node_mut().snapshot_written(now.mono_us, index, next_offset, None);
    }

    /// Hands the current state to `reader` to be freed, which makes memory available for the
    /// snapshot. If a checkpoint is being written, this is deferred until the checkpoint no longer
    /// needs the state.
    pub(crate) fn release_state(
        &mut self,
        now: Now,
        reader: Sender<Keystore>,
        driver: &mut Driver,
        checkpoints: &Checkpoints,
    ) {
        if checkpoints.is_writing() {
            self.reader = Some(reader);
        } else if let Some(state) = driver.release_state(now) {
            // If the reader has stopped waiting, the state is freed here instead.
            let _ = reader.send(state);
        }
    }

    /// Releases the old state if that was deferred for the checkpoint that just ended.
    pub(crate) fn checkpoint_ended(
        &mut self,
        now: Now,
        driver: &mut Driver,
        checkpoints: &Checkpoints,
    ) {
        if let Some(reader) = self.reader.take() {
            self.release_state(now, reader, driver, checkpoints);
        }
    }

    /// Accepts a complete snapshot. It is installed only if the Raft core is still waiting for it.
    pub(crate) fn arrived(&mut self, now: Now, arrived: ReceivedSnapshot, driver: &mut Driver) {
        if driver.node().is_installing() {
            self.arrived = Some(arrived);
        } else {
            driver.node_mut().snapshot_written(now.mono_us, arrived.meta.index, 0, None);
        }
    }

    /// Passes a chunk that was read for `peer` to the Raft core. A failed read is passed on as an
    /// empty chunk, which makes the core retry later.
    pub(crate) fn chunk_read(
        &mut self,
        now: Now,
        peer: NodeId,
        chunk: Result<Chunk, ChunkReadError>,
        driver: &mut Driver,
        checkpoints: &mut Checkpoints,
    ) {
        if let Some(sending) = self.sending.get_mut(&peer) {
            sending.is_reading = false;
            let index = chunk.as_ref().ok().map(|chunk| chunk.meta.index);
            if std::mem::replace(&mut sending.index, index) != index {
                sending.checkpoints = 0;
            }
        }
        let chunk = chunk.unwrap_or_else(|unread| {
            match unread {
                ChunkReadError::Transient(error) => {
                    tracing::warn!(error, "the checkpoint cannot be sent now: it is tried again");
                }
                ChunkReadError::Damaged(error) => {
                    tracing::error!(
                        error,
                        "the checkpoint cannot be sent, so a new one will be written"
                    );
                    checkpoints.renew();
                }
            }
            Chunk { meta: SnapshotMeta::default(), offset: 0, data: Vec::new(), done: false }
        });
        let Chunk { meta, offset, data, done } = chunk;
        driver.node_mut().snapshot_chunk(now.mono_us, peer, meta, offset, data, done);
    }

    /// Starts installing a complete snapshot once all earlier disk writes have finished and no
    /// checkpoint is being written, since an older checkpoint would overwrite the snapshot.
    /// `has_batch` is whether a batch is waiting to be written to the log.
    pub(crate) fn install_if_ready(
        &mut self,
        has_batch: bool,
        log: &mut Log,
        checkpoints: &Checkpoints,
        devices: &mut impl SnapshotStore,
    ) {
        let is_disk_idle = !log.is_busy() && !has_batch && !checkpoints.is_writing();
        if is_disk_idle && let Some(arrived) = self.arrived.take() {
            log.begin_placing(arrived.meta.index);
            devices.place_snapshot(&arrived.meta);
            self.placing = Some(arrived);
        }
    }

    /// Switches to the snapshot's state after the snapshot has replaced the keystore-file.
    pub(crate) fn placed(
        &mut self,
        now: Now,
        driver: &mut Driver,
        checkpoints: &mut Checkpoints,
        devices: &mut impl SnapshotStore,
    ) {
        let Some(ReceivedSnapshot { meta, next_offset, keystore }) = self.placing.take() else {
            return;
        };
        tracing::info!(index = meta.index, keys = keystore.len(), "continuing with the snapshot");
        checkpoints.installed(meta.index, keystore.memory_bytes());
        let old = driver.handle_snapshot(now, next_offset, meta, keystore);
        devices.drop_in_background(old);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Now {
        Now { mono_us: seconds * 1_000_000, wall_ms: 0 }
    }

    /// Returns the second at which a transfer is abandoned if the core requests one of `offsets`
    /// per second.
    fn abandoned_at(offsets: impl Iterator<Item = u64>) -> Option<u64> {
        let mut sending = OutgoingSnapshot::default();
        let mut is_over = |&(second, offset): &(u64, u64)| {
            sending.record_request(at(1000 + second), 7, offset);
            !sending.is_active(at(1000 + second))
        };
        (0..3600).zip(offsets).find(&mut is_over).map(|(second, _)| second)
    }

    #[test]
    fn log_is_retained_while_peer_makes_progress() {
        assert_eq!(abandoned_at((0..).map(|second| second / 200)), None);
        assert_eq!(abandoned_at(std::iter::repeat(0)), Some(300));
        // The peer's disk fills up after three chunks, so it keeps starting over.
        assert_eq!(abandoned_at((0..3).cycle()), Some(302));
    }
}
