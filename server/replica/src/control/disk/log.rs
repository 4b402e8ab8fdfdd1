//! The loop's view of the log-file: how a batch is written, how long the log is, and where its tail
//! begins.
//!
//! | server | its batches are written by | reason |
//! | --- | --- | --- |
//! | leader | a thread | it serves while the disk works |
//! | follower | the loop | it only waits, and saves CPU: 18 instead of 25 us per set |
//! | follower with a slow disk | a thread | the disk would stall reads and heartbeats |
//!
//! One batch is written at a time. The entries that are proposed meanwhile become the next batch:
//! that is the group commit.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use cluster::control::{HandOver, ToPeer, Trouble};
use model::version::LOG_TROUBLE;
use raft::{Index, NodeId, Persist, Time};
use state::command::Payload;
use storage::replay::entry_bytes;

use crate::control::network::tell_peer;
use crate::control::reporter::{Condition, Reporter};
use crate::control::{Found, Links, LoadBalancers, elapsed};
use crate::requests::{Driver, Now};

/// If the moving average of a sync is above this, a follower does not wait for it.
const SLOW_SYNC: Duration = Duration::from_millis(2);

/// The newest sync has a weight of one in this many in the moving average.
const AVERAGE_OF: u32 = 8;

/// A healthy disk writes at least so many bytes in a microsecond: 10 MB/s.
const BYTES_PER_US: u64 = 10;

#[derive(Debug)]
pub(crate) struct Log {
    /// A batch is being written, or a snapshot replaces the log.
    busy: bool,
    /// The moving average of a sync's time.
    average: Duration,
    /// The same, without what the sizes of the batches explain.
    latency: Duration,
    /// The time that the size of the current batch explains.
    allowance: Duration,
    /// Bytes written since the last checkpoint began.
    grown_bytes: u64,
    tail: Tail,
    /// The last index that is in the log-file or on its way there.
    last: Index,
    /// The commit index that the log-file contains.
    noted_commit: Index,
}

impl Log {
    /// A log with these `entries`, of which a checkpoint has those up to `found.checkpoint`.
    /// Checkpoints leave `tail_bytes` of the log in place.
    pub(crate) fn new(entries: RangeInclusive<Index>, found: &Found, tail_bytes: u64) -> Self {
        let (busy, average, latency, allowance, noted_commit) = Default::default();
        let (last, grown_bytes) = (*entries.end(), found.replayed_bytes);
        let tail = Tail::new(entries, found.log_bytes, tail_bytes);
        Log { busy, average, latency, allowance, grown_bytes, tail, last, noted_commit }
    }

    /// From now on, checkpoints leave `tail_bytes` of the log in place.
    pub(crate) fn set_tail(&mut self, tail_bytes: u64) {
        self.tail.length = tail_bytes;
    }

    /// Whether a batch is being written. Until that is done, nothing else may be written.
    pub(crate) fn is_busy(&self) -> bool {
        self.busy
    }

    /// Whether a thread should write the batch instead of the loop.
    pub(crate) fn prefers_thread(&self, is_leader: bool) -> bool {
        is_leader || self.average > SLOW_SYNC
    }

    /// Notes that a batch is about to be written, and returns the commit index to write with it. A
    /// leader's commit index can be ahead of its own log-file. The file must not name entries that
    /// it lacks.
    pub(crate) fn begin(&mut self, persist: &Persist<Payload>) -> Index {
        assert!(!self.busy, "one batch at a time");
        self.busy = true;
        if !persist.entries.is_empty() {
            self.last = persist.mark.index;
        }
        self.noted_commit = self.noted_commit.max(persist.commit.min(self.last));
        let bytes = persist.entries.iter().map(entry_bytes).sum::<u64>();
        self.grown_bytes += bytes;
        self.allowance = Duration::from_micros(bytes / BYTES_PER_US);
        self.tail.written(self.last, bytes);
        self.noted_commit
    }

