//! One client connection, as a state machine without a socket or a clock.
//!
//! ```text
//! handle_input --> Inbox --> Decoder --> take_batch --> the service
//!                                                           |
//! output <-------- Outbox <-- Pipeline <-- handle_finished -+
//! ```
//!
//! Its owner calls [`Connection::poll`] after each input, and does the [`Step`] that it returns.
//! Whatever the step is, the owner also writes while there is [output](Connection::output), and
//! reads while the connection [wants input](Connection::wants_input).
//!
//! Invariants, which the simulator checks:
//!
//! - The service has at most one batch, so requests run and are answered in their order.
//! - A client that writes a pipeline before it reads gets all replies. Past a bound it is cut off,
//!   but it never hangs (`flow.rs`).
//! - A batch leaves only with the rights that its user has at that moment.
//! - No reply invites a client to repeat what may have been executed (`pipeline.rs`).
//! - An outage is a pause for a Redis client, and no request is sent after it has left (`outage.rs`).

mod arrivals;
mod blocked;
mod decoder;
mod draining;
mod exchange;
mod fenced;
mod flow;
mod inbox;
mod listed;
mod outage;
mod outbox;
mod pipeline;
mod rdb;
mod review;
mod slow_clients;
mod subscribed;
mod tracked;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::BytesMut;
use model::request::{Kind, Request};
use protocol::{Codec, Login, Protocol, Topic};

use crate::access::{ClientAddress, Gate, PasswordCheck};
use crate::config::PortConfig;
use crate::polls::channels::Dismissal;
use crate::polls::channels::pending::PendingSubscription;
use blocked::Blocked;
use decoder::Decoder;
use draining::Draining;
use exchange::Exchange;
use inbox::Inbox;
use outage::Pause;
use outbox::Outbox;
use pipeline::Pipeline;
use rdb::Transfer;
use review::LastCall;
use slow_clients::HeldBytes;
use subscribed::Subscribed;
use tracked::Caching;

pub(crate) use draining::Resumed;
pub use exchange::Delivery;
pub use outbox::Written;
pub(crate) use review::LAST_CALL;

/// The pause before the answer to a wrong password. It keeps clients from trying many over one
/// connection, and hides whether there was a hash to check.
pub(crate) const FAILED_LOGIN_PAUSE: Duration = Duration::from_millis(500);

/// When a port stops, a pipeline that has begun may go on for this long. Many clients would repeat
/// all of it if its connection closed in the middle.
const STOP_WITHIN: Duration = Duration::from_millis(500);

/// With a request of more bytes than this, a step of decoding may take many milliseconds.
const LONG_DECODING_BYTES: usize = 2 * 1024 * 1024;

/// What a connection needs next. A poll returns the same step until it is done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Wait for IO, its batch, new access rules, or its [timeout](Connection::timeout).
    Wait,
    /// [Take](Connection::take_batch) a batch of so many bytes to the service.
    Call(usize),
    /// Answer a step of a watch.
    Watch,
    /// [Take](Connection::take_call) the request of a waiter to the service.
    Ask,
    /// Run the [check of a password](Connection::password_check).
    Hash,
    /// Call [`Connection::decode`], on a thread that has time for it.
    Decode,
    /// Close the socket.
    Close(Ending),
}

/// How a connection ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// The client has left, has quit or was idle, or the port stops.
    Orderly,
    /// The client may still be sending, and must get its last reply all the same.
    Lingering,
    /// The rules no longer admit the client.
    Revoked,
    /// The client does not read, and has reached the bound for one connection.
    OverItsBound,
    /// The client is slow, and all slow ones together have reached the bound for the port.
    OverPortsBound,
    /// The client has subscriptions, and would miss a message.
    Dismissed(Dismissal),
}

