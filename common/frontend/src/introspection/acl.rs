//! `ACL USERS` and `ACL LIST`: the users of a port in Redis's notation, without their passwords.

use std::collections::BTreeSet;

use model::transaction::{Reply, Scope};

use crate::access::Access;

/// `ACL USERS`
pub(super) fn names(access: &Access) -> Reply {
    match access.users() {
        None => sorted(["default"]),
        Some(users) => sorted(users.into_iter().map(|(name, _)| name)),
    }
}

/// `ACL LIST`
pub(super) fn rules(access: &Access) -> Reply {
    match access.users() {
        None => sorted(["user default on nopass ~* &* +@all"]),
        Some(users) => sorted(users.iter().map(|(name, scope)| rule(name, scope))),
    }
}

/// Each text once. A user with two passwords has two entries.
fn sorted<T: Ord + AsRef<[u8]>>(texts: impl IntoIterator<Item = T>) -> Reply {
    Reply::Array(BTreeSet::from_iter(texts).into_iter().map(Reply::bulk).collect())
}

fn rule(name: &[u8], scope: &Scope) -> Vec<u8> {
    let mut pattern = Vec::new();
    for byte in &scope.prefix {
        pattern.extend(b"*?[]\\".contains(byte).then_some(b'\\'));
        pattern.push(*byte);
    }
    let denied = if scope.is_read_only { " -@write -publish -spublish" } else { "" };
    [b"user ", name, b" on ~", &pattern, b"* &", &pattern, b"* +@all", denied.as_bytes()].concat()
}
