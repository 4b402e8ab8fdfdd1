//! The logic shared by the Redis and memcached handlers: decoding a batch, sending it to the
//! service, and receiving it back. The service may answer a batch in several parts.
//!
//! The [service](crate::batch::Service) is the part of the node that executes or forwards batches.
//! A batch's [*origin*](BatchOrigin) is the callback to which the service returns it with its
//! replies.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use model::commands::CHANGE_SETTINGS;
use model::request::Request;
use model::response::Refusal;
use model::transaction::{Scope, Transaction};
use protocol::{Decoder, Notice, Replies};

use super::batcher::{Batcher, needs_data};
use super::limits::{Limited, Limiter, has_irreversible_pop};
use super::resumed::SavedConnection;
use crate::access::Gate;
use crate::batch::{Batch, BatchOrigin, DeferredRequests};
use crate::config::{INITIAL_BYTES, SMALL_BUFFER_BYTES, TYPICAL_REPLY_BYTES};
use crate::connection::{Connection, Ending, Limit, Step};
use crate::polls::watch;

/// Above this request size, one decoding step can take many milliseconds.
const LONG_DECODING_BYTES: usize = 2 * 1024 * 1024;

/// What the origin of a batch has already done with its replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delivery {
    /// All replies were written to the socket, which is allowed only if none is a refusal.
    Written,
    /// The connection must write some or all of the replies.
    Pending,
    /// The replies include a refusal, so they and their requests were left untouched.
    HasRefusals,
}

/// The state of the current batch.
#[derive(Default)]
pub(super) struct Exchange {
    /// Whether the service currently has the batch.
    pub(super) is_in_flight: bool,
    /// Whether the service also has later batches of this connection.
    pub(super) has_follow_ups: bool,
    /// Whether the batch starts with the second half of a split request.
    pub(super) is_second_half: bool,
    /// Whether the batch consists of requests that the service left over from an earlier one.
    pub(super) is_rest: bool,
    /// Whether the last request has no reply, so that a failure may go unnoticed.
    is_silent: bool,
    /// The number of requests answered by earlier parts of the batch.
    pub(super) earlier: usize,
    /// The number of requests in this part.
    pub(super) count: usize,
    /// When the batch was passed to the service.
    pub(super) began: Duration,
    /// The total size of the values that the keystore had replaced when the batch was passed to the
    /// service. It is used to estimate the memory that the replies keep alive.
    replaced: u64,
}

/// A handler's exceptions to the normal flow control.
#[derive(Clone, Copy)]
pub(super) struct Flow {
    /// Keep reading while requests are waiting, to detect a disconnect.
    pub(super) keeps_reading: bool,
    /// Keep running requests even though their replies cannot be written yet.
    pub(super) keeps_running: bool,
    /// Read while a batch is in flight, to build a follow-up batch.
    pub(super) follows_up: bool,
}

/// The protocol-independent part of a handler: its connection, its next batch, and the batch in
/// flight.
pub(super) struct Core<D> {
    pub(super) connection: Connection,
    pub(super) batcher: Batcher<D>,
    pub(super) exchange: Exchange,
    /// Whether the cluster has confirmed that this node's settings, including its users, are
    /// current.
    pub(super) is_confirmed: bool,
    /// Whether `CLIENT PAUSE` is holding the next batch.
    pub(super) is_held: bool,
    /// The number of the port's newest pending subscription when the batch was decoded, or 0 once
    /// the batch no longer needs to wait for it.
    pub(super) behind_subscription: u64,
    /// Set once the connection is moving to the next process. Holds the saved state and the command
    /// that the client was blocked in.
    pub(super) moved: Option<Box<(SavedConnection, BytesMut)>>,
    limiter: Limiter,
    /// The number of the newest audit that has seen the watch or blocking command in progress.
    audited: u64,
}

impl<D: Decoder> Core<D> {
    pub(super) fn new(connection: Connection, gate: Gate) -> Self {
        let batcher = Batcher::new(connection.client, gate, &connection.config);
        let mut core = Core {
            connection,
            batcher,
            exchange: Exchange::default(),
            is_confirmed: false,
            is_held: false,
            behind_subscription: 0,
            moved: None,
            limiter: Limiter::default(),
            audited: 0,
        };
        core.update_trust();
        core
    }

