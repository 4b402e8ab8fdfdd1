//! A port's part in the cluster's settings: it obeys them, and offers its file of users.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use model::settings::{AUTH_FILE, ClusterSettings, MAX_ITEM_SIZE, Options, RequiredTls};
use tokio::sync::watch;

use super::in_force::InForce;
use super::users::Users;
use super::{Access, AccessError, AccessFiles};
use crate::cluster::ids::ClusterId;
use crate::input::text_file;

impl AccessFiles {
    /// What a port with these files asks of its clients.
    pub fn required_tls(&self) -> RequiredTls {
        match &self.tls {
            None => RequiredTls::No,
            Some(tls) if tls.client_ca.is_none() => RequiredTls::Yes,
            Some(_) => RequiredTls::ClientCertificate,
        }
    }
}

/// The value of the setting `auth-file` for the users in this file.
///
/// # Errors
/// The file cannot be read or understood.
pub fn copy_of_users(file: &Path, cluster: ClusterId) -> Result<String, AccessError> {
    Ok(Users::parse(file, &text_file::read(file)?)?.0.copy(cluster))
}

impl Access {
    /// Obeys these settings from now on. Until they `are_confirmed`, requests for data wait.
    pub fn set_settings(&self, settings: &Arc<ClusterSettings>, are_confirmed: bool) {
        let mut own = self.settings.lock().unwrap_or_else(PoisonError::into_inner);
        if own.version() != settings.version() {
            *own = Arc::clone(settings);
            self.max_value_bytes.store(own.get(MAX_ITEM_SIZE).unwrap_or(0), Ordering::Relaxed);
            self.combine(&own);
        }
        // Only now, when the connections that these settings do not admit have been told to end.
        if self.is_unconfirmed.swap(!are_confirmed, Ordering::AcqRel) == are_confirmed {
            self.changes.send_replace(());
        }
    }

    /// Puts the files and these settings in force.
    pub(super) fn combine(&self, settings: &ClusterSettings) {
        let (own, tls) = (self.rules(), self.files.required_tls());
        let rules = InForce::new(own.users.as_deref(), tls, settings);
        match (self.admitted.rules().closed, &rules.closed) {
            (None, Some(why)) => tracing::error!("this node serves no clients: {why}"),
            (Some(_), None) => tracing::info!("this node serves clients again"),
            _ => {}
        }
        let connections = self.admitted.set_rules(rules);
        if connections > 0 {
            tracing::info!(connections, "closed the connections that are no longer admitted");
        }
        self.changes.send_replace(());
    }

    /// Whether the settings in force are known to be the cluster's.
    #[inline]
    pub(in crate::port) fn is_confirmed(&self) -> bool {
        !self.is_unconfirmed.load(Ordering::Acquire)
    }

    /// Waits until they are.
    pub(in crate::port) async fn confirmed(&self) {
        // This is the sender, so the channel stays open.
        let _ = self.changes().wait_for(|()| self.is_confirmed()).await;
    }

    /// Signals each change of the rules.
    pub(in crate::port) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// The cluster's limit for values, if it has one.
    #[inline]
    pub(in crate::port) fn max_value_bytes(&self) -> Option<usize> {
        Some(self.max_value_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// The `given` options of this node, with the users of its file. This hashes each password.
    pub fn options(&self, cluster: ClusterId, given: &Options) -> Options {
        let copy = self.rules().users.as_ref().map(|users| users.copy(cluster));
        given.clone().into_iter().chain(copy.map(|copy| (AUTH_FILE.to_owned(), copy))).collect()
    }

    /// Passes [`Access::options`] to `take`, at once and whenever the files have changed. Never
    /// returns.
    pub async fn follow_options(
        self: Arc<Self>,
        cluster: ClusterId,
        given: Options,
        take: impl Fn(Options),
    ) {
        if self.files.users.is_none() {
            take(given);
            return std::future::pending().await;
        }
        let mut changes = self.changes();
        loop {
            let (rules, access, given) = (self.rules(), Arc::clone(&self), given.clone());
            let options = tokio::task::spawn_blocking(move || access.options(cluster, &given));
            if let Ok(options) = options.await {
                take(options);
            }
            // This is the sender, so the channel stays open.
            let _ = changes.wait_for(|()| !Arc::ptr_eq(&rules, &self.rules())).await;
        }
    }
}
