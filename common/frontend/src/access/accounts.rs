//! All users of a port: those defined by ACL rules, by `store user`, and by a users file.
//!
//! [`Accounts`] is rebuilt whenever the port's files or the cluster's settings change, and each
//! connection's [gate](super::gate) checks logins against it. There are two sources of redis.conf
//! directives: the node's *own* file, and the *shared* copy in the cluster's settings.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::commands::acl::{Password, Renames, User};
use model::settings::{ClusterSettings, DEFAULT_USER, RedisConf, USER};

use super::account::{Account, UserPermissions};
use super::hashing::{PasswordCheck, login_digest};
use super::users_file::UsersFile;

/// The users that a port currently accepts.
pub(crate) struct Accounts {
    /// Each user's accounts, in the order in which a login tries them. A user with ACL rules has
    /// exactly one.
    by_name: BTreeMap<Vec<u8>, Vec<Arc<Account>>>,
    /// Whether the last change to the user `default` came from a client's command, as opposed to a
    /// file. Only in that case do anonymous clients stay connected when `default` gets a password.
    is_default_by_client: bool,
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
            file.accounts().all(|it| is_default(it.name()))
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

        // The users without ACL rules start from the node's own users file or, if it has none, from
        // the cluster's copy. Users that the cluster has added, removed or redefined take precedence.
        let earlier = |name: &[u8]| before.map_or(&[][..], |it| it.named(name));
        let account = |name: &[u8], user: User| Account::new(name, user, &renames, earlier(name));
        let is_overridden = |name: &[u8]| settings.overrides_user(name);
        let in_file = (file.into_iter().flat_map(UsersFile::accounts))
            .filter(|it| !is_overridden(it.name()) && !settings.has_redefined_user(it.name()))
            .map(|it| match renames.is_empty() {
                true => Arc::clone(it),
                false => Arc::new(account(it.name(), it.user.clone())),
            });
        let in_settings = match file {
            None => Vec::from_iter(settings.users()),
            Some(_) => (settings.file_users())
                .filter(|it| settings.has_redefined_user(&it.name) && !is_overridden(&it.name))
                .chain(settings.added_users())
                .collect(),
        };
        let in_settings = in_settings.iter().map(|it| Arc::new(account(&it.name, it.into())));
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for it in in_file.chain(in_settings).filter(|it| !users.contains_key(it.name())) {
            by_name.entry(it.name().to_vec()).or_default().push(it);
        }

