//! Tracks a client's batch of requests as it passes through the load balancer.
//!
//! The client port wraps each batch in a [`Job`] and hands it to the [`Router`](super::Router) once
//! per *slice*, a run of consecutive requests that go to one server in one frame. A job that cannot
//! be sent yet is *parked* in the router's queue. A *poll* is a request that the server holds until
//! it has a result, on behalf of a blocked client, for example.

use std::time::Duration;

use cluster::forward::BatchReply;
use cluster::forward::{Attempt, Failure, PendingBatch, WriteIds};
use frontend::{Batch, Responder, WaitTimes};
use model::limits::MAX_FAILOVER_TIME;
use model::request::poll::{KeysReply, Poll, WaiterStage};
use model::request::{DeferredCount, Request, RequestKind};
use model::response::Response;
use protocol::Relayed;

/// A batch and its progress. The batch is processed in slices, which alternate between requests
/// that the load balancer answers itself and requests that are routed to a server.
#[derive(Debug)]
pub struct Job {
    batch: Box<Batch>,
    /// The index of the first unanswered request.
    cursor: usize,
    /// The end of the routed slice, which starts at the cursor.
    end: usize,
    /// Whether the slice contains writes.
    is_write: bool,
    deadline: Duration,
    /// The time until which the client is willing to wait out an outage.
    paused_until: Duration,
    /// The time after which a blocked client's request stops waiting for a leader. See
    /// [`Batch::leader_wait_deadline`].
    lapses_at: Duration,
    /// The ids of the slice's requests, and whether the slice has been sent before.
    pub(super) attempt: Attempt,
    /// What the batch has waited for, for the slow request log.
    pub(super) waits: WaitTimes,
    /// Whether the job was parked because its server had no capacity, rather than because no server
    /// was available.
    pub(super) waits_for_capacity: bool,
    /// How the slice was last sent.
    pub(super) send_mode: SendMode,
}

/// How a slice was sent. For plain reads sent to the leader, the variant holds the frame number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SendMode {
    /// As an ordinary slice, which the server handles without help from the load balancer.
    Normal,
    /// The reads were sent under a mandate: the load balancer must have a majority confirm that the
    /// leader still leads before it accepts the reply.
    Mandated(u64),
    /// These reads need no confirmation by the load balancer, or have already been confirmed.
    Unmandated(u64),
}

impl PendingBatch for Job {
    fn deadline(&self) -> Duration {
        self.deadline
    }

    fn bytes(&self) -> usize {
        self.batch.bytes
    }
}

