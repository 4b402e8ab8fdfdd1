//! Reads the arguments of commands: numbers, databases, the names of options.

use super::draft::Reply;
use super::errors::NOT_AN_INTEGER;
use crate::operation::DATABASES;

/// The number that is written in exactly this way: no `+`, no blank, no leading zero, no `-0`.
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

/// The database with this number.
///
/// # Errors
/// Those of `SELECT`.
pub fn database(word: &[u8]) -> Result<u8, Reply> {
    const TOO_LARGE: Reply = Reply::fixed_error(
        "ERR value is out of range, value must between -2147483648 and 2147483647",
    );
    let number = i32::try_from(number(word)?).map_err(|_| TOO_LARGE)?;
    let db = u8::try_from(number).ok().filter(|db| *db < DATABASES);
    db.ok_or(Reply::fixed_error("ERR DB index is out of range"))
}

/// Whether a word is this name, in any case.
#[inline]
pub(super) fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// Whether these are valid arguments of a flush. Both of its modes take effect at once.
pub(super) fn is_flush_mode(arguments: &[impl AsRef<[u8]>]) -> bool {
    match arguments {
        [] => true,
        [mode] => is(mode.as_ref(), "sync") || is(mode.as_ref(), "async"),
        _ => false,
    }
}
