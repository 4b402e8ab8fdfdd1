//! Builds a server's report to the load balancers, and its reply to `stats`.

use std::fmt::Display;
use std::net::SocketAddr;

use cluster::control::{DriverCounts, Queue, Report, Trouble, WatchCounts};
use cluster::discovery::ServerList;
use cluster::ids::ServerId;
use cluster::status::{CURRENT, json_statistics};
use frontend::Responder;
use frontend::statistics::STATISTICS;
use frontend::stats::{Stats, resets};
use model::collections::types::{CollectionType, Hash};
use model::commands::{HOLDS, abandoned_holds};
use model::item::CHANNELS_DB;
use model::response::{Response, Statistics};
use raft::Membership;
use state::keystore::AppliedTotals;

use super::LocalState;
use super::cluster::{dismissed, moves_of};
use super::telemetry::Telemetry;

/// The lengths of the queues in which requests wait.
#[derive(Clone, Copy)]
pub(crate) struct Backlog {
    pub(crate) proposed: usize,
    pub(crate) reads: usize,
    pub(crate) parked: usize,
    pub(crate) watches: usize,
}

/// Builds the report for the load balancers.
pub(crate) fn make_report(local: &LocalState, backlog: Backlog, uptime_secs: u64) -> Report {
    let process = &local.process;
    let Telemetry { counts, published, succession, .. } = &local.telemetry;
    let status = local.node.status();
    let counters = &process.counters;
    let limits = local.keystore.limits();
    let totals = local.keystore.applied_totals();
    Report {
        info: process.info.clone(),
        member: Some((process.cluster, ServerId(status.id.0))),
        role: local.roster().own_role(),
        term: status.term,
        leader: status.leader.map(|id| ServerId(id.0)),
        last_index: status.last_index,
        commit_index: status.commit,
        applied_index: local.keystore.applied(),
        durable_index: Some(status.durable),
        members: local.roster().committed(),
        list_version: local.node.committed_membership().map_or(0, list_version),
        keys: totals.items,
        memory_bytes: totals.memory_bytes,
        limit_bytes: limits.memory_bytes.unwrap_or(0),
        evicts: local.keystore.can_always_evict(),
        evicted_idle_s: local.telemetry.evicted_idle_s,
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
        disk: counters.disk_write_stats(),
        pid: process.pid,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        may_found: false,
        heard_of: None,
        unheard: Vec::new(),
        trouble: local.trouble(),
        was_slow: published.was_slow,
        backups: published.backups.clone(),
        gone_leader: local.node.exited_leader().map(|(id, term)| (ServerId(id.0), term)),
        elected: succession.elected(&local.node),
        handed_over: succession.handed_over(),
        dismissed: local.node.committed_membership().map_or_else(Vec::new, dismissed),
        incarnations: Vec::new(),
        vitals: counters.vitals(),
        longest: Queue::public(local.keystore.longest_queues(), local.keystore.settings()),
        driver: DriverCounts {
            refused_messages: status.rejected,
            integrity_failures: local.integrity.failures,
            integrity_disagreements: local.integrity.disagreements,
            waiting_proposed: backlog.proposed,
            waiting_reads: backlog.reads,
            waiting_parked: backlog.parked,
            clock_behind_ms: local.clock.behind_ms(),
            clock_ahead_ms: local.clock.ahead_ms(),
            time_ms: Some(local.clock.cluster_ms()).filter(|time_ms| *time_ms > 0),
            refused_ago_secs: local.telemetry.recent.refused_ago_secs(),
            disk_limit_bytes: local.obstacles.own_disk_limit,
            earlier_commit_index: Some(local.telemetry.recent.earlier_commit()),
            commit_stalled_secs: local.telemetry.recent.commit_stalled_secs(),
            data_disagree: local.integrity.is_disputed(),
            pops_in_doubt: local.telemetry.pops_in_doubt,
            memory_only: local.telemetry.saves.is_memory_only(),
            lacks_join: published.lacks_join,
            foreign_redis_files: local.telemetry.saves.dump_matches(|it| it.has_foreign_files),
            no_way_back: local.telemetry.saves.dump_matches(|it| it.is_unloadable_by_old_redis),
            unfinished_moves: local.keystore.get_in(CHANNELS_DB, &HOLDS).map_or(0, |holds| {
                abandoned_holds(
                    &Hash::of(holds.collection()),
                    local.clock.cluster_ms().cast_signed(),
                )
            }),
            watches: watch_counts(local, backlog),
        },
        settings: published.settings.clone(),
        closed: counters.closed_reason(),
        newest_format: process.newest,
        unlinked: published.unlinked.clone(),
        sentinels: Vec::new(),
        lb_list: published.lb_list.clone(),
        lb_ports: published.lb_ports.clone(),
        standbys: published.standbys.clone(),
        slot_move: local.telemetry.slot_move.clone(),
    }
}

fn watch_counts(local: &LocalState, backlog: Backlog) -> WatchCounts {
    let history = local.keystore.history();
    WatchCounts {
        watch_polls: backlog.watches as u64,
        history_bytes: history.bytes(),
        history_limit_bytes: history.limit_bytes(),
        history_oldest_revision: history.oldest().revision,
        history_newest_revision: history.newest().revision,
    }
}

