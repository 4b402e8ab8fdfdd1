//! Picks up a new cluster key while the process is running. `docs/reference/security.md` describes
//! the rotation procedure.

use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use base::auth::cluster_key::ClusterKey;
use base::os::reload;
use base::os::sync::locked;
use base::telemetry::audit;

use super::Endpoint;

/// Watches `file` and uses its keys for new links whenever they change. `key` holds the keys
/// currently in use. If the file cannot be read or parsed, the current keys remain. Never returns.
pub async fn watch_key_file(
    file: PathBuf,
    key: ClusterKey,
    endpoint: Endpoint,
    on_change: impl Fn(&ClusterKey) + Send + Sync + 'static,
) {
    let key = Mutex::new(key);
    let has_warned = AtomicBool::new(false);
    let read = move || {
        let new = ClusterKey::read(&file)?;
        let expires_soon = new.expires_soon();
        // Warn when the certificate enters its last two weeks, not on every reload.
        if !has_warned.swap(expires_soon, Ordering::Relaxed) && expires_soon {
            let file = file.display();
            tracing::warn!(%file, "this host's certificate expires within two weeks: replace it");
        }
        let mut key = locked(&key);
        if new != *key {
            on_change(&new);
            endpoint.set_key(&new);
            let accepts = match new.is_certificate() {
                true => "certificates".to_owned(),
                false => new.each().map(|key| key.fingerprint()).collect::<Vec<_>>().join(" "),
            };
            let uses = new.fingerprint();
            tracing::info!(target: audit::TARGET, uses, accepts, "the cluster key has changed");
            *key = new;
        }
        Ok(())
    };
    reload::run_periodically(
        read,
        "cannot reload the cluster key, so the current key stays in use",
    )
    .await;
}
