//! A step that needs more than passing the client's batch on: its parts, and its waits between
//! attempts. Also the step for one shard.

use std::sync::Arc;
use std::time::Duration;

use base::os::sync::locked;
use bytes::Bytes;
use cluster::forward::{Attempt, PROBE, WriteIds};
use frontend::{Batch, FinishedBatch, FinishedFuture, Wait, WaitTimes};
use model::request::poll::Poll;
use model::request::{DeferredCount, Request};
use model::response::{Refusal, Response};
use model::shards::{ShardId, shard_of_index};
use model::transaction::{Reply, Tracked};

use super::plan::{Route, Spanning, Step, plan, route};
use super::{Directory, Forwarder, Shards};

/// The delay before a step is planned again starts at the first value, and doubles up to the second.
const MIN_DELAY: Duration = Duration::from_millis(1);
const MAX_DELAY: Duration = Duration::from_millis(16);

/// A batch whose next step the forwarder carries out itself.
#[must_use]
pub struct Task {
    forwarder: Arc<Forwarder>,
    batch: Box<Batch>,
    /// The step, and the directory by which it was planned.
    planned: (Arc<Directory>, Step),
}

/// A running [`Task`].
pub(super) struct Running<'a, S> {
    pub(super) forwarder: Arc<Forwarder>,
    pub(super) shards: &'a S,
    /// The client's batch.
    pub(super) batch: Box<Batch>,
    /// The directory by which the current attempt was planned.
    pub(super) directory: Arc<Directory>,
    deadline: Duration,
    delay: Duration,
    waits: WaitTimes,
    /// The footprints of the parts of a tracked command, one after another.
    footprints: Vec<u8>,
}

/// How an attempt at a step has ended.
pub(super) enum Ending {
    /// Some requests have their replies, and the others are deferred.
    Answered,
    /// Nothing was executed, and the step must be planned again.
    GivenBack,
    /// A part was dropped. The client's batch is dropped too, which closes its connection.
    Dropped,
}

/// A shard's answer to a part with one transaction.
pub(super) enum Answer {
    Replied(Reply),
    Refused(Refusal),
    GivenBack,
}

impl Task {
    pub(super) fn new(
        forwarder: Arc<Forwarder>,
        batch: Box<Batch>,
        planned: (Arc<Directory>, Step),
    ) -> Self {
        Task { forwarder, batch, planned }
    }

    /// Carries out the step, and finishes the batch.
    pub async fn run(self, shards: &impl Shards) {
        let Task { forwarder, batch, planned: (directory, step) } = self;
        // A follow-up must not wait, because it would fall behind the state that it follows.
        if batch.follows.is_some() {
            return batch.defer_all();
        }
        let deadline = shards.now() + batch.time_left().max(batch.min_time_limit());
        let (delay, waits, footprints) = (MIN_DELAY, WaitTimes::default(), Vec::new());
        let mut task =
            Running { forwarder, shards, batch, directory, deadline, delay, waits, footprints };
        let mut planned = Some(step);
        loop {
            match task.attempt(planned.take()).await {
                Ending::Answered => break,
                Ending::Dropped => return,
                Ending::GivenBack if task.wait(false).await => {}
                Ending::GivenBack => {
                    let failure = Attempt::with_ids(task.batch.ids).abandon(Refusal::NoLeader);
                    task.batch.fail(0..task.batch.requests.len(), failure);
                    break;
                }
            }
        }
        task.batch.finish_with_waits(task.waits);
    }
}

