//! Routes client requests to the servers, and the replies back to the clients.
//!
//! Servers connect to the load balancer to register, and the same links carry the requests
//! ([`cluster::forward`]). The requests from one read of a client's socket become one frame to a
//! server, and the reply becomes one write to the client. Frames from different connections share
//! packets if they are sent in the same turn of the runtime.
//!
//! A [`Job`] is one client batch, and a *slice* is the run of its requests that is sent in one
//! frame. An attempt is *exposed* if its writes may already have been executed.
//!
//! - **Writes** go to the leader, as does every slice of requests that contains a write.
//! - **Reads** go to the server that the [`Policy`] selects. Followers check with the leader before
//!   they reply (ReadIndex), so all reads are linearizable. For a read sent to the leader, the
//!   router itself asks the followers to confirm the leader in parallel (`reads.rs`).
//! - **If the leader is not directly reachable**, writes go to one of its followers. Every server
//!   accepts every request and forwards those that only the leader can handle. If that follower is
//!   lost or stops forwarding, another follower takes its place.
//! - **If a server is lost** or does not execute a slice, the table in
//!   `common/cluster/src/forward/attempt.rs` decides what happens. Servers and the client library
//!   use the same table. Retried writes keep their ids, so they take effect only once. The ids come
//!   from the client, or from a [`Session`] of this process.
//! - **If no server is reachable**, requests are *parked* in a bounded queue until their deadline.
//! - **While another cluster may be this shard**, requests for data are parked too
//!   ([`Balancer::holds_clients`](crate::Balancer::holds_clients)).
//! - **The pop of a blocked client** is retried until its outcome is known, the client disconnects,
//!   or the pop may no longer wait for a leader. The writes of a client that is waiting out an
//!   outage are likewise retried for as long as it waits.
//! - **While a server reports progress** on long-running work, or reports that it is waiting for
//!   slow disks, the deadlines of its requests are reset.
//!
//! [`Router`] performs no IO other than queueing frames, and the caller supplies the time. Its
//! inputs are the `handle_*` methods. After each of them, [`Router::poll_answered`] may have jobs
//! to return, and [`Router::poll_timeout`] may return an earlier time. The router knows only links
//! and routes; the balancer tracks the servers behind them.

mod job;
mod path;
mod reads;
mod relay;
mod routes;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::forward::BatchReply;
use cluster::forward::{
    self, AssignError, Attempt, AttemptOutcome, Failure, ForwardReply, InFlight, NextStep,
    ParkingLot, PendingBatch, Session,
};
use cluster::status::Routing;
use frontend::Wait;
use model::limits::MAX_ROUTED_BYTES;
use model::request::DeferredCount;
use model::response::Refusal;
use transport::SendError;

use crate::cluster::registry::LinkId;
use crate::config::Policy;
use job::SendMode;
use reads::Reads;
use routes::ReadServerChooser;

pub use job::{Job, advance_jobs};
pub use path::Path;
pub use relay::{RelayedOutcome, relayed_outcome};
pub(crate) use routes::Quorum;
pub use routes::Routes;
pub use wire::Wire;

/// The time within which a stopping load balancer replies to all requests, before its port closes
/// the connections.
const STOP_REPLY_TIMEOUT: Duration = Duration::from_millis(600);

/// How long a progress report remains valid. A busy server reports several times within this
/// period.
const PROGRESS_REPORT_TTL: Duration = Duration::from_secs(1);

/// Routes client requests to servers. See the [module documentation](self).
pub struct Router<W> {
    links: BTreeMap<LinkId, W>,
    routes: Routes,
    /// The number of followers that were skipped because they did not forward writes to the leader.
    followers_skipped: usize,
    chooser: ReadServerChooser,
    // The jobs are boxed because the map moves its values on every reply.
    sent: InFlight<LinkId, Box<Job>>,
    /// The number of polls in `sent`. Polls do not count toward a server's load.
    sent_polls: usize,
    /// The number of jobs in `sent` that contain writes.
    sent_writes: usize,
    reads: Reads,
    parked: ParkingLot<Job>,
    /// The links that have reported progress since the last tick, with the time of the report.
    progress: BTreeMap<LinkId, Duration>,
    /// The last time at which any server reported progress or a wait for slow disks.
    progressed_at: Option<Duration>,
    /// The total size of all jobs in the router, in bytes.
    bytes: usize,
    session: Session<LinkId>,
    /// Jobs whose slice has been answered.
    ready: Vec<Job>,
    /// The deadline for replying to all requests. Set once the router is stopping.
    stop_deadline: Option<Duration>,
    /// The routing counters. [`Router::routing`] fills in the numbers of waiting jobs.
    routed: Routing,
}

