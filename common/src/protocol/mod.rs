//! The protocols of clients. Each is a [`Codec`] in a folder of its own, and only translates.
//! Pure: no IO, no clock.
//!
//! A new protocol needs its folder, a variant of [`Protocol`], and an arm where the port chooses the
//! codec of a connection.

mod codec;
pub mod memcached;
mod replies;

use bytes::Bytes;
use model::request::{List, Request};
use model::response::Response;

use memcached::Memcached;

pub use codec::{Codec, Login, Notice, Parsed, Unauthenticated};
pub use replies::{Mark, Replies};

/// The protocol of a batch. With it, code that is not generic reaches the batch's [`Codec`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Protocol {
    /// memcached's protocols: text, meta and binary. Nodes answer each other in it, too.
    #[default]
    Memcached,
}

/// Calls a function of the codec of `$protocol`.
macro_rules! dispatch {
    ($protocol:expr, $function:ident($($argument:expr),*)) => {
        match $protocol {
            Protocol::Memcached => Memcached::$function($($argument),*),
        }
    };
}

impl Protocol {
    /// See [`Codec::encode`].
    #[inline(always)]
    pub fn encode(self, request: &Request, response: Response<'_>, out: &mut Replies) {
        dispatch!(self, encode(request, response, out));
    }

    /// See [`Codec::listed_bytes`].
    pub fn listed_bytes(self, list: &List, key: &[u8]) -> usize {
        dispatch!(self, listed_bytes(list, key))
    }

    pub(crate) fn begins_with_refusal(self, replies: &Replies) -> bool {
        dispatch!(self, begins_with_refusal(replies))
    }

    pub(crate) fn without_end(self, relayed: &Bytes) -> Option<Bytes> {
        dispatch!(self, without_end(relayed))
    }
}
