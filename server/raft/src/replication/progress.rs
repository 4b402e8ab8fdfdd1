//! The replication state that a leader keeps for each peer: how much of the log the peer has, and
//! what is in flight to it. `replicate.rs` uses this state to decide what to send next.
//!
//! The *driver* is the code that embeds this crate and performs its I/O. A *read round* is a number
//! that the leader sends and its peers echo, which confirms its leadership before it serves reads.

use alloc::collections::VecDeque;

use crate::interface::config::Config;
use crate::interface::output::{PeerState, PeerStatus};
use crate::interface::types::{Index, NodeId, Suffrage, Term, Time};

/// The leader's replication state for one peer.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    pub(crate) voter: bool,
    /// Set once the peer has been removed from the membership. The leader keeps replicating to it
    /// until this time at the latest, so that it learns of its removal.
    pub(crate) leaving: Option<Time>,
    /// The index up to which the peer's log is durable and matches the leader's.
    pub(crate) matched: Index,
    /// The next index to send.
    pub(crate) next: Index,
    pub(crate) mode: ReplicationMode,
    /// The last index and the size in bytes of each append in flight.
    inflight: VecDeque<(Index, usize)>,
    inflight_bytes: usize,
    /// The time at which the last non-empty append was sent.
    pub(crate) appended_at: Time,
    /// The time at which `matched` last advanced, or at which an append was sent while no other was
    /// in flight.
    pub(crate) progressed_at: Time,
    /// The time at which the peer was last sent an empty append to check for lost appends.
    pub(crate) nudged_at: Time,
    /// If the latest heartbeat reply reported a last index below `matched`, that index and the time
    /// at which it was first reported.
    short_log: Option<(Index, Time)>,
    pub(crate) last_contact: Time,
    /// A time at which the peer was certainly alive and following this leader. `last_contact` does
    /// not prove this, because messages can be delayed.
    pub(crate) alive_at: Option<Time>,
    /// The round and send time of an unanswered heartbeat. The reply will prove that the peer was
    /// alive at that time.
    pending_heartbeat: Option<(u64, Time)>,
    /// The newest read round that the peer has echoed.
    pub(crate) echoed: u64,
    /// The last round that was sent to the peer specifically to confirm reads.
    pub(crate) sent_round: u64,
    /// Whether the peer was among the first to echo the last read round.
    pub(crate) is_quick: bool,
    /// The first index and the request time of an outstanding fetch from disk.
    pub(crate) fetch: Option<(Index, Time)>,
    /// The time until which the next append is deferred because commits do not need this peer. See
    /// `replication/replicate.rs`.
    pub(crate) deferred_until: Time,
    /// The time until which the peer is assumed to be serving reads, for which it needs every entry
    /// without delay.
    pub(crate) reads_until: Time,
    /// The last commit index sent to the peer while it was serving reads.
    pub(crate) sent_commit: Index,
    /// Whether this learner has caught up enough to be promoted.
    pub(crate) is_caught_up: bool,
}

/// The mode in which the leader replicates to a peer.
#[derive(Clone, Debug)]
pub(crate) enum ReplicationMode {
    /// The leader does not know yet where the logs agree, and sends one append at a time.
    Probe {
        /// The probe that is awaiting a reply.
        sent: Option<SentProbe>,
        /// Whether to send probes without entries, because the last probe got no reply.
        bare: bool,
    },
    /// Appends are pipelined within the window.
    Replicate,
    /// The peer is receiving a snapshot, because it needs entries that are no longer in the log.
    Snapshot(OutgoingSnapshot),
}

/// An append sent to find out where the logs agree.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentProbe {
    /// The index that precedes the probe's entries.
    pub(crate) prev: Index,
    /// The index of the probe's last entry, or `prev` if it has no entries.
    pub(crate) last: Index,
    /// The time at which the probe was sent.
    pub(crate) at: Time,
}

/// The state of an outgoing snapshot transfer, which sends one chunk at a time.
#[derive(Clone, Debug, Default)]
pub(crate) struct OutgoingSnapshot {
    /// The index of the snapshot, or 0 until the driver has selected one.
    pub(crate) index: Index,
    pub(crate) term: Term,
    /// The offset of the first byte that the peer has not acknowledged.
    pub(crate) offset: u64,
    pub(crate) wait: Wait,
    /// The time at which the current wait began.
    pub(crate) since: Time,
    /// The number of retries of the current chunk, which determines the backoff. It starts at
    /// `restarts` instead of 0 when the peer has lost its progress again.
    pub(crate) retries: u32,
    /// The number of times that the peer has lost data that it had acknowledged in this transfer.
    pub(crate) restarts: u32,
}

