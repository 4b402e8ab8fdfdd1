//! The replies to commands, before a protocol words them.
//!
//! The log and the table of sessions hold replies in this form:
//!
//! ```text
//! reply  code:u8, then by the code:
//!        0 OK; 1 nil; 2 nil for an array; 3 false; 4 true
//!        5 integer:number, the sign in the lowest bit
//!        6 bulk, 7 status, 8 error, 9 double, 10 text: bytes
//!        11 array, 12 set, 13 map: count:number, so many replies, of a map twice as many
//! ```

use bytes::{Buf, BufMut, Bytes};

use crate::limits::MAX_REPLY_DEPTH;
use collections::packing::{put_bytes, put_number, take_number};

/// The reply of a command, or its error.
pub type Answer = Result<Reply, Reply>;

/// The reply to a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// A word such as `OK`, without a line end in it.
    Status(Bytes),
    /// A code such as `ERR`, a blank and a text, without a line end in it.
    Error(Bytes),
    /// A number.
    Integer(i64),
    /// Any bytes.
    Bulk(Bytes),
    /// No value.
    Nil,
    /// No array: the conditions of the commands were not met.
    NilArray,
    /// True or false. Only scripts return it.
    Boolean(bool),
    /// A floating-point number, as text.
    Double(Bytes),
    /// Lines for people.
    Text(Bytes),
    /// Replies in their order.
    Array(Vec<Reply>),
    /// Replies without an order.
    Set(Vec<Reply>),
    /// Names with their values.
    Map(Vec<(Reply, Reply)>),
}

/// The reply to a transaction whose own would be too large.
pub const REPLY_TOO_LARGE: Reply =
    Reply::fixed_error("STORELIMIT the reply is too large, not executed: ask for less at once");

/// The reply to a transaction for whose effects the memory limit has no room.
pub const OUT_OF_MEMORY: Reply =
    Reply::fixed_error("OOM command not allowed when used memory > 'maxmemory'.");

/// The error for a command whose key has an item of another type.
pub const WRONG_TYPE: Reply =
    Reply::fixed_error("WRONGTYPE Operation against a key holding the wrong kind of value");

/// See [`Reply::is_limit`].
const LIMIT_CODE: &[u8] = b"STORELIMIT ";

/// What a protocol adds to each part of a reply, at most.
const PART_BYTES: usize = 24;

impl Reply {
    /// The reply to most writes.
    pub const OK: Reply = Reply::status("OK");

    /// Its [binary form](Reply::encode).
    pub const ENCODED_OK: &[u8] = &[0];

    /// A [`Reply::Status`].
    pub const fn status(word: &'static str) -> Reply {
        Reply::Status(Bytes::from_static(word.as_bytes()))
    }

    /// A [`Reply::Error`] with a fixed text.
    pub const fn fixed_error(text: &'static str) -> Reply {
        Reply::Error(Bytes::from_static(text.as_bytes()))
    }

    /// A [`Reply::Error`] whose text may quote a client. Line ends become blanks.
    pub fn error(text: impl Into<Vec<u8>>) -> Reply {
        let mut text = text.into();
        text.iter_mut().filter(|byte| matches!(byte, b'\r' | b'\n')).for_each(|byte| *byte = b' ');
        Reply::Error(text.into())
    }

