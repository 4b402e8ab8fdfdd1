//! Parses and formats human-readable switches, counts, sizes and times.

use std::time::Duration;

use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};

/// Parses `true`, `yes`, `on` or `1`, or one of their opposites.
///
/// # Errors
/// Fails if the text is none of these.
pub fn boolean(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        other => Err(format!("`{}` is neither true nor false", other.escape_debug())),
    }
}

/// Like [`boolean`], but also accepts `y`, `t`, `n` and `f`, as switches on a command line do.
pub fn switch(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "y" | "t" => Ok(true),
        "n" | "f" => Ok(false),
        _ => boolean(text),
    }
}

/// Parses a count of at least 1.
pub fn count(text: &str) -> Result<usize, String> {
    match text.trim().parse() {
        Ok(0) => Err("it must be at least 1".to_owned()),
        Ok(count) => Ok(count),
        Err(_) => Err(format!("`{text}` is not a whole number, e.g. 24")),
    }
}

// Sizes: `2048`, `512k`, `64mb`, `1.5 GiB`. All units are powers of 1024, as in memcached.

const MIB: u64 = 1 << 20;

/// The first letter of each size unit, in ascending order from 1024 bytes.
const SIZE_UNITS: [&str; 5] = ["k", "m", "g", "t", "p"];

/// A memory limit without a unit that is at least this large was surely meant as bytes. Read as
/// MiB, it would be 8 TiB or more.
const IMPLAUSIBLE_MIB: u64 = 8 << 20;

/// The number of fractional digits that are parsed. Further digits are ignored.
const MAX_DECIMALS: usize = 18;

/// Parses a size in bytes. `k`, `kb`, `Ki` and `KiB` all mean 1024 bytes, and likewise for the
/// larger units up to `p`.
///
/// # Errors
/// Fails if the text is not a size or the size does not fit in 64 bits.
pub fn size(text: &str) -> Result<u64, String> {
    let typed = text.trim();
    let (number, unit) = typed.split_at(typed.find(char::is_alphabetic).unwrap_or(typed.len()));
    let number = number.trim_end().strip_prefix('+').unwrap_or(number.trim_end());
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    let is_number = !matches!(number, "" | ".")
        && whole.bytes().chain(decimals.bytes()).all(|byte| byte.is_ascii_digit());
    // Reject a fractional number of bytes such as `1.024`. Either the point is a thousands
    // separator or the unit is missing.
    let unit = unit_bytes(unit).filter(|unit| is_number && (*unit > 1 || whole == number));
    let Some(unit) = unit else {
        return Err(format!("`{text}` is not a size: write it like 512k, 64m or 1.5g"));
    };
    multiply_decimal(whole, decimals, unit).ok_or_else(|| format!("`{text}` is too large"))
}

/// Returns the number of bytes in a unit such as `k`, `MB` or `GiB`, or `None` if it is unknown.
fn unit_bytes(unit: &str) -> Option<u64> {
    let unit = unit.to_ascii_lowercase();
    let prefix = ["bytes", "byte", "b"].iter().find_map(|bytes| unit.strip_suffix(bytes));
    match prefix.unwrap_or(&unit) {
        "" => Some(1),
        prefix => {
            let letter = prefix.trim_suffix('i');
            Some(1024 << (10 * SIZE_UNITS.iter().position(|known| *known == letter)?))
        }
    }
}

/// Multiplies the decimal number `whole.decimals` by `unit`. Rounds up so that a small size does
/// not become 0, which often means unlimited.
fn multiply_decimal(whole: &str, decimals: &str, unit: u64) -> Option<u64> {
    let whole = format!("0{whole}").parse::<u64>().ok()?.checked_mul(unit)?;
    let decimals = &decimals[..decimals.len().min(MAX_DECIMALS)];
    let part = format!("0{decimals}").parse::<u128>().ok()? * u128::from(unit);
    whole.checked_add(part.div_ceil(10_u128.pow(decimals.len() as u32)).try_into().ok()?)
}

/// Formats a size in the largest unit that represents it exactly, such as `64m`, `1536k` or `1000`.
/// [`size`] parses the result.
pub fn format_exact_size(bytes: u64) -> String {
    match (bytes.trailing_zeros() as usize / 10).min(SIZE_UNITS.len()) {
        steps if steps == 0 || bytes == 0 => bytes.to_string(),
        steps => format!("{}{}", bytes >> (10 * steps), SIZE_UNITS[steps - 1]),
    }
}

/// Parses a memory limit into bytes, where 0 means unlimited. A number without a unit is in MiB, as
/// with memcached's `-m`.
///
/// # Errors
/// Fails if the text is not a size, is nonzero but less than 1 MiB, or is a number so large that it
/// must have been meant as bytes.
pub fn memory_limit(text: &str) -> Result<u64, String> {
    let typed = text.trim();
    let bytes = size(text)?;
    match (typed.contains(char::is_alphabetic), bytes) {
        (false, IMPLAUSIBLE_MIB..) => Err(format!(
            "a number without a unit counts MiB, so `{typed}` is more memory than a machine has: \
             for {typed} bytes, write {}",
            memory_limit_text(bytes)
        )),
        (false, mib) => Ok(mib * MIB),
        (true, 1..MIB) => Err(format!("`{typed}` is too small: at least 1m, or 0 for no limit")),
        (true, bytes) => Ok(bytes),
    }
}