impl<W: Wire> Router<W> {
    /// Creates a router with no links. Session ids are derived from `session_seed`, which must be
    /// random so that no two sessions get the same id.
    pub fn new(policy: Policy, session_seed: u64) -> Self {
        Router {
            links: BTreeMap::new(),
            routes: Routes::default(),
            followers_skipped: 0,
            chooser: ReadServerChooser::new(policy),
            sent: InFlight::new(0),
            sent_polls: 0,
            sent_writes: 0,
            reads: Reads::default(),
            parked: ParkingLot::default(),
            progress: BTreeMap::new(),
            progressed_at: None,
            bytes: 0,
            session: Session::new(session_seed),
            ready: Vec::new(),
            stop_deadline: None,
            routed: Routing::default(),
        }
    }

    /// Accepts a job whose next slice must be routed. [`Router::poll_answered`] returns the job
    /// once that slice has been answered.
    pub fn handle_job(&mut self, now: Duration, mut job: Job) {
        job.note_arrival(now);
        if self.link_for_writes().is_some() {
            job.extend_deadline_after_queueing(now);
        }
        if let Some(by) = self.stop_deadline {
            job.limit_deadline(by);
        }
        let bytes = job.bytes();
        if job.is_write() {
            self.routed.routed_writes += job.slice_length();
        } else {
            self.routed.routed_reads += job.slice_length();
            job.attempt = Attempt::with_ids(self.session.read_only_ids());
        }
        if self.bytes + bytes > MAX_ROUTED_BYTES {
            // The client may be resending writes that were already executed. `abandon` then reports
            // an unknown outcome instead of `Busy`.
            let failure = job.attempt.abandon(Refusal::Busy);
            job.fail(failure);
            return self.ready.push(job);
        }
        self.bytes += bytes;
        self.dispatch(now, job);
    }

    /// Returns a job whose slice has been answered.
    pub fn poll_answered(&mut self) -> Option<Job> {
        self.ready.pop()
    }

    /// Returns the number of jobs in flight and the number of parked jobs.
    pub fn waiting(&self) -> (usize, usize) {
        (self.sent.len(), self.parked.len())
    }

    /// Returns the routing counters, including the numbers of waiting jobs.
    pub fn routing(&self) -> Routing {
        let (sent, waiting_parked) = self.waiting();
        Routing { waiting_sent: sent - self.sent_polls, waiting_parked, ..self.routed }
    }

    /// Adds a link that was opened.
    pub fn handle_link_opened(&mut self, id: LinkId, link: W) {
        self.links.insert(id, link);
    }

    /// Removes a closed link, and treats the jobs in flight on it as unanswered.
    pub fn handle_link_closed(&mut self, now: Duration, id: LinkId) {
        self.links.remove(&id);
        self.chooser.forget(id);
        self.session.link_lost(id);
        self.routes.remove_link(id);
        self.follow_quorum(now);
        for job in self.take_sent(|over| over == id) {
            self.handle_failed_attempt(now, job, AttemptOutcome::Unanswered, None);
        }
    }

    /// Changes the routes for writes and reads.
    pub fn handle_routes(&mut self, now: Duration, routes: Routes) {
        if self.routes == routes {
            return;
        }
        self.routes = routes;
        self.follow_quorum(now);
        if let Some(over) = self.link_for_writes() {
            self.session.cancel_open_unless_sent_to(over);
            // Servers that follow the new leader reject the requests they have not executed. Other
            // servers may never reply, so take their jobs back.
            let routes = self.routes.clone();
            for job in self.take_sent(|over| !routes.contains(over)) {
                self.handle_failed_attempt(now, job, AttemptOutcome::Unanswered, None);
            }
        }
        self.open_session(now);
        self.unpark(now);
    }

    /// Returns whether any server can take requests.
    pub fn has_route(&self) -> bool {
        self.link_for_writes().is_some()
    }

    /// Returns the link to which writes are currently sent.
    fn link_for_writes(&self) -> Option<LinkId> {
        self.routes.link_for_writes(self.followers_skipped)
    }

