//! Linearizable reads without log entries (dissertation, section 6.4).
//!
//! The leader confirms its leadership for all waiting reads at once with a *round* of heartbeats,
//! whose number a majority must echo, or relies on its lease. Other replicas ask the leader for a
//! read index.
//!
//! A read can only be confirmed by a round that began after the read arrived. Rounds therefore
//! overlap, as do a follower's requests. Otherwise, on a high-latency link, a read would first have
//! to wait out the round trip of earlier reads. A reply also confirms all earlier rounds or
//! requests.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::election::candidate::ElectionCause;
use crate::interface::config::Config;
use crate::interface::message::Message;
use crate::interface::output::ReadReady;
use crate::interface::types::{Index, NodeId, Payload, Time};
use crate::node::outbox::{Ballot, Outbox};
use crate::node::{Node, Role};
use crate::replication::leader::Leader;
use crate::replication::progress::{Peer, is_majority};

/// A read round initially goes only to the voters that replied first to the previous round,
/// provided that they form a majority with the leader. With three servers, this saves one of the
/// two followers the work. If one of those voters has entries to sync, all voters are asked
/// immediately.
///
/// If the replies are late, the round is also sent to the remaining voters. That happens after the
/// heartbeat interval divided by this value.
const RETRY_DIVISOR: Time = 16;

/// While a round or a follower's request is unanswered, the next one may begin only after the
/// heartbeat interval divided by this value. This bounds their rate. On a low-latency link, the
/// reply arrives before that time, so the limit has no effect.
const OVERLAP_DIVISOR: Time = 256;

/// Returns the earliest time at which another round or request may begin while the one from
/// `began_at` is still unanswered.
fn earliest_overlap(config: &Config, began_at: Time) -> Time {
    began_at.saturating_add((config.heartbeat_us / OVERLAP_DIVISOR).max(1))
}

/// The pending reads on the leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reads {
    /// The number of the newest round. Each term counts from 0.
    pub(crate) round: u64,
    /// The time at which to ask the voters that the unconfirmed rounds have skipped so far.
    pub(crate) ask_others_at: Option<Time>,
    /// The reads that are being confirmed, oldest first.
    confirming: VecDeque<(Round, ReadSource)>,
    /// The reads that arrived after the last round began.
    waiting: Vec<ReadSource>,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    number: u64,
    /// The index at which the reads of this round can be served.
    index: Index,
    began_at: Time,
}

/// The source of a read.
#[derive(Clone, Copy, Debug)]
enum ReadSource {
    /// A read from the local driver, with the driver's id for it.
    Local(u64),
    /// A `ReadIndex` request from a peer, with its request id.
    Peer(NodeId, u64),
}

impl Reads {
    /// Fails all pending reads. Called when this replica stops being the leader.
    pub(crate) fn fail_all<P>(&self, out: &mut Outbox<P>, ballot: &Ballot) {
        for asker in self.confirming.iter().map(|(_, asker)| asker).chain(&self.waiting) {
            match *asker {
                ReadSource::Local(request) => out.reads_failed.push(request),
                ReadSource::Peer(peer, request) => {
                    out.send_when_durable(
                        ballot,
                        peer,
                        Message::ReadIndexReply { request, index: None },
                    );
                }
            }
        }
    }

    /// Returns the number of the newest round that has unconfirmed reads.
    #[cfg(any(test, feature = "invariants"))]
    pub(crate) fn newest_open(&self) -> Option<u64> {
        self.confirming.back().map(|(round, _)| round.number)
    }

    /// Returns the time at which the next round may begin, if reads are waiting behind an
    /// unconfirmed round.
    pub(crate) fn next_round_at(&self, config: &Config) -> Option<Time> {
        let (newest, _) = self.confirming.back().filter(|_| !self.waiting.is_empty())?;
        Some(earliest_overlap(config, newest.began_at))
    }

    fn is_due(&self, config: &Config, now: Time) -> bool {
        !self.waiting.is_empty() && self.next_round_at(config).is_none_or(|at| at <= now)
    }
}

impl Peer {
    /// Returns whether this peer is serving reads and has the entries up to `commit`, but has not
    /// been told that they are committed.
    fn awaits_commit(&self, commit: Index, now: Time) -> bool {
        now < self.reads_until && self.matched >= commit && self.sent_commit < commit
    }
}

/// The reads for which a follower or learner needs a read index from the leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct ForwardedReads {
    /// The reads that are awaiting a reply, as pairs of request id and read id, oldest first.
    asked: VecDeque<(u64, u64)>,
    /// The time at which the last request was sent.
    asked_at: Time,
    waiting: Vec<u64>,
}