    /// Updates the connection's record of whether its client is logged in.
    #[inline]
    pub(super) fn update_trust(&mut self) {
        self.connection.is_trusted = !self.batcher.decoder.awaits_login();
    }

    /// Returns whether the port has new access rules, which must be applied before anything else.
    #[inline]
    pub(super) fn has_new_rules(&mut self) -> bool {
        // Read the confirmation first. Settings are applied before they are marked as confirmed, so
        // this order cannot miss their rules.
        self.is_confirmed = self.connection.config.access.is_confirmed();
        self.batcher.gate.is_outdated()
    }

    /// Returns whether the port is stopping and the client's pipeline is either fully answered or
    /// out of time.
    #[inline]
    pub(super) fn must_stop(&mut self, now: Duration) -> bool {
        self.connection
            .stops_at
            .is_some_and(|at| !self.has_more() || self.connection.is_due(now, at))
    }

    /// Returns whether the requests in the input have reached their deadline.
    pub(super) fn is_overdue(&mut self, now: Duration) -> bool {
        self.connection.is_due(now, self.connection.read_at + self.connection.config.answer_within)
    }

    /// Moves the next chunk of the backlog to the decoder if the decoder needs more input.
    #[inline]
    pub(super) fn refill(&mut self, now: Duration) {
        if self.connection.inbox.is_exhausted {
            self.connection.inbox.refill();
            self.connection.read_at = now;
        }
    }

    /// Returns whether decoding is slow enough to need a [step](Step::Decode) of its own.
    #[inline]
    pub(super) fn is_long_to_decode(&self) -> bool {
        self.undecoded_bytes() > LONG_DECODING_BYTES
    }

    #[inline]
    pub(super) fn decode(&mut self) {
        let Connection { inbox, config, .. } = &mut self.connection;
        self.batcher.decode(inbox, config);
        self.behind_subscription = config.pending_subscriptions.newest();
        self.update_trust();
    }

    /// Returns whether the batch must wait for the cluster's settings.
    #[inline]
    pub(super) fn awaits_settings(&mut self, now: Duration) -> bool {
        !self.is_confirmed && self.batcher.requests.iter().any(needs_data) && !self.is_overdue(now)
    }

    /// Returns whether decoding must wait because the access rules may be outdated.
    #[inline]
    pub(super) fn awaits_rules(&mut self, now: Duration) -> bool {
        let has_rules = |scope: &Scope| scope.rules.is_some() && !scope.has_all_permissions();
        let is_behind = || self.connection.config.access.is_behind();
        !self.is_confirmed
            && (is_behind() || self.batcher.gate.scope().is_some_and(has_rules))
            && !self.batcher.gate.has_cluster_key()
            && !self.is_overdue(now)
    }

    /// Returns the handler's next transition if `CLIENT PAUSE` holds the batch, and `None`
    /// otherwise.
    #[inline]
    pub(super) fn hold_if_paused(&mut self, now: Duration) -> Option<Option<Step>> {
        (self.is_held || self.connection.config.counters.client_pause.may_be_on())
            .then(|| self.hold(now))?
    }

    #[cold]
    fn hold(&mut self, now: Duration) -> Option<Option<Step>> {
        let writes = |request: &Request| match request.transaction() {
            // Redis treats `PFCOUNT` as a possible write.
            Some(it) if it.name() == "pfcount" => true,
            Some(it) => {
                it.writes()
                    && !it.name().ends_with("_ro")
                    && !matches!(it.name(), "config|set" | CHANGE_SETTINGS)
            }
            None => request.is_write(),
        };
        let remaining = self
            .connection
            .config
            .counters
            .client_pause
            .remaining(self.batcher.requests.iter().any(writes));
        // Do not hold health checks or the `store` command. They use memcached's protocol and
        // request no data.
        let is_concerned = |it: &Request| needs_data(it) || matches!(it, Request::Replied(_));
        let remaining = remaining.filter(|_| {
            self.batcher.requests.iter().any(is_concerned) && !self.batcher.gate.has_cluster_key()
        });

        // Time spent in the pause does not count toward the deadline of the requests.
        if std::mem::replace(&mut self.is_held, remaining.is_some()) {
            self.connection.read_at = now;
        }
        self.connection.wake_at(now + remaining?);
        self.connection.is_parked = true;
        let ends = self.connection.has_input_ended || self.connection.is_stopping();
        Some(if ends { self.connection.end(Ending::Orderly) } else { Some(Step::Wait) })
    }