/// A connection whose codec is `C`. Times count from any fixed moment.
pub struct Connection<C: Codec> {
    pub(crate) config: PortConfig,
    protocol: Protocol,
    inbox: Inbox,
    decoder: Decoder<C>,
    exchange: Exchange,
    /// How the codec frames the replies of the current batch.
    framing: Option<Arc<C::Framing>>,
    pipeline: Pipeline,
    pause: Pause,
    outbox: Outbox,
    held: HeldBytes,
    subscribed: Option<Box<Subscribed>>,
    caching: Option<Box<Caching>>,
    /// So many fences of the outbox hold back the last reply.
    fences_before_reply: usize,
    /// The topics that this client is subscribing to.
    subscribing: BTreeMap<Topic, PendingSubscription>,
    /// The port's newest pending subscription when the batch was decoded, or 0 once it need not wait.
    behind_subscription: u64,
    waker: Waker,
    /// The cluster's settings are known to admit this client.
    is_confirmed: bool,
    /// A watch, a blocking command or a subscription waits. The connection reads on meanwhile.
    is_parked: bool,
    blocked: Option<Box<Blocked>>,
    transfer: Option<Box<Transfer>>,
    /// The last blocking command did not have to wait, so the next probably need not either.
    is_eager: bool,
    /// The socket has bytes that were not read yet.
    is_readable: bool,
    /// The client will send no more.
    has_input_ended: bool,
    /// Set while a large request holds a permit to be read: whether others wait for one.
    permit_contended: Option<bool>,
    /// Since when the requests in the input wait.
    read_at: Duration,
    /// When the client last sent something or got a reply.
    active_at: Duration,
    /// When the current login was decoded.
    login_at: Option<Duration>,
    last_call: Option<LastCall>,
    paused_until: Option<Duration>,
    draining: Option<Box<Draining>>,
    /// The time for the first blocking command, if another process has begun it.
    wait_left: Option<Duration>,
    stops_at: Option<Duration>,
    killed_at: Option<Duration>,
    /// Set once no more requests run.
    ending: Option<Ending>,
    timeout: Option<Duration>,
}

impl<C: Codec> Connection<C> {
    /// A connection in `protocol`, which the rules of `config` admit, and which has sent nothing yet.
    pub fn new(protocol: Protocol, client: ClientAddress, config: PortConfig) -> Self {
        config.publish_limits();
        Connection::admitted(protocol, client, config.access.gate(), BytesMut::new(), config)
    }

    /// A connection that has sent `input`, at the time zero.
    pub(crate) fn admitted(
        protocol: Protocol,
        client: ClientAddress,
        gate: Gate,
        input: BytesMut,
        config: PortConfig,
    ) -> Self {
        let mut pipeline = Pipeline::default();
        pipeline.bytes = input.len();
        Connection {
            protocol,
            inbox: Inbox::new(input),
            decoder: Decoder::new(client, gate, &config),
            exchange: Exchange::default(),
            framing: None,
            pipeline,
            pause: Pause::new(&config),
            outbox: Outbox::default(),
            held: HeldBytes::new(config.counters.clone()),
            config,
            subscribed: None,
            caching: None,
            fences_before_reply: 0,
            subscribing: BTreeMap::new(),
            behind_subscription: 0,
            waker: Waker::noop().clone(),
            is_confirmed: false,
            is_parked: false,
            blocked: None,
            transfer: None,
            is_eager: false,
            is_readable: false,
            has_input_ended: false,
            permit_contended: None,
            read_at: Duration::ZERO,
            active_at: Duration::ZERO,
            login_at: None,
            last_call: None,
            paused_until: None,
            draining: None,
            wait_left: None,
            stops_at: None,
            killed_at: None,
            ending: None,
            timeout: None,
        }
    }

