//! The binary encoding of the fields in entries, transactions, replies and effects.
//!
//! ```text
//! number  7 bits in each byte, the lowest first; the highest bit says that another byte follows
//! bytes   length:number, then the bytes
//! ```

use bytes::BufMut;

/// The maximum encoded length of a number.
const MAX_NUMBER_BYTES: usize = 10;

/// Appends a variable-length number.
#[inline]
pub fn put_number(number: u64, out: &mut impl BufMut) {
    put_number_with(number, |byte| out.put_u8(byte));
}

/// Calls `put` with each byte of a variable-length number.
#[inline]
pub(crate) fn put_number_with(mut number: u64, mut put: impl FnMut(u8)) {
    while number >= 0x80 {
        put(number as u8 | 0x80);
        number >>= 7;
    }
    put(number as u8);
}

/// Appends `bytes`, prefixed with their length.
#[inline]
pub fn put_bytes(bytes: &[u8], out: &mut impl BufMut) {
    put_number(bytes.len() as u64, out);
    // An empty slice often points to unmapped memory, which makes `memcpy` slow on some CPUs.
    if !bytes.is_empty() {
        out.put_slice(bytes);
    }
}

/// Consumes one byte from `input`.
#[inline]
pub fn take_u8(input: &mut &[u8]) -> Option<u8> {
    input.split_off_first().copied()
}

/// Consumes a variable-length number from `input`.
#[inline(always)]
pub fn take_number(input: &mut &[u8]) -> Option<u64> {
    if let [short @ ..0x80, ref rest @ ..] = **input {
        *input = rest;
        return Some(short.into());
    }
    if let [low, high @ ..0x80, ref rest @ ..] = **input {
        *input = rest;
        return Some(u64::from(low & 0x7f) | u64::from(high) << 7);
    }
    let (number, rest) = split_long_number(input)?;
    *input = rest;
    Some(number)
}

/// Decodes a multi-byte number. It takes the slice by value, so that callers can keep theirs in
/// registers.
fn split_long_number(mut input: &[u8]) -> Option<(u64, &[u8])> {
    let mut number = 0;
    for place in 0..MAX_NUMBER_BYTES {
        let byte = take_u8(&mut input)?;
        number |= u64::from(byte & 0x7f) << (7 * place);
        if byte < 0x80 {
            return Some((number, input));
        }
    }
    None
}

/// Consumes a number that is a length or a count.
#[inline(always)]
pub fn take_length(input: &mut &[u8]) -> Option<usize> {
    take_number(input)?.try_into().ok()
}

/// Consumes a length-prefixed byte string from `input`.
#[inline(always)]
pub fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_length(input)?;
    input.split_off(..length)
}
