//! Sends appends, probes and snapshot chunks to the peers, once per turn. A *probe* is an append
//! that finds out where a peer's log agrees with the leader's. A *turn* is one iteration of the
//! event loop of the *driver*, the code that embeds this crate and performs its I/O.

use alloc::vec::Vec;

use super::leader::Leader;
use super::progress::{Peer, ReplicationMode, SentProbe, Wait, fetch_retry_at};
use crate::interface::config::Config;
use crate::interface::message::Message;
use crate::interface::output::{Fetch, SnapshotTask};
use crate::interface::types::{Entry, Index, NodeId, Payload, Time};
use crate::log::{Log, entry_bytes};
use crate::node::outbox::{Ballot, Outbox};
use crate::node::{Node, Role};

/// Borrows the parts of a leader's state that are needed to replicate to a peer.
struct Replicator<'a, P> {
    config: &'a Config,
    ballot: &'a Ballot,
    log: &'a Log<P>,
    out: &'a mut Outbox<P>,
    now: Time,
    commit: Index,
    read_round: u64,
    checkpoint: Index,
}

impl<P: Payload> Node<P> {
    /// Sends each peer whatever is ready to be sent to it.
    pub(crate) fn replicate(&mut self) {
        let Some((mut supplier, leader)) = self.replicator() else { return };
        for peer in &mut leader.peers {
            supplier.replicate_to(peer);
        }
        self.send_timeout_now();
    }

    fn replicator(&mut self) -> Option<(Replicator<'_, P>, &mut Leader)> {
        let Role::Leader(leader) = &mut self.role else { return None };
        let supplier = Replicator {
            config: &self.config,
            ballot: &self.ballot,
            log: &self.log,
            out: &mut self.out,
            now: self.now,
            commit: self.commit,
            read_round: leader.reads.round,
            checkpoint: self.checkpoint.index,
        };
        Some((supplier, leader))
    }

    /// Returns whether `replicate` would send anything.
    pub(crate) fn replication_due(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.peers.iter().any(|peer| self.next_send_at(peer) <= self.now) || self.transfer_due()
    }

    /// Returns the time at which there is next something to send to `peer`, or 0 if there is
    /// something now.
    fn next_send_at(&self, peer: &Peer) -> Time {
        let at_once = match &peer.mode {
            ReplicationMode::Probe { sent, .. } => sent.is_none(),
            ReplicationMode::Snapshot(sending) => sending.wait == Wait::Nothing,
            ReplicationMode::Replicate => false,
        };
        if at_once {
            return 0;
        }
        let mut at = peer.retry_at(&self.config);
        let pending = peer.next <= self.log.last().index && peer.fetch.is_none();
        if matches!(peer.mode, ReplicationMode::Replicate) && pending {
            let bytes = self.log.bytes_from(peer.next);
            match peer.may_append(&self.config, bytes, self.now) {
                Ok(()) => at = 0,
                Err(until) => at = at.min(until.unwrap_or(Time::MAX)),
            }
        }
        at
    }

    /// Returns the earliest time at which the leader has timed work to do, or `Time::MAX` if this
    /// node is not the leader.
    pub(crate) fn leader_deadline(&self) -> Time {
        let Role::Leader(leader) = &self.role else { return Time::MAX };
        let transfer = leader.transfer.as_ref().map_or(Time::MAX, |transfer| transfer.deadline);
        let peers = leader.peers.iter().map(|peer| self.next_send_at(peer)).min();
        let next_round = leader.reads.next_round_at(&self.config);
        let others = [leader.reads.ask_others_at, next_round, leader.commits_from, peers];
        let others = others.into_iter().flatten().min().unwrap_or(Time::MAX);
        let heartbeat = if leader.peers.is_empty() { Time::MAX } else { leader.next_heartbeat };
        heartbeat.min(transfer).min(others)
    }

    /// Supplies the result of a [`Fetch`]: the entries starting at `Fetch::from`, or none if they
    /// are no longer on disk. Stale results and entries that do not match the log are ignored.
    pub fn fetched(&mut self, now: Time, peer: NodeId, entries: Vec<Entry<P>>) {
        self.advance(now);
        let Some((mut supplier, leader)) = self.replicator() else { return };
        let Some(peer) = leader.peer(peer) else { return };
        supplier.fetched(peer, entries);
    }
}