    /// Goes on as far as possible, and returns what is needed then.
    #[inline]
    pub fn poll(&mut self, now: Duration) -> Step {
        self.timeout = None;
        self.is_parked = false;
        self.pause.reads_on = None;
        if self.pipeline.withheld_until.is_some() {
            self.release_withheld(now);
        }
        if self.draining.is_some() {
            self.check_drain_deadline(now);
        }
        if self.is_tracking() {
            self.take_invalidations(now);
        }
        if self.has_redirected() {
            self.take_redirected(now);
        }
        loop {
            let step =
                if self.exchange.is_out { Some(self.await_batch(now)) } else { self.advance(now) };
            match step {
                Some(step @ Step::Close(_)) => {
                    self.end_tracking();
                    return step;
                }
                Some(_) if self.is_fenced() && self.open_fences(now) => {}
                Some(step) if self.account_memory(now) => {
                    if self.has_input_ended
                        && let Some(until) = self.outbox.probe(now)
                    {
                        self.wake_at(until);
                    }
                    return step;
                }
                _ => {}
            }
        }
    }

    /// When to poll again at the latest.
    #[inline]
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// The port stops.
    pub fn handle_stop(&mut self, now: Duration) {
        self.stops_at.get_or_insert(now + STOP_WITHIN);
    }

    /// Decodes the next batch, after [`Step::Decode`].
    #[inline]
    pub fn decode(&mut self) {
        self.decoder.decode(&mut self.inbox, &self.config);
        self.decoder.codec.show_changes();
        if self.is_tracking() {
            self.update_tracking();
        }
        self.behind_subscription = self.config.pending_subscriptions.newest();
    }

    /// What [`Step::Hash`] waits for. `None` if another connection has done it meanwhile.
    pub fn password_check(&self) -> Option<PasswordCheck> {
        self.decoder.gate.password_check(self.decoder.login.as_ref())
    }

    /// Whether this process must end now, because the client wants it.
    pub(crate) fn ends_process(&self) -> bool {
        self.decoder.ends_process() && self.ending != Some(Ending::Revoked)
    }

    /// Makes one transition while the service has no batch. `None` if another may follow.
    #[inline]
    fn advance(&mut self, now: Duration) -> Option<Step> {
        if self.config.isolation.period().is_some() {
            self.check_isolation();
        }
        if self.is_subscribed()
            || self.decoder.codec.has_subscriptions()
            || !self.subscribing.is_empty()
        {
            self.take_mail(now);
            self.update_pending_subscriptions();
        }
        if self.blocked.is_some() {
            return self.advance_waiter(now);
        }
        if let Some(ending) = self.ending {
            return Some(self.close(now, ending));
        }
        // In this order: settings are in force before they count as confirmed.
        self.is_confirmed = self.config.access.is_confirmed();
        if self.decoder.gate.is_outdated() {
            return self.review_between_batches(now);
        }
        if self.draining.is_some() && self.is_between_batches() && self.try_to_move(now, None) {
            return self.end(Ending::Orderly);
        }
        if self.stops_at.is_some_and(|at| !self.has_more() || self.is_due(now, at)) {
            return self.end(Ending::Orderly);
        }
        if self.decoder.codec.has_subscriptions()
            && !self.decoder.has_requests()
            && let Some(change) = self.decoder.codec.take_change()
        {
            self.change_subscriptions(now, change);
        }
        if self.is_changing_subscriptions() {
            return self.await_change(now);
        }
        if !self.may_run() {
            return Some(Step::Wait);
        }
        if self.decoder.login.is_some() {
            return self.log_in(now);
        }
        if !self.decoder.requests.is_empty() {
            return self.offer_batch(now);
        }
        if let Some(ending) = self.decoder.ending {
            return self.end_after_rdb(now, ending);
        }
        if self.inbox.is_starved() {
            return self.await_input(now);
        }
        if self.inbox.is_exhausted {
            self.inbox.refill();
            self.read_at = now;
        }
        if !self.is_confirmed && self.awaits_limit(now) {
            return Some(Step::Wait);
        }
        if self.undecoded_bytes() > LONG_DECODING_BYTES {
            return Some(Step::Decode);
        }
        self.decode();
        None
    }

