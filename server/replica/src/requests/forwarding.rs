//! Forwards batches to the leader, and resends them if the leader changes.
//!
//! A batch that cannot be sent yet is *parked* until there is a leader. A *session* numbers one
//! sender's writes, and these *write IDs* let the servers recognize a retry.
//!
//! **After each attempt**, the table in `common/cluster/src/forward/attempt.rs` decides what
//! happens next, as it does in a load balancer and in the client library. A write is sent under the
//! IDs that its client assigned, or else under IDs from this server's session. That session is
//! opened when the first write needs it.
//!
//! **A load balancer that cannot reach the leader** sends its clients' requests to this server,
//! which forwards them under their existing IDs. This server neither parks nor retries such
//! batches. It only reports how the attempt ended and lets the load balancer decide, for two
//! reasons:
//!
//! - A load balancer can reach more servers than a server that has lost its leader.
//! - Only the load balancer knows how long its client waits. If a write were parked here beyond
//!   that time, its outcome would be reported as unknown even though it never ran.
//!
//! **Batches from a peer** are not forwarded. The peer believed this server to be the leader, and
//! if this server believes the same of the peer, the batch would bounce between them.

use bytes::{Buf, BufMut, BytesMut};
use cluster::forward::{
    self, AssignError, AttemptOutcome, ForwardReply, InFlight, NextStep, ParkingLot, Rejection,
    Session, WriteIds,
};
use frontend::Wait;
use model::limits::MAX_BATCH_BYTES;
use model::operation::{OpenSession, Operation};
use model::request::Request;
use model::response::Refusal;
use protocol::Replies;
use raft::{Index, NodeId, Term};
use state::command::Action;

use super::job::{ForwardId, Forwarder, Job, Jobs};
use super::local::telemetry::ProcessInfo;
use super::local::{LocalState, Now};

/// The batches that were forwarded to the leader, or are parked until there is one.
pub(super) struct Forwarding {
    pub(super) session: Session<NodeId>,
    pub(super) sent: InFlight<NodeId, Box<Job>>,
    pub(super) parked: ParkingLot<Box<Job>>,
    /// Whether parked batches should be tried again.
    pub(super) unpark: bool,
    /// The term and index of the last entry with which this server, as leader, opened its own
    /// session.
    opening: (Term, Index),
    outgoing: Vec<Forward>,
    pub(super) refused: Vec<Refused>,
}

impl Forwarding {
    pub(super) fn new(process: &ProcessInfo) -> Self {
        Forwarding {
            session: Session::new(process.session_seed),
            // Start from numbers that no earlier run of this server has used.
            sent: InFlight::new(process.started_ms << 20),
            parked: ParkingLot::default(),
            unpark: false,
            opening: (0, 0),
            outgoing: Vec::new(),
            refused: Vec::new(),
        }
    }

    /// Queues a rejection for the *forwarder*, the server or load balancer that sent the batch
    /// here. It tells the forwarder that the batch will get no replies.
    pub(super) fn refuse(&mut self, id: ForwardId, why: Rejection) {
        self.refused.push(Refused { id, why });
    }

    pub(super) fn has_output(&self) -> bool {
        self.unpark || !self.refused.is_empty() || !self.outgoing.is_empty()
    }

    pub(super) fn flush(&mut self, forward: &mut Vec<Forward>, refuse: &mut Vec<Refused>) {
        forward.append(&mut self.outgoing);
        refuse.append(&mut self.refused);
    }

    /// Opens this server's session at the leader.
    fn open_session(&mut self, now: Now, leader: NodeId) {
        let number = self.sent.next_number();
        if let Some(session) = self.session.open(now.mono(), leader, number) {
            let mut requests = Replies::default();
            forward::encode_requests_shared(&[forward::open_session(session)], &mut requests);
            let ids = WriteIds::default();
            self.outgoing.push(Forward { to: leader, number, ids, requests });
        }
    }

