//! What a server counts and remembers for its reports.

mod recent;

use std::sync::Arc;

use base::telemetry::counts::{Counted, Counts};
use cluster::control::{Backups, LbList, MemberInfo};
use cluster::ids::ClusterId;
use frontend::Counters;
use model::commands::draft::{Baseline, Saves};
use model::request::hot_keys::Sampler;
use model::settings::SettingsReport;
use state::keystore::{Evicted, Keystore, Reclaimed};

use super::Now;
use super::cluster::leadership::{RoleLog, Succession};
use recent::Recent;

/// What is fixed while the process runs.
#[derive(Clone, Debug)]
pub struct ProcessInfo {
    /// This server's name and addresses.
    pub info: MemberInfo,
    /// The cluster that this server belongs to.
    pub cluster: ClusterId,
    /// Process id.
    pub pid: u32,
    /// Counters of the port for clients.
    pub counters: Arc<Counters>,
    /// Start of the process, in unix milliseconds.
    pub started_ms: u64,
    /// Determines the ids of this server's sessions for forwarded writes. It is random and differs
    /// in each life of the server.
    pub session_seed: u64,
    /// The newest version that this program speaks.
    pub newest: u32,
}

/// What the control loop knows, and the driver only adds to reports.
#[derive(Default, Debug)]
pub struct Published {
    /// What this server knows of scheduled backups. `None`: it has no schedule.
    pub backups: Option<Backups>,
    /// The list of load balancers, if one is kept.
    pub lb_list: Option<LbList>,
    /// The settings in force.
    pub settings: SettingsReport,
    /// Whether this server was slow within the last seconds.
    pub was_slow: bool,
}

/// What this server tells about itself: in reports, in `stats` and in its log.
#[derive(Default)]
pub(crate) struct Telemetry {
    pub(crate) counts: Counts,
    /// The counts at the last `stats reset`.
    pub(super) counts_at_reset: Counts,
    /// The same for `CONFIG RESETSTAT`.
    pub(crate) baseline: Baseline<5>,
    /// The seconds since the last use of the item that was evicted last.
    pub(crate) evicted_idle_s: u64,
    /// The blocking pops that no node has acknowledged in time.
    pub(crate) pops_in_doubt: u64,
    pub(crate) published: Published,
    pub(crate) roles: RoleLog,
    pub(crate) succession: Succession,
    pub(crate) recent: Recent,
    pub(crate) saves: Saves,
    /// The most memory that the items had at any tick.
    pub(crate) peak_memory_bytes: u64,
    pub(crate) hot_keys: Sampler,
    /// Entries that were computed from another state than they met.
    pub(crate) outdated: u64,
    /// Transactions that were answered with the reply of an earlier entry.
    pub(crate) repeated: u64,
    /// The latest time by which reads have missed without an entry.
    pub(crate) hidden_ms: u64,
}

impl Telemetry {
    /// Counts writes that were refused for lack of memory.
    pub(crate) fn count_out_of_memory(&mut self, now: Now, writes: u64, keystore: &Keystore) {
        self.counts.add(Counted::StoreNoMemory, writes);
        self.recent.refused(now.mono_us, keystore);
    }

    /// Counts what an entry has evicted.
    pub(crate) fn count_evicted(&mut self, evicted: Evicted) {
        if evicted.items > 0 {
            self.counts.add(Counted::Evictions, evicted.items);
            self.counts.add(Counted::EvictedUnfetched, evicted.unread);
            self.counts.add(Counted::EvictedNonzero, evicted.mortal);
            self.evicted_idle_s = evicted.idle_s;
        }
    }

    /// Counts the dead items whose memory was freed.
    pub(crate) fn count_reclaimed(&mut self, Reclaimed { items, unread }: Reclaimed) {
        self.counts.add(Counted::Reclaimed, items);
        self.counts.add(Counted::ExpiredUnfetched, unread);
    }
}