/// Answers `stats`, `stats raft`, `stats json` and memcached's other forms. The counts of items
/// include uncommitted entries only if the reply `awaits_commit`.
pub(crate) fn answer_stats(
    local: &mut LocalState,
    (backlog, awaits_commit): (Backlog, bool),
    what: &[u8],
    to: &mut Responder<'_>,
) {
    if resets(what) {
        local.telemetry.counts_at_reset = local.telemetry.counts;
    }
    let process = &local.process;
    let Telemetry { counts, counts_at_reset, evicted_idle_s, .. } = &local.telemetry;
    let time_ms = local.keystore.now_stamp().unix_ms();
    let uptime_s = local.clock.wall_ms().saturating_sub(process.started_ms) / 1000;
    if what == b"raft" {
        let mut values = Statistics::default();
        put_raft_stats(local, backlog, &mut values);
        return to.send(Response::Statistics(&values));
    }
    if what == b"json" || what == CURRENT.as_bytes() {
        let report = json_statistics("report", &make_report(local, backlog, uptime_s));
        return to.send(Response::Statistics(&report));
    }
    let AppliedTotals { mut items, mut memory_bytes, .. } = local.keystore.applied_totals();
    if awaits_commit {
        (items, memory_bytes) = (local.keystore.len(), local.keystore.memory_bytes());
    }
    let stats = Stats {
        pid: process.pid,
        uptime_s,
        time_s: time_ms / 1000,
        connections: &process.counters,
        port: process.info.client.port(),
        counts: counts.since(counts_at_reset),
        items,
        items_bytes: memory_bytes,
        limit_bytes: local.keystore.limits().memory_bytes.unwrap_or(0),
        evicts: local.keystore.limits().policy.evicts(),
        evicted_idle_s: *evicted_idle_s,
    };
    let own = |out: &mut Statistics| {
        let counters = &process.counters;
        out.put("store_version", env!("CARGO_PKG_VERSION"));
        out.put("client_buffer_bytes", counters.buffer_bytes());
        out.put("clients_cut_off", counters.cut_off_connections());
        for (name, value) in watch_counts(local, backlog).named() {
            out.put(name, value);
        }
        put_raft_stats(local, backlog, out);
    };
    stats.answer(what, own, to);
}

fn put_raft_stats(local: &LocalState, backlog: Backlog, out: &mut Statistics) {
    let status = local.node.status();
    let mut put = |name, value: &dyn Display| out.put(name, value);
    put("name", &local.process.info.name);
    put("cluster", &local.process.cluster);
    put("raft_id", &status.id.0);
    put("raft_role", &format!("{:?}", local.roster().own_role()).to_lowercase());
    put("election_timeout_ms", &(local.node.election_timeouts().1 / 1000));
    put("raft_voters", &local.node.membership().voters().count());
    put("raft_members", &local.node.membership().members.len());
    put("format_version", &local.version());
    put("trouble", &local.trouble().map_or("-", Trouble::name));
    put("integrity_agreed_index", &local.integrity.agreed_index);
    let report = make_report(local, backlog, 0);
    for (name, value) in STATISTICS.iter().filter_map(|it| it.stats.zip(it.server_value(&report))) {
        put(name, &value);
    }
}

// Server discovery for clients: `get-servers` and `config get cluster`.

/// The base of the server list's version. In an earlier release, a load balancer started the
/// version at the Unix time of its start. Clients that are still running would ignore any lower
/// version, so the base is higher than those times. Up to the maximum of a signed 32-bit number, it
/// leaves room for 7,000 servers to join and leave.
const FIRST_VERSION: u64 = 2_000_000_000;

/// The amount that each step in a member's lifecycle adds to the version. Each change of a member's
/// address (a *move*) adds 1. When a member is removed, its moves no longer count. For the version
/// to increase anyway, this amount must exceed the number of times that a member can move.
const STEP: u64 = 10_000;

/// Returns the version of the voter list, which increases with each change to that list.
///
/// The version is derived from the membership alone, so all servers agree on it. The index of the
/// membership entry cannot be used, because checkpoints do not store it.
///
/// Instead, the version counts *steps*. A learner counts as 0 steps, a voter as 1, and a removed ID
/// as 2. Members normally pass through these states in order. The exception is a voter that becomes
/// a standby, which loses one step. That change also uses up an ID, which counts as removed and
/// adds two. The total number of steps therefore only grows. Between two steps, the version grows
/// with the number of address changes.
fn list_version(membership: &Membership) -> u64 {
    let removed = (membership.next_id - 1).saturating_sub(membership.members.len() as u64);
    let steps = membership.voters().count() as u64 + 2 * removed;
    let moves: u64 = membership.members.values().map(|member| moves_of(&member.info)).sum();
    FIRST_VERSION.saturating_add(steps.saturating_mul(STEP)).saturating_add(moves)
}

/// Answers `config get cluster` or `get-servers`. The latter lists the leader first, and lists no
/// servers if there is no leader. A shard lists its load balancers, which reach all keys.
pub(crate) fn answer_discovery(local: &LocalState, elasticache: bool, to: &mut Responder<'_>) {
    if let Some(list) = ServerList::of_shard(local.keystore.settings()) {
        return to.send(if elasticache {
            list.response()
        } else {
            Response::Servers(&list.servers)
        });
    }
    if elasticache {
        let version = local.node.committed_membership().map_or(0, list_version);
        let voters = ServerList::from_members(version, &local.roster().committed());
        return to.send(voters.response());
    }
    let mut servers: Vec<SocketAddr> = Vec::new();
    if let Some(leader) = local.node.leader() {
        let mut members = local.roster().effective();
        members.sort_by_key(|member| (member.id.0 != leader.0, member.info.standby));
        servers.extend(members.iter().map(|member| member.info.client));
    }
    to.send(Response::Servers(&servers));
}