impl<P: Payload> Replicator<'_, P> {
    fn replicate_to(&mut self, peer: &mut Peer) {
        match &peer.mode {
            ReplicationMode::Probe { .. } => self.probe(peer),
            ReplicationMode::Replicate => self.stream(peer),
            ReplicationMode::Snapshot(_) => self.read_chunk(peer),
        }
    }

    /// Sends an append to find out where the logs agree. If a probe gets no reply, the following
    /// probes carry no entries, because the peer may be down.
    fn probe(&mut self, peer: &mut Peer) {
        let ReplicationMode::Probe { sent, bare } = &peer.mode else { return };
        let unanswered = sent.is_some();
        if sent.is_some_and(|probe| self.now < probe.at.saturating_add(self.config.heartbeat_us)) {
            return;
        }
        let bare = *bare || unanswered;
        if unanswered {
            peer.probe_from(peer.next, true);
        }
        let prev = peer.next - 1;
        let (entries, bytes) = if bare {
            (Vec::new(), 0)
        } else {
            self.log.entries(peer.next, self.config.max_append_bytes)
        };
        let last = prev + entries.len() as u64;

        // If `prev` has been compacted, only a snapshot can bring the peer up to date.
        if !self.append(peer.id, prev, entries) {
            peer.start_snapshot();
            self.read_chunk(peer);
            return;
        }
        if bytes > 0 {
            peer.sent(last, bytes, self.now);
        }
        peer.mode =
            ReplicationMode::Probe { sent: Some(SentProbe { prev, last, at: self.now }), bare };
    }

    /// Sends as many appends as the window and the rule of `Config::append_full_bytes` allow.
    fn stream(&mut self, peer: &mut Peer) {
        while peer.next <= self.log.last().index {
            // Wait for an outstanding fetch from disk, unless it has timed out.
            let is_outstanding = |(_, asked)| self.now < fetch_retry_at(self.config, asked);
            if peer.fetch.is_some_and(is_outstanding) {
                return;
            }
            peer.fetch = None;
            let pending = self.log.bytes_from(peer.next);
            if peer.may_append(self.config, pending, self.now).is_err() {
                return;
            }
            if peer.next < self.log.cache_first() {
                self.fetch(peer);
                return;
            }
            let (entries, bytes) = self.log.entries(peer.next, self.config.max_append_bytes);
            self.send_entries(peer, entries, bytes);
        }
    }

    fn send_entries(&mut self, peer: &mut Peer, entries: Vec<Entry<P>>, bytes: usize) {
        let prev = peer.next - 1;
        let last = prev + entries.len() as u64;
        if self.append(peer.id, prev, entries) {
            peer.sent(last, bytes, self.now);
            peer.next = last + 1;
        } else {
            peer.start_snapshot();
        }
    }

    /// Asks the driver to read entries that are no longer in memory, or starts a snapshot transfer
    /// if they have been compacted.
    fn fetch(&mut self, peer: &mut Peer) {
        if peer.next <= self.log.base().index {
            peer.start_snapshot();
            self.read_chunk(peer);
            return;
        }
        peer.fetch = Some((peer.next, self.now));
        self.out.fetch.push(Fetch {
            peer: peer.id,
            from: peer.next,
            to: self.log.cache_first() - 1,
            max_bytes: self.config.max_append_bytes,
        });
    }

    fn fetched(&mut self, peer: &mut Peer, entries: Vec<Entry<P>>) {
        let Some((from, _)) = peer.fetch else { return };
        if !matches!(peer.mode, ReplicationMode::Replicate) || from != peer.next {
            return;
        }
        if entries.is_empty() {
            // The entries are no longer on disk, so send a snapshot. If no checkpoint covers them,
            // they must still be in the log, and the fetch is retried later.
            if self.checkpoint >= from {
                peer.start_snapshot();
            }
            return;
        }
        let matches_log = entries.iter().zip(from..).all(|(entry, index)| {
            entry.index == index && self.log.term_at(index) == Some(entry.term)
        });
        if matches_log {
            peer.fetch = None;
            let bytes = entries.iter().map(entry_bytes).sum();
            self.send_entries(peer, entries, bytes);
        }
    }

    /// Sends an append. Returns false if the log no longer contains `prev_index`.
    fn append(&mut self, to: NodeId, prev_index: Index, entries: Vec<Entry<P>>) -> bool {
        let Some(prev_term) = self.log.term_at(prev_index) else { return false };
        let commit = self.commit;
        let read_round = self.read_round;
        let append = Message::Append { prev_index, prev_term, commit, read_round, entries };
        self.out.send_when_durable(self.ballot, to, append);
        true
    }

    /// Asks the driver for the next chunk of a snapshot.
    fn read_chunk(&mut self, peer: &mut Peer) {
        let ReplicationMode::Snapshot(sending) = &mut peer.mode else { return };
        if sending.wait != Wait::Nothing {
            if self.now < sending.retry_at(self.config) {
                return;
            }
            sending.retries += 1;
        }
        sending.wait = Wait::Read;
        sending.since = self.now;
        self.out.snapshots.push(SnapshotTask::Read {
            peer: peer.id,
            index: sending.index,
            offset: sending.offset,
        });
    }
}

