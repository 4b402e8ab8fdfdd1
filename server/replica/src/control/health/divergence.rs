//! Handles the discovery that this server's data or log differs from the other servers'.
//!
//! The driver detects the difference, either by comparing hashes of the data or because the leader
//! contradicts a committed entry. This module then tells the load balancers and stops the server.
//! The exception is a cluster's only voter, which continues after a hash mismatch.

use std::time::Duration;

use raft::{NodeId, Time};

use crate::control::reporter::{Condition, Reporter};
use crate::control::shutdown::Shutdown;
use crate::control::{DataDirMetadata, LoadBalancers, NeedsRestart, elapsed};
use crate::requests::{Driver, IntegrityFailure, Now};

/// The maximum time that a leader with divergent data waits for a successor before shutting down.
const HAND_OVER_WITHIN: Duration = Duration::from_millis(500);

/// Tracks whether this server has been found to diverge from the others.
#[derive(Default, Debug)]
pub(crate) struct Divergence {
    mismatch: Option<Mismatch>,
}

#[derive(Debug)]
struct Mismatch {
    since: Time,
    why: String,
    /// Whether the requirement to refetch all data at the next start is recorded on disk.
    is_recorded: bool,
}

impl Divergence {
    /// Handles the finding that a majority of the servers has identical data, and that this
    /// server's data differs from theirs. The server stops serving requests, and its next start
    /// fetches all data from the other servers.
    pub(crate) fn handle_data_mismatch(
        &mut self,
        now: Now,
        failure: IntegrityFailure,
        driver: &mut Driver,
        reporter: &mut Reporter,
        devices: &mut (impl DataDirMetadata + LoadBalancers),
    ) {
        let IntegrityFailure { index, own, agreed } = failure;
        let why = format!(
            "the data of this server as of entry {index} are not those of the others (hash \
             {own:016x}, not {agreed:016x})"
        );
        if driver.node().membership().voters().all(|voter| voter == driver.node().id()) {
            // This server is the only voter, so there is no other copy to fetch.
            return tracing::error!(
                "{why}, but no other voting server is left to fetch the data from, so this \
                 server continues with its own"
            );
        }
        tracing::error!("{why}: this server serves no requests until it has fetched their data");
        let is_recorded = devices.request_refetch(&why);
        self.mismatch = Some(Mismatch { since: now.mono_us, why, is_recorded });
        reporter.set_condition(now, Condition::DataDiffer, driver, devices);
    }

    /// Handles a conflict between the leader's log and entries that are committed locally. Either
    /// side may be right, so this server stops without discarding anything.
    pub(crate) fn handle_log_conflict(
        &mut self,
        now: Now,
        leader: NodeId,
        driver: &mut Driver,
        reporter: &mut Reporter,
        shutdown: &mut Shutdown,
        devices: &mut impl LoadBalancers,
    ) {
        let why = format!(
            "committed entries in this server's log differ from those of the leader, \
                 server {leader}, so one of the two directories has been altered or replaced. \
                 This server serves no requests. Keep its directory: it may hold the only copy \
                 of acknowledged writes, which you can inspect with `store log` and `store \
                 keystore`. If the other servers are missing nothing, move the directory away \
                 and start the server again: it joins as a new server and fetches all data \
                 from them"
        );
        tracing::error!("{why}");
        let since = now.mono_us;
        let is_recorded = false;
        self.mismatch.get_or_insert(Mismatch { since, why: why.clone(), is_recorded });
        reporter.set_condition(now, Condition::DataDiffer, driver, devices);
        shutdown.refuse(why);
    }

    /// Shuts down this server if its data differs from the other servers'. A leader first waits
    /// briefly for a successor. The shutdown also waits until the data directory durably records
    /// that the next start must refetch all data. Without that record, the server would restart
    /// with the wrong data.
    pub(crate) fn shut_down_if_diverged(
        &mut self,
        now: Now,
        driver: &Driver,
        shutdown: &mut Shutdown,
        devices: &mut impl DataDirMetadata,
    ) {
        if let Some(differ) = &mut self.mismatch
            && (!driver.node().is_leader() || elapsed(now, differ.since) > HAND_OVER_WITHIN)
            && !shutdown.is_exiting()
        {
            differ.is_recorded = differ.is_recorded || devices.request_refetch(&differ.why);
            if differ.is_recorded {
                shutdown.end(NeedsRestart::data_mismatch(&differ.why).into());
            }
        }
    }
}