    /// Notes that the batch is durable.
    pub(crate) fn done(&mut self, took: Duration) {
        self.busy = false;
        let moved = |average, newest| (average * (AVERAGE_OF - 1) + newest) / AVERAGE_OF;
        self.average = moved(self.average, took);
        self.latency = moved(self.latency, took.saturating_sub(self.allowance));
    }

    /// The moving average of a write with its sync, without the time that its size explains. Clients
    /// that store megabytes make writes long on any disk, and another leader would be no faster.
    pub(crate) fn latency(&self) -> Duration {
        self.latency
    }

    /// The time that the size of the current batch explains.
    pub(crate) fn allowance(&self) -> Duration {
        self.allowance
    }

    /// Notes that a snapshot up to `end` is about to replace the log.
    pub(crate) fn begin_placing(&mut self, end: Index) {
        assert!(!self.busy, "no batch is out");
        self.busy = true;
        self.last = end;
        self.tail.restart(end);
        self.noted_commit = self.noted_commit.max(end);
    }

    /// Notes that the snapshot has replaced the log.
    pub(crate) fn placed(&mut self) {
        self.busy = false;
    }

    /// The commit index to note in the log-file, if it is newer than the noted one and nothing else
    /// is being written.
    pub(crate) fn unnoted(&self, commit: Index) -> Option<Index> {
        let commit = commit.min(self.last);
        (!self.busy && commit > self.noted_commit).then_some(commit)
    }

    /// The log-file now contains this commit index.
    pub(crate) fn noted(&mut self, commit: Index) {
        self.noted_commit = commit;
    }

    /// Bytes of the log since the last checkpoint began.
    pub(crate) fn grown_bytes(&self) -> u64 {
        self.grown_bytes
    }

    /// Notes that a checkpoint of the whole log begins.
    pub(crate) fn begin_checkpoint(&mut self) {
        self.grown_bytes = 0;
    }

    /// The first index of the tail that stays for slow servers. 0: the whole log stays.
    pub(crate) fn first_of_tail(&self) -> Index {
        self.tail.first()
    }
}

/// Finds the index at which the last `length` bytes of the log begin, exact to about one part in
/// [`PARTS`].
#[derive(Debug)]
struct Tail {
    length: u64,
    /// Bytes written in total.
    bytes: u64,
    /// Pairs of the log's last index and the total bytes at that time, ascending. Only the first
    /// pair may lie before the tail.
    marks: VecDeque<(Index, u64)>,
}

/// The number of marks in the tail.
const PARTS: u64 = 64;

impl Tail {
    /// The tail of a log whose `entries` take so many `bytes`, all about the same.
    fn new(entries: RangeInclusive<Index>, bytes: u64, length: u64) -> Self {
        let before = entries.start().saturating_sub(1);
        let count = entries.end().saturating_sub(before);
        let mut tail = Tail { length, bytes: 0, marks: VecDeque::from([(before, 0)]) };
        for part in 1..=PARTS {
            tail.written(before + count * part / PARTS, bytes / PARTS);
        }
        tail
    }

    /// Forgets everything up to `last`.
    fn restart(&mut self, last: Index) {
        self.marks.clear();
        self.marks.push_back((last, self.bytes));
    }

    /// Notes that `bytes` were written, and that the log now ends at `last`.
    fn written(&mut self, last: Index, bytes: u64) {
        self.bytes += bytes;
        while self.marks.back().is_some_and(|&(index, _)| index > last) {
            self.marks.pop_back();
        }
        let every = self.length / PARTS + 1;
        if self.marks.back().is_none_or(|&(_, at)| self.bytes >= at + every) {
            self.marks.push_back((last, self.bytes));
        }
        while self.marks.get(1).is_some_and(|mark| self.is_older(mark)) {
            self.marks.pop_front();
        }
    }

    /// Whether the log after this mark is at least as long as the tail.
    fn is_older(&self, &(_, at): &(Index, u64)) -> bool {
        self.bytes - at >= self.length
    }

