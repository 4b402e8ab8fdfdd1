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
//! that is the group commit. A slow disk may take the next batch while earlier ones are being synced.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use cluster::control::{HandOver, ToPeer, Trouble};
use model::version::LOG_TROUBLE;
use raft::DurableMark;
use raft::{Index, NodeId, Persist, Time};
use state::command::Payload;
use storage::replay::entry_bytes;

use crate::control::LogStore;
use crate::control::network::tell_peer;
use crate::control::reporter::{Condition, Reporter};
use crate::control::{Found, Links, LoadBalancers, elapsed};
use crate::requests::{Driver, Now};

/// If the moving average of a sync is above this, a follower does not wait for it.
const SLOW_SYNC: Duration = Duration::from_millis(1);

/// The newest sync has a weight of one in this many in the moving average.
const AVERAGE_OF: u32 = 8;

/// A healthy disk writes at least so many bytes in a microsecond: 10 MB/s.
const BYTES_PER_US: u64 = 10;

/// A batch that is not durable yet.
#[derive(Debug)]
struct Unsynced {
    mark: DurableMark,
    began: Time,
    /// The time that its size explains.
    allowance: Duration,
    /// Whether only its sync is left, and the next batch need not wait for that.
    is_syncing: bool,
}

#[derive(Debug)]
pub(crate) struct Log {
    /// Oldest first.
    unsynced: VecDeque<Unsynced>,
    /// A snapshot replaces the log.
    is_placing: bool,
    /// The moving average of a sync's time.
    average: Duration,
    /// The same, without what the sizes of the batches explain.
    latency: Duration,
    /// Bytes written since the last checkpoint began.
    grown_bytes: u64,
    /// While a checkpoint is written, the log takes no batch once it has grown by more.
    most_grown_bytes: u64,
    /// Bytes written since the start.
    written_bytes: u64,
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
        let (unsynced, is_placing, average, latency, noted_commit) = Default::default();
        let (last, grown_bytes) = (*entries.end(), found.replayed_bytes);
        let tail = Tail::new(entries, found.log_bytes, tail_bytes);
        Log {
            unsynced,
            is_placing,
            average,
            latency,
            grown_bytes,
            most_grown_bytes: u64::MAX,
            written_bytes: 0,
            tail,
            last,
            noted_commit,
        }
    }

    /// From now on, checkpoints leave `tail_bytes` of the log in place.
    pub(crate) fn set_tail(&mut self, tail_bytes: u64) {
        self.tail.length = tail_bytes;
    }

    /// Whether anything is being written or synced, or may wait for that.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_placing || !self.unsynced.is_empty() || self.awaits_checkpoint()
    }

    /// Whether further batches would take the room of the checkpoint that is being written.
    #[inline]
    fn awaits_checkpoint(&self) -> bool {
        self.grown_bytes > self.most_grown_bytes
    }

    /// Whether the next batch may be written.
    #[inline]
    pub(crate) fn takes_batch(&self) -> bool {
        !self.is_placing
            && !self.awaits_checkpoint()
            && self.unsynced.back().is_none_or(|newest| newest.is_syncing)
    }

    /// Whether a thread should write the batch instead of the loop.
    pub(crate) fn prefers_thread(&self, is_leader: bool) -> bool {
        is_leader || self.average > SLOW_SYNC || self.unsynced.len() > 1
    }

    /// Notes that a batch is about to be written, and returns the commit index to write with it. A
    /// leader's commit index can be ahead of its own log-file. The file must not name entries that
    /// it lacks.
    pub(crate) fn begin(&mut self, now: Time, persist: &Persist<Payload>) -> Index {
        assert!(self.takes_batch(), "one batch is written at a time");
        if !persist.entries.is_empty() {
            self.last = persist.mark.index;
        }
        self.noted_commit = self.noted_commit.max(persist.commit.min(self.last));
        let bytes = persist.entries.iter().map(entry_bytes).sum::<u64>();
        self.grown_bytes += bytes;
        self.written_bytes += bytes;
        // Its sync also waits for the bytes of the batch before it.
        let left = |it: &Unsynced| {
            it.allowance.saturating_sub(Duration::from_micros(now.saturating_sub(it.began)))
        };
        let allowance = Duration::from_micros(bytes / BYTES_PER_US)
            + self.unsynced.back().map_or(Duration::ZERO, left);
        self.unsynced.push_back(Unsynced {
            mark: persist.mark,
            began: now,
            allowance,
            is_syncing: false,
        });
        self.tail.written(self.last, bytes);
        self.noted_commit
    }

    /// Notes that only the sync is left of the batch with this mark. It may be durable already.
    pub(crate) fn syncing(&mut self, mark: DurableMark) {
        if let Some(newest) = self.unsynced.back_mut().filter(|it| it.mark == mark) {
            newest.is_syncing = true;
        }
    }

    /// Notes that the oldest batch is durable.
    pub(crate) fn done(&mut self, took: Duration) {
        let allowance = self.unsynced.pop_front().map_or(Duration::ZERO, |it| it.allowance);
        let moved = |average, newest| (average * (AVERAGE_OF - 1) + newest) / AVERAGE_OF;
        self.average = moved(self.average, took);
        self.latency = moved(self.latency, took.saturating_sub(allowance));
    }

    /// The moving average of a write with its sync, without the time that its size explains. Clients
    /// that store megabytes make writes long on any disk, and another leader would be no faster.
    pub(crate) fn latency(&self) -> Duration {
        self.latency
    }

    /// When the oldest batch under way began, plus the time that its size explains.
    pub(crate) fn syncs_since(&self) -> Option<Time> {
        self.unsynced.front().map(|it| it.began + it.allowance.as_micros() as Time)
    }

    /// Notes that a snapshot up to `end` is about to replace the log.
    pub(crate) fn begin_placing(&mut self, end: Index) {
        assert!(!self.is_busy(), "no batch is out");
        self.is_placing = true;
        self.last = end;
        self.tail.restart(end);
        self.noted_commit = self.noted_commit.max(end);
    }

    /// Notes that the snapshot has replaced the log.
    pub(crate) fn placed(&mut self) {
        self.is_placing = false;
    }

    /// The commit index to note in the log-file, if it is newer than the noted one and nothing else
    /// is being written.
    pub(crate) fn unnoted(&self, commit: Index) -> Option<Index> {
        let commit = commit.min(self.last);
        (!self.is_busy() && commit > self.noted_commit).then_some(commit)
    }

    /// The log-file now contains this commit index.
    pub(crate) fn noted(&mut self, commit: Index) {
        self.noted_commit = commit;
    }

    /// Bytes of the log since the last checkpoint began.
    pub(crate) fn grown_bytes(&self) -> u64 {
        self.grown_bytes
    }

    /// Bytes that this process has written to the log.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Notes that a checkpoint of the whole log begins, which leaves `room_bytes` for new batches.
    pub(crate) fn begin_checkpoint(&mut self, room_bytes: u64) {
        self.grown_bytes = 0;
        self.most_grown_bytes = room_bytes;
    }

    /// Notes that the checkpoint is written, or has failed.
    pub(crate) fn end_checkpoint(&mut self) {
        self.most_grown_bytes = u64::MAX;
    }

    /// The first index of the tail that stays for slow servers, if there is room for `most_bytes` of it. 0: the
    /// whole log stays.
    pub(crate) fn first_of_tail(&self, most_bytes: u64) -> Index {
        let Tail { marks, bytes, .. } = &self.tail;
        let cut = marks.iter().rfind(|(_, at)| bytes - at >= most_bytes);
        self.tail.first().max(cut.map_or(0, |(index, _)| index + 1))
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
// **The disk stays full.** The log then gets the room of a *reserve*. The disk still counts as full, but
// deletes pass.
//
// **A checkpoint cannot be written.** That only costs room, since the log keeps everything.

/// The pause between two attempts to write a batch to a log that cannot be written.
pub const RETRY_LOG_AFTER: Duration = Duration::from_millis(100);

/// The time between two attempts to hand leadership over.
const HAND_OVER_EVERY: Duration = Duration::from_secs(1);

/// The reserve is spent once a batch has waited for this long. By then, a leader has handed over if it can.
const SPEND_AFTER: Duration = Duration::from_secs(1);

/// A follower's report counts for this long, unless it is repeated.
const REPORT_LASTS: Duration = Duration::from_secs(1);

/// Whether the log can be written, here and at the followers.
#[derive(Default, Debug)]
pub(crate) struct WriteErrors {
    /// Why the log cannot be written, while it cannot.
    trouble: Option<Trouble>,
    /// When that has begun.
    since: Time,
    is_on_reserve: bool,
    /// When this server last did not lead. Followers report only to a leader.
    followed_at: Time,
    handed_over: Option<Time>,
    /// What this server has told its leader last.
    told: Option<Trouble>,
    /// The followers that cannot write their logs, when they have said so, and whether they take deletes.
    followers: BTreeMap<NodeId, (Time, Trouble, bool)>,
}

impl WriteErrors {
    fn trouble(&self) -> Option<Trouble> {
        self.trouble.or(self.is_on_reserve.then_some(Trouble::DiskFull))
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.trouble() == Some(Trouble::DiskFull)
    }

    pub(super) fn is_on_reserve(&self) -> bool {
        self.is_on_reserve
    }

    /// Whether a follower has said lately that it cannot write its log.
    pub(crate) fn has_reported(&self, peer: NodeId) -> bool {
        self.followers.contains_key(&peer)
    }

    /// Spends the reserve if the disk stays full, and notices when it has room again.
    pub(super) fn tend_reserve(
        &mut self,
        now: Now,
        driver: &mut Driver,
        reporter: &mut Reporter,
        devices: &mut (impl LogStore + LoadBalancers),
    ) {
        let is_needed =
            self.trouble == Some(Trouble::DiskFull) && elapsed(now, self.since) >= SPEND_AFTER;
        if self.is_on_reserve == devices.tend_reserve(is_needed) {
            return;
        }
        self.is_on_reserve = !self.is_on_reserve;
        match self.is_on_reserve {
            true => tracing::error!(
                "the disk is full, and only deletes are taken: make room, or delete data"
            ),
            false => tracing::info!("the disk has room again"),
        }
        reporter.note(now, Condition::Log(self.trouble()), driver, devices);
    }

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
            self.since = now.mono_us;
            tracing::error!(
                error,
                "the log cannot be written: writes are refused, reads go on; it is tried again \
                 until it can"
            );
            reporter.note(now, Condition::Log(self.trouble()), driver, devices);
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
            if !self.is_on_reserve {
                tracing::info!("the log can be written again: writes go on");
            }
            reporter.note(now, Condition::Log(self.trouble()), driver, devices);
        }
    }

    /// Takes a follower's report.
    pub(crate) fn reported(
        &mut self,
        now: Now,
        from: NodeId,
        trouble: Option<Trouble>,
        takes_deletes: bool,
    ) {
        match trouble {
            Some(trouble) => self.followers.insert(from, (now.mono_us, trouble, takes_deletes)),
            None => self.followers.remove(&from),
        };
    }

    /// Regular work, several times a second.
    pub(crate) fn tick(&mut self, now: Now, driver: &mut Driver, links: &mut impl Links) {
        self.followers.retain(|_, (at, ..)| elapsed(now, *at) < REPORT_LASTS);
        driver.local.obstacles.of_followers = self.trouble_of_majority(driver, false);
        let takes_deletes =
            self.trouble.is_none() && self.trouble_of_majority(driver, true).is_none();
        driver.local.obstacles.set_reserve(takes_deletes);
        if !driver.node().is_leader() {
            self.followed_at = now.mono_us;
        }
        self.hand_over_if_stuck(now, driver);
        if self.trouble().or(self.told).is_some()
            && let Some(leader) = driver.local.other_leader()
            && driver.local.versions.shares(leader, LOG_TROUBLE)
        {
            self.told = self.trouble();
            let takes_deletes = self.is_on_reserve && self.trouble.is_none();
            tell_peer(leader, &ToPeer::LogTrouble { trouble: self.told, takes_deletes }, links);
        }
    }

    /// The trouble of a follower, if the voters without any are no majority.
    fn trouble_of_majority(&self, driver: &Driver, for_deletes: bool) -> Option<Trouble> {
        let membership = driver.node().membership();
        let spare = membership.voters().count().saturating_sub(1) / 2;
        let reports = membership.voters().filter_map(|voter| self.followers.get(&voter));
        let mut reports = reports.filter(|(.., takes_deletes)| !(for_deletes && *takes_deletes));
        reports.nth(spare).map(|(_, trouble, _)| *trouble)
    }

    /// Hands leadership over if this leader's log cannot be written, but an entry was committed
    /// that its own disk does not have. That entry proves that the others' disks accept writes.
    fn hand_over_if_stuck(&mut self, now: Now, driver: &mut Driver) {
        let Some(trouble) = self.trouble().filter(|_| driver.node().is_leader()) else {
            return;
        };
        let status = driver.node().status();
        let tried = self.handed_over.is_some_and(|at| elapsed(now, at) < HAND_OVER_EVERY);
        let others_have_room = self.is_on_reserve
            && self.followers.keys().all(|id| driver.roster().is_standby(*id))
            && status.peers.iter().any(|peer| !driver.roster().is_standby(peer.id))
            && elapsed(now, self.followed_at) >= REPORT_LASTS;
        if (status.commit > status.durable || others_have_room) && !tried {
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
        let log = |tail_bytes| Log::new(101..=1000, &found, tail_bytes).first_of_tail(u64::MAX);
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
                log.begin(0, &Persist { hard_state: None, entries, commit: 0, mark });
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
        assert_eq!(log.begin(0, &persist), 7);
        assert!(log.is_busy());
    }
}
