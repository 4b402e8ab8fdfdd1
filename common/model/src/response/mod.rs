//! The answers to requests, before a protocol words them.
//!
//! A request is answered by a sequence of responses, so no answer is collected in memory first:
//!
//! | request | responses |
//! | --- | --- |
//! | a get of several keys, or a touch that returns items | `Item` or `Miss` for each key, then `End` |
//! | a get of one item with its data (`MetaGet`) | `Item` or `Miss` |
//! | another write | `Written` |
//! | a transaction | `Replied`, or `Item` for a Redis client's `GET` of a plain item |
//! | a listing | `Listed` for each key, then `PageEnd` |
//! | any request that fails | `Refused` alone |

mod items;
pub mod refusal;

use std::fmt::Display;
use std::net::SocketAddr;

use bytes::Bytes;

use crate::operation::Outcome;
use crate::transaction::Reply;
use refusal::Refusal;

pub use items::{Found, Items, Lookups, Missing, PREFETCH_KEYS, Prefetcher};

/// The answer to a request, or a part of it.
#[derive(Clone, Copy)]
pub enum Response<'a> {
    /// The item under a requested key.
    Item(Hit<'a>),
    /// A requested key has no item.
    Miss,
    /// All requested keys are answered.
    End,
    /// A write was applied, now or earlier.
    Written {
        /// What it did.
        outcome: Outcome,
        /// The token of the item that it has stored now, if any.
        cas: Option<u64>,
        /// The item after the write, if the request [needs](crate::request::Confirm::needs_item) it.
        item: Option<Hit<'a>>,
    },
    /// A transaction has run, now or earlier.
    Replied(&'a Reply),
    /// An item on the page of a listing.
    Listed {
        /// The item.
        found: &'a Found<'a>,
        /// The Unix time of the page, in milliseconds.
        now_ms: u64,
    },
    /// The end of a page, with the key after which the next one begins, if there is one.
    PageEnd(Option<&'a [u8]>),
    /// The statistics that were asked for.
    Statistics(&'a Statistics),
    /// The counters of the statistics begin at 0 again.
    CountersReset,
    /// The servers that a client should use, the best first.
    Servers(&'a [SocketAddr]),
    /// All voters, for clients that spread their keys over them.
    Voters {
        /// Higher after each change of the voters.
        version: u64,
        /// Their addresses for clients.
        servers: &'a [SocketAddr],
    },
    /// The request was carried out. For one of [`Kind::Local`](crate::request::Kind::Local), the
    /// protocol knows the answer.
    Done,
    /// This node does not know what is asked for.
    Unsupported,
    /// The words after a topic of statistics are wrong.
    BadArguments,
    /// The request was not executed, or nobody knows.
    Refused(Refusal),
}

/// An item in a response.
#[derive(Clone, Copy)]
pub struct Hit<'a> {
    /// The item.
    pub found: &'a Found<'a>,
    /// Returns its value without a copy. That does not change when the item changes.
    pub share: &'a dyn Fn() -> Bytes,
}

/// Names with their values, in the order in which they are shown.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Statistics(Vec<(String, String)>);

impl Statistics {
    /// Adds a value. Its name is one word.
    pub fn put(&mut self, name: &str, value: impl Display) {
        self.0.push((name.to_owned(), value.to_string()));
    }

    /// The names with their values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }
}
