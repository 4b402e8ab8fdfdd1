//! Parses the replies that the simulated clients receive.

use bytes::Bytes;
use model::response::Refusal;
use protocol::memcached;

use crate::history::{Action, Outcome, Reply, Seen, Write};
use crate::transactions;

/// Parses the answer to `action` at the front of `text`.
pub(crate) fn parse(action: &Action, text: &mut &[u8]) -> Option<Outcome> {
    if let Action::Transaction(transaction) = action {
        return transactions::parse(transaction, text);
    }
    let Action::Get { keys, .. } = action else {
        let line = take_line(text)?;
        return match line {
            b"STORED" => Some(Outcome::Replied(Reply::Stored)),
            b"NOT_STORED" => Some(Outcome::Replied(Reply::NotStored)),
            b"EXISTS" => Some(Outcome::Replied(Reply::Exists)),
            b"NOT_FOUND" | b"NF" | b"EN" => Some(Outcome::Replied(Reply::NotFound)),
            b"DELETED" => Some(Outcome::Replied(Reply::Deleted)),
            b"TOUCHED" => Some(Outcome::Replied(Reply::Touched)),
            // `X` alone: the request was sent again, and the item has become stale meanwhile.
            b"HD" | b"HD W" | b"HD X" | b"HD Z" | b"HD X W" | b"HD Z X" => {
                Some(Outcome::Replied(done(action, line)))
            }
            b"OK" => Some(Outcome::Replied(Reply::Flushed)),
            line => {
                number(line).map(|n| Outcome::Replied(Reply::Number(n))).or_else(|| failed(line))
            }
        };
    };
    let mut values: Vec<Option<Seen>> = vec![None; keys.len()];
    loop {
        let line = take_line(text)?;
        if line == b"END" {
            return Some(Outcome::Values(values));
        }
        let Some(header) = line.strip_prefix(b"VALUE ") else { return failed(line) };
        let mut words = header.split(|byte| *byte == b' ');
        let key = crate::history::key_of(words.next()?)?;
        let flags = number(words.next()?)? as u32;
        let length = number(words.next()?)? as usize;
        let cas = words.next().map(number);
        let value = Bytes::copy_from_slice(text.get(..length)?);
        *text = text[length..].strip_prefix(b"\r\n")?;
        let position = keys.iter().position(|asked| *asked == key)?;
        values[position] = Some(Seen { value, flags, cas: cas.flatten() });
    }
}

/// The meaning of `HD` in the answer to a write.
fn done(action: &Action, line: &[u8]) -> Reply {
    match action {
        Action::Write { write: Write::Invalidate, .. } => Reply::Deleted,
        Action::Write { write: Write::Refresh { .. }, .. } => match line.ends_with(b"W") {
            true => Reply::Won,
            false => Reply::Found,
        },
        Action::Write { .. } | Action::Get { .. } | Action::Transaction(_) => Reply::Flushed,
    }
}

/// Whether a line is this refusal. The protocols differ only in its first word.
pub(crate) fn is_refusal(line: &[u8], why: Refusal) -> bool {
    let text = memcached::line_of(why).trim_start_matches("SERVER_ERROR").as_bytes();
    let code: &[u8] = match why {
        Refusal::OutcomeUnknown | Refusal::SessionOver => b"-UNKNOWN",
        _ => b"-TRYAGAIN",
    };
    line.strip_suffix(text).is_some_and(|first| first == b"SERVER_ERROR" || first == code)
}

/// The meaning of a line with an error.
pub(crate) fn failed(line: &[u8]) -> Option<Outcome> {
    let is = |why| is_refusal(line, why);
    if is(Refusal::OutcomeUnknown) || is(Refusal::SessionOver) {
        Some(Outcome::Unknown)
    } else if is(Refusal::NoLeader)
        || is(Refusal::Busy)
        || is(Refusal::DiskFull)
        || is(Refusal::OutOfMemory)
        || is(Refusal::NotLogged)
        || is(Refusal::DataDiffer)
        || is(Refusal::ShuttingDown)
        || is(Refusal::SessionUnknown)
    {
        Some(Outcome::NotExecuted)
    } else if line == memcached::NON_NUMERIC.as_bytes() {
        Some(Outcome::Replied(Reply::NonNumeric))
    } else {
        None
    }
}

pub(crate) fn take_line<'a>(text: &mut &'a [u8]) -> Option<&'a [u8]> {
    let end = text.windows(2).position(|pair| pair == b"\r\n")?;
    let line = &text[..end];
    *text = &text[end + 2..];
    Some(line)
}

fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