    /// Handles the reply to frame `number`, which arrived on link `over`.
    pub fn handle_reply(&mut self, now: Duration, over: LinkId, number: u64, reply: ForwardReply) {
        // The reply to a request to open a session belongs to no job, but parked writes may be
        // waiting for it.
        if self.session.is_opening(over, number) {
            self.session.on_open_reply(now, reply.is_ok());
            // Do not retry immediately after a refusal, because that would ask the same server
            // again.
            match reply.is_ok() {
                true => self.unpark(now),
                false => self.skip_follower(over),
            }
            if let Some(why) = reply.refusal_of_all_writes() {
                for job in
                    self.parked.take_if(|job| job.is_write() && !job.attempt.may_have_executed())
                {
                    self.abandon(job, why);
                }
            }
            return;
        }
        let Some(job) = self.sent.take(over, number) else { return };
        match job.send_mode {
            SendMode::Mandated(_) => self.process_mandated_reply(now, over, number, *job, reply),
            SendMode::Normal | SendMode::Unmandated(_) => {
                self.process_reply(now, (over, number), *job, reply);
            }
        }
    }

    /// Handles the reply to a slice that was sent [directly](Wire::send_directly).
    pub fn handle_direct_reply(&mut self, over: LinkId, number: u64, answer: BatchReply) {
        let Some(mut job) = self.sent.take(over, number) else { return };
        self.release_in_flight(over, &job);
        job.complete_direct_slice(answer);
        self.conclude(*job);
    }

    /// Applies a server's reply to `job`, which has been removed from `sent`. `frame` is the link
    /// and number of the request.
    #[inline(always)]
    fn process_reply(
        &mut self,
        now: Duration,
        frame: (LinkId, u64),
        mut job: Job,
        reply: ForwardReply,
    ) {
        let (over, number) = frame;
        if !matches!(reply, ForwardReply::Receipt(_)) {
            self.release_in_flight(over, &job);
        }
        match reply {
            // A receipt is an interim reply, so the job stays in flight.
            ForwardReply::Receipt(receipt) => {
                job.pass_receipt(now, &receipt);
                job.limit_deadline(self.stop_deadline.unwrap_or(Duration::MAX));
                self.sent.insert(number, over, Box::new(job));
            }
            ForwardReply::Done(replies) => {
                job.complete_slice(replies, DeferredCount::default());
                self.conclude(job);
            }
            ForwardReply::DoneInPart(left, replies) => {
                job.complete_slice(replies, left);
                self.conclude(job);
            }
            ForwardReply::Refused(why) => {
                self.skip_follower(over);
                // The server has lost its leader or its own leadership, but the load balancer may
                // already know the new leader.
                let other = self.routes.leader.filter(|leader| *leader != over);
                self.handle_failed_attempt(now, job, why.into(), other);
            }
        }
    }

    /// Records that the server on link `over` is busy with long-running work but is making
    /// progress.
    pub fn handle_progress(&mut self, now: Duration, over: LinkId) {
        self.session.on_progress(now, over);
        self.progress.insert(over, now);
        self.progressed_at = Some(now);
    }

    /// Records that the requests at the server on link `over` are waiting for slow disks.
    pub fn handle_syncing(&mut self, now: Duration, over: LinkId) {
        self.session.on_progress(now, over);
        self.progressed_at = Some(now);
        if self.stop_deadline.is_none() {
            self.for_each_job_at(over, |job| job.note_syncing(now));
        }
    }

    /// Returns whether a server has recently reported that its replies are only delayed.
    pub(crate) fn expects_late_replies(&self, now: Duration) -> bool {
        self.progressed_at.is_some_and(|at| now < at + PROGRESS_REPORT_TTL)
    }

    /// Extends the deadlines of jobs whose servers have reported progress.
    fn renew_deadlines(&mut self) {
        while self.stop_deadline.is_none()
            && let Some((over, at)) = self.progress.pop_first()
        {
            self.for_each_job_at(over, |job| job.note_progress(at));
        }
    }

    /// Calls `renew` for each job that is waiting for the server on link `over`.
    fn for_each_job_at(&mut self, over: LinkId, renew: impl Fn(&mut Job)) {
        self.sent.sent_to(over).for_each(|job| renew(job));
        if self.link_for_writes() == Some(over) {
            self.parked.jobs_mut().for_each(renew);
        }
    }

