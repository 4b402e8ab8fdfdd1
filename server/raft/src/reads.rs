//! Linearizable reads without log entries (dissertation, section 6.4). A leader confirms for all
//! waiting reads at once that it still leads, or relies on its lease. Other replicas
//! ask the leader.
//!
//! A read needs a round that began after it. So rounds overlap, and so do a follower's requests: on a
//! long path, a read would otherwise wait for the round trip of others first. An answer also counts
//! for everything that was asked earlier.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::election::candidate::Call;
use crate::interface::config::Config;
use crate::interface::message::Message;
use crate::interface::output::ReadReady;
use crate::interface::types::{Index, NodeId, Payload, Time};
use crate::node::outbox::{Ballot, Outbox};
use crate::node::{Node, Role};
use crate::replication::leader::Leader;
use crate::replication::progress::{Peer, is_majority};

/// A round of reads goes only to the voters that were the first to answer the one before, if they
/// are enough for a majority. In three servers, that spares one of two followers the work. If they
/// take longer than this share of a heartbeat, the others are asked, too. While one of them has
/// entries to sync, all are asked at once.
const RETRY_SHARE: Time = 16;

/// While a round or request is open, the next one begins this share of a heartbeat after it at the
/// earliest. That bounds their rate. On a short path, the answer comes sooner.
const OVERLAP_SHARE: Time = 256;

fn overlaps_from(config: &Config, began_at: Time) -> Time {
    began_at.saturating_add((config.heartbeat_us / OVERLAP_SHARE).max(1))
}

/// The reads at a leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reads {
    /// The number of the newest round. Each term counts from 0.
    pub(crate) round: u64,
    /// When to ask the voters that the open rounds have spared so far.
    pub(crate) ask_others_at: Option<Time>,
    /// The reads that are being confirmed, oldest first.
    confirming: VecDeque<(Round, Asker)>,
    /// Reads that came after the last round had begun.
    waiting: Vec<Asker>,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    number: u64,
    /// The index at which its reads can be served.
    index: Index,
    began_at: Time,
}

/// The source of a read.
#[derive(Clone, Copy, Debug)]
enum Asker {
    /// The driver, with its number for the read.
    Local(u64),
    /// A peer, with its number for the request.
    Peer(NodeId, u64),
}

impl Reads {
    /// Reports all reads as failed, because this replica no longer leads.
    pub(crate) fn fail_all<P>(&self, out: &mut Outbox<P>, ballot: &Ballot) {
        for asker in self.confirming.iter().map(|(_, asker)| asker).chain(&self.waiting) {
            match *asker {
                Asker::Local(request) => out.reads_failed.push(request),
                Asker::Peer(peer, request) => {
                    out.say(ballot, peer, Message::ReadIndexReply { request, index: None });
                }
            }
        }
    }

    /// The newest round whose reads still wait.
    #[cfg(any(test, feature = "invariants"))]
    pub(crate) fn newest_open(&self) -> Option<u64> {
        self.confirming.back().map(|(round, _)| round.number)
    }

    /// When the next round begins, if its reads wait behind an open one.
    pub(crate) fn overlaps_at(&self, config: &Config) -> Option<Time> {
        let (newest, _) = self.confirming.back().filter(|_| !self.waiting.is_empty())?;
        Some(overlaps_from(config, newest.began_at))
    }

    fn is_due(&self, config: &Config, now: Time) -> bool {
        !self.waiting.is_empty() && self.overlaps_at(config).is_none_or(|at| at <= now)
    }
}

impl Peer {
    /// Whether it serves reads, and has the entries up to `commit` without having been told so.
    fn awaits_commit(&self, commit: Index, now: Time) -> bool {
        now < self.reads_until && self.matched >= commit && self.told_commit < commit
    }
}

/// The reads at a follower or learner, on their way to the leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Forward {
    /// The reads without an answer so far, oldest first, each after the number of its request.
    asked: VecDeque<(u64, u64)>,
    /// When the last request has left.
    asked_at: Time,
    waiting: Vec<u64>,
}

