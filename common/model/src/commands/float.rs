//! The arithmetic of `INCRBYFLOAT`: binary floating point with a 64-bit mantissa.
//!
//! On x86-64, Redis adds in C's `long double` and prints 17 decimal places without trailing zeros.
//! The sum 0.1 + 0.2 is therefore `0.3` in Redis, whereas `f64` would give `0.30000000000000004`.
//! Rust has no such type, so this module emulates it with integers, rounding to nearest with ties
//! to even.
//!
//! Very long or very large numbers are expensive to convert. Functions with a `work_bytes`
//! parameter add their cost to it, so that the caller can charge the transaction's work budget.

/// The maximum length of a number's text, as in Redis.
const MAX_TEXT_BYTES: usize = 5 * 1024 - 1;

/// The number of decimal places in a result.
const DECIMAL_PLACES: usize = 17;

/// The range of exponents, from the smallest number that does not round to 0 to the largest finite
/// number.
const EXPONENTS: std::ops::RangeInclusive<i32> = -16_446 - 63..=16_383 - 63;

/// No representable number has more digits before its decimal point, or more leading zeros after
/// it.
const MAX_MAGNITUDE: i64 = 4951;

/// The number `mantissa * 2^exponent`. The top bit of the mantissa is set unless the number is 0.
#[derive(Clone, Copy, Debug)]
pub(super) struct Float {
    is_negative: bool,
    mantissa: u64,
    exponent: i32,
}

impl Float {
    pub(super) const ZERO: Float = Float { is_negative: false, mantissa: 0, exponent: 0 };
    const INFINITY: Float = Float { is_negative: false, mantissa: 1 << 63, exponent: i32::MAX };

    /// The largest finite number.
    pub(super) const MAX: Float =
        Float { is_negative: false, mantissa: u64::MAX, exponent: *EXPONENTS.end() };

