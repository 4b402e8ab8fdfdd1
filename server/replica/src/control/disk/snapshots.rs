//! Transfers of snapshots to peers and to this server.
//!
//! **To a peer.** While a checkpoint is being sent, it is kept, and so is the log after it. That
//! ends if the peer is silent or does not get on, because the log would fill the disk. Such a peer
//! begins again with the newest checkpoint.
//!
//! **To this server.**
//!
//! 1. The chunks are written beside the keystore-file.
//! 2. The whole snapshot is checked and made durable.
//! 3. The old state is freed, and that of the snapshot is read. So a server needs memory for one of
//!    them. If the disk cannot read it now, the server begins again with the files that it had.
//! 4. The snapshot waits until all earlier writes to the disk are done.
//! 5. It replaces the keystore-file, the log starts anew after it, and the server continues with
//!    its state.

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

/// Bytes of a snapshot in one message.
///
/// Only one chunk travels at a time, so this is the amount per round trip. Six threads take part in
/// a round trip, and on a busy machine each waits for its turn. With 1 MiB, a server under full
/// load received only 6 MB in a second. Copying a chunk takes about a millisecond, and no urgent
/// message waits behind it.
pub const CHUNK_BYTES: u64 = 4 * 1024 * 1024;

/// A checkpoint is released when a peer has not asked for it for this long: the peer has it, or is
/// gone.
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// It is also released if the peer has come no further for this long, as when its disk is full. A
/// peer that has the last chunk may need minutes to read a large snapshot.
const STUCK_AFTER: Duration = Duration::from_secs(300);

/// No chunk is read for a peer that has not answered for so many of the longest election timeouts.
const SILENT_AFTER_TIMEOUTS: Time = 2;

/// The log after a standby's snapshot outlasts so many checkpoints. Between two, the log grows by the
/// size of the data. So a standby that needs longer is slower than the writes, and would never catch up.
const STANDBY_CHECKPOINTS: u32 = 2;

/// A snapshot that has arrived. It is whole, and durable beside the keystore-file.
#[derive(Debug)]
pub struct Arrived {
    /// Its index, term and membership.
    pub meta: SnapshotMeta,
    /// Its length in bytes.
    pub next_offset: u64,
    /// The state that it contains.
    pub keystore: Keystore,
}

/// A chunk of the newest checkpoint, in answer to `SnapshotTask::Read`.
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

/// The reason why no chunk of the checkpoint was read.
#[derive(Debug)]
pub enum Unread {
    /// The file cannot be opened or read for now, for example because too many files are open.
    ForNow(String),
    /// The file is damaged or missing.
    Damaged(String),
}

/// A peer that receives a snapshot.
#[derive(Default, Debug)]
struct Sending {
    /// The last index in the snapshot, once its first chunk was read.
    index: Option<Index>,
    /// A chunk is being read.
    is_reading: bool,
    /// The time at which the core last asked for a chunk.
    asked: Time,
    /// The furthest chunk that it has asked for: the index of the snapshot, and the offset.
    furthest: Option<(Index, u64)>,
    /// The time at which it first asked for that one.
    advanced: Time,
    /// The checkpoints that have ended since the first chunk of this snapshot.
    checkpoints: u32,
}

impl Sending {
    /// Notes that the core asks for a chunk.
    fn asks(&mut self, now: Now, index: Index, offset: u64) {
        self.asked = now.mono_us;
        if Some((index, offset)) > self.furthest {
            (self.furthest, self.advanced) = (Some((index, offset)), now.mono_us);
        }
    }

    /// Whether the checkpoint and the log after it are still kept for the peer.
    fn goes_on(&self, now: Now) -> bool {
        elapsed(now, self.asked) < FORGET_AFTER && elapsed(now, self.advanced) < STUCK_AFTER
    }
}

/// Whether the leader has not heard of the peer for a while. The core goes on asking for chunks.
fn is_silent(driver: &Driver, now: Now, peer: NodeId) -> bool {
    let node = driver.node();
    let limit = SILENT_AFTER_TIMEOUTS * node.config().election_timeout_max_us;
    let status = node.status().peers.into_iter().find(|status| status.id == peer);
    status.is_none_or(|status| now.mono_us.saturating_sub(status.last_contact) > limit)
}

#[derive(Default, Debug)]
pub(crate) struct Snapshots {
    sending: BTreeMap<NodeId, Sending>,
    /// The time at which the last chunk arrived.
    received: Option<Time>,
    /// It reads a whole snapshot once it gets the old state.
    reader: Option<Sender<Keystore>>,
    /// A whole snapshot, while it waits for earlier writes to the disk.
    arrived: Option<Arrived>,
    /// The snapshot that is replacing the keystore-file.
    placing: Option<Arrived>,
}

