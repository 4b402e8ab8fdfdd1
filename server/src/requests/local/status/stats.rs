//! `stats`, as a server answers it.

use std::fmt::Display;
use std::sync::Arc;

use common::cluster::control::{
    Backups, DriverCounts, MemberInfo, Queue, Report, Trouble, WatchCounts,
};
use common::cluster::ids::{ClusterId, ServerId};
use common::cluster::status::{CURRENT, json_statistics};
use common::port::stats::{Stats, resets};
use common::port::{Counters, Responder};
use common::telemetry::counts::{Counted, Counts};
use model::response::{Response, Statistics};
use model::settings::{EvictionPolicy, SettingsReport};
use state::keystore::{Evicted, Reclaimed};

use super::recent::Recent;
use crate::requests::Driver;
use crate::requests::local::cluster::leadership::{RoleLog, Succession};
use crate::requests::local::cluster::members::dismissed;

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
    /// The settings in force.
    pub settings: SettingsReport,
    /// Whether this server was slow within the last seconds.
    pub was_slow: bool,
}

/// What this server tells about itself: in reports, in `stats` and in its log.
pub(crate) struct Telemetry {
    pub(crate) process: ProcessInfo,
    pub(crate) counts: Counts,
    /// The counts at the last `stats reset`.
    counts_at_reset: Counts,
    /// The seconds since the last use of the item that was evicted last.
    pub(crate) evicted_idle_s: u64,
    published: Published,
    pub(crate) roles: RoleLog,
    pub(crate) succession: Succession,
    pub(crate) recent: Recent,
}

