//! The cluster's time: what a leader stamps on entries, and by which reads find items expired.
//!
//! For example, the leader's clock jumps a day ahead. The two followers do not support that, so the
//! cluster's time just runs on. If all three clocks are set back a day, it runs on as well, because
//! it never goes back. It is then a day ahead of them, until an operator [resets](Clock::reset) it.
//!
//! Unix times [follow](Clock::offset_to_follow) the three clocks at once, by the offset in the stamps.
//! Votes keep the earlier offset until the reset. So if the clocks were set back by mistake, and jump
//! ahead again, no item expires by that.
//!
//! Five times a second, the leader tells its peers the time and asks for their clocks. Each server
//! has two of them:
//!
//! - its *wall clock*, which may jump;
//! - its *steady clock*: the cluster's time when it last learned it, plus the time elapsed since.
//!
//! A server's *vote* is its wall clock, or its steady clock if that is clearly later. The cluster's
//! time is the latest one that the votes of a majority support. So:
//!
//! - The clocks of a minority cannot move it, neither ahead nor back.
//! - It never goes back along the log, nor behind a time that a majority was told.
//! - A leader has no time until a majority has answered. Writes wait for that.

use std::collections::{BTreeMap, BTreeSet};

use cluster::control::{OrderOutcome, ToPeer};
use model::operation::Stamp;
use model::settings::ClusterSettings;
use raft::{NodeId, Term, Time};

use super::cluster::Versions;
use super::{Node, Now};

/// The hidden setting with the offset for votes, while the stamps have a greater one.
pub(crate) const VOTE_OFFSET: &str = "vote-offset";

/// The first version in which servers answer [`ToPeer::AskTime`].
const POLLED_FROM: u32 = 2;

/// The time between two questions to a peer.
const ASK_EVERY_US: Time = 200_000;

/// If the clocks of the first majority differ, a new leader waits this long for the other voters.
const UNDECIDED_US: Time = 250_000;

/// A steady clock loses one part in this many. So a cluster that is seconds ahead of its wall clocks
/// is back within hours, as with NTP's slewing.
const SLEW: Time = 2000;

/// A follower takes the leader's time to be at most this much later than its own estimate.
const MARGIN_MS: u64 = 250;

/// A follower has no estimate if it was not told the time for this long.
const TOLD_LATELY_US: Time = 1_000_000;

/// Wall clocks agree for a reset if they differ by no more than this, in milliseconds. A cluster
/// that is less ahead needs none.
const RESET_WITHIN_MS: u64 = 1000;

/// A wall clock counts as far from the cluster's time from here on, in milliseconds.
const FAR_MS: u64 = 60_000;

/// It counts as right again below this, in milliseconds.
const NEAR_MS: u64 = 30_000;

/// This server's clocks, and what it knows of the others'.
#[derive(Default)]
pub(crate) struct Clock {
    /// The steady clock has shown this time at this moment.
    anchor: (u64, Time),
    /// The latest time that this server was told, or has found as leader.
    told_ms: u64,
    /// The newest term in which it has asked or was asked, and when it was last told the time then.
    term: Term,
    told_at: Option<Time>,
    leading: Leading,
    /// The wall clock, and the cluster's time in Unix milliseconds, at the last comparison.
    compared: (u64, u64),
    is_far: bool,
}

/// What a leader knows in its term.
#[derive(Default)]
struct Leading {
    poll: Poll,
    asks_at: Time,
    /// Peers to ask before that.
    new_peers: BTreeSet<NodeId>,
    /// When a majority had first answered.
    majority_at: Option<Time>,
    is_decided: bool,
}

/// The state that the clock depends on.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) node: &'a Node,
    pub(crate) versions: &'a Versions,
    /// The stamp of the newest entry in this server's log.
    pub(crate) newest: Stamp,
    pub(crate) settings: &'a ClusterSettings,
}

impl Context<'_> {
    fn voters(&self) -> Voters {
        let is_asked =
            |id: &NodeId| *id != self.node.id() && self.versions.may_share(*id, POLLED_FROM);
        let (asked, own): (Vec<_>, Vec<_>) = self.node.membership().voters().partition(is_asked);
        Voters { asked, own: own.len() }
    }

    /// A wall clock's time on the replicated clock.
    fn shifted(&self, wall_ms: u64) -> u64 {
        wall_ms.saturating_add(self.vote_offset_ms())
    }

    /// What is added to a wall clock for its vote.
    pub(crate) fn vote_offset_ms(&self) -> u64 {
        match self.newest.offset_ms {
            0 => 0,
            offset_ms => self.settings.get(VOTE_OFFSET).unwrap_or(offset_ms),
        }
    }
}

