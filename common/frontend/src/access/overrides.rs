//! Compares a host's startup configuration with what clients have set since.
//!
//! Commands such as `CONFIG SET` and `ACL SETUSER` change the cluster's settings, which take
//! precedence over the host's redis.conf. The differences are logged and shown in the node's
//! status, so that an operator can see why a line of the file has no effect.

use model::commands::acl::{Password, User};
use model::settings::{ClusterSettings, Conflict, DEFAULT_USER, RedisConf, directives};

use super::Access;

impl Access {
    /// Returns the password hashes of `default` from `requirepass` or, failing that, from the users
    /// file.
    fn own_password_hashes(&self) -> Vec<Password> {
        match self.directives.host_value("requirepass") {
            Some(saved) if saved.is_empty() => Vec::new(),
            Some(saved) => vec![Password::Sha256(saved)],
            None => self.own_default_passwords().iter().map(|it| Password::of(it)).collect(),
        }
    }

    /// Returns whether this host's own configuration prevents clients from acting as `default`
    /// without a login.
    pub(super) fn host_requires_login(&self) -> bool {
        !self.own_password_hashes().is_empty()
            || ClusterSettings::default().needs_login_by(RedisConf(&self.directives.text()))
    }

    /// Returns the directives of this host that clients have overridden. The values of passwords
    /// and ACL rules are omitted.
    pub(crate) fn overridden(&self, settings: &ClusterSettings) -> Vec<Conflict> {
        let text = self.directives.text();
        let own = RedisConf(&text);
        let mut all = Vec::from_iter(directives::shared().filter_map(|row| {
            let (node, cluster) = own.get(row.name).zip(settings.by_client(row))?;
            let differs = row.contradicts(node, &cluster);
            differs.then(|| Conflict {
                setting: row.name.to_owned(),
                node: node.to_owned(),
                cluster,
            })
        }));

        // Add the first user whose ACL rules a client has changed or deleted.
        let redacted =
            |setting: String| Conflict { setting, node: String::new(), cluster: String::new() };
        let rules = |stored: &str| stored.split_once('\t').map(|(_, rules)| rules.to_owned());
        let changed = settings.users_by_clients();
        let mut differing = own.users().filter(|(name, given)| {
            changed.get(name).is_some_and(|now| now.and_then(rules) != rules(given))
        });
        all.extend(differing.next().map(|(name, _)| redacted(format!("user {name}"))));

        // Add `requirepass` if a client has replaced the password of `default`. A salted hash
        // cannot be compared here, so it is assumed to match.
        let given = self.own_password_hashes();
        let is_given = |it: &Password| matches!(it, Password::Salted(_)) || given.contains(it);
        let default = changed.get(DEFAULT_USER).and_then(|it| User::from_stored((*it)?));
        if self.directives.path.is_some()
            && !given.is_empty()
            && own.users().all(|(name, _)| name != DEFAULT_USER)
            && default.is_some_and(|it| !it.passwords.iter().any(is_given))
        {
            all.push(redacted("requirepass".to_owned()));
        }
        all
    }
}
