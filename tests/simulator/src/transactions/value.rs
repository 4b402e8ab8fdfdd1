//! A protocol-independent representation of transaction replies.

use std::fmt;

use bytes::Bytes;
use model::transaction::{Reply, ReplyEncoding};

use super::{Command, Transaction, Verb};
use crate::answers::{failed, take_line};
use crate::history::Outcome;

/// A reply. Maps, sets and doubles are as in RESP2.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    Ok,
    /// The first word of an error.
    Error(Bytes),
    Integer(i64),
    Bulk(Bytes),
    Nil,
    Array(Vec<Value>),
}

impl Value {
    /// The error with this text.
    pub(crate) fn error(text: impl AsRef<[u8]>) -> Value {
        let code = text.as_ref().split(|byte| *byte == b' ').next().unwrap_or_default();
        Value::Error(Bytes::copy_from_slice(code))
    }

    /// Decodes the binary form. `None` if no command of the simulated clients has such a reply.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Value> {
        Value::of(Reply::decode(bytes)?)
    }

    fn of(reply: Reply) -> Option<Value> {
        let array = |parts: Vec<Reply>| parts.into_iter().map(Value::of).collect::<Option<_>>();
        Some(match reply {
            Reply::Status(word) if word == "OK" => Value::Ok,
            Reply::Error(text) => Value::error(text),
            Reply::Integer(number) => Value::Integer(number),
            Reply::Bulk(bytes) | Reply::Double(bytes) => Value::Bulk(bytes),
            Reply::Nil | Reply::NilArray => Value::Nil,
            Reply::Array(parts) | Reply::Set(parts) => Value::Array(array(parts)?),
            Reply::Packed(packed) => return Value::of(Reply::from_packed(&packed)),
            Reply::Map(pairs) => {
                Value::Array(array(pairs.into_iter().flat_map(<[Reply; 2]>::from).collect())?)
            }
            _ => return None,
        })
    }

    /// The parts of an array; none of anything else.
    pub(crate) fn parts(&self) -> &[Value] {
        if let Value::Array(parts) = self { parts } else { &[] }
    }

    /// The balance of an account, as `GET` returns it. A missing account has nothing.
    pub(crate) fn balance(&self) -> Option<i64> {
        match self {
            Value::Nil => Some(0),
            Value::Bulk(digits) => integer(digits),
            _ => None,
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Ok => f.write_str("OK"),
            Value::Error(code) => write!(f, "-{}", code.escape_ascii()),
            Value::Integer(number) => write!(f, ":{number}"),
            Value::Bulk(bytes) => write!(f, "{}", bytes[..bytes.len().min(24)].escape_ascii()),
            Value::Nil => f.write_str("nil"),
            Value::Array(parts) => parts.fmt(f),
        }
    }
}

/// Parses the answer to a transaction at the front of `text`.
pub(crate) fn parse(transaction: &Transaction, text: &mut &[u8]) -> Option<Outcome> {
    if let Some(outcome) = failed(take_line(&mut &**text)?) {
        return take_line(text).and(Some(outcome));
    }
    let mut value = match transaction.form {
        ReplyEncoding::Packed => Value::of(take_packed(text)?)?,
        ReplyEncoding::Resp2 | ReplyEncoding::Resp3 => take_resp(transaction.form, text)?,
    };
    // The order of hashes and sets depends on their form.
    match (&transaction.then[..], &mut value) {
        ([Command::HashGetAll(_)], Value::Array(words)) => words.as_chunks_mut::<2>().0.sort(),
        ([Command::Collection(_, Verb::Members)], Value::Array(members)) => members.sort(),
        _ => {}
    }
    Some(if value == Value::error("OOM") { Outcome::NotExecuted } else { Outcome::Returned(value) })
}

/// Takes a reply in the form for the client library.
pub(crate) fn take_packed(text: &mut &[u8]) -> Option<Reply> {
    let length = take_line(text)?.strip_prefix(b"TXN ")?;
    Reply::decode(take_block(text, integer(length)?)?)
}

/// Takes a reply or a message in RESP.
pub(crate) fn take_resp(form: ReplyEncoding, text: &mut &[u8]) -> Option<Value> {
    let (kind, rest) = take_line(text)?.split_first()?;
    let mut array = |count: i64| (0..count).map(|_| take_resp(form, text)).collect::<Option<_>>();
    Some(match (kind, rest, form) {
        (b'+', b"OK" | b"QUEUED" | b"PONG", _) => Value::Ok,
        (b'-', ..) => Value::error(rest),
        (b':', ..) => Value::Integer(integer(rest)?),
        (b'$' | b'*', b"-1", ReplyEncoding::Resp2) | (b'_', b"", ReplyEncoding::Resp3) => {
            Value::Nil
        }
        (b'*', [b'0'..=b'9', ..], _) => Value::Array(array(integer(rest)?)?),
        (b'~' | b'>', _, ReplyEncoding::Resp3) => Value::Array(array(integer(rest)?)?),
        (b',', _, ReplyEncoding::Resp3) => Value::Bulk(Bytes::copy_from_slice(rest)),
        (b'%', _, ReplyEncoding::Resp3) => Value::Array(array(2 * integer(rest)?)?),
        (b'$', ..) => Value::Bulk(Bytes::copy_from_slice(take_block(text, integer(rest)?)?)),
        _ => return None,
    })
}

fn take_block<'a>(text: &mut &'a [u8], length: i64) -> Option<&'a [u8]> {
    let block = text.split_off(..usize::try_from(length).ok()?)?;
    *text = text.strip_prefix(b"\r\n")?;
    Some(block)
}

fn integer(digits: &[u8]) -> Option<i64> {
    str::from_utf8(digits).ok()?.parse().ok()
}
