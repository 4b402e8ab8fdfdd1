//! Checks the lengths of keys, strings and elements.

use super::items::Draft;
use super::reply::Reply;
use crate::limits::{MAX_ELEMENT_BYTES, MAX_LONG_KEY_BYTES, MAX_STRING_BYTES};

/// As at Redis, it fails only the command that would make a string so long.
const TOO_LONG_FOR_REDIS: Reply =
    Reply::fixed_error("ERR string exceeds maximum allowed size (proto-max-bulk-len)");

impl Draft<'_> {
    /// The item size.
    pub fn max_value_bytes(&self) -> usize {
        self.sizes().item
    }

    /// The length of the longest string.
    pub fn max_string_bytes(&self) -> usize {
        self.sizes().string
    }

    /// The length of the longest element or message.
    pub fn max_element_bytes(&self) -> usize {
        self.sizes().element
    }

    /// Whether an item with this key and a string of this length can be stored.
    ///
    /// # Errors
    /// The reply that says why not.
    #[inline]
    pub fn check(&self, key: &[u8], value_bytes: usize) -> Result<(), Reply> {
        if key.len() > MAX_LONG_KEY_BYTES {
            Err(Reply::error(format!(
                "STORELIMIT the key is longer than {MAX_LONG_KEY_BYTES} bytes"
            )))
        } else if value_bytes > self.max_string_bytes() {
            Err(if value_bytes > MAX_STRING_BYTES {
                TOO_LONG_FOR_REDIS
            } else {
                longer_than(self.max_string_bytes())
            })
        } else {
            Ok(())
        }
    }

    /// Checks words that are to become elements of a collection.
    ///
    /// # Errors
    /// One is too long.
    pub fn check_elements(&self, words: &[impl AsRef<[u8]>]) -> Result<(), Reply> {
        let most = self.max_element_bytes();
        if words.iter().any(|it| it.as_ref().len() > most) {
            Err(longer_than(most))
        } else {
            Ok(())
        }
    }
}

/// The error for a value that exceeds this one of the [`Sizes`](crate::limits::Sizes).
#[cold]
pub fn longer_than(most: usize) -> Reply {
    Reply::error(match most {
        MAX_STRING_BYTES => {
            "STORELIMIT string exceeds maximum allowed size (proto-max-bulk-len)".into()
        }
        MAX_ELEMENT_BYTES => format!(
            "STORELIMIT the element or message is longer than {} MiB: store it as a string, and pass its key",
            most >> 20
        ),
        _ => format!("STORELIMIT string exceeds maximum allowed size (max-item-size, {most})"),
    })
}