impl Forward {
    /// There is a new leader, which does not know the requests yet.
    pub(crate) fn ask_again_at_once(&mut self) {
        self.asked_at = 0;
    }

    /// When the leader is asked again, if it has not answered by then.
    pub(crate) fn retry_at(&self, config: &Config) -> Time {
        match (self.asked.is_empty(), self.waiting.is_empty()) {
            (true, _) => Time::MAX,
            (false, true) => self.asked_at.saturating_add(2 * config.heartbeat_us),
            (false, false) => overlaps_from(config, self.asked_at),
        }
    }

    fn is_due(&self, config: &Config, now: Time) -> bool {
        if self.asked.is_empty() { !self.waiting.is_empty() } else { now >= self.retry_at(config) }
    }
}

impl<P: Payload> Node<P> {
    /// Asks for the index from which a read is linearizable. The answer comes in `Output::reads`,
    /// or in `reads_failed` if there is no leader. On the leader, all reads of a turn share one
    /// round of messages.
    pub fn read(&mut self, now: Time, request: u64) {
        self.advance(now);
        match &mut self.role {
            Role::Leader(leader) => leader.reads.waiting.push(Asker::Local(request)),
            Role::Follower(follower) if self.leader.is_some() => {
                follower.forward.waiting.push(request);
            }
            Role::Follower(_) | Role::Candidate(_) => self.out.reads_failed.push(request),
        }
    }

    /// Takes a follower's request. It replaces one that still waits for its round.
    pub(crate) fn on_read_index(&mut self, from: NodeId, request: u64) {
        let Role::Leader(leader) = &mut self.role else {
            let none = Message::ReadIndexReply { request, index: None };
            self.out.say(&self.ballot, from, none);
            return;
        };
        let Some(peer) = leader.peer(from) else {
            self.out.reject(from, "asks for a read index, but is no member");
            return;
        };
        peer.deferred_until = 0;
        // The answer tells it.
        peer.told_commit = self.commit.min(peer.matched);
        peer.reads_until = self.now.saturating_add(self.config.heartbeat_us);
        let waiting = &mut leader.reads.waiting;
        waiting.retain(|asker| !matches!(asker, Asker::Peer(peer, _) if *peer == from));
        waiting.push(Asker::Peer(from, request));
    }

    /// Whether this leader knows everything that was committed before its term, because an entry of
    /// its own term is committed.
    pub fn has_committed_own_term(&self) -> bool {
        self.log.term_at(self.commit) == Some(self.ballot.term())
    }

    /// The index for a read that begins now, if somebody else confirms that a majority of
    /// [`Node::membership`] is still in this term. `None` unless this replica leads, knows all
    /// earlier commits, and has committed that membership.
    pub fn unconfirmed_read_index(&self) -> Option<Index> {
        let is_settled = self.has_committed_own_term() && self.memberships.index() <= self.commit;
        (self.is_leader() && is_settled).then_some(self.commit)
    }