/// A server's estimate of the cluster's time. The wall clock wins a near tie: otherwise a fast
/// monotonic clock would lead the cluster away from Unix time, bit by bit.
fn vote(wall_ms: u64, steady_ms: u64) -> u64 {
    if steady_ms > wall_ms.saturating_add_signed(AGREE_MS) { steady_ms } else { wall_ms }
}

impl Clock {
    /// The steady clock. It is never behind this server's log.
    fn steady_ms(&mut self, now: Now, context: Context<'_>) -> u64 {
        let (shown_ms, at) = self.anchor;
        let elapsed = now.mono_us.saturating_sub(at);
        let steady_ms = shown_ms.saturating_add((elapsed - elapsed / SLEW) / 1000);
        if steady_ms < context.newest.clock_ms {
            self.anchor = (context.newest.clock_ms, now.mono_us);
        }
        steady_ms.max(context.newest.clock_ms)
    }

    /// As a leader, the cluster's time. `None`: too few voters have answered.
    pub(crate) fn time_ms(&mut self, now: Now, context: Context<'_>) -> Option<u64> {
        if !context.node.is_leader() {
            return None;
        }
        if self.term != context.node.term() || self.leading.poll.is_outdated(now.mono_us) {
            self.count(now, context);
        }
        let (wall_ms, steady_ms) = (context.shifted(now.wall_ms), self.steady_ms(now, context));
        let supported = self.leading.poll.supported(now.mono_us, vote(wall_ms, steady_ms));
        let (low_ms, high_ms) = supported.filter(|_| self.leading.is_decided)?;
        // One of the leader's own clocks runs evenly between the bounds, which move with each delay.
        let time_ms = match (low_ms..=high_ms).contains(&wall_ms) {
            true => wall_ms,
            false => steady_ms.clamp(low_ms, high_ms),
        };
        self.told_ms = time_ms.max(self.told_ms).max(context.newest.clock_ms);
        if self.told_ms != steady_ms {
            self.anchor = (self.told_ms, now.mono_us);
        }
        Some(self.told_ms)
    }

    /// The cluster's time as well as this server knows it.
    pub(crate) fn estimate_ms(&mut self, now: Now, context: Context<'_>) -> u64 {
        self.time_ms(now, context).unwrap_or_else(|| {
            let (wall_ms, steady_ms) = (context.shifted(now.wall_ms), self.steady_ms(now, context));
            let is_off = self.told_at.is_some() && wall_ms.abs_diff(steady_ms) > MARGIN_MS;
            if is_off { steady_ms } else { vote(wall_ms, steady_ms) }
        })
    }

    /// As a follower, a time that the leader's has not reached yet. `None`: it knows none.
    pub(crate) fn bound_ms(&mut self, now: Now, context: Context<'_>) -> Option<u64> {
        let is_lately = |at: &Time| now.mono_us < at + TOLD_LATELY_US;
        self.told_at.filter(is_lately).filter(|_| self.term == context.node.term())?;
        let estimate_ms = context.shifted(now.wall_ms).max(self.steady_ms(now, context));
        Some(estimate_ms.max(self.told_ms).saturating_add(MARGIN_MS))
    }

    /// As a leader, a time that no later leader will be behind, although it is in no entry. Only a
    /// restart lets a server forget it.
    pub(crate) fn promised_ms(&self) -> u64 {
        self.leading.poll.promised_ms(self.told_ms)
    }

    /// As a leader, decides which readings count.
    fn count(&mut self, now: Now, context: Context<'_>) {
        if self.term != context.node.term() {
            (self.term, self.told_at, self.leading) =
                (context.node.term(), None, Leading::default());
        }
        let own_ms = vote(context.shifted(now.wall_ms), self.steady_ms(now, context));
        let Leading { poll, majority_at, is_decided, .. } = &mut self.leading;
        poll.count(now.mono_us, context.voters());
        if !*is_decided && poll.supported(now.mono_us, own_ms).is_some() {
            let has_waited = now.mono_us >= *majority_at.get_or_insert(now.mono_us) + UNDECIDED_US;
            *is_decided = has_waited || poll.is_decided(now.mono_us, own_ms);
        }
    }