impl ForwardedReads {
    /// Makes the outstanding request due immediately. Called when there is a new leader, which has
    /// not seen the request.
    pub(crate) fn resend_now(&mut self) {
        self.asked_at = 0;
    }

    /// Returns the time at which to send another request if the leader has not replied by then.
    pub(crate) fn retry_at(&self, config: &Config) -> Time {
        match (self.asked.is_empty(), self.waiting.is_empty()) {
            (true, _) => Time::MAX,
            (false, true) => self.asked_at.saturating_add(2 * config.heartbeat_us),
            (false, false) => earliest_overlap(config, self.asked_at),
        }
    }

    fn is_due(&self, config: &Config, now: Time) -> bool {
        if self.asked.is_empty() { !self.waiting.is_empty() } else { now >= self.retry_at(config) }
    }
}

impl<P: Payload> Node<P> {
    /// Requests the index that must be applied before a linearizable read can be served. The result
    /// appears in `Output::reads`, or in `reads_failed` if there is no leader. On the leader, all
    /// reads of a turn share one round of messages.
    pub fn read(&mut self, now: Time, request: u64) {
        self.advance(now);
        match &mut self.role {
            Role::Leader(leader) => leader.reads.waiting.push(ReadSource::Local(request)),
            Role::Follower(follower) if self.leader.is_some() => {
                follower.forward.waiting.push(request);
            }
            Role::Follower(_) | Role::Candidate(_) => self.out.reads_failed.push(request),
        }
    }

    /// Handles a peer's `ReadIndex` request. It replaces any earlier request from that peer whose
    /// round has not begun yet.
    pub(crate) fn on_read_index(&mut self, from: NodeId, request: u64) {
        let Role::Leader(leader) = &mut self.role else {
            let none = Message::ReadIndexReply { request, index: None };
            self.out.send_when_durable(&self.ballot, from, none);
            return;
        };
        let Some(peer) = leader.peer(from) else {
            self.out.reject(from, "asks for a read index, but is no member");
            return;
        };
        peer.deferred_until = 0;
        // The reply will inform the peer of the commit index.
        peer.sent_commit = self.commit.min(peer.matched);
        peer.reads_until = self.now.saturating_add(self.config.heartbeat_us);
        let waiting = &mut leader.reads.waiting;
        waiting.retain(|asker| !matches!(asker, ReadSource::Peer(peer, _) if *peer == from));
        waiting.push(ReadSource::Peer(from, request));
    }

    /// Returns whether an entry of the current term is committed. Only then does a leader know
    /// about everything that was committed in earlier terms.
    pub fn has_committed_own_term(&self) -> bool {
        self.log.term_at(self.commit) == Some(self.ballot.term())
    }

    /// Returns the index for a read that begins now. The caller must separately confirm that a
    /// majority of [`Node::membership`] is still in this term.
    ///
    /// Returns `None` unless this replica is the leader, has committed an entry of its term, and
    /// has committed that membership.
    pub fn unconfirmed_read_index(&self) -> Option<Index> {
        let is_settled = self.has_committed_own_term() && self.memberships.index() <= self.commit;
        (self.is_leader() && is_settled).then_some(self.commit)
    }

