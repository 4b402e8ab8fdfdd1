//! Values as people type them: sizes, times and addresses. Every command and every file of settings
//! reads them here, so a form that works in one place works in all.
//!
//! Letter case and blanks around a value make no difference. An error quotes the value, and shows a
//! form that works. Files that people write are read by [`text_file`].

mod address;
pub mod cluster_file;
pub mod command_line;
pub mod expiry;
pub mod text_file;

use std::time::Duration;

pub use address::{Address, RedisUrl, list, percent_decoded, without_passwords};
pub use model::units::{
    duration, duration_text, long_duration, memory_limit, memory_limit_text, point_in_time, size,
    size_text,
};

/// Parses `true`, `yes`, `on`, `1`, or one of their opposites.
///
/// # Errors
/// The text is none of these.
pub fn boolean(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        other => Err(format!("`{}` is neither true nor false", other.escape_debug())),
    }
}

/// The warning for a prefix of keys that looks like a pattern. Keys may have stars, so it is valid.
pub fn prefix_warning(prefix: &[u8]) -> Option<&'static str> {
    prefix.contains(&b'*').then_some(
        "a prefix is no pattern, so its * matches only a star: for all keys that begin with shop:, \
         write shop: alone",
    )
}

/// Parses a [`duration`] that is more than 0.
///
/// # Errors
/// The text is no time, or is 0.
pub fn positive_duration(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("it must be more than 0".to_owned()),
        duration => Ok(duration),
    }
}

/// Splits a line into its fields. `\:` is a colon within a field.
pub fn user_fields(line: &[u8]) -> Vec<Vec<u8>> {
    let (mut fields, mut field) = (Vec::new(), Vec::new());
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
