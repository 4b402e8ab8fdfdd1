//! The rights of a client, as commands see them. `acl/check.rs` decides by them.

use std::sync::Arc;

use bytes::Bytes;

use crate::commands::acl::rules::{Renames, Rules};

/// What a client may do. The default is everything.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Scope {
    /// The prefix of all keys that it may use, in any database.
    pub prefix: Bytes,
    /// Whether it may only read.
    pub is_read_only: bool,
    /// What else limits it.
    pub rules: Option<Arc<Rules>>,
}

impl Scope {
    /// Whether it has a prefix, or may only read. It then changes nothing that all users share.
    #[inline]
    pub fn is_confined(&self) -> bool {
        self.is_read_only || !self.prefix.is_empty()
    }

    /// The renamed commands, if there are any.
    pub fn renames(&self) -> Option<&Renames> {
        self.rules.as_ref().map(|rules| &rules.renames).filter(|it| !it.is_empty())
    }

    /// The prefix of those keys with `prefix` that the client may use. `None` if there are none.
    pub fn narrow<'a>(&'a self, prefix: &'a [u8]) -> Option<&'a [u8]> {
        let own = &self.prefix[..];
        if own.starts_with(prefix) { Some(own) } else { prefix.starts_with(own).then_some(prefix) }
    }
}