    pub(crate) fn read_round_due(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.reads.is_due(&self.config, self.now))
            && self.has_committed_own_term()
    }

    /// Begins a round for all waiting reads. Called once per turn. The round goes to as few voters
    /// as possible; see [`RETRY_DIVISOR`].
    pub(crate) fn begin_read_round(&mut self) {
        while self.read_round_due() {
            let has_lease = self.has_lease();
            let Role::Leader(leader) = &mut self.role else { return };
            let Leader { reads, peers, .. } = &mut **leader;
            let round = Round { number: reads.round + 1, index: self.commit, began_at: self.now };
            reads.confirming.extend(reads.waiting.drain(..).map(|asker| (round, asker)));

            // A lease already proves leadership, so no messages are needed.
            if has_lease {
                self.serve_confirmed(round.number);
                return;
            }

            // Narrow the round to the quick voters if they are enough for a majority.
            reads.round = round.number;
            let own = usize::from(self.memberships.current().is_voter(self.config.id));
            let voters = peers.iter().filter(|peer| peer.voter).count();
            let quick = peers.iter().filter(|peer| peer.voter && peer.is_quick).count();
            // A follower that is waiting for its disk replies late.
            let is_syncing = peers.iter().any(|peer| peer.is_quick && peer.has_inflight());
            let narrow = !is_syncing && quick < voters && is_majority(own + quick, own + voters);
            let retry_at = self.now.saturating_add(self.config.heartbeat_us / RETRY_DIVISOR);
            reads.ask_others_at = narrow.then(|| reads.ask_others_at.unwrap_or(retry_at));
            self.ask_voters(|peer| peer.is_quick || !narrow);
            self.confirm_reads();
        }
    }

    /// Sends the newest round to the voters that were skipped, if the voters asked first have not
    /// replied in time.
    pub(crate) fn ask_other_voters(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.reads.ask_others_at.take_if(|at| *at <= self.now).is_some() {
            let newest = leader.reads.round;
            self.ask_voters(|peer| peer.sent_round < newest);
        }
    }

    fn ask_voters(&mut self, is_asked: impl Fn(&Peer) -> bool) {
        let lease = self.uses_leases();
        let Role::Leader(leader) = &mut self.role else { return };
        for peer in leader.peers.iter_mut().filter(|peer| peer.voter && is_asked(peer)) {
            peer.sent_round = leader.reads.round;
            let commit = self.commit.min(peer.matched);
            let heartbeat = Message::Heartbeat { commit, read_round: leader.reads.round, lease };
            self.out.send_when_durable(&self.ballot, peer.id, heartbeat);
        }
    }

    /// Serves the reads of every round that a majority has echoed. The leader alone may be a
    /// majority.
    pub(crate) fn confirm_reads(&mut self) {
        let own = self.memberships.current().is_voter(self.config.id);
        let Role::Leader(leader) = &mut self.role else { return };
        let own = own.then_some(leader.reads.round);
        let Some(confirmed) = leader.majority(own, |peer| peer.echoed) else { return };
        let open = leader.reads.confirming.iter().map(|(round, _)| round.number);
        if let Some(round) = open.take_while(|round| *round <= confirmed).last() {
            for peer in &mut leader.peers {
                peer.is_quick = peer.echoed >= round;
            }
            self.serve_confirmed(round);
        }
    }

    /// Serves the reads of all rounds up to `confirmed`.
    fn serve_confirmed(&mut self, confirmed: u64) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Reads { confirming, ask_others_at, .. } = &mut leader.reads;
        let served = confirming.partition_point(|(round, _)| round.number <= confirmed);
        // If voters were skipped, time the retry from the oldest round that remains unconfirmed.
        *ask_others_at = ask_others_at.and(confirming.get(served)).map(|(oldest, _)| {
            oldest.began_at.saturating_add(self.config.heartbeat_us / RETRY_DIVISOR)
        });
        for (Round { index, .. }, asker) in confirming.drain(..served) {
            match asker {
                ReadSource::Local(request) => self.out.reads.push(ReadReady { request, index }),
                ReadSource::Peer(peer, request) => {
                    let reply = Message::ReadIndexReply { request, index: Some(index) };
                    self.out.send_when_durable(&self.ballot, peer, reply);
                }
            }
        }
    }

    /// Returns whether [`Self::send_commit_to_readers`] would send anything.
    pub(crate) fn commit_notice_due(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        self.commit == self.log.last().index
            && leader.peers.iter().any(|peer| peer.awaits_commit(self.commit, self.now))
    }

    /// Sends the commit index to the peers that serve reads, if no further append will carry it.
    /// Otherwise, their watchers would not see the last write of a burst until the next heartbeat.
    pub(crate) fn send_commit_to_readers(&mut self) {
        if !self.commit_notice_due() {
            return;
        }
        let commit = self.commit;
        let now = self.now;
        let lease = self.uses_leases();
        let Role::Leader(leader) = &mut self.role else { return };
        for peer in leader.peers.iter_mut().filter(|peer| peer.awaits_commit(commit, now)) {
            peer.sent_commit = commit;
            let heartbeat = Message::Heartbeat { commit, read_round: leader.reads.round, lease };
            self.out.send_when_durable(&self.ballot, peer.id, heartbeat);
        }
    }

    pub(crate) fn forward_due(&self) -> bool {
        let Role::Follower(follower) = &self.role else { return false };
        self.leader.is_some() && follower.forward.is_due(&self.config, self.now)
    }

    /// Sends the leader one `ReadIndex` request for all waiting reads, or resends the unanswered
    /// request.
    pub(crate) fn forward_reads(&mut self) {
        if !self.forward_due() {
            return;
        }
        let Some(leader) = self.leader else { return };
        let Role::Follower(follower) = &mut self.role else { return };
        let forward = &mut follower.forward;
        // New reads need a new request id. A mere resend keeps the old one.
        self.read_number += u64::from(!forward.waiting.is_empty());
        let request = self.read_number;
        forward.asked.extend(forward.waiting.drain(..).map(|read| (request, read)));
        forward.asked_at = self.now;
        self.out.send_when_durable(&self.ballot, leader, Message::ReadIndex { request });
    }

    /// Handles the leader's reply to a `ReadIndex` request. If the reply has no index, the reads
    /// keep waiting and the request is resent, to the next leader if necessary.
    pub(crate) fn on_read_index_reply(&mut self, from: NodeId, request: u64, index: Option<Index>) {
        let Some(index) = index else { return };
        if self.leader != Some(from) {
            self.out.reject(from, "gives a read index, but does not lead");
            return;
        }
        let Role::Follower(follower) = &mut self.role else { return };
        let asked = &mut follower.forward.asked;
        // Ignore unknown ids, which may belong to requests sent before a restart.
        let Some(last) = asked.iter().rposition(|(number, _)| *number == request) else { return };
        self.out
            .reads
            .extend(asked.drain(..=last).map(|(_, request)| ReadReady { request, index }));
        // The read index is committed, so advance the commit index without waiting for a heartbeat.
        self.commit_matched(index);
    }

    /// Fails all forwarded reads. Called when no leader is known.
    pub(crate) fn fail_forwarded(&mut self) {
        let Role::Follower(follower) = &mut self.role else { return };
        let forward = &mut follower.forward;
        self.out.reads_failed.extend(forward.asked.drain(..).map(|(_, read)| read));
        self.out.reads_failed.append(&mut forward.waiting);
    }
}

