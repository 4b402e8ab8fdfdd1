//! The table of a node's statistics. Each row gives the source of a statistic and its names in
//! Redis's `INFO`, in memcached's `stats`, and at `/metrics`. Adding a statistic takes only a new
//! row. A new metric also needs a line in `docs/reference/monitoring.md`.
//!
//! Text values, histograms and labeled values are not in the table. Each appears in only one
//! output, and is defined in the code for that output. Request counts need no `stats` name here,
//! because they already have memcached's names (see [`Counted`]).

use base::os::sync::locked;
use base::telemetry::counts::{Counted, Counts};
use cluster::control::{Report, Role};

use super::client::Details;
use super::counters::Counters;
use Source::{Port, Requests, Server};

/// One row of [`STATISTICS`].
#[derive(Clone, Copy, Debug)]
pub struct Statistic {
    source: Source,
    /// Whether the value is a running total. `CONFIG RESETSTAT` restarts the totals of a port or of
    /// requests at 0 in `INFO`, and `stats reset` does so in `stats`. Neither affects the other
    /// outputs.
    pub is_total: bool,
    /// The section and the name in `INFO`. If a port's row and a server's row have the same name,
    /// the port's value wins.
    pub info: Option<(&'static str, &'static str)>,
    /// The name in memcached's `stats`.
    pub stats: Option<&'static str>,
    /// The name and the help text at `/metrics`.
    pub metric: Option<(&'static str, &'static str)>,
}

#[derive(Clone, Copy, Debug)]
enum Source {
    /// The port of the node that is asked. `stats` shows such a value only under a name that
    /// memcached has.
    Port(fn(&Counters) -> u64),
    /// The requests that a server has executed. `INFO` shows these totals in its section Stats.
    Requests(fn(&Counts) -> u64),
    /// A server's report. `INFO` does not show these values.
    Server(fn(&Report) -> u64),
}