    fn first(&self) -> Index {
        let begins = self.marks.front().filter(|mark| self.is_older(mark));
        begins.map_or(0, |&(index, _)| index + 1)
    }
}

// Reactions to a disk that accepts no writes for now.
//
// **The log cannot be written.** The batch waits and is tried again. Everything that needs no disk
// continues. A leader refuses writes. It hands leadership over once it has proof that other disks
// accept writes. A follower tells its leader, which also refuses writes while no majority can log
// them.
//
// **A checkpoint cannot be written.** That only costs room, since the log keeps everything.

/// The pause between two attempts to write a batch to a log that cannot be written.
pub const RETRY_LOG_AFTER: Duration = Duration::from_millis(100);

/// The time between two attempts to hand leadership over.
const HAND_OVER_EVERY: Duration = Duration::from_secs(1);

/// A follower's report counts for this long, unless it is repeated.
const REPORT_LASTS: Duration = Duration::from_secs(1);

/// Whether the log can be written, here and at the followers.
#[derive(Default, Debug)]
pub(crate) struct WriteErrors {
    /// Why the log cannot be written, while it cannot.
    trouble: Option<Trouble>,
    handed_over: Option<Time>,
    /// What this server has told its leader last.
    told: Option<Trouble>,
    /// The followers that cannot write their logs, and when they have said so.
    followers: BTreeMap<NodeId, (Time, Trouble)>,
}

impl WriteErrors {
    /// Notes that the log cannot be written for now.
    pub(crate) fn not_logged(
        &mut self,
        now: Now,
        trouble: Trouble,
        error: &str,
        driver: &mut Driver,
        reporter: &mut Reporter,
        devices: &mut impl LoadBalancers,
    ) {
        if self.trouble.replace(trouble) != Some(trouble) {
            tracing::error!(
                error,
                "the log cannot be written: writes are refused, reads go on; it is tried again \
                 until it can"
            );
            reporter.note(now, Condition::Log(self.trouble), driver, devices);
        }
    }

    /// Notes that the log could be written.
    pub(crate) fn logged(
        &mut self,
        now: Now,
        driver: &mut Driver,
        reporter: &mut Reporter,
        devices: &mut impl LoadBalancers,
    ) {
        if self.trouble.take().is_some() {
            tracing::info!("the log can be written again: writes go on");
            reporter.note(now, Condition::Log(self.trouble), driver, devices);
        }
    }

    /// Takes a follower's report.
    pub(crate) fn reported(&mut self, now: Now, from: NodeId, trouble: Option<Trouble>) {
        match trouble {
            Some(trouble) => self.followers.insert(from, (now.mono_us, trouble)),
            None => self.followers.remove(&from),
        };
    }

    /// Regular work, several times a second.
    pub(crate) fn tick(&mut self, now: Now, driver: &mut Driver, links: &mut impl Links) {
        self.followers.retain(|_, (at, _)| elapsed(now, *at) < REPORT_LASTS);
        driver.local.obstacles.of_followers = self.trouble_of_majority(driver);
        self.hand_over_if_stuck(now, driver);
        if self.trouble.or(self.told).is_some()
            && let Some(leader) = driver.local.other_leader()
            && driver.local.versions.shares(leader, LOG_TROUBLE)
        {
            self.told = self.trouble;
            tell_peer(leader, &ToPeer::LogTrouble { trouble: self.trouble }, links);
        }
    }

    /// The trouble of a follower, if the voters without any are no majority.
    fn trouble_of_majority(&self, driver: &Driver) -> Option<Trouble> {
        let membership = driver.node().membership();
        let spare = membership.voters().count().saturating_sub(1) / 2;
        let mut reports = membership.voters().filter_map(|voter| self.followers.get(&voter));
        reports.nth(spare).map(|(_, trouble)| *trouble)
    }

