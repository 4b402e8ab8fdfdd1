//! Writes backups, either for an operator who requests one over a dedicated link, or to the
//! repository of scheduled backups when the leader asks. [`LogShipper`] also copies committed log
//! entries to that repository (*log shipping*), so that a restore can replay the writes that
//! followed a backup.
//!
//! A backup is linearizable: it contains every write that was acknowledged before the request. To
//! ensure this, the request is submitted as a *read barrier*: an empty batch that completes once
//! this server has applied all those writes. The keystore is frozen at that point.

use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::os::sync::locked;
use bytes::BytesMut;
use cluster::control::{Backups, MemberInfo};
use cluster::ids::{ClusterId, ServerId};
use frontend::{Batch, BatchOrigin, FinishedBatch};
use model::settings::{BACKUP_EVERY, BACKUP_TO, ClusterSettings, KEEP, KEEP_LOG};
use raft::Index;
use replica::control::Input;
use replica::requests::Driver;
use state::keystore::FrozenKeystore;
use storage::backup_file::BackupMeta;
use storage::keystore_file::CheckpointMeta;
use storage::log_file::LogReader;
use tools::backup::repository::Repository;

use crate::config::BackupPlan;
use crate::runtime::inbox::{BackupRequester, Inbox, InboxEvent};
use crate::runtime::{Resources, unix_ms};