    /// Sends a batch to the leader, unless no leader is known or the batch came from a peer.
    pub(super) fn forward(&mut self, now: Now, local: &LocalState, mut job: Box<Job>) {
        let Some(leader) = local.node.leader() else { return self.retry(now, local, job) };

        // Determine the write IDs to send, unless the batch cannot be forwarded.
        let requests = job.remaining().len();
        let ids = match job.forwarded.map(|id| id.from) {
            Some(Forwarder::Peer(_)) => return self.retry(now, local, job),
            // A mandate names one leader's term, and only that leader may answer a batch that
            // carries it.
            Some(_) if job.mandate.is_some() => return self.retry(now, local, job),
            // The batch was already split to fit into this server's reply.
            Some(_) if job.batch.has_deferred() => return self.retry(now, local, job),
            // A deposed leader has split a `get` and then withdrawn its reply. If the new leader
            // split it again, the keys that were left for later here would be dropped. A `gat` is
            // split by its connection, into parts that no leader splits again.
            None if job.batch.is_split()
                && !job.batch.requests.last().is_some_and(Request::is_write) =>
            {
                return self.retry(now, local, job);
            }
            // Part of the batch is already answered, and no log entry holds the replies to its
            // latest reads. A retry could not reproduce them once the next write has run, so send
            // them now.
            Some(_) if job.is_done_in_part() => return job.finish_in_part(),
            // The load balancer has already assigned IDs to the writes.
            Some(Forwarder::LoadBalancer(_)) => job.attempt.ids(),
            None if !job.has_writes() => self.session.read_only_ids(),
            None => match self.session.assign_ids(now.mono(), &mut job.attempt, requests) {
                Ok(ids) => ids,
                Err(why) => {
                    if why == AssignError::NoSession {
                        self.open_session(now, leader);
                    }
                    return self.retry(now, local, job);
                }
            },
        };

        // A batch that waits past its deadline for the outcome gets a new one for this attempt.
        if job.waits_past_deadline(now.mono()) {
            job.deadline = now.mono() + job.batch.time_limit();
        }
        job.waits.send(&ids, now.mono());
        let capacity = job.batch.bytes.min(MAX_BATCH_BYTES) + 64;
        let mut requests = Replies::from(BytesMut::with_capacity(capacity));
        forward::encode_layout_version(job.batch.layout_version, &mut requests.text);
        forward::encode_requests_shared(job.remaining(), &mut requests);
        let number = self.sent.next_number();
        self.sent.insert(number, leader, job);
        self.outgoing.push(Forward { to: leader, number, ids, requests });
    }

    /// Handles the leader's reply to a forwarded batch.
    pub(super) fn handle_reply(
        &mut self,
        now: Now,
        local: &LocalState,
        from: NodeId,
        number: u64,
        reply: &ForwardReply,
    ) {
        if self.session.is_opening(from, number) {
            self.session.on_open_reply(now.mono(), reply.is_ok());
            // If the session was refused, do not request it again immediately.
            self.unpark |= reply.is_ok();
            if let Some(why) = reply.refusal_of_all_writes() {
                let writes =
                    self.parked.take_if(|job| job.has_writes() && !job.attempt.may_have_executed());
                writes.into_iter().for_each(|job| job.abandon(why));
            }
            return;
        }
        let Some(mut job) = self.sent.take(from, number) else { return };
        match reply {
            ForwardReply::Done(replies) => {
                job.batch.relay(replies.clone());
                job.finish();
            }
            ForwardReply::DoneInPart(left, replies) => {
                job.batch.relay(replies.clone());
                job.batch.defer(*left);
                job.finish();
            }
            ForwardReply::Receipt(receipt) => {
                job.batch.pass_receipt(receipt);
                job.deadline = now.mono() + job.batch.time_left();
                self.sent.insert(number, from, job);
            }
            ForwardReply::Refused(why) => self.attempt_ended(now, local, job, (*why).into()),
        }
    }

    /// Retries or fails a batch whose attempt ended without replies. The attempt went either to the
    /// leader or into this server's own log.
    pub(super) fn attempt_ended(
        &mut self,
        now: Now,
        local: &LocalState,
        mut job: Box<Job>,
        how: AttemptOutcome,
    ) {
        // If the batch was forwarded to this server, its sender decides whether to retry.
        if let Some(id) = job.forwarded {
            if how == AttemptOutcome::NotExecuted && job.is_done_in_part() {
                return job.finish_in_part();
            }
            let why = match how.rejection() {
                // The writes before the cursor were executed, so the batch cannot be reported as
                // unexecuted.
                Rejection::NotLeader if job.cursor > 0 => Rejection::Lost,
                why => why,
            };
            return self.refuse(id, why);
        }
        if how == AttemptOutcome::NotExecuted && job.follows().is_some() {
            return job.batch.defer_all();
        }
        job.clear_refusals();
        let has_writes = job.has_writes();
        match self.session.on_attempt_failed(&mut job.attempt, how, has_writes) {
            NextStep::Retry => {
                self.unpark = true;
                self.park(now, local, job);
            }
            NextStep::Park => self.park(now, local, job),
            NextStep::Fail(failure) => job.fail(failure),
        }
    }

    /// Calls `ended` for each batch, in order.
    pub(super) fn attempts_ended(
        &mut self,
        now: Now,
        local: &LocalState,
        jobs: Jobs,
        how: AttemptOutcome,
    ) {
        jobs.into_iter().for_each(|job| self.attempt_ended(now, local, job, how));
    }

    /// Handles a batch that this attempt definitely did not execute.
    pub(super) fn retry(&mut self, now: Now, local: &LocalState, job: Box<Job>) {
        self.attempt_ended(now, local, job, AttemptOutcome::NotExecuted);
    }

    /// Removes and returns the matching batches among those that were forwarded.
    pub(super) fn take_sent(&mut self, matches: impl Fn(NodeId, &Job) -> bool) -> Jobs {
        self.sent.take_if(|to, job| matches(to, job)).into_iter().map(|(_, job)| job).collect()
    }

