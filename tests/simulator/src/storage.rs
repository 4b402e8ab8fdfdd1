//! Simulates a server's background disk work: syncing batches, reading old entries, writing
//! checkpoints and transferring snapshots in chunks. The server loop receives the results as
//! inputs, just as it does from the real server's threads.

use std::io::{Error, ErrorKind};
use std::sync::mpsc;

use cluster::control::Trouble;
use raft::{Fetch, Index, SnapshotMeta, SnapshotTask};
use replica::control::{Chunk, ChunkReadError, Input, RETRY_LOG_AFTER, ReceivedSnapshot};
use state::keystore::FrozenKeystore;
use storage::keystore_file::WriteError;

use crate::control::micros;
use crate::dials::Dial;
use crate::disk::{decode_keystore, encode_keystore};
use crate::event::Event;
use crate::host::{DiskMode, Errand, Host};
use crate::queue::Micros;
use crate::world::World;

/// Most syncs of a log at a time.
const MOST_SYNCS: usize = 8;

/// Too many open files.
const EMFILE: i32 = 24;

/// The longest time that a slow disk takes to read a large snapshot back.
const LONGEST_READ: Micros = 12_000_000;

/// A snapshot that finds no room fails after this time.
const FULL_PAUSE: Micros = 1_000_000;

impl World {
    fn sync_latency(&mut self, host: usize) -> Micros {
        let usual = 20 + self.disk_rng.around(self.plan.sync) + self.plan.stall_left(self.now);
        match self.hosts[host].disk_mode {
            DiskMode::Slow => usual + self.disk_rng.between(10_000, 500_000),
            _ => usual,
        }
    }

    /// The time for the next chunk of a snapshot. After the last one, the whole snapshot is read
    /// back.
    fn chunk_latency(&mut self, host: usize) -> Micros {
        let usual = self.disk_rng.between(50, 2_000);
        let Host { disk_mode: DiskMode::Slow, process: Some(process), .. } = &self.hosts[host]
        else {
            return usual;
        };
        match process.ports.chunks.front() {
            Some(SnapshotTask::Write { done: true, .. }) if self.disk_rng.chance(250) => {
                let latency = self.disk_rng.below(LONGEST_READ);
                self.ending.slow_until = self.ending.slow_until.max(self.now + latency);
                latency
            }
            _ => usual + self.disk_rng.between(10_000, 500_000),
        }
    }

    /// Begins a task of a turn.
    pub(crate) fn run_errand(&mut self, host: usize, errand: Errand) {
        let life = self.hosts[host].life;
        let (after, event) = match errand {
            Errand::Dial => return self.dial_after(host, 0, Dial::Begins),
            Errand::Sync => {
                let latency = self.sync_latency(host);
                let Host { disk, process: Some(process), .. } = &mut self.hosts[host] else {
                    return;
                };
                process.wrote_at.push_back(self.now);
                // Syncs overlap in every other run. The word of that may come after the sync's end.
                if self.plan.seed % 2 == 1
                    && !process.inline
                    && process.wrote_at.len() < MOST_SYNCS
                    && let Some(mark) = disk.unsynced()
                {
                    let within = if self.disk_rng.chance(100) { 2 * latency } else { latency / 3 };
                    self.queue.push(
                        self.now + self.disk_rng.below(within),
                        Event::Syncing { host, life, mark },
                    );
                }
                (latency, Event::DiskDone { host, life })
            }
            Errand::Fetch(fetch) => {
                (self.disk_rng.between(50, 2_000), Event::Fetched { host, life, fetch })
            }
            Errand::Run(task) => {
                let most = if self.disk_rng.chance(20) { 300_000 } else { 3_000 };
                (self.disk_rng.between(50, most), Event::Run { host, life, task })
            }
            Errand::Checkpoint(checkpoint) => {
                let after = self.disk_rng.between(1_000, 200_000);
                (after, Event::Checkpointed { host, life, checkpoint })
            }
            Errand::Chunk(task) => {
                self.note_transfer(host, &task);
                let Some(process) = &mut self.hosts[host].process else { return };
                process.ports.chunks.push_back(task);
                if process.ports.chunks.len() > 1 {
                    return;
                }
                (self.chunk_latency(host), Event::Chunk { host, life })
            }
            Errand::Place(meta) => {
                (self.disk_rng.between(500, 20_000), Event::Placed { host, life, meta })
            }
            Errand::CloseLink(peer) => return self.close_peer_link(host, peer),
        };
        self.queue.push(self.now + after, event);
    }

