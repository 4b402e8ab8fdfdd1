//! The *cluster time*. A leader records it in the *stamp* (the timestamp) of each entry, and reads
//! use it to decide whether items have expired.
//!
//! Five times a second, the leader sends the time to its peers and asks for their clocks. Each
//! server has two clocks:
//!
//! - its *wall clock*, which may jump;
//! - its *steady clock*, which is the cluster time when the server last learned it, plus the time
//!   elapsed since.
//!
//! A server's *vote* is its wall clock, or its steady clock if that is clearly later. A vote
//! *supports* every time up to its own value. The cluster time is the latest time that the votes of
//! a majority support. It follows that:
//!
//! - The clocks of a minority cannot move it in either direction.
//! - It never decreases along the log, and never falls behind a time that a majority has received.
//! - A leader does not know it until a majority has responded, and writes wait for that.
//!
//! For example, suppose that the leader's clock jumps a day ahead. The two followers do not support
//! that time, so the cluster time keeps running normally. If all three clocks are set back a day,
//! it also keeps running, because it never goes backward. It then stays a day ahead of them until
//! an operator [resets](Clock::reset) it.
//!
//! While the cluster time is ahead, the stamps carry an offset for converting it to Unix time. The
//! Unix times that clients use thus [follow](Clock::offset_to_follow) the three clocks immediately.
//! Votes do not use the new offset until the reset. The clocks may have been set back by mistake,
//! and may jump forward again. With the new offset in the votes, that jump would advance the
//! cluster time by a day, and items would expire early.

use std::collections::{BTreeMap, BTreeSet};

use cluster::control::{OrderOutcome, ToPeer};
use model::item::Stamp;
use model::settings::ClusterSettings;
use raft::{NodeId, Term, Time};

use super::cluster::Versions;
use super::{Node, Now};

/// The hidden setting that holds the offset which is added to wall clocks to form votes. It is
/// needed while the stamps carry a larger offset, after the clocks were set back and before an
/// operator's reset.
pub(crate) const VOTE_OFFSET: &str = "vote-offset";

/// The interval between clock queries to a peer.
const QUERY_INTERVAL_US: Time = 200_000;

/// How long a new leader waits for the remaining voters, if a majority has responded but its clocks
/// disagree.
const UNDECIDED_US: Time = 250_000;

/// A steady clock deliberately runs slow by one part in this many. If the cluster time is a few
/// seconds ahead of the wall clocks, they therefore catch up with it within hours, as with NTP
/// slewing.
const SLEW: Time = 2000;

/// A follower assumes that the leader's time is at most this much later than its own estimate.
const MARGIN_MS: u64 = 250;

/// A follower has no bound on the leader's time if it has not received the time for this long.
const RECEIVED_RECENTLY_US: Time = 1_000_000;

/// For a reset, wall clocks agree if they differ by at most this much. A cluster that is ahead by
/// less needs no reset.
const RESET_WITHIN_MS: u64 = 1000;

/// A wall clock counts as far off if it differs from the cluster time by more than this.
const FAR_MS: u64 = 60_000;

/// A wall clock that was far off counts as correct again once the difference drops to this.
const NEAR_MS: u64 = 30_000;

/// This server's clocks, and what it knows of the others'.
#[derive(Default)]
pub(crate) struct Clock {
    /// A reading of the steady clock, and the monotonic time at which it was taken.
    anchor: (u64, Time),
    /// The latest cluster time that this server has received, or has determined as leader.
    latest_ms: u64,
    /// The newest term in which this server sent or received a clock query. `received_at` is when
    /// it last received the time in that term.
    term: Term,
    received_at: Option<Time>,
    leading: LeaderClock,
    /// The wall clock and the cluster time at the last comparison, both in Unix milliseconds.
    compared: (u64, u64),
    /// Whether the wall clock was far from the cluster time at the last comparison.
    is_far: bool,
}

