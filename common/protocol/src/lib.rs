//! The protocols of clients. Each is a [`Codec`] in a folder of its own, and only translates.
//! Pure: no IO, no clock.
//!
//! A new protocol needs its folder, a variant of [`Protocol`], and an arm where the port chooses the
//! codec of a connection.

mod codec;
pub mod memcached;
mod node;
mod replies;
pub mod resp;
mod subscription;
mod tracking;

use bytes::Bytes;
use model::request::{List, Request};
use model::response::Response;
use model::transaction::ReplyForm;

use memcached::Memcached;
use resp::Resp;

pub use codec::{
    BatchEnd, Codec, CodecState, Login, Notice, Parsed, RdbFraming, RespState, Unauthenticated,
};
pub use node::{ClientState, Node};
pub use replies::{ErrorCause, Mark, Relayed, Replies};
pub use subscription::{Change, Topic};
pub use tracking::{Invalidation, TrackingMode, TrackingOptions};

/// The protocol of a batch. With it, code that is not generic reaches the batch's [`Codec`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Protocol {
    /// memcached's protocols: text, meta and binary. Nodes answer each other in it, too.
    #[default]
    Memcached,
    /// Redis's protocol, RESP2 and RESP3.
    Resp,
}

/// Calls a function of the codec of `$protocol`.
macro_rules! dispatch {
    ($protocol:expr, $function:ident($($argument:expr),*)) => {
        match $protocol {
            Protocol::Memcached => Memcached::$function($($argument),*),
            Protocol::Resp => Resp::$function($($argument),*),
        }
    };
}

impl Protocol {
    /// The protocol of a client that has begun with `input`. `None` if more bytes must tell.
    pub fn of_client(input: &[u8]) -> Option<Protocol> {
        resp::is_resp(input)
            .map(|is_resp| if is_resp { Protocol::Resp } else { Protocol::Memcached })
    }

    /// The protocol in which these requests of one client have come. A [`Request::Replied`] does
    /// not tell, and is answered alike in all protocols.
    #[inline]
    pub fn of_requests(requests: &[Request]) -> Protocol {
        let first = requests.iter().find(|request| !matches!(request, Request::Replied(_)));
        match first.and_then(Request::transaction).map(|transaction| transaction.form) {
            Some(ReplyForm::Resp2 | ReplyForm::Resp3) => Protocol::Resp,
            Some(ReplyForm::Packed) | None => Protocol::Memcached,
        }
    }

    /// The line that turns away a client that has begun with `input`, for the reason in memcached's
    /// `error`.
    pub fn turning_away(input: &[u8], error: &str) -> String {
        match input.first() {
            Some(&resp::ARRAY) => format!("{}\r\n", error.replacen("CLIENT_ERROR", "-ERR", 1)),
            _ => format!("{error}\r\n"),
        }
    }

    /// See [`Codec::encode`].
    #[inline(always)]
    pub fn encode(self, request: &Request, response: Response<'_>, out: &mut Replies) {
        dispatch!(self, encode(request, response, out));
    }

    /// Appends the replies of another node. If that speaks a format before 6, their texts tell the
    /// causes of their errors.
    #[inline]
    pub fn relay(self, Relayed { bytes, causes }: Relayed, out: &mut Replies) {
        if self == Protocol::Resp {
            for (offset, cause) in causes.unwrap_or_else(|| resp::released::causes_in(&bytes)) {
                out.add_cause(offset, cause);
            }
        }
        out.append(bytes);
    }

    /// See [`Codec::listed_bytes`].
    pub fn listed_bytes(self, list: &List, key: &[u8]) -> usize {
        dispatch!(self, listed_bytes(list, key))
    }

    /// See [`Codec::begins_with_refusal`].
    pub fn begins_with_refusal(self, replies: &Replies) -> bool {
        dispatch!(self, begins_with_refusal(replies))
    }

    /// See [`Codec::without_end`].
    pub fn without_end(self, relayed: &Bytes) -> Option<Bytes> {
        dispatch!(self, without_end(relayed))
    }
}