/// Formats a memory limit given in bytes so that [`memory_limit`] can parse it, such as `64m`,
/// `1500000b` or `0`.
pub fn memory_limit_text(bytes: u64) -> String {
    match bytes.is_multiple_of(1024) {
        true => format_exact_size(bytes),
        false => format!("{bytes}b"),
    }
}

// Durations: `500ms`, `5s`, `1.5m`, `1h30m`, `2 days`, `PT5S`. A day is always 24 hours.
// Timestamps: `2026-03-01T12:00:00Z`, `@1772366400`.

/// The maximum duration of an option, which keeps sums of durations from overflowing.
const MAX_DURATION: Duration = Duration::from_secs(366 * 24 * 3600);

/// The units used for formatting, with their lengths in nanoseconds.
const TIME_UNITS: [(&str, u128); 7] = [
    ("d", 86_400_000_000_000),
    ("h", 3_600_000_000_000),
    ("m", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1_000),
    ("ns", 1),
];

/// Parses a duration of at most one year. Every value except 0 needs a unit.
///
/// # Errors
/// Fails if the text is not a duration or exceeds one year.
pub fn duration(text: &str) -> Result<Duration, String> {
    match long_duration(text)? {
        duration if duration <= MAX_DURATION => Ok(duration),
        _ => Err(format!("`{text}` is more than a year")),
    }
}

/// Parses a duration of at least one second, such as the interval between backups.
pub fn period(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        period if period < Duration::from_secs(1) => {
            Err(format!("`{text}` is too short: at least 1s"))
        }
        period => Ok(period),
    }
}

/// Like [`duration`], but without the one-year limit.
///
/// # Errors
/// Fails if the text is not a duration.
pub fn long_duration(text: &str) -> Result<Duration, String> {
    let typed = text.trim();
    if typed == "0" {
        return Ok(Duration::ZERO);
    }

    // Reject `5M` before lowercasing turns it into minutes, because it could also mean months.
    if typed.strip_suffix('M').is_some_and(|number| number.trim_end().parse::<f64>().is_ok()) {
        return Err(format!("`{text}` may be minutes or months: write it like 5m or 30d"));
    }
    let zero = if typed.starts_with('.') { "0" } else { "" };
    let plain = format!("{zero}{}", typed.to_ascii_lowercase());
    let signed = plain.parse::<SignedDuration>().ok().or_else(|| parse_with_days(&plain));
    let duration = signed.and_then(|signed| Duration::try_from(signed).ok());
    duration.ok_or_else(|| format!("`{text}` is not a time: write it like 50ms, 5s, 2m, 1h or 7d"))
}

/// Parses a duration that includes days or weeks, such as `1d12h` or `1.5d`. Months and years are
/// rejected because their length varies.
fn parse_with_days(text: &str) -> Option<SignedDuration> {
    if let Ok(span) = text.parse::<Span>() {
        return span.to_duration(SpanRelativeTo::days_are_24_hours()).ok();
    }
    // `jiff` supports fractions only for hours and smaller units.
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    let hours = match unit {
        "d" | "day" | "days" => 24,
        "w" | "week" | "weeks" => 7 * 24,
        _ => return None,
    };
    format!("{number}h").parse::<SignedDuration>().ok()?.checked_mul(hours)
}

/// Formats a duration in the largest unit that represents it exactly, such as `90s`, `2h` or `0`.
/// [`duration`] parses the result.
pub fn format_exact_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    match TIME_UNITS.iter().find(|(_, length)| nanos > 0 && nanos.is_multiple_of(*length)) {
        Some((unit, length)) => format!("{}{unit}", nanos / length),
        None => "0".to_owned(),
    }
}

/// Parses a timestamp, either in RFC 3339 format or as `@` followed by Unix seconds with an
/// optional fraction.
pub fn parse_timestamp(text: &str) -> Option<Timestamp> {
    let Some(seconds) = text.trim().strip_prefix('@') else { return text.trim().parse().ok() };
    let is_number = seconds.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let seconds: SignedDuration = format!("{seconds}s").parse().ok().filter(|_| is_number)?;
    Timestamp::from_duration(seconds).ok()
}