/// The clock state that a leader keeps for its term.
#[derive(Default)]
struct LeaderClock {
    poll: Poll,
    next_query_at: Time,
    /// Newly connected peers, which are queried without waiting for `next_query_at`.
    new_peers: BTreeSet<NodeId>,
    /// When a majority first responded.
    majority_at: Option<Time>,
    /// Whether the leader has stopped waiting for more voters, and uses the time that it has.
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
        let (asked, own): (Vec<_>, Vec<_>) =
            self.node.membership().voters().partition(|id| *id != self.node.id());
        Voters { asked, own: own.len() }
    }

    /// Converts a wall-clock time to the scale of the replicated clock.
    fn with_vote_offset(&self, wall_ms: u64) -> u64 {
        wall_ms.saturating_add(self.vote_offset_ms())
    }

    /// Returns the offset that is added to a wall clock to form its vote.
    pub(crate) fn vote_offset_ms(&self) -> u64 {
        match self.newest.offset_ms {
            0 => 0,
            offset_ms => self.settings.get(VOTE_OFFSET).unwrap_or(offset_ms),
        }
    }
}

/// Returns a server's vote for the cluster time. The wall clock wins a near tie, because a fast
/// monotonic clock would otherwise gradually pull the cluster away from Unix time.
fn vote(wall_ms: u64, steady_ms: u64) -> u64 {
    if steady_ms > wall_ms.saturating_add_signed(AGREE_MS) { steady_ms } else { wall_ms }
}

impl Clock {
    /// Returns the steady clock, which is never behind the newest entry in this server's log.
    fn steady_ms(&mut self, now: Now, context: Context<'_>) -> u64 {
        let (shown_ms, at) = self.anchor;
        let elapsed = now.mono_us.saturating_sub(at);
        let steady_ms = shown_ms.saturating_add((elapsed - elapsed / SLEW) / 1000);
        if steady_ms < context.newest.clock_ms {
            self.anchor = (context.newest.clock_ms, now.mono_us);
        }
        steady_ms.max(context.newest.clock_ms)
    }

    /// Returns the cluster time, or `None` if this server is not the leader or too few voters have
    /// responded.
    pub(crate) fn time_ms(&mut self, now: Now, context: Context<'_>) -> Option<u64> {
        if !context.node.is_leader() {
            return None;
        }
        if self.term != context.node.term() || self.leading.poll.is_outdated(now.mono_us) {
            self.recount(now, context);
        }
        let wall_ms = context.with_vote_offset(now.wall_ms);
        let steady_ms = self.steady_ms(now, context);
        let supported = self.leading.poll.supported(now.mono_us, vote(wall_ms, steady_ms));
        let (low_ms, high_ms) = supported.filter(|_| self.leading.is_decided)?;
        // Prefer one of the leader's own clocks, which run smoothly, whereas the bounds shift with
        // each network delay.
        let time_ms = match (low_ms..=high_ms).contains(&wall_ms) {
            true => wall_ms,
            false => steady_ms.clamp(low_ms, high_ms),
        };
        self.latest_ms = time_ms.max(self.latest_ms).max(context.newest.clock_ms);
        if self.latest_ms != steady_ms {
            self.anchor = (self.latest_ms, now.mono_us);
        }
        Some(self.latest_ms)
    }

    /// Returns this server's best estimate of the cluster time.
    pub(crate) fn estimate_ms(&mut self, now: Now, context: Context<'_>) -> u64 {
        self.time_ms(now, context).unwrap_or_else(|| {
            let wall_ms = context.with_vote_offset(now.wall_ms);
            let steady_ms = self.steady_ms(now, context);
            let is_off = self.received_at.is_some() && wall_ms.abs_diff(steady_ms) > MARGIN_MS;
            if is_off { steady_ms } else { vote(wall_ms, steady_ms) }
        })
    }

    /// On a follower, returns a time that the leader's cluster time has not reached yet, or `None`
    /// if no such bound is known.
    pub(crate) fn upper_bound_ms(&mut self, now: Now, context: Context<'_>) -> Option<u64> {
        let is_recent = |at: &Time| now.mono_us < at + RECEIVED_RECENTLY_US;
        self.received_at.filter(is_recent).filter(|_| self.term == context.node.term())?;
        let estimate_ms = context.with_vote_offset(now.wall_ms).max(self.steady_ms(now, context));
        Some(estimate_ms.max(self.latest_ms).saturating_add(MARGIN_MS))
    }

