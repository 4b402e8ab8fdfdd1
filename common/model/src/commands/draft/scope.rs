//! The rights of a client, as commands see them.

use bytes::Bytes;

/// What a client may do. The default is everything.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Scope {
    /// The prefix of all keys that it may use, in any database.
    pub prefix: Bytes,
    /// Whether it may only read.
    pub is_read_only: bool,
}

impl Scope {
    /// The prefix of those keys with `prefix` that the client may use. `None` if there are none.
    pub fn narrow<'a>(&'a self, prefix: &'a [u8]) -> Option<&'a [u8]> {
        let own = &self.prefix[..];
        if own.starts_with(prefix) { Some(own) } else { prefix.starts_with(own).then_some(prefix) }
    }
}
