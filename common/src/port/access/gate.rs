//! The gate between a connection's parser and the service. It lets no client pass before login, and
//! lets each user do only what their rights allow.
//!
//! In the text protocol, clients log in as with memcached: the value of their first `set` is `name
//! password`. In the binary protocol, they use SASL PLAIN.

use std::sync::Arc;

use model::operation::{Operation, StoreVerb};
use tokio::sync::Semaphore;

use super::in_force::Admission;
use super::users::{Rights, Users};
use crate::auth::unauthenticated::Newcomer;
use crate::protocol::memcached::{
    BAD_LOGIN, BAD_LOGIN_END, Credentials, ERROR, LOGIN_FAILED, LOGIN_TOO_LONG, NOT_PERMITTED,
    Request, SASL_MECHANISMS, STORED, UNAUTHENTICATED,
};

/// One password is hashed at a time, so wrong ones cannot take all processors.
static HASHING: Semaphore = Semaphore::const_new(1);

/// The gate of one connection. Without users, it lets everything pass.
#[derive(Default)]
pub(in crate::port) struct Gate {
    users: Option<Arc<Users>>,
    rights: Option<Arc<Rights>>,
    news: Option<Login>,
    /// Held until the first login.
    newcomer: Option<Newcomer>,
    /// The name and password of a failed login that [`Gate::hash_password`] may still accept.
    unhashed: Option<(Vec<u8>, Vec<u8>)>,
    /// `None` for a client with the cluster key, which no change of the rules concerns.
    admission: Option<Admission>,
}

/// The result of a login.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::port) enum Login {
    Succeeded,
    Failed,
}

impl Gate {
    /// The gate for a client that has passed everything but a login as one of `users`.
    pub(super) fn new(users: Option<Arc<Users>>, newcomer: Newcomer) -> Self {
        let newcomer = users.is_some().then_some(newcomer);
        Gate { users, newcomer, ..Gate::default() }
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

    /// Whether a client must log in first.
    pub(in crate::port) fn is_closed(&self) -> bool {
        self.users.is_some() && self.rights.is_none()
    }

    /// Returns the request if it may pass, or else an answer that takes its place. What ends the
    /// connection always passes.
    pub(in crate::port) fn pass(&mut self, mut request: Request) -> Request {
        if self.is_open() {
            return request;
        }
        if let Some(rights) = &self.rights {
            if !rights.allow(&request) {
                return Request::answered(NOT_PERMITTED, request.noreply());
            }
            if let Request::MetaGet { claims, .. } = &mut request {
                *claims &= rights.writes();
            }
            return request;
        }
        if matches!(request, Request::Quit | Request::Answered { close: true, .. }) {
            return request;
        }
        if matches!(request, Request::Answered { reply: BAD_LOGIN_END | LOGIN_TOO_LONG, .. }) {
            return request;
        }
        if let Request::Write { operation: Operation::Store(store), .. } = &request
            && store.verb == StoreVerb::Set
        {
            // The password is everything after the first blank.
            let mut words = store.value.splitn(2, |byte| *byte == b' ');
            let Some((name, password)) = words.next().zip(words.next()) else {
                return Request::answered(BAD_LOGIN, false);
            };
            return self.check(Some((name, password)), LOGIN_FAILED);
        }
        Request::answered(UNAUTHENTICATED, false)
    }

    /// Handles a login in the binary protocol, or the question which methods there are.
    pub(in crate::port) fn log_in(&mut self, credentials: &Credentials) -> Request {
        match credentials {
            _ if self.is_open() => Request::answered(ERROR, false),
            Credentials::Ask => Request::answered(SASL_MECHANISMS, false),
            Credentials::Plain(message) => {
                // RFC 4616: [authorization identity] NUL name NUL password.
                let mut parts = message.splitn(3, |byte| *byte == 0).skip(1);
                self.check(parts.next().zip(parts.next()), UNAUTHENTICATED)
            }
            Credentials::Other => self.check(None, UNAUTHENTICATED),
        }
    }

    /// Whether the last request was a login. The requests after it must wait for the result.
    pub(in crate::port) fn has_news(&self) -> bool {
        self.news.is_some()
    }

    /// Returns the result of the last login, once.
    pub(in crate::port) fn take_news(&mut self) -> Option<Login> {
        self.news.take()
    }

    /// Checks the last login against the hashes of the cluster's users, on another thread. Returns
    /// the answer that takes the place of its refusal, if the password is right.
    pub(in crate::port) async fn hash_password(&mut self) -> Option<Request> {
        let ((name, password), users) = self.unhashed.take().zip(self.users.clone())?;
        let turn = HASHING.acquire().await;
        let rights = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            // The same user may have logged in meanwhile.
            users.log_in_by_hash(&name, &password).or_else(|| users.log_in(&name, &password))
        });
        let rights = rights.await.ok()??;
        Some(self.enter(rights))
    }

    fn check(&mut self, login: Option<(&[u8], &[u8])>, refusal: &'static str) -> Request {
        if let (Some(users), Some((name, password))) = (&self.users, login) {
            // In this order: another connection may learn the password in between.
            let needs_hash = users.needs_hash(name);
            if let Some(rights) = users.log_in(name, password) {
                return self.enter(rights);
            }
            self.unhashed = needs_hash.then(|| (name.to_vec(), password.to_vec()));
        }
        (self.rights, self.news) = (None, Some(Login::Failed));
        Request::answered(refusal, false)
    }

    fn enter(&mut self, rights: Arc<Rights>) -> Request {
        if let Some(admission) = &self.admission {
            admission.logged_in(&rights);
        }
        (self.rights, self.news, self.newcomer) = (Some(rights), Some(Login::Succeeded), None);
        Request::answered(STORED, false)
    }
}