    /// Returns whether the batch must wait for another client's pending subscription numbered up to
    /// `newest`. A batch that may publish waits until `is_late` returns true and is then refused.
    /// Any other batch runs once its deadline passes.
    #[cold]
    pub(super) fn awaits_subscription(
        &mut self,
        now: Duration,
        newest: u64,
        is_late: impl FnOnce(&mut Self) -> bool,
    ) -> bool {
        let Connection { config, waker, .. } = &self.connection;
        let pending = &config.pending_subscriptions;
        let transactions = || self.batcher.requests.iter().filter_map(Request::transaction);
        let is_blocked = transactions().any(|it| pending.blocks(it, newest, waker));
        if is_blocked && transactions().any(Transaction::may_publish) {
            return !is_late(self);
        }
        let waits = is_blocked && !self.is_overdue(now);
        if !waits {
            self.behind_subscription = 0;
        }
        waits
    }

    /// Returns the next batch's transaction if it belongs to a *watch*, which follows the changes
    /// under a key prefix, for example with `XREAD`.
    #[inline]
    pub(super) fn watch(&self) -> Option<&Transaction> {
        let [only] = &self.batcher.requests[..] else { return None };
        only.transaction().filter(|it| it.is_standalone())
    }

    /// Decides whether to run the next request of a watch. While that request waits for events, the
    /// connection keeps reading to detect a disconnect.
    ///
    /// # Errors
    /// Returns the refusal to send if the connection has no capacity to keep reading.
    #[cold]
    pub(super) fn offer_watch(&mut self) -> Result<Option<Step>, Replies> {
        self.audit_waiting();
        let Some(waiting) = self.watch().filter(|it| watch::may_wait(it)) else {
            return Ok(Some(Step::Watch));
        };
        if !self.connection.may_read_ahead() {
            return Err(watch::encode(waiting, &Err(Refusal::Busy)));
        }
        if self.connection.has_input_ended || self.connection.is_stopping() {
            return Ok(self.connection.end(Ending::Orderly));
        }
        self.connection.is_parked = true;
        Ok(Some(Step::Watch))
    }

    /// Returns whether an [audit](cluster::spread_audit) is running at the port.
    #[inline]
    pub(super) fn is_audited(&self) -> bool {
        self.connection.config.counters.spread_audits.newest() != 0
    }

    /// Shows the requests that are about to be sent to the running audits, unless the service has
    /// left them over from an earlier batch.
    #[inline]
    pub(super) fn audit_batch(&self) {
        if self.is_audited() && (self.exchange.is_in_flight || !self.exchange.is_rest) {
            self.audit_requests(0);
        }
    }

    /// Shows the watch or blocking command in progress to the audits that have not seen it.
    #[inline]
    pub(super) fn audit_waiting(&mut self) {
        let newest = self.connection.config.counters.spread_audits.newest();
        if newest > self.audited {
            self.audit_requests(self.audited);
            self.audited = newest;
        }
    }

    #[cold]
    fn audit_requests(&self, after: u64) {
        if let Some(node) = &self.batcher.registration {
            node.audit(after, self.batcher.requests.iter().filter_map(Request::transaction));
        }
    }

    /// Takes the requests of a watch or blocking command that has just been answered.
    pub(super) fn take_polled(&mut self, now: Duration) -> Vec<Request> {
        self.audited = 0;
        self.exchange.began = now;
        self.exchange.replaced = self.connection.config.counters.replaced_bytes();
        self.connection.read_at = now;
        std::mem::take(&mut self.batcher.requests)
    }