    /// The disk has finished a batch, or failed.
    pub(crate) fn disk_done(&mut self, host: usize) {
        self.fingerprint(5, host);
        let Host { paused, disk_mode, life, .. } = self.hosts[host];
        if paused {
            return self.queue.push(self.now + 1_000, Event::DiskDone { host, life });
        }
        self.out.watch.trace.host = host;
        let at = &mut self.hosts[host];
        match disk_mode {
            DiskMode::Failing => at.sync_failed(self.now, &mut self.out),
            DiskMode::Full | DiskMode::NoFiles { fit: 0 } => {
                let trouble = match disk_mode {
                    DiskMode::Full => Trouble::DiskFull,
                    _ => Trouble::TooManyFiles,
                };
                at.cannot_write(self.now, trouble, &mut self.out);
                let again = self.now + micros(RETRY_LOG_AFTER);
                if let Some(process) = &mut self.hosts[host].process {
                    // Only the attempt that succeeds says how fast the disk is.
                    process.wrote_at.iter_mut().for_each(|at| *at = again);
                }
                let after = self.sync_latency(host);
                self.queue.push(again + after, Event::DiskDone { host, life });
            }
            DiskMode::NoFiles { fit } => {
                at.disk_mode = DiskMode::NoFiles { fit: fit - 1 };
                at.synced(self.now, &mut self.out);
            }
            DiskMode::Fine | DiskMode::Slow => at.synced(self.now, &mut self.out),
        }
        self.check_version(host);
        self.check_time(host);
        self.settle(host);
        if self.hosts[host].is_awake() && self.hosts[host].has_work(self.now) {
            self.turn(host);
        }
    }

    /// Reads entries for a slow peer. If they are unreadable, a new checkpoint is written from
    /// memory, and the peer gets a snapshot.
    pub(crate) fn fetched(&mut self, host: usize, fetch: Fetch) {
        let Fetch { peer, from, to, max_bytes } = fetch;
        if let DiskMode::NoFiles { .. } = self.hosts[host].disk_mode {
            return self.give(host, Input::Fetched { peer, entries: Vec::new() });
        }
        let entries = self.hosts[host].disk.read(from, to, max_bytes);
        if !self.hosts[host].disk.is_readable(from) {
            self.out.watch.trace.note(|| format!("h{host} cannot read entry {from}"));
            self.has_reason(host);
            self.give(host, Input::LogDamaged);
        }
        self.give(host, Input::Fetched { peer, entries });
    }

    pub(crate) fn checkpointed(
        &mut self,
        host: usize,
        (state, meta): (FrozenKeystore, SnapshotMeta),
    ) {
        let Host { disk, disk_mode, .. } = &mut self.hosts[host];
        let index = meta.index;
        let written = match disk_mode {
            DiskMode::Full => Err(WriteError::Io(ErrorKind::StorageFull.into())),
            DiskMode::Failing => Err(WriteError::Io(Error::other("input/output error"))),
            DiskMode::NoFiles { .. } => Err(WriteError::Io(Error::from_raw_os_error(EMFILE))),
            DiskMode::Fine | DiskMode::Slow => encode_keystore(&state, &meta),
        };
        let known = disk.checkpoint().0.index;
        if index < known {
            let what = format!("h{host} writes the one at {index} over that at {known}");
            return self.fail("a checkpoint replaces nothing newer", what);
        }
        self.out.watch.trace.note(|| match &written {
            Ok(_) => format!("h{host} has a checkpoint at {index}"),
            Err(error) => format!("h{host} has no checkpoint at {index}: {error}"),
        });
        let result = written.map(|bytes| {
            disk.put_checkpoint(meta, bytes);
            index
        });
        if let Err(error) = &result {
            self.check_write_error(host, error);
            self.has_reason(host);
        }
        self.give(host, Input::Checkpointed(result));
    }

    /// The server is told of a reason for a checkpoint.
    fn has_reason(&mut self, host: usize) {
        if let Some(process) = &mut self.hosts[host].process {
            process.ports.reasons.add();
            process.bounds.allow_retry(self.now);
        }
    }

    /// Transfers the next chunk of a snapshot.
    pub(crate) fn chunk(&mut self, host: usize) {
        let Host { disk, disk_mode, life, process, .. } = &mut self.hosts[host];
        let Some(process) = process else { return };
        if !disk_mode.makes_files()
            && let Some(SnapshotTask::Write { meta, .. }) = process.ports.chunks.front()
        {
            // The next chunk waits for the end of the pause, too.
            disk.arriving = None;
            let event = Event::GivenUp { host, life: *life, index: meta.index };
            return self.queue.push(self.now + FULL_PAUSE, event);
        }
        let Some(task) = self.next_chunk(host) else { return };
        let input = match task {
            SnapshotTask::Read { peer, index, offset } => {
                let chunk = self.read_chunk(host, peer, index, offset);
                match &chunk {
                    Ok(chunk) => self.mind_transfer(host, peer, chunk),
                    Err(ChunkReadError::Damaged(_)) => self.has_reason(host),
                    Err(ChunkReadError::Transient(_)) => {}
                }
                Input::ChunkRead { peer, chunk }
            }
            SnapshotTask::Write { meta, offset, data, done } => {
                match self.write_chunk(host, meta, offset, &data, done) {
                    Some(input) => input,
                    None => return,
                }
            }
        };
        self.give(host, input);
    }

