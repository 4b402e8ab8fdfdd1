//! One client's handler, as a state machine without a socket or a clock.
//!
//! ```text
//! handle_input --> Connection --> Batcher --> take_batch --> the service
//!                                                                |
//! output <-------- Connection <-------------- handle_finished ---+
//! ```
//!
//! Its owner calls [`Handler::poll`] after each input, and does the [`Step`] that it returns.
//! Whatever the step is, the owner also writes while there is [output](Handler::output), and
//! reads while the handler [wants input](Handler::wants_input).
//!
//! | module | job |
//! | --- | --- |
//! | `batcher`, `core`, `limits`, `logins`, `resumed` | the parts that both protocols have |
//! | `memcached`, `redis` | the handler of each protocol |
//!
//! Invariants, which the simulator checks:
//!
//! - Requests run and are answered in their order. For that, the service has one batch at a time, or
//!   follow-ups that depend on it (`redis/follow_ups.rs`).
//! - A client that writes a pipeline before it reads gets all replies. Past a bound it is cut off,
//!   but it never hangs.
//! - A limit that the user has set never loses a popped element (`limits.rs`).
//! - A batch leaves only with the rights that its user has at that moment.

mod batcher;
mod core;
mod limits;
mod logins;
mod memcached;
mod redis;
mod resumed;

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::BytesMut;
use model::request::poll::KeysAnswer;
use model::transaction::Transaction;
use protocol::{Protocol, Replies};

use crate::access::{ClientAddress, Gate, PasswordCheck};
use crate::batch::{Batch, Finish, Finished, LogPlace};
use crate::config::PortConfig;
use crate::connection::{Connection, Ending, Step};
use crate::introspection::Registration;
use crate::polls::Call;
use core::Core;

pub use core::Delivery;
pub(crate) use logins::{FAILED_LOGIN_PAUSE, LAST_CALL};
pub use memcached::MemcachedHandler;
pub use redis::RedisHandler;
pub(crate) use resumed::Resumed;

/// The handler of a client, in the protocol that it speaks.
pub enum Handler {
    /// One of memcached's protocols.
    Memcached(Box<MemcachedHandler>),
    /// RESP.
    Redis(Box<RedisHandler>),
}

/// Evaluates the same expression for either variant.
macro_rules! either {
    ($handler:expr, $it:ident => $body:expr) => {
        match $handler {
            Handler::Memcached($it) => $body,
            Handler::Redis($it) => $body,
        }
    };
}

impl Handler {
    /// A handler that the rules of `config` admit, and whose client has sent nothing yet.
    pub fn new(protocol: Protocol, client: ClientAddress, config: PortConfig) -> Self {
        config.publish_limits();
        Handler::admitted(protocol, client, config.access.gate(), BytesMut::new(), config)
    }

    /// A handler whose client has sent `input`, at the time zero.
    pub(crate) fn admitted(
        protocol: Protocol,
        client: ClientAddress,
        gate: Gate,
        input: BytesMut,
        config: PortConfig,
    ) -> Self {
        let connection = Connection::new(client, input, config);
        match protocol {
            Protocol::Memcached => {
                Handler::Memcached(MemcachedHandler::new(Core::new(connection, gate)).into())
            }
            Protocol::Resp => Handler::Redis(RedisHandler::new(Core::new(connection, gate)).into()),
        }
    }

    /// Its buffers and timers.
    #[inline]
    pub fn connection(&self) -> &Connection {
        either!(self, it => &it.core.connection)
    }

    /// The same, for the inputs that concern no protocol.
    #[inline]
    pub fn connection_mut(&mut self) -> &mut Connection {
        either!(self, it => &mut it.core.connection)
    }

    #[inline]
    pub(crate) fn redis(&self) -> Option<&RedisHandler> {
        if let Handler::Redis(it) = self { Some(it) } else { None }
    }

    #[inline]
    pub(crate) fn redis_mut(&mut self) -> Option<&mut RedisHandler> {
        if let Handler::Redis(it) = self { Some(it) } else { None }
    }

    /// From now on, it tells the list of clients who it is.
    pub(crate) fn register(&mut self, registration: Arc<Registration>) {
        if let Handler::Redis(it) = self {
            it.core.batcher.decoder.set_node(registration.clone());
        }
        either!(self, it => it.core.batcher.register(registration));
    }

    /// Goes on where the process before this one has stopped.
    pub(crate) fn resume(&mut self, mut resumed: Resumed) {
        if let Some(credentials) = resumed.credentials.take() {
            either!(self, it => it.core.batcher.gate.resume(credentials));
        }
        if let Handler::Redis(it) = self {
            it.resume(resumed);
        }
    }

    /// `waker` is woken when messages have come, so that the connection is polled.
    pub fn set_waker(&mut self, waker: Waker) {
        if let Handler::Redis(it) = self {
            it.set_waker(&waker);
        }
        self.connection_mut().waker = waker;
    }

    /// Goes on as far as possible, and returns what is needed then.
    #[inline]
    pub fn poll(&mut self, now: Duration) -> Step {
        either!(self, it => it.poll(now))
    }