    /// Refuses a batch as busy, because it timed out while waiting to run.
    ///
    /// If an earlier attempt may have executed the batch, there are two exceptions:
    ///
    /// - A forwarded batch is returned to its forwarder, because only the forwarder knows how long
    ///   the client will wait for the outcome.
    /// - A batch from this server's own client is retried if that client is still waiting for the
    ///   outcome.
    pub(super) fn refuse_busy(&mut self, now: Now, local: &LocalState, job: Box<Job>) {
        match job.attempt.may_have_executed()
            && (job.forwarded.is_some() || job.waits_past_deadline(now.mono()))
        {
            true => self.retry(now, local, job),
            false => job.abandon(Refusal::Busy),
        }
    }

    /// Parks a batch from one of this server's clients until there is a leader.
    fn park(&mut self, now: Now, local: &LocalState, mut job: Box<Job>) {
        job.waits.begin(Wait::Leader, now.mono());
        let cannot_wait_for_leader = local.progress.deadline_of(&job) <= now.mono()
            || local.obstacles.cut_off.is_certain(now, &local.node);
        if local.obstacles.stopping {
            job.abandon(Refusal::ShuttingDown);
        } else if job.can_go_to_router() && !local.node.is_leader() {
            job.finish_in_part();
        } else if cannot_wait_for_leader && !job.waits_past_deadline(now.mono()) {
            job.abandon(Refusal::NoLeader);
        } else if let Err(job) = self.parked.park(job) {
            job.abandon(Refusal::Busy);
        }
    }

    /// Refuses the parked batches whose deadline has passed.
    pub(super) fn expire_parked(&mut self, now: Now, local: &LocalState) {
        let why = if local.node.is_leader() { Refusal::Busy } else { Refusal::NoLeader };
        for job in self.parked.jobs_mut() {
            job.deadline = local.progress.deadline_of(job);
        }
        let overdue = self.parked.take_overdue(now.mono());
        self.abandon(now, local, overdue, why);
    }

    /// Refuses batches that were parked. Batches that must learn their outcome are parked again.
    pub(super) fn abandon(&mut self, now: Now, local: &LocalState, jobs: Jobs, why: Refusal) {
        for job in jobs {
            if job.waits_past_deadline(now.mono()) {
                self.park(now, local, job);
            } else {
                job.abandon(why);
            }
        }
    }

    /// On a leader, assigns write IDs to a pop from one of its own clients, as a forwarder would.
    ///
    /// A leader normally proposes its own clients' writes without IDs. If it is deposed and then
    /// receives a snapshot, it cannot tell whether those writes took effect. For a pop, this would
    /// lose an element: the element may be removed, but no client receives it. With IDs, the pop
    /// can be resent to the next leader, which repeats the original reply.
    ///
    /// Returns `false` if the pop must wait for its IDs.
    pub(super) fn assign_ids_to_own_pop(
        &mut self,
        now: Now,
        local: &mut LocalState,
        job: &mut Job,
    ) -> bool {
        let named = self.session.assign_ids_for_local_log(now.mono(), &mut job.attempt);
        let number = self.sent.next_number();
        if named == Err(AssignError::NoSession)
            && let Some(session) = self.session.open(now.mono(), local.node.id(), number)
        {
            let open = Operation::OpenSession(OpenSession { session });
            match local.propose_internal(now, Action::Write(open)) {
                true => self.opening = (local.node.term(), local.node.last_index()),
                false => self.session.on_open_reply(now.mono(), false),
            }
        }
        named.is_ok()
    }

    /// Records that an applied entry has opened a session.
    #[cold]
    pub(super) fn note_session(&mut self, now: Now, local: &LocalState, session: u64) {
        if self.session.has_asked_for(local.node.id(), session) {
            self.session.on_open_reply(now.mono(), true);
            self.unpark = true;
        }
    }

    /// Returns whether pops are waiting for this leader's session to open, or are about to resume
    /// in it.
    pub(super) fn is_opening_session(&self, local: &LocalState) -> bool {
        let (term, index) = self.opening;
        term == local.node.term() && (local.keystore.applied() < index || self.unpark)
    }
}

/// A batch of requests to send to the leader.
#[derive(Debug)]
pub struct Forward {
    /// The leader.
    pub to: NodeId,
    /// This server's number for the batch.
    pub number: u64,
    /// The ids of its writes.
    pub ids: WriteIds,
    /// The requests, encoded by `cluster::forward::encode_requests`.
    pub requests: Replies,
}

impl Forward {
    /// Appends the batch to `out` as a frame.
    pub fn encode(self, out: &mut BytesMut) {
        forward::encode_requests_header(self.number, &self.ids, out);
        out.put(self.requests);
    }

    /// Returns the batch as a frame, without copying the requests.
    pub fn into_frame(self) -> impl Buf + Send {
        let mut head = BytesMut::new();
        forward::encode_requests_header(self.number, &self.ids, &mut head);
        head.chain(self.requests)
    }
}

/// The rejection of a forwarded batch that was not executed, or only partly executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Refused {
    /// The sender's identifier for the batch.
    pub id: ForwardId,
    /// The reason for the rejection.
    pub why: Rejection,
}

impl Refused {
    /// Appends the refusal as a frame.
    pub fn encode(&self, out: &mut BytesMut) {
        forward::encode_rejection(self.id.number, self.why, out);
    }
}
