//! The buffers of one client, and their flow control: when a connection reads, writes and lets requests
//! run, and how much it may hold. It knows no protocol: a [handler](crate::handler) drives it.
//!
//! While a client reads its replies, its further requests wait in the socket. Once it does not, the
//! connection reads on, because the client may be stuck in a write. It then runs requests as long as
//! the unread replies are no longer than what the client has sent:
//!
//! | a client that does not read sends | the connection |
//! | --- | --- |
//! | `SET`s of 10 kB | runs all of them, and keeps their `+OK`s |
//! | `GET`s of 10 kB | keeps most of them, and runs them as the client reads |
//!
//! So a client can make the node hold at most twice what it has sent, and the replies of one batch.

mod draining;
mod inbox;
mod outbox;
mod slow_clients;

use std::task::Waker;
use std::time::Duration;

use bytes::BytesMut;

use crate::access::ClientAddress;
use crate::config::{INITIAL_BYTES, KEEP_BYTES, PortConfig};
use crate::introspection::Load;
use crate::polls::channels::{Dismissal, Mail};

use draining::Draining;
use outbox::Outbox;
use slow_clients::{GRACE_PERIOD, HeldBytes};

pub(crate) use draining::{UNSPLIT_BYTES, WITHHOLD};
pub(crate) use inbox::Inbox;
pub use outbox::Written;

/// When a port stops, a pipeline that has begun may go on for this long. Many clients would repeat
/// all of it if its connection closed in the middle.
const STOP_WITHIN: Duration = Duration::from_millis(500);

/// What a handler needs next. A poll returns the same step until it is done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Wait for IO, its batch, new access rules, or its [timeout](Connection::timeout).
    Wait,
    /// [Take](crate::handler::Handler::take_batch) a batch of so many bytes to the service.
    Call(usize),
    /// Answer a step of a watch.
    Watch,
    /// [Take](crate::handler::Handler::take_call) the request of a waiter to the service.
    Ask,
    /// Run the [check of a password](crate::handler::Handler::password_check).
    Hash,
    /// [Decode](crate::handler::Handler::decode) on a thread that has time for it.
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
    /// The client has exceeded a limit that the user has set.
    OverLimit(Limit),
    /// The client has subscriptions, and would miss a message.
    Dismissed(Dismissal),
}

/// A limit that the user can set for the memory of clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    /// For the buffers of all clients together.
    Total,
    /// For the unsent replies of one client.
    Output,
    /// For the requests of one client that cannot run yet.
    Query,
}

impl Limit {
    /// The directive that sets this limit.
    pub fn directive(self) -> &'static str {
        match self {
            Limit::Total => "maxmemory-clients",
            Limit::Output => "client-output-buffer-limit",
            Limit::Query => "client-query-buffer-limit",
        }
    }
}

/// One client's connection, without a socket or a clock. Times count from any fixed moment.
pub struct Connection {
    pub(crate) config: PortConfig,
    pub(crate) client: ClientAddress,
    /// Wakes the task when messages or invalidations have come.
    pub(crate) waker: Waker,
    pub(crate) inbox: Inbox,
    pub(crate) outbox: Outbox,
    held: HeldBytes,
    /// The client has logged in, or need not. Until then it gets little memory.
    pub(crate) is_trusted: bool,
    /// A watch, a blocking command or a subscription waits. The connection reads on meanwhile.
    pub(crate) is_parked: bool,
    /// The socket has bytes that were not read yet.
    pub(crate) is_readable: bool,
    /// The client will send no more.
    pub(crate) has_input_ended: bool,
    /// Set while a large request holds a permit to be read: whether others wait for one.
    permit_contended: Option<bool>,
    /// Since when the requests in the input wait.
    pub(crate) read_at: Duration,
    /// When the client last sent something or got a reply.
    pub(crate) active_at: Duration,
    pub(crate) draining: Option<Box<Draining>>,
    pub(crate) stops_at: Option<Duration>,
    pub(crate) killed_at: Option<Duration>,
    /// Set once no more requests run.
    pub(crate) ending: Option<Ending>,
    timeout: Option<Duration>,
}

impl Connection {
    /// The connection of a client that has sent `input`, at the time zero.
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

    /// When to poll again at the latest.
    #[inline]
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// The buffer to which the next bytes are appended.
    #[inline]
    pub fn input_buffer(&mut self) -> &mut BytesMut {
        self.inbox.buffer()
    }

