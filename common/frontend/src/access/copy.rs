//! The copy of a node's file of users, as the value of the setting `auth-file`.
//!
//! Servers with the same users must have the same copy, so that a majority can agree on it. So the
//! salts follow from the cluster and the names. And a cheaper hash that the cluster has from an
//! earlier release stays until its password changes: that release may still run on other servers.

use std::collections::{HashMap, HashSet};

use cluster::ids::ClusterId;
use model::settings::{ClusterSettings, MAX_USERS, PasswordHash, StoredUser, TOO_MANY_USERS};

use super::hashing::{Secret, secret};
use super::users::Users;

/// Makes copies, and remembers their hashes. So a change of the file costs only its new passwords.
#[derive(Clone, Default)]
pub(super) struct Copier {
    /// By the secret of the salt and the password.
    hashes: HashMap<Secret, PasswordHash>,
}

impl Copier {
    /// The copy for a cluster with these settings. `None` if `may_hash` has refused a costly hash.
    pub(super) fn copy(
        &mut self,
        users: &Users,
        (cluster, settings): (ClusterId, &ClusterSettings),
        may_hash: impl Fn() -> bool,
    ) -> Option<String> {
        let mut users: Vec<_> = users.with_passwords().collect();
        if users.len() > MAX_USERS {
            return Some(TOO_MANY_USERS.to_owned());
        }
        users.sort_by_key(|(rights, _)| rights.name());
        let old: Vec<_> = settings.file_users().filter(|user| user.password.is_cheap()).collect();
        let mut lines = Vec::new();
        let mut used = HashSet::new();
        for (rights, password) in users {
            let name = rights.name().to_vec();
            let salt = &secret(&name, &cluster.0.to_le_bytes())[..16];
            let key = secret(salt, password);
            used.insert(key);
            let password =
                match old.iter().find(|it| it.name == name && it.password.is_of(password)) {
                    Some(old) => old.password.clone(),
                    None if !self.hashes.contains_key(&key) && !may_hash() => return None,
                    None => self
                        .hashes
                        .entry(key)
                        .or_insert_with(|| PasswordHash::new(password, salt))
                        .clone(),
                };
            let prefix = rights.scope().prefix.to_vec();
            lines.push(StoredUser { name, prefix, writes: rights.writes(), password }.to_string());
        }
        self.hashes.retain(|key, _| used.contains(key));
        Some(lines.join("\n"))
    }
}