    /// The pause after a failed write is over.
    pub(crate) fn given_up(&mut self, host: usize, index: Index) {
        if self.next_chunk(host).is_some() {
            self.give(host, Input::ChunkWritten { index, next_offset: 0 });
        }
    }

    /// Takes the oldest chunk, and begins with the one after it.
    fn next_chunk(&mut self, host: usize) -> Option<SnapshotTask> {
        let chunks = &mut self.hosts[host].process.as_mut()?.ports.chunks;
        let task = chunks.pop_front()?;
        if !chunks.is_empty() {
            let at = self.now + self.chunk_latency(host);
            let life = self.hosts[host].life;
            self.queue.push(at, Event::Chunk { host, life });
        }
        Some(task)
    }

    /// Reads a chunk of the checkpoint that this peer receives, or of the newest one. Never sends a
    /// damaged one.
    fn read_chunk(
        &mut self,
        host: usize,
        peer: raft::NodeId,
        index: raft::Index,
        offset: u64,
    ) -> Result<Chunk, ChunkReadError> {
        let most = self.plan.chunk_bytes();
        let Host { disk, disk_mode, process: Some(process), .. } = &mut self.hosts[host] else {
            return Err(ChunkReadError::Transient("the process is gone".to_owned()));
        };
        let damaged = |what: &str| Err(ChunkReadError::Damaged(what.to_owned()));
        let sent = process.ports.sent.remove(&peer).filter(|(meta, _)| meta.index == index);
        let (meta, bytes) = match sent {
            Some(sent) => sent,
            None if matches!(disk_mode, DiskMode::NoFiles { .. }) => {
                return Err(ChunkReadError::Transient("too many open files".to_owned()));
            }
            None if disk.checkpoint.is_empty() => return damaged("there is none"),
            None if disk.has_bad_checkpoint() => return damaged("it is damaged"),
            None => (disk.meta.clone(), disk.checkpoint.clone()),
        };
        let offset = if meta.index == index { offset } else { 0 };
        let from = bytes.len().min(offset as usize);
        let end = bytes.len().min(from + most);
        let data = bytes[from..end].to_vec();
        let done = from < end && end == bytes.len();
        process.ports.sent.insert(peer, (meta.clone(), bytes));
        Ok(Chunk { meta, offset, data, done })
    }

    /// Writes a chunk beside the checkpoint. After the last one, reads everything back. `None` if
    /// it is not whole.
    fn write_chunk(
        &mut self,
        host: usize,
        meta: SnapshotMeta,
        offset: u64,
        data: &[u8],
        done: bool,
    ) -> Option<Input> {
        let disk = &mut self.hosts[host].disk;
        let index = meta.index;
        let offset = offset as usize;
        if offset == 0 {
            disk.arriving = Some((meta.clone(), Vec::new()));
        }
        // Parts of another snapshot cannot be used, nor can one whose end was lost in a crash.
        let arriving = disk.arriving.as_mut().filter(|(known, _)| *known == meta);
        let Some((_, bytes)) = arriving else {
            return Some(Input::ChunkWritten { index, next_offset: 0 });
        };
        if offset <= bytes.len() {
            bytes.truncate(offset);
            bytes.extend_from_slice(data);
        }
        let next_offset = bytes.len() as u64;
        if !done || next_offset != (offset + data.len()) as u64 {
            return Some(Input::ChunkWritten { index, next_offset });
        }
        let Some((mut keystore, _)) = decode_keystore(bytes).filter(|(_, found)| *found == meta)
        else {
            self.fail("a snapshot arrives whole", format!("h{host} at {index}"));
            return None;
        };
        self.prepare(host, &mut keystore);
        self.give(host, Input::ReleaseState(mpsc::channel().0));
        Some(Input::SnapshotReceived(Box::new(ReceivedSnapshot { meta, next_offset, keystore })))
    }

    /// Installs a snapshot in the place of the checkpoint, and begins a new log after it.
    pub(crate) fn placed(&mut self, host: usize, meta: &SnapshotMeta) {
        let Host { disk, process: Some(process), .. } = &mut self.hosts[host] else { return };
        disk.restart_log();
        process.rotten = false;
        let id = process.id;
        self.out.watch.installed(id, meta);
        self.out.watch.trace.note(|| format!("h{host} installs the snapshot at {}", meta.index));
        self.steady.pauses.loaded_at = self.now;
        self.give(host, Input::SnapshotPlaced);
    }
}