/// Returns this server's backup schedule under the cluster's `settings`. A memory-only server has
/// none.
pub(crate) fn plan(resources: &Resources, settings: &ClusterSettings) -> Option<BackupPlan> {
    let config = resources.server_dir.is_on_disk().then_some(&resources.config)?;
    let own = config.backups.as_ref();
    let to = match settings.get::<String>(BACKUP_TO) {
        None => own?.to.clone(),
        Some(location) if location.is_empty() => return None,
        Some(location) => {
            let warn = |why: &String| tracing::warn!(why, "this server writes no backups");
            location.parse().inspect_err(warn).ok()?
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

/// Starts a background search for the newest scheduled backup of `cluster`, whose result arrives as
/// [`Input::BackedUp`]. Returns the state to report until then.
///
/// `is_new` is set for a server whose log is empty and that belongs to a *fixed cluster*, one whose
/// servers are started with `store run`. The search then reports no backup.
///
/// A fixed cluster derives its id from its configuration, so it keeps that id when it is wiped. If
/// all servers are new, any backups with this id belong to the data from before the wipe. Ignoring
/// them makes the cluster write a new backup, which must exist before its new log is stored.
pub(crate) fn find_newest(
    plan: &BackupPlan,
    cluster: ClusterId,
    is_new: bool,
    inbox: &Arc<Inbox>,
) -> Backups {
    let location = plan.to.clone();
    let inbox = Arc::clone(inbox);
    tokio::task::spawn_blocking(move || {
        let all = Repository::open(&location).and_then(|repository| repository.list());
        let newest = all.map(|all| {
            all.into_iter().rfind(|kept| !is_new && kept.cluster == cluster).map(|it| it.summary())
        });
        inbox.push(Input::BackedUp(newest.map_err(|error| log_failure(&error))));
    });
    // `Some(0)` reports that log shipping is enabled but nothing has been stored yet. `None`
    // reports that it is disabled.
    let log_ms = plan.keep_log.then_some(0);
    Backups { is_busy: true, log_ms, ..Backups::every(plan.every.as_secs()) }
}

/// Requests a scheduled backup, after checking that the repository is reachable. Without the check,
/// the whole keystore would be frozen and written every few seconds for nothing.
pub(crate) fn begin(resources: &Resources) {
    let Some(plan) = resources.backups.clone() else { return };
    let inbox = Arc::clone(&resources.inbox);
    tokio::task::spawn_blocking(move || {
        match Repository::open(&plan.to).and_then(|repository| repository.list()) {
            Ok(_) => inbox.push(InboxEvent::BackupAsked(BackupRequester::Schedule)),
            Err(error) => inbox.push(Input::BackedUp(Err(log_failure(&error)))),
        }
    });
}

/// Starts a background search for the backup that another server took at `taken_ms`. `own`
/// identifies this server. See [`BackupStore::find_backup`](replica::control::BackupStore).
pub(crate) fn find(resources: &Resources, own: (ClusterId, ServerId), taken_ms: u64) {
    let Some(plan) = resources.backups.clone() else { return };
    let dir = resources.config.dir.clone();
    let inbox = Arc::clone(&resources.inbox);
    tokio::task::spawn_blocking(move || {
        let found = Repository::open(&plan.to)
            .and_then(|repository| repository.has_backup_of_another(own, taken_ms, unix_ms()));
        if matches!(found, Ok(false)) {
            set_unshared(&plan, &dir, own.0, true);
        }
        inbox.push(match found {
            Ok(is_found) => Input::BackupFound(is_found),
            Err(error) => Input::BackedUp(Err(log_failure(&error))),
        });
    });
}

/// Adds or removes, in the background, the mark of a repository that not all servers write to.
pub(crate) fn mark(resources: &Resources, cluster: ClusterId, is_unshared: bool) {
    let Some(plan) = resources.backups.clone() else { return };
    let dir = resources.config.dir.clone();
    tokio::task::spawn_blocking(move || set_unshared(&plan, &dir, cluster, is_unshared));
}

/// Changes the mark. A failure is only logged, because the next backup leads to another attempt.
fn set_unshared(plan: &BackupPlan, dir: &Path, cluster: ClusterId, is_unshared: bool) {
    let marked = Repository::open(&plan.to)
        .and_then(|repository| repository.set_unshared(dir, cluster, is_unshared));
    if let Err(error) = marked {
        let error = format!("{error:#}");
        tracing::warn!(error, "cannot record whether the hosts share the backup location");
    }
}

/// Logs a backup failure and returns its message.
fn log_failure(error: &anyhow::Error) -> String {
    let why = format!("{error:#}");
    tracing::warn!(why, "a scheduled backup has failed");
    why
}

/// Notifies the server when the read barrier for a backup has been reached.
struct Confirmation {
    asker: BackupRequester,
    inbox: Arc<Inbox>,
}

impl BatchOrigin for Confirmation {
    fn finish(&self, finished: FinishedBatch) {
        let result = match finished.complete {
            true => Ok(()),
            false => {
                Err("the server cannot currently confirm that its data is up to date".to_owned())
            }
        };
        self.inbox.push(InboxEvent::BackupConfirmed(self.asker.clone(), result));
    }
}

/// Builds the empty batch that acts as the read barrier for a backup.
pub(crate) fn barrier(resources: &Resources, asker: BackupRequester) -> Input {
    let origin = Arc::new(Confirmation { asker, inbox: Arc::clone(&resources.inbox) });
    Input::Client(Batch::new(Vec::new(), BytesMut::new(), 0, origin))
}

/// Reports to whoever requested a backup that it cannot be written.
pub(crate) fn refuse(resources: &Resources, asker: &BackupRequester, why: &str) {
    match asker {
        BackupRequester::Operator(asked) => asked.refuse(why, true),
        BackupRequester::Schedule => {
            resources.inbox.push(Input::BackedUp(Err(log_failure(&anyhow::anyhow!("{why}")))));
        }
    }
}

/// Returns whether the barrier was reached while an entry was partly applied, in which case the
/// backup needs another barrier.
pub(crate) fn needs_another_barrier(driver: &Driver) -> bool {
    !driver.local.awaits_snapshot && driver.keystore().is_half_applied()
}

/// Freezes the keystore and writes the backup on another thread. Called once the barrier has been
/// reached.
pub(crate) fn write(resources: &Resources, driver: &mut Driver, asker: BackupRequester) {
    if driver.local.awaits_snapshot {
        return refuse(resources, &asker, "the server is installing a snapshot");
    }
    let frozen = driver.freeze();
    let Some(meta) = driver.node().snapshot_meta(frozen.applied()) else {
        return refuse(resources, &asker, "the server has just installed a snapshot");
    };
    let MemberInfo { name, .. } = &resources.info;
    let cluster = Some(driver.process().cluster);
    let server = name.clone();
    let id = Some(ServerId(driver.node().id().0));
    let about = move |frozen: &FrozenKeystore, meta: &CheckpointMeta| {
        let about = BackupMeta { cluster, server, id, ..BackupMeta::new(frozen, meta, unix_ms()) };
        tracing::info!(index = about.index, items = about.visible_items(), "a backup begins");
        about
    };
    match asker {
        BackupRequester::Operator(asked) => {
            // `FrozenKeystore::with_exact_sums` may scan all items, so keep it off the event loop.
            let settled = tokio::task::spawn_blocking(|| frozen.with_exact_sums());
            tokio::spawn(async move {
                let Ok(frozen) = settled.await else { return };
                let about = about(&frozen, &meta);
                asked.send(frozen, meta, about).await;
            });
        }
        BackupRequester::Schedule => {
            let Some(plan) = resources.backups.clone() else { return };
            let dir = resources.config.dir.clone();
            let inbox = Arc::clone(&resources.inbox);
            tokio::task::spawn_blocking(move || {
                let frozen = frozen.with_exact_sums();
                let about = about(&frozen, &meta);
                let added = Repository::open(&plan.to)
                    .and_then(|repository| repository.add(plan.keep, &dir, frozen, &meta, &about));
                if let Ok(kept) = &added {
                    let file = kept.name();
                    let bytes = kept.bytes;
                    tracing::info!(location = %plan.to, file, bytes, "a backup is complete");
                }
                inbox.push(Input::BackedUp(
                    added.map(|it| Some(it.summary())).map_err(|error| log_failure(&error)),
                ));
            });
        }
    }
}

// Log shipping: copies the log to the backup repository when the leader asks, and at shutdown.

/// How long a stopping server waits for the repository to accept a piece of the log before giving
/// up.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// Returns the last index that this server knows to be committed, and the time of its data.
fn committed_end(driver: &Driver) -> (Index, u64) {
    (driver.node().status().commit, driver.keystore().stamp().unix_ms())
}

fn log_shipping_failure(error: &anyhow::Error) {
    let error = format!("{error:#}");
    tracing::warn!(error, "cannot copy new log entries to the backup location for now");
}

/// Copies committed log entries to the backup repository.
#[derive(Clone)]
pub(crate) struct LogShipper {
    cluster: ClusterId,
    log: LogReader,
    /// Held while a thread ships the log, because all uploads to a bucket use the same local file.
    busy: Arc<Mutex<()>>,
}

impl LogShipper {
    pub(super) fn new(cluster: ClusterId, log: LogReader) -> Self {
        LogShipper { cluster, log, busy: Arc::default() }
    }

    /// Ships the entries up to `commit` in the background, and then sends [`Input::Shipped`].
    pub(super) fn ship(&self, resources: &Resources, shipped: Option<Index>, commit: Index) {
        let Some(plan) = resources.backups.clone() else { return };
        let LogShipper { cluster, log, busy } = self.clone();
        let dir = resources.config.dir.clone();
        let inbox = Arc::clone(&resources.inbox);
        tokio::task::spawn_blocking(move || {
            let _busy = locked(&busy);
            let continued = Repository::open(&plan.to).and_then(|repository| {
                repository.ship(&dir, cluster, &log, shipped, commit, unix_ms())
            });
            inbox.push(Input::Shipped(continued.inspect_err(log_shipping_failure).ok()));
        });
    }

    /// Ships a follower's committed entries in the background, if its repository is unshared. Does
    /// nothing while an earlier attempt is still running.
    pub(super) fn ship_if_unshared(&self, resources: &Resources, driver: &Driver) {
        let Some(plan) = resources.backups.clone() else { return };
        let LogShipper { cluster, log, busy } = self.clone();
        let dir = resources.config.dir.clone();
        let end = committed_end(driver);
        tokio::task::spawn_blocking(move || {
            let Ok(_busy) = busy.try_lock() else { return };
            // The server's next backup or search reports a repository that cannot be read.
            let Ok(repository) = Repository::open(&plan.to) else { return };
            if repository.is_unshared(cluster).unwrap_or(false)
                && let Err(error) = repository.ship_as_follower(&dir, cluster, &log, end, || ())
            {
                log_shipping_failure(&error);
            }
        });
    }

    /// Ships all entries that a stopped replica knows to be committed, and blocks until that is
    /// done. Every server does this, because none can know whether there will be another leader.
    pub(crate) fn ship_at_shutdown(&self, resources: &Resources, driver: &Driver) {
        let Some(plan) = resources.backups.clone().filter(|plan| plan.keep_log) else { return };
        let LogShipper { cluster, log, busy } = self.clone();
        let dir = resources.config.dir.clone();
        let end = committed_end(driver);
        let (progress_sender, progress_receiver) = channel();
        tokio::task::spawn_blocking(move || {
            let _busy = locked(&busy);
            let progress = || drop(progress_sender.send(Ok(())));
            let shipped = Repository::open(&plan.to).and_then(|repository| {
                repository.ship_as_follower(&dir, cluster, &log, end, progress)
            });
            // The stopping server may have given up waiting.
            let _ = progress_sender.send(shipped);
        });
        let why = loop {
            match progress_receiver.recv_timeout(STALLED_AFTER) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => break format!("{error:#}"),
                Err(RecvTimeoutError::Timeout) => {
                    break "the backup location is too slow".to_owned();
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        };
        tracing::warn!(
            why,
            "the log beside the backups may lack the last writes: keep this server's directory, for \
             `store restore --log`"
        );
    }
}
