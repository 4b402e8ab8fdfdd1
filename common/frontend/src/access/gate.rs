//! The gate between a connection's decoder and the service. It lets no client pass before login, and
//! lets each user do only what their rights allow.
//!
//! When the rules change, each gate reviews its client:
//!
//! | the new rules | the client |
//! | --- | --- |
//! | need no login | stays, and may do everything |
//! | have ACL rules for its user | stays, with the new rights, as with Redis |
//! | have its user with the same rights | stays, also if the password has changed, as with Redis |
//! | accept its name and password | stays, with the new rights |
//! | still need the login that it has not made yet | stays |
//! | begin to need a login, which is its next request | stays if that succeeds |
//! | anything else | is closed |

use std::sync::Arc;
use std::sync::atomic::Ordering;

use base::auth::unauthenticated::PendingAuth;
use bytes::Bytes;
use model::commands::acl::Keyspace;
use model::limits::MAX_LINE_BYTES;
use model::transaction::Scope;
use protocol::{Login, Notice};

use super::accounts::Accounts;
use super::hashing::PasswordCheck;
use super::in_force::Published;
use super::users::Rights;

/// The gate of one connection. Without users, it lets everything pass.
#[derive(Default)]
pub(crate) struct Gate {
    users: Option<Arc<Accounts>>,
    rights: Option<Arc<Rights>>,
    /// The name and the password of the login in force, or the last ones sent to an open port.
    credentials: Option<(Vec<u8>, Vec<u8>)>,
    /// Held until the first login.
    pending_auth: Option<PendingAuth>,
    /// A login has failed, so waiting for a hash no longer extends the time limit.
    has_failed: bool,
    /// The client came in without a login, and stays only if the one under way succeeds.
    has_one_chance: bool,
    /// The client came in by rules that the port knew to be outdated.
    is_early: bool,
    /// `None` for a client with the cluster key, which no change of the rules concerns.
    rules: Option<Arc<Published>>,
    /// The generation of the rules that the client was last admitted by.
    generation: u64,
}

/// What new rules mean for a client.
pub(crate) enum Review {
    Admitted,
    /// That is known after [`Gate::password_check`].
    NeedsHash,
    Revoked,
}

impl Gate {
    /// The gate for a client that has passed everything but a login.
    pub(super) fn new(rules: &Arc<Published>, pending_auth: PendingAuth) -> Self {
        let is_early = rules.is_behind();
        let now = rules.rules();
        Gate {
            is_early,
            pending_auth: now.needs_login().then_some(pending_auth),
            rights: now.users.as_ref().and_then(|users| users.anonymous()),
            users: now.users,
            // A port that has closed during the handshake must still review its client.
            generation: now.generation - u64::from(now.closed.is_some()),
            rules: Some(Arc::clone(rules)),
            ..Gate::default()
        }
    }

    /// The name and the password of the login in force.
    pub(crate) fn credentials(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        self.credentials.clone()
    }

    /// Takes a login that another process has accepted. The client has no rights until the next review.
    pub(crate) fn resume(&mut self, credentials: (Vec<u8>, Vec<u8>)) {
        self.credentials = Some(credentials);
        self.rights = None;
        self.pending_auth = None;
        self.generation = self.generation.wrapping_sub(1);
    }

