//! The replies that a request may get, and those that it got.

use model::transaction::Reply;

use super::protocol::{ListedPage, MAX_REPLY_LINE_BYTES, Status, parse_number};

/// Longest `STAT` line with JSON. The status of the largest cluster is much shorter.
const MAX_JSON_BYTES: usize = 4 * 1024 * 1024;

/// An item that was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Value {
    /// The key, as in the request.
    pub key: Vec<u8>,
    /// The flags from the `set`, which mean nothing to the store.
    pub flags: u32,
    /// The token for `cas`. Only `gets` returns it.
    pub cas: Option<u64>,
    /// The value.
    pub value: Vec<u8>,
}

/// The valid replies to a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Expect {
    /// `STORED`, `NOT_STORED`, `EXISTS`, `NOT_FOUND`
    Store,
    /// `DELETED`, `NOT_FOUND`
    Delete,
    /// `TOUCHED`, `NOT_FOUND`
    Touch,
    /// a number, `NOT_FOUND`
    Number,
    /// At most this many values, then `END`.
    Values { at_most: usize, max_value_bytes: usize },
    /// Any answer to a meta command, with or without a value.
    Meta { max_value_bytes: usize },
    /// `OK`
    Ok,
    /// At most this many `KY` lines, then `EN`.
    Page { at_most: usize },
    /// `VERSION ...`
    Version,
    /// `STAT` lines, then `END`.
    Stats,
    /// As `Stats`, but one line may be long.
    Json,
    /// `TXN` and its block.
    Transaction,
}

impl Expect {
    /// The longest line of the reply, without a data block.
    pub(super) fn line_bytes(self) -> usize {
        match self {
            Expect::Json => MAX_JSON_BYTES,
            _ => MAX_REPLY_LINE_BYTES,
        }
    }
}

/// A complete reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Answer {
    Stored,
    NotStored,
    Exists,
    NotFound,
    Deleted,
    Touched,
    Ok,
    Number(u64),
    Values(Vec<Value>),
    /// The answer to a meta command, with its flags and value.
    Meta(Status, Flags, Vec<u8>),
    Page(ListedPage),
    Transaction(Reply),
    Version(String),
    Stats(Vec<(String, String)>),
    ClientError(String),
    ServerError(Vec<u8>),
}

/// The flags in an answer to a meta command.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Flags(pub(super) Vec<u8>);

impl Flags {
    fn word(&self, letter: u8) -> Option<&[u8]> {
        self.0.split(|byte| *byte == b' ').find(|word| word.first() == Some(&letter))
    }

    /// The text after `name=` in an answer to `me`.
    pub(crate) fn named(&self, name: &str) -> Option<&str> {
        let mut words = str::from_utf8(&self.0).ok()?.split(' ');
        words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
    }

    /// Whether the flag is present.
    pub(crate) fn has(&self, letter: u8) -> bool {
        self.word(letter).is_some()
    }

    /// The number after a flag, if there is one.
    pub(crate) fn find(&self, letter: u8) -> Option<u64> {
        parse_number(&self.word(letter)?[1..])
    }

    /// The number after a flag, or 0.
    pub(crate) fn number(&self, letter: u8) -> u64 {
        self.find(letter).unwrap_or(0)
    }
}
