//! A client's batch of requests on its way through the load balancer.

use std::time::Duration;

use cluster::forward::BatchAnswer;
use cluster::forward::{Attempt, Failure, Pending, WriteIds};
use frontend::{Batch, Responder, Waits};
use model::limits::LONGEST_FAILOVER;
use model::request::poll::{KeysAnswer, Poll, WaiterStage};
use model::request::{Kind, Left, Request};
use model::response::Response;
use protocol::Relayed;

/// A batch with its progress. It is answered in slices: first what the load balancer answers
/// itself, then a slice that a server answers, and so on.
#[derive(Debug)]
pub struct Job {
    batch: Batch,
    /// The index of the first unanswered request.
    cursor: usize,
    /// The end of the routed slice, which starts at the cursor.
    end: usize,
    /// Whether the slice contains writes.
    is_write: bool,
    deadline: Duration,
    /// Until then its client waits through an outage.
    paused_until: Duration,
    /// See [`Batch::lapses_at`].
    lapses_at: Duration,
    /// The ids of the slice's requests, and whether they were sent before.
    pub(super) attempt: Attempt,
    /// What the batch waits for, for the log of slow requests.
    pub(super) waits: Waits,
    /// Whether there was a server for it when it was parked, but no room.
    pub(super) lacks_room: bool,
    /// How its slice was last sent.
    pub(super) way: Way,
}

/// How a slice was sent. Plain reads for the leader keep the number of their frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Way {
    Usual,
    /// The load balancer confirms the leader for these reads.
    Mandated(u64),
    /// These reads need no confirmation by the load balancer, or no further one.
    Unmandated(u64),
}

impl Pending for Job {
    fn deadline(&self) -> Duration {
        self.deadline
    }

    fn bytes(&self) -> usize {
        self.batch.bytes
    }
}

