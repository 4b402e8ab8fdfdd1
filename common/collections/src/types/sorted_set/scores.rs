//! The two binary forms of a score. Neither has NaN or a negative zero.

/// The length of the [`ordered`] form.
pub(super) const ORDERED_BYTES: usize = 8;

const SIGN: u64 = 1 << 63;

/// Bytes that have the order of their scores.
pub(super) fn ordered(score: f64) -> [u8; ORDERED_BYTES] {
    // Adding zero turns a negative zero into a positive one.
    let bits = (score + 0.0).to_bits();
    (if bits & SIGN == 0 { bits | SIGN } else { !bits }).to_be_bytes()
}

/// The score whose [`ordered`] form begins these bytes.
pub(super) fn of_ordered(bytes: &[u8]) -> f64 {
    let bits = bytes.first_chunk().map_or(SIGN, |first| u64::from_be_bytes(*first));
    f64::from_bits(if bits & SIGN == 0 { !bits } else { bits ^ SIGN })
}

/// An integer in at most 7 bytes: the lowest first, with the sign in the lowest bit. Any other
/// score has its [`ordered`] form.
pub(super) fn compact(score: f64) -> Vec<u8> {
    let integer = score as i64;
    let folded = (integer << 1 ^ integer >> 63).cast_unsigned();
    let length = (u64::BITS - folded.leading_zeros()).div_ceil(8) as usize;
    match integer as f64 == score && length < ORDERED_BYTES {
        true => folded.to_le_bytes()[..length].to_vec(),
        false => ordered(score).to_vec(),
    }
}

/// The score with this [`compact`] form.
pub(super) fn of_compact(bytes: &[u8]) -> f64 {
    if bytes.len() >= ORDERED_BYTES {
        return of_ordered(bytes);
    }
    let folded = bytes.iter().rev().fold(0, |folded, byte| folded << 8 | i64::from(*byte));
    (folded >> 1 ^ -(folded & 1)) as f64
}
