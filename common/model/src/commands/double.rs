//! Parses and formats scores and other doubles, producing the same digits as Redis 7.2.
//!
//! Redis parses doubles with C's `strtod` and formats them with Grisu2 (Loitsch, "Printing
//! Floating-Point Numbers Quickly and Accurately with Integers", 2010). Grisu2's output always
//! round-trips, but unlike Rust's it is not always the shortest or closest representation.

use std::ops::RangeInclusive;

use smallvec::SmallVec;

/// Parses a double. Returns `None` for invalid input, NaN, overflow and underflow.
pub(super) fn parse(word: &[u8]) -> Option<f64> {
    read(word).filter(|(_, is_in_range)| *is_in_range).map(|(number, _)| number)
}

/// Like [`parse`], but for range bounds, which may be empty, be out of range, or have leading
/// whitespace.
pub(super) fn parse_leniently(word: &[u8]) -> Option<f64> {
    let word = word.split(|byte| *byte == 0).next().unwrap_or_default();
    let blanks = word.iter().take_while(|byte| matches!(byte, b' ' | b'\t'..=b'\r')).count();
    if word.is_empty() { Some(0.0) } else { read(&word[blanks..]).map(|(number, _)| number) }
}

/// Parses a double, and also returns whether it was in range (neither overflowed nor underflowed).
fn read(word: &[u8]) -> Option<(f64, bool)> {
    // Fast path: most scores are integers, and a double represents up to 15 digits exactly.
    if (1..=15).contains(&word.len()) && word.iter().all(u8::is_ascii_digit) {
        let integer = word.iter().fold(0, |sum, digit| 10 * sum + i64::from(digit - b'0'));
        return Some((integer as f64, true));
    }
    let text = str::from_utf8(word).ok()?;
    let unsigned = text.trim_prefix(['+', '-']);
    let (number, digits) = match unsigned.split_at_checked(2) {
        Some(("0x" | "0X", rest)) => {
            let (digits, power) = rest.split_once(['p', 'P']).unwrap_or((rest, "0"));
            let number = hexadecimal(digits, power)?;
            (if text.starts_with('-') { -number } else { number }, digits)
        }
        _ => (text.parse().ok()?, unsigned.split(['e', 'E']).next()?),
    };
    let is_in_range = match number {
        0.0 => digits.bytes().all(|byte| matches!(byte, b'0' | b'.')),
        _ => number.is_finite() || unsigned.starts_with(['i', 'I']),
    };
    (!number.is_nan()).then_some((number, is_in_range))
}

/// Parses hexadecimal `digits` with an optional point, and multiplies them by two to the power of
/// `power`.
fn hexadecimal(digits: &str, power: &str) -> Option<f64> {
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let unsigned = power.trim_prefix(['+', '-']);
    let is_decimal = !unsigned.is_empty() && unsigned.bytes().all(|byte| byte.is_ascii_digit());
    if !is_decimal || whole.len() + fraction.len() == 0 {
        return None;
    }
    let size = i64::from(unsigned.parse().unwrap_or(u32::MAX));
    let mut exponent =
        if power.starts_with('-') { -size } else { size } - 4 * fraction.len() as i64;
    let mut mantissa = 0_u128;
    for digit in whole.chars().chain(fraction.chars()) {
        let digit = u128::from(digit.to_digit(16)?);
        if mantissa >> 64 == 0 {
            mantissa = mantissa << 4 | digit;
        } else {
            // Further digits matter only for breaking a tie when rounding.
            mantissa |= u128::from(digit != 0);
            exponent += 4;
        }
    }
    let Some(top) = mantissa.checked_ilog2() else { return Some(0.0) };
    // The exponent of the least significant bit that a double can represent.
    let last = (exponent + i64::from(top) - 52).max(-1074);
    // Drop the bits below that one, rounding to nearest with ties to even.
    let kept = match last - exponent {
        shift @ ..=0 => mantissa << -shift,
        shift @ 1..100 => (mantissa + (1 << (shift - 1)) - 1 + (mantissa >> shift & 1)) >> shift,
        _ => 0,
    };
    let bits = (u128::from((last + 1074).cast_unsigned()) << 52) + kept;
    Some(f64::from_bits(bits.min(f64::INFINITY.to_bits().into()) as u64))
}

/// Formats a double as it appears in a reply.
pub fn text(number: f64) -> String {
    digits(number).iter().copied().map(char::from).collect()
}

