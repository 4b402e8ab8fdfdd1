//! Glob patterns, as used by `KEYS`, `SCAN` and `CONFIG GET`.
//!
//! | pattern | matches |
//! | --- | --- |
//! | `*` | any number of bytes |
//! | `?` | one byte |
//! | `[abc]`, `[a-c]`, `[^a]` | one byte that is in the set, or is not |
//! | `\x` | the byte `x` |
//!
//! Matching takes time proportional to at most the pattern length times the text length. Only the
//! most recent `*` is ever backtracked, because any extra bytes that an earlier `*` could consume
//! can be consumed by the later one instead.

use super::draft::reply::Reply;

/// The maximum pattern length in bytes, which bounds the time that matching against a key can take.
/// The worst case is proportional to the key's length, and is a few milliseconds for a 4 KiB key.
pub const MAX_PATTERN_BYTES: usize = 1024;

/// The cost of examining one byte of a pattern, as the number of bytes that could be copied in the
/// same time.
const BYTES_PER_STEP: usize = 4;

/// Validates a client's pattern.
///
/// # Errors
/// Fails if the pattern is longer than [`MAX_PATTERN_BYTES`].
pub fn check(pattern: &[u8]) -> Result<(), Reply> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(Reply::error(format!(
            "STORELIMIT the pattern is longer than {MAX_PATTERN_BYTES} bytes"
        )));
    }
    Ok(())
}

/// Returns whether `pattern` matches all of `text`. A pattern that [`check`] rejects matches
/// nothing.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    matches_counting(pattern, text, &mut 0)
}

/// Like [`matches()`], but adds the cost to `work_bytes`, as the number of bytes that could be
/// copied in the same time.
pub fn matches_counting(pattern: &[u8], text: &[u8], work_bytes: &mut usize) -> bool {
    matches_within(pattern, text, work_bytes, usize::MAX)
}

/// Like [`matches_counting`], but gives up and returns `false` once `work_bytes` exceeds
/// `max_work_bytes`, so it is safe for text of any length.
#[inline]
pub fn matches_within(
    mut pattern: &[u8],
    mut text: &[u8],
    work_bytes: &mut usize,
    max_work_bytes: usize,
) -> bool {
    if text.is_empty() || pattern.len() > MAX_PATTERN_BYTES {
        // As in Redis, `**` does not match an empty text.
        return matches!(pattern, b"" | b"*");
    }
    // The pattern after the most recent `*`, and the text that it was last tried against.
    let mut retry = None;
    loop {
        *work_bytes += BYTES_PER_STEP;
        match (pattern, text) {
            ([b'*'], _) | ([], []) => return true,
            ([b'*', rest @ ..], _) => (pattern, retry) = (rest, Some((rest, text))),
            (_, []) => return false,
            (_, [byte, text_rest @ ..]) => {
                let (is_match, rest) = match_one(pattern, *byte);
                *work_bytes += BYTES_PER_STEP * (pattern.len() - rest.len());

                // After a mismatch, let the most recent `*` consume one more byte.
                (pattern, text) = match retry {
                    _ if is_match => (rest, text_rest),
                    _ if *work_bytes > max_work_bytes => return false,
                    Some((after_star, [_, later @ ..])) => *retry.insert((after_star, later)),
                    _ => return false,
                };
            }
        }
    }
}

/// Like [`matches_counting`], but for a channel name. As in Redis, not even `*` matches an empty
/// name.
pub fn matches_channel(pattern: &[u8], name: &[u8], work_bytes: &mut usize) -> bool {
    if name.is_empty() { pattern.is_empty() } else { matches_counting(pattern, name, work_bytes) }
}

/// Returns whether `pattern` matches every text that starts with `prefix`, which requires it to end
/// in a `*` wildcard.
pub fn matches_all_with_prefix(pattern: &[u8], prefix: &[u8]) -> bool {
    let mut rest = pattern;
    while rest.len() > 1 {
        rest = match_one(rest, 0).1;
    }
    rest == b"*" && matches(pattern, prefix)
}

/// Returns whether the first element of `pattern` matches `byte`, and the rest of the pattern.
fn match_one(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    match pattern {
        [] => (false, pattern),
        [b'?', rest @ ..] => (true, rest),
        [b'[', b'^', set @ ..] => {
            let (is_in_set, rest) = match_set(set, byte);
            (!is_in_set, rest)
        }
        [b'[', set @ ..] => match_set(set, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte, rest),
    }
}

/// Like [`match_one`], but for the part after a `[`. A set without a closing `]` extends to the end
/// of the pattern.
fn match_set(mut set: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut is_in_set = false;
    loop {
        let (from, to, rest) = match set {
            [] => return (is_in_set, set),
            [b']', rest @ ..] => return (is_in_set, rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        is_in_set |= (*from..=*to).contains(&byte);
        set = rest;
    }
}