/// Decodes percent escapes such as `%41`. Returns `None` if a `%` is not followed by two
/// hexadecimal digits.
pub fn percent_decoded(text: &[u8]) -> Option<Vec<u8>> {
    let decoded = Vec::from_iter(percent_encoding::percent_decode(text));
    // The library keeps a malformed escape unchanged, while a valid one becomes two bytes shorter.
    let escapes = memchr::memchr_iter(b'%', text).count();
    (decoded.len() + 2 * escapes == text.len()).then_some(decoded)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn count_accepts_only_positive_integers() {
        assert_eq!(count("1"), Ok(1));
        assert!(count("0").unwrap_err().contains("at least 1"));
        assert!(count("-1").is_err() && count("many").unwrap_err().contains("whole number"));
    }

    #[test]
    fn size_units_are_powers_of_1024_in_every_spelling() {
        for text in [
            "2m",
            "2M",
            "2mb",
            "2MB",
            "2Mb",
            "2Mi",
            "2MiB",
            "2 MB",
            " 2m\r\n",
            "+2m",
            "2.0m",
            "2.m",
            "2048k",
            "2048 KiB",
            "2097152",
            "2097152b",
            "2097152 bytes",
            "2\u{a0}MB",
            "2MByte",
        ] {
            assert_eq!(size(text), Ok(2 << 20), "{text:?}");
        }
        for (text, bytes) in
            [("1.5g", 3 << 29), (".5k", 512), ("0.1k", 103), ("1T", 1 << 40), ("0", 0), ("0g", 0)]
        {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn size_rejects_ambiguous_and_oversized_input() {
        for bad in [
            "", "m", ".m", "-1", "1,5g", "1,024", "1.024", "1 024", "1e6", "0x10", "1.2.3m", "2mm",
            "2 megs", "2ib", "50%", "1g512m", "２m",
        ] {
            assert!(size(bad).unwrap_err().contains("write it like 512k"), "{bad}");
        }
        for huge in ["99999999999999999999", "16384p", "18446744073709551615k"] {
            assert!(size(huge).unwrap_err().contains("too large"), "{huge}");
        }
    }

    #[test]
    fn memory_limit_defaults_to_mib() {
        for (text, mib) in [("64", 64), ("64mb", 64), ("1G", 1024), ("0", 0), ("1048576", 1 << 20)]
        {
            assert_eq!(memory_limit(text), Ok(mib << 20), "{text}");
        }
        for (bad, advice) in [
            ("1073741824", "for 1073741824 bytes, write 1g"),
            ("1000000000", "write 1000000000b"),
            ("64k", "at least 1m"),
            ("1.5", "1.5g"),
        ] {
            assert!(memory_limit(bad).unwrap_err().contains(advice), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn sizes_round_trip(number: u64, shift in 0..64) {
            let bytes = number << shift;
            prop_assert_eq!(size(&format_exact_size(bytes)), Ok(bytes));
            let limit = bytes.max(MIB);
            prop_assert_eq!(memory_limit(&memory_limit_text(limit)), Ok(limit));
        }
    }

    #[test]
    fn duration_parses_all_unit_spellings() {
        for (text, ms) in [
            ("50ms", 50),
            ("50MS", 50),
            ("5s", 5000),
            (" 5 S\r\n", 5000),
            ("5 Seconds", 5000),
            (".5s", 500),
            ("1.5m", 90_000),
            ("1min 30sec", 90_000),
            ("PT1M30S", 90_000),
            ("00:01:30", 90_000),
            ("2H", 7_200_000),
            ("1H30M", 5_400_000),
            ("0", 0),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text:?}");
        }
        for (text, hours) in [
            ("1D", 24),
            ("1d12h", 36),
            ("0.5d", 12),
            ("1.5 days", 36),
            ("2 days", 48),
            ("1w", 168),
            ("0.5w", 84),
            ("P1D", 24),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_secs(hours * 3600)), "{text}");
        }
    }

    #[test]
    fn duration_rejects_ambiguous_and_oversized_input() {
        for bad in [
            "",
            "5",
            "s",
            "d",
            "-1d",
            "-1s",
            "1mo",
            "1y",
            "P1M",
            "infd",
            "1h1d",
            "5 parsecs",
            "nan",
            "1e300s",
            "1:30",
            "1h ago",
        ] {
            assert!(duration(bad).unwrap_err().contains("write it like"), "{bad}");
        }
        assert!(duration("6M").unwrap_err().contains("minutes or months"));
        assert!(duration("367d").unwrap_err().contains("more than a year"));
        assert_eq!(long_duration("730d"), Ok(Duration::from_secs(730 * 86_400)));
    }

    proptest! {
        #[test]
        fn durations_round_trip(count in 0..u64::MAX, unit in 0..TIME_UNITS.len()) {
            let length = TIME_UNITS[unit].1 as u64;
            let time = Duration::from_nanos(count % (MAX_DURATION.as_nanos() as u64 / length) * length);
            prop_assert_eq!(duration(&format_exact_duration(time)), Ok(time));
        }
    }

    #[test]
    fn percent_escapes_need_two_hexadecimal_digits() {
        assert_eq!(percent_decoded(b"a%2c%2C+%25%00").unwrap(), b"a,,+%\0");
        for bad in ["%", "%4", "%+5", "%-5", "%g0", "%%41", "%41%"] {
            assert_eq!(percent_decoded(bad.as_bytes()), None, "{bad}");
        }
    }
}