    /// On a leader, returns the latest cluster time that a majority has received. No later leader
    /// will use an earlier time, even if no log entry records this one. The servers keep it only in
    /// memory, so a server forgets it when it restarts.
    pub(crate) fn promised_ms(&self) -> u64 {
        self.leading.poll.promised_ms(self.latest_ms)
    }

    /// On a leader, drops expired clock readings and checks whether the remaining ones are enough
    /// to determine the cluster time.
    fn recount(&mut self, now: Now, context: Context<'_>) {
        if self.term != context.node.term() {
            (self.term, self.received_at, self.leading) =
                (context.node.term(), None, LeaderClock::default());
        }
        let own_ms = vote(context.with_vote_offset(now.wall_ms), self.steady_ms(now, context));
        let LeaderClock { poll, majority_at, is_decided, .. } = &mut self.leading;
        poll.recount(now.mono_us, context.voters());
        if !*is_decided && poll.supported(now.mono_us, own_ms).is_some() {
            let has_waited = now.mono_us >= *majority_at.get_or_insert(now.mono_us) + UNDECIDED_US;
            *is_decided = has_waited || poll.is_decided(now.mono_us, own_ms);
        }
    }

    /// Schedules an immediate query to `peer`, which has just connected.
    pub(crate) fn peer_connected(&mut self, peer: NodeId) {
        self.leading.new_peers.insert(peer);
    }

    /// Returns whether [`Clock::query_peers`] has work to do.
    #[inline]
    pub(crate) fn is_query_due(&self, now: Now, node: &Node) -> bool {
        let LeaderClock { next_query_at, new_peers, .. } = &self.leading;
        node.is_leader()
            && (self.term != node.term() || now.mono_us >= *next_query_at || !new_peers.is_empty())
    }

    /// On a leader, sends the time to the peers and asks for their clocks.
    pub(crate) fn query_peers(
        &mut self,
        now: Now,
        context: Context<'_>,
        out: &mut Vec<(NodeId, ToPeer)>,
    ) {
        self.recount(now, context);
        let time_ms = self.time_ms(now, context);
        let LeaderClock { next_query_at, new_peers, .. } = &mut self.leading;
        let is_due = now.mono_us >= *next_query_at;
        let peers = context.node.membership().members.keys().filter(|id| **id != context.node.id());
        for peer in peers.filter(|peer| is_due || new_peers.contains(peer)) {
            out.push((*peer, ToPeer::AskTime { term: self.term, sent_us: now.mono_us, time_ms }));
        }
        new_peers.clear();
        if is_due {
            *next_query_at = now.mono_us + QUERY_INTERVAL_US;
        }
    }

    /// Handles a clock query or its reply. Returns the reply to a query.
    pub(crate) fn handle_message(
        &mut self,
        now: Now,
        context: Context<'_>,
        from: NodeId,
        message: &ToPeer,
    ) -> Option<ToPeer> {
        match *message {
            // Ignore queries from an earlier leader, because a later leader may already rely on
            // this server's reply.
            ToPeer::AskTime { term, sent_us, time_ms }
                if term >= self.term.max(context.node.term()) =>
            {
                if term > self.term {
                    (self.term, self.received_at, self.leading) =
                        (term, None, LeaderClock::default());
                }
                if let Some(time_ms) = time_ms {
                    (self.anchor, self.received_at) = ((time_ms, now.mono_us), Some(now.mono_us));
                    self.latest_ms = self.latest_ms.max(time_ms);
                }
                let steady_ms = self.steady_ms(now, context);
                let told_ms = self.latest_ms;
                Some(ToPeer::Time { term, sent_us, wall_ms: now.wall_ms, steady_ms, told_ms })
            }
            ToPeer::Time { term, sent_us, wall_ms, steady_ms, told_ms }
                if context.node.is_leader() && term == self.term && sent_us <= now.mono_us =>
            {
                self.latest_ms = self.latest_ms.max(told_ms);
                let vote_ms = vote(context.with_vote_offset(wall_ms), steady_ms);
                let asked_at = sent_us;
                let answered_at = now.mono_us;
                let reading =
                    ClockReading { asked_at, answered_at, vote_ms, wall_ms, latest_ms: told_ms };
                self.leading.poll.record(from, reading);
                self.recount(now, context);
                None
            }
            _ => None,
        }
    }

