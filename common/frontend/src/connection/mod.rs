//! The buffers and flow control of one client: when a connection reads, writes and runs requests,
//! and how much memory it may hold. This module is protocol-independent and is driven by a
//! [handler](crate::handler).
//!
//! While a client is consuming its replies, its further requests wait in the socket. If it stops
//! reading, the connection reads ahead, because the client may be blocked in a write. Requests then
//! run only while the unread replies are no larger than what the client has sent. For example:
//!
//! - If the client sends `SET`s of 10 kB, the connection runs all of them and buffers their `+OK`s.
//! - If it sends `GET`s for values of 10 kB, the connection buffers most of the requests, and runs
//!   them as the client reads.
//!
//! A client can therefore make the node hold at most twice what it has sent, plus the replies of
//! one batch.

mod draining;
mod inbox;
mod outbox;
mod slow_clients;
pub(crate) mod spare;

use std::task::Waker;
use std::time::Duration;

use bytes::BytesMut;

use crate::access::ClientAddress;
use crate::config::{INITIAL_BYTES, PortConfig, SMALL_BUFFER_BYTES};
use crate::introspection::Load;
use crate::polls::channels::{DropReason, Mail};

use draining::Draining;
use outbox::Outbox;
use slow_clients::{GRACE_PERIOD, HeldBytes};

pub(crate) use draining::{UNSPLIT_BYTES, WITHHOLD_PERIOD};
pub(crate) use inbox::Inbox;
pub use outbox::WriteProgress;

/// How long a pipeline that has already started may continue when the port stops. Many clients
/// would repeat the entire pipeline if the connection closed partway through.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// The next action that a handler needs from its caller. Polling returns the same step until it has
/// been performed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Wait for IO, the return of the batch, new access rules, or the
    /// [timeout](Connection::timeout).
    Wait,
    /// [Take](crate::handler::Handler::take_batch) the next batch, of this size in bytes, and pass
    /// it to the service.
    Call(usize),
    /// Run a request that watches for changes under a key prefix, such as `XREAD`, and pass its
    /// reply to the handler.
    Watch,
    /// [Take](crate::handler::Handler::take_call) the next request of a blocking command and pass
    /// it to the service.
    Ask,
    /// Run the pending [password check](crate::handler::Handler::password_check).
    Hash,
    /// [Decode](crate::handler::Handler::decode) on a thread that is allowed to block.
    Decode,
    /// Close the socket.
    Close(Ending),
}

/// Why and how a connection ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// The client disconnected, quit or timed out, or the port is stopping.
    Orderly,
    /// The client may still be sending, but must receive its last reply regardless.
    Lingering,
    /// The access rules no longer admit the client.
    Revoked,
    /// The client is not reading and has exceeded the per-connection buffer limit.
    OverItsBound,
    /// The client is slow, and the slow clients together have exceeded the port's buffer limit.
    OverPortsBound,
    /// The client has exceeded a limit that the user has set.
    OverLimit(Limit),
    /// The client is a subscriber and would otherwise miss a message.
    Dismissed(DropReason),
}

/// A user-configurable limit on client memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    /// The limit on the buffers of all clients together.
    Total,
    /// The limit on the unsent replies of one client.
    Output,
    /// The limit on the requests of one client that cannot run yet.
    Query,
}

impl Limit {
    /// Returns the name of the directive that sets this limit.
    pub fn directive(self) -> &'static str {
        match self {
            Limit::Total => "maxmemory-clients",
            Limit::Output => "client-output-buffer-limit",
            Limit::Query => "client-query-buffer-limit",
        }
    }
}

/// The state of one client's connection, without a socket or a clock. Times are measured from an
/// arbitrary fixed instant.
pub struct Connection {
    pub(crate) config: PortConfig,
    pub(crate) client: ClientAddress,
    /// Wakes the connection's task when messages or invalidations arrive.
    pub(crate) waker: Waker,
    pub(crate) inbox: Inbox,
    pub(crate) outbox: Outbox,
    held: HeldBytes,
    /// Whether the client has logged in or does not need to. An untrusted client may use only a
    /// little memory.
    pub(crate) is_trusted: bool,
    /// Whether a watch, blocking command or subscription is waiting. The connection keeps reading
    /// meanwhile.
    pub(crate) is_parked: bool,
    /// Whether the socket has unread bytes.
    pub(crate) is_readable: bool,
    /// Whether the client has finished sending.
    pub(crate) has_input_ended: bool,
    /// `Some` while the connection holds a permit to read a large request. The value is true if
    /// other connections are waiting for a permit.
    permit_contended: Option<bool>,
    /// When the requests in the input started waiting. Their deadline is measured from this time.
    pub(crate) read_at: Duration,
    /// When the client last sent something or got a reply.
    pub(crate) active_at: Duration,
    pub(crate) draining: Option<Box<Draining>>,
    /// The time at which the connection stops, even in the middle of a pipeline.
    pub(crate) stops_at: Option<Duration>,
    /// When `CLIENT KILL` was applied to this connection.
    pub(crate) killed_at: Option<Duration>,
    /// Set once the connection is ending and runs no more requests.
    pub(crate) ending: Option<Ending>,
    timeout: Option<Duration>,
}

