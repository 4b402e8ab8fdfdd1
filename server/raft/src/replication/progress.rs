//! A leader's knowledge about a peer, and how it supplies it.

use alloc::collections::VecDeque;

use crate::interface::config::Config;
use crate::interface::output::{PeerState, PeerStatus};
use crate::interface::types::{Index, NodeId, Suffrage, Term, Time};

/// One peer of a leader.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    pub(crate) voter: bool,
    /// Set once the peer is no longer a member. It is supplied until then, so that it learns of its
    /// removal.
    pub(crate) leaving: Option<Time>,
    /// The peer's log equals the leader's up to this index, durably.
    pub(crate) matched: Index,
    /// The next index to send.
    pub(crate) next: Index,
    pub(crate) supply: Supply,
    /// Appends on the way, with the last index and bytes of each.
    inflight: VecDeque<(Index, usize)>,
    inflight_bytes: usize,
    /// The time at which an append with entries last left.
    pub(crate) appended_at: Time,
    /// The time at which `matched` last grew, or at which an append left while no other was on the
    /// way.
    pub(crate) progressed_at: Time,
    /// The time at which the peer was last asked to acknowledge what it has.
    pub(crate) nudged_at: Time,
    /// The peer's last index in the newest heartbeat reply, if that was below `matched`, and the
    /// time since when it has been so.
    short: Option<(Index, Time)>,
    pub(crate) last_contact: Time,
    /// A time at which the peer was certainly alive, and followed this leader. `last_contact` does
    /// not prove that, because messages can be delayed.
    pub(crate) alive_at: Option<Time>,
    /// The round of a heartbeat whose answer will prove that the peer was alive when the heartbeat
    /// left, and that time.
    asked: Option<(u64, Time)>,
    /// The newest read round that the peer has echoed.
    pub(crate) echoed: u64,
    /// The last round that it was sent for the sake of reads.
    pub(crate) sent_round: u64,
    /// Whether it was among the first to echo the last round of reads.
    pub(crate) is_quick: bool,
    /// The first index of entries that were requested from the disk, and the time of the request.
    pub(crate) fetch: Option<(Index, Time)>,
    /// Until then, its next append waits, because commits do not need it: see `replication/replicate.rs`.
    pub(crate) deferred_until: Time,
    /// Until then, it counts as serving reads, for which it needs each entry at once.
    pub(crate) reads_until: Time,
    /// While it serves reads, it has been told of the commits up to this index.
    pub(crate) told_commit: Index,
    /// Whether this learner keeps up.
    pub(crate) is_close: bool,
}

/// How a leader supplies a peer.
#[derive(Clone, Debug)]
pub(crate) enum Supply {
    /// The leader does not know yet where the logs agree, and sends one append at a time.
    Probe {
        /// The append that waits for its answer.
        sent: Option<Probing>,
        /// The last probe was lost, so the next ones carry no entries.
        bare: bool,
    },
    /// Appends are pipelined within the window.
    Replicate,
    /// It needs entries that are no longer in the log.
    Snapshot(Sending),
}

/// An append to find out where the logs agree.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Probing {
    pub(crate) prev: Index,
    pub(crate) last: Index,
    pub(crate) at: Time,
}

/// A snapshot on its way to a peer, one chunk at a time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sending {
    /// 0 until the driver has named it.
    pub(crate) index: Index,
    pub(crate) term: Term,
    /// The first byte that the peer has not confirmed.
    pub(crate) offset: u64,
    pub(crate) wait: Wait,
    pub(crate) since: Time,
    pub(crate) retries: u32,
    /// How often the peer has lost what it had.
    pub(crate) restarts: u32,
}

/// The next event in a snapshot transfer.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Wait {
    /// None: the next chunk can be read now.
    #[default]
    Nothing,
    /// The driver reads a chunk.
    Read,
    /// The peer confirms a chunk.
    Reply,
}

impl Peer {
    pub(crate) fn new(id: NodeId, voter: bool, next: Index, now: Time) -> Self {
        Peer {
            id,
            voter,
            leaving: None,
            matched: 0,
            next,
            supply: Supply::Probe { sent: None, bare: false },
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            appended_at: 0,
            progressed_at: now,
            nudged_at: 0,
            short: None,
            last_contact: now,
            alive_at: None,
            asked: None,
            echoed: 0,
            sent_round: 0,
            is_quick: false,
            fetch: None,
            deferred_until: 0,
            reads_until: 0,
            told_commit: 0,
            is_close: false,
        }
    }

