//! Formats and converts Lua numbers.

/// Formats a number as a command argument, as Redis does. This is the format of a score, except
/// that zero has no sign.
pub(crate) fn format_argument(number: f64) -> String {
    model::commands::double_text(number + 0.0)
}

/// Formats a finite number with `digits` significant digits, at most 14, like C's `%.*g`.
pub(crate) fn format_significant(number: f64, digits: i32) -> String {
    fn trim(text: &str) -> &str {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
    }
    let scientific = format!("{number:.*e}", digits as usize - 1);
    match split_exponent(&scientific) {
        (_, exponent) if (-4..digits).contains(&exponent) => {
            trim(&format!("{number:.*}", (digits - 1 - exponent) as usize)).to_owned()
        }
        (mantissa, exponent) => format!("{}e{exponent:+03}", trim(mantissa)),
    }
}

fn split_exponent(scientific: &str) -> (&str, i32) {
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((scientific, "0"));
    (mantissa, exponent.parse().unwrap_or(0))
}

/// Truncates a number to an integer. An out-of-range number becomes `i64::MIN`, as in Redis on x86.
pub(crate) fn truncated(number: f64) -> i64 {
    if number.abs() < i64::MAX as f64 { number as i64 } else { i64::MIN }
}