/// What an outgoing snapshot transfer is waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Wait {
    /// The next chunk can be read now.
    #[default]
    Nothing,
    /// The driver is reading a chunk.
    Read,
    /// A chunk was sent, and the peer has not acknowledged it yet.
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
            mode: ReplicationMode::Probe { sent: None, bare: false },
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            appended_at: 0,
            progressed_at: now,
            nudged_at: 0,
            short_log: None,
            last_contact: now,
            alive_at: None,
            pending_heartbeat: None,
            echoed: 0,
            sent_round: 0,
            is_quick: false,
            fetch: None,
            deferred_until: 0,
            reads_until: 0,
            sent_commit: 0,
            is_caught_up: false,
        }
    }

    /// Records that a heartbeat for the new `round` is being sent.
    pub(crate) fn on_heartbeat_sent(&mut self, round: u64, now: Time) {
        self.pending_heartbeat.get_or_insert((round, now));
    }

    /// Records the peer's reply to a heartbeat of `round`, and updates `alive_at`.
    pub(crate) fn on_heartbeat_reply(&mut self, round: u64) {
        if let Some((_, sent_at)) = self.pending_heartbeat.take_if(|(asked, _)| *asked <= round) {
            self.alive_at = Some(sent_at);
        }
    }

    /// Records that the peer echoed `round`. Returns whether that round is newer than any it echoed
    /// before.
    pub(crate) fn record_echo(&mut self, round: u64) -> bool {
        let is_news = round > self.echoed;
        self.echoed = self.echoed.max(round);
        is_news
    }

    /// Switches to probing at `next`, but never at or before `matched`, and forgets everything that
    /// is in flight. If `bare` is set, the probes carry no entries.
    pub(crate) fn probe_from(&mut self, next: Index, bare: bool) {
        self.next = next.max(self.matched + 1);
        self.mode = ReplicationMode::Probe { sent: None, bare };
        self.clear_inflight();
        self.fetch = None;
    }

    /// Records that the peer reported `last` as its last index, and returns whether it has
    /// evidently lost acknowledged entries. A single reply may be stale, so two replies at least
    /// `apart` from each other must report the same index below `matched`.
    pub(crate) fn detect_lost_entries(&mut self, last: Index, now: Time, apart: Time) -> bool {
        let since = match self.short_log {
            Some((before, since)) if before == last => since,
            _ => now,
        };
        self.short_log = (last < self.matched).then_some((last, since));
        self.short_log.is_some() && now.saturating_sub(since) >= apart && since < now
    }

    /// Resumes replication after `last`, because the peer has lost later entries that it had
    /// acknowledged. Those entries stay committed, since the peer votes as if it still had them. If
    /// the report was stale, the next reply corrects it.
    pub(crate) fn rewind_to(&mut self, last: Index) {
        self.matched = self.matched.min(last);
        if !matches!(self.mode, ReplicationMode::Snapshot(_)) {
            self.probe_from(last + 1, false);
        }
        self.short_log = None;
        self.is_caught_up = false;
    }

    pub(crate) fn start_snapshot(&mut self) {
        self.mode = ReplicationMode::Snapshot(OutgoingSnapshot::default());
        self.clear_inflight();
        self.fetch = None;
    }

    /// Records that the peer's log matches the leader's up to `matched`.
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
        match &self.mode {
            ReplicationMode::Probe { sent, .. } => {
                // Only a reply that reaches the probe's position ends probing. Others belong to
                // earlier appends.
                let reached = sent.map(|probe| (probe.prev, probe.last));
                if let Some((prev, last)) = reached
                    && matched >= prev
                {
                    self.mode = ReplicationMode::Replicate;
                    self.next = last.max(self.matched) + 1;
                }
            }
            ReplicationMode::Replicate => {}
            ReplicationMode::Snapshot(sending) => {
                if self.matched >= sending.index && sending.index > 0 {
                    self.mode = ReplicationMode::Replicate;
                }
            }
        }
        self.next = self.next.max(self.matched + 1);
        // An outstanding fetch is only useful if it still starts at `next`.
        self.fetch = self.fetch.filter(|&(from, _)| from == self.next);
    }

    /// Records that an append with entries up to `last` was sent.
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

    /// Checks whether an append of `pending` bytes may be sent now. The error holds the time at
    /// which it may be sent, or `None` if the window is full.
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

    /// Returns the time at which to retry an unanswered fetch, probe or snapshot chunk.
    pub(crate) fn retry_at(&self, config: &Config) -> Time {
        let fetch = self.fetch.map_or(Time::MAX, |(_, at)| fetch_retry_at(config, at));
        let supply = match &self.mode {
            ReplicationMode::Probe { sent: Some(probe), .. } => {
                probe.at.saturating_add(config.heartbeat_us)
            }
            ReplicationMode::Snapshot(sending) if sending.wait != Wait::Nothing => {
                sending.retry_at(config)
            }
            ReplicationMode::Probe { sent: None, .. }
            | ReplicationMode::Snapshot(_)
            | ReplicationMode::Replicate => Time::MAX,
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
            state: match &self.mode {
                ReplicationMode::Probe { .. } => PeerState::Probe,
                ReplicationMode::Replicate => PeerState::Replicate,
                ReplicationMode::Snapshot(sending) => {
                    PeerState::Snapshot { index: sending.index, offset: sending.offset }
                }
            },
            inflight_bytes: self.inflight_bytes,
            last_contact: self.last_contact,
            alive_at: self.alive_at,
        }
    }
}