    /// Builds the batch for the service. If `is_refused`, its data requests are replaced by
    /// refusals.
    #[inline]
    pub(super) fn take_batch(
        &mut self,
        now: Duration,
        origin: Arc<dyn BatchOrigin>,
        is_refused: bool,
    ) -> Box<Batch> {
        let Core { exchange, batcher, connection, .. } = self;
        let config = &connection.config;
        if !exchange.is_rest {
            connection.inbox.shrink();
        }
        let requests = std::mem::take(&mut batcher.requests);
        let was_given_back = exchange.is_rest && exchange.count == requests.len();
        exchange.is_in_flight = true;
        exchange.is_silent = requests.last().is_some_and(Request::noreply);
        exchange.count = requests.len();
        exchange.began = if self.is_confirmed { now } else { connection.read_at };
        exchange.replaced = config.counters.replaced_bytes();
        let out =
            BytesMut::with_capacity((TYPICAL_REPLY_BYTES * requests.len()).min(SMALL_BUFFER_BYTES));
        let mut batch = Batch::new(requests, out, batcher.bytes, origin)
            .with_write_ids(batcher.ids)
            .with_waited(now.saturating_sub(connection.read_at))
            .with_time_limit(config.answer_within)
            .with_max_items(config.max_items_per_reply());
        batch.is_resubmitted = !was_given_back && !exchange.is_second_half && !batch.is_split();

        // A batch that still lacks the settings or a subscription has waited too long for them.
        if is_refused || !self.is_confirmed || self.behind_subscription != 0 {
            refuse_data(&mut batcher.decoder, &mut batch);
        }
        batch
    }

    /// Records the requests that the service left unanswered, which become the next batch.
    #[inline]
    pub(super) fn handle_rest(
        &mut self,
        now: Duration,
        rest: DeferredRequests,
        delivery: Delivery,
    ) {
        self.exchange.is_rest = !rest.requests.is_empty();
        self.exchange.is_second_half = rest.is_split;
        if self.exchange.is_rest {
            let answered = self.exchange.count.saturating_sub(rest.requests.len());
            self.batcher.ids.first_sequence += answered as u64;
            self.batcher.requests = rest.requests;
            self.exchange.earlier += answered;
        }
        // Restart the deadline for each part of a batch, and for queued batches as long as the
        // pipeline is making progress.
        if self.exchange.is_rest || (delivery != Delivery::HasRefusals && !self.exchange.is_silent)
        {
            self.connection.read_at = now;
        }
    }

    /// Records that requests were answered. Returns their replies unless they have already been
    /// written.
    #[inline]
    pub(super) fn handle_replies(
        &mut self,
        now: Duration,
        out: Replies,
        delivery: Delivery,
    ) -> Option<Replies> {
        self.connection.handle_batch_done(now, || self.batcher.decoder.held_bytes());
        (delivery != Delivery::Written).then_some(out)
    }

    /// Adds replies to the output.
    pub(super) fn queue(&mut self, now: Duration, out: Replies) {
        // Count the size of a batch's requests only once, with its last part.
        let requests = if self.exchange.is_rest { 0 } else { self.batcher.bytes };
        self.connection.outbox.push(now, out, requests, self.exchange.replaced);
    }

    /// Exempts the client from the user's memory limits if the replies just queued for `requests`
    /// may contain popped elements.
    pub(super) fn protect_pops(&mut self, requests: &[Request]) {
        if has_irreversible_pop(requests) {
            self.connection.outbox.mark_only_copy();
        }
    }

    /// Returns whether the handler must be woken when its batch returns with the replies already
    /// written. If not, it can sleep until the client sends more.
    #[inline]
    pub(super) fn awaits_batch(&self) -> bool {
        !self.connection.inbox.is_starved()
            || self.connection.is_readable
            || self.connection.has_input_ended
            || self.undecoded_bytes() > INITIAL_BYTES
            || self.connection.stops_at.is_some()
            || self.connection.draining.is_some()
            || self.connection.config.idle_limit().is_some()
            || self.batcher.gate.is_outdated()
            || self.exchange.has_follow_ups
    }

    /// See [`Handler::is_quiet`](super::Handler::is_quiet).
    #[inline]
    pub(super) fn is_quiet(&self) -> bool {
        let Core { connection, batcher, .. } = self;
        !self.awaits_batch()
            && !batcher.has_requests()
            && batcher.ending.is_none()
            && connection.ending.is_none()
            && connection.outbox.is_empty()
            && !connection.is_fenced()
            && !connection.has_load()
            && connection.config.isolation.period().is_none()
    }

    /// Returns whether the client has unanswered input other than the batch in flight.
    #[inline]
    pub(super) fn has_more(&self) -> bool {
        !self.connection.inbox.is_empty()
            || self.connection.is_readable
            || self.batcher.has_requests()
            || self.exchange.has_follow_ups
    }

