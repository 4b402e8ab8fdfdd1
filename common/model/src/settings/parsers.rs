//! Parsers for the values of settings as operators type them.

use crate::limits::{MAX_HISTORY_BYTES, MAX_ITEM_BYTES};
use crate::units::size;

/// The lowest allowed limit on the size of a value, as in memcached.
const MIN_ITEM_BYTES: usize = 1024;

/// The smallest allowed history for watches. With a smaller one, a single transaction would often
/// evict events before watchers have read them.
const MIN_HISTORY_BYTES: u64 = 16 * 1024;

/// Parses the maximum size of a value, like memcached's `-I`: `1m`, `512k`, `2048`.
pub fn item_size(text: &str) -> Result<usize, String> {
    match usize::try_from(size(text)?) {
        Ok(bytes @ MIN_ITEM_BYTES..=MAX_ITEM_BYTES) => Ok(bytes),
        _ => Err(format!("`{text}` is out of bounds: from 1k to 8m")),
    }
}

/// Parses the size of the history for watches. 0 disables watches.
pub fn history_size(text: &str) -> Result<u64, String> {
    match size(text)? {
        bytes @ (0 | MIN_HISTORY_BYTES..=MAX_HISTORY_BYTES) => Ok(bytes),
        number if number <= MAX_HISTORY_BYTES >> 20 && !text.contains(char::is_alphabetic) => {
            Err(format!("a number without a unit counts bytes: for {number} MiB, write {number}m"))
        }
        _ => Err(format!("`{text}` is out of bounds: from 16k to 1g, or 0 for no watches")),
    }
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