/// Like [`text`], but returns the bytes in an inline buffer to avoid an allocation.
pub(super) fn digits(number: f64) -> SmallVec<u8, 32> {
    let mut buffer = itoa::Buffer::new();
    let integer = number as i64;
    if integer != 0 && integer as f64 == number && integer.unsigned_abs() <= 1 << 62 {
        return SmallVec::from(buffer.format(integer).as_bytes());
    } else if number.is_nan() {
        return SmallVec::from(b"nan");
    }
    let mut text = SmallVec::from(if number.is_sign_negative() { &b"-"[..] } else { b"" });
    let mut put = |parts: &[&[u8]]| parts.iter().for_each(|part| text.extend_from_slice_copy(part));
    if number == 0.0 || number.is_infinite() {
        put(&[if number == 0.0 { b"0" } else { b"inf" }]);
        return text;
    }
    let (digits, power) = grisu2(number.abs());
    let digits = buffer.format(digits).as_bytes();
    let exponent = power + digits.len() as i32 - 1;
    let places = power.unsigned_abs() as usize;
    let zeros = |count: usize| &b"0000000"[..count];

    // Choose between an integer padded with zeros, a decimal fraction and scientific notation.
    if (0..8).contains(&power) {
        put(&[digits, zeros(places)]);
    } else if power < 0 && (power > -7 || exponent.abs() < 4) {
        let (whole, fraction) = digits.split_at(digits.len().saturating_sub(places));
        put(&[
            whole,
            zeros(whole.is_empty().into()),
            b".",
            zeros(places - fraction.len()),
            fraction,
        ]);
    } else {
        let (first, rest) = digits.split_at(1);
        let point: &[u8] = if rest.is_empty() { b"" } else { b"." };
        let sign = if exponent < 0 { b"e-" } else { b"e+" };
        put(&[first, point, rest, sign, itoa::Buffer::new().format(exponent.abs()).as_bytes()]);
    }
    text
}

const FIRST_POWER: i32 = -348;
const POWER_STEP: i32 = 8;

/// Every eighth power of ten starting at [`FIRST_POWER`], each as a 64-bit mantissa and a binary
/// exponent.
static POWERS: [(u64, i32); 87] = {
    let mut powers = [(0, 0); 87];
    let mut at = 0;
    while at < powers.len() {
        let mut left = FIRST_POWER + POWER_STEP * at as i32;
        // With 124 bits of precision, the accumulated error stays far below the last bit that is
        // kept.
        let mut mantissa = 1_u128 << 123;
        let mut exponent = -123;
        while left != 0 {
            mantissa = if left > 0 { mantissa * 10 } else { (mantissa << 4) / 10 };
            let excess = 4 - mantissa.leading_zeros() as i32;
            mantissa >>= excess;
            exponent += excess - if left > 0 { 0 } else { 4 };
            left -= left.signum();
        }
        powers[at] = (((mantissa + (1 << 59)) >> 60) as u64, exponent + 60);
        at += 1;
    }
    powers
};

/// Finds a power of ten that leaves 32 to 60 fractional bits when multiplied by a 64-bit mantissa
/// with the given binary exponent. Returns the power's mantissa, its decimal exponent, and the
/// number of fractional bits.
fn scale(exponent: i32) -> (u64, i32, i32) {
    const FRACTION_BITS: RangeInclusive<i32> = 32..=60;
    // Two powers may qualify. Starting from this estimate selects the same power as Redis.
    let estimate = f64::from(-exponent - 87) * std::f64::consts::LOG10_2;
    let mut at = (estimate as i32 - FIRST_POWER) / POWER_STEP;
    loop {
        let (mantissa, power_exponent) = POWERS[at as usize];
        let bits = -(exponent + power_exponent + 64);
        if FRACTION_BITS.contains(&bits) {
            return (mantissa, FIRST_POWER + POWER_STEP * at, bits);
        }
        at += if bits > *FRACTION_BITS.end() { 1 } else { -1 };
    }
}

/// Converts a positive, finite number to decimal digits and a power of ten.
fn grisu2(number: f64) -> (u64, i32) {
    const HIDDEN_BIT: u64 = 1 << 52;
    let (mantissa, exponent) = match (number.to_bits() % HIDDEN_BIT, number.to_bits() >> 52) {
        (fraction, 0) => (fraction, -1074),
        (fraction, biased) => (fraction | HIDDEN_BIT, biased as i32 - 1075),
    };
    // Express the number and the midpoints to its neighbors in quarters of its least significant
    // bit.
    let quarters = [4 * mantissa - 2 + u64::from(mantissa == HIDDEN_BIT), 4 * mantissa];
    let shift = (4 * mantissa + 2).leading_zeros();
    let (factor, power, bits) = scale(exponent - 2 - shift as i32);
    let scaled = |it: u64| (u128::from(it << shift) * u128::from(factor) + (1 << 63)) >> 64;
    let [low, exact] = quarters.map(scaled);
    let high = scaled(4 * mantissa + 2) - 1;

    // Generate digits from `high` until the remainder falls within the rounding interval.
    let mut width = high - (low + 1);
    let mut distance = high - exact;
    let mut digits = 0;
    let mut rest = high;
    let mut unit = 1_000_000_000_u128 << bits;
    let mut place = 9;
    loop {
        digits = digits * 10 + (rest / unit) as u64;
        rest %= unit;
        if rest < width || rest == width && place >= 0 {
            break;
        } else if place > 0 {
            unit /= 10;
        } else {
            [rest, width, distance] = [rest, width, distance].map(|it| it * 10);
        }
        place -= 1;
    }
    // Decrement the last digit as long as that moves the result closer to the exact value.
    while rest + unit <= width && 2 * rest + unit < 2 * distance {
        digits -= 1;
        rest += unit;
    }
    (digits, place - power)
}