    /// Notes that a heartbeat with this new round leaves.
    pub(crate) fn heartbeat_leaves(&mut self, round: u64, now: Time) {
        self.asked.get_or_insert((round, now));
    }

    /// The peer has answered a heartbeat with this round.
    pub(crate) fn answers_heartbeat(&mut self, round: u64) {
        if let Some((_, left)) = self.asked.take_if(|(asked, _)| *asked <= round) {
            self.alive_at = Some(left);
        }
    }

    /// The peer has echoed a read round. Returns whether that is news.
    pub(crate) fn echoes(&mut self, round: u64) -> bool {
        let is_news = round > self.echoed;
        self.echoed = self.echoed.max(round);
        is_news
    }

    pub(crate) fn probe_from(&mut self, next: Index, bare: bool) {
        self.next = next.max(self.matched + 1);
        self.supply = Supply::Probe { sent: None, bare };
        self.clear_inflight();
        self.fetch = None;
    }

    /// Whether the peer's log ends at `last`, before what the peer has acknowledged. At least two
    /// answers must say so, and come at least `apart` from each other. A single one may be old.
    pub(crate) fn stays_short(&mut self, last: Index, now: Time, apart: Time) -> bool {
        let since = match self.short {
            Some((before, since)) if before == last => since,
            _ => now,
        };
        self.short = (last < self.matched).then_some((last, since));
        self.short.is_some() && now.saturating_sub(since) >= apart && since < now
    }

    /// The peer's log ends at `last`, though it acknowledged more. Those entries stay committed,
    /// since the peer votes as if it had them. If the information is outdated, the next answer
    /// corrects it.
    pub(crate) fn lost(&mut self, last: Index) {
        self.matched = self.matched.min(last);
        if !matches!(self.supply, Supply::Snapshot(_)) {
            self.probe_from(last + 1, false);
        }
        self.short = None;
        self.is_close = false;
    }

    pub(crate) fn start_snapshot(&mut self) {
        self.supply = Supply::Snapshot(Sending::default());
        self.clear_inflight();
        self.fetch = None;
    }

    /// The peer's log equals the leader's up to `matched`.
    pub(crate) fn acknowledged(&mut self, matched: Index, now: Time) {
        if matched > self.matched {
            self.matched = matched;
            self.progressed_at = now;
        }
        while self.inflight.front().is_some_and(|&(last, _)| last <= self.matched) {
            if let Some((_, bytes)) = self.inflight.pop_front() {
                self.inflight_bytes -= bytes;
            }
        }
        match &self.supply {
            Supply::Probe { sent, .. } => {
                // An answer from before the probe says nothing about the probe.
                let reached = sent.map(|probe| (probe.prev, probe.last));
                if let Some((prev, last)) = reached
                    && matched >= prev
                {
                    self.supply = Supply::Replicate;
                    self.next = last.max(self.matched) + 1;
                }
            }
            Supply::Replicate => {}
            Supply::Snapshot(sending) => {
                if self.matched >= sending.index && sending.index > 0 {
                    self.supply = Supply::Replicate;
                }
            }
        }
        self.next = self.next.max(self.matched + 1);
        // Entries that come from the disk are only useful from `next` on.
        self.fetch = self.fetch.filter(|&(from, _)| from == self.next);
    }

    /// Notes an append that leaves with entries up to `last`.
    pub(crate) fn sent(&mut self, last: Index, bytes: usize, now: Time) {
        if self.inflight.is_empty() {
            self.progressed_at = now;
        }
        self.inflight.push_back((last, bytes));
        self.inflight_bytes += bytes;
        self.appended_at = now;
        self.deferred_until = 0;
    }

    pub(crate) fn has_inflight(&self) -> bool {
        !self.inflight.is_empty()
    }

    /// Whether an append with `pending` bytes may leave now. If it only has to wait, the error
    /// says until when.
    pub(crate) fn may_append(
        &self,
        config: &Config,
        pending: usize,
        now: Time,
    ) -> Result<(), Option<Time>> {
        if self.inflight_bytes >= config.window_bytes {
            return Err(None);
        }
        if now < self.deferred_until && pending < config.max_append_bytes {
            return Err(Some(self.deferred_until));
        }
        let gap_over = self.appended_at.saturating_add(config.append_gap_us);
        if self.inflight.is_empty() || pending >= config.append_full_bytes || now >= gap_over {
            Ok(())
        } else {
            Err(Some(gap_over))
        }
    }