/// Advances `next` as far as possible, followed by all other jobs that have become ready in the
/// meantime.
///
/// `own` answers the requests that only a load balancer can answer. `exchange` hands the router a
/// job whose next slice must be routed, if there is one, and returns a job whose slice has been
/// answered. The router is used only inside `exchange`, so it needs to be locked only there.
pub fn advance_jobs(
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

/// Returns whether the request must be answered by a server.
fn is_routed(request: &Request) -> bool {
    match request.kind() {
        RequestKind::Read | RequestKind::Write => true,
        RequestKind::Cluster | RequestKind::Local => false,
    }
}

/// Returns whether only the load balancer can answer the request.
fn is_answered_by_lb(request: &Request) -> bool {
    match request.kind() {
        RequestKind::Cluster => true,
        RequestKind::Read | RequestKind::Write | RequestKind::Local => false,
    }
}

impl Job {
    /// Creates a job for a batch that has just arrived, to be answered by `deadline`.
    pub fn new(batch: Box<Batch>, deadline: Duration) -> Self {
        let (attempt, waits, waits_for_capacity) = Default::default();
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
            waits_for_capacity,
            send_mode: SendMode::Normal,
        }
    }

    /// Answers the requests that precede the next routed slice, and selects that slice. `own`
    /// answers the requests that only a load balancer can answer. Returns `false` if the batch is
    /// complete.
    fn next_slice(&mut self, mut own: impl FnMut(&mut Responder<'_>)) -> bool {
        while let Some(request) = self.batch.requests.get(self.cursor)
            && !is_routed(request)
        {
            let to = &mut self.batch.responder(self.cursor);
            if is_answered_by_lb(to.request) {
                own(to);
            } else {
                to.send(Response::Done);
            }
            self.cursor += 1;
        }
        let rest = &self.batch.requests[self.cursor..];
        let slice = &rest[..rest.iter().position(is_answered_by_lb).unwrap_or(rest.len())];
        // End the slice at its last routed request. The load balancer answers the requests after
        // it.
        self.end = self.cursor + slice.iter().rposition(is_routed).map_or(0, |last| last + 1);
        self.is_write = slice.iter().any(Request::is_write);
        // The session is 0 unless the client has assigned its own write ids.
        let first_sequence = self.batch.ids.first_sequence + self.cursor as u64;
        self.attempt = Attempt::with_ids(WriteIds { first_sequence, ..self.batch.ids });
        self.end > self.cursor
    }

    /// Sends the replies to the client.
    fn finish(self) {
        self.batch.finish_with_waits(self.waits);
    }

    /// Returns the requests of the routed slice.
    pub fn slice(&self) -> &[Request] {
        &self.batch.requests[self.cursor..self.end]
    }

    /// See [`Batch::layout_version`].
    pub fn layout_version(&self) -> u64 {
        self.batch.layout_version
    }

    pub(super) fn slice_length(&self) -> u64 {
        (self.end - self.cursor) as u64
    }

    /// Returns whether the slice is a poll, which the server deliberately holds until it has a
    /// result.
    pub(super) fn is_poll(&self) -> bool {
        self.poll().is_some()
    }

    /// Returns whether the slice only reads, so that its replies can safely be discarded. Polls,
    /// listings and commands such as `SAVE` or `SCRIPT KILL` do not qualify.
    pub(super) fn is_plain_read(&self) -> bool {
        let is_plain = |request: &Request| match request.transaction() {
            Some(it) => !(it.is_standalone() || it.lists_keys() || it.needs_leader()),
            None => !matches!(request, Request::List(_) | Request::Poll(_)),
        };
        !self.is_write && self.slice().iter().all(is_plain)
    }

    /// Returns whether the slice must not overtake parked jobs.
    ///
    /// This applies to the poll that removes a blocked client from the leader's queue of waiters.
    /// The same client's pop may still be parked. If the poll arrived first, the leader would offer
    /// the element to the next waiter before the pop could take it.
    pub(super) fn must_not_overtake(&self) -> bool {
        self.poll().and_then(Poll::waiter_stage) == Some(WaiterStage::Leaves)
    }

    /// See [`Request::needs_current_shard`].
    pub(super) fn needs_current_shard(&self) -> bool {
        self.slice().iter().any(Request::needs_current_shard)
    }

    /// Returns whether only the leader can answer the slice.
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

    /// Returns whether to keep waiting for the outcome of the job's writes after its deadline.
    pub(super) fn awaits_outcome(&self, now: Duration) -> bool {
        self.needs_outcome() || (now < self.paused_until && self.is_write && !self.is_abandoned())
    }

    pub(super) fn is_write(&self) -> bool {
        self.is_write
    }

    /// Called when the job is handed to the router.
    pub(super) fn note_arrival(&mut self, now: Duration) {
        self.lapses_at = self.batch.leader_wait_deadline(now);
    }

    /// Returns whether this is a blocked client's request that may not wait any longer for a
    /// leader.
    pub(super) fn has_lapsed(&self, now: Duration) -> bool {
        now >= self.lapses_at && !self.waits_for_capacity
    }

    /// Records that the job's server reported progress at `at`, which shows that there was no
    /// outage until then.
    pub(super) fn note_progress(&mut self, at: Duration) {
        self.renew_deadline(at);
        self.lapses_at = self.lapses_at.max(at + MAX_FAILOVER_TIME);
    }

    /// Records that the job's server reported that the leader is waiting for slow disks.
    pub(super) fn note_syncing(&mut self, at: Duration) {
        if self.batch.waits_for_disk {
            self.note_progress(at);
        }
    }

    /// Extends the deadline of a batch that was queued behind others for a long time.
    pub(super) fn extend_deadline_after_queueing(&mut self, now: Duration) {
        self.deadline = self.deadline.max(now + self.batch.min_time_limit());
    }

    /// Restarts the batch's full time limit from the moment its server last made progress.
    pub(super) fn renew_deadline(&mut self, progressed_at: Duration) {
        self.deadline = self.deadline.max(progressed_at + self.batch.time_limit());
    }

    /// Moves the job's deadline to `deadline` if that is earlier.
    pub(super) fn limit_deadline(&mut self, deadline: Duration) {
        self.deadline = self.deadline.min(deadline);
    }

    /// Completes the slice with a server's replies. If the server deferred some requests, those and
    /// all later requests of the batch are deferred.
    pub(super) fn complete_slice(&mut self, replies: Relayed, left: DeferredCount) {
        self.batch.relay(replies);
        self.end_slice(left);
    }

    /// Completes the slice with the replies of a server in this process. Deferred requests are
    /// handled as in `complete_slice`.
    pub(super) fn complete_direct_slice(&mut self, answer: BatchReply) {
        self.batch.relay_direct(answer.replies);
        self.end_slice(answer.left);
    }

    /// Moves the cursor past the slice. `left` describes the requests at the end of the slice that
    /// the server deferred instead of executing.
    #[inline]
    fn end_slice(&mut self, left: DeferredCount) {
        if left.requests > 0 {
            let after_slice = self.batch.requests.len() - self.end;
            self.batch.defer(DeferredCount { requests: left.requests + after_slice, ..left });
            self.end = self.batch.requests.len();
        }
        self.cursor = self.end;
    }

    /// See [`Batch::pass_receipt`].
    pub(super) fn pass_receipt(&mut self, now: Duration, receipt: &KeysReply) {
        self.batch.pass_receipt(receipt);
        self.deadline = now + self.batch.time_left();
    }

    /// Answers the slice with an error.
    pub(super) fn fail(&mut self, failure: Failure) {
        self.batch.fail(self.cursor..self.end, failure);
        self.cursor = self.end;
    }
}