impl<S: Shards> Running<'_, S> {
    /// Makes one attempt at the step. `planned` is the result of [`plan`] for the current directory
    /// and requests, if that is already known.
    async fn attempt(&mut self, mut planned: Option<Step>) -> Ending {
        self.footprints.clear();
        match self.batch.requests.iter().position(|request| self.may_have_run_in_parts(request)) {
            Some(0) => return self.refuse(Refusal::SessionOver),
            Some(position) => {
                self.keep_first(position);
                planned = None;
            }
            None => {}
        }
        let step = planned.unwrap_or_else(|| plan(&self.directory, &self.batch.requests));
        let (end, owner) = match step {
            Step::Wait => return Ending::GivenBack,
            Step::Several(spanning) => return self.span(spanning).await,
            Step::One { shard, end, .. } => (end, Some(shard)),
            Step::Parallel { end } => (end, None),
        };
        if self.batch.ids.session != 0 && !matches!(step, Step::One { version: 0, .. }) {
            match self.probe(end, owner).await {
                None => {}
                Some(finished) if end == 1 => return self.relay(finished, end),
                // Find out which of the writes a former owner has applied.
                Some(_) => {
                    self.keep_first(1);
                    return Ending::GivenBack;
                }
            }
        }
        match step {
            Step::One { shard, version, end } => self.send_to_one(shard, version, end).await,
            _ => self.send_in_parallel(end).await,
        }
    }

    /// Returns whether `request` is a write that its client is retrying, and that an earlier attempt
    /// may have divided among shards. Such parts do not have the client's ids, so no shard can tell
    /// whether the write has taken effect.
    fn may_have_run_in_parts(&self, request: &Request) -> bool {
        use Spanning::{AllShards, Database, Everything, Keys};
        self.batch.ids.is_retry
            && request.is_write()
            && match route(&self.directory, request) {
                Route::Several(Keys | Database | Everything | AllShards) => true,
                Route::HashSlots(_) => {
                    !self.forwarder.former_owners(self.shards.now(), &self.directory).is_empty()
                }
                _ => false,
            }
    }

    async fn span(&mut self, spanning: Spanning) -> Ending {
        match spanning {
            Spanning::Keys if self.batch.requests[0].transaction().is_some() => self.split().await,
            Spanning::Keys => self.split_get().await,
            Spanning::Database | Spanning::Everything => self.cover(spanning).await,
            Spanning::AllShards => self.broadcast().await,
            Spanning::Listing => self.list().await,
            Spanning::Info => self.info().await,
            Spanning::Session => self.open_session().await,
            Spanning::Settlements => self.settle().await,
        }
    }

    /// Asks the former owners of slots whether they have applied any of the first `end` writes, which
    /// have ids from their client. Another load balancer may have sent the same writes there. Returns
    /// the part that a shard has answered instead of giving it back.
    async fn probe(&self, end: usize, owner: Option<ShardId>) -> Option<FinishedBatch> {
        let ids = WriteIds { is_retry: true, ..self.batch.ids };
        let mut probes = Vec::new();
        for id in self.forwarder.former_owners(self.shards.now(), &self.directory) {
            let shard = self.directory.shard(id);
            // Only a much delayed first attempt can follow its own retry, so such an attempt does
            // not wait for a shard that is down.
            if Some(id) != owner
                && (self.batch.ids.is_retry || shard.is_some_and(|it| it.is_serving))
            {
                let version = shard.map_or(0, |it| it.version + u64::from(it.is_superseded));
                let requests = self.batch.requests[..end].to_vec();
                probes.push(self.send_with_ids(id, PROBE | version, requests, ids));
            }
        }
        all(probes).await.into_iter().find(|finished| !finished.is_given_back())
    }

    async fn send_to_one(&mut self, shard: ShardId, version: u64, end: usize) -> Ending {
        let mut requests = self.batch.requests[..end].to_vec();
        if let [Request::Transaction(pop)] = &requests[..]
            && pop.delivery_tag != 0
        {
            locked(&self.forwarder.pops).insert(pop.delivery_tag, shard);
        }
        // A ticket of another shard has no place in this shard's queues.
        if let [Request::Poll(poll)] = &mut requests[..]
            && let Poll::Keys(poll) = &mut **poll
            && poll.ticket.is_some_and(|it| shard_of_index(it.number) != shard)
            && !poll.args.is_empty()
        {
            (poll.ticket, poll.hold) = (None, std::mem::take(&mut poll.wait));
        }
        let finished = self.send_with_ids(shard, version, requests, self.batch.ids).await;
        // The poll may have got a receipt, with its place in the queue and the IDs that `$` meant.
        if let ([poll @ Request::Poll(_)], 1) = (&finished.rest.requests[..], end) {
            self.batch.requests[0] = poll.clone();
        }
        self.relay(finished, end)
    }

    /// Passes on the replies of a part that consists of the first `end` requests.
    pub(super) fn relay(&mut self, finished: FinishedBatch, end: usize) -> Ending {
        if !finished.complete {
            return Ending::Dropped;
        } else if finished.is_given_back() {
            return Ending::GivenBack;
        }
        let mut left = finished.left();
        left.requests += self.batch.requests.len() - end;
        self.waits = finished.waits;
        self.batch.relay_direct(finished.out);
        if left.requests > 0 {
            self.batch.defer(left);
        }
        Ending::Answered
    }

    /// Sends a part to `shard`, whose layout must have this `version` unless that is 0.
    pub(super) fn send(&self, shard: ShardId, version: u64, request: Request) -> FinishedFuture {
        self.send_with_ids(shard, version, vec![request], WriteIds::default())
    }

    pub(super) fn send_with_ids(
        &self,
        shard: ShardId,
        version: u64,
        requests: Vec<Request>,
        ids: WriteIds,
    ) -> FinishedFuture {
        let bytes = requests.iter().map(size_of_request).sum::<usize>().min(self.batch.bytes);
        let (mut part, finished) = self.batch.part(requests, bytes);
        (part.layout_version, part.ids) = (version, ids);
        if part.requests.iter().all(|request| matches!(request, Request::Replied(_))) {
            part.protocol = self.batch.protocol;
        }
        self.shards.send(shard, part);
        finished
    }

    /// Interprets a part with one transaction whose reply is packed.
    pub(super) fn answer_of(&mut self, finished: FinishedBatch) -> Answer {
        if !finished.complete {
            return Answer::Refused(Refusal::OutcomeUnknown);
        } else if finished.is_given_back() {
            return Answer::GivenBack;
        }
        let sent = finished.requests.first().and_then(Request::transaction);
        let is_tracked = sent.is_some_and(|it| it.tracked() != Tracked::Nothing);
        match finished.result_of_transaction().map(Reply::unpacked) {
            Ok(Reply::Array(mut parts)) if is_tracked && parts.len() == 2 => {
                if let Reply::Bulk(footprint) = &parts[0] {
                    self.footprints.extend_from_slice(footprint);
                }
                Answer::Replied(parts.swap_remove(1).unpacked())
            }
            Ok(reply) => Answer::Replied(reply),
            Err(why) => Answer::Refused(why),
        }
    }

    /// Answers the first request, a transaction with one command, with that command's `reply`.
    pub(super) fn reply(&mut self, reply: Reply) -> Ending {
        let transaction = self.batch.requests[0].transaction();
        let mut reply = transaction.map_or(Reply::Nil, |it| it.reply_for_lone_command(reply));
        if !self.footprints.is_empty() && !reply.is_error() {
            let footprints = Bytes::from(std::mem::take(&mut self.footprints));
            reply = Reply::Array(vec![Reply::Bulk(footprints), reply]);
        }
        self.keep_first(1);
        self.batch.responder(0).send(Response::Replied(&reply));
        Ending::Answered
    }

    /// Refuses the first request.
    pub(super) fn refuse(&mut self, why: Refusal) -> Ending {
        self.keep_first(1);
        self.batch.responder(0).send(Response::Refused(why));
        Ending::Answered
    }

    /// Answers a write whose part for `shard` has failed, after other parts may have taken effect.
    pub(super) fn fail_in_part(&mut self, shard: ShardId, failure: Answer) -> Ending {
        let error = match failure {
            _ if self.batch.requests[0].transaction().is_none() => {
                return self.refuse(Refusal::OutcomeUnknown);
            }
            Answer::Replied(reply) => reply,
            Answer::Refused(why) => protocol::resp::encode::refusal(why),
            Answer::GivenBack => protocol::resp::encode::refusal(Refusal::NoLeader),
        };
        let why = if let Reply::Error(text) = &error { &text[..] } else { b"" };
        self.reply(Reply::error(format!(
            "ERR the command has failed on shard {shard}, and may have taken effect on other \
             shards: {}",
            String::from_utf8_lossy(why)
        )))
    }

    /// Defers all requests after the first `count`.
    pub(super) fn keep_first(&mut self, count: usize) {
        if let requests @ 1.. = self.batch.requests.len() - count {
            self.batch.defer(DeferredCount { requests, keys: 0 });
        }
    }

    /// Waits before the next attempt, and reads the directory again. Returns `false` instead if the
    /// client does not wait any longer. Once a step `has_effects`, its connection cannot repeat it,
    /// so the task waits through an outage in the connection's place.
    pub(super) async fn wait(&mut self, has_effects: bool) -> bool {
        let now = self.shards.now();
        let overtime = self.batch.overtime().filter(|_| has_effects).unwrap_or_default();
        if now >= self.deadline + overtime || self.batch.is_abandoned() {
            return false;
        }
        self.waits.begin(Wait::Leader, now);
        self.shards.sleep(self.delay).await;
        self.delay = (2 * self.delay).min(MAX_DELAY);
        self.forwarder.directory().map(|directory| self.directory = directory).is_some()
    }
}

/// Waits for all parts, which are already in flight.
pub(super) async fn all(parts: Vec<FinishedFuture>) -> Vec<FinishedBatch> {
    let mut finished = Vec::with_capacity(parts.len());
    for part in parts {
        finished.push(part.await);
    }
    finished
}

/// Returns the approximate memory of a request, for the routers' limits.
fn size_of_request(request: &Request) -> usize {
    match request {
        Request::Transaction(transaction) => transaction.body().len(),
        Request::Write { operation, .. } => operation.encoded_bytes(),
        Request::Poll(poll) => poll.bytes(),
        Request::Replied(reply) => reply.len(),
        Request::Get { .. } | Request::MetaGet { .. } | Request::List(_) => {
            request.keys_to_read().map(<[u8]>::len).sum()
        }
        Request::Version
        | Request::Stats { .. }
        | Request::Verbosity { .. }
        | Request::Discover { .. }
        | Request::Quit
        | Request::Answered { .. } => 0,
    }
}
