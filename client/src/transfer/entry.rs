//! An item on its way between stores and files.

use base::os::time::unix_ms;

use crate::connection::Value;

/// An item outside of a store.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Entry {
    /// Its key, any bytes.
    pub key: Vec<u8>,
    /// Its value.
    pub value: Vec<u8>,
    /// Flags, which mean nothing to the store.
    pub flags: u32,
    /// Expiry in seconds since 1970; `None` for never.
    pub expires: Option<u64>,
    /// The line in its file; 0 if it is not from a file.
    pub line: u64,
}

impl From<&Value> for Entry {
    /// The expiry is unknown.
    fn from(found: &Value) -> Self {
        let Value { key, flags, value, .. } = found.clone();
        Entry { key, value, flags, expires: None, line: 0 }
    }
}

/// The current time in seconds since 1970.
pub fn now() -> u64 {
    unix_ms() / 1000
}
