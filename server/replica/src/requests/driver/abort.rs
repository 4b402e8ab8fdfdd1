//! Handles events that abort waiting batches: deadlines, lost links, leader changes, shutdown and
//! snapshots.
//!
//! Each handler removes the affected batches from the components that hold them, and states what is
//! known about their outcome. `forwarding` then decides whether to retry or fail them.
//!
//! A `Job` is a batch of requests with its processing state. A *parked* batch waits until it can be
//! sent to a leader. A *pop* is the write of a client that is blocked in a command such as `BRPOP`.
//! It removes the element that it returns, so its reply must not be lost.

use cluster::control::HandOver;
use cluster::forward::AttemptOutcome;
use model::response::Refusal;
use raft::{NodeId, SnapshotMeta};
use state::keystore::Keystore;

use super::Driver;
use crate::requests::forwarding::Refused;
use crate::requests::job::{Job, Jobs, take_matching};
use crate::requests::local::Now;

impl Driver {
    fn abort(&mut self, now: Now, jobs: Jobs, how: AttemptOutcome) {
        self.forwarding.attempts_ended(now, &self.local, jobs, how);
    }

    /// Aborts the batches that have waited too long, or whose outcome this server can no longer
    /// determine.
    pub(super) fn expire(&mut self, now: Now) {
        let Driver { local, forwarding, reads, writes, deferred, .. } = self;
        local.progress.tick(now, &local.node, &local.obstacles);
        reads.recalled.tick(now.mono());
        let progress = local.progress;

        // A batch is late once its deadline has passed. A late batch is overdue, and must end,
        // unless its outcome is worth waiting for. Past `Batch::leader_wait_deadline`, a batch is
        // overdue as soon as it is late or no leader is known. If a batch that was sent to the
        // leader is late but not overdue, that attempt is treated as lost.
        let is_late = |job: &Job| progress.deadline_of(job) <= now.mono();
        let lacks_leader = local.node.leader().is_none();
        let has_lapsed = |job: &Job| job.lapses_at <= now.mono() && (lacks_leader || is_late(job));
        let is_overdue =
            |job: &Job| has_lapsed(job) || (is_late(job) && !job.awaits_outcome(now.mono()));
        let late_pops = forwarding.take_sent(|_, job| is_late(job) && !is_overdue(job));
        forwarding.attempts_ended(now, local, late_pops, AttemptOutcome::Lost);

        // End the overdue batches. Those that wait as unlogged writes were not executed.
        let mut overdue = writes.proposals.take_if(|_, job| is_overdue(job));
        overdue.extend(forwarding.take_sent(|_, job| is_overdue(job)));
        take_matching(deferred, is_overdue, &mut overdue);
        overdue.extend(reads.take_if(is_overdue));
        forwarding.attempts_ended(now, local, overdue, AttemptOutcome::Overdue);
        forwarding.attempts_ended(
            now,
            local,
            writes.unlogged.take_if(is_overdue),
            AttemptOutcome::NotExecuted,
        );

        let mut long = writes.long.take_if(local, is_overdue);
        reads.long.take_if(is_overdue, &mut long);
        long.into_iter().for_each(|job| forwarding.refuse_busy(now, local, job));
        forwarding.expire_parked(now, local);
        for job in forwarding.parked.take_if(|job| has_lapsed(job)) {
            job.abandon(Refusal::NoLeader);
        }

        // Forward the reads for which this follower is too far behind.
        if local.other_leader().is_some() {
            for job in reads.take_lagging(now.mono(), local.keystore.applied()) {
                forwarding.forward(now, local, job);
            }
        }

        // A former leader that is cut off from the other servers does not wait for the deadlines.
        if local.obstacles.cut_off.is_certain(now, &local.node) {
            let parked = forwarding.parked.take_all();
            forwarding.abandon(now, local, parked, Refusal::NoLeader);
            let proposed = writes.proposals.take_if(|_, job| !job.awaits_outcome(now.mono()));
            forwarding.attempts_ended(now, local, proposed, AttemptOutcome::Unanswered);
        }
    }

    /// Handles the loss of the link to `peer`. Batches sent over it will receive no reply.
    pub fn handle_link_lost(&mut self, now: Now, peer: NodeId) {
        self.forwarding.session.link_lost(peer);
        let sent = self.forwarding.take_sent(|to, _| to == peer);
        self.abort(now, sent, AttemptOutcome::Unanswered);
    }

    /// Redirects batches to a newly known leader. Batches that were forwarded to any other server
    /// stop waiting for that server's reply.
    ///
    /// This server may also hold proposals from its own time as leader, and those may stay
    /// undecided for a long time. If their writes have IDs, they are sent to the new leader too.
    /// The IDs ensure that each write takes effect only once.
    pub(super) fn follow_leader(&mut self, now: Now, leader: NodeId) {
        self.forwarding.session.cancel_open_unless_sent_to(leader);
        let mut jobs = self.forwarding.take_sent(|to, _| to != leader);
        if leader != self.local.node.id() {
            let commit = self.local.node.commit();
            let has_ids = |job: &Job| job.forwarded.is_some() || job.attempt.has_ids();
            jobs.extend(self.writes.proposals.take_if(|last, job| last > commit && has_ids(job)));
        }
        self.abort(now, jobs, AttemptOutcome::Unanswered);
    }

