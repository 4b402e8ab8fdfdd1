//! Parsers for the values of settings as operators type them.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use super::{KeyspaceEvents, RequiredTls};
use crate::limits::{MAX_HISTORY_BYTES, MAX_ITEM_BYTES, MAX_PATTERN_BYTES, MAX_SCRIPT_TIME};
use crate::units::{boolean, duration, size};

/// The lowest allowed limit on the size of a value, as in memcached.
const MIN_ITEM_BYTES: u64 = 1024;

/// The smallest allowed history for watches. With a smaller one, a single transaction would often
/// evict events before watchers have read them.
const MIN_HISTORY_BYTES: u64 = 16 * 1024;

/// Parses the maximum size of a value, like memcached's `-I`: `1m`, `512k`, `2048`.
pub(super) fn item_size(text: &str) -> Result<u64, String> {
    match size(text)? {
        bytes if (MIN_ITEM_BYTES..=MAX_ITEM_BYTES as u64).contains(&bytes) => Ok(bytes),
        _ => Err(format!("`{text}` is out of bounds: from 1k to 8m")),
    }
}

/// Parses the size of the history for watches. 0 disables watches.
pub(super) fn history_size(text: &str) -> Result<u64, String> {
    match size(text)? {
        bytes @ (0 | MIN_HISTORY_BYTES..=MAX_HISTORY_BYTES) => Ok(bytes),
        number if number <= MAX_HISTORY_BYTES >> 20 && !text.contains(char::is_alphabetic) => {
            Err(format!("a number without a unit counts bytes: for {number} MiB, write {number}m"))
        }
        _ => Err(format!("`{text}` is out of bounds: from 16k to 1g, or 0 for no watches")),
    }
}

pub(super) fn verbatim(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

/// Parses a `T` and formats it again, which gives all spellings of a value the same text.
pub(super) fn normalized<T: FromStr<Err: Display> + Display>(text: &str) -> Result<String, String> {
    text.parse().map(|it: T| it.to_string()).map_err(|why| why.to_string())
}

pub(super) fn keyspace_events(text: &str) -> Result<String, String> {
    normalized::<KeyspaceEvents>(text.trim())
}

pub(super) fn required_tls(text: &str) -> Result<String, String> {
    boolean(text).map(|it| it.to_string()).or_else(|_| normalized::<RequiredTls>(text))
}

pub(super) fn reads(text: &str) -> Result<String, String> {
    let how = Some(text.to_ascii_lowercase()).filter(|it| it == "index" || it == "lease");
    how.ok_or_else(|| "write index or lease".to_owned())
}

pub(super) fn script_time(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        time if (Duration::from_millis(10)..=MAX_SCRIPT_TIME).contains(&time) => Ok(time),
        _ => Err("write a duration from 10ms to 60s".to_owned()),
    }
}

pub(super) fn pattern(text: &str) -> Result<String, String> {
    match text.len() {
        ..=MAX_PATTERN_BYTES => verbatim(text),
        _ => Err(format!("a pattern has at most {MAX_PATTERN_BYTES} bytes")),
    }
}

pub(super) fn sentinel_name(text: &str) -> Result<String, String> {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || ".-_".contains(char);
    match text.trim() {
        name if (1..=128).contains(&name.len()) && name.chars().all(is_plain) => verbatim(name),
        _ => Err("write up to 128 letters, digits, dots, dashes and underscores".to_owned()),
    }
}

/// Parses a number of servers, from 1 to 64.
pub fn servers(text: &str) -> Result<usize, String> {
    let count = text.trim().parse().ok().filter(|it| (1..=64).contains(it));
    count.ok_or_else(|| "write a number from 1 to 64".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn item_size_accepts_memcached_notation() {
        assert_eq!(item_size("1m"), Ok(1024 * 1024));
        assert_eq!(item_size("512k"), Ok(512 * 1024));
        assert_eq!(item_size("2048"), Ok(2048));
        assert_eq!(item_size("2MB"), Ok(2 << 20));
        for bad in ["", "m", "1", "9m", "-1", "99999999999999999999m"] {
            assert!(item_size(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn history_size_accepts_zero_or_16k_to_1g() {
        for (text, bytes) in [("0", 0), ("16k", 16 << 10), ("65536", 64 << 10), ("1G", 1 << 30)] {
            assert_eq!(history_size(text), Ok(bytes), "{text}");
        }
        assert!(history_size("64").unwrap_err().contains("for 64 MiB, write 64m"));
        for bad in ["64b", "15k", "2000", "1025m"] {
            assert!(history_size(bad).unwrap_err().contains("from 16k to 1g"), "{bad}");
        }
        assert!(history_size("").is_err() && history_size("-1").is_err());
    }
}
