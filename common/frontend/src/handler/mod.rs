//! The handler of one client: a state machine without a socket or a clock.
//!
//! ```text
//! handle_input --> Connection --> Batcher --> take_batch --> the service
//!                                                                |
//! output <-------- Connection <-------------- handle_finished ---+
//! ```
//!
//! The *service* is the part of the node that executes or forwards batches of requests. The
//! handler's *owner* is the connection's task, or the simulator.
//!
//! The owner calls [`Handler::poll`] after each input and performs the [`Step`] that it returns.
//! Regardless of the step, the owner also writes while there is [output](Handler::output), and
//! reads while the handler [wants input](Handler::wants_input).
//!
//! | module | responsibility |
//! | --- | --- |
//! | `batcher`, `core`, `limits`, `logins`, `resumed` | the parts that both protocols share |
//! | `memcached`, `redis` | the handler of each protocol |
//!
//! The simulator checks these invariants:
//!
//! - Requests run and are answered in order. To ensure this, the service has only one batch at a
//!   time, apart from follow-ups that depend on it (`redis/follow_ups.rs`).
//! - A client that writes an entire pipeline before reading gets all replies. It is disconnected if
//!   it exceeds a limit, but it never hangs.
//! - A user-configured limit never loses a popped element (`limits.rs`).
//! - Polling a [quiet](Handler::is_quiet) handler gives its owner nothing to do.
//! - A batch is sent only with the permissions that its user has at that moment.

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
use model::request::poll::KeysReply;
use model::transaction::Transaction;
use protocol::{Protocol, Replies};

use crate::access::{ClientAddress, Gate, PasswordCheck};
use crate::batch::{Batch, BatchOrigin, FinishedBatch, LogPosition};
use crate::config::PortConfig;
use crate::connection::{Connection, Ending, Step};
use crate::introspection::Registration;
use crate::polls::Call;
use core::Core;

pub use core::Delivery;
pub(crate) use logins::{FAILED_LOGIN_PAUSE, LOGIN_GRACE_PERIOD};
pub use memcached::MemcachedHandler;
pub use redis::RedisHandler;
pub(crate) use resumed::SavedConnection;

/// The handler of one client, specialized for its protocol.
pub enum Handler {
    /// A client that speaks one of memcached's protocols.
    Memcached(Box<MemcachedHandler>),
    /// A client that speaks RESP.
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
    /// Creates a handler under the access rules of `config`, for a client that has sent nothing
    /// yet.
    pub fn new(protocol: Protocol, client: ClientAddress, config: PortConfig) -> Self {
        config.publish_limits();
        Handler::admitted(protocol, client, config.access.gate(), BytesMut::new(), config)
    }

    /// Creates a handler for an admitted client that has already sent `input`. Its clock starts at
    /// zero.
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

    /// Returns the handler's buffers and timers.
    #[inline]
    pub fn connection(&self) -> &Connection {
        either!(self, it => &it.core.connection)
    }

    /// Returns the connection mutably, for inputs that are independent of the protocol.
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

    /// Attaches the client's entry in the port's client list, which the handler keeps up to date
    /// from then on.
    pub(crate) fn register(&mut self, registration: Arc<Registration>) {
        if let Handler::Redis(it) = self {
            it.core.batcher.decoder.set_node(registration.clone());
        }
        either!(self, it => it.core.batcher.register(registration));
    }

    /// Restores the state that the previous process saved for this connection.
    pub(crate) fn resume(&mut self, mut resumed: SavedConnection) {
        if let Some(credentials) = resumed.credentials.take() {
            either!(self, it => it.core.batcher.gate.resume(credentials));
        }
        if let Handler::Redis(it) = self {
            it.resume(resumed);
        }
    }

    /// Sets the waker that is woken when messages arrive and the handler must be polled.
    pub fn set_waker(&mut self, waker: Waker) {
        if let Handler::Redis(it) = self {
            it.set_waker(&waker);
        }
        self.connection_mut().waker = waker;
    }

    /// Advances the handler as far as possible and returns the next step for the caller.
    #[inline]
    pub fn poll(&mut self, now: Duration) -> Step {
        either!(self, it => it.poll(now))
    }

    /// Returns whether the handler only waits for its batch or, if it has none, for the client's
    /// next request. A poll would then return [`Step::Wait`], without output or a timeout, so the
    /// owner may skip it.
    #[inline]
    pub fn is_quiet(&self) -> bool {
        match self {
            Handler::Memcached(it) => it.core.is_quiet(),
            Handler::Redis(it) => it.is_quiet(),
        }
    }

    /// Returns whether the caller should read from the socket.
    #[inline]
    pub fn wants_input(&self) -> bool {
        either!(self, it => it.core.wants_input(it.flow()))
    }

    /// Returns how many bytes of the current value are missing. The input buffer already has
    /// capacity for them. Returns `None` if new bytes go to the backlog.
    #[inline]
    pub(crate) fn missing_bytes(&self) -> Option<usize> {
        either!(self, it => it.core.missing_bytes())
    }