    /// Has this peer asked at once, because there is a new link to it.
    pub(crate) fn meet(&mut self, peer: NodeId) {
        self.leading.new_peers.insert(peer);
    }

    /// Whether [`Clock::ask`] has something to do.
    #[inline]
    pub(crate) fn wants_to_ask(&self, now: Now, node: &Node) -> bool {
        let Leading { asks_at, new_peers, .. } = &self.leading;
        node.is_leader()
            && (self.term != node.term() || now.mono_us >= *asks_at || !new_peers.is_empty())
    }

    /// As a leader, tells the peers the time and asks for theirs.
    pub(crate) fn ask(&mut self, now: Now, context: Context<'_>, out: &mut Vec<(NodeId, ToPeer)>) {
        self.count(now, context);
        let time_ms = self.time_ms(now, context);
        let Leading { asks_at, new_peers, .. } = &mut self.leading;
        let is_due = now.mono_us >= *asks_at;
        let members = context.node.membership().members.keys();
        for peer in members.filter(|peer| is_due || new_peers.contains(peer)) {
            if context.versions.shares(*peer, POLLED_FROM) {
                out.push((
                    *peer,
                    ToPeer::AskTime { term: self.term, sent_us: now.mono_us, time_ms },
                ));
            }
        }
        new_peers.clear();
        if is_due {
            *asks_at = now.mono_us + ASK_EVERY_US;
        }
    }

    /// Takes a question or an answer about the time. Returns the answer to a question.
    pub(crate) fn message(
        &mut self,
        now: Now,
        context: Context<'_>,
        from: NodeId,
        message: &ToPeer,
    ) -> Option<ToPeer> {
        match *message {
            // An earlier leader gets no answer: a later one may already rely on what it was told.
            ToPeer::AskTime { term, sent_us, time_ms }
                if term >= self.term.max(context.node.term()) =>
            {
                if term > self.term {
                    (self.term, self.told_at, self.leading) = (term, None, Leading::default());
                }
                if let Some(time_ms) = time_ms {
                    (self.anchor, self.told_at) = ((time_ms, now.mono_us), Some(now.mono_us));
                    self.told_ms = self.told_ms.max(time_ms);
                }
                let (steady_ms, told_ms) = (self.steady_ms(now, context), self.told_ms);
                Some(ToPeer::Time { term, sent_us, wall_ms: now.wall_ms, steady_ms, told_ms })
            }
            ToPeer::Time { term, sent_us, wall_ms, steady_ms, told_ms }
                if context.node.is_leader() && term == self.term && sent_us <= now.mono_us =>
            {
                self.told_ms = self.told_ms.max(told_ms);
                let vote_ms = vote(context.shifted(wall_ms), steady_ms);
                let (asked_at, answered_at) = (sent_us, now.mono_us);
                let reading = Reading { asked_at, answered_at, vote_ms, wall_ms, told_ms };
                self.leading.poll.note(from, reading);
                self.count(now, context);
                None
            }
            _ => None,
        }
    }

    /// Regular work. Returns the best estimate of the cluster's time.
    pub(crate) fn tick(&mut self, now: Now, context: Context<'_>) -> u64 {
        if context.node.is_leader() {
            self.count(now, context);
        }
        let estimate_ms = self.estimate_ms(now, context);
        if self.is_news(estimate_ms.saturating_sub(context.vote_offset_ms()), now.wall_ms) {
            tracing::warn!(
                behind_s = self.behind_ms() / 1000,
                ahead_s = self.ahead_ms() / 1000,
                "the clock of this machine is far from the cluster's time; `store doctor` says \
                 which of the two is wrong, and what to do"
            );
        }
        estimate_ms
    }

    /// Whether this machine's clock is far off now, but was not at the last comparison.
    fn is_news(&mut self, cluster_ms: u64, wall_ms: u64) -> bool {
        self.compared = (wall_ms, cluster_ms);
        let was_far = self.is_far;
        self.is_far = cluster_ms.abs_diff(wall_ms) > if was_far { NEAR_MS } else { FAR_MS };
        self.is_far && !was_far
    }

