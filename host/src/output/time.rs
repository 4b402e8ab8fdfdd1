//! Parses and formats timestamps as RFC 3339.

use base::input;
use jiff::Timestamp;
use tools::backup::restore::ReplayTarget;

/// Parses the point at which a restore ends: a log index, `@seconds` since 1970, or a time like
/// `2026-03-01T12:00:00Z`.
pub fn parse_until(text: &str) -> Result<ReplayTarget, String> {
    if let Ok(index) = text.trim().parse() {
        return Ok(ReplayTarget::Index(index));
    }
    let time = input::parse_timestamp(text);
    let clock_ms = time.and_then(|time| u64::try_from(time.as_millisecond()).ok());
    clock_ms.map(ReplayTarget::ClockMs).ok_or_else(|| {
        format!(
            "`{text}` is not a point in time: write an index like 123456, a time like \
             2026-03-01T12:00:00Z or 2026-03-01T12:00:00.250+02:00, or seconds since 1970 like @1772366400"
        )
    })
}

/// Formats a Unix time in milliseconds as RFC 3339, or as `never` if it is 0.
pub fn format_unix_ms(unix_ms: u64) -> String {
    match i64::try_from(unix_ms).map(Timestamp::from_millisecond) {
        Ok(Ok(time)) if unix_ms > 0 => format!("{time:.3}"),
        _ => "never".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn until_parses_rfc_3339_unix_seconds_and_indexes() {
        for (text, ms) in [
            ("1970-01-01T00:00:00Z", 0),
            ("2026-03-01t12:00:00.25z", 1_772_366_400_250),
            ("2026-03-01 10:30:00-01:30", 1_772_366_400_000),
            ("@1772366400", 1_772_366_400_000),
            ("@1772366400.5", 1_772_366_400_500),
        ] {
            assert_eq!(parse_until(text), Ok(ReplayTarget::ClockMs(ms)), "{text}");
        }
        assert_eq!(parse_until("1772366400"), Ok(ReplayTarget::Index(1_772_366_400)));
        for bad in
            ["", "-1", "@", "@x", "@5m", "noon", "2026-03-01T12:00:00", "1969-12-31T23:59:59Z"]
        {
            assert!(parse_until(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn formatted_times_round_trip() {
        for ms in [1, 951_868_799_001, 1_772_366_400_250, 4_102_444_800_000] {
            assert_eq!(
                parse_until(&format_unix_ms(ms)),
                Ok(ReplayTarget::ClockMs(ms)),
                "{}",
                format_unix_ms(ms)
            );
        }
        assert_eq!(format_unix_ms(0), "never");
    }
}