    #[inline]
    fn await_input(&mut self, now: Duration) -> Option<Step> {
        self.pause.arrivals = None;
        // Nothing marks the end of the pipeline that has got `LOADING`.
        if self.pause.refuses_rest() {
            return self.end(Ending::Lingering);
        }
        if self.draining.is_some() && !self.has_input_ended {
            return self.await_end_of_drain(now);
        }
        if self.decoder.codec.is_monitor() {
            return self.pass_on_monitored(now);
        }
        let idle =
            self.config.idle_timeout.filter(|_| self.outbox.is_empty() && !self.is_subscribed());
        let is_idle =
            idle.is_some_and(|idle| self.is_due(now, self.active_at.saturating_add(idle)));
        if self.has_input_ended || is_idle { self.end(Ending::Orderly) } else { Some(Step::Wait) }
    }

    #[inline]
    fn offer_batch(&mut self, now: Duration) -> Option<Step> {
        if self.paused_until.is_some_and(|until| !self.is_due(now, until)) {
            return Some(Step::Wait);
        }
        if self.may_hold_batch()
            && let Some(held) = self.hold_batch(now)
        {
            return held;
        }
        if self.behind_subscription != 0 && self.awaits_subscription(now) {
            return Some(Step::Wait);
        }
        if self.fences_before_reply > 0 || self.caching.as_ref().is_some_and(|it| it.must_wait()) {
            return Some(Step::Wait);
        }
        let is_refused = self.pipeline.refuses_rest();
        if !self.is_confirmed
            && !is_refused
            && self.decoder.requests.iter().any(needs_data)
            && !self.is_due(now, self.read_at + self.config.answer_within)
        {
            return Some(Step::Wait);
        }
        if self.is_confirmed && !is_refused && self.watch().is_some() {
            return self.offer_watch(now);
        }
        if self.is_confirmed && !is_refused && self.blocking().is_some() && self.block(now) {
            return None;
        }
        Some(Step::Call(if is_refused { 0 } else { self.decoder.bytes }))
    }

    /// Answers a login. Redis clients give up when their password is refused. So that waits for the
    /// cluster's settings, as a request for data does.
    #[cold]
    fn log_in(&mut self, now: Duration) -> Option<Step> {
        let since = *self.login_at.get_or_insert(now);
        let is_password = matches!(self.decoder.login, Some(Login::Password { .. }));
        let lacks_users = !self.is_confirmed && self.decoder.gate.is_open();
        if is_password && lacks_users && self.protocol == Protocol::Resp {
            let is_late = self.has_waited_in_vain(now, since);
            return if is_late { self.end(Ending::Lingering) } else { Some(Step::Wait) };
        }
        if self.password_check().is_some() {
            return Some(Step::Hash);
        }
        self.login_at = None;
        self.paused_until = self.decoder.log_in(&self.config).then_some(since + FAILED_LOGIN_PAUSE);
        self.read_at = now;
        None
    }

    fn end(&mut self, ending: Ending) -> Option<Step> {
        self.ending = Some(ending);
        None
    }

    /// Waits until the last replies have left. A killed or revoked client has only a moment for them.
    #[cold]
    fn close(&mut self, now: Duration, ending: Ending) -> Step {
        let is_done = (self.outbox.is_empty() && self.pipeline.withheld_until.is_none())
            || self.killed_at.is_some_and(|at| self.is_due(now, at + slow_clients::GRACE_PERIOD))
            || (ending == Ending::Revoked
                && self.is_due(now, self.outbox.since + slow_clients::GRACE_PERIOD));
        if is_done { Step::Close(ending) } else { Step::Wait }
    }

    /// Whether the client has sent something that is not answered yet, besides the service's batch.
    #[inline]
    fn has_more(&self) -> bool {
        !self.inbox.is_empty() || self.is_readable || self.decoder.has_requests()
    }

    /// Whether the time `at` has come. If not, the connection is polled again then.
    fn is_due(&mut self, now: Duration, at: Duration) -> bool {
        if now < at {
            self.wake_at(at);
        }
        now >= at
    }

    fn wake_at(&mut self, at: Duration) {
        self.timeout = Some(self.timeout.map_or(at, |other| other.min(at)));
    }
}

fn needs_data(request: &Request) -> bool {
    matches!(request.kind(), Kind::Read | Kind::Write)
}
