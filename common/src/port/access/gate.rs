//! The gate between a connection's codec and the service. It lets no client pass before login, and
//! lets each user do only what their rights allow.

use std::sync::Arc;

use model::request::Request;
use model::transaction::Scope;
use tokio::sync::Semaphore;

use super::in_force::Admission;
use super::users::{Rights, Users};
use crate::auth::unauthenticated::PendingAuth;
use crate::protocol::{Codec, Login, Notice, Unauthenticated};

/// One password is hashed at a time, so wrong ones cannot take all processors.
static HASHING: Semaphore = Semaphore::const_new(1);

/// The gate of one connection. Without users, it lets everything pass.
#[derive(Default)]
pub(in crate::port) struct Gate {
    users: Option<Arc<Users>>,
    rights: Option<Arc<Rights>>,
    news: Option<LoginResult>,
    /// Held until the first login.
    pending_auth: Option<PendingAuth>,
    /// The name and password of a failed login that [`Gate::hash_password`] may still accept.
    unhashed: Option<(Vec<u8>, Vec<u8>)>,
    /// `None` for a client with the cluster key, which no change of the rules concerns.
    admission: Option<Admission>,
}

/// The result of a login.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::port) enum LoginResult {
    Succeeded,
    Failed,
}

impl Gate {
    /// The gate for a client that has passed everything but a login as one of `users`.
    pub(super) fn new(users: Option<Arc<Users>>, pending_auth: PendingAuth) -> Self {
        let pending_auth = users.is_some().then_some(pending_auth);
        Gate { users, pending_auth, ..Gate::default() }
    }

    /// The same gate, for a connection that is closed when the rules no longer admit it.
    pub(super) fn admitted(self, admission: Admission) -> Self {
        Gate { admission: Some(admission), ..self }
    }

    /// Whether every client may do everything.
    pub(in crate::port) fn is_open(&self) -> bool {
        self.users.is_none()
    }

    /// Whether this client may do everything.
    pub(in crate::port) fn allows_all(&self) -> bool {
        self.is_open() || self.rights.as_ref().is_some_and(|rights| rights.are_full())
    }

    /// The name and the rights of the user who has logged in.
    pub(in crate::port) fn user(&self) -> Option<(&[u8], Scope)> {
        self.rights.as_ref().map(|rights| (rights.name(), rights.scope()))
    }

    /// Whether a client must log in first.
    pub(in crate::port) fn is_closed(&self) -> bool {
        self.users.is_some() && self.rights.is_none()
    }

    /// Returns the request if it may pass, or else an answer that takes its place. What ends the
    /// connection always passes.
    pub(in crate::port) fn pass<C: Codec>(
        &mut self,
        codec: &mut C,
        mut request: Request,
    ) -> Request {
        if self.is_open() {
            return request;
        }
        if let Some(rights) = &self.rights {
            if let Request::Transaction(transaction) = &mut request {
                transaction.scope = rights.scope();
            }
            if !rights.allow(&request) {
                return codec.answer(Notice::NotPermitted, request.noreply());
            }
            if let Request::MetaGet { claims, .. } = &mut request {
                *claims &= rights.writes();
            }
            return request;
        }
        match C::as_login(request) {
            Unauthenticated::Login(login) => self.log_in(codec, &login),
            Unauthenticated::Other(instead) => instead,
        }
    }

    /// Handles a step of a login. Returns its answer.
    pub(in crate::port) fn log_in<C: Codec>(&mut self, codec: &mut C, login: &Login) -> Request {
        let notice = match login {
            Login::End => Notice::LoggedOut,
            _ if self.is_open() => Notice::NoLogins,
            Login::Methods => Notice::LoginMethods,
            Login::Password { name, password } => self.check(Some((name, password))),
            Login::Unsupported => self.check(None),
        };
        if notice == Notice::LoggedOut
            || (notice == Notice::LoginFailed && C::FAILED_LOGIN_LOGS_OUT)
        {
            self.rights = None;
        }
        codec.answer(notice, false)
    }

    /// Whether the last request was a login. The requests after it must wait for the result.
    pub(in crate::port) fn has_news(&self) -> bool {
        self.news.is_some()
    }

    /// Returns the result of the last login, once.
    pub(in crate::port) fn take_news(&mut self) -> Option<LoginResult> {
        self.news.take()
    }

    /// Checks the last login against the hashes of the cluster's users, on another thread. Returns
    /// the answer that takes the place of its refusal, if the password is right.
    pub(in crate::port) async fn hash_password(
        &mut self,
        codec: &mut impl Codec,
    ) -> Option<Request> {
        let ((name, password), users) = self.unhashed.take().zip(self.users.clone())?;
        let permit = HASHING.acquire().await;
        let rights = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            // The same user may have logged in meanwhile.
            users.log_in_by_hash(&name, &password).or_else(|| users.log_in(&name, &password))
        });
        let rights = rights.await.ok()??;
        Some(codec.answer(self.enter(rights), false))
    }

    fn check(&mut self, login: Option<(&[u8], &[u8])>) -> Notice {
        if let (Some(users), Some((name, password))) = (&self.users, login) {
            // In this order: another connection may learn the password in between.
            let needs_hash = users.needs_hash(name);
            if let Some(rights) = users.log_in(name, password) {
                return self.enter(rights);
            }
            self.unhashed = needs_hash.then(|| (name.to_vec(), password.to_vec()));
        }
        self.news = Some(LoginResult::Failed);
        Notice::LoginFailed
    }

    fn enter(&mut self, rights: Arc<Rights>) -> Notice {
        if let Some(admission) = &self.admission {
            admission.logged_in(&rights);
        }
        (self.rights, self.news, self.pending_auth) =
            (Some(rights), Some(LoginResult::Succeeded), None);
        Notice::LoggedIn
    }
}