    /// Stops accepting requests. A leader that has not transferred leadership yet does so now.
    pub fn handle_stop(&mut self, now: Now) {
        self.local.obstacles.stopping = true;
        if self.local.node.is_leader() {
            // This fails if there is no candidate. The other servers then hold an election after
            // their timeout.
            let _ = self.local.transfer(now, None, HandOver::Stop);
        }
        self.polls.return_to_senders(now, &self.local, &mut self.forwarding);
        for job in self.forwarding.parked.take_all() {
            job.abandon(Refusal::ShuttingDown);
        }
    }

    /// Aborts all forwarded batches before a restart that keeps the links open. Returns the
    /// rejections to send to their forwarders.
    pub fn abandon_forwarded(&mut self, now: Now) -> Vec<Refused> {
        let is_forwarded = |job: &Job| job.forwarded.is_some();
        let mut undecided = self.forwarding.take_sent(|_, job| is_forwarded(job));
        undecided.extend(self.writes.proposals.take_if(|_, job| is_forwarded(job)));
        self.abort(now, undecided, AttemptOutcome::Unanswered);
        let waiting = self.take_unexecuted(is_forwarded);
        self.abort(now, waiting, AttemptOutcome::NotExecuted);
        self.polls.return_to_senders(now, &self.local, &mut self.forwarding);
        std::mem::take(&mut self.forwarding.refused)
    }

    /// Aborts batches when this server ends.
    ///
    /// A *direct* batch came from the load balancer in this process, and bypassed that load
    /// balancer's router. Its client connection stays open, so its unexecuted requests are handed
    /// to the router, which can send them to another server.
    ///
    /// After a graceful stop, the server's own clients are also told which of their requests were
    /// not executed.
    pub(crate) fn handle_end(&mut self, now: Now) {
        let is_direct = |job: &Job| job.is_direct;
        let mut waiting = match std::mem::replace(&mut self.local.obstacles.stopping, true) {
            true => self.take_unexecuted(|job| job.forwarded.is_none()),
            false => self.take_unexecuted(is_direct),
        };
        waiting.extend(self.forwarding.parked.take_if(|job| is_direct(job)));
        self.abort(now, waiting, AttemptOutcome::NotExecuted);
        let mut undecided = self.forwarding.take_sent(|_, job| is_direct(job));
        undecided.extend(self.writes.proposals.take_if(|_, job| is_direct(job)));
        self.abort(now, undecided, AttemptOutcome::Unanswered);
    }

    /// Removes and returns the matching batches whose next request has no log entry. Batches that
    /// are listing keys are always included, whether or not they match.
    fn take_unexecuted(&mut self, matches: fn(&Job) -> bool) -> Jobs {
        let mut waiting = Jobs::new();
        take_matching(&mut self.deferred, matches, &mut waiting);
        waiting.extend(self.reads.take_if(matches));
        waiting.extend(self.writes.unlogged.take_if(matches));
        waiting.extend(self.reads.lists.take_all());
        waiting.extend(self.writes.long.take_if(&mut self.local, matches));
        self.reads.long.take_if(matches, &mut waiting);
        waiting
    }

    /// Gives up the current state to free memory for a complete snapshot that will replace it. The
    /// keystore is empty until [`Driver::handle_snapshot`]. It serves no reads in that time,
    /// because it has applied nothing, and the core returns no entries to apply.
    ///
    /// Returns `None` if no snapshot is being installed, or the state was already released.
    pub fn release_state(&mut self, now: Now) -> Option<Keystore> {
        if self.local.awaits_snapshot || !self.local.node.is_installing() {
            return None;
        }
        // A listing in progress would keep the old state alive.
        let listings = self.reads.lists.take_all();
        self.abort(now, listings, AttemptOutcome::NotExecuted);
        self.undo_uncommitted();
        self.unfinished = None;
        let polls = self.polls.take_readers();
        self.abort(now, polls, AttemptOutcome::NotExecuted);
        self.local.release()
    }

    /// Switches to the state of a received snapshot. The caller must already have durably written
    /// the last chunk, replaced the keystore-file, and reset the log-file to start after the
    /// snapshot.
    ///
    /// Returns the state that is no longer needed. Freeing a large state is slow, so the caller
    /// should drop it on another thread.
    pub fn handle_snapshot(
        &mut self,
        now: Now,
        next_offset: u64,
        meta: SnapshotMeta,
        mut state: Keystore,
    ) -> Keystore {
        if meta.index > self.local.keystore.applied() {
            // The snapshot may or may not include these batches' entries, so their outcome is
            // unknown here. Only a retry can reveal it, by looking up the write IDs in the
            // snapshot's sessions.
            self.undo_uncommitted();
            let proposed = self.writes.proposals.take_up_to(meta.index);
            self.abort(now, proposed, AttemptOutcome::Unanswered);
            self.unfinished = None;
            self.local.install(meta.index, &mut state);
        }
        self.local.node.snapshot_written(now.mono_us, meta.index, next_offset, Some(meta));
        state
    }
}
