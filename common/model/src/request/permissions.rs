//! Checks a request of any protocol against a client's permissions.
//!
//! Permissions are expressed in terms of Redis commands, so a memcached request is checked as the
//! Redis commands that do the same. A [`Scope`] holds the permissions of the client's user.

use bytes::Bytes;

use super::Request;
use crate::commands::acl::{Denial, Keyspace};
use crate::operation::{Delta, Fetch, Meta, Operation, Plain, StoreVerb, Target, packed_keys};
use crate::transaction::Scope;

/// The argument of a `stats` request that only an unrestricted client may send.
const PERMISSIONS_PROBE: &[u8] = b"permissions";

impl Request {
    /// Returns whether this is `stats permissions`, with which the `store` command finds out
    /// whether it must use the cluster key. A denial is the reply to that question, so it does not
    /// belong in `ACL LOG`.
    pub fn is_permissions_probe(&self) -> bool {
        matches!(self, Request::Stats { what } if what.trim_ascii() == PERMISSIONS_PROBE)
    }

    /// Checks the request against `scope`, and restricts it to what that scope permits.
    ///
    /// # Errors
    /// Returns the permission that the client lacks.
    pub fn authorize(&mut self, scope: &Scope) -> Result<(), Denial> {
        let may_get = |key: &[u8]| scope.check_as("get", Keyspace::Key(key));
        match self {
            Request::Get { keys, .. } => keys.iter().try_for_each(may_get),
            Request::MetaGet { key, claims, .. } => {
                // Claiming a stale item is a write. A client that may not write still gets the
                // item.
                *claims &= scope.check_as("set", Keyspace::Key(key)).is_ok();
                may_get(key)
            }
            // A listing may include values, so it also needs permission to read them.
            Request::List(list) => ["scan", "get"]
                .into_iter()
                .try_for_each(|it| scope.check_as(it, Keyspace::Prefix(&list.prefix))),
            Request::Write { operation, .. } => check_write(operation, scope),
            Request::Transaction(transaction) => {
                transaction.set_scope(scope);
                transaction.check(scope)
            }
            Request::Stats { what } => match what
                .split(|byte| *byte == b' ')
                .find(|word| !word.is_empty())
            {
                // `stats conns` reveals the addresses of all users' clients.
                Some(b"conns") if !scope.prefix.is_empty() => Err(Denial::Command("client|list")),
                Some(b"conns") => scope.check_as("client|list", Keyspace::Unnamed),
                Some(PERMISSIONS_PROBE) if scope.is_confined() || scope.rules.is_some() => {
                    Err(Denial::Command("stats"))
                }
                // The audit of `store shards spread` reveals the keys and clients of all users.
                Some(b"audit") if scope.is_confined() => Err(Denial::Command("monitor")),
                Some(b"audit") => scope.check_as("monitor", Keyspace::Prefix(b"")),
                Some(b"reset") => scope.check_selectors_as("config|resetstat", Keyspace::Unnamed),
                _ => scope.check_as("info", Keyspace::Unnamed),
            },
            // No protocol decoder produces this variant, because clients send polls as
            // transactions.
            Request::Poll(_) => Err(Denial::Command("poll")),
            Request::Replied(_)
            | Request::Discover { .. }
            | Request::Version
            | Request::Verbosity { .. }
            | Request::Quit
            | Request::Answered { .. } => Ok(()),
        }
    }
}

/// Checks that `scope` permits the equivalent Redis commands on every key that `operation` affects.
fn check_write(operation: &Operation<Bytes>, scope: &Scope) -> Result<(), Denial> {
    let names: &[&'static str] = match operation {
        Operation::Store(it) | Operation::Meta(Meta { write: Plain::Store(it), .. }) => {
            match it.verb {
                StoreVerb::Append(_) | StoreVerb::Prepend(_) => &["append"],
                _ => &["set"],
            }
        }
        Operation::Arithmetic(it) | Operation::Meta(Meta { write: Plain::Arithmetic(it), .. }) => {
            match it.delta {
                Delta::Incr(_) => &["incrby"],
                Delta::Decr(_) => &["decrby"],
            }
        }
        Operation::Delete(_) | Operation::Meta(Meta { write: Plain::Delete(_), .. }) => &["del"],
        Operation::DeletePrefix(_) => &["scan", "del"],
        Operation::Touch(it) if it.fetch == Fetch::Outcome => &["expire"],
        Operation::Touch(_) => &["getex"],
        Operation::Refresh(_) => &["getex", "set"],
        // Require both, because an operator who denies either one wants the user to be unable to
        // empty the store.
        Operation::Flush(_) => &["flushdb", "flushall"],
        Operation::OpenSession(_) if scope.is_read_only => &["set"],
        Operation::OpenSession(_) => &[],
    };
    names.iter().try_for_each(|name| match operation.target() {
        Target::Item(key) => scope.check_as(name, Keyspace::Key(key)),
        Target::Items(keys) => {
            packed_keys(keys).try_for_each(|key| scope.check_as(name, Keyspace::Key(key)))
        }
        Target::Prefix(prefix) => scope.check_as(name, Keyspace::Prefix(prefix)),
        Target::All(_) | Target::Session(_) => scope.check_as(name, Keyspace::Unnamed),
    })
}
