//! Parses values as people type them: sizes, times and addresses. All commands and settings files
//! use these parsers, so a form that works in one place works everywhere.
//!
//! Letter case and surrounding whitespace are ignored. Errors quote the value and show a valid
//! form. Files written by people are read with [`text_file`].

mod address;
pub mod cluster_file;
pub mod expiry;
pub mod text_file;

use std::time::Duration;

pub use address::{Address, RedisUrl, redact_urls, split_list};
pub use model::units::{
    boolean, duration, format_exact_duration, format_exact_size, long_duration, memory_limit,
    memory_limit_text, parse_timestamp, percent_decoded, size,
};

/// Returns a warning if a key prefix looks like a glob pattern. Such a prefix is still valid,
/// because keys may contain `*`.
pub fn prefix_warning(prefix: &[u8]) -> Option<&'static str> {
    prefix.contains(&b'*').then_some(
        "a prefix is not a pattern, so its * matches only a star: for all keys that begin with shop:, \
         write shop: alone",
    )
}

/// Parses a [`duration`] that is greater than 0.
///
/// # Errors
/// Fails if the text is not a duration, or is 0.
pub fn positive_duration(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("it must be more than 0".to_owned()),
        duration => Ok(duration),
    }
}

/// Splits a line into colon-separated fields. `\:` stands for a colon within a field.
pub fn user_fields(line: &[u8]) -> Vec<Vec<u8>> {
    let mut fields = Vec::new();
    let mut field = Vec::new();
    let mut bytes = line.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' if bytes.peek() == Some(&b':') => field.extend(bytes.next()),
            b':' => fields.push(std::mem::take(&mut field)),
            other => field.push(other),
        }
    }
    fields.push(field);
    fields
}
