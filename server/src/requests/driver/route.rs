//! Decides the way of a batch: answer, read, propose, forward or refuse. And what follows when that
//! way ends without an answer: another attempt, a wait for a leader, or an error.

use std::time::Duration;

use bytes::BytesMut;
use common::cluster::forward::{
    Ended, Failure, ForwardReply, HEAD_BYTES, Next, Rejection, Unnamed,
};
use common::port::{Batch, Wait};
use common::telemetry::counts::Counted;
use model::limits::MAX_FRAME_BYTES;
use model::operation::Stamp;
use model::request::Kind;
use model::request::poll::PollKind;
use model::response::refusal::Refusal;
use model::transaction::Transaction;
use model::version::{LONG_WORK, TRANSACTIONS};
use raft::NodeId;
use state::command::{Action, Command, Payload};

use crate::requests::forwarding::{ForwardId, Forwarder, Forwarding, Refused};
use crate::requests::job::Job;
use crate::requests::{Driver, Now};

impl Driver {
    /// The time by which a batch is answered. A batch that waited long behind others still gets a
    /// short chance, unless there is no leader to try.
    pub(crate) fn deadline(&self, now: Now, batch: &Batch) -> Duration {
        let left = match self.node.leader() {
            Some(_) => batch.time_left().max(batch.late_chance()),
            None => batch.time_left(),
        };
        now.mono() + left
    }

    /// Sends a batch on its way; see the module page of the driver.
    pub(crate) fn route(&mut self, now: Now, mut job: Box<Job>) {
        let need = job.need();
        if let Some(why) = self.obstacles.to_all().filter(|_| need.is_some()) {
            return self.refuse(now, job, why);
        }
        match need {
            None => {
                self.answer_until_log(&mut job);
                job.finish();
            }
            Some(_) if job.batch.is_abandoned() => job.give_up(Refusal::NoLeader),
            Some(Kind::Read) if job.waiter_poll().is_some() => self.route_waiter(now, job),
            Some(Kind::Read) => match self.node.leader() {
                Some(leader)
                    if leader != self.node.id()
                        && (!self.can_read()
                            || job.transactions().any(|it| {
                                it.has_cursor() || PollKind::of(it) == Some(PollKind::Messages)
                            }))
                        && !job.is_about_this_server() =>
                {
                    self.hand_on(now, leader, job);
                }
                _ => {
                    job.leave_too_much(&self.keystore);
                    job.waits.begin(Wait::Majority, now.mono());
                    self.reads.push(job);
                }
            },
            Some(Kind::Write | Kind::Cluster | Kind::Local) => match self.node.leader() {
                _ if self.node.is_leader() => self.propose(now, job),
                Some(leader) => self.hand_on(now, leader, job),
                None => self.ended(now, job, Ended::NotExecuted),
            },
        }
    }

    /// Whether this server can serve reads soon. Without a writable log, no new term becomes
    /// durable, so no read can be confirmed in it. A snapshot may take minutes to arrive.
    pub(crate) fn can_read(&self) -> bool {
        self.obstacles.to_writes().is_none() && !self.node.awaits_snapshot()
    }

    /// Refuses to execute a batch. A forwarded batch goes back to its sender, which may know a
    /// better server.
    fn refuse(&mut self, now: Now, job: Box<Job>, why: Refusal) {
        match job.forwarded {
            Some(_) => self.ended(now, job, Ended::NotExecuted),
            None => job.give_up(why),
        }
    }

    /// Ends a batch that has waited for its turn in vain. If it is a pop that may have been executed,
    /// it is sent again instead.
    pub(crate) fn refuse_busy(&mut self, now: Now, job: Box<Job>) {
        match job.attempt.is_exposed() && job.transactions().any(Transaction::may_block) {
            true => self.ended(now, job, Ended::NotExecuted),
            false => job.give_up(Refusal::Busy),
        }
    }

