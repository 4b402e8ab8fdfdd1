//! The client side of the memcached text protocol: request encoding and reply parsing.
//!
//! The reference is memcached's `doc/protocol.txt` (1.6). Any other input from a peer is parsed as
//! `Line::Garbage` and never causes a panic.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use model::limits::{MAX_GET_LINE_BYTES, MAX_KEY_BYTES};
use model::operation::{Delta, StoreVerb};
use model::transaction::Reply;

use crate::error::Error;

/// The maximum length of a reply line, excluding any data block. In practice, the longest lines are
/// `STAT` lines and error messages.
pub const MAX_REPLY_LINE_BYTES: usize = 4096;

/// The maximum size of the token that carries a write's session ids in its request line, including
/// the text that introduces it. Servers use these ids to recognize retries.
pub(crate) const TOKEN_BYTES: usize = 64;

/// The prefix of the error message used for an `ERROR` reply.
pub(crate) const UNKNOWN_COMMAND: &str = "the server does not know this command: ERROR";

/// A transaction with no conditions or commands, which tests whether a server supports
/// transactions. It is harmless even if the server does not know `txn` and therefore parses the
/// data block as another command.
pub(crate) const EMPTY_TRANSACTION: &[u8] = b"txn 4\r\n\x02\0\0\0\r\n";

/// One line of a reply, without its line ending.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the names are those of memcached's protocol")]
pub enum Line<'a> {
    Stored,
    NotStored,
    Exists,
    NotFound,
    Deleted,
    Touched,
    Ok,
    End,
    /// The new number after `incr` or `decr`.
    Number(u64),
    /// The header of a value. A data block of `bytes` bytes and a line ending follow.
    Value {
        key: &'a [u8],
        flags: u32,
        bytes: usize,
        cas: Option<u64>,
    },
    Stat {
        name: &'a [u8],
        value: &'a [u8],
    },
    Version(&'a [u8]),
    /// The reply to a meta command. A data block follows if `bytes` is set.
    Meta {
        status: Status,
        bytes: Option<usize>,
        flags: &'a [u8],
    },
    /// The header of a transaction's reply. A data block of `bytes` bytes follows.
    Transaction {
        bytes: usize,
    },
    /// `ERROR`, with the text that some servers append.
    Error(&'a [u8]),
    ClientError(&'a [u8]),
    ServerError(&'a [u8]),
    /// A line that is not valid in the protocol.
    Garbage,
}

/// The result of a meta command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Status {
    /// The command succeeded (`HD`, `VA` or `ME`).
    Done,
    /// The item does not exist (`EN` or `NF`).
    NotFound,
    /// The item was not stored (`NS`).
    NotStored,
    /// The item has a different cas token (`EX`).
    Exists,
}

impl<'a> Line<'a> {
    /// Parses a line. An invalid line is [`Line::Garbage`].
    #[inline]
    pub fn parse(line: &'a [u8]) -> Line<'a> {
        let (word, rest) = split_word(line);
        match (word, rest.is_empty()) {
            (b"STORED", true) => Line::Stored,
            (b"NOT_STORED", true) => Line::NotStored,
            (b"EXISTS", true) => Line::Exists,
            (b"NOT_FOUND", true) => Line::NotFound,
            (b"DELETED", true) => Line::Deleted,
            (b"TOUCHED", true) => Line::Touched,
            (b"OK", true) => Line::Ok,
            (b"END", true) => Line::End,
            (b"VALUE", false) => parse_value(rest).unwrap_or(Line::Garbage),
            (b"STAT", false) => {
                let (name, value) = split_word(rest);
                Line::Stat { name, value }
            }
            (b"VERSION", _) => Line::Version(rest),
            (b"HD", _) => Line::Meta { status: Status::Done, bytes: None, flags: rest },
            (b"ME", false) => {
                Line::Meta { status: Status::Done, bytes: None, flags: split_word(rest).1 }
            }
            (b"VA", false) => {
                let (bytes, flags) = split_word(rest);
                let bytes = parse_number(bytes).and_then(|bytes| usize::try_from(bytes).ok());
                match bytes {
                    Some(_) => Line::Meta { status: Status::Done, bytes, flags },
                    None => Line::Garbage,
                }
            }
            (b"EN" | b"NF", _) => Line::Meta { status: Status::NotFound, bytes: None, flags: rest },
            (b"NS", _) => Line::Meta { status: Status::NotStored, bytes: None, flags: rest },
            (b"EX", _) => Line::Meta { status: Status::Exists, bytes: None, flags: rest },
            (b"TXN", false) => parse_number(rest)
                .and_then(|bytes| usize::try_from(bytes).ok())
                .map_or(Line::Garbage, |bytes| Line::Transaction { bytes }),
            (b"ERROR", _) => Line::Error(rest),
            (b"CLIENT_ERROR", _) => Line::ClientError(rest),
            (b"SERVER_ERROR", _) => Line::ServerError(rest),
            (digits, true) => parse_number(digits).map_or(Line::Garbage, Line::Number),
            _ => Line::Garbage,
        }
    }
}

/// A page of keys in byte order, read from a single snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The keys on this page.
    pub keys: Vec<Vec<u8>>,
    /// The cursor for the next page, or `None` if this is the last page.
    pub next: Option<Vec<u8>>,
}

/// An item's key and metadata in a listing.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Listed {
    /// The item's key.
    pub key: Vec<u8>,
    /// The expiry time as a Unix timestamp, or `None` if the item never expires or the listing
    /// omits expiry times.
    pub expires: Option<u64>,
    /// The item's approximate size, or 0 if the listing omits sizes.
    pub bytes: usize,
}

/// A reply to `ml`.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ListedPage {
    /// The items of this page.
    pub items: Vec<Listed>,
    /// The cursor for the next page, as in [`Page`].
    pub next: Option<Vec<u8>>,
}