/// All statistics, in the order in which they are shown.
pub const STATISTICS: &[Statistic] = &[
    gauge(Port(|_| std::process::id().into())).info("Server", "process_id"),
    gauge(Port(Counters::tcp_port)).info("Server", "tcp_port"),
    gauge(Port(uptime_s)).info("Server", "uptime_in_seconds"),
    gauge(Port(|it| uptime_s(it) / (24 * 60 * 60))).info("Server", "uptime_in_days"),
    gauge(Port(|it| is_threaded(it).into())).info("Server", "io_threads_active"),
    gauge(Port(Counters::resident_bytes))
        .metric("process_resident_memory_bytes", "Memory that the process takes."),
    gauge(Port(Counters::current_connections))
        .stats("curr_connections")
        .metric("store_connections", "Open connections of clients."),
    gauge(Port(|it| clients(it, |_| true))).info("Clients", "connected_clients"),
    gauge(Port(Counters::max_connections))
        .info("Clients", "maxclients")
        .stats("max_connections")
        .metric("store_connections_max", "Most open connections."),
    gauge(Port(|it| clients(it, |it| it.load.is_blocked))).info("Clients", "blocked_clients"),
    gauge(Port(|it| clients(it, |it| it.state.tracking.is_some())))
        .info("Clients", "tracking_clients"),
    gauge(Port(|it| clients(it, |it| it.state.is_subscribed()))).info("Clients", "pubsub_clients"),
    gauge(Port(|it| clients(it, |it| it.state.watched > 0))).info("Clients", "watching_clients"),
    gauge(Port(|it| of_clients(it, |it| it.state.watched).sum()))
        .info("Clients", "total_watched_keys"),
    gauge(Port(|it| locked(&it.awaited_keys).clients_with_timeout()))
        .info("Clients", "clients_in_timeout_table"),
    gauge(Port(|it| locked(&it.awaited_keys).keys())).info("Clients", "total_blocking_keys"),
    gauge(Port(|it| locked(&it.awaited_keys).needed_keys()))
        .info("Clients", "total_blocking_keys_on_nokey"),
    gauge(Port(|it| of_clients(it, |it| it.load.input_bytes).max().unwrap_or(0)))
        .info("Clients", "client_recent_max_input_buffer"),
    gauge(Port(|it| of_clients(it, |it| it.load.output_bytes).max().unwrap_or(0)))
        .info("Clients", "client_recent_max_output_buffer"),
    // There is no cluster bus.
    gauge(Port(|_| 0)).info("Clients", "cluster_connections"),
    gauge(Port(Counters::buffer_bytes)).info("Memory", "mem_clients_normal"),
    total(Port(Counters::total_connections))
        .info("Stats", "total_connections_received")
        .stats("total_connections")
        .metric("store_connections_accepted_total", "Connections served."),
    total(Port(Counters::requests)).info("Stats", "total_commands_processed"),
    total(Port(|it| it.acl_log.total("auth"))).info("Stats", "acl_access_denied_auth"),
    total(Port(|it| it.acl_log.total("command"))).info("Stats", "acl_access_denied_cmd"),
    total(Port(|it| it.acl_log.total("key"))).info("Stats", "acl_access_denied_key"),
    total(Port(|it| it.acl_log.total("channel"))).info("Stats", "acl_access_denied_channel"),
    total(Port(Counters::bytes_read))
        .info("Stats", "total_net_input_bytes")
        .stats("bytes_read")
        .metric("store_received_bytes_total", "Bytes read from clients."),
    total(Port(Counters::bytes_written))
        .info("Stats", "total_net_output_bytes")
        .stats("bytes_written")
        .metric("store_sent_bytes_total", "Bytes written to clients."),
    total(Port(Counters::rejected_connections))
        .info("Stats", "rejected_connections")
        .stats("rejected_connections")
        .metric(
            "store_connections_rejected_total",
            "Connections turned away, because too many were open.",
        ),
    total(Port(Counters::errors))
        .metric("store_errors_total", "Requests answered with SERVER_ERROR."),
    total(Port(Counters::logins)).stats("auth_cmds").metric("store_logins_total", "Logins tried."),
    total(Port(Counters::failed_logins))
        .stats("auth_errors")
        .metric("store_logins_failed_total", "Logins with a wrong name or password."),
    gauge(Port(Counters::requests_per_second)).info("Stats", "instantaneous_ops_per_sec"),
    gauge(Port(Counters::tracked_keys)).info("Stats", "tracking_total_keys"),
    gauge(Port(Counters::tracked_items)).info("Stats", "tracking_total_items"),
    gauge(Port(Counters::tracked_prefixes)).info("Stats", "tracking_total_prefixes"),
    gauge(Port(|it| it.error_stats.all().values().sum())).info("Stats", "total_error_replies"),
    total(Port(Counters::socket_reads)).info("Stats", "total_reads_processed"),
    total(Port(Counters::socket_writes)).info("Stats", "total_writes_processed"),
    total(Port(|it| if is_threaded(it) { it.socket_reads() } else { 0 }))
        .info("Stats", "io_threaded_reads_processed"),
    total(Port(|it| if is_threaded(it) { it.socket_writes() } else { 0 }))
        .info("Stats", "io_threaded_writes_processed"),
    total(Port(Counters::evicted_connections)).info("Stats", "evicted_clients"),
    total(Port(|it| it.cut_off_connections().saturating_sub(it.evicted_connections())))
        .info("Stats", "client_output_buffer_limit_disconnections"),
    total(Port(Counters::query_limit_disconnections))
        .info("Stats", "client_query_buffer_limit_disconnections"),
    total(Port(Counters::rdb_files)).info("Stats", "sync_full"),
    total(Port(Counters::rdb_bytes)).info("Stats", "total_net_repl_output_bytes"),
    gauge(Port(restores)).info("Stats", "dump_payload_sanitizations"),
    total(Requests(|it| it.of(Counted::CmdGet))).metric("store_reads_total", "Keys read."),
    total(Requests(Counts::writes)).metric("store_writes_total", "Writes executed."),
    total(Requests(|it| it.of(Counted::CmdGet) + it.writes()))
        .info("Stats", "total_commands_processed"),
    total(Requests(|it| it.of(Counted::Evictions))).info("Stats", "evicted_keys"),
    total(Requests(|it| it.of(Counted::GetHits)))
        .info("Stats", "keyspace_hits")
        .metric("store_read_hits_total", "Keys read that were found."),
    total(Requests(|it| it.of(Counted::GetMisses))).info("Stats", "keyspace_misses"),
    gauge(Server(|it| (it.role == Role::Leader).into()))
        .metric("store_raft_leader", "Whether this server leads."),
    gauge(Server(|it| is_voter(it).into()))
        .metric("store_raft_voter", "Whether this server votes."),
    gauge(Server(|it| it.term)).stats("raft_term").metric("store_raft_term", "The Raft term."),
    gauge(Server(|it| it.leader.map_or(0, |id| id.0))).stats("raft_leader"),
    gauge(Server(|it| it.last_index))
        .stats("raft_last_index")
        .metric("store_raft_last_index", "The last entry of the log."),
    gauge(Server(|it| it.commit_index))
        .stats("raft_commit")
        .metric("store_raft_commit_index", "The last committed entry."),
    gauge(Server(|it| it.applied_index))
        .stats("raft_applied")
        .metric("store_raft_applied_index", "The last applied entry."),
    gauge(Server(|it| it.keys)).metric("store_items", "Items held."),
    gauge(Server(|it| it.memory_bytes))
        .metric("store_items_bytes", "Memory that keys and values take."),
    gauge(Server(|it| it.disk_bytes)).metric("store_disk_bytes", "Disk space that the files take."),
    gauge(Server(|it| it.driver.clock_behind_ms)).stats("clock_behind_ms"),
    gauge(Server(|it| it.driver.clock_ahead_ms)).stats("clock_ahead_ms"),
    total(Server(|it| it.driver.refused_messages))
        .stats("raft_messages_refused")
        .metric("store_raft_messages_refused_total", "Malformed messages of other servers."),
    total(Server(|it| it.driver.integrity_failures)).stats("integrity_failures").metric(
        "store_integrity_failures_total",
        "Checks in which the data differed from those of a majority.",
    ),
    total(Server(|it| it.driver.integrity_disagreements)).stats("integrity_disagreements").metric(
        "store_integrity_disagreements_total",
        "Checks in which no majority had the same data.",
    ),
    gauge(Server(|it| it.driver.waiting_proposed as u64)).stats("waiting_proposed"),
    gauge(Server(|it| it.driver.waiting_reads as u64)).stats("waiting_reads"),
    gauge(Server(|it| it.driver.waiting_parked as u64)).stats("waiting_parked"),
];