    pub(crate) fn read_round_due(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.reads.is_due(&self.config, self.now))
            && self.has_committed_own_term()
    }

    /// Begins a round for all waiting reads, once per turn. It asks no more voters than necessary:
    /// see [`RETRY_SHARE`].
    pub(crate) fn begin_read_round(&mut self) {
        while self.read_round_due() {
            let has_lease = self.has_lease();
            let Role::Leader(leader) = &mut self.role else { return };
            let Leader { reads, peers, .. } = &mut **leader;
            let round = Round { number: reads.round + 1, index: self.commit, began_at: self.now };
            reads.confirming.extend(reads.waiting.drain(..).map(|asker| (round, asker)));
            if has_lease {
                self.serve_confirmed(round.number);
                return;
            }
            reads.round = round.number;
            let own = usize::from(self.memberships.current().is_voter(self.config.id));
            let voters = peers.iter().filter(|peer| peer.voter).count();
            let quick = peers.iter().filter(|peer| peer.voter && peer.is_quick).count();
            // A follower that waits for its disk answers late.
            let is_syncing = peers.iter().any(|peer| peer.is_quick && peer.has_inflight());
            let spares = !is_syncing && quick < voters && is_majority(own + quick, own + voters);
            let retry_at = self.now.saturating_add(self.config.heartbeat_us / RETRY_SHARE);
            reads.ask_others_at = spares.then(|| reads.ask_others_at.unwrap_or(retry_at));
            self.ask_voters(|peer| peer.is_quick || !spares);
            self.confirm_reads();
        }
    }

    /// Sends the newest round to the voters that were spared, if the others take too long.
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
            self.out.say(&self.ballot, peer.id, heartbeat);
        }
    }

    /// Serves the reads of a round once a majority has echoed it. The leader alone may be a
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
        *ask_others_at = ask_others_at.and(confirming.get(served)).map(|(oldest, _)| {
            oldest.began_at.saturating_add(self.config.heartbeat_us / RETRY_SHARE)
        });
        for (Round { index, .. }, asker) in confirming.drain(..served) {
            match asker {
                Asker::Local(request) => self.out.reads.push(ReadReady { request, index }),
                Asker::Peer(peer, request) => {
                    let reply = Message::ReadIndexReply { request, index: Some(index) };
                    self.out.say(&self.ballot, peer, reply);
                }
            }
        }
    }

    /// Whether [`tell_readers`](Self::tell_readers) would send anything.
    pub(crate) fn readers_due(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        self.commit == self.log.last().index
            && leader.peers.iter().any(|peer| peer.awaits_commit(self.commit, self.now))
    }

    /// Tells the peers that serve reads of a commit that no further append will carry. Otherwise
    /// their watchers would learn of the last write before a pause only with the next heartbeat.
    pub(crate) fn tell_readers(&mut self) {
        if !self.readers_due() {
            return;
        }
        let (commit, now, lease) = (self.commit, self.now, self.uses_leases());
        let Role::Leader(leader) = &mut self.role else { return };
        for peer in leader.peers.iter_mut().filter(|peer| peer.awaits_commit(commit, now)) {
            peer.told_commit = commit;
            let heartbeat = Message::Heartbeat { commit, read_round: leader.reads.round, lease };
            self.out.say(&self.ballot, peer.id, heartbeat);
        }
    }

    pub(crate) fn forward_due(&self) -> bool {
        let Role::Follower(follower) = &self.role else { return false };
        self.leader.is_some() && follower.forward.is_due(&self.config, self.now)
    }

    /// Asks the leader for all waiting reads, or again for those without an answer.
    pub(crate) fn forward_reads(&mut self) {
        if !self.forward_due() {
            return;
        }
        let Some(leader) = self.leader else { return };
        let Role::Follower(follower) = &mut self.role else { return };
        let forward = &mut follower.forward;
        self.read_number += u64::from(!forward.waiting.is_empty());
        let request = self.read_number;
        forward.asked.extend(forward.waiting.drain(..).map(|read| (request, read)));
        forward.asked_at = self.now;
        self.out.say(&self.ballot, leader, Message::ReadIndex { request });
    }

    /// Takes the leader's answer. If the leader cannot say yet, the reads continue to wait: the
    /// request is repeated, to the next leader if necessary.
    pub(crate) fn on_read_index_reply(&mut self, from: NodeId, request: u64, index: Option<Index>) {
        let Some(index) = index else { return };
        if self.leader != Some(from) {
            self.out.reject(from, "gives a read index, but does not lead");
            return;
        }
        let Role::Follower(follower) = &mut self.role else { return };
        let asked = &mut follower.forward.asked;
        // Any other number may be that of an earlier life.
        let Some(last) = asked.iter().rposition(|(number, _)| *number == request) else { return };
        self.out
            .reads
            .extend(asked.drain(..=last).map(|(_, request)| ReadReady { request, index }));
        // The answer also shows what is committed, earlier than the next heartbeat.
        self.commit_matched(index);
    }

    /// Reports all reads as failed, because no leader is known.
    pub(crate) fn fail_forwarded(&mut self) {
        let Role::Follower(follower) = &mut self.role else { return };
        let forward = &mut follower.forward;
        self.out.reads_failed.extend(forward.asked.drain(..).map(|(_, read)| read));
        self.out.reads_failed.append(&mut forward.waiting);
    }
}