    /// Records that `bytes` bytes were appended to the input buffer. 0 means end of input.
    #[inline]
    pub fn handle_input(&mut self, now: Duration, bytes: usize) {
        if let Handler::Redis(it) = self {
            it.handle_input(now, bytes);
        }
        self.connection_mut().handle_input(now, bytes);
    }

    /// Aborts the connection after a socket error.
    pub fn handle_broken(&mut self) {
        match self {
            Handler::Memcached(it) => it.core.connection.abort(Ending::Orderly),
            Handler::Redis(it) => it.abort(Ending::Orderly),
        }
    }

    /// Returns the next replies to write. The caller must advance them by the number of bytes
    /// written.
    #[inline]
    pub fn output(&mut self) -> Option<&mut Replies> {
        let is_withheld = either!(self, it => it.withholds_replies());
        self.connection_mut().outbox.first().filter(|_| !is_withheld)
    }

    /// Returns whether the replies of the next batch may be written directly to the socket. That
    /// requires that the client wants them and that no other output is queued. Replies to a client
    /// with a cache must be sent together with their invalidations instead.
    #[inline]
    pub fn may_write_directly(&self) -> bool {
        either!(self, it => it.core.connection.outbox.is_empty() && !it.withholds_replies())
            && !self.redis().is_some_and(RedisHandler::filters_replies)
    }

    /// Decodes the next batch. Call this after [`Step::Decode`].
    #[inline]
    pub fn decode(&mut self) {
        match self {
            Handler::Memcached(it) => it.core.decode(),
            Handler::Redis(it) => it.decode(),
        }
    }

    /// Returns the check that [`Step::Hash`] is waiting for, or `None` if another connection has
    /// completed it in the meantime.
    pub fn password_check(&self) -> Option<PasswordCheck> {
        either!(self, it => it.core.batcher.gate.password_check(it.core.batcher.login.as_ref()))
    }

    /// Takes the batch for the service. Call this right after [`Step::Call`]. The batch returns to
    /// `origin`, which must pass it to [`Handler::handle_finished`]. If another batch [is in
    /// flight](Handler::is_batch_in_flight), this one is a follow-up.
    #[inline]
    pub fn take_batch(&mut self, now: Duration, origin: Arc<dyn BatchOrigin>) -> Box<Batch> {
        either!(self, it => it.take_batch(now, origin))
    }

    /// Returns whether the service currently has a batch of this handler.
    #[inline]
    pub fn is_batch_in_flight(&self) -> bool {
        either!(self, it => it.core.exchange.is_in_flight)
    }

    /// Returns whether the handler must be woken when its batch returns with the replies already
    /// written. If not, it can sleep until the client sends more.
    #[inline]
    pub(crate) fn awaits_batch(&self) -> bool {
        either!(self, it => it.core.awaits_batch())
            || self.redis().is_some_and(RedisHandler::gets_unsolicited_output)
    }

    /// Records where the leader has logged the newest batch. Call this before that batch returns.
    #[inline]
    pub fn handle_place(&mut self, place: LogPosition) {
        if let Handler::Redis(it) = self {
            it.handle_place(place);
        }
    }

    /// Handles the return of the oldest batch in flight.
    #[inline]
    pub fn handle_finished(&mut self, now: Duration, finished: FinishedBatch, delivery: Delivery) {
        either!(self, it => it.handle_finished(now, finished, delivery));
    }

    /// Returns the next batch's transaction if it belongs to a *watch*, which follows the changes
    /// under a key prefix, for example with `XREAD`.
    #[inline]
    pub fn watch(&self) -> Option<&Transaction> {
        either!(self, it => it.core.watch())
    }

    /// Handles the reply to a [`Step::Watch`].
    pub fn handle_watched(&mut self, now: Duration, out: Replies) {
        either!(self, it => it.handle_watched(now, out));
    }

    /// Takes the next request of a blocking command, for the service. Call this right after
    /// [`Step::Ask`].
    pub fn take_call(&mut self) -> Option<Call> {
        self.redis_mut()?.take_call()
    }

    /// Handles the reply to the last call that [wants one](Call::wants_reply).
    pub fn handle_call_reply(&mut self, now: Duration, finished: FinishedBatch) {
        if let Handler::Redis(it) = self {
            it.update_waiter(|waiter| waiter.handle_reply(now, finished));
        }
    }

    /// Handles the leader's early notice that it has queued a blocking command. This *receipt*
    /// arrives before the reply to the last call.
    pub fn handle_receipt(&mut self, receipt: &KeysReply) {
        if let Handler::Redis(it) = self {
            it.update_waiter(|waiter| waiter.handle_receipt(receipt));
        }
    }

    /// Returns whether a blocking command is waiting for an element, or an `XREAD` for a change.
    pub fn is_waiting(&self) -> bool {
        self.redis().is_some_and(RedisHandler::is_waiting)
    }

    /// Returns whether this process must now shut down at the client's request.
    pub(crate) fn ends_process(&self) -> bool {
        either!(self, it => it.core.ends_process())
    }

    /// If the connection ended in order to move to the next process, takes its saved state and
    /// remaining input.
    pub(crate) fn take_moved(&mut self) -> Option<(SavedConnection, BytesMut)> {
        either!(self, it => it.core.take_moved())
    }
}