const fn gauge(source: Source) -> Statistic {
    Statistic { source, is_total: false, info: None, stats: None, metric: None }
}

const fn total(source: Source) -> Statistic {
    Statistic { is_total: true, ..gauge(source) }
}

impl Statistic {
    const fn info(self, section: &'static str, name: &'static str) -> Self {
        Statistic { info: Some((section, name)), ..self }
    }

    const fn stats(self, name: &'static str) -> Self {
        Statistic { stats: Some(name), ..self }
    }

    const fn metric(self, name: &'static str, help: &'static str) -> Self {
        Statistic { metric: Some((name, help)), ..self }
    }

    /// Returns the value of this statistic if its source is a port.
    pub fn of_port(&self, counters: &Counters) -> Option<u64> {
        if let Port(read) = self.source { Some(read(counters)) } else { None }
    }

    /// Returns the value of this statistic if it counts requests.
    pub fn request_value(&self, counts: &Counts) -> Option<u64> {
        if let Requests(read) = self.source { Some(read(counts)) } else { None }
    }

    /// Returns the value of this statistic if its source is a server or its requests.
    pub fn server_value(&self, report: &Report) -> Option<u64> {
        if let Server(read) = self.source {
            Some(read(report))
        } else {
            self.request_value(&report.counts)
        }
    }
}

/// Returns the names and values of the port statistics for which `name_of` returns a name.
pub(super) fn named_port_values(
    counters: &Counters,
    name_of: impl Fn(&Statistic) -> Option<&'static str>,
) -> Vec<(&'static str, u64)> {
    STATISTICS.iter().filter_map(|it| Some((name_of(it)?, it.of_port(counters)?))).collect()
}

fn uptime_s(counters: &Counters) -> u64 {
    counters.started.0.elapsed().as_secs()
}

/// Counts the clients of `CLIENT LIST` that match.
fn clients(counters: &Counters, matches: fn(&Details) -> bool) -> u64 {
    counters.connections.all().iter().filter(|client| matches(&client.details())).count() as u64
}

/// Reads one number from each client of `CLIENT LIST`.
fn of_clients(counters: &Counters, read: fn(&Details) -> usize) -> impl Iterator<Item = u64> {
    counters.connections.all().into_iter().map(move |client| read(&client.details()) as u64)
}

fn is_threaded(counters: &Counters) -> bool {
    counters.threads() > 1
}

/// Returns the number of `RESTORE` calls. Each validates its entire payload, so each counts as a
/// sanitization.
fn restores(counters: &Counters) -> u64 {
    counters.commands.all().iter().find(|it| it.spec.name == "restore").map_or(0, |it| it.count())
}

fn is_voter(report: &Report) -> bool {
    report.member.is_some() && !matches!(report.role, Role::Learner | Role::Fresh)
}