    /// Whether to read from the socket.
    #[inline]
    pub fn wants_input(&self) -> bool {
        either!(self, it => it.core.wants_input(it.flow()))
    }

    /// How many bytes of a value are missing, for which the buffer has room. `None` if the next bytes
    /// go to the backlog.
    #[inline]
    pub(crate) fn missing_bytes(&self) -> Option<usize> {
        either!(self, it => it.core.missing_bytes())
    }

    /// So many bytes were appended to the buffer. 0 says that the client will send no more.
    #[inline]
    pub fn handle_input(&mut self, now: Duration, bytes: usize) {
        if let Handler::Redis(it) = self {
            it.handle_input(now, bytes);
        }
        self.connection_mut().handle_input(now, bytes);
    }

    /// The socket has failed.
    pub fn handle_broken(&mut self) {
        match self {
            Handler::Memcached(it) => it.core.connection.abort(Ending::Orderly),
            Handler::Redis(it) => it.abort(Ending::Orderly),
        }
    }

    /// The next replies for the socket. Advance them by what it takes.
    #[inline]
    pub fn output(&mut self) -> Option<&mut Replies> {
        let is_withheld = either!(self, it => it.withholds_replies());
        self.connection_mut().outbox.first().filter(|_| !is_withheld)
    }

    /// Whether the replies of the next batch may go straight to the socket: they are wanted, and no
    /// others wait. Those for a client with a cache leave together with their invalidations.
    #[inline]
    pub fn may_write_at_once(&self) -> bool {
        either!(self, it => it.core.connection.outbox.is_empty() && !it.withholds_replies())
            && !self.redis().is_some_and(RedisHandler::filters_replies)
    }

    /// Decodes the next batch, after [`Step::Decode`].
    #[inline]
    pub fn decode(&mut self) {
        match self {
            Handler::Memcached(it) => it.core.decode(),
            Handler::Redis(it) => it.decode(),
        }
    }

    /// What [`Step::Hash`] waits for. `None` if another connection has done it meanwhile.
    pub fn password_check(&self) -> Option<PasswordCheck> {
        either!(self, it => it.core.batcher.gate.password_check(it.core.batcher.login.as_ref()))
    }

    /// The batch for the service, right after [`Step::Call`]. It returns to `origin`, and from there
    /// to [`Handler::handle_finished`]. If another one [is out](Handler::is_batch_out), it is a follow-up.
    #[inline]
    pub fn take_batch(&mut self, now: Duration, origin: Arc<dyn Finish>) -> Batch {
        either!(self, it => it.take_batch(now, origin))
    }

    /// Whether the service has a batch.
    #[inline]
    pub fn is_batch_out(&self) -> bool {
        either!(self, it => it.core.exchange.is_out)
    }

    /// Whether the connection has something to do when its batch returns with its replies written.
    /// If not, that may wait until the client sends more.
    #[inline]
    pub(crate) fn awaits_batch(&self) -> bool {
        either!(self, it => it.core.awaits_batch())
            || self.redis().is_some_and(RedisHandler::gets_mail)
    }

    /// The leader has logged the newest batch here. Call it before that batch is back.
    #[inline]
    pub fn handle_place(&mut self, place: LogPlace) {
        if let Handler::Redis(it) = self {
            it.handle_place(place);
        }
    }

    /// The oldest batch is back.
    #[inline]
    pub fn handle_finished(&mut self, now: Duration, finished: Finished, delivery: Delivery) {
        either!(self, it => it.handle_finished(now, finished, delivery));
    }

    /// The step of a watch, if that is the next batch.
    #[inline]
    pub fn watch(&self) -> Option<&Transaction> {
        either!(self, it => it.core.watch())
    }

    /// The answer to a [`Step::Watch`].
    pub fn handle_watched(&mut self, now: Duration, out: Replies) {
        either!(self, it => it.handle_watched(now, out));
    }

    /// The request for the service, right after [`Step::Ask`].
    pub fn take_call(&mut self) -> Option<Call> {
        self.redis_mut()?.take_call()
    }

    /// The answer to the last call that [wants one](Call::wants_answer).
    pub fn handle_answer(&mut self, now: Duration, finished: Finished) {
        if let Handler::Redis(it) = self {
            it.tell_waiter(|waiter| waiter.handle_answer(now, finished));
        }
    }

    /// The receipt for that call, before its answer.
    pub fn handle_receipt(&mut self, receipt: &KeysAnswer) {
        if let Handler::Redis(it) = self {
            it.tell_waiter(|waiter| waiter.handle_receipt(receipt));
        }
    }

    /// Whether a blocking command waits for an element, or an `XREAD` for a change.
    pub fn is_waiting(&self) -> bool {
        self.redis().is_some_and(RedisHandler::is_waiting)
    }

    /// Whether this process must end now, because the client wants it.
    pub(crate) fn ends_process(&self) -> bool {
        either!(self, it => it.core.ends_process())
    }

    /// What the next process needs, with the input, if the connection has ended in order to move.
    pub(crate) fn take_moved(&mut self) -> Option<(Resumed, BytesMut)> {
        either!(self, it => it.core.take_moved())
    }
}