    /// Hands leadership over if this leader's log cannot be written, but an entry was committed
    /// that its own disk does not have. That entry proves that the others' disks accept writes.
    fn hand_over_if_stuck(&mut self, now: Now, driver: &mut Driver) {
        let Some(trouble) = self.trouble.filter(|_| driver.node().is_leader()) else {
            return;
        };
        let status = driver.node().status();
        let tried = self.handed_over.is_some_and(|at| elapsed(now, at) < HAND_OVER_EVERY);
        if status.commit > status.durable && !tried {
            self.handed_over = Some(now.mono_us);
            match driver.local.transfer(now, None, HandOver::Trouble(trouble)) {
                Ok(()) => tracing::warn!("leadership is handed over: the log cannot be written"),
                Err(error) => tracing::info!(%error, "leadership stays here"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_follows_the_log() {
        let mut tail = Tail::new(10..=10, 0, 3 * PARTS);
        assert_eq!(tail.first(), 0, "nothing is known of what was there before");
        for index in 11..=20 {
            tail.written(index, PARTS);
        }
        assert_eq!(tail.first(), 18);
        assert_eq!(tail.marks.len(), 4, "what is older than the tail is forgotten");
        // The suffix from 15 on is replaced: nothing is known of what was there before.
        tail.written(15, PARTS);
        assert_eq!(tail.first(), 0);
        tail.written(16, 3 * PARTS);
        assert_eq!(tail.first(), 16);
        tail.restart(99);
        assert_eq!(tail.first(), 0);
        tail.written(100, 3 * PARTS);
        assert_eq!(tail.first(), 100);
    }

    #[test]
    fn after_a_start_the_tail_is_estimated() {
        let found = Found { log_bytes: 90_000, ..Found::default() };
        let log = |tail_bytes| Log::new(101..=1000, &found, tail_bytes).first_of_tail();
        assert!((460..=501).contains(&log(50_000)), "{}", log(50_000));
        assert_eq!(log(100_000), 0, "all of it stays");
    }

    #[test]
    fn a_follower_waits_for_its_disk_unless_that_is_slow() {
        let mut log = Log::new(0..=0, &Found::default(), 1);
        assert!(log.prefers_thread(true) && !log.prefers_thread(false));
        log.done(4 * SLOW_SYNC);
        assert!(!log.prefers_thread(false), "once is no habit");
        (0..8).for_each(|_| log.done(4 * SLOW_SYNC));
        assert!(log.prefers_thread(false));
        (0..32).for_each(|_| log.done(SLOW_SYNC / 10));
        assert!(!log.prefers_thread(false));
    }

    #[test]
    fn large_batches_do_not_make_a_disk_look_slow() {
        let latency = |bytes: usize| {
            let mut log = Log::new(0..=0, &Found::default(), 1);
            for index in 1..=30 {
                let body = raft::Body::Command(Payload(vec![0; bytes].into()));
                let mark = raft::DurableMark { index, ..raft::DurableMark::default() };
                let entries = vec![raft::Entry { index, term: 1, body }];
                log.begin(&Persist { hard_state: None, entries, commit: 0, mark });
                log.done(Duration::from_millis(300));
            }
            assert!(log.prefers_thread(false), "the loop must not wait for them all the same");
            log.latency().as_millis()
        };
        assert_eq!([100, 1_000_000, 4_000_000].map(latency), [294, 196, 0]);
    }

    #[test]
    fn the_log_promises_no_commit_that_it_does_not_hold() {
        let mut log = Log::new(1..=5, &Found::default(), 1);
        assert_eq!(log.unnoted(9), Some(5));
        log.noted(5);
        assert_eq!(log.unnoted(9), None);
        let body = raft::Body::Noop;
        let mark = raft::DurableMark { index: 7, ..raft::DurableMark::default() };
        let entries = vec![raft::Entry { index: 7, term: 1, body }];
        let persist = Persist { hard_state: None, entries, commit: 9, mark };
        assert_eq!(log.begin(&persist), 7);
        assert!(log.is_busy());
    }
}
