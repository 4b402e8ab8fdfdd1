//! Authentication and authorization for one connection. The *gate* sits between the decoder and the
//! service. It blocks requests until the client has logged in, and then enforces the user's
//! permissions.
//!
//! When the access rules change, each gate *reviews* its client:
//!
//! | Situation under the new rules | Outcome for the client |
//! | --- | --- |
//! | No login is required, and protected mode admits it only by a login that it has not made. | It is disconnected. |
//! | No login is required. | It stays, with full access. |
//! | Its user has ACL rules. | It stays, with the new permissions, as in Redis. |
//! | Its user has the same permissions. | It stays, even if the password changed, as in Redis. |
//! | Its name and password are accepted. | It stays, with the new permissions. |
//! | A login was already required, and it has not logged in yet. | It stays. |
//! | A login is newly required, and its next request is a login. | It stays if the login succeeds. |
//! | Anything else. | It is disconnected. |

use std::sync::Arc;
use std::sync::atomic::Ordering;

use base::auth::unauthenticated::PendingAuth;
use bytes::Bytes;
use model::commands::acl::Keyspace;
use model::limits::MAX_LINE_BYTES;
use model::transaction::Scope;
use protocol::{Login, Notice};

use super::account::UserPermissions;
use super::accounts::Accounts;
use super::effective_rules::{EffectiveRules, SharedRules};
use super::hashing::PasswordCheck;

/// The authentication state of one connection. If the port has no users, every request passes.
#[derive(Default)]
pub(crate) struct Gate {
    users: Option<Arc<Accounts>>,
    permissions: Option<Arc<UserPermissions>>,
    /// The name and password of the current login, or the last ones sent while the port required no
    /// login.
    credentials: Option<(Vec<u8>, Vec<u8>)>,
    /// While this is held, the client counts as unauthenticated and is subject to the login
    /// deadline. It is dropped at the first successful login.
    pending_auth: Option<PendingAuth>,
    /// Whether a login has failed. After that, waiting for a hash no longer extends the login
    /// deadline.
    has_failed: bool,
    /// Whether the client connected before logins were required, and may stay only if its current
    /// login attempt succeeds.
    must_log_in_now: bool,
    /// Whether the client was admitted under rules that the port knew to be outdated.
    was_admitted_on_stale_rules: bool,
    /// Whether protected mode admits the client only because the port requires a login, and the
    /// client has not logged in yet.
    is_only_by_login: bool,
    /// The port's rules. `None` for a client with the cluster key, which rule changes do not
    /// affect.
    rules: Option<Arc<SharedRules>>,
    /// The generation of the rules under which the client was last admitted.
    generation: u64,
}

/// The outcome of checking a client against new rules.
pub(crate) enum Review {
    Admitted,
    /// The outcome depends on the hash that [`Gate::password_check`] returns.
    NeedsHash,
    Revoked,
}

impl Gate {
    /// Creates the gate for a client that has passed every check except the login.
    pub(super) fn new(rules: &Arc<SharedRules>, pending_auth: PendingAuth) -> Self {
        let was_admitted_on_stale_rules = rules.is_behind();
        let now = rules.rules();
        Gate {
            was_admitted_on_stale_rules,
            pending_auth: now.needs_login().then_some(pending_auth),
            permissions: now.users.as_ref().and_then(|users| users.anonymous()),
            users: now.users,
            // The port may have started to reject all clients during the handshake. In that case,
            // record an older generation, so that the gate looks outdated and a review disconnects
            // the client.
            generation: now.generation - u64::from(now.closed_reason.is_some()),
            rules: Some(Arc::clone(rules)),
            ..Gate::default()
        }
    }

    /// If `applies` is true, makes the gate disconnect its client when the port requires no login
    /// and the client has never logged in.
    pub(super) fn only_by_login(mut self, applies: bool) -> Self {
        self.is_only_by_login = applies;
        if applies && self.is_anonymous() {
            // Make the gate look outdated, so that a review precedes the first request.
            self.generation = self.generation.wrapping_sub(1);
        }
        self
    }

    /// Returns the name and password of the current login.
    pub(crate) fn credentials(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        self.credentials.clone()
    }

    /// Restores a login that the previous process accepted. The client has no permissions until the
    /// next review.
    pub(crate) fn resume(&mut self, credentials: (Vec<u8>, Vec<u8>)) {
        self.credentials = Some(credentials);
        self.is_only_by_login = false;
        self.permissions = None;
        self.pending_auth = None;
        self.generation = self.generation.wrapping_sub(1);
    }

