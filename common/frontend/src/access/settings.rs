//! Applies the cluster's settings to a port. Also builds a hashed copy of the port's users file,
//! which the node reports to the cluster with its options.
//!
//! A server or load balancer calls [`Access::set_settings`] with the settings that it knows. They
//! are *confirmed* once they are known to be the cluster's current ones. Until then, requests for
//! data wait, because outdated settings could admit a client that the cluster would reject.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use base::input::text_file;
use base::os::sync::locked;
use cluster::ids::ClusterId;
use model::commands::acl::Password;
use model::settings::{
    AUTH_FILE, ClusterSettings, Conflict, FILE_PASSWORDS, FilePasswords, GIVES_PASSWORD,
    MAX_ITEM_SIZE, MAX_USERS, Options, PasswordHash, RedisConf, RequiredTls, StoredUser,
    TOO_MANY_USERS, UNHASHED_USERS,
};
use tokio::sync::{oneshot, watch};

use super::account::UserPermissions;
use super::effective_rules::Subscription;
use super::hashing::{LoginDigest, login_digest};
use super::users_file::UsersFile;
use super::{Access, AccessError, AccessFiles};

/// If a server's users file has at most this many users, the server hashes their passwords before
/// it starts serving.
const MAX_USERS_HASHED_AT_STARTUP: usize = 8;

impl AccessFiles {
    /// Returns the level of TLS that a port with these files requires of its clients.
    pub fn required_tls(&self) -> RequiredTls {
        match &self.tls {
            None => RequiredTls::No,
            Some(tls) if tls.client_ca.is_none() => RequiredTls::Yes,
            Some(_) => RequiredTls::ClientCertificate,
        }
    }
}

/// Returns the value of the `auth-file` setting for the users in `file`.
///
/// # Errors
/// Fails if the file cannot be read or parsed.
pub fn hashed_users_file(file: &Path, cluster: ClusterId) -> Result<String, AccessError> {
    let (users, _) = UsersFile::parse(file, &text_file::read(file)?)?;
    let copy = UsersFileHasher::default().hashed_copy(
        &users,
        (cluster, &ClusterSettings::default()),
        || true,
    );
    Ok(copy.expect("the copy is complete because hashing is always allowed"))
}

impl Access {
    /// Applies `settings`. Requests for data wait until this is called with `are_confirmed` set.
    pub fn set_settings(&self, settings: &Arc<ClusterSettings>, are_confirmed: bool) {
        let mut own = locked(&self.settings);
        if own.version() != settings.version() {
            *own = Arc::clone(settings);
            self.is_shard.store(own.shard_layout().is_some(), Ordering::Relaxed);
            self.max_value_bytes.store(own.get(MAX_ITEM_SIZE).unwrap_or(0), Ordering::Relaxed);
            self.recompute_rules(&own);
        }

        // Once confirmed settings are compatible with the password from startup, later settings may
        // remove that password. Warn about overridden directives at this point.
        if are_confirmed
            && !self.may_lose_password.load(Ordering::Relaxed)
            && (own.password_reset().is_none() || !self.host_requires_login())
        {
            self.may_lose_password.store(true, Ordering::Relaxed);
            if let Some((cause, advice)) = Conflict::overrides_in_words(&self.overridden(&own)) {
                tracing::warn!("{cause}; {advice}");
            }
        }

        // Record the first confirmed generation. Gates discard permissions granted before it.
        let first_confirmed = &self.shared_rules.first_confirmed;
        if are_confirmed {
            first_confirmed.fetch_min(self.shared_rules.generation(), Ordering::AcqRel);
        } else if own.version() == 0 && first_confirmed.load(Ordering::Acquire) == 0 {
            first_confirmed.store(u64::MAX, Ordering::Release);
        }

        // The settings count as confirmed only if they include the changes of this port's clients.
        if are_confirmed
            && own.version() >= self.shared_rules.awaited_version.load(Ordering::Acquire)
        {
            self.shared_rules.awaited_version.store(0, Ordering::Release);
        }
        let are_confirmed = are_confirmed && !self.is_behind();
        // Release waiting requests only now that the new settings have been applied.
        if self.is_unconfirmed.swap(!are_confirmed, Ordering::AcqRel) == are_confirmed {
            self.shared_rules.wake_all();
            self.changes.send_replace(());
        }
    }

    /// Makes later commands wait until the port has settings of at least `version`. Called after a
    /// client of this port has changed the settings.
    pub fn await_settings(&self, version: u64) {
        let own = locked(&self.settings);
        if own.version() < version {
            self.shared_rules.awaited_version.fetch_max(version, Ordering::AcqRel);
            self.is_unconfirmed.store(true, Ordering::Release);
        }
    }

    /// Records that a client of this port is changing the password. From now on, the cluster's
    /// settings may remove the password that this node was started with.
    pub(crate) fn expect_new_password(&self) {
        self.may_lose_password.store(true, Ordering::Relaxed);
    }

    /// Returns whether the port is still waiting for settings that one of its own clients changed.
    pub(crate) fn is_behind(&self) -> bool {
        self.shared_rules.is_behind()
    }

