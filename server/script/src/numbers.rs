//! Lua's numbers as text.

/// As Redis prints the argument of a command: the shortest text that gives the same number.
pub(crate) fn shortest(number: f64) -> String {
    if !number.is_finite() {
        return number.to_string().to_lowercase();
    }
    if number.fract() == 0.0 && number.abs() <= (1_u64 << 62) as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = split(&scientific);
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let is_plain = match digits - 1 - exponent {
        ..=0 => exponent < digits + 7,
        decimals => decimals < 7 || exponent.abs() < 4,
    };
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

/// A finite number with 14 significant digits, as C's `%.14g` prints it.
pub(crate) fn rounded(number: f64) -> String {
    const DIGITS: i32 = 14;
    fn trim(text: &str) -> &str {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
    }
    if number.fract() == 0.0 && (1.0..1e14).contains(&number.abs()) {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.*e}", DIGITS as usize - 1);
    match split(&scientific) {
        (_, exponent @ -4..DIGITS) => {
            trim(&format!("{number:.*}", (DIGITS - 1 - exponent) as usize)).to_owned()
        }
        (mantissa, exponent) => format!("{}e{exponent:+03}", trim(mantissa)),
    }
}

fn split(scientific: &str) -> (&str, i32) {
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((scientific, "0"));
    (mantissa, exponent.parse().unwrap_or(0))
}

/// Drops the fraction. A number that does not fit gives the least integer, as in Redis on x86.
pub(crate) fn truncated(number: f64) -> i64 {
    if number.abs() < i64::MAX as f64 { number as i64 } else { i64::MIN }
}
