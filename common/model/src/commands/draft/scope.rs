//! A client's permissions, as seen by commands. The checks themselves are in `acl/check.rs`.

use std::sync::Arc;

use bytes::Bytes;

use crate::commands::acl::rules::{Renames, Rules};

/// A client's permissions. The default value permits everything.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Scope {
    /// The prefix of every key that the client may access, in any database.
    pub prefix: Bytes,
    /// Whether the client is limited to reads.
    pub is_read_only: bool,
    /// The ACL selectors and renamed commands that further restrict the client, if any.
    pub rules: Option<Arc<Rules>>,
}

impl Scope {
    /// Returns whether the client is restricted to a prefix or to reads. Such a client may not
    /// change state that all users share.
    #[inline]
    pub fn is_confined(&self) -> bool {
        self.is_read_only || !self.prefix.is_empty()
    }

    /// Returns the renamed commands, if there are any.
    pub fn renames(&self) -> Option<&Renames> {
        self.rules.as_ref().map(|rules| &rules.renames).filter(|it| !it.is_empty())
    }

    /// Returns the prefix of the keys that start with `prefix` and that the client may access, or
    /// `None` if there are no such keys.
    pub fn narrow_prefix<'a>(&'a self, prefix: &'a [u8]) -> Option<&'a [u8]> {
        let own = &self.prefix[..];
        if own.starts_with(prefix) { Some(own) } else { prefix.starts_with(own).then_some(prefix) }
    }
}