impl Connection {
    /// Creates the connection of a client that has already sent `input`. Its clock starts at zero.
    pub(crate) fn new(client: ClientAddress, input: BytesMut, config: PortConfig) -> Self {
        Connection {
            client,
            waker: Waker::noop().clone(),
            inbox: Inbox::new(input),
            outbox: Outbox::default(),
            held: HeldBytes::new(config.counters.clone()),
            config,
            is_trusted: false,
            is_parked: false,
            is_readable: false,
            has_input_ended: false,
            permit_contended: None,
            read_at: Duration::ZERO,
            active_at: Duration::ZERO,
            draining: None,
            stops_at: None,
            killed_at: None,
            ending: None,
            timeout: None,
        }
    }

    /// Returns the latest time at which the handler must be polled again.
    #[inline]
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// Returns the buffer to which received bytes must be appended.
    #[inline]
    pub fn input_buffer(&mut self) -> &mut BytesMut {
        self.inbox.buffer()
    }

    /// Records that `bytes` bytes were appended to the input buffer. 0 means end of input.
    #[inline]
    pub(crate) fn handle_input(&mut self, now: Duration, bytes: usize) {
        if let Some(draining) = &mut self.draining {
            draining.handle_input(now, bytes);
        }

        self.inbox.received(bytes);
        self.has_input_ended = bytes == 0;
        self.is_readable = false;
        self.read_at = now;
        self.active_at = now;
    }

    /// Records that the socket became readable while the service has a batch.
    #[inline]
    pub fn handle_readable(&mut self) {
        self.is_readable = !self.has_input_ended;
    }

    /// Records the result of one round of writing. After [`WriteProgress::Blocked`], the caller
    /// writes again only once the socket is writable.
    pub fn handle_written(&mut self, now: Duration, how: WriteProgress) {
        self.active_at = now;
        // The client caused this delay, so it must not count toward the deadline of its requests.
        if self.outbox.is_blocked {
            self.read_at = now;
        }
        if let Some((bytes, took)) = self.outbox.written(now, how)
            && self.config.counters.slow().is_slow(took)
        {
            self.config.counters.slow().log_slow_reader(self.client, bytes, took);
        }
    }

    /// Returns whether the last round of writing ended with [`WriteProgress::Blocked`].
    pub fn is_blocked(&self) -> bool {
        self.outbox.is_blocked
    }

