//! The interface between a connection's handler and the decoder for its protocol.
//!
//! The handler, in the `frontend` crate, calls [`Decoder::decode`] and groups the requests into
//! *batches*, which are executed together. A *port* is the listener that the client connected to.
//! The port's own replies, such as login errors, also take the form of requests, so that they stay
//! in order with the other replies.

use bytes::{Bytes, BytesMut};
use model::commands::acl::Denial;
use model::limits::MAX_ITEM_BYTES;
use model::request::{Request, WriteIds};
use model::response::Refusal;
use model::transaction::Scope;

/// Decodes one client's byte stream into [`Request`]s. The node that executes a request
/// [encodes](crate::Protocol::encode) its responses, and needs only the request to do so.
pub trait Decoder {
    /// Whether a failed login attempt logs out a client that was already logged in.
    const FAILED_LOGIN_LOGS_OUT: bool;

    /// Creates the decoder for a new connection. Until [`Decoder::admit`] is called, it accepts
    /// only what is needed to log in.
    fn before_login() -> Self;

    /// Allows the client to send any request from now on, with values of up to `max_value_bytes`.
    fn admit(&mut self, max_value_bytes: usize);

    /// Returns whether the client has not been admitted yet.
    fn awaits_login(&self) -> bool;

    /// Records the permissions of the user who logged in. The port still checks every request.
    fn set_user(&mut self, _scope: Scope) {}

    /// Records that the port no longer requires a login.
    fn clear_user(&mut self) {}

    /// Applies a new value size limit to an already decoded request, if the protocol supports that.
    fn apply_limit(_request: &mut Request, _max_value_bytes: usize) {}

    /// Decodes the next request and removes it from the front of `input`. Every call must pass the
    /// same buffer, with any new bytes appended.
    fn decode(&mut self, input: &mut BytesMut) -> Parsed;

    /// Returns whether the last [`Parsed::Incomplete`] only meant that the next request must start
    /// a new batch.
    #[inline]
    fn is_paused(&self) -> bool {
        false
    }

    /// If nothing more may be decoded until the last request has been answered, returns the reason.
    #[inline]
    fn ends_batch(&self) -> Option<BatchEnd> {
        None
    }

    /// Returns the write ids of the last request, if it is a write that has them.
    #[inline]
    fn ids(&self) -> Option<WriteIds> {
        None
    }

    /// Returns the number of bytes still missing from the current value. `input` already has
    /// capacity for them.
    fn missing_bytes(&self, input: &BytesMut) -> usize;

    /// Returns the memory held for incomplete requests, not counting the input buffer.
    #[inline]
    fn held_bytes(&self) -> usize {
        0
    }

    /// Interprets a request from a client that has not logged in, either as a login or by replacing
    /// it with a request that has no effect.
    fn as_login(request: Request) -> Unauthenticated;

    /// Returns a request whose reply informs the client of `notice`. If `silent` is set, the client
    /// has asked for no reply.
    fn notice_request(&mut self, notice: Notice, silent: bool) -> Request;

    /// Returns a request whose reply tells the client that its user lacks permission. If `silent`
    /// is set, the client has asked for no reply.
    fn deny(&mut self, _denial: &Denial, silent: bool) -> Request {
        self.notice_request(Notice::NotPermitted, silent)
    }
}

/// The result of one decoding step.
#[derive(Debug)]
pub enum Parsed {
    /// A complete request.
    Request(Request),
    /// The client sent a login step.
    Login(Login),
    /// The client asked this process to shut down.
    Shutdown {
        /// Whether the arguments of `shutdown` are valid.
        is_valid: bool,
    },
    /// More bytes are needed.
    Incomplete,
    /// The start of the next request cannot be found, so the connection must be closed.
    Broken,
}

/// Why a request is the last of its batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchEnd {
    /// Later requests depend on this request's reply.
    AwaitsReply,
    /// The connection closes after this request's reply.
    Closes,
}

/// The RDB file that a client asks for with `SYNC`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RdbRequest {
    /// How the end of the file is indicated.
    pub framing: RdbFraming,
    /// Whether the file contains only the function libraries and no keys.
    pub has_only_functions: bool,
}

/// How a client recognizes the end of an RDB file.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum RdbFraming {
    /// The file is preceded by `$LENGTH`.
    #[default]
    Length,
    /// The file is preceded by `$EOF:MARK` and followed by the mark.
    Mark,
}

/// The meaning of a request from a client that has not logged in.
#[derive(Debug)]
pub enum Unauthenticated {
    /// A step of a login.
    Login(Login),
    /// Anything other than a login. The contained request produces the reply.
    Other(Request),
}

/// A step of a login.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Login {
    /// The client asks which login methods are supported.
    Methods,
    /// The client presents a user name and a password.
    Password {
        /// The user's name.
        name: Bytes,
        /// The user's password.
        password: Bytes,
    },
    /// The client tried an unsupported method, or sent a malformed message.
    Unsupported,
    /// The client logs out.
    End,
}

/// A reply that the port generates itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Notice {
    /// The list of supported login methods.
    LoginMethods,
    /// The login has succeeded.
    LoggedIn,
    /// The client has logged out.
    LoggedOut,
    /// The name or the password is wrong.
    LoginFailed,
    /// This port has no users.
    NoLogins,
    /// The user does not have permission for this request.
    NotPermitted,
    /// Clients are not allowed to shut down this process.
    NoShutdown,
    /// The arguments of `shutdown` are invalid.
    BadShutdown,
    /// The port refused the request without forwarding it.
    Refused(Refusal),
}

/// Reserves capacity in `input` for a request whose announced size is `bytes`, to avoid repeated
/// reallocation. For a very large request, the full size is reserved only after the client has sent
/// part of it.
pub(crate) fn reserve_for_request(bytes: usize, input: &mut BytesMut) {
    /// Extra capacity, so that the last read is a short read, which shows that the socket is
    /// drained.
    const SLACK_BYTES: usize = 256;
    let bytes = if input.len() < MAX_ITEM_BYTES / 2 { bytes.min(MAX_ITEM_BYTES) } else { bytes };
    input.reserve(bytes - input.len() + SLACK_BYTES);
}