/// Returns the time at which to repeat a fetch issued at `asked`, which is one election timeout
/// later.
pub(crate) fn fetch_retry_at(config: &Config, asked: Time) -> Time {
    asked.saturating_add(config.election_timeout_max_us)
}

impl OutgoingSnapshot {
    /// Continues the transfer at `offset`, as requested by the peer. The next chunk is sent
    /// immediately, unless the peer has lost its progress more than once. Such a peer may never
    /// finish, so the leader backs off instead of resending the snapshot repeatedly at full speed.
    pub(crate) fn resume_from(&mut self, offset: u64, now: Time) {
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

    /// Restarts the transfer from the beginning, because the snapshot has changed or cannot be
    /// read.
    pub(crate) fn reset(&mut self, wait: Wait, now: Time) {
        *self = OutgoingSnapshot {
            wait,
            since: now,
            restarts: self.restarts,
            ..OutgoingSnapshot::default()
        };
    }

    /// Returns the time at which to retry the current chunk. A missing reply can mean a lost chunk
    /// or just a slow installation, so the delay doubles with each retry, up to 16 heartbeat
    /// intervals.
    pub(crate) fn retry_at(&self, config: &Config) -> Time {
        let heartbeats = 2_u64 << self.retries.min(3);
        self.since.saturating_add(config.heartbeat_us.saturating_mul(heartbeats))
    }
}

/// Returns whether `count` is a majority of `voters`.
pub(crate) fn is_majority(count: usize, voters: usize) -> bool {
    count > voters / 2
}

/// Returns the highest value that a majority has reached, given one value per voter, or `None` if
/// there are no voters. Sorts `values` in place.
pub(crate) fn majority_value(values: &mut [u64]) -> Option<u64> {
    values.sort_unstable_by(|a, b| b.cmp(a));
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{is_majority, majority_value};

    proptest! {
        /// Compares `reached` with its definition: the largest value such that the voters at or
        /// above it form a majority.
        #[test]
        fn reached_matches_brute_force(values in prop::collection::vec(0_u64..20, 0..9)) {
            let expected = (0..20).rev().find(|&candidate| {
                let at_least = values.iter().filter(|&&value| value >= candidate).count();
                is_majority(at_least, values.len())
            });
            let mut values = values;
            prop_assert_eq!(majority_value(&mut values), expected);
        }

        /// Any two majorities share a voter.
        #[test]
        fn majorities_overlap(voters in 1_usize..16, a in 0_usize..16, b in 0_usize..16) {
            prop_assume!(is_majority(a, voters) && is_majority(b, voters));
            prop_assert!(a + b > voters);
        }

        /// A majority of one membership overlaps any majority of a membership with one voter more
        /// or fewer (dissertation, section 4.1).
        #[test]
        fn majorities_overlap_across_a_single_voter_change(voters in 1_usize..16, a in 0_usize..16, b in 0_usize..17) {
            prop_assume!(is_majority(a, voters) && is_majority(b, voters + 1));
            prop_assert!(a + b > voters + 1);
        }
    }
}
