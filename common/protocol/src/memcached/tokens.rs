//! Splits memcached command lines at spaces, and parses and formats their numbers.

use std::ops::Range;

use bytes::{BufMut, BytesMut};
use model::limits::MAX_KEY_BYTES;
use model::operation::sign_and_digits;

pub(super) use model::operation::unsigned;

/// Appends a number in decimal.
#[inline]
pub(super) fn put_number(out: &mut BytesMut, number: impl itoa::Integer) {
    out.put_slice(itoa::Buffer::new().format(number).as_bytes());
}

/// Appends `line` followed by CRLF.
#[inline]
pub(super) fn put_line(line: &str, out: &mut BytesMut) {
    out.put_slice(line.as_bytes());
    out.put_slice(b"\r\n");
}

/// An iterator over the byte ranges of a line's words. As in memcached, only spaces separate words.
pub(super) struct Tokens<'a> {
    line: &'a [u8],
    at: usize,
}

impl<'a> Tokens<'a> {
    /// Iterates over the words of `line` starting at offset `at`.
    pub(super) fn new(line: &'a [u8], at: usize) -> Self {
        Tokens { line, at }
    }
}

impl Iterator for Tokens<'_> {
    type Item = Range<usize>;

    #[inline]
    fn next(&mut self) -> Option<Range<usize>> {
        let mut start = self.at;
        while *self.line.get(start)? == b' ' {
            start += 1;
        }
        let rest = &self.line[start..];
        let end = match rest.len() {
            // For short inputs, a plain loop is faster than calling `memchr`.
            0..32 => rest.iter().position(|&byte| byte == b' '),
            _ => memchr::memchr(b' ', rest),
        };
        self.at = start + end.unwrap_or(rest.len());
        Some(start..self.at)
    }
}

/// The first `N` arguments of a command, and the total number of arguments.
pub(super) struct Arguments<const N: usize> {
    ranges: [Range<usize>; N],
    /// The number of words, which may be more than `N`.
    pub(super) count: usize,
    /// The last word; empty if there is none.
    pub(super) last: Range<usize>,
    /// Whether the last word is `noreply`. memcached also checks only the last word.
    pub(super) noreply: bool,
}

impl<const N: usize> Arguments<N> {
    pub(super) fn collect(line: &[u8], at: usize) -> Self {
        let mut arguments = Arguments {
            ranges: std::array::from_fn(|_| 0..0),
            count: 0,
            last: 0..0,
            noreply: false,
        };
        for word in Tokens::new(line, at) {
            if let Some(place) = arguments.ranges.get_mut(arguments.count) {
                *place = word.clone();
            }
            arguments.count += 1;
            arguments.last = word;
        }
        arguments.noreply = &line[arguments.last.clone()] == b"noreply";
        arguments
    }

    /// Returns the range of the argument at `index`, which is empty if there is no such argument.
    pub(super) fn arg(&self, index: usize) -> Range<usize> {
        self.ranges[index].clone()
    }
}

/// Returns whether `key` has a valid length of 1 to 250 bytes. The content is not checked: a word
/// already contains no spaces or line feeds.
pub(super) fn is_valid_key(key: &[u8]) -> bool {
    (1..=MAX_KEY_BYTES).contains(&key.len())
}

/// Parses a signed number the way memcached does.
pub(super) fn parse_signed(word: &[u8]) -> Option<i64> {
    match sign_and_digits(word)? {
        (true, digits) => 0_i64.checked_sub_unsigned(digits),
        (false, digits) => i64::try_from(digits).ok(),
    }
}

/// Parses an expiry time. Django uses -1 for "expire immediately", but libmemcached sends that as
/// the unsigned number 4294967295. Numbers within 30 days' worth of seconds below 2^32 are
/// therefore treated as negative.
pub(super) fn parse_expiry(word: &[u8]) -> Option<i64> {
    const END: i64 = 1 << 32;
    const BELOW_ZERO: Range<i64> = END - 30 * 24 * 60 * 60..END;
    let seconds = parse_signed(word)?;
    Some(if BELOW_ZERO.contains(&seconds) { seconds - END } else { seconds })
}