    /// Performs the periodic work, and returns the best estimate of the cluster time.
    pub(crate) fn tick(&mut self, now: Now, context: Context<'_>) -> u64 {
        if context.node.is_leader() {
            self.recount(now, context);
        }
        let estimate_ms = self.estimate_ms(now, context);
        if self.became_far_off(estimate_ms.saturating_sub(context.vote_offset_ms()), now.wall_ms) {
            tracing::warn!(
                behind_s = self.behind_ms() / 1000,
                ahead_s = self.ahead_ms() / 1000,
                "the clock of this machine is far from the cluster's time; `store doctor` says \
                 which of the two is wrong, and what to do"
            );
        }
        estimate_ms
    }

    /// Returns whether this machine's clock is far off now but was not at the last comparison.
    fn became_far_off(&mut self, cluster_ms: u64, wall_ms: u64) -> bool {
        self.compared = (wall_ms, cluster_ms);
        let was_far = self.is_far;
        self.is_far = cluster_ms.abs_diff(wall_ms) > if was_far { NEAR_MS } else { FAR_MS };
        self.is_far && !was_far
    }

    /// Returns this machine's wall clock at the last tick.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.compared.0
    }

    /// Returns the cluster time at the last tick, in Unix milliseconds.
    pub(crate) fn cluster_ms(&self) -> u64 {
        self.compared.1
    }

    /// Returns how far this machine's clock is behind the cluster time.
    pub(crate) fn behind_ms(&self) -> u64 {
        self.compared.1.saturating_sub(self.compared.0)
    }

    /// Returns how far this machine's clock is ahead of the cluster time.
    pub(crate) fn ahead_ms(&self) -> u64 {
        self.compared.0.saturating_sub(self.compared.1)
    }

    /// On a leader, returns the offset that makes Unix times agree with the voters' wall clocks.
    /// Returns `None` if the stamps already have about that offset, or if the clocks disagree.
    pub(crate) fn offset_to_follow(&mut self, now: Now, context: Context<'_>) -> Option<u64> {
        let time_ms = self.time_ms(now, context)?;
        let within_ms = RESET_WITHIN_MS.cast_signed();
        let wall_ms = self.leading.poll.agreed_wall_ms(now.mono_us, now.wall_ms, within_ms)?;
        let is_ahead = time_ms > context.with_vote_offset(wall_ms).saturating_add(RESET_WITHIN_MS);
        let offset_ms = if is_ahead { time_ms - wall_ms } else { context.vote_offset_ms() };
        (offset_ms.abs_diff(context.newest.offset_ms) > RESET_WITHIN_MS).then_some(offset_ms)
    }

    /// On a leader, returns the offset with which the replicated clock matches the voters' wall
    /// clocks, or `None` if it already does.
    ///
    /// # Errors
    /// Returns the outcome for the operator if no majority has responded or agrees on the time.
    pub(crate) fn reset(
        &mut self,
        now: Now,
        context: Context<'_>,
    ) -> Result<Option<u64>, OrderOutcome> {
        let no_majority = || {
            OrderOutcome::Pending(
                "a majority of the servers has not reported its clocks yet".to_owned(),
            )
        };
        let time_ms = self.time_ms(now, context).ok_or_else(no_majority)?;
        let within_ms = RESET_WITHIN_MS.cast_signed();
        let Some(wall_ms) = self.leading.poll.agreed_wall_ms(now.mono_us, now.wall_ms, within_ms)
        else {
            return Err(OrderOutcome::Refused(
                "no majority of the servers has the same time of day: set their clocks first; \
                 `store doctor` shows them"
                    .to_owned(),
            ));
        };
        let is_ahead = time_ms > context.with_vote_offset(wall_ms).saturating_add(RESET_WITHIN_MS);
        Ok(is_ahead.then(|| time_ms - wall_ms))
    }
}