/// Continues `next` until it is answered, then all other jobs that have become ready meanwhile.
///
/// `own` answers requests that only a load balancer can answer. `exchange` gives the router a job
/// whose next slice must be routed, if there is one, and takes a job whose slice has been answered.
/// The router is used only within `exchange`, so it needs to be locked only there.
pub fn proceed(
    mut next: Option<Job>,
    mut own: impl FnMut(&mut Responder<'_>),
    mut exchange: impl FnMut(Option<Job>) -> Option<Job>,
) {
    while let Some(mut job) = next {
        if job.next_slice(&mut own) {
            next = exchange(Some(job));
        } else {
            job.finish();
            next = exchange(None);
        }
    }
}

/// Whether a server has to answer the request.
fn is_routed(request: &Request) -> bool {
    match request.kind() {
        Kind::Read | Kind::Write => true,
        Kind::Cluster | Kind::Local => false,
    }
}

/// Whether only the load balancer itself can answer the request.
fn is_own(request: &Request) -> bool {
    match request.kind() {
        Kind::Cluster => true,
        Kind::Read | Kind::Write | Kind::Local => false,
    }
}

impl Job {
    /// Creates a job for a batch that has just arrived, to be answered by `deadline`.
    pub fn new(batch: Batch, deadline: Duration) -> Self {
        let (attempt, waits, lacks_room) = Default::default();
        let paused_until = batch.overtime().map_or(Duration::ZERO, |more| deadline + more);
        Job {
            batch,
            cursor: 0,
            end: 0,
            is_write: false,
            deadline,
            paused_until,
            lapses_at: Duration::MAX,
            attempt,
            waits,
            lacks_room,
            way: Way::Usual,
        }
    }

    /// Answers the requests before the next slice that needs a server. `own` answers those that
    /// only a load balancer can answer. Returns false if the whole batch is answered.
    fn next_slice(&mut self, mut own: impl FnMut(&mut Responder<'_>)) -> bool {
        while let Some(request) = self.batch.requests.get(self.cursor)
            && !is_routed(request)
        {
            let to = &mut self.batch.responder(self.cursor);
            if is_own(to.request) {
                own(to);
            } else {
                to.send(Response::Done);
            }
            self.cursor += 1;
        }
        let rest = &self.batch.requests[self.cursor..];
        let slice = &rest[..rest.iter().position(is_own).unwrap_or(rest.len())];
        // The slice ends with its last routed request. The load balancer answers the ones after it.
        self.end = self.cursor + slice.iter().rposition(is_routed).map_or(0, |last| last + 1);
        self.is_write = slice.iter().any(Request::is_write);
        // The session is 0 unless the client has named its writes itself.
        let first_sequence = self.batch.ids.first_sequence + self.cursor as u64;
        self.attempt = Attempt::named(WriteIds { first_sequence, ..self.batch.ids });
        self.end > self.cursor
    }

    /// Sends the answers to the client.
    fn finish(self) {
        self.batch.finish_after(self.waits);
    }

    /// The requests of the routed slice.
    pub(super) fn slice(&self) -> &[Request] {
        &self.batch.requests[self.cursor..self.end]
    }

    pub(super) fn slice_length(&self) -> u64 {
        (self.end - self.cursor) as u64
    }

    /// Whether a server of this version would take the slice for a malformed one.
    pub(super) fn exceeds(&self, version: u32) -> bool {
        self.slice().iter().any(|it| it.least_version() > version)
    }

    /// Whether the slice is a poll, which waits at its server on purpose.
    pub(super) fn is_poll(&self) -> bool {
        self.poll().is_some()
    }

    /// Whether the slice only reads, and its replies can be dropped without harm. Polls, listings and
    /// commands such as `SAVE` or `SCRIPT KILL` do more.
    pub(super) fn is_plain_read(&self) -> bool {
        let is_plain = |request: &Request| match request.transaction() {
            Some(it) => !(it.is_standalone() || it.lists_keys() || it.needs_leader()),
            None => !matches!(request, Request::List(_) | Request::Poll(_)),
        };
        !self.is_write && self.slice().iter().all(is_plain)
    }

    /// Whether the slice must stay behind the jobs that are parked.
    pub(super) fn keeps_its_place(&self) -> bool {
        self.poll().and_then(Poll::waiter_stage) == Some(WaiterStage::Leaves)
    }

    /// Whether only the leader can answer the slice.
    pub(super) fn needs_leader(&self) -> bool {
        self.is_write || self.poll().is_some_and(Poll::needs_leader)
    }

    fn poll(&self) -> Option<&Poll> {
        if let [only] = self.slice() { only.poll() } else { None }
    }

    /// See [`Batch::is_abandoned`].
    pub(super) fn is_abandoned(&self) -> bool {
        self.batch.is_abandoned()
    }

    /// See [`Batch::needs_outcome`].
    pub(super) fn needs_outcome(&self) -> bool {
        self.batch.needs_outcome()
    }

    /// Whether the outcome of its writes is worth waiting for after its deadline.
    pub(super) fn awaits_outcome(&self, now: Duration) -> bool {
        self.needs_outcome() || (now < self.paused_until && self.is_write && !self.is_abandoned())
    }

    pub(super) fn is_write(&self) -> bool {
        self.is_write
    }

    /// The router gets the job.
    pub(super) fn arrive(&mut self, now: Duration) {
        self.lapses_at = self.batch.lapses_at(now);
    }

    /// Whether it is the request of a waiter that must wait for no leader any more.
    pub(super) fn has_lapsed(&self, now: Duration) -> bool {
        now >= self.lapses_at && !self.lacks_room
    }

    /// Its server has reported progress, so there was no outage until then.
    pub(super) fn note_progress(&mut self, at: Duration) {
        self.renew(at);
        self.lapses_at = self.lapses_at.max(at + LONGEST_FAILOVER);
    }

    /// Its server has reported that the leader waits for slow disks.
    pub(super) fn note_syncing(&mut self, at: Duration) {
        if self.batch.waits_for_disk {
            self.note_progress(at);
        }
    }

    /// Extends the deadline of a batch that has waited long behind others.
    pub(super) fn allow_late_chance(&mut self, now: Duration) {
        self.deadline = self.deadline.max(now + self.batch.late_chance());
    }

    /// Gives the batch its whole time again, from the last progress of its server on.
    pub(super) fn renew(&mut self, progressed_at: Duration) {
        self.deadline = self.deadline.max(progressed_at + self.batch.time_limit());
    }

    pub(super) fn hurry(&mut self, deadline: Duration) {
        self.deadline = self.deadline.min(deadline);
    }

    /// Completes the slice with a server's answer. If that leaves requests for later, so does the
    /// batch, with everything behind them.
    pub(super) fn done(&mut self, replies: Relayed, left: Left) {
        self.batch.relay(replies);
        self.end_slice(left);
    }

    /// The same with the answer of a server in this process.
    pub(super) fn done_directly(&mut self, answer: BatchAnswer) {
        self.batch.relay_direct(answer.replies);
        self.end_slice(answer.left);
    }

    #[inline]
    fn end_slice(&mut self, left: Left) {
        if left.requests > 0 {
            let behind = self.batch.requests.len() - self.end;
            self.batch.leave(Left { requests: left.requests + behind, ..left });
            self.end = self.batch.requests.len();
        }
        self.cursor = self.end;
    }

    /// See [`Batch::pass_receipt`].
    pub(super) fn pass_receipt(&mut self, now: Duration, receipt: &KeysAnswer) {
        self.batch.pass_receipt(receipt);
        self.deadline = now + self.batch.time_left();
    }

    /// Answers the slice with an error.
    pub(super) fn fail(&mut self, failure: Failure) {
        self.batch.fail(self.cursor..self.end, failure);
        self.cursor = self.end;
    }
}
