//! The gate between a connection's decoder and the service. It lets no client pass before login, and
//! lets each user do only what their rights allow.
//!
//! When the rules change, each gate reviews its client:
//!
//! | the new rules | the client |
//! | --- | --- |
//! | need no login | stays, and may do everything |
//! | have its user with the same rights | stays, also if the password has changed, as with Redis |
//! | accept its name and password | stays, with the new rights |
//! | still need the login that it has not made yet | stays |
//! | begin to need a login, which is its next request | stays if that succeeds |
//! | anything else | is closed |

use std::sync::Arc;

use base::auth::unauthenticated::PendingAuth;
use model::limits::MAX_LINE_BYTES;
use model::request::Request;
use model::transaction::Scope;
use protocol::{Decoder, Login, Notice, Unauthenticated};

use super::hashing::PasswordCheck;
use super::in_force::Published;
use super::users::{Rights, Users};

/// The gate of one connection. Without users, it lets everything pass.
#[derive(Default)]
pub(crate) struct Gate {
    users: Option<Arc<Users>>,
    rights: Option<Arc<Rights>>,
    /// The name and the password of the login in force, or the last ones sent to an open port.
    credentials: Option<(Vec<u8>, Vec<u8>)>,
    /// Held until the first login.
    pending_auth: Option<PendingAuth>,
    /// A login has failed, so waiting for a hash no longer extends the time limit.
    has_failed: bool,
    /// The client came in without a login, and stays only if the one under way succeeds.
    has_one_chance: bool,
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
        let now = rules.rules();
        Gate {
            pending_auth: now.users.is_some().then_some(pending_auth),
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
        self.pending_auth = None;
        self.generation = self.generation.wrapping_sub(1);
    }

    /// Whether every client may do everything.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.users.is_none()
    }

    /// Whether this client may do everything.
    pub(crate) fn allows_all(&self) -> bool {
        self.is_open() || self.rights.as_ref().is_some_and(|rights| rights.are_full())
    }

    /// The name and the rights of the user who has logged in.
    pub(crate) fn user(&self) -> Option<(&[u8], Scope)> {
        self.rights.as_ref().map(|rights| (rights.name(), rights.scope()))
    }

    /// Whether the connection must close after the answer to its login.
    pub(crate) fn must_close_after_login(&self) -> bool {
        self.has_one_chance && !self.is_open()
    }

    /// Whether the rules have changed since the last [`Gate::review`].
    #[inline]
    pub(crate) fn is_outdated(&self) -> bool {
        self.rules.as_ref().is_some_and(|rules| rules.generation() != self.generation)
    }

    /// Whether logins were turned on since the last [`Gate::review`].
    pub(crate) fn is_open_no_longer(&self) -> bool {
        self.is_open() && self.rules.as_ref().is_some_and(|it| it.rules().users.is_some())
    }

    /// Whether the client has sent a password that a review can check.
    pub(crate) fn has_password(&self) -> bool {
        self.credentials.is_some()
    }

    /// Applies the rules in force to the client.
    pub(crate) fn review(&mut self, is_logging_in: bool) -> Review {
        let Some(rules) = self.rules.as_ref().map(|it| it.rules()) else { return Review::Admitted };
        let was_open = std::mem::replace(&mut self.users, rules.users).is_none();
        // The login under way replaces a password that was sent while none was needed.
        self.credentials.take_if(|_| was_open && is_logging_in);
        match (&self.users, &self.credentials) {
            _ if rules.closed.is_some() => return Review::Revoked,
            (None, _) => {
                self.rights = None;
                self.pending_auth = None;
            }
            (Some(_), None) if was_open && !is_logging_in => return Review::Revoked,
            (Some(_), None) => self.has_one_chance |= was_open,
            (Some(users), _) if self.rights.as_ref().is_some_and(|it| users.has(it)) => {}
            (Some(users), Some((name, password))) => {
                self.rights = None;
                if users.password_check(name, password).is_some() {
                    return Review::NeedsHash;
                }
                let Some(rights) = users.log_in(name, password) else { return Review::Revoked };
                self.rights = Some(rights);
            }
        }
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

    /// Returns the request if it may pass, or else an answer that takes its place. What ends the
    /// connection always passes.
    ///
    /// # Errors
    /// The request is a login.
    pub(crate) fn pass<D: Decoder>(
        &self,
        decoder: &mut D,
        mut request: Request,
    ) -> Result<Request, Login> {
        if self.permits(&mut request) {
            return Ok(request);
        }
        if self.rights.is_some() {
            return Ok(decoder.answer(Notice::NotPermitted, request.noreply()));
        }
        match D::as_login(request) {
            Unauthenticated::Login(login) => Err(login),
            Unauthenticated::Other(instead) => Ok(instead),
        }
    }

    /// Confines a request to the client's rights. Returns false if it exceeds them.
    pub(crate) fn permits(&self, request: &mut Request) -> bool {
        let Some(rights) = &self.rights else { return self.is_open() };
        if let Request::Transaction(transaction) = request {
            transaction.scope = rights.scope();
        }
        if let Request::MetaGet { claims, .. } = request {
            *claims &= rights.writes();
        }
        rights.allow(request)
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
                    self.credentials = Some((name.to_vec(), password.to_vec()));
                    self.pending_auth = None;
                    self.has_one_chance = false;
                    Notice::LoggedIn
                }
            },
        };
        self.has_failed |= notice == Notice::LoginFailed;
        self.pending_auth.iter().for_each(|it| it.set_waiting(false));
        if notice == Notice::LoggedOut || (notice == Notice::LoginFailed && failure_logs_out) {
            self.rights = None;
            self.credentials = None;
        }
        notice
    }
}
