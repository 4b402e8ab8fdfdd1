//! Patterns of keys.

/// Whether the pattern matches all of the text.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    pattern == b"*" || pattern == text
}
