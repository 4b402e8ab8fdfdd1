//! Tracks the log-file for the event loop: how batches are written, how long the log is, and where
//! its *tail* begins. The tail is the part that a checkpoint leaves in place for lagging servers.
//!
//! | Server | Writer of its batches | Reason |
//! | --- | --- | --- |
//! | Leader | A thread | The leader keeps serving requests during the write. |
//! | Follower | The event loop | The loop would be idle anyway, and this saves CPU time: 18 instead of 25 us per set. |
//! | Follower with a slow disk | A thread | Waiting for the disk would stall reads and heartbeats. |
//!
//! Only one batch is written at a time, and the entries proposed meanwhile form the next batch
//! (group commit). On a slow disk, the next batch may be written while earlier ones are still being
//! synced.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use raft::DurableMark;
use raft::{Index, Persist, Time};
use state::command::Payload;
use storage::replay::entry_bytes;

use super::tail::Tail;
use crate::control::StartupFiles;

/// If the average sync time exceeds this, a follower syncs on a thread instead of blocking its
/// loop.
const SLOW_SYNC: Duration = Duration::from_millis(1);

/// The inverse of the weight that the newest sync has in the moving average.
const AVERAGE_WINDOW: u32 = 8;

/// The minimum throughput of a healthy disk, in bytes per microsecond (10 MB/s).
const BYTES_PER_US: u64 = 10;

/// A batch that is not durable yet.
#[derive(Debug)]
struct Unsynced {
    mark: DurableMark,
    began: Time,
    /// The part of the write time that is attributable to the batch's size.
    allowance: Duration,
    /// Whether the batch is written and only its sync remains, so that the next batch can start.
    is_syncing: bool,
}

/// The event loop's bookkeeping for the log-file. The writes themselves go through `LogStore`.
#[derive(Debug)]
pub(crate) struct Log {
    /// The batches that are not durable yet, oldest first.
    unsynced: VecDeque<Unsynced>,
    /// Whether a snapshot is currently replacing the log.
    is_placing: bool,
    /// The moving average of the time to write and sync a batch.
    average: Duration,
    /// The moving average of the write and sync time, excluding the time attributable to batch
    /// size.
    latency: Duration,
    /// Bytes written since the last checkpoint began.
    grown_bytes: u64,
    /// The limit on `grown_bytes` while a checkpoint is being written. Above it, further batches
    /// wait.
    max_grown_bytes: u64,
    /// Bytes written since the server started.
    written_bytes: u64,
    tail: Tail,
    /// The index of the last entry that is in the log-file or being written to it.
    last: Index,
    /// The commit index recorded in the log-file.
    recorded_commit: Index,
}

impl Log {
    /// Creates the state for a log that holds `entries`, of which those up to `found.checkpoint`
    /// are covered by a checkpoint. Checkpoints leave `tail_bytes` of the log in place.
    pub(crate) fn new(
        entries: RangeInclusive<Index>,
        found: &StartupFiles,
        tail_bytes: u64,
    ) -> Self {
        let (unsynced, is_placing, average, latency, recorded_commit) = Default::default();
        let last = *entries.end();
        let grown_bytes = found.replayed_bytes;
        let tail = Tail::new(entries, found.log_bytes, tail_bytes);
        Log {
            unsynced,
            is_placing,
            average,
            latency,
            grown_bytes,
            max_grown_bytes: u64::MAX,
            written_bytes: 0,
            tail,
            last,
            recorded_commit,
        }
    }

    /// Sets how many bytes of the log future checkpoints leave in place.
    pub(crate) fn set_tail(&mut self, tail_bytes: u64) {
        self.tail.length = tail_bytes;
    }