// The clock readings that a leader has collected, and the time that a majority of them supports.
//
// ```text
// leader   asks at 100 ------------------> answer at 104      (its monotonic clock)
// srv-2                  shows 12:00:00.000
// ```
//
// At 104, the clock of srv-2 shows a time between 12:00:00.000 and 12:00:00.004, and both bounds
// advance with the leader's monotonic clock. A majority *supports* a time if its clocks show that
// time or a later one.

/// How long a reading remains valid after its query was sent.
const MAX_AGE_US: Time = 3_000_000;

/// Bounds are widened by this much, because times are truncated to whole milliseconds.
const ROUNDING_MS: i64 = 2;

/// Clocks agree if they differ by at most this much.
const AGREE_MS: i64 = 100;

/// A peer's reply to a clock query.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    asked_at: Time,
    answered_at: Time,
    /// The peer's vote for the cluster time.
    vote_ms: u64,
    /// The peer's wall clock.
    wall_ms: u64,
    /// The latest time that the peer has received from a leader.
    latest_ms: u64,
}

impl ClockReading {
    /// Returns the bounds of a clock that showed `shown_ms`, as offsets from the leader's monotonic
    /// clock.
    fn bounds(&self, shown_ms: u64) -> (i64, i64) {
        let low = offset_from_mono(shown_ms, self.answered_at).saturating_sub(ROUNDING_MS);
        (low, offset_from_mono(shown_ms, self.asked_at).saturating_add(ROUNDING_MS))
    }
}

/// Returns the offset of `time_ms` from the monotonic clock, in milliseconds. Unlike the times,
/// such offsets can be compared even if they were measured at different moments.
fn offset_from_mono(time_ms: u64, mono_us: Time) -> i64 {
    i64::try_from(time_ms).unwrap_or(i64::MAX) - (mono_us / 1000).cast_signed()
}

/// Returns the time of a clock that is `offset_ms` ahead of the monotonic clock.
fn time_at(offset_ms: i64, mono_us: Time) -> u64 {
    (mono_us / 1000).saturating_add_signed(offset_ms)
}

/// The voters, grouped by how a poll counts them.
#[derive(Clone, Default, Debug)]
struct Voters {
    /// The voters that are queried.
    asked: Vec<NodeId>,
    /// The number of votes for the leader's own clock: 1, or 0 if the leader is not a voter.
    own: usize,
}

/// The readings of one term.
#[derive(Default, Debug)]
struct Poll {
    readings: BTreeMap<NodeId, ClockReading>,
    voters: Voters,
    /// The fresh readings of voters.
    counted: Vec<ClockReading>,
    /// The lower and upper bounds of the counted readings, each sorted in descending order.
    lows: Vec<i64>,
    highs: Vec<i64>,
}

impl Poll {
    /// Records a reading. [`Poll::recount`] must be called afterward.
    fn record(&mut self, peer: NodeId, reading: ClockReading) {
        let newest = self.readings.entry(peer).or_insert(reading);
        if reading.asked_at >= newest.asked_at {
            *newest = reading;
        }
    }

    /// Drops expired readings and recomputes the bounds from those of the voters.
    fn recount(&mut self, now: Time, voters: Voters) {
        self.readings.retain(|_, reading| now < reading.asked_at + MAX_AGE_US);
        let readings = voters.asked.iter().filter_map(|id| self.readings.get(id));
        self.counted = readings.copied().collect();
        (self.lows, self.highs) = self.counted.iter().map(|it| it.bounds(it.vote_ms)).unzip();
        self.lows.sort_unstable_by(|a, b| b.cmp(a));
        self.highs.sort_unstable_by(|a, b| b.cmp(a));
        self.voters = voters;
    }

    /// Returns whether a counted reading has expired.
    fn is_outdated(&self, now: Time) -> bool {
        self.counted.iter().any(|reading| now >= reading.asked_at + MAX_AGE_US)
    }

    fn majority(&self) -> usize {
        (self.voters.asked.len() + self.voters.own) / 2 + 1
    }