    /// Returns the settings that the port currently applies.
    pub(crate) fn settings(&self) -> Arc<ClusterSettings> {
        locked(&self.settings).clone()
    }

    /// Wakes the tasks of all connections.
    pub(crate) fn wake_all(&self) {
        self.shared_rules.wake_all();
    }

    /// Recomputes and publishes the effective rules from the files and `settings`.
    pub(super) fn recompute_rules(&self, settings: &ClusterSettings) {
        // A client may have removed the password of `default`. If this node was started with a
        // password and may not lose it yet, compute the rules as if that removal had been undone.
        let reset = settings.password_reset();
        let reset = reset.filter(|_| {
            !self.may_lose_password.load(Ordering::Relaxed) && self.host_requires_login()
        });
        let closed = reset.map(|change| {
            let mut closed = settings.clone();
            closed.apply(settings.version(), change);
            closed
        });
        let settings = closed.as_ref().unwrap_or(settings);
        let own = self.file_rules();
        let tls = self.files.required_tls();
        let rules = self.shared_rules.rules().next(
            (own.users.as_deref(), RedisConf(&self.directives.text())),
            tls,
            settings,
        );
        self.directives.apply_settings(settings);
        if self.needs_login() && !rules.needs_login() && rules.users.is_some() {
            tracing::warn!(
                "a client has left the user `default` without a password: set one with \
                     CONFIG SET requirepass"
            );
        }
        match (self.shared_rules.rules().closed_reason, &rules.closed_reason) {
            (None, Some(why)) => tracing::error!("this node serves no clients: {why}"),
            (Some(_), None) => tracing::info!("this node serves clients again"),
            _ => {}
        }
        self.shared_rules.set_rules(rules);
        self.shared_rules.wake_all();
        self.changes.send_replace(());
    }

    /// Returns whether the port's settings are confirmed to be the cluster's current ones.
    #[inline]
    pub(crate) fn is_confirmed(&self) -> bool {
        !self.is_unconfirmed.load(Ordering::Acquire)
    }

    /// Returns whether the port supports the `CLUSTER` command.
    pub(crate) fn is_cluster_enabled(&self) -> bool {
        locked(&self.settings).serves_cluster_clients()
    }

    /// Returns whether the cluster is one shard of a sharded deployment.
    #[inline]
    pub(crate) fn is_shard(&self) -> bool {
        self.is_shard.load(Ordering::Relaxed)
    }

    /// Returns whether the port is configured for TLS.
    pub(crate) fn has_tls(&self) -> bool {
        self.files.tls.is_some()
    }

    /// Wakes `waker` whenever the rules change or are confirmed.
    pub(crate) fn subscribe(&self, waker: Waker) -> Subscription {
        self.shared_rules.subscribe(waker)
    }

