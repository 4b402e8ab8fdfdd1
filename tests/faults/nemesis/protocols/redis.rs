//! Encodes actions and decodes replies in the Redis protocol. Actions without an equivalent command
//! use scripts.

use std::io;

use support::resp::{Redis, command};

use super::error;
use crate::nemesis::history::{Action, Answer};

/// `APPEND` and `INCRBY` alone would create a missing key.
const IF_PRESENT: &str =
    "return redis.call('EXISTS', KEYS[1]) == 1 and redis.call(ARGV[1], KEYS[1], ARGV[2])";

/// Values are unique, so they can be compared in place of their tokens.
const COMPARE_AND_SET: &str = "
    local old = redis.call('GET', KEYS[1])
    return old and (old == ARGV[1] and redis.call('SET', KEYS[1], ARGV[2]) or 0)";

pub(super) fn encode(key: &str, action: &Action) -> Vec<u8> {
    let script =
        |source, first: &str, second: &str| command(&["EVAL", source, "1", key, first, second]);
    match action {
        Action::Get | Action::Gets => command(&["GET", key]),
        Action::Set(value) => command(&["SET", key, value]),
        Action::Add(value) => command(&["SET", key, value, "NX"]),
        Action::Append(value) => script(IF_PRESENT, "APPEND", value),
        Action::Cas { value, expected, .. } => script(COMPARE_AND_SET, expected, value),
        Action::Delete => command(&["DEL", key]),
        Action::Incr(delta) => script(IF_PRESENT, "INCRBY", &delta.to_string()),
    }
}

pub(super) fn read_answer(connection: &mut Redis, action: &Action) -> io::Result<Answer> {
    let (reply, bytes) = connection.reply_with_bytes()?;
    let number = reply.strip_prefix(':').and_then(|digits| digits.parse().ok());
    Ok(match (action, reply.as_str(), number) {
        (Action::Get | Action::Gets, "nil", _) => Answer::Value(None),
        (Action::Get | Action::Gets, ..) if bytes.starts_with(b"$") => Answer::Value(Some(reply)),
        (Action::Set(_) | Action::Add(_) | Action::Cas { .. }, "+OK", _) => Answer::Stored,
        (Action::Append(_), _, Some(_)) => Answer::Stored,
        (Action::Add(_) | Action::Append(_), "nil", _) => Answer::NotStored,
        (Action::Cas { .. }, ":0", _) => Answer::Exists,
        (Action::Cas { .. } | Action::Incr(_), "nil", _) => Answer::NotFound,
        (Action::Delete, ":0", _) => Answer::NotFound,
        (Action::Delete, ":1", _) => Answer::Deleted,
        (Action::Incr(_), _, Some(number)) => Answer::Number(number),
        _ => error(reply),
    })
}