    /// Parses text such as `-1.5`, `.5e-3` or `inf`. Returns `None` if it is not a number or is out
    /// of range.
    pub(super) fn parse(text: &[u8], work_bytes: &mut usize) -> Option<Float> {
        if text.len() > MAX_TEXT_BYTES {
            return None;
        }
        let (is_negative, text) = split_sign(str::from_utf8(text).ok()?);
        if text.eq_ignore_ascii_case("inf") || text.eq_ignore_ascii_case("infinity") {
            return Some(Float { is_negative, ..Float::INFINITY });
        }

        if let Some(float) = Float::parse_short(is_negative, text.as_bytes()) {
            return Some(float);
        }

        // Reduce the text to a string of digits and a power of ten.
        let (digits, power) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let digits = [whole, fraction].concat();
        let (is_negative_power, power) = split_sign(power);
        let is_decimal = |it: &str| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_digit());
        *work_bytes += 8 * text.len();
        if !is_decimal(&digits) || !is_decimal(power) {
            return None;
        }
        let digits = digits.trim_start_matches('0');
        if digits.is_empty() {
            return Some(Float::ZERO);
        }
        let power = i64::from(power.parse::<u32>().ok()?);
        let power = if is_negative_power { -power } else { power } - fraction.len() as i64;
        if (power + digits.len() as i64).abs() > MAX_MAGNITUDE {
            return None;
        }
        let float = Float::from_decimal(is_negative, digits, power as i32, work_bytes);
        EXPONENTS.contains(&float.exponent).then_some(float)
    }

    /// Parses a number of up to 19 digits, of which at most 18 follow the optional decimal point,
    /// using only 128-bit arithmetic. Returns `None` for any other text, which needs the general
    /// path.
    fn parse_short(is_negative: bool, text: &[u8]) -> Option<Float> {
        let point = text.iter().position(|byte| *byte == b'.').unwrap_or(text.len());
        let (whole, fraction) = (&text[..point], text.get(point + 1..).unwrap_or_default());
        if !(1..=19).contains(&(whole.len() + fraction.len())) || fraction.len() > 18 {
            return None;
        }
        let number = whole.iter().chain(fraction).try_fold(0, |number: u128, digit| {
            digit.is_ascii_digit().then(|| 10 * number + u128::from(digit - b'0'))
        })?;
        // Shift the dividend to fill 128 bits. The divisor has at most 60 bits, so the quotient has
        // more than the mantissa's 64 bits, and its lowest bit can mark an inexact division.
        let shift = number.leading_zeros().min(127);
        let divisor = 10_u128.pow(fraction.len() as u32);
        let quotient = (number << shift) / divisor;
        let is_inexact = quotient * divisor != number << shift;
        Some(Float::rounded(is_negative, quotient | u128::from(is_inexact), -(shift as i32)))
    }

    /// Returns the number nearest to `digits * 10^power`.
    fn from_decimal(is_negative: bool, digits: &str, power: i32, work_bytes: &mut usize) -> Float {
        let mut number = BigUint { limbs: Vec::new(), work_bytes };
        for part in digits.as_bytes().chunks(19) {
            let value = part.iter().fold(0, |value, digit| value * 10 + u64::from(digit - b'0'));
            number.multiply_and_add(10_u64.pow(part.len() as u32), value);
        }
        // Each division by ten loses fewer than 10/3 bits. Add enough bits that more remain than
        // the mantissa holds.
        let added_bits = 68 + (-power).max(0) * 10 / 3;
        number.scale(2, added_bits);
        let mut is_inexact = number.scale(10, power);

        // Keep the top 128 bits, and record any discarded bits in the lowest one for rounding.
        let dropped_bits = (number.bits() - 128).max(0);
        is_inexact |= number.scale(2, -dropped_bits);
        let wide = number.limbs.iter().rev().fold(0, |wide, limb| wide << 64 | u128::from(*limb));
        Float::rounded(is_negative, wide | u128::from(is_inexact), dropped_bits - added_bits)
    }

    /// Returns the number nearest to `wide * 2^exponent`. The lowest bit of `wide` may be a sticky
    /// bit that stands for discarded lower bits.
    fn rounded(is_negative: bool, wide: u128, exponent: i32) -> Float {
        if wide == 0 {
            return Float::ZERO;
        }
        let exponent = exponent + 64 - wide.leading_zeros() as i32;
        let wide = wide << wide.leading_zeros();
        let mantissa = (wide >> 64) as u64;
        let rest = wide as u64;
        let rounds_up = rest > 1 << 63 || rest == 1 << 63 && mantissa % 2 == 1;
        match mantissa.checked_add(rounds_up.into()) {
            Some(mantissa) => Float { is_negative, mantissa, exponent },
            None => Float { is_negative, mantissa: 1 << 63, exponent: exponent + 1 },
        }
    }

    pub(super) fn is_finite(self) -> bool {
        self.exponent <= *EXPONENTS.end()
    }

    pub(super) fn negated(self) -> Float {
        Float { is_negative: !self.is_negative && self.mantissa != 0, ..self }
    }

    pub(super) fn is_less_than(self, other: Float) -> bool {
        let magnitude = |it: Float| (it.mantissa != 0, it.exponent, it.mantissa);
        match (self.is_negative, other.is_negative) {
            (false, false) => magnitude(self) < magnitude(other),
            (true, true) => magnitude(self) > magnitude(other),
            (is_negative, _) => is_negative,
        }
    }

    /// Returns the sum, or `None` if it is not finite.
    pub(super) fn plus(self, other: Float) -> Option<Float> {
        let mut operands = [self, other];
        operands.sort_by_key(|it| (it.mantissa != 0, it.exponent, it.mantissa));
        let [small, large] = operands;
        if small.mantissa == 0 || !large.is_finite() {
            return large.is_finite().then_some(large);
        }
        // Leave one bit for the carry.
        let [small_bits, large_bits] = operands.map(|it| u128::from(it.mantissa) << 63);

        // Align the smaller operand. Any bits that are shifted out set its lowest (sticky) bit.
        let shift = (large.exponent - small.exponent).min(127) as u32;
        let small_bits = small_bits >> shift | u128::from(small_bits.trailing_zeros() < shift);
        let has_same_sign = small.is_negative == large.is_negative;
        let wide = if has_same_sign { large_bits + small_bits } else { large_bits - small_bits };
        let sum = Float::rounded(large.is_negative, wide, large.exponent - 63);
        sum.is_finite().then_some(sum)
    }

    /// Formats a finite number in decimal, without an exponent.
    pub(super) fn to_text(self, work_bytes: &mut usize) -> String {
        self.to_short_text().unwrap_or_else(|| self.to_any_text(work_bytes))
    }

    /// Formats the number using only 128-bit arithmetic. Returns `None` unless the exponent is
    /// between -119 and -1, which covers magnitudes from 2^-56 to just below 2^63.
    fn to_short_text(self) -> Option<String> {
        const SCALE: u64 = 10_u64.pow(DECIMAL_PLACES as u32);
        let shift = u32::try_from(-self.exponent).ok().filter(|shift| (1..120).contains(shift))?;
        let scaled = u128::from(self.mantissa) * u128::from(SCALE);
        // Round half to even: add just under one half, and 1 more if the truncated result is odd.
        let rounded = (scaled + (1 << (shift - 1)) - 1 + (scaled >> shift & 1)) >> shift;
        let whole = (rounded / u128::from(SCALE)) as u64;
        let fraction = (rounded - u128::from(whole) * u128::from(SCALE)) as u64;
        let mut text = String::with_capacity(40);
        text.extend((self.is_negative && rounded != 0).then_some('-'));
        text.push_str(itoa::Buffer::new().format(whole));
        if fraction != 0 {
            text.push('.');
            // The leading 1 preserves the fraction's leading zeros.
            text.push_str(itoa::Buffer::new().format(SCALE + fraction)[1..].trim_end_matches('0'));
        }
        Some(text)
    }

    /// Formats any finite number, using arbitrary-precision arithmetic.
    fn to_any_text(self, work_bytes: &mut usize) -> String {
        let mut number = BigUint { limbs: Vec::new(), work_bytes };

        // Compute the value times 10^17 with one extra bit, and use that bit to round half to even.
        number.multiply_and_add(1, self.mantissa);
        number.scale(10, DECIMAL_PLACES as i32);
        let is_inexact = number.scale(2, self.exponent + 1);
        let has_half = number.divide(2) == 1;
        let is_odd = number.limbs.first().is_some_and(|limb| limb % 2 == 1);
        number.multiply_and_add(1, (has_half && (is_inexact || is_odd)).into());

        // Convert to decimal, 19 digits at a time, and insert the decimal point.
        let sign = if self.is_negative && !number.limbs.is_empty() { "-" } else { "" };
        let mut parts = vec![number.divide(10_u64.pow(19))];
        while !number.limbs.is_empty() {
            parts.push(number.divide(10_u64.pow(19)));
        }
        let digits: String = parts.iter().rev().map(|part| format!("{part:019}")).collect();
        let (whole, fraction) = digits.split_at(digits.len() - DECIMAL_PLACES);
        let whole = whole.trim_start_matches('0');
        let fraction = fraction.trim_end_matches('0');
        let point = if fraction.is_empty() { "" } else { "." };
        format!("{sign}{whole:0>1}{point}{fraction}")
    }
}

