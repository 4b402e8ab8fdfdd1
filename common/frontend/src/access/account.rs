//! A user of a port. Every source of users, whether a users file, `store user` or ACL rules, is
//! parsed into an ACL [`User`].

use std::sync::Arc;

use model::commands::acl::{Password, Renames, User};
use model::settings::PasswordHash;
use model::transaction::Scope;

use super::hashing::Verifier;

/// One definition of a user, prepared for checking logins. In a users file, each line is an account,
/// so one name may have several accounts with different passwords and permissions.
pub(super) struct Account {
    pub(super) user: User,
    pub(super) permissions: Arc<UserPermissions>,
    /// The cached results of checks against the user's salted passwords.
    pub(super) verifiers: Vec<Arc<Verifier>>,
    /// The stored form of the user's ACL rules, if it is defined by such rules.
    pub(super) rules: Option<String>,
}

/// The identity and permissions of a user.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct UserPermissions {
    pub(super) name: Vec<u8>,
    /// See [`User::created`].
    pub(super) created: u64,
    pub(super) scope: Scope,
}

impl Account {
    /// Creates an account without ACL rules. If one of the user's `earlier` accounts has the same
    /// salted password, its cached results are reused.
    pub(super) fn new(
        name: &[u8],
        user: User,
        renames: &Renames,
        earlier: &[Arc<Account>],
    ) -> Account {
        let verifier = |hash: &PasswordHash| {
            let known = earlier.iter().flat_map(|it| &it.verifiers).find(|it| it.hash == *hash);
            known.cloned().unwrap_or_else(|| Arc::new(Verifier::new(hash.clone())))
        };
        let verifiers = Vec::from_iter(user.passwords.iter().filter_map(|it| match it {
            Password::Salted(hash) => Some(verifier(hash)),
            Password::Sha256(_) => None,
        }));
        let scope = user.scope(name, renames);
        let permissions = UserPermissions { name: name.to_vec(), created: user.created, scope };
        Account { user, permissions: Arc::new(permissions), verifiers, rules: None }
    }

    pub(super) fn name(&self) -> &[u8] {
        &self.permissions.name
    }
}

impl UserPermissions {
    /// Returns whether the user may write.
    pub(super) fn may_write(&self) -> bool {
        !self.scope.is_read_only
    }
}