    /// Returns the `rank`th highest value, counting from 1, among `others` and, if the leader is a
    /// voter, `own`. `others` must be in descending order.
    fn nth_highest<T: Ord + Copy>(&self, rank: usize, own: T, others: &[T]) -> Option<T> {
        let at_least = others.get(rank - 1).map_or(own, |other| own.max(*other));
        match (rank - 1).checked_sub(self.voters.own) {
            None => Some(at_least),
            Some(at) => others.get(at).map(|other| at_least.min(*other)),
        }
    }

    /// Returns the bounds of the latest time that a majority supports, or `None` if no majority has
    /// responded. `own_ms` is the leader's vote.
    #[inline]
    fn supported(&self, now: Time, own_ms: u64) -> Option<(u64, u64)> {
        let rank = self.majority();
        let own = offset_from_mono(own_ms, now);
        let low = self.nth_highest(rank, own, &self.lows)?;
        Some((time_at(low, now), time_at(self.nth_highest(rank, own, &self.highs)?, now)))
    }

    /// Returns whether the leader can use the supported time without waiting for the voters that
    /// have not responded. That is the case if their clocks, whatever they show, could not make it
    /// much later.
    fn is_decided(&self, now: Time, own_ms: u64) -> bool {
        let rank = self.majority();
        let own = offset_from_mono(own_ms, now);
        let silent = self.voters.asked.len() - self.counted.len();
        let Some(high) = self.nth_highest(rank, own, &self.highs) else { return false };
        self.nth_highest(rank - silent, own, &self.lows).is_some_and(|low| low - AGREE_MS <= high)
    }

    /// Returns the latest time that a majority has received. `own_ms` is the leader's own latest
    /// time.
    fn promised_ms(&self, own_ms: u64) -> u64 {
        let mut told: Vec<u64> = self.counted.iter().map(|reading| reading.latest_ms).collect();
        told.sort_unstable_by(|a, b| b.cmp(a));
        self.nth_highest(self.majority(), own_ms, &told).unwrap_or(0)
    }

    /// If the wall clocks of a majority agree within `within_ms`, returns the median of those
    /// clocks.
    fn agreed_wall_ms(&self, now: Time, own_ms: u64, within_ms: i64) -> Option<u64> {
        let others = self.counted.iter().map(|reading| reading.bounds(reading.wall_ms));
        let own = std::iter::repeat_n(offset_from_mono(own_ms, now), self.voters.own);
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
    fn far_off_clock_is_reported_once_per_episode() {
        const NOW_MS: u64 = 1_700_000_000_000;
        let mut clock = Clock::default();
        let mut says = |behind_ms: u64| clock.became_far_off(NOW_MS + behind_ms, NOW_MS);
        assert!(!says(60_000) && says(60_001));
        assert!(!says(90_000), "that is no news");
        assert!(!says(30_001) && !says(60_001), "it was not well in between");
        assert!(!says(30_000) && says(60_001));
        assert!(!says(0) && clock.became_far_off(NOW_MS, NOW_MS + 60_001));
        assert_eq!((clock.behind_ms(), clock.ahead_ms()), (0, 60_001));
    }

    const NOW: Time = 5_000_000;
    const NOON_MS: u64 = 1_700_000_000_000;

    /// Returns a poll in which the peers' clocks are the given numbers of seconds after noon.
    /// `None` is a silent peer.
    fn poll(own: usize, peers: &[Option<u64>]) -> Poll {
        let mut poll = Poll::default();
        let asked: Vec<NodeId> = (0..peers.len() as u64).map(NodeId).collect();
        for (id, seconds) in asked.iter().zip(peers) {
            let Some(seconds) = seconds else { continue };
            let [vote_ms, wall_ms, latest_ms] = [NOON_MS + seconds * 1000; 3];
            poll.record(
                *id,
                ClockReading { asked_at: NOW, answered_at: NOW, vote_ms, wall_ms, latest_ms },
            );
        }
        poll.recount(NOW, Voters { asked, own });
        poll
    }

    #[test]
    fn supported_time_matches_brute_force_result() {
        let choices = [None, Some(0), Some(1), Some(2), Some(3)];
        for (own, count) in (0..=1).flat_map(|own| (0..=4).map(move |count| (own, count))) {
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
        poll.recount(NOW + MAX_AGE_US, poll.voters.clone());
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