    /// Returns whether the port has no users, so that every client has full access.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.users.is_none()
    }

    /// Returns whether the client is being served without a login.
    fn is_anonymous(&self) -> bool {
        self.is_open() || self.permissions.is_some() && self.credentials.is_none()
    }

    /// Returns whether the client may run a command that affects the data of all users, such as
    /// `sync`.
    pub(crate) fn allows(&self, command: &'static str) -> bool {
        self.scope().is_some_and(|it| {
            !it.is_confined() && it.check_selectors_as(command, Keyspace::Unnamed).is_ok()
        })
    }

    /// Returns the client's permissions, or `None` if it must log in first.
    #[inline]
    pub(crate) fn scope(&self) -> Option<&Scope> {
        static ALL: Scope = Scope { prefix: Bytes::new(), is_read_only: false, rules: None };
        self.permissions.as_ref().map(|it| &it.scope).or(self.is_open().then_some(&ALL))
    }

    /// Returns the name and permissions of the client's user, if the port has users.
    pub(crate) fn user(&self) -> Option<(&[u8], Scope)> {
        self.permissions.as_ref().map(|rights| (&rights.name[..], rights.scope.clone()))
    }

    /// Returns the permissions that the client keeps under `users` without authenticating again.
    /// Permissions granted before the port knew the cluster's settings are never kept.
    fn retained_permissions(&self, users: &Accounts) -> Option<Arc<UserPermissions>> {
        let is_settled =
            self.generation >= self.rules.as_ref()?.first_confirmed.load(Ordering::Acquire);
        let rights =
            users.retained_permissions(self.permissions.as_deref(), self.credentials.is_some());
        rights.filter(|_| is_settled && !self.was_admitted_on_stale_rules && self.scope().is_some())
    }

    /// Returns whether the connection must close after the reply to its login.
    pub(crate) fn must_close_after_login(&self) -> bool {
        self.must_log_in_now && self.scope().is_none()
    }

    /// Returns whether the rules have changed since the last [`Gate::review`].
    #[inline]
    pub(crate) fn is_outdated(&self) -> bool {
        self.rules.as_ref().is_some_and(|rules| rules.generation() != self.generation)
    }

    /// Like [`Gate::scope`], but also `None` if the next [`Gate::review`] may change the result.
    /// Any change of the settings makes a gate outdated, although few of them affect permissions.
    pub(crate) fn current_scope(&self) -> Option<&Scope> {
        let is_unaffected = |rules: EffectiveRules| {
            let has_same_permissions = match &rules.users {
                Some(users) => self
                    .retained_permissions(users)
                    .is_some_and(|it| self.permissions.as_ref().is_some_and(|old| *old == it)),
                None => self.is_open(),
            };
            has_same_permissions
                && rules.closed_reason.is_none()
                && (rules.needs_login() || !self.is_only_by_login)
        };
        let changed = self.rules.as_ref().filter(|_| self.is_outdated());
        self.scope().filter(|_| changed.is_none_or(|it| is_unaffected(it.rules())))
    }

    /// Returns whether the port has started to require a login since the last [`Gate::review`].
    pub(crate) fn newly_requires_login(&self) -> bool {
        let users =
            self.rules.as_ref().filter(|_| self.is_anonymous()).and_then(|it| it.rules().users);
        users.is_some_and(|it| it.anonymous().or_else(|| self.retained_permissions(&it)).is_none())
    }

    /// Returns whether the client has sent a password that a review can check.
    pub(crate) fn has_password(&self) -> bool {
        self.credentials.is_some()
    }

    /// Checks the client against the current rules and updates its permissions, following the table
    /// in the module documentation. `is_logging_in` says whether its next request is a login.
    pub(crate) fn review(&mut self, is_logging_in: bool) -> Review {
        let Some(rules) = self.rules.as_ref().map(|it| it.rules()) else { return Review::Admitted };
        if self.is_only_by_login && !rules.needs_login() {
            return Review::Revoked;
        }
        let was_open = self.is_anonymous();
        let continued = rules.users.as_ref().and_then(|users| self.retained_permissions(users));
        self.users = rules.users;
        // The pending login replaces any password that was sent while none was required.
        self.credentials.take_if(|_| was_open && (is_logging_in || continued.is_some()));
        match (&self.users, &self.credentials) {
            _ if rules.closed_reason.is_some() => return Review::Revoked,
            // A client whose user was deleted by `ACL DELUSER` must not fall back to `default`.
            (None, _) if self.permissions.as_ref().is_some_and(|it| it.created != 0) => {
                return Review::Revoked;
            }
            // The port has no users, so the client has full access.
            (None, _) => {
                self.permissions = None;
                self.pending_auth = None;
            }
            (Some(_), _) if continued.is_some() => self.permissions = continued,
            // The client has not logged in. If a login is newly required, it must log in now.
            (Some(users), None) => {
                self.permissions = users.anonymous();
                match self.permissions {
                    Some(_) => self.pending_auth = None,
                    None if was_open && !is_logging_in => return Review::Revoked,
                    None => self.must_log_in_now |= was_open,
                }
            }
            // Check the stored credentials against the new users.
            (Some(users), Some((name, password))) => {
                self.permissions = None;
                if users.password_check(name, password).is_some() {
                    return Review::NeedsHash;
                }
                let Some(rights) = users.log_in(name, password) else { return Review::Revoked };
                self.permissions = Some(rights);
            }
        }
        self.was_admitted_on_stale_rules &= self.rules.as_ref().is_some_and(|it| it.is_behind());
        self.generation = rules.generation;
        Review::Admitted
    }

    /// Returns the next password that must be hashed, if any. The stored credentials come first, if
    /// a review is waiting for them, and then the password in `login`.
    ///
    /// A client is exempt from the login deadline while it waits for the hash of its first
    /// password.
    pub(crate) fn password_check(&self, login: Option<&Login>) -> Option<PasswordCheck> {
        let users = self.users.as_ref()?;
        match (&self.credentials, login) {
            (Some((name, password)), _) if self.permissions.is_none() => {
                users.password_check(name, password)
            }
            (_, Some(Login::Password { name, password })) => {
                let check = users.password_check(name, password)?;
                self.pending_auth.iter().for_each(|it| it.set_waiting(!self.has_failed));
                Some(check)
            }
            _ => None,
        }
    }

    /// Returns whether all requests may pass without being inspected.
    #[inline]
    pub(crate) fn passes_all(&self) -> bool {
        match &self.permissions {
            Some(rights) => !rights.scope.is_confined() && rights.scope.rules.is_none(),
            None => self.is_open(),
        }
    }

    /// Returns whether a login could succeed under the rules known so far, before the cluster has
    /// confirmed them. Always false for users with ACL rules, whose logins must wait for that
    /// confirmation.
    pub(crate) fn would_accept(&self, name: &[u8], password: &[u8]) -> bool {
        self.users.as_ref().filter(|users| !users.has_rules(name)).is_some_and(|users| {
            users.log_in(name, password).is_some() || users.password_check(name, password).is_some()
        })
    }

    /// Returns whether the client authenticated with the cluster key.
    pub(crate) fn has_cluster_key(&self) -> bool {
        self.rules.is_none()
    }

    /// Handles one step of a login. Any [`Gate::password_check`] must have been completed first.
    pub(crate) fn log_in(&mut self, login: &Login, failure_logs_out: bool) -> Notice {
        let notice = match (login, &self.users) {
            (Login::End, _) => Notice::LoggedOut,
            // Keep the password, because this node may be about to learn of the first users. The
            // review will then check it.
            (Login::Password { name, password }, None)
                if name.len() + password.len() <= MAX_LINE_BYTES =>
            {
                self.credentials = Some((name.to_vec(), password.to_vec()));
                Notice::NoLogins
            }
            (_, None) => Notice::NoLogins,
            (Login::Methods, _) => Notice::LoginMethods,
            (Login::Unsupported, _) => Notice::LoginFailed,
            (Login::Password { name, password }, Some(users)) => match users.log_in(name, password)
            {
                None => Notice::LoginFailed,
                rights => {
                    self.permissions = rights;
                    // A `nopass` user accepts any password, so this login proves nothing. Do not
                    // keep the credentials, so that later reviews treat the client as anonymous.
                    let is_anyone = self.permissions == users.anonymous();
                    self.credentials = (!is_anyone).then(|| (name.to_vec(), password.to_vec()));
                    self.pending_auth = None;
                    self.must_log_in_now = false;
                    self.is_only_by_login &= is_anyone;
                    Notice::LoggedIn
                }
            },
        };
        self.has_failed |= notice == Notice::LoginFailed;
        self.pending_auth.iter().for_each(|it| it.set_waiting(false));
        if notice == Notice::LoggedOut || (notice == Notice::LoginFailed && failure_logs_out) {
            self.permissions = self.users.as_ref().and_then(|users| users.anonymous());
            self.credentials = None;
        }
        notice
    }
}