    /// This machine's clock at the last tick.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.compared.0
    }

    /// The cluster's time at the last tick, in Unix milliseconds.
    pub(crate) fn cluster_ms(&self) -> u64 {
        self.compared.1
    }

    /// How far this machine's clock is behind the cluster's time.
    pub(crate) fn behind_ms(&self) -> u64 {
        self.compared.1.saturating_sub(self.compared.0)
    }

    /// How far this machine's clock is ahead of the cluster's time.
    pub(crate) fn ahead_ms(&self) -> u64 {
        self.compared.0.saturating_sub(self.compared.1)
    }

    /// As a leader, the offset that Unix times need to agree with the voters' wall clocks. `None`: the
    /// stamps have about that offset, or the clocks differ.
    pub(crate) fn offset_to_follow(&mut self, now: Now, context: Context<'_>) -> Option<u64> {
        let time_ms = self.time_ms(now, context)?;
        let within_ms = RESET_WITHIN_MS.cast_signed();
        let wall_ms = self.leading.poll.agreed_wall_ms(now.mono_us, now.wall_ms, within_ms)?;
        let is_ahead = time_ms > context.shifted(wall_ms).saturating_add(RESET_WITHIN_MS);
        let offset_ms = if is_ahead { time_ms - wall_ms } else { context.vote_offset_ms() };
        (offset_ms.abs_diff(context.newest.offset_ms) > RESET_WITHIN_MS).then_some(offset_ms)
    }

    /// As a leader, the offset with which the replicated clock shows the time of the voters' wall
    /// clocks. `None`: it shows that time already.
    ///
    /// # Errors
    /// The answer to the operator, if there is no such time.
    pub(crate) fn reset(
        &mut self,
        now: Now,
        context: Context<'_>,
    ) -> Result<Option<u64>, OrderOutcome> {
        let silent = || OrderOutcome::Pending("no majority has told its clocks yet".to_owned());
        let time_ms = self.time_ms(now, context).ok_or_else(silent)?;
        let within_ms = RESET_WITHIN_MS.cast_signed();
        let Some(wall_ms) = self.leading.poll.agreed_wall_ms(now.mono_us, now.wall_ms, within_ms)
        else {
            return Err(OrderOutcome::Refused(
                "no majority of the servers has the same time of day: set their clocks first; \
                 `store doctor` shows them"
                    .to_owned(),
            ));
        };
        let is_ahead = time_ms > context.shifted(wall_ms).saturating_add(RESET_WITHIN_MS);
        Ok(is_ahead.then(|| time_ms - wall_ms))
    }
}

// What the voters' clocks have shown to a leader, and the time that a majority of them supports.
//
// ```text
// leader   asks at 100 ------------------> answer at 104      (its monotonic clock)
// srv-2                  shows 12:00:00.000
// ```
//
// At 104, the clock of srv-2 shows something from 12:00:00.000 to 12:00:00.004, and both bounds
// move on with the leader's monotonic clock. A majority *supports* a time if their clocks show it,
// or a later one.

/// A reading counts for this long after its question.
const MAX_AGE_US: Time = 3_000_000;

/// Bounds are this much wider, because times are cut to whole milliseconds.
const ROUNDING_MS: i64 = 2;

/// Clocks that differ by no more than this agree, in milliseconds.
const AGREE_MS: i64 = 100;

/// The answer of a peer.
#[derive(Clone, Copy, Debug)]
struct Reading {
    asked_at: Time,
    answered_at: Time,
    /// Its estimate of the cluster's time.
    vote_ms: u64,
    /// Its wall clock.
    wall_ms: u64,
    /// The latest time that a leader has told it.
    told_ms: u64,
}

impl Reading {
    /// The bounds of a clock that has shown `shown_ms`, as distances from the monotonic clock.
    fn bounds(&self, shown_ms: u64) -> (i64, i64) {
        let low = distance(shown_ms, self.answered_at).saturating_sub(ROUNDING_MS);
        (low, distance(shown_ms, self.asked_at).saturating_add(ROUNDING_MS))
    }
}

fn distance(time_ms: u64, mono_us: Time) -> i64 {
    i64::try_from(time_ms).unwrap_or(i64::MAX) - (mono_us / 1000).cast_signed()
}

fn time_at(distance: i64, mono_us: Time) -> u64 {
    (mono_us / 1000).saturating_add_signed(distance)
}