    /// Proposes all remaining writes of the batch for which this leader has room.
    fn propose(&mut self, now: Now, mut job: Box<Job>) {
        if self.holds_writes() {
            return self.hold(job);
        }
        let Some(stamp) = self.stamp(now) else { return self.reads.await_time(job) };
        if self.admission.evictions.is_behind() {
            return self.defer(now, job);
        }
        job.leave_too_much(&self.keystore);
        self.claim_stale(&mut job);
        if let Some(why) = self.obstacles.to_writes() {
            if job.attempt.is_exposed() {
                return self.ended(now, job, Ended::NotExecuted);
            }
            job.refuse_writes(why);
        }
        if job.proposes_transactions() {
            if !job.batch.needs_outcome() {
                job.forget_own_ids();
            } else if !self.name_own_pop(now, &mut job) {
                return self.ended(now, job, Ended::NotExecuted);
            }
            return self.propose_transactions(now, stamp, job);
        }
        let Driver { admission, node, keystore, proposals, .. } = self;
        // The keystore's clock stands still between writes.
        let now_here = Now { wall_ms: stamp.clock_ms, ..now };
        let admitted = admission.refuse(now_here, node, keystore, proposals.cost(), &mut job);
        if admitted.without_memory > 0 {
            self.telemetry.counts.add(Counted::StoreNoMemory, admitted.without_memory);
            self.telemetry.recent.refused(now.mono_us, &self.keystore);
        }
        if !job.has_writes() {
            return self.route(now, job);
        }
        job.forget_own_ids();
        if let Some(job) = self.proposals.propose(now, &mut self.node, stamp, job, &admitted) {
            // Too much is uncommitted, or leadership moves. The batch waits here or at its
            // forwarder: some clients avoid a server for seconds after a single error.
            self.ended(now, job, Ended::NotExecuted);
        }
    }

    /// Proposes a command without a client. If the core refuses it now, the next such command makes
    /// up for it. Returns whether the core has taken it.
    pub(crate) fn propose_own(&mut self, now: Now, action: Action<'_>) -> bool {
        let stamp = self.stamp(now).unwrap_or_else(|| self.newest_stamp());
        self.propose_stamped(now, stamp, action)
    }

    /// Like [`Driver::propose_own`], with this stamp.
    pub(crate) fn propose_stamped(&mut self, now: Now, stamp: Stamp, action: Action<'_>) -> bool {
        let Some(stamp) = self.stamp_beside_long_write(stamp, &action) else { return false };
        let mut bytes = BytesMut::new();
        Command::new(stamp, None, action).encode(&mut bytes);
        let proposed = self.node.propose(now.mono_us, Payload(bytes.freeze()));
        if let Err(error) = &proposed {
            tracing::debug!(?error, "an entry of the cluster's own is not proposed");
        }
        proposed.is_ok()
    }

    /// Answers the requests that wait on a server that is cut off: it cannot decide them.
    pub(crate) fn give_up_if_cut_off(&mut self, now: Now) {
        if !self.obstacles.cut_off.is_certain(now, &self.node) {
            return;
        }
        for job in self.forwarding.parked.take_all() {
            self.park_or_refuse(now, job, Refusal::NoLeader);
        }
        for job in self.proposals.take_if(|_, job| !job.batch.needs_outcome()) {
            self.ended(now, job, Ended::Unanswered);
        }
    }

    /// Lets the leader answer the reads for which this follower is too far behind.
    pub(crate) fn hand_on_late_reads(&mut self, now: Now) {
        if let Some(leader) = self.node.leader().filter(|leader| *leader != self.node.id()) {
            for job in self.reads.take_behind(now.mono(), self.keystore.applied()) {
                self.hand_on(now, leader, job);
            }
        }
    }