    /// Returns whether a write or sync is in progress, or batches are waiting for a checkpoint.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_placing || !self.unsynced.is_empty() || self.awaits_checkpoint()
    }

    /// Returns whether further batches would use the disk space that the checkpoint in progress
    /// needs.
    #[inline]
    fn awaits_checkpoint(&self) -> bool {
        self.grown_bytes > self.max_grown_bytes
    }

    /// Returns whether the next batch may be written now.
    #[inline]
    pub(crate) fn can_accept_batch(&self) -> bool {
        !self.is_placing
            && !self.awaits_checkpoint()
            && self.unsynced.back().is_none_or(|newest| newest.is_syncing)
    }

    /// Returns whether the batch should be written by a thread instead of the event loop.
    pub(crate) fn prefers_thread(&self, is_leader: bool) -> bool {
        is_leader || self.average > SLOW_SYNC || self.unsynced.len() > 1
    }

    /// Records that a batch is about to be written, and returns the commit index to write with it.
    /// The index is capped at the last entry in the file, because a leader's commit index can be
    /// ahead of its own log-file and the file must not refer to entries that it lacks.
    pub(crate) fn begin(&mut self, now: Time, persist: &Persist<Payload>) -> Index {
        assert!(self.can_accept_batch(), "one batch is written at a time");
        if !persist.entries.is_empty() {
            self.last = persist.mark.index;
        }
        self.recorded_commit = self.recorded_commit.max(persist.commit.min(self.last));
        let bytes = persist.entries.iter().map(entry_bytes).sum::<u64>();
        self.grown_bytes += bytes;
        self.written_bytes += bytes;
        // This batch's sync also has to wait for the remaining bytes of the previous batch.
        let remaining = |it: &Unsynced| {
            it.allowance.saturating_sub(Duration::from_micros(now.saturating_sub(it.began)))
        };
        let allowance = Duration::from_micros(bytes / BYTES_PER_US)
            + self.unsynced.back().map_or(Duration::ZERO, remaining);
        self.unsynced.push_back(Unsynced {
            mark: persist.mark,
            began: now,
            allowance,
            is_syncing: false,
        });
        self.tail.written(self.last, bytes);
        self.recorded_commit
    }

    /// Records that the batch with this mark is written and only its sync remains. Does nothing if
    /// the batch is already durable.
    pub(crate) fn syncing(&mut self, mark: DurableMark) {
        if let Some(newest) = self.unsynced.back_mut().filter(|it| it.mark == mark) {
            newest.is_syncing = true;
        }
    }

    /// Records that the oldest batch has become durable.
    pub(crate) fn record_synced(&mut self, took: Duration) {
        let allowance = self.unsynced.pop_front().map_or(Duration::ZERO, |it| it.allowance);
        let update_average =
            |average, newest| (average * (AVERAGE_WINDOW - 1) + newest) / AVERAGE_WINDOW;
        self.average = update_average(self.average, took);
        self.latency = update_average(self.latency, took.saturating_sub(allowance));
    }

    /// Returns the average time to write and sync a batch, excluding the time attributable to its
    /// size. Clients that store megabytes make writes slow on any disk, so a different leader would
    /// be no faster.
    pub(crate) fn latency(&self) -> Duration {
        self.latency
    }

    /// Returns the time from which the oldest batch in flight counts as waiting for the disk. This
    /// is its start time plus the time that a healthy disk needs for a batch of its size.
    pub(crate) fn sync_wait_start(&self) -> Option<Time> {
        self.unsynced.front().map(|it| it.began + it.allowance.as_micros() as Time)
    }

    /// Records that a snapshot ending at index `end` is about to replace the log.
    pub(crate) fn begin_placing(&mut self, end: Index) {
        assert!(!self.is_busy(), "a snapshot may replace the log only while the log is idle");
        self.is_placing = true;
        self.last = end;
        self.tail.restart(end);
        self.recorded_commit = self.recorded_commit.max(end);
    }

    /// Records that the snapshot has replaced the log.
    pub(crate) fn placed(&mut self) {
        self.is_placing = false;
    }

    /// Returns the commit index to record in the log-file, if it is newer than the recorded one and
    /// no other write is in progress.
    pub(crate) fn commit_to_record(&self, commit: Index) -> Option<Index> {
        let commit = commit.min(self.last);
        (!self.is_busy() && commit > self.recorded_commit).then_some(commit)
    }

    /// Records that `commit` was written to the log-file.
    pub(crate) fn set_recorded_commit(&mut self, commit: Index) {
        self.recorded_commit = commit;
    }

    /// Returns the number of bytes written to the log since the last checkpoint began.
    pub(crate) fn grown_bytes(&self) -> u64 {
        self.grown_bytes
    }

    /// Returns the number of bytes that this process has written to the log.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Records the start of a checkpoint that covers the entire log. New batches may use
    /// `max_bytes` until it ends.
    pub(crate) fn begin_checkpoint(&mut self, max_bytes: u64) {
        self.grown_bytes = 0;
        self.max_grown_bytes = max_bytes;
    }

    /// Records that the checkpoint has completed or failed.
    pub(crate) fn end_checkpoint(&mut self) {
        self.max_grown_bytes = u64::MAX;
    }

    /// Returns the first index of the tail kept for lagging servers, limiting the tail to about
    /// `max_bytes`. Returns 0 if the entire log should be kept.
    pub(crate) fn tail_start(&self, max_bytes: u64) -> Index {
        self.tail.first_within(max_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_is_estimated_at_startup() {
        let found = StartupFiles { log_bytes: 90_000, ..StartupFiles::default() };
        let log = |tail_bytes| Log::new(101..=1000, &found, tail_bytes).tail_start(u64::MAX);
        assert!((460..=501).contains(&log(50_000)), "{}", log(50_000));
        assert_eq!(log(100_000), 0, "all of it stays");
    }

    #[test]
    fn follower_writes_inline_unless_disk_is_slow() {
        let mut log = Log::new(0..=0, &StartupFiles::default(), 1);
        assert!(log.prefers_thread(true) && !log.prefers_thread(false));
        log.record_synced(4 * SLOW_SYNC);
        assert!(!log.prefers_thread(false), "once is no habit");
        (0..8).for_each(|_| log.record_synced(4 * SLOW_SYNC));
        assert!(log.prefers_thread(false));
        (0..32).for_each(|_| log.record_synced(SLOW_SYNC / 10));
        assert!(!log.prefers_thread(false));
    }

    #[test]
    fn large_batches_do_not_make_a_disk_look_slow() {
        let latency = |bytes: usize| {
            let mut log = Log::new(0..=0, &StartupFiles::default(), 1);
            for index in 1..=30 {
                let body = raft::Body::Command(Payload(vec![0; bytes].into()));
                let mark = raft::DurableMark { index, ..raft::DurableMark::default() };
                let entries = vec![raft::Entry { index, term: 1, body }];
                log.begin(0, &Persist { hard_state: None, entries, commit: 0, mark });
                log.record_synced(Duration::from_millis(300));
            }
            assert!(log.prefers_thread(false), "the loop must not wait for them all the same");
            log.latency().as_millis()
        };
        assert_eq!([100, 1_000_000, 4_000_000].map(latency), [294, 196, 0]);
    }

    #[test]
    fn recorded_commit_index_never_exceeds_last_entry() {
        let mut log = Log::new(1..=5, &StartupFiles::default(), 1);
        assert_eq!(log.commit_to_record(9), Some(5));
        log.set_recorded_commit(5);
        assert_eq!(log.commit_to_record(9), None);
        let body = raft::Body::Noop;
        let mark = raft::DurableMark { index: 7, ..raft::DurableMark::default() };
        let entries = vec![raft::Entry { index: 7, term: 1, body }];
        let persist = Persist { hard_state: None, entries, commit: 9, mark };
        assert_eq!(log.begin(0, &persist), 7);
        assert!(log.is_busy());
    }
}
