//! All users of a port: those defined by ACL rules, by `store user`, and by a users file.
//!
//! [`Accounts`] is rebuilt whenever the port's files or the cluster's settings change, and each
//! connection's [gate](super::gate) checks logins against it. There are two sources of redis.conf
//! directives: the node's *own* file, and the *shared* copy in the cluster's settings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::commands::acl::{Password, Renames, User};
use model::settings::{ClusterSettings, DEFAULT_USER, RedisConf, USER};

use super::account::UserPermissions;
use super::hashing::PasswordCheck;
use super::users_file::UsersFile;

/// The users that a port currently accepts.
pub(crate) struct Accounts {
    with_rules: BTreeMap<Vec<u8>, Arc<Account>>,
    /// The users without ACL rules, plus the salted passwords of the users in `with_rules`.
    logins: UsersFile,
    /// Whether the last change to the user `default` came from a client's command, as opposed to a
    /// file. Only in that case do anonymous clients stay connected when `default` gets a password.
    is_default_by_client: bool,
}

struct Account {
    user: User,
    permissions: Arc<UserPermissions>,
    /// The user's serialized form. The rules are parsed again only when this changes.
    stored: String,
}

impl Accounts {
    /// Combines the node's own users file and redis.conf with the cluster's settings. Returns
    /// `None` if access is unrestricted. Parsed rules and cached password checks are reused from
    /// `before` where they still apply.
    pub(super) fn effective(
        (file, own): (Option<&UsersFile>, RedisConf<'_>),
        settings: &ClusterSettings,
        before: Option<&Accounts>,
    ) -> Option<Accounts> {
        // This node's own redis.conf may require a login while the cluster's copy does not. The
        // port is then *stricter* than the cluster, and no cluster setting may lift its
        // requirement.
        let shared = settings.redis_conf();
        let requires_login = |conf: RedisConf<'_>| ClusterSettings::default().needs_login_by(conf);
        let is_stricter = requires_login(own) && !requires_login(shared);
        let has_users = shared.get("user").or(shared.get("aclfile")).is_some();
        let conf = if has_users && !is_stricter { shared } else { own };

        // A users file requires a login, unless it only defines `default` and the cluster's copy
        // has that user too. Such a file acts like `requirepass`, so the settings decide.
        let is_default = |name: &[u8]| name == DEFAULT_USER.as_bytes();
        let is_requirepass = |file: &UsersFile| {
            file.permissions().all(|it| is_default(&it.name))
                && settings.file_users().any(|it| is_default(&it.name))
        };
        let needs_login =
            is_stricter || settings.needs_login_by(conf) || !file.is_none_or(is_requirepass);

        // Collect the renamed commands and the users that have ACL rules.
        let renaming = if own.get("rename-command").is_some() { own } else { shared };
        let renames = Renames::parse(renaming.all("rename-command"));
        let open = User::open().to_stored();
        let mut users = BTreeMap::from_iter(
            settings.acl_users(conf).map(|(name, text)| (name.as_bytes(), text)),
        );
        // A stricter port still requires a login after a client has removed the password of
        // `default` from the cluster's settings. Keep the password from the port's own file, so
        // that logging in remains possible.
        if is_stricter && !settings.needs_login_by(conf) {
            let in_file = own.users().map(|(name, text)| (name.as_bytes(), text));
            users.extend(in_file.filter(|(name, _)| is_default(name)));
        }

        // If no login is required, anonymous clients act as `default`, so that user must exist.
        if !needs_login {
            if users.is_empty() && renames.is_empty() {
                return None;
            }
            users.entry(DEFAULT_USER.as_bytes()).or_insert(&open);
        }

        // ACL rules replace any other definition of a user with the same name.
        let old_logins = before.map(|it| &it.logins);
        let mut logins = UsersFile::effective(file, settings, old_logins);
        logins.restrict(|name| !users.contains_key(name), &renames);
        let mut with_rules = BTreeMap::new();
        for (name, stored) in users {
            // Reuse the previous account if its rules and the renames are unchanged. `default` is
            // always rebuilt, because it also depends on `needs_login`.
            let old = before.and_then(|it| it.with_rules.get(name)).filter(|old| {
                old.stored == stored
                    && old
                        .permissions
                        .scope
                        .renames()
                        .map_or(renames.is_empty(), |it| *it == renames)
            });
            let new = || {
                let mut user = User::from_stored(stored)?;
                user.is_nopass &= !(is_default(name) && user.is_enabled && needs_login);
                let permissions = UserPermissions::of(name, &user, &renames);
                Some(Arc::new(Account { user, permissions, stored: stored.to_owned() }))
            };
            let Some(account) = old.filter(|_| !is_default(name)).cloned().or_else(new) else {
                continue;
            };

            // Salted hashes are expensive to check, so they go into `logins`, which caches results.
            for password in account.user.passwords.iter().filter(|_| account.user.is_enabled) {
                if let Password::Salted(hash) = password {
                    logins.add(Arc::clone(&account.permissions), hash.clone(), old_logins);
                }
            }
            with_rules.insert(name.to_vec(), account);
        }
        let default = settings.entry(&format!("{USER}{DEFAULT_USER}"));
        Some(Accounts {
            with_rules,
            logins,
            is_default_by_client: default.is_some_and(|it| it.source.is_client()),
        })
    }

    fn account(&self, name: &[u8]) -> Option<(&User, &Arc<UserPermissions>)> {
        self.with_rules.get(name).map(|it| (&it.user, &it.permissions))
    }

    /// Returns whether `name` is a user with ACL rules.
    pub(super) fn has_rules(&self, name: &[u8]) -> bool {
        self.with_rules.contains_key(name)
    }

    /// Returns the permissions of a client that has not logged in, or `None` if a login is
    /// required.
    pub(super) fn anonymous(&self) -> Option<Arc<UserPermissions>> {
        let (user, rights) = self.account(DEFAULT_USER.as_bytes())?;
        (user.is_enabled && user.is_nopass).then(|| Arc::clone(rights))
    }

    /// Returns the permissions that an existing client keeps under these accounts, or `None` if it
    /// must authenticate again. `old` holds its previous permissions, and is `None` if the port was
    /// unrestricted.
    pub(super) fn retained_permissions(
        &self,
        old: Option<&UserPermissions>,
        has_logged_in: bool,
    ) -> Option<Arc<UserPermissions>> {
        let (name, created) = old.map_or((DEFAULT_USER.as_bytes(), 0), |it| (&it.name, it.created));
        let rights = match self.account(name) {
            // The client never logged in, and no client's command changed `default`.
            _ if (old.is_none() || !has_logged_in) && !self.is_default_by_client => {
                return self.anonymous();
            }
            // A user that was deleted and created again is a different user.
            Some((_, rights)) => Some(rights).filter(|it| it.created == created),
            None => self.logins.find_equivalent(old.filter(|_| has_logged_in)?),
        };
        rights.cloned()
    }

    /// Returns the next hash that must be computed before [`Accounts::log_in`] can decide on this
    /// password.
    pub(super) fn password_check(&self, name: &[u8], password: &[u8]) -> Option<PasswordCheck> {
        self.logins.password_check(name, password).filter(|_| self.log_in(name, password).is_none())
    }

    /// Returns the permissions of the user `name` if `password` is known to be correct.
    pub(super) fn log_in(&self, name: &[u8], password: &[u8]) -> Option<Arc<UserPermissions>> {
        match self.account(name).filter(|(user, _)| user.is_enabled) {
            Some((user, rights))
                if user.is_nopass || user.passwords.contains(&Password::of(password)) =>
            {
                Some(Arc::clone(rights))
            }
            _ => self.logins.log_in(name, password),
        }
    }

    /// Returns the user `name` in ACL form.
    pub(crate) fn get(&self, name: &[u8]) -> Option<User> {
        self.with_rules.get(name).map(|it| it.user.clone()).or_else(|| self.logins.as_acl(name))
    }

    pub(crate) fn names(&self) -> BTreeSet<&[u8]> {
        self.with_rules
            .keys()
            .chain(self.logins.permissions().map(|it| &it.name))
            .map(Vec::as_slice)
            .collect()
    }

    /// Returns one ACL file line for each user with ACL rules.
    pub(crate) fn acl_lines(&self) -> impl Iterator<Item = Vec<u8>> {
        let each = self.with_rules.iter();
        each.map(|(name, it)| {
            [b"user ", &name[..], b" ", it.user.rules().join(" ").as_bytes()].concat()
        })
    }

    /// Renders an ACL file. Passwords of `default` that are among the `known` plaintexts are
    /// written as unsalted hashes, which Redis can read.
    pub(crate) fn render_acl_file(&self, known: &[Vec<u8>]) -> String {
        let lines = self.with_rules.iter().map(|(name, account)| {
            let mut user = account.user.clone();
            user.unsalt(if name == DEFAULT_USER.as_bytes() { known } else { &[] });
            format!("user {} {}\n", String::from_utf8_lossy(name), user.rules().join(" "))
        });
        lines.collect()
    }

    /// Returns the closest equivalent ACL line, without passwords, for each user that has no ACL
    /// rules.
    pub(crate) fn equivalent_acl_lines(&self) -> impl Iterator<Item = Vec<u8>> {
        self.logins.permissions().filter(|it| !self.with_rules.contains_key(&it.name)).map(
            |rights| {
                let mut pattern = Vec::new();
                for byte in &rights.scope.prefix {
                    pattern.extend(b"*?[]\\".contains(byte).then_some(b'\\'));
                    pattern.push(*byte);
                }
                let denied = if rights.may_write() { "" } else { " -@write -publish -spublish" };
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
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;
    use std::path::Path;

    use model::settings::{AUTH_FILE, DELETED_USER, PasswordHash, REDIS_CONF, StoredUser};

    use super::*;

    const OPEN: &str = "user default 0\ton\tnopass\t+get";
    const CLOSED: &str = "user default 0\ton\t+get";
    const APP: &str = "user app 0\ton\tnopass";

    fn accounts(file: Option<&UsersFile>, own: &str, shared: &str) -> Accounts {
        let mut settings = ClusterSettings::default();
        settings.apply(1, settings.adoption([(REDIS_CONF.into(), shared.into())].into()));
        Accounts::effective((file, RedisConf(own)), &settings, None).unwrap()
    }

    #[test]
    fn node_with_outdated_users_file_rejects_revoked_password() {
        let adopt = |settings: &mut ClusterSettings, password: &[u8]| {
            let password = PasswordHash::with_iterations(password, b"salt", NonZeroU32::MIN);
            let user =
                StoredUser { name: "app".into(), prefix: Vec::new(), writes: true, password };
            let change = settings.adoption([(AUTH_FILE.into(), user.to_string())].into());
            settings.apply(settings.version() + 1, change);
        };
        let port = |settings: &ClusterSettings, line: &[u8]| {
            let file = UsersFile::parse(Path::new("users"), line).unwrap().0;
            Accounts::effective((Some(&file), RedisConf("")), settings, None).unwrap()
        };
        let mut settings = ClusterSettings::default();
        adopt(&mut settings, b"first");
        settings.set_by_client(2, b"user.app", DELETED_USER.as_bytes());
        adopt(&mut settings, b"second");
        let outdated = port(&settings, b"app:first");
        assert!(outdated.log_in(b"app", b"first").is_none());
        assert!(outdated.password_check(b"app", b"second").unwrap().verifier.hash.is_of(b"second"));
        // After a change made only through files, each node's own file takes effect again.
        adopt(&mut settings, b"third");
        assert!(port(&settings, b"app:fourth").log_in(b"app", b"fourth").is_some());
    }

    #[test]
    fn local_only_password_still_works_after_client_removes_it() {
        let own = format!("{CLOSED}\t#{}", Password::of(b"secret").text());
        let mut settings = ClusterSettings::default();
        settings.set_by_client(1, b"user.default", b"acl\t0\ton\tnopass\t+get");
        let all = Accounts::effective((None, RedisConf(&own)), &settings, None).unwrap();
        assert!(all.anonymous().is_none() && all.log_in(b"default", b"other").is_none());
        assert!(all.log_in(b"default", b"secret").is_some());
    }

    #[test]
    fn login_is_required_if_local_files_or_cluster_require_it() {
        let file = UsersFile::parse(Path::new("users"), b"default:pw").unwrap().0;
        for (file, own, shared, is_open) in [
            (None, APP, OPEN, true),
            (None, APP, CLOSED, false),
            (None, OPEN, CLOSED, false),
            (None, CLOSED, APP, false),
            (Some(&file), OPEN, OPEN, false),
        ] {
            let all = accounts(file, own, shared);
            assert_eq!(
                [all.anonymous().is_some(), all.retained_permissions(None, false).is_some()],
                [is_open; 2],
                "{own} and {shared}"
            );
        }
        assert!(accounts(None, APP, CLOSED).log_in(b"app", b"").is_none());
    }
}