    /// The time of the next attempt at something that has no answer.
    pub(crate) fn retry_at(&self, config: &Config) -> Time {
        let fetch = self.fetch.map_or(Time::MAX, |(_, at)| fetch_retry_at(config, at));
        let supply = match &self.supply {
            Supply::Probe { sent: Some(probe), .. } => probe.at.saturating_add(config.heartbeat_us),
            Supply::Snapshot(sending) if sending.wait != Wait::Nothing => sending.retry_at(config),
            Supply::Probe { sent: None, .. } | Supply::Snapshot(_) | Supply::Replicate => Time::MAX,
        };
        fetch.min(supply)
    }

    fn clear_inflight(&mut self) {
        self.inflight.clear();
        self.inflight_bytes = 0;
    }

    pub(crate) fn status(&self) -> PeerStatus {
        PeerStatus {
            id: self.id,
            suffrage: if self.voter { Suffrage::Voter } else { Suffrage::Learner },
            matched: self.matched,
            next: self.next,
            state: match &self.supply {
                Supply::Probe { .. } => PeerState::Probe,
                Supply::Replicate => PeerState::Replicate,
                Supply::Snapshot(sending) => {
                    PeerState::Snapshot { index: sending.index, offset: sending.offset }
                }
            },
            inflight_bytes: self.inflight_bytes,
            last_contact: self.last_contact,
            alive_at: self.alive_at,
        }
    }
}

/// A disk that has not answered for an election timeout is asked again.
pub(crate) fn fetch_retry_at(config: &Config, asked: Time) -> Time {
    asked.saturating_add(config.election_timeout_max_us)
}

impl Sending {
    /// The peer has the snapshot up to `offset` and wants the rest. It gets that at once, unless it
    /// has lost what it had for the second time. Then it may never finish, and should not receive
    /// the whole snapshot again and again at full speed.
    pub(crate) fn go_on_from(&mut self, offset: u64, now: Time) {
        let lost = offset < self.offset;
        self.offset = offset;
        self.retries = 0;
        if lost && self.restarts > 0 {
            self.wait = Wait::Reply;
            self.since = now;
            self.retries = self.restarts;
        } else {
            self.wait = Wait::Nothing;
        }
        self.restarts += u32::from(lost);
    }

    /// Starts from the beginning, because the snapshot is another one or cannot be read.
    pub(crate) fn reset(&mut self, wait: Wait, now: Time) {
        *self = Sending { wait, since: now, restarts: self.restarts, ..Sending::default() };
    }

    /// A chunk may be lost, but installing may also just take long. So the pause doubles, up to 16
    /// heartbeats.
    pub(crate) fn retry_at(&self, config: &Config) -> Time {
        let heartbeats = 2_u64 << self.retries.min(3);
        self.since.saturating_add(config.heartbeat_us.saturating_mul(heartbeats))
    }
}

/// Whether `count` of `voters` are a majority. Without voters, there is none.
pub(crate) fn is_majority(count: usize, voters: usize) -> bool {
    count > voters / 2
}

/// The highest value that a majority has reached, given one value for each voter. Sorts the values.
/// `None` without voters.
pub(crate) fn reached(values: &mut [u64]) -> Option<u64> {
    values.sort_unstable_by(|a, b| b.cmp(a));
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{is_majority, reached};

    proptest! {
        /// Against the definition: the largest value for which the voters at
        /// or above it are a majority.
        #[test]
        fn equals_brute_force(values in prop::collection::vec(0_u64..20, 0..9)) {
            let expected = (0..20).rev().find(|&candidate| {
                let at_least = values.iter().filter(|&&value| value >= candidate).count();
                is_majority(at_least, values.len())
            });
            let mut values = values;
            prop_assert_eq!(reached(&mut values), expected);
        }

        /// Any two majorities share a voter.
        #[test]
        fn majorities_overlap(voters in 1_usize..16, a in 0_usize..16, b in 0_usize..16) {
            prop_assume!(is_majority(a, voters) && is_majority(b, voters));
            prop_assert!(a + b > voters);
        }

        /// So do a majority of one membership and one of the next, which has
        /// one voter more or less (dissertation, section 4.1).
        #[test]
        fn majorities_of_neighbours_overlap(voters in 1_usize..16, a in 0_usize..16, b in 0_usize..17) {
            prop_assume!(is_majority(a, voters) && is_majority(b, voters + 1));
            prop_assert!(a + b > voters + 1);
        }
    }
}