impl ListedPage {
    /// Parses one line of the reply, either `KY <key in base64> b <flags>*` or `EN [<next>]`.
    /// Returns whether it was the last line, or `None` if it has neither form.
    pub(crate) fn parse_line(&mut self, line: &[u8]) -> Option<bool> {
        if line == b"EN" {
            return Some(true);
        }
        if let Some(next) = line.strip_prefix(b"EN ") {
            self.next = Some(next.to_vec());
            return Some(true);
        }
        let mut words = line.strip_prefix(b"KY ")?.split(|byte| *byte == b' ');
        let key = STANDARD.decode(words.next()?).ok()?;
        words.next().filter(|word| *word == b"b")?;
        let mut listed = Listed { key, ..Listed::default() };
        for word in words {
            match word {
                [b's', bytes @ ..] => listed.bytes = usize::try_from(parse_number(bytes)?).ok()?,
                // `-1`, which means no expiry, does not parse and becomes `None`.
                [b'x', at @ ..] => listed.expires = parse_number(at),
                _ => return None,
            }
        }
        self.items.push(listed);
        Some(false)
    }
}

fn split_word(line: &[u8]) -> (&[u8], &[u8]) {
    match memchr::memchr(b' ', line) {
        Some(at) => (&line[..at], &line[at + 1..]),
        None => (line, &[]),
    }
}

fn parse_value(rest: &[u8]) -> Option<Line<'_>> {
    let (key, rest) = split_word(rest);
    let (flags, rest) = split_word(rest);
    let (bytes, cas) = split_word(rest);
    let cas = if cas.is_empty() { None } else { Some(parse_number(cas)?) };
    let flags = u32::try_from(parse_number(flags)?).ok()?;
    let bytes = usize::try_from(parse_number(bytes)?).ok()?;
    (!key.is_empty()).then_some(Line::Value { key, flags, bytes, cas })
}

/// Parses an unsigned decimal number. Returns `None` if the input is malformed or overflows.
pub fn parse_number(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() || digits.len() > 20 {
        return None;
    }
    digits.iter().try_fold(0u64, |number, byte| {
        if !byte.is_ascii_digit() {
            return None;
        }
        number.checked_mul(10)?.checked_add(u64::from(byte - b'0'))
    })
}