// Leases let a leader serve reads without a round if a majority recently replied to a heartbeat.
//
// In this timeline, `lease_us` is 200 ms, and time runs from left to right:
//
// ```text
// old leader  heartbeat ----------- reads without a round -----| 160 ms
// a voter              hears it --- votes for another: "a lease may run for 120 ms more"
// new leader                              elected --- commits nothing ---| 200 ms after the voter
// ```
//
// **No other leader commits during a lease.** Suppose that a majority has replied to a heartbeat.
// Every later leader needs the vote of at least one of those replicas. That replica's vote reply
// says how much longer the lease may last, and the new leader commits nothing until then. So no
// write that the old leader does not know about is acknowledged during the lease.
//
// Only commits wait for a lease, so elections are as fast as without leases, and hints and
// transfers work as usual. After a normal election timeout, the lease has already expired and
// nothing waits.
//
// | Situation | Why reads stay correct |
// | --- | --- |
// | A reply is delayed | The lease is measured from when the heartbeat was sent. |
// | A voter restarts and forgets its leader | It reports a lease for `lease_us` after its start. |
// | The leader transfers leadership | It gives up its lease, so its successor need not wait. |
// | Replicas have different settings | Only the leader's `lease_reads` matters. |
// | The leader enables leases | Only heartbeats sent from then on grant a lease. |
// | The membership changes | Changes are made one at a time, so majorities overlap. |
//
// **Clocks.** Leases are the only feature whose correctness depends on clocks. The clocks need not
// agree on the time, but must roughly agree on the length of `lease_us` (see `LEASE_PERMILLE`). The
// leader's clock must also keep running while the leader is stalled.

/// The duration of a lease, in thousandths of `lease_us`. The margin is sufficient if all clocks
/// run at 90% to 110% of the true rate, which is the most that Linux allows a time service to
/// adjust them (`adjtimex`).
const LEASE_PERMILLE: u64 = 800;

impl<P: Payload> Node<P> {
    /// Changes [`Config::lease_reads`](crate::Config::lease_reads).
    pub fn set_lease_reads(&mut self, lease_reads: bool) {
        if !self.config.lease_reads {
            self.unleased_until = lease_reads.then_some(self.now);
        }
        self.config.lease_reads = lease_reads;
    }

    /// Returns whether this replica is the leader and its heartbeats request a lease.
    pub fn uses_leases(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        self.config.lease_reads && !leader.gave_up_lease
    }

    /// Returns whether this leader holds a valid lease, in which case no later leader can have
    /// committed anything yet.
    pub(crate) fn has_lease(&mut self) -> bool {
        if !self.uses_leases() {
            return false;
        }
        let length = self.config.lease_us / 1000 * LEASE_PERMILLE;
        let own = self.if_voter(Time::MAX);
        // A reply grants a lease only if its heartbeat requested one.
        let unleased = self.unleased_until;
        let granted = |heard: Option<Time>| heard.filter(|heard| Some(*heard) > unleased);
        let Role::Leader(leader) = &mut self.role else { return false };
        let ends = leader.majority(own, |peer| {
            granted(peer.alive_at).map_or(0, |heard| heard.saturating_add(length))
        });
        ends.is_some_and(|end| self.now < end)
    }

    /// Returns the time before which this candidate, having won its election, must not commit
    /// because an earlier leader may hold a lease. Returns `None` if it need not wait.
    pub(crate) fn end_of_leases(&self) -> Option<Time> {
        let Role::Candidate(candidate) = &self.role else { return None };
        let end = candidate.leased_until.max(self.leased_until);
        (candidate.cause != ElectionCause::Transfer && end > self.now).then_some(end)
    }
}
