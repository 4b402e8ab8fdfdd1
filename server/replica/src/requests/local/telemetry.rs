//! The counters and other state that a server keeps for its reports.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use base::telemetry::counts::{Counted, Counts};
use cluster::control::{Backups, LbList, LbPort, MemberInfo, StandbyLag};
use cluster::ids::{ClusterId, ServerId};
use frontend::Counters;
use model::commands::draft::{Baseline, Saves};
use model::request::hot_keys::Sampler;
use model::settings::SettingsReport;
use raft::{Index, Time};
use state::keystore::{Evicted, Keystore, Reclaimed};

use super::Now;
use super::cluster::{RoleLog, Succession};

/// Information that stays fixed while the process runs.
#[derive(Clone, Debug)]
pub struct ProcessInfo {
    /// This server's name and addresses.
    pub info: MemberInfo,
    /// The cluster that this server belongs to.
    pub cluster: ClusterId,
    /// The operating system's process ID.
    pub pid: u32,
    /// The counters of the client port.
    pub counters: Arc<Counters>,
    /// When the process started, in Unix milliseconds.
    pub started_ms: u64,
    /// A random seed for the IDs of this server's sessions for forwarded writes. It differs for
    /// each run of the server.
    pub session_seed: u64,
    /// The newest protocol version that this program supports.
    pub newest: u32,
}

/// State that the control loop maintains and the driver only copies into reports.
#[derive(Default, Debug)]
pub struct Published {
    /// The state of scheduled backups, or `None` if this server has no schedule.
    pub backups: Option<Backups>,
    /// The list of load balancers, if one is kept.
    pub lb_list: Option<LbList>,
    /// The latest counters of each load balancer.
    pub lb_ports: Vec<LbPort>,
    /// On a leader, the lag of each standby that has responded.
    pub standbys: Vec<(ServerId, StandbyLag)>,
    /// The voters that this server has had no link to for some seconds.
    pub unlinked: Vec<ServerId>,
    /// The effective cluster settings.
    pub settings: SettingsReport,
    /// Whether this server was slow within the last few seconds.
    pub was_slow: bool,
    /// Whether this server's host runs without `--join`.
    pub lacks_join: bool,
}

/// The data that this server exposes about itself in reports, in `stats` and in its log output.
#[derive(Default)]
pub(crate) struct Telemetry {
    pub(crate) counts: Counts,
    /// The counts at the last `stats reset`.
    pub(super) counts_at_reset: Counts,
    /// The statistics at the last `CONFIG RESETSTAT`.
    pub(crate) baseline: Baseline,
    /// How long the most recently evicted item had been idle, in seconds.
    pub(crate) evicted_idle_s: u64,
    /// The number of blocking pops whose delivery to a client was not acknowledged in time.
    pub(crate) pops_in_doubt: u64,
    /// The progress of the slots that this leader is giving to another shard.
    pub(crate) slot_move: Option<cluster::shards::MoveProgress>,
    pub(crate) published: Published,
    pub(crate) roles: RoleLog,
    pub(crate) succession: Succession,
    pub(crate) recent: RecentHistory,
    pub(crate) saves: Saves,
    /// The highest memory usage of the items at any tick.
    pub(crate) peak_memory_bytes: u64,
    pub(crate) hot_keys: Sampler,
    /// The number of transactions that were answered with the reply of an earlier entry.
    pub(crate) repeated: u64,
    /// The latest time up to which expired items were hidden from reads without a log entry.
    pub(crate) hidden_ms: u64,
    /// The number of items that the server loaded at startup.
    pub(crate) loaded_items: u64,
    pub(crate) evicted_scripts: u64,
    /// The number of expired fields whose removal this server has proposed.
    pub(crate) pruned_fields: u64,
    /// Set by `MEMORY PURGE`, which may run on another thread.
    pub(crate) wants_purge: Arc<AtomicBool>,
    pub(crate) defragmenting: Stopwatch,
    pub(crate) checkpointing: Stopwatch,
    pub(crate) over_limit: Stopwatch,
}

/// Measures how long a condition holds, by sampling it at each tick.
#[derive(Default)]
pub(crate) struct Stopwatch {
    ticked_ms: u64,
    /// How long the condition has held continuously, or `None` while it does not hold.
    pub(crate) current_ms: Option<u64>,
    pub(crate) total_ms: u64,
}

impl Stopwatch {
    pub(crate) fn tick(&mut self, now: Now, holds: bool) {
        let now_ms = now.mono_us / 1000;
        let passed_ms = self.current_ms.map_or(0, |_| now_ms.saturating_sub(self.ticked_ms));
        self.ticked_ms = now_ms;
        self.total_ms += passed_ms;
        self.current_ms = holds.then_some(self.current_ms.unwrap_or(0) + passed_ms);
    }
}

impl Telemetry {
    /// Creates the telemetry for a server that starts with `keystore`.
    pub(crate) fn new(keystore: &Keystore) -> Self {
        Telemetry { loaded_items: keystore.len(), ..Telemetry::default() }
    }

    /// Counts writes that were refused for lack of memory.
    pub(crate) fn count_out_of_memory(&mut self, now: Now, writes: u64, keystore: &Keystore) {
        self.counts.add(Counted::StoreNoMemory, writes);
        self.recent.refused(now.mono_us, keystore);
    }

