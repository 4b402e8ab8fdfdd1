//! The effective access rules of a port, which combine its own files with the cluster's settings.
//! When the rules change, all connections are woken so that their [gates](super::gate), which
//! hold each connection's login state, can check their clients again.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

use base::os::sync::locked;
use model::settings::{
    AUTH_FILE, ClusterSettings, REQUIRE_TLS, RedisConf, RequiredTls, TOO_MANY_USERS, UNHASHED_USERS,
};

use super::accounts::Accounts;
use super::users_file::UsersFile;

/// The effective requirements for clients without the cluster key.
#[derive(Clone, Default)]
pub(super) struct EffectiveRules {
    /// The users, or `None` if access is unrestricted.
    pub(super) users: Option<Arc<Accounts>>,
    /// If the port rejects all clients, the reason and the remedy.
    pub(super) closed_reason: Option<String>,
    /// Incremented on every change.
    pub(super) generation: u64,
}

impl EffectiveRules {
    /// Returns whether clients must log in with a name and a password.
    pub(super) fn needs_login(&self) -> bool {
        self.users.as_ref().is_some_and(|it| it.anonymous().is_none())
    }

    /// Computes the next generation of the rules. `own` and `conf` are the node's users file and
    /// directives, and `tls` is the level of TLS that its files provide.
    pub(super) fn next(
        &self,
        (own, conf): (Option<&UsersFile>, RedisConf<'_>),
        tls: RequiredTls,
        settings: &ClusterSettings,
    ) -> Self {
        let users = Accounts::effective((own, conf), settings, self.users.as_deref()).map(Arc::new);

        // Reject all clients if this node cannot enforce the cluster's rules: it lacks the required
        // TLS files, or it has no users file and the cluster's copy is only a placeholder.
        let copy = settings.entry(AUTH_FILE).filter(|_| own.is_none()).map(|it| &*it.value);
        let closed = match settings.get(REQUIRE_TLS).filter(|required| *required > tls) {
            Some(RequiredTls::ClientCertificate) => Some(
                "the cluster requires certificates of clients, and this node has no authority for \
                 them: start it with --tls-cert, --tls-key and --tls-client-ca",
            ),
            Some(_) => Some(
                "the cluster requires TLS, and this node has no certificate: start it with \
                 --tls-cert and --tls-key",
            ),
            None if copy == Some(UNHASHED_USERS) => Some(
                "the servers still hash the passwords of their file of users: wait, or start this \
                 node with --auth-file",
            ),
            None if copy == Some(TOO_MANY_USERS) => Some(
                "the cluster's file of users is too long to be copied: start this node with \
                 --auth-file",
            ),
            None => None,
        };
        EffectiveRules {
            users,
            closed_reason: closed.map(str::to_owned),
            generation: self.generation + 1,
        }
    }
}

/// The effective rules, shared by all connections of a port.
#[derive(Default)]
pub(super) struct SharedRules {
    /// The generation of the rules. A connection reads it before each batch.
    generation: AtomicU64,
    /// The first generation of the rules that was based on settings confirmed by the cluster. It is
    /// 0 at a port that follows no cluster, and `u64::MAX` while a port awaits its first
    /// confirmation.
    pub(super) first_confirmed: AtomicU64,
    /// After a client of this port has changed the settings, the version that contains its change.
    /// Reset to 0 once the port has applied that version.
    pub(super) awaited_version: AtomicU64,
    state: Mutex<SharedRulesState>,
}

#[derive(Default)]
struct SharedRulesState {
    rules: EffectiveRules,
    wakers: HashMap<u64, Waker>,
    last_subscription: u64,
}

/// Wakes a task on every change of the rules until it is dropped.
pub(crate) struct Subscription {
    published: Arc<SharedRules>,
    number: u64,
}

impl SharedRules {
    fn state(&self) -> MutexGuard<'_, SharedRulesState> {
        locked(&self.state)
    }

    #[inline]
    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns whether the port has yet to apply a change that one of its clients made to the
    /// settings.
    pub(super) fn is_behind(&self) -> bool {
        self.awaited_version.load(Ordering::Acquire) != 0
    }

    pub(super) fn rules(&self) -> EffectiveRules {
        self.state().rules.clone()
    }

    pub(super) fn set_rules(&self, rules: EffectiveRules) {
        let mut state = self.state();
        self.generation.store(rules.generation, Ordering::Release);
        state.rules = rules;
    }

    pub(super) fn wake_all(&self) {
        self.state().wakers.values().for_each(Waker::wake_by_ref);
    }

    pub(super) fn subscribe(self: &Arc<Self>, waker: Waker) -> Subscription {
        let mut state = self.state();
        state.last_subscription += 1;
        let number = state.last_subscription;
        state.wakers.insert(number, waker);
        Subscription { published: Arc::clone(self), number }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.published.state().wakers.remove(&self.number);
    }
}
