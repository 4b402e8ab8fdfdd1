//! All users of a port: those with ACL rules, and those of `store user` and of a file of users.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::commands::acl::{Password, Renames, User, defined_users};
use model::settings::{AUTH_FILE, ClusterSettings, DEFAULT_USER, RedisConf};

use super::hashing::PasswordCheck;
use super::users::{Rights, Users};

/// The users in force at a port.
pub(crate) struct Accounts {
    with_rules: BTreeMap<Vec<u8>, (User, Arc<Rights>)>,
    /// The other users, and the salted passwords of those above.
    logins: Users,
}

impl Accounts {
    /// The users of a node with these own files. `None` if everybody may do everything.
    pub(super) fn in_force(
        (file, own): (Option<&Users>, RedisConf<'_>),
        settings: &ClusterSettings,
        before: Option<&Accounts>,
    ) -> Option<Accounts> {
        let conf_for =
            |name: &str| if own.get(name).is_some() { own } else { settings.redis_conf() };
        let renames = Renames::parse(conf_for("rename-command").all("rename-command"));
        let mut users = defined_users(settings, conf_for("user"));
        if file.is_none() && !settings.needs_login_by(conf_for("user")) {
            if users.is_empty() && renames.is_empty() {
                return None;
            }
            let is_defined = settings.acl_users(conf_for("user")).any(|it| it.0 == DEFAULT_USER);
            users.extend((!is_defined).then(|| (DEFAULT_USER.to_owned(), User::open())));
        }
        // No setting opens a port that is closed by a file which the cluster does not have.
        let none = ClusterSettings::default();
        let is_stricter = file.is_some()
            && settings.entry(AUTH_FILE).is_none_or(|it| it.value.is_empty())
            || none.needs_login_by(own) && !none.needs_login_by(settings.redis_conf());
        if is_stricter && let Some(default) = users.get_mut(DEFAULT_USER) {
            default.is_nopass = false;
        }
        let before = before.map(|it| &it.logins);
        let mut logins = Users::in_force(file, settings, before);
        let named =
            BTreeSet::from_iter(settings.acl_users(conf_for("user")).map(|it| it.0.as_bytes()));
        logins.restrict(|name| !named.contains(name), &renames);
        let mut with_rules = BTreeMap::new();
        for (name, user) in users {
            let rights = Rights::of(name.as_bytes(), &user, &renames);
            for password in user.passwords.iter().filter(|_| user.is_enabled) {
                if let Password::Salted(hash) = password {
                    logins.add(Arc::clone(&rights), hash.clone(), before);
                }
            }
            with_rules.insert(name.into_bytes(), (user, rights));
        }
        Some(Accounts { with_rules, logins })
    }

    /// The rights of a client that has not logged in, if it has any.
    pub(super) fn anonymous(&self) -> Option<Arc<Rights>> {
        let (user, rights) = self.with_rules.get(DEFAULT_USER.as_bytes())?;
        (user.is_enabled && user.is_nopass).then(|| Arc::clone(rights))
    }

    /// The rights with which a client goes on that had the `old` ones, or was at an open port. `None` if
    /// it must prove itself again.
    pub(super) fn continued(
        &self,
        old: Option<&Rights>,
        has_logged_in: bool,
    ) -> Option<Arc<Rights>> {
        let (name, created) = old.map_or((DEFAULT_USER.as_bytes(), 0), |it| (&it.name, it.created));
        let rights = match self.with_rules.get(name) {
            Some((_, rights)) => Some(rights).filter(|it| it.created == created),
            None => self.logins.like(old.filter(|_| has_logged_in)?),
        };
        rights.cloned()
    }

    /// The next hash that [`Accounts::log_in`] needs to judge this password.
    pub(super) fn password_check(&self, name: &[u8], password: &[u8]) -> Option<PasswordCheck> {
        self.logins.password_check(name, password).filter(|_| self.log_in(name, password).is_none())
    }

    /// Returns the rights of the user with that name, if the password is known to be right.
    pub(super) fn log_in(&self, name: &[u8], password: &[u8]) -> Option<Arc<Rights>> {
        match self.with_rules.get(name).filter(|(user, _)| user.is_enabled) {
            Some((user, rights))
                if user.is_nopass || user.passwords.contains(&Password::of(password)) =>
            {
                Some(Arc::clone(rights))
            }
            _ => self.logins.log_in(name, password),
        }
    }

    /// The user with this name.
    pub(crate) fn get(&self, name: &[u8]) -> Option<User> {
        self.with_rules.get(name).map(|it| it.0.clone()).or_else(|| self.logins.as_acl(name))
    }

    /// The names of all users.
    pub(crate) fn names(&self) -> BTreeSet<&[u8]> {
        self.with_rules
            .keys()
            .chain(self.logins.rights().map(|it| &it.name))
            .map(Vec::as_slice)
            .collect()
    }

    /// The lines of an ACL file for the users with rules.
    pub(crate) fn lines(&self) -> impl Iterator<Item = Vec<u8>> {
        let each = self.with_rules.iter();
        each.map(|(name, (user, _))| {
            [b"user ", &name[..], b" ", user.rules().join(" ").as_bytes()].concat()
        })
    }

    /// For the other users, the rules of Redis that come closest. They have no passwords.
    pub(crate) fn summaries(&self) -> impl Iterator<Item = Vec<u8>> {
        self.logins.rights().filter(|it| !self.with_rules.contains_key(&it.name)).map(|rights| {
            let mut pattern = Vec::new();
            for byte in &rights.scope.prefix {
                pattern.extend(b"*?[]\\".contains(byte).then_some(b'\\'));
                pattern.push(*byte);
            }
            let denied = if rights.writes() { "" } else { " -@write -publish -spublish" };
            [
                b"user ",
                &rights.name[..],
                b" on ~",
                &pattern,
                b"* &",
                &pattern,
                b"* +@all",
                denied.as_bytes(),
            ]
            .concat()
        })
    }
}
