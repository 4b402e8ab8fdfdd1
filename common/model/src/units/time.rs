//! Lengths of time: `500ms`, `5s`, `1.5m`, `1h30m`, `2 days`, `PT5S`. A day has 24 hours.
//! Points in time: `2026-03-01T12:00:00Z`, `@1772366400`.

use std::time::Duration;

use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};

/// Longest time of an option, so that sums of times do not overflow.
const LONGEST: Duration = Duration::from_secs(366 * 24 * 3600);

/// The units that are written, with their lengths in nanoseconds.
const UNITS: [(&str, u128); 7] = [
    ("d", 86_400_000_000_000),
    ("h", 3_600_000_000_000),
    ("m", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1_000),
    ("ns", 1),
];

/// Parses a time of at most a year. Only 0 needs no unit.
///
/// # Errors
/// The text is not a time, or is longer than a year.
pub fn duration(text: &str) -> Result<Duration, String> {
    match long_duration(text)? {
        duration if duration <= LONGEST => Ok(duration),
        _ => Err(format!("`{text}` is more than a year")),
    }
}

/// Like [`duration`], without the limit of a year.
///
/// # Errors
/// The text is not a time.
pub fn long_duration(text: &str) -> Result<Duration, String> {
    let typed = text.trim();
    if typed == "0" {
        return Ok(Duration::ZERO);
    }
    if typed.strip_suffix('M').is_some_and(|number| number.trim_end().parse::<f64>().is_ok()) {
        return Err(format!("`{text}` may be minutes or months: write it like 5m or 30d"));
    }
    let zero = if typed.starts_with('.') { "0" } else { "" };
    let plain = format!("{zero}{}", typed.to_ascii_lowercase());
    let signed = plain.parse::<SignedDuration>().ok().or_else(|| with_days(&plain));
    let duration = signed.and_then(|signed| Duration::try_from(signed).ok());
    duration.ok_or_else(|| format!("`{text}` is not a time: write it like 50ms, 5s, 2m, 1h or 7d"))
}

/// Parses a time with days or weeks, such as `1d12h` or `1.5d`. Months and years have no fixed length.
fn with_days(text: &str) -> Option<SignedDuration> {
    if let Ok(span) = text.parse::<Span>() {
        return span.to_duration(SpanRelativeTo::days_are_24_hours()).ok();
    }
    // The library knows fractions only of hours and less.
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    let hours = match unit {
        "d" | "day" | "days" => 24,
        "w" | "week" | "weeks" => 7 * 24,
        _ => return None,
    };
    format!("{number}h").parse::<SignedDuration>().ok()?.checked_mul(hours)
}

/// Writes a time in the largest unit that is exact: `90s`, `2h`, `0`. [`duration`] reads it back.
pub fn duration_text(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    match UNITS.iter().find(|(_, length)| nanos > 0 && nanos.is_multiple_of(*length)) {
        Some((unit, length)) => format!("{}{unit}", nanos / length),
        None => "0".to_owned(),
    }
}

/// Parses a point in time: RFC 3339, or `@` and seconds since 1970, whole or with a fraction.
pub fn point_in_time(text: &str) -> Option<Timestamp> {
    let Some(seconds) = text.trim().strip_prefix('@') else { return text.trim().parse().ok() };
    let is_number = seconds.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let seconds: SignedDuration = format!("{seconds}s").parse().ok().filter(|_| is_number)?;
    Timestamp::from_duration(seconds).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn times_have_units() {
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
    fn what_could_be_misread_is_refused() {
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
        fn what_is_written_is_read_back(count in 0..u64::MAX, unit in 0..UNITS.len()) {
            let length = UNITS[unit].1 as u64;
            let time = Duration::from_nanos(count % (LONGEST.as_nanos() as u64 / length) * length);
            prop_assert_eq!(duration(&duration_text(time)), Ok(time));
        }
    }
}
