//! The rules in force at a port: its own files, combined with the cluster's settings. When they
//! change, the connections that they no longer admit are closed.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use model::settings::{AUTH_FILE, ClusterSettings, REQUIRE_TLS, RequiredTls, TOO_MANY_USERS};
use tokio_util::sync::CancellationToken;

use super::users::{Rights, Users};

/// What a client without the cluster key must do to get in.
#[derive(Clone, Default)]
pub(super) struct InForce {
    /// `None`: nobody needs to log in.
    pub(super) users: Option<Arc<Users>>,
    /// Why nobody gets in, and what to do about it.
    pub(super) closed: Option<String>,
}

impl InForce {
    /// The rules of a port with these `own` users, and with files for this `tls`.
    pub(super) fn new(own: Option<&Users>, tls: RequiredTls, settings: &ClusterSettings) -> Self {
        let needs_login = own.is_some() || settings.needs_login();
        let users = needs_login.then(|| Arc::new(Users::in_force(own, settings)));
        let lacks_file =
            own.is_none() && settings.entry(AUTH_FILE).is_some_and(|it| it.value == TOO_MANY_USERS);
        let closed = match settings.get(REQUIRE_TLS).filter(|required| *required > tls) {
            Some(RequiredTls::ClientCertificate) => Some(
                "the cluster requires certificates of clients, and this node has no authority for \
                 them: start it with --tls-cert, --tls-key and --tls-client-ca",
            ),
            Some(_) => Some(
                "the cluster requires TLS, and this node has no certificate: start it with \
                 --tls-cert and --tls-key",
            ),
            None if lacks_file => Some(
                "the cluster's file of users is too long to be copied: start this node with \
                 --auth-file",
            ),
            None => None,
        };
        InForce { users, closed: closed.map(str::to_owned) }
    }

    fn keeps(&self, client: &Client) -> bool {
        self.closed.is_none()
            && self.users.is_some() == client.needs_login
            && self.users.as_ref().zip(client.user.as_ref()).is_none_or(|(all, it)| all.has(it))
    }
}

/// The rules, and the connections that they have admitted.
#[derive(Clone, Default)]
pub(super) struct Admitted(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    rules: InForce,
    clients: HashMap<u64, Client>,
    next: u64,
}

struct Client {
    ends: CancellationToken,
    needs_login: bool,
    user: Option<Arc<Rights>>,
}

/// A connection's place among the admitted ones, until this is dropped.
pub(super) struct Admission {
    admitted: Admitted,
    number: u64,
}

impl Admitted {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn rules(&self) -> InForce {
        self.state().rules.clone()
    }

    /// Puts other rules in force. Returns how many connections that closes.
    pub(super) fn set_rules(&self, rules: InForce) -> usize {
        let mut state = self.state();
        let closed = state.clients.extract_if(|_, client| !rules.keeps(client));
        let closed = closed.map(|(_, client)| client.ends.cancel()).count();
        state.rules = rules;
        closed
    }

    /// Admits a connection by the returned rules. `ends` is cancelled once later ones do not.
    pub(super) fn add(&self, ends: &CancellationToken) -> (InForce, Admission) {
        let mut state = self.state();
        state.next += 1;
        let (number, needs_login) = (state.next, state.rules.users.is_some());
        state.clients.insert(number, Client { ends: ends.clone(), needs_login, user: None });
        (state.rules.clone(), Admission { admitted: self.clone(), number })
    }
}

impl Admission {
    /// Notes the user who has logged in. That user may have been removed since the admission.
    pub(super) fn logged_in(&self, user: &Arc<Rights>) {
        let mut state = self.admitted.state();
        let State { rules, clients, .. } = &mut *state;
        if let Some(client) = clients.get_mut(&self.number) {
            client.user = Some(Arc::clone(user));
            if !rules.keeps(client) {
                client.ends.cancel();
            }
        }
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.admitted.state().clients.remove(&self.number);
    }
}