/// The voters, as far as a poll concerns them.
#[derive(Clone, Default, Debug)]
struct Voters {
    /// Those whose answers count.
    asked: Vec<NodeId>,
    /// How many are taken to have the leader's clock: the leader, and those whose programs are too
    /// old to be asked.
    own: usize,
}

/// The readings of one term.
#[derive(Default, Debug)]
struct Poll {
    readings: BTreeMap<NodeId, Reading>,
    voters: Voters,
    /// The fresh readings of voters.
    counted: Vec<Reading>,
    /// Their lower and their upper bounds, each descending.
    lows: Vec<i64>,
    highs: Vec<i64>,
}

impl Poll {
    /// Notes a reading. [`Poll::count`] must follow.
    fn note(&mut self, peer: NodeId, reading: Reading) {
        let newest = self.readings.entry(peer).or_insert(reading);
        if reading.asked_at >= newest.asked_at {
            *newest = reading;
        }
    }

    /// Decides which readings count.
    fn count(&mut self, now: Time, voters: Voters) {
        self.readings.retain(|_, reading| now < reading.asked_at + MAX_AGE_US);
        let readings = voters.asked.iter().filter_map(|id| self.readings.get(id));
        self.counted = readings.copied().collect();
        (self.lows, self.highs) = self.counted.iter().map(|it| it.bounds(it.vote_ms)).unzip();
        self.lows.sort_unstable_by(|a, b| b.cmp(a));
        self.highs.sort_unstable_by(|a, b| b.cmp(a));
        self.voters = voters;
    }

    /// Whether a reading that counts has become too old.
    fn is_outdated(&self, now: Time) -> bool {
        self.counted.iter().any(|reading| now >= reading.asked_at + MAX_AGE_US)
    }

    fn majority(&self) -> usize {
        (self.voters.asked.len() + self.voters.own) / 2 + 1
    }

    /// The `rank`th highest of `others` and of the votes that are `own`, counted from 1.
    fn ranked<T: Ord + Copy>(&self, rank: usize, own: T, others: &[T]) -> Option<T> {
        let at_least = others.get(rank - 1).map_or(own, |other| own.max(*other));
        match (rank - 1).checked_sub(self.voters.own) {
            None => Some(at_least),
            Some(at) => others.get(at).map(|other| at_least.min(*other)),
        }
    }

    /// The bounds of the latest time that a majority supports. `own_ms` is the leader's vote. `None`:
    /// no majority has answered.
    #[inline]
    fn supported(&self, now: Time, own_ms: u64) -> Option<(u64, u64)> {
        let (rank, own) = (self.majority(), distance(own_ms, now));
        let low = self.ranked(rank, own, &self.lows)?;
        Some((time_at(low, now), time_at(self.ranked(rank, own, &self.highs)?, now)))
    }

    /// Whether the clocks of the silent voters could not make that time much later.
    fn is_decided(&self, now: Time, own_ms: u64) -> bool {
        let (rank, own) = (self.majority(), distance(own_ms, now));
        let silent = self.voters.asked.len() - self.counted.len();
        let Some(high) = self.ranked(rank, own, &self.highs) else { return false };
        self.ranked(rank - silent, own, &self.lows).is_some_and(|low| low - AGREE_MS <= high)
    }

    /// The latest time that a majority has been told. The leader has told `own_ms`.
    fn promised_ms(&self, own_ms: u64) -> u64 {
        let mut told: Vec<u64> = self.counted.iter().map(|reading| reading.told_ms).collect();
        told.sort_unstable_by(|a, b| b.cmp(a));
        self.ranked(self.majority(), own_ms, &told).unwrap_or(0)
    }

