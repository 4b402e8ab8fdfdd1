//! Parsers for command arguments: numbers, indexes, timeouts, database numbers and option names.

use std::ops::Range;

use bytes::Bytes;

use super::demand::FAR_FUTURE_MS;
use super::draft::{Draft, Reply};
use super::errors::{NOT_AN_INTEGER, SYNTAX_ERROR};
use super::float::Float;

/// Parses an integer in canonical form. Rejects a `+` sign, whitespace, leading zeros and `-0`.
#[inline]
pub fn integer(word: &[u8]) -> Option<i64> {
    let (sign, digits) = match word {
        b"0" => return Some(0),
        [b'1'..=b'9', ..] => (1, word),
        [b'-', b'1'..=b'9', ..] => (-1, &word[1..]),
        _ => return None,
    };
    digits.iter().try_fold(0_i64, |number, byte| {
        let digit = byte.is_ascii_digit().then(|| i64::from(byte - b'0'))?;
        number.checked_mul(10)?.checked_add(sign * digit)
    })
}

pub(super) fn number(word: &[u8]) -> Result<i64, Reply> {
    integer(word).ok_or(NOT_AN_INTEGER)
}

/// Parses an integer whose sign selects a direction or mode. Rejects `i64::MIN`, which cannot be
/// negated.
pub(super) fn negatable_number(word: &[u8]) -> Result<i64, Reply> {
    const TOO_SMALL: Reply = Reply::static_error(
        "ERR value is out of range, value must between -9223372036854775807 and \
         9223372036854775807",
    );
    Some(number(word)?).filter(|number| *number > i64::MIN).ok_or(TOO_SMALL)
}

/// Parses a count of at least `min`, failing with `error` on any other input.
pub(super) fn count_at_least(min: usize, word: &[u8], error: &'static str) -> Result<usize, Reply> {
    let count = integer(word).and_then(|count| usize::try_from(count).ok());
    count.filter(|count| *count >= min).ok_or(Reply::static_error(error))
}

/// Parses the count argument of `LPOP` and similar commands.
pub(super) fn pop_count(word: &[u8]) -> Result<usize, Reply> {
    count_at_least(0, word, "ERR value is out of range, must be positive")
}

/// Parses the `numkeys` argument of `LMPOP`, `SINTERCARD` and similar commands.
pub(super) fn key_count(word: &[u8]) -> Result<usize, Reply> {
    count_at_least(1, word, "ERR numkeys should be greater than 0")
}

/// Converts the inclusive indexes `start` and `stop` to a range of ranks among `len` elements.
/// Index -1 is the last element. An empty range is returned as `0..0`.
pub(super) fn index_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let from_front = |index: i64| i128::from(index) + if index < 0 { len as i128 } else { 0 };
    let within = |rank: i128| rank.clamp(0, len as i128) as usize;
    let ranks = within(from_front(start))..within(from_front(stop) + 1);
    if ranks.is_empty() { 0..0 } else { ranks }
}

/// Parses a blocking command's timeout, given in seconds, into milliseconds. 0 means no timeout.
pub(super) fn timeout_ms(draft: &mut Draft<'_>, word: &[u8]) -> Result<u64, Reply> {
    let mut work_bytes = 0;
    let timeout = seconds_as_ms(word, draft.now_ms(), &mut work_bytes);
    draft.charge(work_bytes);
    timeout
}

/// Parses a timeout in seconds into milliseconds for a connection handler, which has no `Draft` to
/// supply the current time.
pub(super) fn valid_timeout_ms(word: &[u8]) -> Option<u64> {
    seconds_as_ms(word, FAR_FUTURE_MS, &mut 0).ok()
}

fn seconds_as_ms(word: &[u8], now_ms: i64, work_bytes: &mut usize) -> Result<u64, Reply> {
    const INVALID: Reply = Reply::static_error("ERR timeout is not a float or out of range");
    // Redis parses the timeout as a `long double`, so accept only what is valid for that type.
    let is_valid = integer(word).is_some() || Float::parse(word, work_bytes).is_some();
    let text = str::from_utf8(word).ok().filter(|_| is_valid);
    let seconds: f64 = text.and_then(|text| text.parse().ok()).ok_or(INVALID)?;
    match (seconds * 1000.0).ceil() as i64 {
        ..0 => Err(Reply::static_error("ERR timeout is negative")),
        ms if ms > i64::MAX - now_ms.max(1) => {
            Err(Reply::static_error("ERR timeout is out of range"))
        }
        ms => Ok(ms.unsigned_abs()),
    }
}

/// The arguments of `LMPOP`, `ZMPOP` and their blocking forms.
pub(super) struct MultiPop<'a, E> {
    pub(super) keys: &'a [Bytes],
    /// The end of the collection to pop from.
    pub(super) end: E,
    pub(super) count: usize,
}

impl<'a, E> MultiPop<'a, E> {
    /// Parses `numkeys key... end [COUNT count]`. Redis validates these arguments before the
    /// timeout.
    pub(super) fn parse(
        args: &'a [Bytes],
        end: impl FnOnce(&[u8]) -> Result<E, Reply>,
    ) -> Result<Self, Reply> {
        let (keys, rest) = args.split_first().ok_or(SYNTAX_ERROR)?;
        let Some((keys, [name, options @ ..])) = rest.split_at_checked(key_count(keys)?) else {
            return Err(SYNTAX_ERROR);
        };
        let end = end(name)?;
        let (count, rest) = match options {
            [name, count, rest @ ..] if is_keyword(name, "count") => {
                (count_at_least(1, count, "ERR count should be greater than 0")?, rest)
            }
            _ => (1, options),
        };
        if rest.is_empty() { Ok(MultiPop { keys, end, count }) } else { Err(SYNTAX_ERROR) }
    }
}

/// Parses a database number.
///
/// # Errors
/// Returns the same errors as `SELECT`.
pub fn database(word: &[u8]) -> Result<u8, Reply> {
    const TOO_LARGE: Reply = Reply::static_error(
        "ERR value is out of range, value must between -2147483648 and 2147483647",
    );
    let number = i32::try_from(number(word)?).map_err(|_| TOO_LARGE)?;
    u8::try_from(number).or(Err(Reply::static_error("ERR DB index is out of range")))
}

/// Returns whether `word` equals `name`, ignoring ASCII case.
#[inline]
pub(super) fn is_keyword(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// Returns whether `arguments` are valid for a flush command. `SYNC` and `ASYNC` both take effect
/// immediately.
pub(super) fn is_flush_mode(arguments: &[impl AsRef<[u8]>]) -> bool {
    match arguments {
        [] => true,
        [mode] => is_keyword(mode.as_ref(), "sync") || is_keyword(mode.as_ref(), "async"),
        _ => false,
    }
}

/// Validates a timeout given in milliseconds.
pub(super) fn check_timeout(draft: &Draft<'_>, word: &[u8]) -> Result<(), Reply> {
    milliseconds(word, draft.now_ms()).map(drop)
}

/// Parses a timeout in milliseconds, and checks that adding it to the Unix time `now_ms` does not
/// overflow.
pub(super) fn milliseconds(word: &[u8], now_ms: i64) -> Result<u64, Reply> {
    Err(Reply::static_error(match integer(word) {
        None => "ERR timeout is not an integer or out of range",
        Some(..0) => "ERR timeout is negative",
        Some(ms) if ms.checked_add(now_ms).is_none() => "ERR timeout is out of range",
        Some(ms) => return Ok(ms.unsigned_abs()),
    }))
}