/// Rejects a key that cannot be sent in a text protocol line.
pub fn check_key(key: &[u8]) -> Result<(), Error> {
    let why = if key.is_empty() {
        "it is empty"
    } else if key.len() > MAX_KEY_BYTES {
        "it is longer than 250 bytes"
    } else if key.iter().any(|byte| *byte <= b' ' || *byte == 0x7f) {
        "it contains a space or a control character"
    } else {
        return Ok(());
    };
    let cut = &key[..key.len().min(60)];
    Err(Error::InvalidKey { key: cut.escape_ascii().to_string(), why })
}

/// Encodes a `get` or `gets` with all keys on one line. The store reads them from a single
/// snapshot.
pub(crate) fn encode_get(verb: &str, keys: &[impl AsRef<[u8]>]) -> Result<Vec<u8>, Error> {
    let mut line = Vec::with_capacity(64);
    line.extend_from_slice(verb.as_bytes());
    for key in keys {
        check_key(key.as_ref())?;
        line.push(b' ');
        line.extend_from_slice(key.as_ref());
    }
    if line.len() > MAX_GET_LINE_BYTES {
        let text = format!(
            "the keys of one get take {} bytes, but the limit is {MAX_GET_LINE_BYTES}; ask \
                 for fewer keys at once",
            line.len()
        );
        return Err(Error::ClientError(text));
    }
    line.extend_from_slice(b"\r\n");
    Ok(line)
}

pub(crate) fn encode_store(
    verb: StoreVerb,
    key: &[u8],
    flags: u32,
    exptime: i64,
    value: &[u8],
) -> Result<Vec<u8>, Error> {
    check_key(key)?;
    let word = match verb {
        StoreVerb::Set => "set",
        StoreVerb::Add => "add",
        StoreVerb::Replace => "replace",
        StoreVerb::Append(_) => "append",
        StoreVerb::Prepend(_) => "prepend",
        StoreVerb::Cas(_) => "cas",
    };
    let mut number = itoa::Buffer::new();
    let mut out = Vec::with_capacity(key.len() + value.len() + 80 + TOKEN_BYTES);
    out.extend_from_slice(word.as_bytes());
    out.push(b' ');
    out.extend_from_slice(key);
    out.push(b' ');
    out.extend_from_slice(number.format(flags).as_bytes());
    out.push(b' ');
    out.extend_from_slice(number.format(exptime).as_bytes());
    out.push(b' ');
    out.extend_from_slice(number.format(value.len()).as_bytes());
    if let StoreVerb::Cas(token) = verb {
        out.push(b' ');
        out.extend_from_slice(number.format(token).as_bytes());
    }
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
    Ok(out)
}

pub(crate) fn encode_delete(key: &[u8]) -> Result<Vec<u8>, Error> {
    check_key(key)?;
    Ok([b"delete ", key, b"\r\n"].concat())
}

pub(crate) fn encode_touch(key: &[u8], exptime: i64) -> Result<Vec<u8>, Error> {
    check_key(key)?;
    Ok([b"touch ", key, b" ", itoa::Buffer::new().format(exptime).as_bytes(), b"\r\n"].concat())
}

pub(crate) fn encode_arithmetic(key: &[u8], delta: Delta) -> Result<Vec<u8>, Error> {
    check_key(key)?;
    let (word, delta): (&[u8], u64) = match delta {
        Delta::Incr(delta) => (b"incr ", delta),
        Delta::Decr(delta) => (b"decr ", delta),
    };
    Ok([word, key, b" ", itoa::Buffer::new().format(delta).as_bytes(), b"\r\n"].concat())
}

pub(crate) fn encode_transaction(body: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(body.len() + 32 + TOKEN_BYTES);
    for part in [b"txn ", itoa::Buffer::new().format(body.len()).as_bytes(), b"\r\n", body, b"\r\n"]
    {
        out.extend_from_slice(part);
    }
    out
}