    /// Stops sending writes to `server`, a follower that failed to forward them to the leader.
    /// Later writes go to the next follower.
    ///
    /// This does not resend anything. If no follower can reach a leader, immediate retries would
    /// cycle through all of them in a busy loop.
    fn skip_follower(&mut self, server: LinkId) {
        if self.routes.leader.is_none() && self.link_for_writes() == Some(server) {
            self.followers_skipped += 1;
        }
    }

    /// Handles overdue jobs and retries parked jobs.
    pub fn handle_tick(&mut self, now: Duration) {
        self.renew_deadlines();
        self.reads.tick();
        let overdue = self.sent.take_overdue(now);
        overdue.iter().for_each(|(over, job)| self.release_in_flight(*over, job));
        for (_, job) in overdue {
            let how = if job.awaits_outcome(now) {
                AttemptOutcome::Lost
            } else {
                AttemptOutcome::Overdue
            };
            self.handle_failed_attempt(now, *job, how, None);
        }
        self.open_session(now);
        self.unpark(now);
    }

    /// Prepares for the process to exit. Jobs that are waiting for a leader are refused, and jobs
    /// in flight get a short deadline.
    pub fn handle_stop(&mut self, now: Duration) {
        let by = now + STOP_REPLY_TIMEOUT;
        self.stop_deadline = Some(by);
        // The shortened deadline still applies if the job's link is lost and the job is parked.
        self.sent.jobs_mut().for_each(|job| job.limit_deadline(by));
        for mut job in self.parked.take_all() {
            job.limit_deadline(by);
            self.park(now, job);
        }
    }

    /// Sends a job to a suitable server, or parks it.
    fn dispatch(&mut self, now: Duration, mut job: Job) {
        job.waits_for_capacity = false;
        let is_held = self.routes.holds_clients && job.needs_current_shard();
        if is_held || !self.parked.is_empty() && job.must_not_overtake() {
            return self.park(now, job);
        }
        let reader = match job.needs_leader() {
            true => None,
            false => self.chooser.choose(&self.routes.servers),
        };
        match reader.or_else(|| self.link_for_writes()) {
            Some(over) => self.send(now, over, job),
            None => self.park(now, job),
        }
    }

    /// Sends the job's slice on link `over`. Parks or fails the job if that is not possible.
    fn send(&mut self, now: Duration, over: LinkId, mut job: Job) {
        if job.is_abandoned() {
            return self.abandon(job, Refusal::NoLeader);
        }
        if self.outlives_deadline(now, &job) {
            job.renew_deadline(now);
        }

        // Writes need ids from a session, so that servers recognize retries. Park the job if no
        // session is open yet or the session is full.
        let mut ids = job.attempt.ids();
        if job.is_write() {
            let requests = job.slice().len();
            match self.session.assign_ids(now, &mut job.attempt, requests) {
                Ok(named) => ids = named,
                Err(why) => {
                    match why {
                        AssignError::NoSession => self.open_session(now),
                        AssignError::Full => job.waits_for_capacity = true,
                    }
                    return self.park(now, job);
                }
            }
        }
        let Some(link) = self.links.get(&over) else { return self.park(now, job) };
        let number = self.sent.next_number();
        let is_alone = self.sent.len() == self.sent_polls;

        // Use the first method that applies: a direct call to a server in this process, the fast
        // path for plain reads at the leader, or an ordinary frame.
        let sent = if link.send_directly(number, ids, &job) {
            job.send_mode = SendMode::Normal;
            Ok(())
        } else if self.routes.is_quorum_leader(over) && job.is_plain_read() {
            self.reads.send(now, (over, link), number, &mut job, is_alone)
        } else {
            job.send_mode = SendMode::Normal;
            wire::send_slice(link, |out| forward::encode_requests_header(number, &ids, out), &job)
        };

        match sent {
            Ok(()) => {
                job.waits.send(&ids, now);
                self.sent_writes += usize::from(job.is_write());
                match job.is_poll() {
                    true => self.sent_polls += 1,
                    false => self.chooser.sent(over),
                }
                self.sent.insert(number, over, Box::new(job));
            }
            Err(SendError::TooLong { .. }) if !job.attempt.may_have_executed() => {
                self.abandon(job, Refusal::TooLarge);
            }
            // A full link will have capacity again shortly. A closed link will soon be reported as
            // closed, which changes the routes.
            Err(why) => {
                job.waits_for_capacity = matches!(why, SendError::Full);
                self.park(now, job);
            }
        }
    }