// Leases: a leader that a majority has heard lately serves reads without asking anyone.
//
// ```text
// old leader  heartbeat ----------- reads without a round -----| 160 ms
// a voter              hears it --- votes for another: "a lease may run for 120 ms more"
// new leader                              elected --- commits nothing ---| 200 ms after the voter
// ```
//
// **Nobody else commits during a lease.** Suppose that a majority has answered a heartbeat. Every
// later leader needs the vote of one of these replicas. That replica says how long the lease may
// still run, and the new leader commits nothing before. So until then, no write is acknowledged
// that the old leader does not know.
//
// Elections are as quick as without leases, and hints and transfers work as usual, because only
// commits wait. After the usual election timeout the lease is over, and nothing waits at all.
//
// | what happens | why reads stay correct |
// | --- | --- |
// | an answer takes long | the lease counts from the moment when the heartbeat left |
// | a voter restarts, and forgets whom it has heard | it speaks of a lease until `lease_us` after its start |
// | the leader hands over | it has no lease from then on, so its successor need not wait |
// | replicas have different settings | only the leader's `lease_reads` matters; all others obey |
// | the leader turns leases on | only heartbeats from then on count |
// | the membership changes | one change at a time: majorities overlap, as for elections |
//
// **Clocks.** This is the only feature whose correctness depends on them. They need not agree on
// the time, but on how long `lease_us` is: see `LEASE_PERMILLE`. And the leader's clock must run
// on while the leader stands still.

/// A lease lasts for this part of `lease_us`, in thousandths. That is enough if all clocks run at
/// 90 to 110 % of the true rate. Linux lets no time service change the rate by more (`adjtimex`).
const LEASE_PERMILLE: u64 = 800;

impl<P: Payload> Node<P> {
    /// Changes [`Config::lease_reads`](crate::Config::lease_reads).
    pub fn set_lease_reads(&mut self, lease_reads: bool) {
        if !self.config.lease_reads {
            self.unleased_until = lease_reads.then_some(self.now);
        }
        self.config.lease_reads = lease_reads;
    }

    /// Whether this leader's heartbeats ask for a lease.
    pub fn uses_leases(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        self.config.lease_reads && !leader.gave_up_lease
    }

    /// Whether no other leader can have committed anything yet.
    pub(crate) fn has_lease(&mut self) -> bool {
        if !self.uses_leases() {
            return false;
        }
        let length = self.config.lease_us / 1000 * LEASE_PERMILLE;
        let own = self.own_vote(Time::MAX);
        // Only the echo of a heartbeat that has asked for a lease promises one.
        let unleased = self.unleased_until;
        let granted = |heard: Option<Time>| heard.filter(|heard| Some(*heard) > unleased);
        let Role::Leader(leader) = &mut self.role else { return false };
        let ends = leader.majority(own, |peer| {
            granted(peer.alive_at).map_or(0, |heard| heard.saturating_add(length))
        });
        ends.is_some_and(|end| self.now < end)
    }

    /// The time before which this winner of an election must not commit anything.
    pub(crate) fn end_of_leases(&self) -> Option<Time> {
        let Role::Candidate(candidate) = &self.role else { return None };
        let end = candidate.leased_until.max(self.leased_until);
        (candidate.call != Call::Leader && end > self.now).then_some(end)
    }
}