/// Appends a command to `out` in the Redis protocol.
pub fn put_redis_command(words: &[&[u8]], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        for part in
            [b"$", itoa::Buffer::new().format(word.len()).as_bytes(), b"\r\n", word, b"\r\n"]
        {
            out.extend_from_slice(part);
        }
    }
}

pub(crate) fn encode_stats(what: &str) -> Result<Vec<u8>, Error> {
    if what.bytes().any(|byte| byte.is_ascii_control()) || what.len() > MAX_KEY_BYTES {
        return Err(Error::ClientError("stats: the arguments contain control characters".into()));
    }
    let gap = if what.is_empty() { "" } else { " " };
    Ok(format!("stats{gap}{what}\r\n").into_bytes())
}

// Types for expected and received replies.

/// The maximum length of a `STAT` line that contains JSON. Even the largest cluster's status is
/// much shorter.
const MAX_JSON_BYTES: usize = 4 * 1024 * 1024;

/// An item returned by a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Value {
    /// The key, as in the request.
    pub key: Vec<u8>,
    /// The flags that were stored with the item. The store does not interpret them.
    pub flags: u32,
    /// The token to pass to `cas`, or `None` if the item was read with `get`.
    pub cas: Option<u64>,
    /// The bytes stored under the key.
    pub value: Vec<u8>,
}

/// The set of replies that are valid for a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Expect {
    /// `STORED`, `NOT_STORED`, `EXISTS`, `NOT_FOUND`
    Store,
    /// `DELETED`, `NOT_FOUND`
    Delete,
    /// `TOUCHED`, `NOT_FOUND`
    Touch,
    /// A number or `NOT_FOUND`.
    Number,
    /// Up to `at_most` values, then `END`.
    Values { at_most: usize, max_value_bytes: usize },
    /// Any reply to a meta command, with or without a value.
    Meta { max_value_bytes: usize },
    /// `OK`
    Ok,
    /// Up to `at_most` `KY` lines, then `EN`.
    Page { at_most: usize },
    /// `VERSION ...`
    Version,
    /// `STAT` lines, then `END`.
    Stats,
    /// A single `STAT` line, which may be long, then `END`.
    Json,
    /// A `TXN` line and its data block.
    Transaction,
}

impl Expect {
    /// Returns the maximum line length of the reply, excluding any data block.
    pub(super) fn max_line_bytes(self) -> usize {
        match self {
            Expect::Json => MAX_JSON_BYTES,
            _ => MAX_REPLY_LINE_BYTES,
        }
    }
}

/// A complete reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// `STORED`
    Stored,
    /// `NOT_STORED`
    NotStored,
    /// `EXISTS`
    Exists,
    /// `NOT_FOUND`
    NotFound,
    /// `DELETED`
    Deleted,
    /// `TOUCHED`
    Touched,
    /// `OK`
    Ok,
    /// The result of `incr` or `decr`.
    Number(u64),
    /// The items found by `get` or `gets`.
    Values(Vec<Value>),
    /// The reply to a meta command, with its flags and value.
    Meta(Status, Flags, Vec<u8>),
    /// The reply to `ml`.
    Page(ListedPage),
    /// The reply to `txn`.
    Transaction(Reply),
    /// The text after `VERSION`.
    Version(String),
    /// The names and values in a reply to `stats`.
    Stats(Vec<(String, String)>),
    /// The text after `CLIENT_ERROR`.
    ClientError(String),
    /// The text after `SERVER_ERROR`.
    ServerError(Vec<u8>),
}

/// The flags in a reply to a meta command.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Flags(pub(super) Vec<u8>);

impl Flags {
    fn word(&self, letter: u8) -> Option<&[u8]> {
        self.0.split(|byte| *byte == b' ').find(|word| word.first() == Some(&letter))
    }

    /// Returns the text after `name=` in a reply to `me`.
    pub(crate) fn named(&self, name: &str) -> Option<&str> {
        let mut words = str::from_utf8(&self.0).ok()?.split(' ');
        words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
    }