        // ACL rules replace any other definition of a user with the same name.
        for (name, rules) in users {
            // Reuse the previous account if its rules and the renames are unchanged. `default` is
            // always rebuilt, because it also depends on `needs_login`.
            let old = earlier(name).first().filter(|old| {
                let old_renames = old.permissions.scope.renames();
                !is_default(name)
                    && old.rules.as_deref() == Some(rules)
                    && old_renames.map_or(renames.is_empty(), |it| *it == renames)
            });
            let new = || {
                let mut user = User::from_stored(rules)?;
                user.is_nopass &= !(is_default(name) && user.is_enabled && needs_login);
                Some(Arc::new(Account { rules: Some(rules.to_owned()), ..account(name, user) }))
            };
            by_name.extend(old.cloned().or_else(new).map(|it| (name.to_vec(), vec![it])));
        }
        let default = settings.entry(&format!("{USER}{DEFAULT_USER}"));
        let is_default_by_client = default.is_some_and(|it| it.source.is_client());
        Some(Accounts { by_name, is_default_by_client })
    }

    fn named(&self, name: &[u8]) -> &[Arc<Account>] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the accounts of the user `name` that can log in.
    fn enabled(&self, name: &[u8]) -> impl Iterator<Item = &Arc<Account>> + use<'_> {
        self.named(name).iter().filter(|it| it.user.is_enabled)
    }

    /// Returns whether `name` is a user with ACL rules.
    pub(super) fn has_rules(&self, name: &[u8]) -> bool {
        self.named(name).iter().any(|it| it.rules.is_some())
    }

    /// Returns the permissions of a client that has not logged in, or `None` if a login is
    /// required.
    pub(super) fn anonymous(&self) -> Option<Arc<UserPermissions>> {
        let open = self.enabled(DEFAULT_USER.as_bytes()).find(|it| it.user.is_nopass)?;
        Some(Arc::clone(&open.permissions))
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
        // The client never logged in, and no client's command changed `default`.
        if (old.is_none() || !has_logged_in) && !self.is_default_by_client {
            return self.anonymous();
        }
        // Without ACL rules, the key prefix and the write access must be unchanged.
        let is_equivalent = |new: &UserPermissions| {
            old.filter(|_| has_logged_in).is_some_and(|old| {
                new.scope.prefix == old.scope.prefix
                    && new.may_write() == old.may_write()
                    && (new.scope == old.scope || old.scope.has_all_permissions())
            })
        };
        // A user that was deleted and created again is a different user.
        let kept = self.named(name).iter().find(|it| {
            it.user.created == created && (it.rules.is_some() || is_equivalent(&it.permissions))
        })?;
        Some(Arc::clone(&kept.permissions))
    }

    /// Returns the next hash that must be computed before [`Accounts::log_in`] can decide on this
    /// password.
    pub(super) fn password_check(&self, name: &[u8], password: &[u8]) -> Option<PasswordCheck> {
        let secret = login_digest(name, password);
        let mut verifiers = self.enabled(name).flat_map(|it| &it.verifiers);
        let verifier = Arc::clone(verifiers.find(|it| it.known_result(&secret).is_none())?);
        let check = PasswordCheck { verifier, secret, password: password.to_vec() };
        self.log_in(name, password).is_none().then_some(check)
    }

    /// Returns the permissions of the user `name` if `password` is known to be correct.
    pub(super) fn log_in(&self, name: &[u8], password: &[u8]) -> Option<Arc<UserPermissions>> {
        let (unsalted, secret) = (Password::of(password), login_digest(name, password));
        let account = self.enabled(name).find(|it| {
            it.user.is_nopass
                || it.user.passwords.contains(&unsalted)
                || it.verifiers.iter().any(|it| it.known_result(&secret) == Some(true))
        })?;
        Some(Arc::clone(&account.permissions))
    }

    /// Returns the user `name` in ACL form.
    pub(crate) fn get(&self, name: &[u8]) -> Option<User> {
        self.named(name).iter().map(|it| it.user.clone()).reduce(User::merged)
    }

    /// Returns the names of all users in ascending order.
    pub(crate) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.by_name.keys().map(Vec::as_slice)
    }

    /// Returns an ACL file line for each account. For an account without ACL rules, this is the
    /// closest equivalent in Redis's rules, without passwords.
    pub(crate) fn acl_lines(&self) -> impl Iterator<Item = Vec<u8>> {
        self.by_name.values().flatten().map(|account| {
            let rules = match account.rules {
                Some(_) => account.user.rules().join(" ").into_bytes(),
                None => equivalent_rules(&account.permissions),
            };
            [&b"user "[..], account.name(), b" ", &rules].concat()
        })
    }

    /// Renders an ACL file of the users with ACL rules. Passwords of `default` that are
    /// among the `known` plaintexts are written as unsalted hashes, which Redis can read.
    pub(crate) fn render_acl_file(&self, known: &[Vec<u8>]) -> String {
        let with_rules = self.by_name.values().flatten().filter(|it| it.rules.is_some());
        let lines = with_rules.map(|account| {
            let (name, mut user) = (account.name(), account.user.clone());
            user.unsalt(if name == DEFAULT_USER.as_bytes() { known } else { &[] });
            format!("user {} {}\n", String::from_utf8_lossy(name), user.rules().join(" "))
        });
        lines.collect()
    }
}

/// Returns the rules of Redis that come closest to a key prefix and write access.
fn equivalent_rules(permissions: &UserPermissions) -> Vec<u8> {
    let mut pattern = Vec::new();
    for byte in &permissions.scope.prefix {
        pattern.extend(b"*?[]\\".contains(byte).then_some(b'\\'));
        pattern.push(*byte);
    }
    let denied = if permissions.may_write() { "" } else { " -@write -publish -spublish" };
    [&b"on ~"[..], &pattern, b"* &", &pattern, b"* +@all", denied.as_bytes()].concat()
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