    /// A [`Reply::Bulk`] with a copy of these bytes.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Reply {
        Reply::Bulk(Bytes::copy_from_slice(bytes.as_ref()))
    }

    /// A [`Reply::Integer`] for a count or a length.
    pub fn count(count: impl TryInto<i64>) -> Reply {
        Reply::Integer(count.try_into().unwrap_or(i64::MAX))
    }

    /// A map of fields with these names.
    pub(crate) fn named<N: AsRef<[u8]>>(fields: impl IntoIterator<Item = (N, Reply)>) -> Reply {
        Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
    }

    /// Whether it is a [`Reply::Error`].
    pub fn is_error(&self) -> bool {
        matches!(self, Reply::Error(_))
    }

    /// Whether it tells of a limit that Redis lacks. Its whole transaction then has no effect: no
    /// program for Redis expects that command to fail.
    ///
    /// These errors have a code of their own, because phpredis raises no exception for `ERR`.
    #[inline]
    pub fn is_limit(&self) -> bool {
        matches!(self, Reply::Error(text) if text.starts_with(LIMIT_CODE))
    }

    /// Such an error with the code `ERR`, which is how programs on the client library know it.
    pub fn limit_as_plain_error(&self) -> Option<Reply> {
        let Reply::Error(text) = self else { return None };
        Some(Reply::error([b"ERR ", text.strip_prefix(LIMIT_CODE)?].concat()))
    }

    /// The most bytes that it takes in any form.
    #[inline]
    pub fn bytes(&self) -> usize {
        PART_BYTES
            + match self {
                Reply::Status(bytes)
                | Reply::Error(bytes)
                | Reply::Bulk(bytes)
                | Reply::Double(bytes)
                | Reply::Text(bytes) => bytes.len(),
                Reply::Integer(_) | Reply::Nil | Reply::NilArray | Reply::Boolean(_) => 0,
                Reply::Array(parts) | Reply::Set(parts) => total_bytes(parts.iter()),
                Reply::Map(pairs) => total_bytes(pairs.iter().flat_map(|(name, it)| [name, it])),
            }
    }

    /// Appends the binary form.
    pub fn encode(&self, out: &mut impl BufMut) {
        let mut put = |code, bytes: &[u8]| {
            out.put_u8(code);
            put_bytes(bytes, out);
        };
        match self {
            Reply::Status(word) if word == "OK" => out.put_slice(Reply::ENCODED_OK),
            Reply::Nil => out.put_u8(1),
            Reply::NilArray => out.put_u8(2),
            Reply::Boolean(is_true) => out.put_u8(3 + u8::from(*is_true)),
            Reply::Integer(number) => {
                out.put_u8(5);
                put_number((number << 1 ^ number >> 63).cast_unsigned(), out);
            }
            Reply::Bulk(bytes) => put(6, bytes),
            Reply::Status(bytes) => put(7, bytes),
            Reply::Error(bytes) => put(8, bytes),
            Reply::Double(bytes) => put(9, bytes),
            Reply::Text(bytes) => put(10, bytes),
            Reply::Array(parts) | Reply::Set(parts) => {
                out.put_u8(if matches!(self, Reply::Array(_)) { 11 } else { 12 });
                put_number(parts.len() as u64, out);
                parts.iter().for_each(|part| part.encode(out));
            }
            Reply::Map(pairs) => {
                out.put_u8(13);
                put_number(pairs.len() as u64, out);
                for (name, value) in pairs {
                    name.encode(out);
                    value.encode(out);
                }
            }
        }
    }

    /// Like [`Reply::encode`], but `put_value` appends the bytes of bulk strings, and may share them.
    pub fn encode_with<O: BufMut>(&self, out: &mut O, put_value: &mut impl FnMut(&Bytes, &mut O)) {
        match self {
            Reply::Bulk(bytes) => {
                out.put_u8(6);
                put_number(bytes.len() as u64, out);
                put_value(bytes, out);
            }
            Reply::Array(parts) => {
                out.put_u8(11);
                put_number(parts.len() as u64, out);
                parts.iter().for_each(|part| part.encode_with(out, put_value));
            }
            other => other.encode(out),
        }
    }

    /// Decodes the binary form. `None` if the bytes are not exactly one reply.
    pub fn decode(bytes: &[u8]) -> Option<Reply> {
        Reply::decode_shared(bytes)
    }

    /// Like [`Reply::decode`]. It shares the values with a buffer that can do that. Only values may
    /// span two of its chunks.
    pub fn decode_shared(mut bytes: impl Buf) -> Option<Reply> {
        take(&mut bytes, 0).filter(|_| !bytes.has_remaining())
    }
}

#[inline(never)]
fn total_bytes<'a>(parts: impl Iterator<Item = &'a Reply>) -> usize {
    parts.map(Reply::bytes).sum()
}

fn number(input: &mut impl Buf) -> Option<u64> {
    let mut rest = input.chunk();
    let number = take_number(&mut rest)?;
    input.advance(input.chunk().len() - rest.len());
    Some(number)
}

fn take<B: Buf>(input: &mut B, depth: usize) -> Option<Reply> {
    let bytes = |input: &mut B| {
        let length = usize::try_from(number(input)?).ok()?;
        (length <= input.remaining()).then(|| input.copy_to_bytes(length))
    };
    // A transaction puts up to three arrays around the replies of its commands.
    let part = |input: &mut B| (depth < MAX_REPLY_DEPTH + 3).then(|| take(input, depth + 1))?;
    let parts = |input: &mut B| -> Option<Vec<Reply>> {
        (0..number(input)?).map(|_| part(input)).collect()
    };
    Some(match input.try_get_u8().ok()? {
        0 => Reply::OK,
        1 => Reply::Nil,
        2 => Reply::NilArray,
        code @ (3 | 4) => Reply::Boolean(code == 4),
        5 => {
            let number = number(input)?;
            Reply::Integer((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
        }
        6 => Reply::Bulk(bytes(input)?),
        7 => Reply::Status(bytes(input)?),
        8 => Reply::Error(bytes(input)?),
        9 => Reply::Double(bytes(input)?),
        10 => Reply::Text(bytes(input)?),
        11 => parts(input).map(Reply::Array)?,
        12 => parts(input).map(Reply::Set)?,
        13 => {
            let pairs = (0..number(input)?).map(|_| Some((part(input)?, part(input)?)));
            Reply::Map(pairs.collect::<Option<_>>()?)
        }
        _ => return None,
    })
}