/// Returns whether `text` starts with a minus sign, and the text without its sign.
fn split_sign(text: &str) -> (bool, &str) {
    (text.starts_with('-'), text.trim_prefix(['-', '+']))
}

/// An arbitrary-precision natural number that adds the cost of its operations to `work_bytes`.
struct BigUint<'a> {
    /// The digits in base 2^64, least significant first. The most significant digit is never 0.
    limbs: Vec<u64>,
    work_bytes: &'a mut usize,
}

impl BigUint<'_> {
    /// An upper bound on the cost of processing one limb, as the number of bytes that could be
    /// copied in the same time.
    const BYTES_PER_LIMB: usize = 32;

    fn bits(&self) -> i32 {
        let unused = self.limbs.last().map_or(0, |limb| limb.leading_zeros());
        64 * self.limbs.len() as i32 - unused as i32
    }

    fn multiply_and_add(&mut self, factor: u64, mut carry: u64) {
        *self.work_bytes += Self::BYTES_PER_LIMB * (1 + self.limbs.len());
        for limb in &mut self.limbs {
            let wide = u128::from(*limb) * u128::from(factor) + u128::from(carry);
            (*limb, carry) = (wide as u64, (wide >> 64) as u64);
        }
        self.limbs.extend((carry != 0).then_some(carry));
    }

    /// Divides in place, and returns the remainder.
    fn divide(&mut self, divisor: u64) -> u64 {
        *self.work_bytes += Self::BYTES_PER_LIMB * (1 + self.limbs.len());
        let divisor = u128::from(divisor);
        let mut remainder = 0;
        for limb in self.limbs.iter_mut().rev() {
            let wide = remainder << 64 | u128::from(*limb);
            (*limb, remainder) = ((wide / divisor) as u64, wide % divisor);
        }
        self.limbs.pop_if(|limb| *limb == 0);
        remainder as u64
    }

    /// Multiplies by `base^power`, rounding down. Returns whether a nonzero remainder was
    /// discarded.
    fn scale(&mut self, base: u64, power: i32) -> bool {
        let mut remaining = power.unsigned_abs();
        let mut is_inexact = false;
        while remaining > 0 {
            let step = remaining.min(u64::MAX.ilog(base));
            match power > 0 {
                true => self.multiply_and_add(base.pow(step), 0),
                false => is_inexact |= self.divide(base.pow(step)) != 0,
            }
            remaining -= step;
        }
        is_inexact
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn fast_paths_match_the_general_ones(
            text in "[0-9]{0,12}[.][0-9]{1,7}|0[.][0-9]{18}|[0-9]{19}",
        ) {
            let short = Float::parse_short(true, text.as_bytes()).unwrap();
            let general = Float::parse(format!("-{text}e0").as_bytes(), &mut 0).unwrap();
            assert_eq!(format!("{short:?}"), format!("{general:?}"));
            assert_eq!(short.to_text(&mut 0), general.to_any_text(&mut 0));
        }
    }
}