    /// So many bytes were appended to the buffer. 0 says that the client will send no more.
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

    /// The socket has bytes, while the service has a batch.
    #[inline]
    pub fn handle_readable(&mut self) {
        self.is_readable = !self.has_input_ended;
    }

    /// A turn of writing the output has ended. After [`Written::Blocked`], the
    /// next turn comes only when the socket has room again.
    pub fn handle_written(&mut self, now: Duration, how: Written) {
        self.active_at = now;
        // That time was the client's, and does not count towards the deadline of a request.
        if self.outbox.is_blocked {
            self.read_at = now;
        }
        if let Some((bytes, took)) = self.outbox.written(now, how)
            && self.config.counters.slow().is_slow(took)
        {
            self.config.counters.slow().reader(self.client, bytes, took);
        }
    }

    /// Whether the last turn of writing has ended with [`Written::Blocked`].
    pub fn is_blocked(&self) -> bool {
        self.outbox.is_blocked
    }

    /// The memory that counted for this client at the last poll.
    pub fn held_bytes(&self) -> usize {
        self.held.bytes()
    }

    /// The next request holds a permit to be read, for which others may wait.
    pub(crate) fn handle_permit(&mut self, is_contended: bool) {
        if self.permit_contended.replace(is_contended).is_none() {
            self.held.half_sent = None;
        }
    }

    /// Whether replies or messages wait for the invalidations of earlier writes.
    #[inline]
    pub fn is_fenced(&self) -> bool {
        self.outbox.fences() > 0
    }

    /// The port stops.
    pub fn handle_stop(&mut self, now: Duration) {
        self.stops_at.get_or_insert(now + STOP_WITHIN);
    }

    /// `CLIENT KILL`. It ends as if its port stopped, but begins no further batch.
    pub(crate) fn handle_kill(&mut self, now: Duration) {
        self.stops_at = Some(*self.killed_at.get_or_insert(now));
    }

    /// The port drains. After [`DRAIN_WITHIN`](crate::DRAIN_WITHIN), the connection begins no further batch.
    pub fn handle_drain(&mut self, now: Duration, may_move: bool) {
        self.draining.get_or_insert_with(|| Box::new(Draining::new(now, may_move)));
    }

    /// Whether it was closed by a drain while its client may still send, and lack replies.
    pub(crate) fn was_busy_in_drain(&self) -> bool {
        let was_busy = |it: &Draining| it.has_read() || self.stops_at.is_some();
        self.draining.as_deref().is_some_and(was_busy)
    }

    /// Whether the port drains, and the next process would take this connection.
    pub(crate) fn has_successor(&self) -> bool {
        self.draining.as_ref().is_some_and(|it| it.may_move)
    }

    /// Whether the port stops or drains.
    #[inline]
    pub(crate) fn is_stopping(&self) -> bool {
        self.stops_at.is_some() || self.draining.is_some()
    }

    /// Whether replies wait for the end of their pipeline, because the connection closes after that.
    #[inline]
    pub(crate) fn withholds_for_drain(&self) -> bool {
        self.draining
            .as_ref()
            .is_some_and(|it| !it.may_move && self.ending.is_none() && self.has_room())
    }

    /// Forgets what the last poll has waited for.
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

    /// Waits for more requests, once all complete ones are executed. `may_be_idle`: no timeout applies.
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

    /// A batch is answered. Its decoder still holds `held_bytes` of later requests.
    #[inline]
    pub(crate) fn handle_answered(&mut self, now: Duration, held_bytes: impl FnOnce() -> usize) {
        self.active_at = now;
        if self.draining.as_mut().is_some_and(|it| it.handle_answered(now)) {
            self.stops_at = self.killed_at;
        }
        self.permit_contended = None;
        // The time of a long `MULTI` goes on.
        self.held.half_sent.take_if(|_| held_bytes() <= INITIAL_BYTES);
    }

    /// Adds bytes that no request has asked for to the output.
    pub(crate) fn push_mail(&mut self, now: Duration, mail: Mail) {
        self.outbox.push_mail(now, mail, self.config.counters.replaced_bytes());
    }