impl Telemetry {
    pub(crate) fn new(process: ProcessInfo) -> Self {
        let (counts, counts_at_reset, roles, succession) = Default::default();
        let (published, evicted_idle_s) = Default::default();
        Telemetry {
            process,
            counts,
            counts_at_reset,
            evicted_idle_s,
            published,
            roles,
            succession,
            recent: Recent::default(),
        }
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

impl Driver {
    /// What is fixed while the process runs.
    pub fn process(&self) -> &ProcessInfo {
        &self.telemetry.process
    }

    /// The control loop's part of the reports.
    pub fn published(&self) -> &Published {
        &self.telemetry.published
    }

    /// The same, for the control loop to change.
    pub fn published_mut(&mut self) -> &mut Published {
        &mut self.telemetry.published
    }

    /// The report to the load balancers.
    pub fn report(&self, uptime_secs: u64) -> Report {
        let Telemetry { process, counts, published, succession, .. } = &self.telemetry;
        let (status, counters) = (self.node.status(), &process.counters);
        let limits = self.keystore.limits();
        Report {
            info: process.info.clone(),
            member: Some((process.cluster, ServerId(status.id.0))),
            role: self.roster().own_role(),
            term: status.term,
            leader: status.leader.map(|id| ServerId(id.0)),
            last_index: status.last_index,
            commit_index: status.commit,
            applied_index: self.keystore.applied(),
            durable_index: Some(status.durable),
            members: self.roster().committed(),
            list_version: self.list_version(),
            keys: self.keystore.len(),
            memory_bytes: self.keystore.memory_bytes(),
            limit_bytes: limits.memory_bytes.unwrap_or(0),
            evicts: limits.policy == EvictionPolicy::Lru,
            evicted_idle_s: self.telemetry.evicted_idle_s,
            uptime_secs,
            counts: *counts,
            connections: counters.current_connections(),
            open_to_all: counters.open_to_all(),
            request_us: counters.request_us(),
            request_times: counters.request_times().durations(),
            errors: counters.errors(),
            sync_us: counters.sync_us(),
            resident_bytes: counters.resident_bytes(),
            disk_bytes: counters.disk_bytes(),
            disk: counters.written_to_disk(),
            pid: process.pid,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            may_found: false,
            heard_of: None,
            unheard: Vec::new(),
            trouble: self.trouble(),
            was_slow: published.was_slow,
            backups: published.backups.clone(),
            gone_leader: self.node.gone_leader().map(|(id, term)| (ServerId(id.0), term)),
            elected: succession.elected(&self.node),
            handed_over: succession.handed_over(),
            dismissed: self.node.committed_membership().map_or_else(Vec::new, dismissed),
            incarnations: Vec::new(),
            vitals: counters.vitals(),
            longest: Queue::public(self.keystore.longest(), self.keystore.settings()),
            driver: DriverCounts {
                refused_messages: status.rejected,
                integrity_failures: self.integrity.failures(),
                integrity_disagreements: self.integrity.disagreements(),
                waiting_proposed: self.proposals.len(),
                waiting_reads: self.reads.len(),
                waiting_parked: self.forwarding.parked.len(),
                clock_behind_ms: self.clock.behind_ms(),
                clock_ahead_ms: self.clock.ahead_ms(),
                time_ms: Some(
                    self.clock.wall_ms() + self.clock.behind_ms() - self.clock.ahead_ms(),
                )
                .filter(|time_ms| *time_ms > 0),
                refused_ago_secs: self.telemetry.recent.refused_ago_secs(),
                earlier_commit_index: Some(self.telemetry.recent.earlier_commit()),
                commit_stalled_secs: self.telemetry.recent.commit_stalled_secs(),
                data_disagree: self.integrity.is_disputed(),
                watches: self.watch_counts(),
            },
            settings: published.settings.clone(),
            closed: counters.closed_because(),
            newest_format: process.newest,
            sentinels: Vec::new(),
        }
    }

    fn watch_counts(&self) -> WatchCounts {
        let history = self.keystore.history();
        WatchCounts {
            watch_polls: self.watches.len() as u64,
            history_bytes: history.bytes(),
            history_limit_bytes: history.limit_bytes(),
            history_oldest_revision: history.oldest().revision,
            history_newest_revision: history.newest().revision,
        }
    }

    /// Answers `stats`, `stats raft`, `stats json` and memcached's other forms.
    pub(crate) fn answer_stats(&mut self, what: &[u8], to: &mut Responder<'_>) {
        if resets(what) {
            self.telemetry.counts_at_reset = self.telemetry.counts;
        }
        let Telemetry { process, counts, counts_at_reset, evicted_idle_s, .. } = &self.telemetry;
        let time_ms = self.keystore.present().unix_ms();
        let uptime_s = self.clock.wall_ms().saturating_sub(process.started_ms) / 1000;
        if what == b"raft" {
            let mut values = Statistics::default();
            self.put_raft_stats(&mut values);
            return to.send(Response::Statistics(&values));
        }
        if what == b"json" || what == CURRENT.as_bytes() {
            let report = json_statistics("report", &self.report(uptime_s));
            return to.send(Response::Statistics(&report));
        }
        let stats = Stats {
            pid: process.pid,
            uptime_s,
            time_s: time_ms / 1000,
            connections: &process.counters,
            port: process.info.client.port(),
            counts: counts.since(counts_at_reset),
            items: self.keystore.len(),
            items_bytes: self.keystore.memory_bytes(),
            limit_bytes: self.keystore.limits().memory_bytes.unwrap_or(0),
            evicts: self.keystore.limits().policy.evicts(),
            evicted_idle_s: *evicted_idle_s,
        };
        let own = |out: &mut Statistics| {
            let counters = &process.counters;
            out.put("store_version", env!("CARGO_PKG_VERSION"));
            out.put("client_buffer_bytes", counters.buffer_bytes());
            out.put("clients_cut_off", counters.cut_off_connections());
            for (name, value) in self.watch_counts().named() {
                out.put(name, value);
            }
            self.put_raft_stats(out);
        };
        stats.answer(what, own, to);
    }

    fn put_raft_stats(&self, out: &mut Statistics) {
        let status = self.node.status();
        let mut put = |name, value: &dyn Display| out.put(name, value);
        put("name", &self.telemetry.process.info.name);
        put("cluster", &self.telemetry.process.cluster);
        put("raft_id", &status.id.0);
        put(
            "raft_role",
            &format_args!("{:?}", self.roster().own_role()).to_string().to_lowercase(),
        );
        put("raft_term", &status.term);
        put("raft_leader", &status.leader.map_or(0, |id| id.0));
        put("election_timeout_ms", &(self.node.election_timeouts().1 / 1000));
        put("raft_last_index", &status.last_index);
        put("raft_commit", &status.commit);
        put("raft_applied", &self.keystore.applied());
        put("raft_voters", &self.node.membership().voters().count());
        put("raft_members", &self.node.membership().members.len());
        put("format_version", &self.version());
        put("trouble", &self.trouble().map_or("-", Trouble::name));
        put("clock_behind_ms", &self.clock.behind_ms());
        put("clock_ahead_ms", &self.clock.ahead_ms());
        put("raft_messages_refused", &status.rejected);
        put("integrity_agreed_index", &self.integrity.agreed_index());
        put("integrity_failures", &self.integrity.failures());
        put("integrity_disagreements", &self.integrity.disagreements());
        put("waiting_proposed", &self.proposals.len());
        put("waiting_reads", &self.reads.len());
        put("waiting_parked", &self.forwarding.parked.len());
    }
}