    /// The time on which the wall clocks of a majority agree within `within_ms`, if they do. Of
    /// these clocks, it is the middle one.
    fn agreed_wall_ms(&self, now: Time, own_ms: u64, within_ms: i64) -> Option<u64> {
        let others = self.counted.iter().map(|reading| reading.bounds(reading.wall_ms));
        let own = std::iter::repeat_n(distance(own_ms, now), self.voters.own);
        let mut walls: Vec<i64> = others.map(|(low, high)| low.midpoint(high)).chain(own).collect();
        walls.sort_unstable();
        let agree = |walls: &&[i64]| walls[walls.len() - 1] - within_ms <= walls[0];
        let agreed = walls.windows(self.majority()).find(agree)?;
        Some(time_at(agreed[agreed.len() / 2], now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_far_off_is_said_once_each_time() {
        const NOW_MS: u64 = 1_700_000_000_000;
        let mut clock = Clock::default();
        let mut says = |behind_ms: u64| clock.is_news(NOW_MS + behind_ms, NOW_MS);
        assert!(!says(60_000) && says(60_001));
        assert!(!says(90_000), "that is no news");
        assert!(!says(30_001) && !says(60_001), "it was not well in between");
        assert!(!says(30_000) && says(60_001));
        assert!(!says(0) && clock.is_news(NOW_MS, NOW_MS + 60_001));
        assert_eq!((clock.behind_ms(), clock.ahead_ms()), (0, 60_001));
    }

    const NOW: Time = 5_000_000;
    const NOON_MS: u64 = 1_700_000_000_000;

    /// A poll in which the peers' clocks are this many seconds after noon. `None` is silent.
    fn poll(own: usize, peers: &[Option<u64>]) -> Poll {
        let mut poll = Poll::default();
        let asked: Vec<NodeId> = (0..peers.len() as u64).map(NodeId).collect();
        for (id, seconds) in asked.iter().zip(peers) {
            let Some(seconds) = seconds else { continue };
            let [vote_ms, wall_ms, told_ms] = [NOON_MS + seconds * 1000; 3];
            poll.note(*id, Reading { asked_at: NOW, answered_at: NOW, vote_ms, wall_ms, told_ms });
        }
        poll.count(NOW, Voters { asked, own });
        poll
    }

    #[test]
    fn the_supported_time_is_that_of_a_count_by_hand() {
        let choices = [None, Some(0), Some(1), Some(2), Some(3)];
        for (own, count) in (0..=3).flat_map(|own| (0..=4).map(move |count| (own, count))) {
            for number in 0..5usize.pow(count) {
                let peers: Vec<_> =
                    (0..count).map(|at| choices[number / 5usize.pow(at) % 5]).collect();
                let mut all: Vec<u64> =
                    peers.iter().flatten().copied().chain(vec![2; own]).collect();
                all.sort_unstable_by(|a, b| b.cmp(a));
                let expected = all.get((own + peers.len()) / 2).map(|it| NOON_MS + it * 1000);
                let poll = poll(own, &peers);
                let found = poll.supported(NOW, NOON_MS + 2000);
                assert_eq!(found.is_some(), expected.is_some(), "{own} {peers:?}");
                if let (Some((low, high)), Some(expected)) = (found, expected) {
                    assert!((low..=high).contains(&expected) && high - low <= 4, "{own} {peers:?}");
                    assert_eq!(poll.promised_ms(NOON_MS + 2000), expected);
                }
            }
        }
    }

    #[test]
    fn two_clocks_that_differ_wait_for_the_third() {
        assert!(poll(1, &[Some(0), None]).is_decided(NOW, NOON_MS));
        assert!(!poll(1, &[Some(0), None]).is_decided(NOW, NOON_MS + 60_000));
        assert!(!poll(1, &[Some(60), None]).is_decided(NOW, NOON_MS));
        assert!(poll(1, &[Some(60), Some(120)]).is_decided(NOW, NOON_MS));
        assert!(!poll(1, &[None, None]).is_decided(NOW, NOON_MS));
        assert!(poll(1, &[]).is_decided(NOW, NOON_MS));
    }

    #[test]
    fn old_readings_do_not_count() {
        let mut poll = poll(1, &[Some(0), Some(0)]);
        assert!(!poll.is_outdated(NOW + MAX_AGE_US - 1) && poll.is_outdated(NOW + MAX_AGE_US));
        poll.count(NOW + MAX_AGE_US, poll.voters.clone());
        assert_eq!(poll.supported(NOW + MAX_AGE_US, NOON_MS), None);
    }

    #[test]
    fn wall_clocks_agree_only_as_a_majority() {
        let agreed = |peers| poll(1, peers).agreed_wall_ms(NOW, NOON_MS, 1000);
        assert_eq!(agreed(&[Some(0), Some(60)]), Some(NOON_MS));
        assert_eq!(agreed(&[Some(60), Some(60)]), Some(NOON_MS + 60_000));
        assert_eq!(agreed(&[Some(60), None]), None);
        assert_eq!(agreed(&[Some(60), Some(120)]), None);
    }
}
