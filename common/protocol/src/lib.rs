//! The client protocols. Each protocol has its own directory and only translates between bytes and
//! requests or responses. This crate performs no IO and reads no clock.
//!
//! To add a protocol, add its directory, a variant of [`Protocol`], and a handler in the `frontend`
//! crate.

mod decoder;
pub mod memcached;

mod replies;
pub mod resp;
mod subscription;
mod tracking;

use base::telemetry::commands::ErrorStats;
use bytes::Bytes;
use model::request::{List, Request};
use model::response::Response;
use model::transaction::ReplyEncoding;

use memcached::Memcached;

pub use decoder::{
    BatchEnd, Decoder, Login, Notice, Parsed, RdbFraming, RdbRequest, Unauthenticated,
};

pub use replies::{ErrorCause, Mark, Relayed, Replies};
pub use subscription::{Change, Topic};
pub use tracking::{Invalidation, TrackingMode, TrackingOptions};

/// The protocol of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Protocol {
    /// memcached's text, meta and binary protocols. Nodes also use this encoding for replies to
    /// each other.
    #[default]
    Memcached,
    /// Redis's protocol, RESP2 and RESP3.
    Resp,
}

impl Protocol {
    /// Detects a client's protocol from the first bytes that it sent. Returns `None` if more bytes
    /// are needed.
    pub fn of_client(input: &[u8]) -> Option<Protocol> {
        resp::is_resp(input)
            .map(|is_resp| if is_resp { Protocol::Resp } else { Protocol::Memcached })
    }

    /// Returns the protocol in which one client sent these requests. A [`Request::Replied`] is
    /// ignored, because it carries no protocol and is answered identically in all of them.
    #[inline]
    pub fn from_requests(requests: &[Request]) -> Protocol {
        let first = requests.iter().find(|request| !matches!(request, Request::Replied(_)));
        match first.and_then(Request::transaction).map(|transaction| transaction.form) {
            Some(ReplyEncoding::Resp2 | ReplyEncoding::Resp3) => Protocol::Resp,
            Some(ReplyEncoding::Packed) | None => Protocol::Memcached,
        }
    }

    /// Formats the error line that rejects a client whose first bytes were `input`. `error` is the
    /// reason in memcached's format, and is converted for a Redis client.
    pub fn rejection_line(input: &[u8], error: &str) -> String {
        match input.first() {
            Some(&resp::ARRAY) => format!("{}\r\n", error.replacen("CLIENT_ERROR", "-ERR", 1)),
            _ => format!("{error}\r\n"),
        }
    }

    /// Encodes a response to `request` and appends it to `out`.
    #[inline(always)]
    pub fn encode(self, request: &Request, response: Response<'_>, out: &mut Replies) {
        match self {
            Protocol::Memcached => Memcached::encode(request, response, out),
            Protocol::Resp => resp::encode::encode(request, response, out),
        }
    }

    /// Returns the maximum number of bytes that an item with this key occupies on a page of `list`.
    /// Only memcached clients send such list requests.
    pub fn max_list_entry_bytes(self, list: &List, key: &[u8]) -> usize {
        Memcached::max_list_entry_bytes(list, key)
    }

    /// Counts the framed replies that report a failure of the store or a reached limit.
    #[inline]
    pub fn count_refusals(self, replies: &Replies) -> u64 {
        match self {
            Protocol::Memcached => Memcached::count_refusals(replies),
            Protocol::Resp => replies.count_causes() as u64,
        }
    }

    /// Counts the refusals among the replies to `requests`, like `count_refusals`. If there are
    /// none, the replies are final, and their errors are recorded in `stats` if the protocol has
    /// error codes.
    #[inline]
    pub fn inspect(self, replies: &Replies, requests: &[Request], stats: &ErrorStats) -> u64 {
        let refusals = self.count_refusals(replies);
        if self == Protocol::Resp && refusals == 0 {
            resp::scan::record_errors(replies, requests, stats);
        }
        refusals
    }

    /// Returns whether the first of these encoded replies is a refusal.
    #[inline]
    pub fn begins_with_refusal(self, replies: &Replies) -> bool {
        match self {
            Protocol::Memcached => Memcached::begins_with_refusal(replies),
            Protocol::Resp => replies.cause_at(0).is_some(),
        }
    }

    /// Strips the `END` line from a relayed reply. A memcached request can be split in two. The
    /// node that answers the first half treats it as a complete request, so its reply ends with
    /// `END`, which the client must not see yet. Returns `None` if the reply is a refusal.
    pub fn strip_end_line(self, relayed: &Bytes) -> Option<Bytes> {
        Memcached::strip_end_line(relayed)
    }

    /// Appends replies relayed from another node. If that node sent no causes of errors, they are
    /// inferred from the error texts.
    #[inline]
    pub fn relay(self, Relayed { bytes, causes }: Relayed, out: &mut Replies) {
        if self == Protocol::Resp {
            for (offset, cause) in causes.unwrap_or_else(|| resp::causes::causes_in(&bytes)) {
                out.add_cause(offset, cause);
            }
        }
        out.append(bytes);
    }
}