    /// Returns whether the flag is present.
    pub(crate) fn contains(&self, letter: u8) -> bool {
        self.word(letter).is_some()
    }

    /// Returns the flag's numeric argument, if it has one.
    pub(crate) fn find(&self, letter: u8) -> Option<u64> {
        parse_number(&self.word(letter)?[1..])
    }

    /// Returns the flag's numeric argument, or 0 if it has none.
    pub(crate) fn number(&self, letter: u8) -> u64 {
        self.find(letter).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_recognizes_valid_reply_lines() {
        assert_eq!(Line::parse(b"STORED"), Line::Stored);
        assert_eq!(Line::parse(b"NOT_STORED"), Line::NotStored);
        assert_eq!(Line::parse(b"18446744073709551615"), Line::Number(u64::MAX));
        assert_eq!(
            Line::parse(b"VALUE a 7 3 9"),
            Line::Value { key: b"a", flags: 7, bytes: 3, cas: Some(9) }
        );
        assert_eq!(
            Line::parse(b"VALUE a 7 3"),
            Line::Value { key: b"a", flags: 7, bytes: 3, cas: None }
        );
        assert_eq!(Line::parse(b"STAT pid 7 8"), Line::Stat { name: b"pid", value: b"7 8" });
        assert_eq!(Line::parse(b"ERROR"), Line::Error(b""));
        let status = Status::Done;
        let flags = &b"f1 t-1"[..];
        assert_eq!(Line::parse(b"VA 3 f1 t-1"), Line::Meta { status, bytes: Some(3), flags });
        assert_eq!(Line::parse(b"SERVER_ERROR a b"), Line::ServerError(b"a b"));
    }

    #[test]
    fn parse_classifies_malformed_lines_as_garbage() {
        let lines: [&[u8]; 16] = [
            b"",
            b" ",
            b"STORED x",
            b"END x",
            b"stored",
            b"VALUE",
            b"VALUE a",
            b"VALUE a 1",
            b"VALUE a 1 -5",
            b"VALUE a 4294967296 5",
            b"VALUE a 1 99999999999999999999999",
            b"VALUE a 1 5 x",
            b"18446744073709551616",
            b"\xff\x00\x80",
            b"VA",
            b"VA x",
        ];
        for line in lines {
            assert_eq!(Line::parse(line), Line::Garbage, "{:?}", line.escape_ascii().to_string());
        }
    }

    #[test]
    fn check_key_rejects_invalid_keys() {
        assert!(check_key(b"a").is_ok());
        assert!(check_key(&[b'x'; 250]).is_ok());
        assert!(check_key("größe".as_bytes()).is_ok());
        for key in [&b""[..], &[b'x'; 251], b"a b", b"a\r\nset", b"a\0", b"\x7f"] {
            assert!(matches!(check_key(key), Err(Error::InvalidKey { .. })));
        }
    }

    #[test]
    fn encoders_produce_exact_wire_format() {
        let set = encode_store(StoreVerb::Cas(9), b"k", 7, -1, b"a\r\nb").unwrap();
        assert_eq!(set, b"cas k 7 -1 4 9\r\na\r\nb\r\n");
        assert_eq!(encode_get("gets", &["a", "b"]).unwrap(), b"gets a b\r\n");
        assert_eq!(encode_arithmetic(b"n", Delta::Decr(3)).unwrap(), b"decr n 3\r\n");
        let empty =
            model::transaction::Builder::default().body(model::transaction::ReplyShape::Branch, 0);
        assert_eq!(encode_transaction(&empty), EMPTY_TRANSACTION);
        assert_eq!(encode_stats("").unwrap(), b"stats\r\n");
        assert!(encode_stats("a\r\nflush_all").is_err());
        let many = vec!["k".repeat(250); MAX_GET_LINE_BYTES / 250];
        assert!(matches!(encode_get("get", &many), Err(Error::ClientError(_))));
    }
}