// A busy leader *spares* the voters that it does not need for commits, by deferring their appends.
//
// With three servers, the leader's disk and one follower form a majority. If the other follower
// also received each batch immediately, it would wake up, sync and reply for no benefit. Instead,
// it receives several batches at once:
//
// ```text
// (Time runs to the right, and each digit is a batch.)
// leader     1    2    3    4    5    6       syncs each batch
// quick      1    2    3    4    5    6       syncs each batch, and decides its commit
// spared     1                   2345         syncs once for many
// ```
//
// This affects only the timing of appends, not the commit rule. A spared voter receives its entries
// as soon as one of the following happens:
//
// | Trigger | Reason |
// | --- | --- |
// | No commit for three average intervals | A stalled server delays clients only once, briefly. |
// | Half a heartbeat since its last append | It stays close, and can prove to be the faster one. |
// | The entries fill an append | Appends do not exceed their normal size. |
// | It requests a read index, or a transfer starts | Reads and transfers are not delayed. |
//
// The spared voters are chosen again at each commit: they are those that do not have the committed
// entry yet. If the leader's own disk is the slowest, no follower is spared. At low commit rates
// there is nothing to gain, so all voters receive each entry immediately.

/// A leader is busy if the average interval between its commits is below the heartbeat interval
/// divided by this value. That duration also bounds how long sparing a voter can delay a commit.
const BUSY_INTERVAL_DIVISOR: Time = 8;

/// The number of average commit intervals after which the next commit is overdue.
const OVERDUE_AFTER: Time = 3;

/// The reciprocal of the newest interval's weight in the moving average.
const AVERAGE_WINDOW: Time = 8;

/// Tracks how often a leader commits.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommitRate {
    /// The time of the last commit, and the moving average of the interval between commits.
    commits: Option<(Time, Time)>,
    is_busy: bool,
}

impl CommitRate {
    /// Records a commit. If the leader is busy, returns the time at which the next commit becomes
    /// overdue.
    fn committed(&mut self, config: &Config, now: Time) -> Option<Time> {
        let heartbeat = config.heartbeat_us;
        let busy_threshold = config.heartbeat_us / BUSY_INTERVAL_DIVISOR;
        let average = self.commits.map_or(heartbeat, |(last, average)| {
            let interval = now.saturating_sub(last).min(heartbeat);
            average - average / AVERAGE_WINDOW + interval / AVERAGE_WINDOW
        });
        self.commits = Some((now, average));
        self.is_busy = average < busy_threshold;
        self.is_busy.then(|| now.saturating_add(busy_threshold.min(OVERDUE_AFTER * average)))
    }
}

impl Leader {
    /// Chooses the voters whose appends are deferred, now that the entries up to `commit` are
    /// committed.
    pub(crate) fn defer_unneeded_voters(&mut self, config: &Config, now: Time, commit: Index) {
        let overdue = self.commit_rate.committed(config, now).filter(|_| self.transfer.is_none());
        for peer in &mut self.peers {
            let is_spared = peer.voter && peer.matched < commit && now >= peer.reads_until;
            let due = peer.appended_at.saturating_add(config.heartbeat_us / 2);
            peer.deferred_until = overdue.filter(|_| is_spared).map_or(0, |at| at.min(due));
        }
    }

    /// Returns whether the local write of the entries after `persisted` should wait until the next
    /// append is sent. No entry can be committed before another voter has it, so a busy leader
    /// delays its own sync until then, and includes all entries that have accumulated.
    pub(crate) fn syncs_with_append(&self, persisted: Index) -> bool {
        let mut voters = self.peers.iter().filter(|peer| peer.voter).peekable();
        self.commit_rate.is_busy
            && voters.peek().is_some()
            && voters.all(|peer| {
                matches!(peer.mode, ReplicationMode::Replicate) && peer.next <= persisted + 1
            })
    }
}