    /// Returns a receiver that is notified whenever the rules change.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns the cluster's maximum value size, if it has one.
    #[inline]
    pub(crate) fn max_value_bytes(&self) -> Option<usize> {
        Some(self.max_value_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Hashes the passwords of a short users file on another thread, so that [`Access::options`]
    /// can include them. Completes without yielding if there is nothing to hash.
    pub async fn prepare_options(self: &Arc<Self>, cluster: ClusterId) {
        let settings = Arc::<ClusterSettings>::default();
        let needs_hash = self.file_rules().users.as_ref().is_some_and(|users| {
            users.with_passwords().count() <= MAX_USERS_HASHED_AT_STARTUP
                && locked(&self.users_hasher)
                    .hashed_copy(users, (cluster, &settings), || false)
                    .is_none()
        });
        if needs_hash {
            self.hash_users(cluster, settings).await;
        }
    }

    /// Returns the options that this node reports to the cluster: the `given` startup options, the
    /// host's cluster-wide directives, and a copy of its users file. If the passwords have not been
    /// hashed yet, `UNHASHED_USERS` takes the place of that copy.
    pub fn options(&self, cluster: ClusterId, given: &Options) -> Options {
        let copy = self.file_rules().users.as_ref().map(|users| {
            let copy = locked(&self.users_hasher).hashed_copy(
                users,
                (cluster, &ClusterSettings::default()),
                || false,
            );
            copy.unwrap_or_else(|| UNHASHED_USERS.to_owned())
        });
        self.build_options(given, copy)
    }

    /// Returns the `given` startup options, plus the host's cluster-wide directives and the hashed
    /// `copy` of its users file.
    fn build_options(&self, given: &Options, copy: Option<String>) -> Options {
        let mut all = self.directives.reported_options(given);
        if let Some((users, copy)) = self.file_rules().users.as_ref().zip(copy.as_ref()) {
            all.insert(FILE_PASSWORDS.to_owned(), file_passwords(users, copy).to_option());
        }
        all.extend(copy.map(|copy| (AUTH_FILE.to_owned(), copy)));
        all.extend(
            self.host_requires_login().then(|| (GIVES_PASSWORD.to_owned(), true.to_string())),
        );
        all
    }

    /// Builds the hashed copy of the users file on another thread. Dropping the future stops the
    /// work early.
    async fn hash_users(
        self: &Arc<Self>,
        cluster: ClusterId,
        settings: Arc<ClusterSettings>,
    ) -> Option<String> {
        let users = self.file_rules().users.clone()?;
        let access = Arc::clone(self);
        let (done, copy) = oneshot::channel();
        tokio::task::spawn_blocking(move || {
            let mut copier = locked(&access.users_hasher).clone();
            let copy = copier.hashed_copy(&users, (cluster, &settings), || !done.is_closed());
            *locked(&access.users_hasher) = copier;
            let _ = done.send(copy);
        });
        copy.await.ok()?
    }

    /// Calls `take` with this node's options once its passwords are hashed, and again whenever the
    /// options change. Never returns.
    pub async fn follow_options(
        self: Arc<Self>,
        cluster: ClusterId,
        given: Options,
        take: impl Fn(Options),
    ) {
        let mut changes = self.changes();
        let in_force = || locked(&self.settings).clone();
        let mut last = None;
        loop {
            let rules = self.file_rules();
            let settings = in_force();
            let directives = self.directives.text();
            let copy = self.hash_users(cluster, Arc::clone(&settings)).await;
            let is_complete = copy.is_some() || self.files.users.is_none();
            let options = self.build_options(&given, copy);
            if is_complete && last.replace(options.clone()).is_none_or(|last| last != options) {
                take(options);
            }

            // Wait until the access files, the directives or the cluster's copy of the users
            // file change.
            while Arc::ptr_eq(&rules, &self.file_rules())
                && Arc::ptr_eq(&directives, &self.directives.text())
                && in_force().entry(AUTH_FILE) == settings.entry(AUTH_FILE)
            {
                // This cannot fail, because `self` owns the sender.
                let _ = changes.changed().await;
            }
        }
    }
}

// The hashed copy of a node's users file, which is the value of the `auth-file` setting.
//
// Servers with the same users must produce identical copies so that a majority can agree on one.
// Salts are therefore derived from the cluster id and the user name. A cheaper hash from an earlier
// release is kept until its password changes, because other servers may still run that release.
// A hash from `store config set auth-file` is kept too, because it may have another shard's salt.

/// Returns the users with their plaintext passwords, in the order of the lines of the hashed copy.
fn in_order_of_copy(users: &UsersFile) -> Vec<(&UserPermissions, &[u8])> {
    let mut users: Vec<_> = users.with_passwords().collect();
    users.sort_by_key(|(rights, _)| &rights.name);
    users
}

/// Pairs each hash in `copy`, the hashed copy of `users`, with its password.
fn file_passwords(users: &UsersFile, copy: &str) -> FilePasswords {
    let mut all = FilePasswords::default();
    let stored = copy.lines().map_while(|line| line.parse::<StoredUser>().ok());
    for (stored, (_, password)) in stored.zip(in_order_of_copy(users)) {
        all.insert(&stored.password, Password::of(password).text());
    }
    all
}

/// Builds hashed copies of a users file. It caches the hashes, so that only new passwords are
/// hashed after the file changes.
#[derive(Clone, Default)]
pub(super) struct UsersFileHasher {
    /// Cached hashes, keyed by the digest of the salt and the password.
    hashes: HashMap<LoginDigest, PasswordHash>,
}

impl UsersFileHasher {
    /// Builds the copy for a cluster with the given settings. Returns `None` if an expensive hash
    /// is needed and `may_hash` returns false.
    pub(super) fn hashed_copy(
        &mut self,
        users: &UsersFile,
        (cluster, settings): (ClusterId, &ClusterSettings),
        may_hash: impl Fn() -> bool,
    ) -> Option<String> {
        let users = in_order_of_copy(users);
        if users.len() > MAX_USERS {
            return Some(TOO_MANY_USERS.to_owned());
        }
        let is_kept =
            |it: &StoredUser| it.password.is_cheap() || settings.is_set_by_operator(AUTH_FILE);
        let old: Vec<_> = settings.file_users().filter(is_kept).collect();
        let mut lines = Vec::new();
        let mut used = HashSet::new();
        for (rights, password) in users {
            let name = rights.name.clone();
            let salt = &login_digest(&name, &cluster.0.to_le_bytes())[..16];
            let key = login_digest(salt, password);
            used.insert(key);

            // Prefer a matching hash that the cluster keeps, then a cached one, then a new one.
            let password =
                match old.iter().find(|it| it.name == name && it.password.is_of(password)) {
                    Some(old) => old.password.clone(),
                    None if !self.hashes.contains_key(&key) && !may_hash() => return None,
                    None => self
                        .hashes
                        .entry(key)
                        .or_insert_with(|| PasswordHash::new(password, salt))
                        .clone(),
                };
            let prefix = rights.scope.prefix.to_vec();
            lines.push(
                StoredUser { name, prefix, writes: rights.may_write(), password }.to_string(),
            );
        }
        self.hashes.retain(|key, _| used.contains(key));
        Some(lines.join("\n"))
    }
}