    /// Whether every client may do everything.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.users.is_none()
    }

    /// Whether the client is served without a login.
    fn is_anonymous(&self) -> bool {
        self.is_open() || self.rights.is_some() && self.credentials.is_none()
    }

    /// Whether this client may run a command that concerns all users, such as `sync`.
    pub(crate) fn allows(&self, command: &'static str) -> bool {
        self.scope()
            .is_some_and(|it| !it.is_confined() && it.decide_as(command, Keyspace::Unnamed).is_ok())
    }

    /// What the client may do. `None` if it must log in first.
    #[inline]
    pub(crate) fn scope(&self) -> Option<&Scope> {
        static ALL: Scope = Scope { prefix: Bytes::new(), is_read_only: false, rules: None };
        self.rights.as_ref().map(|it| &it.scope).or(self.is_open().then_some(&ALL))
    }

    /// The name and the rights of the client's user, if the port has users.
    pub(crate) fn user(&self) -> Option<(&[u8], Scope)> {
        self.rights.as_ref().map(|rights| (&rights.name[..], rights.scope.clone()))
    }

    /// The rights that the client keeps among new users without a proof. It keeps none from the time
    /// before the port knew the cluster's settings.
    fn continued(&self, users: &Accounts) -> Option<Arc<Rights>> {
        let is_settled =
            self.generation >= self.rules.as_ref()?.first_confirmed.load(Ordering::Acquire);
        let rights = users.continued(self.rights.as_deref(), self.credentials.is_some());
        rights.filter(|_| is_settled && !self.is_early && self.scope().is_some())
    }

    /// Whether the connection must close after the answer to its login.
    pub(crate) fn must_close_after_login(&self) -> bool {
        self.has_one_chance && self.scope().is_none()
    }

    /// Whether the rules have changed since the last [`Gate::review`].
    #[inline]
    pub(crate) fn is_outdated(&self) -> bool {
        self.rules.as_ref().is_some_and(|rules| rules.generation() != self.generation)
    }

    /// Whether logins were turned on since the last [`Gate::review`].
    pub(crate) fn is_open_no_longer(&self) -> bool {
        let users =
            self.rules.as_ref().filter(|_| self.is_anonymous()).and_then(|it| it.rules().users);
        users.is_some_and(|it| it.anonymous().or_else(|| self.continued(&it)).is_none())
    }

    /// Whether the client has sent a password that a review can check.
    pub(crate) fn has_password(&self) -> bool {
        self.credentials.is_some()
    }

    /// Applies the rules in force to the client.
    pub(crate) fn review(&mut self, is_logging_in: bool) -> Review {
        let Some(rules) = self.rules.as_ref().map(|it| it.rules()) else { return Review::Admitted };
        let was_open = self.is_anonymous();
        let continued = rules.users.as_ref().and_then(|users| self.continued(users));
        self.users = rules.users;
        // The login under way replaces a password that was sent while none was needed.
        self.credentials.take_if(|_| was_open && (is_logging_in || continued.is_some()));
        match (&self.users, &self.credentials) {
            _ if rules.closed.is_some() => return Review::Revoked,
            // A user that `ACL DELUSER` has deleted does not become `default`.
            (None, _) if self.rights.as_ref().is_some_and(|it| it.created != 0) => {
                return Review::Revoked;
            }
            (None, _) => {
                self.rights = None;
                self.pending_auth = None;
            }
            (Some(_), _) if continued.is_some() => self.rights = continued,
            (Some(users), None) => {
                self.rights = users.anonymous();
                match self.rights {
                    Some(_) => self.pending_auth = None,
                    None if was_open && !is_logging_in => return Review::Revoked,
                    None => self.has_one_chance |= was_open,
                }
            }
            (Some(users), Some((name, password))) => {
                self.rights = None;
                if users.password_check(name, password).is_some() {
                    return Review::NeedsHash;
                }
                let Some(rights) = users.log_in(name, password) else { return Review::Revoked };
                self.rights = Some(rights);
            }
        }
        self.is_early &= self.rules.as_ref().is_some_and(|it| it.is_behind());
        self.generation = rules.generation;
        Review::Admitted
    }

    /// The hash that must be computed before the review under way, or else before this login.
    /// The time limit for a login spares a client that waits for the hash of its first password.
    pub(crate) fn password_check(&self, login: Option<&Login>) -> Option<PasswordCheck> {
        let users = self.users.as_ref()?;
        match (&self.credentials, login) {
            (Some((name, password)), _) if self.rights.is_none() => {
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

    /// Whether a request may pass without a look at it.
    #[inline]
    pub(crate) fn passes_all(&self) -> bool {
        match &self.rights {
            Some(rights) => !rights.scope.is_confined() && rights.scope.rules.is_none(),
            None => self.is_open(),
        }
    }

    /// Whether a login would succeed by the rules so far. ACL rules are the cluster's to confirm.
    pub(crate) fn would_accept(&self, name: &[u8], password: &[u8]) -> bool {
        self.users.as_ref().filter(|users| !users.has_rules(name)).is_some_and(|users| {
            users.log_in(name, password).is_some() || users.password_check(name, password).is_some()
        })
    }

    /// Whether the client has the cluster key.
    pub(crate) fn is_by_key(&self) -> bool {
        self.rules.is_none()
    }

    /// Handles a step of a login that needs no [`Gate::password_check`].
    pub(crate) fn log_in(&mut self, login: &Login, failure_logs_out: bool) -> Notice {
        let notice = match (login, &self.users) {
            (Login::End, _) => Notice::LoggedOut,
            // This node may be about to learn of the first users. The review then checks it.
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
                    self.rights = rights;
                    // Any password is right for `nopass`, so that login proves nothing later on.
                    let is_anyone = self.rights == users.anonymous();
                    self.credentials = (!is_anyone).then(|| (name.to_vec(), password.to_vec()));
                    self.pending_auth = None;
                    self.has_one_chance = false;
                    Notice::LoggedIn
                }
            },
        };
        self.has_failed |= notice == Notice::LoginFailed;
        self.pending_auth.iter().for_each(|it| it.set_waiting(false));
        if notice == Notice::LoggedOut || (notice == Notice::LoginFailed && failure_logs_out) {
            self.rights = self.users.as_ref().and_then(|users| users.anonymous());
            self.credentials = None;
        }
        notice
    }
}
