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
//! time is the latest one that the votes of a majority support (`poll.rs`). So:
//!
//! - The clocks of a minority cannot move it, neither ahead nor back.
//! - It never goes back along the log, nor behind a time that a majority was told.
//! - A leader has no time until a majority has answered. Writes wait for that.

mod poll;

use std::collections::BTreeSet;

use cluster::control::{OrderOutcome, ToPeer};
use model::operation::Stamp;
use model::settings::ClusterSettings;
use raft::{NodeId, Term, Time};

use super::cluster::versions::Versions;
use super::{Node, Now};
use poll::{AGREE_MS, Poll, Reading, Voters};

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
}