impl Snapshots {
    /// Carries out a task of the core.
    pub(crate) fn task(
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
                sending.asks(now, index, offset);
                // If a chunk is being read already, this is a repetition by the core.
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

    /// The index of the oldest snapshot that is being sent. Its receiver needs the log after it.
    /// Call it once at the end of each checkpoint.
    pub(crate) fn oldest_sent(
        &mut self,
        now: Now,
        driver: &Driver,
        devices: &mut impl SnapshotStore,
    ) -> Option<Index> {
        self.sending.retain(|peer, sending| {
            let stays = sending.is_reading || sending.goes_on(now);
            if !stays {
                devices.forget_snapshot(*peer);
            }
            stays
        });
        let needed = self.sending.iter_mut().filter_map(|(peer, sending)| {
            sending.checkpoints += 1;
            let is_outrun =
                sending.checkpoints > STANDBY_CHECKPOINTS && driver.roster().is_standby(*peer);
            sending.index.filter(|_| !is_outrun)
        });
        needed.min()
    }

    /// Removes an arriving snapshot whose transfer was abandoned. After its last chunk, it may be
    /// read for a long time.
    pub(crate) fn consider_leftover(
        &self,
        now: Now,
        driver: &Driver,
        devices: &mut impl SnapshotStore,
    ) {
        let is_left = self.received.is_none_or(|at| elapsed(now, at) > FORGET_AFTER);
        if is_left && !driver.node().is_installing() {
            devices.remove_leftover();
        }
    }

    /// A chunk was written, or the snapshot had to be given up.
    pub(crate) fn chunk_written(
        &mut self,
        now: Now,
        index: Index,
        next_offset: u64,
        driver: &mut Driver,
        shutdown: &mut Shutdown,
    ) {
        if driver.local.awaits_state {
            let why =
                "a snapshot was whole, but cannot be read, and the state has made room for it";
            return shutdown.end(NeedsRestart::memory_failed(why).into());
        }
        self.reader = None;
        driver.node_mut().snapshot_written(now.mono_us, index, next_offset, None);
    }

    /// Lets go of the state, so that there is memory for that of a snapshot. A checkpoint that is
    /// being written needs it until then.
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
            // If the reader no longer waits, the state is freed here.
            let _ = reader.send(state);
        }
    }

    /// No checkpoint is being written any more.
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

    /// A whole snapshot has arrived. It only replaces the log if the core waits for it.
    pub(crate) fn arrived(&mut self, now: Now, arrived: Arrived, driver: &mut Driver) {
        if driver.node().is_installing() {
            self.arrived = Some(arrived);
        } else {
            driver.node_mut().snapshot_written(now.mono_us, arrived.meta.index, 0, None);
        }
    }

    pub(crate) fn chunk_read(
        &mut self,
        now: Now,
        peer: NodeId,
        chunk: Result<Chunk, Unread>,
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
                Unread::ForNow(error) => {
                    tracing::warn!(error, "the checkpoint cannot be sent now: it is tried again");
                }
                Unread::Damaged(error) => {
                    tracing::error!(error, "the checkpoint cannot be sent: a new one is written");
                    checkpoints.renew();
                }
            }
            Chunk { meta: SnapshotMeta::default(), offset: 0, data: Vec::new(), done: false }
        });
        let Chunk { meta, offset, data, done } = chunk;
        driver.node_mut().snapshot_chunk(now.mono_us, peer, meta, offset, data, done);
    }

    /// Begins to put a whole snapshot in place, once two conditions hold: earlier writes to the
    /// disk are done, and no older checkpoint is being written, which would replace it.
    /// `has_batch`: a batch waits for the log.
    pub(crate) fn consider_install(
        &mut self,
        has_batch: bool,
        log: &mut Log,
        checkpoints: &Checkpoints,
        devices: &mut impl SnapshotStore,
    ) {
        let free = !log.is_busy() && !has_batch && !checkpoints.is_writing();
        if free && let Some(arrived) = self.arrived.take() {
            log.begin_placing(arrived.meta.index);
            devices.place_snapshot(&arrived.meta);
            self.placing = Some(arrived);
        }
    }

    /// The snapshot is in place: continues with its state.
    pub(crate) fn placed(
        &mut self,
        now: Now,
        driver: &mut Driver,
        checkpoints: &mut Checkpoints,
        devices: &mut impl SnapshotStore,
    ) {
        let Some(Arrived { meta, next_offset, keystore }) = self.placing.take() else {
            return;
        };
        tracing::info!(index = meta.index, keys = keystore.len(), "continuing with the snapshot");
        checkpoints.installed(meta.index, keystore.memory_bytes());
        let old = driver.handle_snapshot(now, next_offset, meta, keystore);
        devices.let_go(old);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Now {
        Now { mono_us: seconds * 1_000_000, wall_ms: 0 }
    }

    /// The second in which a transfer is given up, if the core asks for these offsets, one a second.
    fn given_up(offsets: impl Iterator<Item = u64>) -> Option<u64> {
        let mut sending = Sending::default();
        let mut is_over = |&(second, offset): &(u64, u64)| {
            sending.asks(at(1000 + second), 7, offset);
            !sending.goes_on(at(1000 + second))
        };
        (0..3600).zip(offsets).find(&mut is_over).map(|(second, _)| second)
    }

    #[test]
    fn the_log_is_kept_for_a_peer_as_long_as_it_gets_on() {
        assert_eq!(given_up((0..).map(|second| second / 200)), None);
        assert_eq!(given_up(std::iter::repeat(0)), Some(300));
        // Its disk is full after three chunks, so it begins again and again.
        assert_eq!(given_up((0..3).cycle()), Some(302));
    }
}