    /// Answers all requests whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Now) {
        self.forwarding.progress.tick(now, &self.node);
        self.reads.recalled.tick(now.mono());
        let progress = self.forwarding.progress;
        let is_late = |job: &Job| progress.deadline_of(job) <= now.mono();
        let is_overdue = |job: &Job| is_late(job) && !job.batch.needs_outcome();
        let late_pops = self.forwarding.sent.take_if(|_, job| is_late(job) && !is_overdue(job));
        for (_, job) in late_pops {
            self.ended(now, job, Ended::Lost);
        }
        let mut overdue = self.proposals.take_if(|_, job| is_overdue(job));
        let sent = self.forwarding.sent.take_if(|_, job| is_overdue(job));
        overdue.extend(sent.into_iter().map(|(_, job)| job));
        overdue.extend(self.reads.take_if(is_overdue));
        for job in overdue {
            self.ended(now, job, Ended::Overdue);
        }
        for job in self.transactions.long.take_if(is_overdue) {
            self.refuse_busy(now, job);
        }
        let why = if self.node.is_leader() { Refusal::Busy } else { Refusal::NoLeader };
        for job in self.forwarding.parked.jobs_mut() {
            job.deadline = progress.deadline_of(job);
        }
        for job in self.forwarding.parked.take_overdue(now.mono()) {
            self.park_or_refuse(now, job, why);
        }
    }

    fn park_or_refuse(&mut self, now: Now, job: Box<Job>, why: Refusal) {
        if job.persists() { self.park(now, job) } else { job.give_up(why) }
    }

    /// Sends a batch to the leader, unless a peer has sent it here.
    pub(crate) fn hand_on(&mut self, now: Now, leader: NodeId, mut job: Box<Job>) {
        if job.batch.stays_here {
            return job.give_up(Refusal::NoLeader);
        }
        if job.has_transactions && !self.versions.may_share(leader, TRANSACTIONS) {
            return job.give_up(Refusal::NotUpgraded);
        }
        if !self.versions.shares(leader, LONG_WORK)
            && job.transactions().any(|it| it.needs().long_work)
        {
            return job.give_up(Refusal::NotUpgraded);
        }
        let mut ids = job.attempt.ids();
        match job.forwarded {
            Some(ForwardId { from: Forwarder::Peer(_), .. }) => {
                return self.ended(now, job, Ended::NotExecuted);
            }
            // It was cut to fit into the answer of this server.
            Some(_) if job.batch.has_rest() => return self.ended(now, job, Ended::NotExecuted),
            // No entry keeps the replies to its last reads, so they leave before the next write.
            Some(_) if job.is_done_in_part() => return job.leave_rest(),
            // The load balancer has named its writes.
            Some(ForwardId { from: Forwarder::LoadBalancer(_), .. }) => {}
            None if !job.has_writes() => ids = self.forwarding.session.name_reads(),
            None => {
                let requests = job.left().len();
                let session = &mut self.forwarding.session;
                match session.name(now.mono(), &mut job.attempt, requests) {
                    Ok(named) => ids = named,
                    Err(why) => {
                        if why == Unnamed::NoSession {
                            self.forwarding.open_session(now, leader);
                        }
                        return self.ended(now, job, Ended::NotExecuted);
                    }
                }
            }
        }
        if job.persists() {
            job.deadline = now.mono() + job.batch.time_limit();
        }
        self.forwarding.send(now, leader, self.versions.shared_with(leader), ids, job);
    }

    /// A sending of a batch has ended without replies. The batch went to the leader, or into this
    /// server's own log.
    pub(crate) fn ended(&mut self, now: Now, mut job: Box<Job>, how: Ended) {
        if let Some(id) = job.forwarded {
            if how == Ended::NotExecuted && job.is_done_in_part() {
                return job.leave_rest();
            }
            let why = match how.rejection() {
                // Writes before the cursor were executed.
                Rejection::NotLeader if job.cursor > 0 => Rejection::Lost,
                why => why,
            };
            return self.forwarding.refuse(id, why);
        }
        job.refuse_nothing();
        let has_writes = job.has_writes();
        match self.forwarding.session.ended(&mut job.attempt, how, has_writes) {
            Next::Retry => {
                self.forwarding.unpark = true;
                self.park(now, job);
            }
            Next::Park => self.park(now, job),
            Next::Fail(failure) => job.fail(failure),
        }
    }

    /// Parks a batch of this server's clients until there is a leader.
    fn park(&mut self, now: Now, mut job: Box<Job>) {
        job.waits.begin(Wait::Leader, now.mono());
        let is_hopeless = self.forwarding.progress.deadline_of(&job) <= now.mono()
            || self.obstacles.cut_off.is_certain(now, &self.node);
        let why = match () {
            () if self.obstacles.stopping => Refusal::ShuttingDown,
            () if is_hopeless && !job.persists() => Refusal::NoLeader,
            () => match self.forwarding.parked.park(job) {
                Ok(()) => return,
                Err(job) => return job.give_up(Refusal::Busy),
            },
        };
        job.give_up(why);
    }

    /// The size of the batches that wait for a leader.
    #[cfg(any(test, feature = "simulation"))]
    pub fn parked_bytes(&self) -> usize {
        self.forwarding.parked.held_bytes()
    }

    /// Routes the parked batches again, in order of arrival.
    pub(crate) fn unpark(&mut self, now: Now) {
        if std::mem::take(&mut self.forwarding.unpark) && self.node.leader().is_some() {
            for job in self.forwarding.parked.take_all() {
                self.route(now, job);
            }
        }
    }

    /// A batch could not be sent to `to`, so it was not executed there.
    pub fn handle_forward_failed(&mut self, now: Now, to: NodeId, number: u64) {
        let Forwarding { session, sent, .. } = &mut self.forwarding;
        if session.is_opening(to, number) {
            session.opened(now.mono(), false);
        } else if let Some(job) = sent.take(to, number) {
            self.ended(now, job, Ended::NotExecuted);
        }
    }

    /// Takes the leader's answer to a forwarded batch.
    pub fn handle_forward_reply(
        &mut self,
        now: Now,
        from: NodeId,
        number: u64,
        reply: &ForwardReply,
    ) {
        let Forwarding { session, sent, unpark, .. } = &mut self.forwarding;
        if session.is_opening(from, number) {
            session.opened(now.mono(), reply.is_ok());
            // A refused session is not requested again at once.
            *unpark |= reply.is_ok();
            return;
        }
        let Some(mut job) = sent.take(from, number) else { return };
        match reply {
            // The leader does not know that they are for an older load balancer.
            ForwardReply::Done(replies) | ForwardReply::DoneInPart(_, replies)
                if job.batch.needs_one_frame && replies.len() + HEAD_BYTES > MAX_FRAME_BYTES =>
            {
                job.fail(Failure { others: Refusal::ReplyTooLarge, ..Failure::UNKNOWN });
            }
            ForwardReply::Done(replies) => {
                job.batch.relay(replies.clone());
                job.batch.finish_after(job.waits);
            }
            ForwardReply::DoneInPart(left, replies) => {
                job.batch.relay(replies.clone());
                job.batch.leave(*left);
                job.batch.finish_after(job.waits);
            }
            ForwardReply::Refused(why) => self.ended(now, job, (*why).into()),
        }
    }

    /// The link to `peer` is gone, and with it all answers that it would have brought.
    pub fn handle_link_lost(&mut self, now: Now, peer: NodeId) {
        self.forwarding.session.link_lost(peer);
        for (_, job) in self.forwarding.sent.take_if(|to, _| to == peer) {
            self.ended(now, job, Ended::Unanswered);
        }
    }

    /// This server starts anew but keeps its links. Forwarders learn that their batches will get no
    /// answer.
    pub fn abandon_forwarded(&mut self, now: Now) -> Vec<Refused> {
        let sent = self.forwarding.sent.take_if(|_, job| job.forwarded.is_some());
        let proposed = self.proposals.take_if(|_, job| job.forwarded.is_some());
        for job in sent.into_iter().map(|(_, job)| job).chain(proposed) {
            self.ended(now, job, Ended::Unanswered);
        }
        let mut reads = self.reads.take_if(|job| job.forwarded.is_some());
        reads.append(&mut self.reads.lists.take_all());
        reads.append(&mut self.transactions.long.take_if(|job| job.forwarded.is_some()));
        self.abandon_unfinished(now);
        for job in reads {
            self.ended(now, job, Ended::NotExecuted);
        }
        self.give_back_watches(now);
        self.give_back_ports(now);
        self.give_back_waiters(now);
        std::mem::take(&mut self.forwarding.refused)
    }
}