    /// Returns the memory attributed to this client at the last poll, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.held.bytes()
    }

    /// Records that the connection holds a permit to read a large request, and whether others are
    /// waiting for one.
    pub(crate) fn handle_permit(&mut self, is_contended: bool) {
        if self.permit_contended.replace(is_contended).is_none() {
            self.held.half_sent = None;
        }
    }

    /// Returns whether replies or messages are waiting for the invalidations of earlier writes.
    #[inline]
    pub fn is_fenced(&self) -> bool {
        self.outbox.fences() > 0
    }

    /// Tells the connection that its port is stopping.
    pub fn handle_stop(&mut self, now: Duration) {
        self.stops_at.get_or_insert(now + STOP_TIMEOUT);
    }

    /// Handles `CLIENT KILL`. The connection ends as if its port were stopping, but starts no
    /// further batch.
    pub(crate) fn handle_kill(&mut self, now: Duration) {
        self.stops_at = Some(*self.killed_at.get_or_insert(now));
    }

    /// Tells the connection that its port is draining. After
    /// [`DRAIN_TIMEOUT`](crate::DRAIN_TIMEOUT), it starts no further batch.
    pub fn handle_drain(&mut self, now: Duration, may_move: bool) {
        self.draining.get_or_insert_with(|| Box::new(Draining::new(now, may_move)));
    }

    /// Returns whether a drain closed the connection while its client may still be sending or
    /// missing replies.
    pub(crate) fn was_busy_in_drain(&self) -> bool {
        let was_busy = |it: &Draining| it.has_read() || self.stops_at.is_some();
        self.draining.as_deref().is_some_and(was_busy)
    }

    /// Returns whether the port is draining and the next process can take over this connection.
    pub(crate) fn has_successor(&self) -> bool {
        self.draining.as_ref().is_some_and(|it| it.may_move)
    }

    /// Returns whether the port is stopping or draining.
    #[inline]
    pub(crate) fn is_stopping(&self) -> bool {
        self.stops_at.is_some() || self.draining.is_some()
    }

    /// Returns whether replies are being held until the end of their pipeline, after which the
    /// connection will close.
    #[inline]
    pub(crate) fn withholds_for_drain(&self) -> bool {
        self.draining
            .as_ref()
            .is_some_and(|it| !it.may_move && self.ending.is_none() && self.has_capacity())
    }

    /// Starts a poll by clearing the timeout and parked state of the previous one.
    #[inline]
    pub(crate) fn begin_poll(&mut self, now: Duration) {
        self.timeout = None;
        self.is_parked = false;
        if let Some(until) = self.draining.as_ref().map(|it| it.until)
            && self.is_due(now, until)
        {
            self.stops_at = Some(now);
        }
    }

    /// Waits for more input once all complete requests have run, or ends the connection if it is
    /// time to. If `may_be_idle` is true, the idle timeout does not apply.
    #[inline]
    pub(crate) fn await_input(&mut self, now: Duration, may_be_idle: bool) -> Option<Step> {
        let closes_at = match &mut self.draining {
            _ if self.has_input_ended => Some(now),
            Some(draining) => self.inbox.is_empty().then(|| draining.closes_at(now)),
            None if may_be_idle || !self.outbox.is_empty() => None,
            None => self.config.idle_limit().map(|idle| self.active_at.saturating_add(idle)),
        };
        if closes_at.is_some_and(|at| self.is_due(now, at)) {
            self.end(Ending::Orderly)
        } else {
            Some(Step::Wait)
        }
    }

    /// Records that a batch was answered. `held_bytes` returns how much the decoder still holds for
    /// later requests.
    #[inline]
    pub(crate) fn handle_batch_done(&mut self, now: Duration, held_bytes: impl FnOnce() -> usize) {
        self.active_at = now;
        if self.draining.as_mut().is_some_and(|it| it.handle_batch_done(now)) {
            self.stops_at = self.killed_at;
        }
        self.permit_contended = None;
        // Keep the slow-client timer running during a large `MULTI`.
        self.held.half_sent.take_if(|_| held_bytes() <= INITIAL_BYTES);
    }

    /// Appends unsolicited output, such as Pub/Sub messages.
    pub(crate) fn push_mail(&mut self, now: Duration, mail: Mail) {
        self.outbox.push_mail(now, mail, self.config.counters.replaced_bytes());
    }

    /// Returns whether further requests may run even though replies may still be unread. If
    /// `keeps_running` is true, they may run even if the unread replies are larger than the
    /// client's input.
    #[inline]
    pub(crate) fn may_run(&self, keeps_running: bool) -> bool {
        if self.outbox.is_empty() {
            return true;
        }
        let is_cheaper = self.outbox.growth() <= self.inbox.backlog_bytes();
        (is_cheaper || keeps_running) && self.has_capacity()
    }

    /// Returns whether the connection may read ahead. A trusted connection may always read a
    /// little, to detect a disconnect.
    pub(crate) fn may_read_ahead(&self) -> bool {
        self.has_capacity() || (self.inbox.backlog_bytes() == 0 && self.is_trusted)
    }

    /// Returns whether the connection may buffer more: the client is trusted, and neither its own
    /// buffer limit nor the port's is exceeded.
    pub(crate) fn has_capacity(&self) -> bool {
        !self.is_over_pipeline_limit() && !self.config.counters.is_over_budget() && self.is_trusted
    }

    fn is_over_pipeline_limit(&self) -> bool {
        self.inbox.backlog_bytes() + self.outbox.earlier_bytes() > self.config.max_pipeline_bytes
    }

    /// If the client holds nothing but a few `undecoded` bytes, sets its memory count to zero and
    /// returns true.
    #[inline]
    pub(crate) fn clear_count_if_small(&mut self, undecoded: usize) -> bool {
        let is_little = !self.has_large_request(undecoded)
            && self.outbox.is_empty()
            && self.inbox.backlog_bytes() == 0;
        if is_little {
            self.held.set(0);
        }
        is_little
    }

    #[inline]
    fn has_large_request(&self, undecoded: usize) -> bool {
        undecoded > INITIAL_BYTES || self.permit_contended.is_some()
    }

    /// Updates the client's memory count, and returns the reason to disconnect it, if any.
    /// `missing` is `Some` while the connection is waiting for the rest of a request, and holds the
    /// number of bytes of the value that have not arrived yet.
    pub(crate) fn check_slow_client(
        &mut self,
        now: Duration,
        undecoded: usize,
        missing: Option<usize>,
    ) -> Option<Ending> {
        // Time spent waiting for a read permit is not the client's fault.
        let lacks_permit = missing > Some(SMALL_BUFFER_BYTES) && self.permit_contended.is_none();
        let is_half_sent = self.has_large_request(undecoded) && missing.is_some() && !lacks_permit;
        let is_slow = is_half_sent || self.outbox.is_blocked;

        let unread = self.outbox.held_bytes(self.config.counters.replaced_bytes());
        self.held.set(self.inbox.backlog_bytes() + unread + if is_slow { undecoded } else { 0 });
        if !is_slow {
            return None;
        }

        // Find out when the client last made progress in reading or sending.
        let since = match self.outbox.is_blocked {
            true => self.outbox.since,
            false => self.held.progress(now, undecoded),
        };
        // Check again later, because other clients can make memory scarce without waking this
        // connection.
        self.wake_at(now + GRACE_PERIOD);
        if self.is_over_pipeline_limit() && self.is_due(now, self.outbox.written_at + GRACE_PERIOD)
        {
            return Some(Ending::OverItsBound);
        }

        // While memory is scarce, disconnect a client that has stalled for the grace period.
        let is_over_budget =
            self.config.counters.is_over_budget() || self.permit_contended == Some(true);
        (is_over_budget && self.is_due(now, since + GRACE_PERIOD)).then_some(Ending::OverPortsBound)
    }

    /// Returns whether the connection's [load](Connection::load) may differ from the default.
    #[inline]
    pub(crate) fn has_load(&self) -> bool {
        self.is_parked || self.held.bytes() > 0
    }

    /// Returns the figures for the client list. `is_blocked` is true if a command is waiting for an
    /// element or an event.
    pub(crate) fn load(&self, is_blocked: bool) -> Load {
        let has_buffers = self.held.bytes() > 0;
        let input_bytes = self.inbox.input.len() + self.inbox.backlog_bytes();
        Load {
            is_blocked,
            input_bytes: if has_buffers { input_bytes } else { 0 },
            output_bytes: if self.outbox.is_blocked { self.outbox.bytes() } else { 0 },
            output_chunks: if self.outbox.is_blocked { self.outbox.chunks() } else { 0 },
        }
    }

    /// Ends the connection and discards its remaining replies.
    pub(crate) fn abort(&mut self, ending: Ending) {
        self.inbox = Inbox::new(BytesMut::new());
        self.outbox = Outbox::default();

        self.has_input_ended = true;
        self.ending = Some(ending);
    }

    /// Stops running requests. Always returns `None`, which tells the handler to evaluate its next
    /// transition.
    pub(crate) fn end(&mut self, ending: Ending) -> Option<Step> {
        self.ending = Some(ending);
        None
    }

    /// Returns `Step::Close` once the last replies have been written. A killed or revoked client
    /// gets only a short grace period to read them.
    #[cold]
    pub(crate) fn close(&mut self, now: Duration, ending: Ending, is_withheld: bool) -> Step {
        let is_done = (self.outbox.is_empty() && !is_withheld)
            || self.killed_at.is_some_and(|at| self.is_due(now, at + GRACE_PERIOD))
            || (ending == Ending::Revoked && self.is_due(now, self.outbox.since + GRACE_PERIOD));
        if is_done { Step::Close(ending) } else { Step::Wait }
    }

    /// Returns whether the time `at` has been reached. If not, schedules a poll for that time.
    pub(crate) fn is_due(&mut self, now: Duration, at: Duration) -> bool {
        if now < at {
            self.wake_at(at);
        }
        now >= at
    }

    pub(crate) fn wake_at(&mut self, at: Duration) {
        self.timeout = Some(self.timeout.map_or(at, |other| other.min(at)));
    }
}