    /// Handles an attempt that ended without replies. `other` is a server that is likely to be a
    /// better target, so a retry goes to it immediately instead of being parked.
    fn handle_failed_attempt(
        &mut self,
        now: Duration,
        mut job: Job,
        how: AttemptOutcome,
        other: Option<LinkId>,
    ) {
        let is_write = job.is_write();
        let next = self.session.on_attempt_failed(&mut job.attempt, how, is_write);
        self.routed.repeats += u64::from(!matches!(next, NextStep::Fail(_)));
        match (next, other) {
            (NextStep::Retry | NextStep::Park, _) if job.has_lapsed(now) => self.expire(job),
            (NextStep::Retry, _) => self.dispatch(now, job),
            (NextStep::Park, Some(other)) => self.send(now, other, job),
            (NextStep::Park, None) => self.park(now, job),
            (NextStep::Fail(failure), _) => self.fail(job, failure),
        }
    }

    /// Asks the leader to open a session, unless one already exists.
    fn open_session(&mut self, now: Duration) {
        let Some(over) = self.link_for_writes() else { return };
        let Some(link) = self.links.get(&over) else { return };
        let number = self.sent.next_number();
        let Some(session) = self.session.open(now, over, number) else { return };
        if link.send(|out| forward::encode_open_session(number, session, out)).is_err() {
            self.session.link_lost(over);
        }
    }

    /// Parks a job until there is a leader with capacity for it. Fails the job if it is overdue or
    /// the queue is full.
    fn park(&mut self, now: Duration, mut job: Job) {
        job.waits.begin(Wait::Leader, now);
        if self.is_overdue(now, &job) {
            self.expire(job);
        } else if self.stop_deadline.is_some() && !job.attempt.may_have_executed() {
            self.abandon(job, Refusal::ShuttingDown);
        } else if let Err(job) = self.parked.park(job) {
            self.abandon(job, Refusal::Busy);
        }
    }

    /// Retries the parked jobs in arrival order, and fails those that are overdue.
    fn unpark(&mut self, now: Duration) {
        for job in self.parked.take_all() {
            match self.is_overdue(now, &job) {
                true => self.expire(job),
                false => self.dispatch(now, job),
            }
        }
    }

    /// Returns whether a job keeps waiting for a leader past its deadline, in order to learn the
    /// outcome of its writes.
    fn outlives_deadline(&self, now: Duration, job: &Job) -> bool {
        job.attempt.may_have_executed() && job.awaits_outcome(now) && self.stop_deadline.is_none()
    }

    fn is_overdue(&self, now: Duration, job: &Job) -> bool {
        job.is_abandoned()
            || job.has_lapsed(now)
            || (job.deadline() <= now && !self.outlives_deadline(now, job))
    }

    /// Fails a job that has timed out, with a refusal that names what it was waiting for.
    fn expire(&mut self, job: Job) {
        let why = if job.waits_for_capacity { Refusal::Busy } else { Refusal::NoLeader };
        self.abandon(job, why);
    }

    /// Fails the job's slice with the refusal `why`, or with an unknown outcome if its writes may
    /// have been executed.
    fn abandon(&mut self, job: Job, why: Refusal) {
        let failure = job.attempt.abandon(why);
        self.fail(job, failure);
    }

    fn fail(&mut self, mut job: Job, failure: Failure) {
        job.fail(failure);
        self.conclude(job);
    }

    /// Marks the job's slice as answered and queues the job for `poll_answered`.
    fn conclude(&mut self, mut job: Job) {
        job.attempt = Attempt::default();
        self.bytes -= job.bytes();
        self.ready.push(job);
    }

    /// Updates the in-flight counters for a job that is no longer waiting for a reply on link
    /// `over`.
    fn release_in_flight(&mut self, over: LinkId, job: &Job) {
        self.sent_writes -= usize::from(job.is_write());
        if let SendMode::Mandated(number) | SendMode::Unmandated(number) = job.send_mode {
            self.reads.forget(number);
        }
        match job.is_poll() {
            true => self.sent_polls -= 1,
            false => self.chooser.record_reply(over),
        }
    }

    /// Removes and returns the jobs in flight on the links that `matches` selects.
    fn take_sent(&mut self, matches: impl Fn(LinkId) -> bool) -> Vec<Job> {
        let taken = self.sent.take_if(|over, _| matches(over));
        let answered = |(over, job): (LinkId, Box<Job>)| {
            self.release_in_flight(over, &job);
            *job
        };
        taken.into_iter().map(answered).collect()
    }
}