    /// Returns whether this process must now shut down at the client's request.
    pub(super) fn ends_process(&self) -> bool {
        self.batcher.ends_process() && self.connection.ending != Some(Ending::Revoked)
    }

    /// Returns whether the connection should read from its socket.
    #[inline]
    pub(super) fn wants_input(&self, flow: Flow) -> bool {
        if self.connection.has_input_ended {
            return false;
        }
        if flow.keeps_reading {
            return self.connection.may_read_ahead();
        }
        if self.exchange.is_in_flight {
            return flow.follows_up;
        }

        // While requests can run, read only once all buffered ones have been handled.
        if self.connection.ending.is_none()
            && self.connection.may_run(flow.keeps_running)
            && !self.connection.is_parked
        {
            return self.connection.inbox.is_starved() && !self.batcher.has_requests();
        }

        // Otherwise read ahead if the connection is waiting. The client may be stuck in a write, or
        // may disconnect.
        (self.connection.outbox.is_blocked
            || self.connection.is_parked
            || self.connection.is_fenced())
            && self.connection.may_read_ahead()
    }

    /// Returns how many bytes of the current value are missing. The input buffer already has
    /// capacity for them. Returns `None` if new bytes go to the backlog.
    #[inline]
    pub(super) fn missing_bytes(&self) -> Option<usize> {
        self.connection
            .inbox
            .is_starved()
            .then(|| self.batcher.decoder.missing_bytes(&self.connection.inbox.input))
    }

    /// Returns the memory used by the input buffer and by incomplete requests.
    #[inline]
    pub(super) fn undecoded_bytes(&self) -> usize {
        self.connection.inbox.input.len() + self.batcher.decoder.held_bytes()
    }

    /// Updates the client's memory count, and returns the reason to disconnect it, if any.
    #[inline]
    pub(super) fn account_memory(&mut self, now: Duration, flow: Flow) -> Option<Ending>
    where
        D: Limited,
    {
        let undecoded = self.undecoded_bytes();
        if self.connection.clear_count_if_small(undecoded) {
            self.limiter.reset();
            return None;
        }
        let missing = self.missing_bytes().filter(|_| self.wants_input(flow));
        let ending = self.connection.check_slow_client(now, undecoded, missing);
        let Core { limiter, connection, batcher, exchange, .. } = self;
        let ending =
            ending.or_else(|| limiter.check(now, connection, batcher, exchange.is_in_flight))?;
        let counters = &self.connection.config.counters;
        if ending == Ending::OverLimit(Limit::Query) {
            counters.query_limit_disconnections.add(1);
        } else {
            let is_evicted =
                matches!(ending, Ending::OverPortsBound | Ending::OverLimit(Limit::Total));
            counters.cut_off_connections.add(1);
            counters.evicted_connections.add(is_evicted.into());
        }
        Some(ending)
    }

    /// Returns whether all remaining work is still undecoded in the input.
    pub(super) fn is_between_batches(&self) -> bool {
        !self.batcher.has_requests()
            && !self.batcher.decoder.is_paused()
            && self.batcher.ending.is_none()
            && !self.connection.has_input_ended
    }

    /// If the connection ended in order to move to the next process, takes its saved state and
    /// remaining input.
    pub(super) fn take_moved(&mut self) -> Option<(SavedConnection, BytesMut)> {
        let is_wanted = !self.connection.has_input_ended && self.connection.killed_at.is_none();
        let (resumed, mut input) = *self.moved.take().filter(|_| is_wanted)?;
        while self.connection.inbox.backlog_bytes() > 0 {
            self.connection.inbox.refill();
        }
        input.extend_from_slice(&self.connection.inbox.input);
        Some((resumed, input))
    }
}

/// Replaces the batch's data requests with the refusal that they would get without a leader.
fn refuse_data(decoder: &mut impl Decoder, batch: &mut Batch) {
    let refusal = if batch.ids.is_retry { Refusal::OutcomeUnknown } else { Refusal::NoLeader };
    for request in &mut batch.requests {
        if needs_data(request) {
            *request = decoder.notice_request(Notice::Refused(refusal), request.noreply());
        }
    }
    // The refusal of the first half answers the entire request.
    if batch.rest.is_split {
        batch.rest.drop_second_half();
    }
}
