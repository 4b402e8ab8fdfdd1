//! The real devices' part of the cluster's settings: this server's options, and its plan for backups.

use std::sync::Arc;
use std::time::Duration;

use cluster::ids::ClusterId;
use frontend::Access;
use model::settings::{BACKUP_EVERY, BACKUP_TO, ClusterSettings, KEEP, KEEP_LOG, Options};
use replica::control::Input;

use super::inbox::Inbox;
use crate::config::{BackupPlan, ServerConfig};

/// Tells the replica this server's options whenever its file of users changes. Never returns.
pub(super) async fn follow_options(
    access: Arc<Access>,
    (cluster, options): (ClusterId, Options),
    inbox: Arc<Inbox>,
) {
    access.follow_options(cluster, options, |options| inbox.push(Input::Options(options))).await;
}

/// The scheduled backups of a server with this configuration, in a cluster with these settings.
pub(super) fn backup_plan(config: &ServerConfig, settings: &ClusterSettings) -> Option<BackupPlan> {
    let own = config.backups.as_ref();
    let to = match settings.get::<String>(BACKUP_TO) {
        None => own?.to.clone(),
        Some(nowhere) if nowhere.is_empty() => return None,
        Some(place) => {
            let warn = |why: &String| tracing::warn!(why, "this server writes no backups");
            place.parse().inspect_err(warn).ok()?
        }
    };
    let every = settings.at(&config.options, BACKUP_EVERY).map(Duration::from_millis);
    let keep = settings.at(&config.options, KEEP);
    let keep_log = settings.at(&config.options, KEEP_LOG);
    let defaults = BackupPlan::to(to);
    let own = own.unwrap_or(&defaults);
    Some(BackupPlan {
        every: every.unwrap_or(own.every),
        keep: keep.unwrap_or(own.keep),
        keep_log: keep_log.unwrap_or(own.keep_log),
        to: defaults.to.clone(),
    })
}
