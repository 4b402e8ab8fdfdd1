//! Checks that a server's log and data directory stay bounded, however long other servers are
//! absent.
//!
//! The check measures progress in *strides*. A stride is a period in which the server writes and
//! applies enough entries to need a checkpoint, and has time to write it. An entry must be gone
//! from the log three strides after it was applied. Likewise, every snapshot that was sent or
//! received must be gone from the directory.
//!
//! | strides are not counted | until |
//! | --- | --- |
//! | while the server is paused, or its disk is slow or full | the condition ends |
//! | after a checkpoint has failed | the next attempt |
//! | while the server receives a snapshot, or sends one to a server that is present | the transfer is forgotten or, at the latest, abandoned |

use raft::{Index, SnapshotTask, Term};

use crate::host::{DiskMode, Host};
use crate::queue::Micros;
use crate::world::World;

const SECOND: Micros = 1_000_000;

/// Two checkpoints take less time than this.
const LOOK_EVERY: Micros = SECOND / 2;

/// One stride may pass before the first checkpoint, and one stays as the tail of the log.
const STRIDES: usize = 3;

/// The product tries a checkpoint again after 10 s, on a clock that may be slow.
const RETRIED_WITHIN: Micros = 15 * SECOND;

/// It forgets a transfer 10 s after its peer has become silent.
const FORGOTTEN_WITHIN: Micros = 20 * SECOND;

/// It gives up a transfer that has come no further for five minutes.
pub(crate) const GIVEN_UP_WITHIN: Micros = 330 * SECOND;

/// A leader notices within this time that a server is silent.
const NOTICED_WITHIN: Micros = 5 * SECOND;

/// What the check knows of a running server.
#[derive(Default, Debug)]
pub(crate) struct Bounds {
    /// The end of each stride, with the last entry that was applied and durable by then.
    strides: Vec<(Micros, Index)>,
    /// The bytes that it had written when the current stride began.
    written_before: u64,
    /// The end of the log, once the current stride has enough bytes.
    filled_at: Option<Index>,
    /// The largest size of its items. A checkpoint is due only after so many bytes of log.
    most_data_bytes: u64,
    /// Strides count from this time on.
    healthy_from: Micros,
    /// From this time on, no transfer is a reason to keep anything.
    transfers_end: Micros,
    /// Its term, and the time at which that began.
    term: (Term, Micros),
    last_turn: Micros,
    next_look: Micros,
}

impl Bounds {
    /// Notes that a checkpoint has failed, or that the disk is damaged.
    pub(crate) fn allow_retry(&mut self, now: Micros) {
        self.allow_until(now + RETRIED_WITHIN);
    }

    fn allow_until(&mut self, time: Micros) {
        self.healthy_from = self.healthy_from.max(time);
    }

    /// The last entry that must have left the log by now, and whether all snapshots must be gone.
    fn due(&self) -> Option<(Index, bool)> {
        let &(began, index) = self.strides.iter().rev().nth(STRIDES)?;
        if began < self.healthy_from {
            return None;
        }
        if began >= self.transfers_end {
            return Some((index, true));
        }
        // The snapshot of a transfer may be some strides older than its beginning.
        let old = self.strides.partition_point(|(at, _)| at + GIVEN_UP_WITHIN <= began);
        self.strides[..old].iter().rev().nth(STRIDES).map(|&(_, index)| (index, false))
    }
}

impl World {
    /// Notes that `host` reads or writes a chunk of a snapshot.
    pub(crate) fn note_transfer(&mut self, host: usize, task: &SnapshotTask) {
        let silent_since = match task {
            SnapshotTask::Read { peer, .. } => self.silent_since(*peer),
            SnapshotTask::Write { .. } => None,
        };
        let Some(process) = &mut self.hosts[host].process else { return };
        let bounds = &mut process.bounds;
        if silent_since.is_none_or(|since| self.now < since.max(bounds.term.1) + NOTICED_WITHIN) {
            bounds.transfers_end = self.now + FORGOTTEN_WITHIN;
        }
    }

    /// Checks the folder of `host`, after a turn.
    pub(crate) fn check_bounds(&mut self, host: usize) {
        if !self.ends_stride(host) {
            return;
        }
        let Host { process: Some(process), disk, .. } = &self.hosts[host] else { return };
        let Some((index, is_without_snapshots)) = process.bounds.due() else { return };
        if disk.base < index {
            let first = disk.base + 1;
            let count = disk.entries.len();
            let what = format!("h{host} keeps {count} entries from {first} on; {index} is overdue");
            return self.fail("the log stays bounded", what);
        }
        let sent = process.ports.sent.values();
        let kept = sent.chain(&disk.arriving).next().map(|(meta, _)| meta.index);
        if let Some(index) = kept.filter(|_| is_without_snapshots) {
            let what = format!("h{host} keeps the snapshot at {index}, long after its transfer");
            self.fail("the directory stays bounded", what);
        }
    }

    /// Follows the progress of `host`. Returns whether a stride has ended.
    fn ends_stride(&mut self, host: usize) -> bool {
        let now = self.now;
        let Host { process: Some(process), disk_mode, .. } = &mut self.hosts[host] else {
            return false;
        };
        let bounds = &mut process.bounds;
        let driver = process.replica.driver();
        let node = driver.node();
        let keystore = driver.keystore();
        let has_stood_still = now - std::mem::replace(&mut bounds.last_turn, now) > LOOK_EVERY / 2;
        if has_stood_still || *disk_mode != DiskMode::Fine || node.is_installing() {
            bounds.allow_until(now + LOOK_EVERY);
        }
        if bounds.term.0 != node.term() {
            bounds.term = (node.term(), now);
        }
        bounds.most_data_bytes = bounds.most_data_bytes.max(keystore.memory_bytes());
        if now < bounds.next_look {
            return false;
        }
        bounds.next_look = now + LOOK_EVERY;

        let status = node.status();
        let written = process.ports.reasons.written;
        let done = keystore.applied().min(status.durable);
        if bounds.filled_at.take_if(|last| done >= *last).is_some() {
            bounds.strides.push((now, done));
            bounds.written_before = written;
            return true;
        }
        let enough = self.plan.checkpoint_after_bytes.max(bounds.most_data_bytes);
        if written - bounds.written_before >= enough {
            bounds.filled_at.get_or_insert(status.last_index);
        }
        false
    }
}
