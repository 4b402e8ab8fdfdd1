//! Parses expiry times as users type them: `60`, `1h`, `90d`, `never` or `2027-01-01T00:00:00Z`.
//!
//! memcached's protocol carries one number, meaning seconds from now up to 30 days and a Unix time
//! above that. A longer duration is therefore converted to a Unix time here, using this machine's
//! clock.

use std::time::SystemTime;

use jiff::Timestamp;

/// The largest number of seconds that the protocol treats as relative to now: 30 days.
pub const MAX_RELATIVE_EXPTIME_S: i64 = 30 * 24 * 3600;

/// The smallest number that is taken as a Unix time. Anything smaller would be before
/// September 2001.
pub const FIRST_UNIX_TIME: i64 = 1_000_000_000;

/// The threshold from which a Unix time is probably in milliseconds. Read as seconds, this number
/// is after the year 5000. Read as milliseconds, it is in 1973.
const FIRST_IN_MILLISECONDS: i64 = 100_000_000_000;

/// The help text for every argument of type [`Expiry`].
pub const HELP: &str =
    "When it expires: seconds, a time like 1h or 90d, a Unix time or a date; 0: never";

/// An expiry time in the protocol's representation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expiry {
    /// Seconds from now, a Unix time, 0 for never, or a negative number for immediately.
    pub exptime: i64,
    /// A warning for the user, if the value probably does not do what they intended.
    pub warning: Option<&'static str>,
}

impl Expiry {
    /// Parses `text` relative to this machine's clock.
    ///
    /// # Errors
    /// Fails if the text is neither a duration nor a point in time.
    pub fn parse(text: &str) -> Result<Self, String> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        Self::parse_at(text, now.as_secs_f64().ceil() as i64)
    }

    fn parse_at(text: &str, now: i64) -> Result<Self, String> {
        let input = text.trim();
        let relative = |seconds: i64| match seconds {
            ..=MAX_RELATIVE_EXPTIME_S => Expiry { exptime: seconds, warning: None },
            _ => Expiry { exptime: now.saturating_add(seconds), warning: None },
        };
        let absolute = |time: i64| {
            let warning = match time {
                FIRST_IN_MILLISECONDS.. => Some("a Unix time counts seconds, not milliseconds"),
                _ if time < now => Some("that time has passed, so the key expires at once"),
                _ => None,
            };
            Expiry { exptime: if time > MAX_RELATIVE_EXPTIME_S { time } else { -1 }, warning }
        };
        match input.parse() {
            Ok(time @ FIRST_UNIX_TIME..) => return Ok(absolute(time)),
            Ok(seconds) => return Ok(relative(seconds)),
            Err(_) if input.eq_ignore_ascii_case("never") => return Ok(relative(0)),
            Err(_) => {}
        }
        if let Some(time) = super::parse_timestamp(input) {
            return Ok(absolute(Timestamp::as_second(time)));
        }
        let length = super::long_duration(input)
            .map_err(|why| format!("{why}, as seconds, or as a date like 2030-01-01T00:00:00Z"))?;
        // Round up, because a fraction of a second must not become 0, which means never.
        Ok(relative(length.as_secs_f64().ceil() as i64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000;

    #[test]
    fn durations_of_any_length_count_from_now() {
        for (text, exptime) in [
            ("0", 0),
            ("Never", 0),
            ("-1", -1),
            (" 60 ", 60),
            ("1h", 3600),
            ("200ms", 1),
            ("30d", 2_592_000),
            ("2592000", 2_592_000),
            ("2592001", NOW + 2_592_001),
            ("7776000", NOW + 7_776_000),
            ("90d", NOW + 7_776_000),
            ("730d", NOW + 63_072_000),
            ("1900000000", 1_900_000_000),
            ("@1900000000", 1_900_000_000),
            ("2030-01-01T01:00:00+01:00", 1_893_456_000),
        ] {
            assert_eq!(
                Expiry::parse_at(text, NOW),
                Ok(Expiry { exptime, warning: None }),
                "{text}"
            );
        }
    }

    #[test]
    fn implausible_times_warn_and_invalid_ones_fail() {
        for (text, exptime, warning) in [
            ("1700000000", 1_700_000_000, "has passed"),
            ("1970-01-01T00:00:00Z", -1, "has passed"),
            ("@60", -1, "has passed"),
            ("1900000000000", 1_900_000_000_000, "not milliseconds"),
        ] {
            let expiry = Expiry::parse_at(text, NOW).unwrap();
            assert_eq!(expiry.exptime, exptime, "{text}");
            assert!(expiry.warning.unwrap().contains(warning), "{text}");
        }
        for bad in ["", "soon", "1.5", "1M", "1y", "2030-01-01", "2030-01-01T00:00:00"] {
            assert!(Expiry::parse_at(bad, NOW).unwrap_err().contains("write it like"), "{bad}");
        }
    }
}