    /// Whether further requests may run, although replies may be unread. `runs_on`: however long their
    /// replies are.
    #[inline]
    pub(crate) fn may_run(&self, runs_on: bool) -> bool {
        if self.outbox.is_empty() {
            return true;
        }
        let is_cheaper = self.outbox.growth() <= self.inbox.backlog_bytes();
        (is_cheaper || runs_on) && self.has_room()
    }

    /// A connection may always read a little, to notice that its client has left.
    pub(crate) fn may_read_ahead(&self) -> bool {
        self.has_room() || (self.inbox.backlog_bytes() == 0 && self.is_trusted)
    }

    pub(crate) fn has_room(&self) -> bool {
        !self.is_over_its_bound() && !self.config.counters.is_over_budget() && self.is_trusted
    }

    fn is_over_its_bound(&self) -> bool {
        self.inbox.backlog_bytes() + self.outbox.earlier_bytes() > self.config.max_pipeline_bytes
    }

    /// Counts no memory for the client, if all that it holds are a few `undecoded` bytes. Returns whether
    /// that is so.
    #[inline]
    pub(crate) fn count_if_little(&mut self, undecoded: usize) -> bool {
        let is_little = !self.has_large_request(undecoded)
            && self.outbox.is_empty()
            && self.inbox.backlog_bytes() == 0;
        if is_little {
            self.held.count(0);
        }
        is_little
    }

    #[inline]
    fn has_large_request(&self, undecoded: usize) -> bool {
        undecoded > INITIAL_BYTES || self.permit_contended.is_some()
    }

    /// Counts what is held for the client. Returns the reason to cut it off, if there is one. `missing`
    /// is set while the connection waits for the rest of a request: the bytes that its value lacks.
    pub(crate) fn check_slow_client(
        &mut self,
        now: Duration,
        undecoded: usize,
        missing: Option<usize>,
    ) -> Option<Ending> {
        // A request that waits for its permit is not the client's delay.
        let lacks_permit = missing > Some(KEEP_BYTES) && self.permit_contended.is_none();
        let is_half_sent = self.has_large_request(undecoded) && missing.is_some() && !lacks_permit;
        let is_slow = is_half_sent || self.outbox.is_blocked;

        let unread = self.outbox.held_bytes(self.config.counters.replaced_bytes());
        self.held.count(self.inbox.backlog_bytes() + unread + if is_slow { undecoded } else { 0 });
        if !is_slow {
            return None;
        }
        let since = match self.outbox.is_blocked {
            true => self.outbox.since,
            false => self.held.progress(now, undecoded),
        };
        // Other clients change whether memory is short.
        self.wake_at(now + GRACE_PERIOD);
        if self.is_over_its_bound() && self.is_due(now, self.outbox.written_at + GRACE_PERIOD) {
            return Some(Ending::OverItsBound);
        }
        let is_over_budget =
            self.config.counters.is_over_budget() || self.permit_contended == Some(true);
        (is_over_budget && self.is_due(now, since + GRACE_PERIOD)).then_some(Ending::OverPortsBound)
    }

    /// Whether its [load](Connection::load) may differ from the default.
    #[inline]
    pub(crate) fn has_load(&self) -> bool {
        self.is_parked || self.held.bytes() > 0
    }

    /// What the list of clients shows. `is_blocked`: a command waits for an element or an event.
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

    /// Ends the connection without its remaining replies.
    pub(crate) fn abort(&mut self, ending: Ending) {
        self.inbox = Inbox::new(BytesMut::new());
        self.outbox = Outbox::default();

        self.has_input_ended = true;
        self.ending = Some(ending);
    }

    /// Lets no more requests run. It returns `None`, as a transition that another one follows.
    pub(crate) fn end(&mut self, ending: Ending) -> Option<Step> {
        self.ending = Some(ending);
        None
    }

    /// Waits until the last replies have left. A killed or revoked client has only a moment for them.
    #[cold]
    pub(crate) fn close(&mut self, now: Duration, ending: Ending, is_withheld: bool) -> Step {
        let is_done = (self.outbox.is_empty() && !is_withheld)
            || self.killed_at.is_some_and(|at| self.is_due(now, at + GRACE_PERIOD))
            || (ending == Ending::Revoked && self.is_due(now, self.outbox.since + GRACE_PERIOD));
        if is_done { Step::Close(ending) } else { Step::Wait }
    }

    /// Whether the time `at` has come. If not, the connection is polled again then.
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
