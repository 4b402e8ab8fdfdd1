//! memcached's `incr` and `decr`, which add to or subtract from a numeric value.
//!
//! Numbers are unsigned 64-bit integers. `incr` wraps around at 2^64, and `decr` stops at 0. The
//! item keeps its flags and expiry time. If the value is not a number, the outcome is `NonNumeric`.
//! If the item does not exist, the initial number is stored if there is one, and the outcome is
//! `NotFound` otherwise.
//!
//! ```text
//! arithmetic  code:u8 delta:u64 [number:u64 exptime:i64 with an initial number] key
//! ```

use bytes::BufMut;
use collections::types::StringView;

use super::Description;
use super::change::{Change, NewValue, deadline_ms};
use super::codec::{self, Input, OperationError};
use super::outcome::Outcome;
use crate::item::{ItemView, Marks, Stamp};
use crate::limits::MAX_ITEM_BYTES;

pub(super) const INCR: u8 = 8;
pub(super) const DECR: u8 = 9;
pub(super) const INCR_OR_CREATE: u8 = 14;
pub(super) const DECR_OR_CREATE: u8 = 15;

/// The number of decimal digits in the largest 64-bit number.
pub const MAX_DIGITS: usize = 20;

/// An addition or subtraction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Arithmetic<B> {
    /// The key of the item.
    pub key: B,
    /// The amount and direction of the change.
    pub delta: Delta,
    /// The item to create if the key does not exist. Its number then becomes the outcome.
    pub initial: Option<Initial>,
}

/// The item that `incr` or `decr` creates if the key does not exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Initial {
    /// The initial value.
    pub number: u64,
    /// The expiry time, as interpreted by [`deadline_ms`].
    pub exptime: i64,
}

/// The amount by which to increment or decrement a number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delta {
    /// Adds the amount, wrapping around at 2^64.
    Incr(u64),
    /// Subtracts the amount, stopping at 0.
    Decr(u64),
}

impl<B: AsRef<[u8]>> Arithmetic<B> {
    pub(super) fn borrowed(&self) -> Arithmetic<&[u8]> {
        Arithmetic { key: self.key.as_ref(), delta: self.delta, initial: self.initial }
    }

    pub(super) fn describe(&self) -> Description<'_> {
        let (name, delta) = match self.delta {
            Delta::Incr(delta) => ("incr", delta),
            Delta::Decr(delta) => ("decr", delta),
        };
        let key = Some(self.key.as_ref());
        Description { name, key, delta: Some(delta), ..Description::default() }
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        let (code, delta) = match (self.delta, self.initial) {
            (Delta::Incr(delta), None) => (INCR, delta),
            (Delta::Decr(delta), None) => (DECR, delta),
            (Delta::Incr(delta), Some(_)) => (INCR_OR_CREATE, delta),
            (Delta::Decr(delta), Some(_)) => (DECR_OR_CREATE, delta),
        };
        out.put_u8(code);
        out.put_u64_le(delta);
        if let Some(Initial { number, exptime }) = self.initial {
            out.put_u64_le(number);
            out.put_i64_le(exptime);
        }
        codec::put_key(&self.key, out);
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        let initial = if self.initial.is_some() { 8 + 8 } else { 0 };
        1 + 8 + initial + codec::key_bytes(&self.key)
    }

    pub(super) fn decode<I: Input<Slice = B>>(
        code: u8,
        input: &mut I,
    ) -> Result<Self, OperationError> {
        let delta = codec::u64(input)?;
        let (delta, has_initial) = match code {
            INCR => (Delta::Incr(delta), false),
            DECR => (Delta::Decr(delta), false),
            INCR_OR_CREATE => (Delta::Incr(delta), true),
            DECR_OR_CREATE => (Delta::Decr(delta), true),
            other => return Err(OperationError::Unknown(other)),
        };
        let initial = match has_initial {
            true => {
                let number = codec::u64(input)?;
                let exptime = codec::u64(input)?.cast_signed();
                Some(Initial { number, exptime })
            }
            false => None,
        };
        Ok(Arithmetic { key: codec::key(input)?, delta, initial })
    }

    /// Increments or decrements the number in `old`, and returns the resulting change and outcome.
    pub fn apply(&self, old: Option<ItemView<'_>>, stamp: Stamp) -> (Change<'static>, Outcome) {
        let Some(old) = old else {
            let Some(initial) = self.initial else { return (Change::Keep, Outcome::NotFound) };
            let deadline_ms = deadline_ms(initial.exptime, stamp);
            let value = NewValue::Number(initial.number);
            let outcome = Outcome::Number(initial.number);
            let marks = Marks::default();
            return (Change::Put { flags: 0, deadline_ms, marks, cas: None, value }, outcome);
        };
        let number = if old.tree.is_none() {
            unsigned(old.value)
        } else {
            parse_chunked_unsigned(old.string())
        };
        let Some(number) = number else {
            return (Change::Keep, Outcome::NonNumeric);
        };
        let number = match self.delta {
            Delta::Incr(delta) => number.wrapping_add(delta),
            Delta::Decr(delta) => number.saturating_sub(delta),
        };
        let ItemView { flags, deadline_ms, marks, .. } = old;
        let value = NewValue::Number(number);
        (Change::Put { flags, deadline_ms, marks, cas: None, value }, Outcome::Number(number))
    }
}

/// Parses a chunked string. A string too large for memcached clients to read does not count as a
/// number.
#[cold]
fn parse_chunked_unsigned(string: StringView<'_>) -> Option<u64> {
    (string.len() <= MAX_ITEM_BYTES).then(|| unsigned(&string.full_slice()))?
}

/// Parses an unsigned number as memcached does with C's `strtoull`.
///
/// The number may be preceded by whitespace and a sign, and anything after trailing whitespace or a
/// NUL byte is ignored. A negative number is subtracted from 2^64, and is valid only if the result
/// is less than 2^63.
#[inline]
pub fn unsigned(text: &[u8]) -> Option<u64> {
    match sign_and_digits(text)? {
        (true, digits) => Some(digits.wrapping_neg()).filter(|number| number.cast_signed() >= 0),
        (false, digits) => Some(digits),
    }
}

/// Parses the number in `text`, and returns whether it is negative and its magnitude.
#[inline]
pub fn sign_and_digits(text: &[u8]) -> Option<(bool, u64)> {
    let is_space = |byte: u8| matches!(byte, b'\t'..=b'\r' | b' ');
    let text = &text[text.iter().position(|byte| !is_space(*byte))?..];
    let (is_negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    let mut number = 0_u64;
    let mut rest = digits;
    while let [digit @ b'0'..=b'9', after @ ..] = rest {
        number = number.checked_mul(10)?.checked_add(u64::from(digit - b'0'))?;
        rest = after;
    }
    let is_terminated = rest.first().is_none_or(|byte| is_space(*byte) || *byte == 0);
    (rest.len() < digits.len() && is_terminated).then_some((is_negative, number))
}
