//! What a server counts and remembers for its reports.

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
    /// The latest counters of each load balancer.
    pub lb_ports: Vec<LbPort>,
    /// If this server leads: the lag of each standby that has answered.
    pub standbys: Vec<(ServerId, StandbyLag)>,
    /// The voters that this server has had no link to for some seconds.
    pub unlinked: Vec<ServerId>,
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
    pub(crate) baseline: Baseline,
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
    /// The items with which it has started.
    pub(crate) loaded_items: u64,
    /// The writes that it has applied since, also as a follower.
    pub(crate) changes: u64,
    pub(crate) evicted_scripts: u64,
    /// The expired fields whose removal it has proposed.
    pub(crate) pruned_fields: u64,
    /// Set by `MEMORY PURGE`, which may run on another thread.
    pub(crate) wants_purge: Arc<AtomicBool>,
    pub(crate) defragmenting: Stopwatch,
    pub(crate) checkpointing: Stopwatch,
    pub(crate) over_limit: Stopwatch,
}

/// Measures for how long a condition holds, from tick to tick.
#[derive(Default)]
pub(crate) struct Stopwatch {
    ticked_ms: u64,
    /// `None` while the condition does not hold.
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
    /// That of a server which starts with this keystore.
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

// What a server remembers of the last moments, for its reports. The cluster's health is judged from
// one status, which has no past.

/// The commit index is noted as often as this. A healthy follower applies an entry much sooner.
const NOTE_EVERY_US: Time = 5_000_000;

#[derive(Default)]
pub(crate) struct Recent {
    /// The time of the last tick.
    now_us: Time,
    /// The commit index at the last note, with its time, and at the note before.
    noted: (Index, Time),
    earlier_commit: Index,
    /// The commit index after which entries of this leader wait, and since when.
    stalled: Option<(Index, Time)>,
    refusal: Option<Rejection>,
}

/// The last write that was refused for want of memory.
#[derive(Clone, Copy)]
struct Rejection {
    at_us: Time,
    items_bytes: u64,
    limit_bytes: Option<u64>,
}

impl Recent {
    pub(crate) fn tick(&mut self, now_us: Time, commit: Index, keystore: &Keystore) {
        self.now_us = now_us;
        if now_us >= self.noted.1 + NOTE_EVERY_US {
            self.earlier_commit = std::mem::replace(&mut self.noted, (commit, now_us)).0;
        }
        self.refusal.take_if(|then| {
            keystore.memory_bytes() < then.items_bytes
                || keystore.limits().memory_bytes != then.limit_bytes
        });
    }

    /// Notes the commit index, if this server leads and has entries after it.
    pub(crate) fn waits_after(&mut self, commit: Option<Index>) {
        if self.stalled.map(|(then, _)| then) != commit {
            self.stalled = commit.map(|commit| (commit, self.now_us));
        }
    }

    /// For how many seconds entries have waited, and none was committed.
    pub(crate) fn commit_stalled_secs(&self) -> u64 {
        self.stalled.map_or(0, |(_, since_us)| self.now_us.saturating_sub(since_us) / 1_000_000)
    }

    /// Notes that a write was refused for want of memory.
    pub(crate) fn refused(&mut self, at_us: Time, keystore: &Keystore) {
        let (items_bytes, limit_bytes) = (keystore.memory_bytes(), keystore.limits().memory_bytes);
        self.refusal = Some(Rejection { at_us, items_bytes, limit_bytes });
    }

    /// The commit index of at least five seconds ago.
    pub(crate) fn earlier_commit(&self) -> Index {
        self.earlier_commit
    }

    /// Seconds since a write was refused for want of memory, unless room was made since.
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
        let (mut recent, keystore) = (Recent::default(), Keystore::new(Default::default()));
        for second in 1..=60 {
            recent.tick(second * 1_000_000, second, &keystore);
            let age = second - recent.earlier_commit();
            assert!((5..10).contains(&age) || second < 5, "{age} at {second}");
        }
    }

    #[test]
    fn neither_an_idle_nor_a_busy_leader_is_stalled() {
        let mut recent = Recent::default();
        for (commit, secs) in
            [(None, 0), (None, 0), (Some(1), 0), (Some(2), 0), (Some(2), 9), (None, 0)]
        {
            recent.now_us += 9_000_000;
            recent.waits_after(commit);
            assert_eq!(recent.commit_stalled_secs(), secs);
        }
    }

    #[test]
    fn a_refusal_is_forgotten_once_the_limit_changes() {
        let limits =
            |bytes| KeystoreLimits { memory_bytes: Some(bytes), ..KeystoreLimits::default() };
        let (mut recent, mut keystore) = (Recent::default(), Keystore::new(limits(10)));
        recent.refused(1_000_000, &keystore);
        recent.tick(4_000_000, 0, &keystore);
        assert_eq!(recent.refused_ago_secs(), Some(3));
        keystore.set_limits(limits(20));
        recent.tick(5_000_000, 0, &keystore);
        assert_eq!(recent.refused_ago_secs(), None);
    }
}
