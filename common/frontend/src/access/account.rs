//! A user of a port.

use std::sync::Arc;

use model::commands::acl::{self, Renames};
use model::transaction::Scope;

/// The identity and permissions of a user.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct UserPermissions {
    pub(super) name: Vec<u8>,
    /// See [`acl::User::created`].
    pub(super) created: u64,
    pub(super) scope: Scope,
}

impl UserPermissions {
    pub(super) fn confined(name: &[u8], prefix: &[u8], writes: bool) -> Arc<UserPermissions> {
        UserPermissions::of(name, &acl::User::confined(prefix, writes), &Renames::default())
    }

    pub(super) fn of(name: &[u8], user: &acl::User, renames: &Renames) -> Arc<UserPermissions> {
        Arc::new(UserPermissions {
            name: name.to_vec(),
            created: user.created,
            scope: user.scope(name, renames),
        })
    }

    /// Returns whether the user may write.
    pub(super) fn may_write(&self) -> bool {
        !self.scope.is_read_only
    }
}
