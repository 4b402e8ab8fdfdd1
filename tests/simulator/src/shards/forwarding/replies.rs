//! Parses the replies of both protocols into one form.

use bytes::Bytes;
use model::response::Refusal;
use model::transaction::ReplyEncoding;
use protocol::Protocol;
use protocol::memcached::parse_refusal_line;

use crate::answers::take_line;
use crate::transactions::{Value, take_resp};

#[derive(Debug)]
pub(super) enum Reply {
    /// A result, or an error that no outage explains. The items of a memcached `get` are an array of
    /// their values.
    Value(Value),
    /// The request was not executed because of an outage.
    NotExecuted,
    /// An outage has left it unknown whether the request was executed.
    Unknown,
    /// The client's session is not open at the shard. The request was not executed, unless an earlier
    /// attempt may have been.
    NoSession { may_have_executed: bool },
}

/// Takes the first reply from `text`. Returns `None` if it is incomplete.
pub(super) fn take(protocol: Protocol, text: &mut &[u8]) -> Option<Reply> {
    match protocol {
        Protocol::Resp => take_redis(text),
        Protocol::Memcached => take_memcached(text),
    }
}

fn take_redis(text: &mut &[u8]) -> Option<Reply> {
    let line = String::from_utf8_lossy(take_line(&mut &**text)?).into_owned();
    let value = take_resp(ReplyEncoding::Resp2, text)?;
    // The error of a split command ends with that of the part that has failed.
    let (is_partial, error) = match line.split_once("may have taken effect on other shards: ") {
        Some((_, error)) => (true, error),
        None => (false, line.strip_prefix('-').unwrap_or_default()),
    };
    Some(match error.split(' ').next() {
        Some("LOADING" | "TRYAGAIN") if !is_partial => Reply::NotExecuted,
        Some("LOADING" | "TRYAGAIN" | "UNKNOWN") => Reply::Unknown,
        _ => Reply::Value(value),
    })
}

fn take_memcached(text: &mut &[u8]) -> Option<Reply> {
    let mut line = take_line(text)?;
    let mut values = Vec::new();
    // No value of this scene contains a line break.
    while line.starts_with(b"VALUE ") {
        values.push(Value::Bulk(Bytes::copy_from_slice(take_line(text)?)));
        line = take_line(text)?;
    }
    let number = str::from_utf8(line).ok().and_then(|digits| digits.parse().ok());
    Some(match (line, parse_refusal_line(line)) {
        (b"END", _) => Reply::Value(Value::Array(values)),
        _ if !values.is_empty() => Reply::Value(Value::error(line)),
        (b"STORED" | b"OK", _) => Reply::Value(Value::Ok),
        (_, Some(Refusal::SessionUnknown)) => Reply::NoSession { may_have_executed: false },
        (_, Some(Refusal::SessionOver)) => Reply::NoSession { may_have_executed: true },
        (_, Some(Refusal::OutcomeUnknown)) => Reply::Unknown,
        (_, Some(why)) if why.is_outage() => Reply::NotExecuted,
        _ => Reply::Value(number.map_or_else(|| Value::error(line), Value::Integer)),
    })
}