    /// Counts what an entry has evicted.
    pub(crate) fn count_evicted(&mut self, evicted: Evicted) {
        self.evicted_scripts += evicted.scripts;
        if evicted.items > 0 {
            self.counts.add(Counted::Evictions, evicted.items);
            self.counts.add(Counted::EvictedUnfetched, evicted.unread);
            self.counts.add(Counted::EvictedNonzero, evicted.with_ttl);
            self.evicted_idle_s = evicted.idle_s;
        }
    }

    /// Counts the dead items whose memory was freed.
    pub(crate) fn count_reclaimed(&mut self, Reclaimed { items, unread }: Reclaimed) {
        self.counts.add(Counted::Reclaimed, items);
        self.counts.add(Counted::ExpiredUnfetched, unread);
    }
}

// A short history for the server's reports. The cluster's health is judged from a single status, so
// the reports themselves must describe the recent past.

/// How often the commit index is sampled. A healthy follower applies an entry in much less time.
const SAMPLE_EVERY_US: Time = 5_000_000;

/// Recent commit progress and out-of-memory refusals, for the server's reports.
#[derive(Default)]
pub(crate) struct RecentHistory {
    /// The time of the last tick.
    now_us: Time,
    /// The commit index at the last sample, and the time of that sample.
    last_sample: (Index, Time),
    earlier_commit: Index,
    /// Set while this leader has uncommitted entries. Holds the commit index, and the time since
    /// which it has not advanced.
    stalled: Option<(Index, Time)>,
    refusal: Option<MemoryRefusal>,
}

/// The last write that was refused for lack of memory.
#[derive(Clone, Copy)]
struct MemoryRefusal {
    at_us: Time,
    items_bytes: u64,
    limit_bytes: Option<u64>,
}

impl RecentHistory {
    pub(crate) fn tick(&mut self, now_us: Time, commit: Index, keystore: &Keystore) {
        self.now_us = now_us;
        if now_us >= self.last_sample.1 + SAMPLE_EVERY_US {
            self.earlier_commit = std::mem::replace(&mut self.last_sample, (commit, now_us)).0;
        }

        // Forget the refusal once memory has been freed or the limit has changed.
        self.refusal.take_if(|then| {
            keystore.memory_bytes() < then.items_bytes
                || keystore.limits().memory_bytes != then.limit_bytes
        });
    }

    /// Tracks commit stalls. `commit` is the commit index if this server is the leader and has
    /// entries beyond it, and `None` otherwise.
    pub(crate) fn track_commit_stall(&mut self, commit: Option<Index>) {
        if self.stalled.map(|(then, _)| then) != commit {
            self.stalled = commit.map(|commit| (commit, self.now_us));
        }
    }

    /// Returns how many seconds entries have been waiting without any being committed.
    pub(crate) fn commit_stalled_secs(&self) -> u64 {
        self.stalled.map_or(0, |(_, since_us)| self.now_us.saturating_sub(since_us) / 1_000_000)
    }

    /// Records that a write was refused for lack of memory.
    pub(crate) fn refused(&mut self, at_us: Time, keystore: &Keystore) {
        let items_bytes = keystore.memory_bytes();
        let limit_bytes = keystore.limits().memory_bytes;
        self.refusal = Some(MemoryRefusal { at_us, items_bytes, limit_bytes });
    }

    /// Returns the commit index from at least five seconds ago.
    pub(crate) fn earlier_commit(&self) -> Index {
        self.earlier_commit
    }

    /// Returns the seconds since a write was refused for lack of memory, unless memory was freed or
    /// the limit changed since then.
    pub(crate) fn refused_ago_secs(&self) -> Option<u64> {
        self.refusal.map(|refusal| self.now_us.saturating_sub(refusal.at_us) / 1_000_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use state::keystore::KeystoreLimits;

    #[test]
    fn the_earlier_commit_index_is_five_to_ten_seconds_old() {
        let mut recent = RecentHistory::default();
        let keystore = Keystore::new(Default::default());
        for second in 1..=60 {
            recent.tick(second * 1_000_000, second, &keystore);
            let age = second - recent.earlier_commit();
            assert!((5..10).contains(&age) || second < 5, "{age} at {second}");
        }
    }

    #[test]
    fn neither_an_idle_nor_a_busy_leader_is_stalled() {
        let mut recent = RecentHistory::default();
        for (commit, secs) in
            [(None, 0), (None, 0), (Some(1), 0), (Some(2), 0), (Some(2), 9), (None, 0)]
        {
            recent.now_us += 9_000_000;
            recent.track_commit_stall(commit);
            assert_eq!(recent.commit_stalled_secs(), secs);
        }
    }

    #[test]
    fn a_refusal_is_forgotten_once_the_limit_changes() {
        let limits =
            |bytes| KeystoreLimits { memory_bytes: Some(bytes), ..KeystoreLimits::default() };
        let mut recent = RecentHistory::default();
        let mut keystore = Keystore::new(limits(10));
        recent.refused(1_000_000, &keystore);
        recent.tick(4_000_000, 0, &keystore);
        assert_eq!(recent.refused_ago_secs(), Some(3));
        keystore.set_limits(limits(20));
        recent.tick(5_000_000, 0, &keystore);
        assert_eq!(recent.refused_ago_secs(), None);
    }
}
