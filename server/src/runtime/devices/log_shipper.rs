//! Continues the log beside the scheduled backups: when the leader says so, and at a stop.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::os::sync::locked;
use cluster::ids::ClusterId;
use raft::Index;
use replica::control::Input;
use replica::requests::Driver;
use storage::log_file::LogReader;
use tools::backup::repository::Repository;

use crate::runtime::{Resources, unix_ms};

/// A server that stops gives up on a place that takes no excerpt for this long.
const STALLED_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct LogShipper {
    cluster: ClusterId,
    log: LogReader,
    /// Held while a thread ships. All uploads to a bucket go through the same local file.
    busy: Arc<Mutex<()>>,
}

impl LogShipper {
    pub(super) fn new(cluster: ClusterId, log: LogReader) -> Self {
        LogShipper { cluster, log, busy: Arc::default() }
    }

    /// Adds the entries up to `commit`. [`Input::Shipped`] follows.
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
            if let Err(error) = &continued {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "the log beside the backups cannot be continued for now"
                );
            }
            inbox.push(Input::Shipped(continued.ok()));
        });
    }

    /// Adds all that a stopped replica knows to be committed, and waits for that. Every server does,
    /// because none knows whether a leader will follow.
    pub(crate) fn ship_rest(&self, resources: &Resources, driver: &Driver) {
        let Some(plan) = resources.backups.clone().filter(|plan| plan.keep_log) else { return };
        let LogShipper { cluster, log, busy } = self.clone();
        let dir = resources.config.dir.clone();
        let end = (driver.node().status().commit, driver.keystore().stamp().unix_ms());
        let (tell, told) = channel();
        tokio::task::spawn_blocking(move || {
            let _busy = locked(&busy);
            let progress = || drop(tell.send(Ok(())));
            let shipped = Repository::open(&plan.to)
                .and_then(|repository| repository.ship_rest(&dir, cluster, &log, end, progress));
            // The server may have given up.
            let _ = tell.send(shipped);
        });
        let why = loop {
            match told.recv_timeout(STALLED_AFTER) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => break format!("{error:#}"),
                Err(RecvTimeoutError::Timeout) => break "the place is too slow".to_owned(),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        };
        tracing::warn!(
            why,
            "the log beside the backups may lack the last writes: keep this server's folder, for \
             `store restore --log`"
        );
    }
}
