//! The `/metrics` endpoint. `docs/reference/monitoring.md` lists every metric, and
//! `tests/processes/monitoring.rs` checks that the list matches.
//!
//! A server exports its own metrics. A load balancer exports its own, and also those that the
//! servers have reported to it, mostly as `store_lb_server_*`. Each helper appends one group of
//! metrics to an [`Exposition`], a buffer in Prometheus's text format.

mod exposition;
mod findings;
mod shards;

use std::sync::{Arc, OnceLock};

use axum::extract::State;
use axum::http::header::{CONTENT_TYPE, HeaderName};
use base::os::time::unix_ms;
use base::telemetry::vitals::Vitals;
use cluster::control::{Backups, Queue, Report, Role, Trouble, WatchCounts, WrittenToDisk};
use cluster::status::{Balancer, NodeKind, Said, Server, Status, Vote};
use frontend::Counters;
use frontend::statistics::{STATISTICS, Statistic};
use model::transaction::{Backlog, QueueMeasurement};

use crate::node::Node;
use exposition::{Exposition, Type};

// Help texts for the disk metrics, which both servers and load balancers export.
const LOG_WRITTEN: &str = "Bytes of entries written to the log.";
const LOG_BYTES: &str = "Disk space used by the log.";
const CHECKPOINTS: &str = "Checkpoints written.";
const CHECKPOINT_AT: &str = "Unix time at which the last checkpoint completed.";
const CHECKPOINT_TOOK: &str = "Time taken to write the last checkpoint.";
const CHECKPOINT_BYTES: &str = "Size of the last checkpoint.";

/// The media type, including the version of the text format.
const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Handles `/metrics`. If the node itself does not reply, the client port's metrics are still
/// returned, and `store_ready` is 0.
pub(crate) async fn scrape(
    State(node): State<Arc<Node>>,
) -> ([(HeaderName, &'static str); 1], String) {
    let mut text = Exposition::default();
    port(&node.counters, &mut text);
    add_waiting_clients(&node.counters.vitals(), &mut text);
    ready(node.ready().await.is_ok(), &mut text);
    findings::add(&node, &mut text).await;
    match node.kind {
        NodeKind::Server => {
            if let Some(report) = node.report().await {
                info("server", &report.info.name, &report.version, report.uptime_secs, &mut text);
                findings::add_cluster_info(report.member.map(|(cluster, _)| cluster), &mut text);
                server(&report, &node.counters, &mut text);
                longest_queues(&report.longest, &mut text);
                add_own_watch_metrics(&report.driver.watches, &mut text);
                backups(report.backups.as_ref(), &mut text);
            }
        }
        NodeKind::LoadBalancer => {
            if let Some(status) = node.status().await {
                if let Some(lb) = &status.lb {
                    info("load-balancer", &lb.name, &lb.version, lb.uptime_secs, &mut text);
                    balancer(lb, &mut text);
                }
                findings::add_cluster_info(status.cluster, &mut text);
                servers(&status, &mut text);
                shards::add(&status.shards, &mut text);
                findings::add_latency_metrics(&status, &mut text);
                add_reported_queue_metrics(&status, &mut text);
                add_reported_watch_metrics(&status, &mut text);
                backups(status.backups().as_ref(), &mut text);
            }
        }
    }
    ([(CONTENT_TYPE, MEDIA_TYPE)], text.into_text())
}

fn info(kind: &str, name: &str, version: &str, uptime_secs: u64, text: &mut Exposition) {
    let labels = [("name", name), ("kind", kind), ("version", version)];
    text.family("store_info", Type::Gauge, "The node's name, kind and version.", [(labels, 1)]);
    // Compute the start time only once. It is the difference of two rounded numbers, and would
    // otherwise jitter by a second.
    static STARTED: OnceLock<u64> = OnceLock::new();
    let started = *STARTED.get_or_init(|| (unix_ms() / 1000).saturating_sub(uptime_secs));
    text.gauge("process_start_time_seconds", "Start of the process, as Unix time.", started);
}

fn ready(is_ready: bool, text: &mut Exposition) {
    text.gauge("store_ready", "Whether the node is ready, as at /ready.", u8::from(is_ready));
}

/// Adds the entries of `STATISTICS` that are exported as metrics and for which `value_of` returns a
/// value.
fn statistics(value_of: impl Fn(&Statistic) -> Option<u64>, text: &mut Exposition) {
    for statistic in STATISTICS {
        if let Some((name, help)) = statistic.metric
            && let Some(value) = value_of(statistic)
        {
            let kind = if statistic.is_total { Type::Counter } else { Type::Gauge };
            text.family(name, kind, help, [([], value)]);
        }
    }
}

/// Adds the metrics of the client port, which servers and load balancers both have.
fn port(counters: &Counters, text: &mut Exposition) {
    statistics(|it| it.of_port(counters), text);
    text.histogram(
        "store_request_duration_seconds",
        "Time from reading a request to replying.",
        counters.request_times(),
    );
}

fn server(report: &Report, counters: &Counters, text: &mut Exposition) {
    let driver = &report.driver;
    statistics(|it| it.server_value(report), text);
    let waiting = [
        ([("for", "commit")], driver.waiting_proposed),
        ([("for", "read")], driver.waiting_reads),
        ([("for", "leader")], driver.waiting_parked),
    ];
    let help = "Batches waiting for a commit, for read confirmation, or for a leader.";
    text.family("store_waiting_batches", Type::Gauge, help, waiting);
    let help = "How far the local clock is behind cluster time.";
    text.gauge("store_clock_behind_seconds", help, driver.clock_behind_ms as f64 / 1e3);
    add_own_disk_metrics(report.disk, counters, text);
    let (kind, is_in_trouble) = trouble(report.trouble);
    let trouble = [([("trouble", kind)], is_in_trouble)];
    text.family("store_trouble", Type::Gauge, "Whether the server has this problem.", trouble);
}

fn add_own_disk_metrics(disk: WrittenToDisk, counters: &Counters, text: &mut Exposition) {
    text.counter("store_log_written_bytes_total", LOG_WRITTEN, disk.log_written_bytes);
    text.histogram(
        "store_log_sync_duration_seconds",
        "Time to write and sync the log.",
        counters.sync_times(),
    );
    text.gauge("store_log_bytes", LOG_BYTES, disk.log_bytes);
    text.gauge("store_log_segments", "Segments of the log.", disk.log_segments);
    text.counter("store_checkpoints_total", CHECKPOINTS, disk.checkpoints);
    text.gauge("store_checkpoint_last_bytes", CHECKPOINT_BYTES, disk.checkpoint_bytes);
    let at = disk.checkpoint_at_ms;
    let took = disk.checkpoint_took_ms;
    text.gauge("store_checkpoint_last_timestamp_seconds", CHECKPOINT_AT, seconds(at));
    text.gauge("store_checkpoint_last_duration_seconds", CHECKPOINT_TOOK, seconds(took));
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

/// Adds the metrics of the scheduled backups, if there is a schedule.
fn backups(backups: Option<&Backups>, text: &mut Exposition) {
    let Some(backups) = backups else { return };
    let last = backups.last_ms.unwrap_or(0) as f64 / 1e3;
    for (name, help, value) in [
        (
            "store_backup_last_success_timestamp_seconds",
            "When the newest complete backup was taken, as Unix time.",
            last,
        ),
        ("store_backup_last_bytes", "Size of the last backup.", backups.last_bytes as f64),
        (
            "store_backup_interval_seconds",
            "The time between two scheduled backups.",
            backups.every_secs as f64,
        ),
    ] {
        text.gauge(name, help, value);
    }
    text.counter("store_backup_failures_total", "Backups that have failed.", backups.failures);
    if let Some(log_ms) = backups.log_ms {
        let help = "Unix time up to which the log archived with the backups is complete.";
        text.gauge("store_backup_log_timestamp_seconds", help, log_ms as f64 / 1e3);
    }
}

/// Returns the label and the value for a trouble metric: the trouble's name and 1, or `none` and 0.
fn trouble(trouble: Option<Trouble>) -> (&'static str, u8) {
    trouble.map_or(("none", 0), |trouble| (trouble.name(), 1))
}

fn balancer(lb: &Balancer, text: &mut Exposition) {
    let help = "Whether the load balancer is in direct contact with the leader.";
    text.gauge("store_lb_leader_seen", help, u8::from(lb.leader_seen));
    let routing = &lb.routing;
    for (name, help, value) in [
        ("store_lb_routed_reads_total", "Batches of reads sent to servers.", routing.routed_reads),
        (
            "store_lb_routed_writes_total",
            "Batches of writes sent to servers.",
            routing.routed_writes,
        ),
        (
            "store_lb_one_trip_reads_total",
            "Reads for which followers confirmed the leader to the load balancer.",
            routing.one_trip_reads,
        ),
        (
            "store_lb_repeats_total",
            "Batches sent again, because a server was lost.",
            routing.repeats,
        ),
    ] {
        text.counter(name, help, value);
    }
    let waiting = [
        ([("for", "answer")], routing.waiting_sent),
        ([("for", "leader")], routing.waiting_parked),
    ];
    let help = "Batches waiting for a server's reply or for a leader.";
    text.family("store_lb_waiting_batches", Type::Gauge, help, waiting);
}

/// Adds the metrics that the servers have reported to the load balancer, so that one scrape covers
/// the entire cluster.
fn servers(status: &Status, text: &mut Exposition) {
    type Of = fn(&Server) -> u64;
    let is_leader: Of = |server| u64::from(server.role == Some(Role::Leader));
    let of_server: [(&str, &str, Of); 4] = [
        ("store_lb_server_standby", "Whether the server is a standby.", |server| {
            u64::from(server.standby)
        }),
        ("store_lb_server_live", "Whether the server is in contact.", |server| {
            u64::from(server.state.is_live())
        }),
        ("store_lb_server_leader", "Whether the server leads.", is_leader),
        ("store_lb_server_voter", "Whether the server votes.", |server| {
            u64::from(server.vote == Some(Vote::Voter))
        }),
    ];
    for (name, help, value) in of_server {
        let values =
            status.servers.iter().map(|(name, server)| ([("server", &**name)], value(server)));
        text.family(name, Type::Gauge, help, values);
    }

    // How far each standby lags behind.
    let lags = status
        .servers
        .iter()
        .filter_map(|(name, it)| Some(([("server", &**name)], it.standby_lag?)));
    let seconds = lags.clone().map(|(labels, lag)| (labels, lag.ms as f64 / 1000.0));
    let help = "Age of the oldest entry that the standby lacks.";
    text.family("store_lb_standby_lag_seconds", Type::Gauge, help, seconds);
    let bytes = lags.map(|(labels, lag)| (labels, lag.bytes));
    text.family("store_lb_standby_lag_bytes", Type::Gauge, "Bytes that the standby lacks.", bytes);

    // The figures from each server's latest report.
    type FromReport = fn(&Said) -> u64;
    let of_report: [(&str, Type, &str, FromReport); 10] = [
        ("store_lb_server_term", Type::Gauge, "The server's Raft term.", |said| said.term),
        (
            "store_lb_server_lag_entries",
            Type::Gauge,
            "Entries by which the server's log is behind the leader's.",
            |said| said.lag.unwrap_or(0),
        ),
        ("store_lb_server_items", Type::Gauge, "Items held.", |said| said.keys),
        ("store_lb_server_items_bytes", Type::Gauge, "Memory that keys and values take.", |said| {
            said.memory_bytes
        }),
        (
            "store_lb_server_resident_memory_bytes",
            Type::Gauge,
            "Memory that the process takes.",
            |said| said.resident_bytes,
        ),
        ("store_lb_server_disk_bytes", Type::Gauge, "Disk space that the files take.", |said| {
            said.disk_bytes
        }),
        ("store_lb_server_connections", Type::Gauge, "Open connections of clients.", |said| {
            said.connections
        }),
        ("store_lb_server_reads_total", Type::Counter, "Keys read.", |said| said.reads),
        ("store_lb_server_read_hits_total", Type::Counter, "Keys read that were found.", |said| {
            said.hits
        }),
        ("store_lb_server_writes_total", Type::Counter, "Writes executed.", |said| said.writes),
    ];
    for (name, kind, help, value) in of_report {
        let values = reports(status).map(|(server, said)| ([("server", server)], value(said)));
        text.family(name, kind, help, values);
    }
    add_reported_disk_metrics(status, text);
    let troubles = reports(status).map(|(server, said)| {
        let (kind, is_in_trouble) = trouble(said.trouble);
        ([("server", server), ("trouble", kind)], is_in_trouble)
    });
    let help = "Whether the server has this problem.";
    text.family("store_lb_server_trouble", Type::Gauge, help, troubles);
}

/// Iterates over the servers that have ever reported, with their latest reports.
fn reports(status: &Status) -> impl Iterator<Item = (&str, &Said)> {
    status.servers.iter().filter_map(|(name, server)| Some((&**name, server.said.as_ref()?)))
}

/// Adds the log and checkpoint metrics that the servers have reported to the load balancer.
fn add_reported_disk_metrics(status: &Status, text: &mut Exposition) {
    type Of = fn(WrittenToDisk) -> f64;
    let of_disk: [(&str, Type, &str, Of); 7] = [
        ("log_written_bytes_total", Type::Counter, LOG_WRITTEN, |it| it.log_written_bytes as f64),
        ("log_syncs_total", Type::Counter, "Writes to the log, each with a sync.", |it| {
            it.log_syncs as f64
        }),
        ("log_bytes", Type::Gauge, LOG_BYTES, |it| it.log_bytes as f64),
        ("checkpoints_total", Type::Counter, CHECKPOINTS, |it| it.checkpoints as f64),
        ("checkpoint_last_bytes", Type::Gauge, CHECKPOINT_BYTES, |it| it.checkpoint_bytes as f64),
        ("checkpoint_last_timestamp_seconds", Type::Gauge, CHECKPOINT_AT, |it| {
            seconds(it.checkpoint_at_ms)
        }),
        ("checkpoint_last_duration_seconds", Type::Gauge, CHECKPOINT_TOOK, |it| {
            seconds(it.checkpoint_took_ms)
        }),
    ];
    for (name, kind, help, of) in of_disk {
        let values = reports(status).map(|(server, said)| ([("server", server)], of(said.disk)));
        text.family(&format!("store_lb_server_{name}"), kind, help, values);
    }
}

// Metrics of watches and their history.

/// The help texts for the watch metrics, in the order of [`WatchCounts::named`].
const WATCH_HELP: [&str; 5] = [
    "Watch polls waiting for an event.",
    "Size of the history.",
    "Size limit of the history; 0 if watches are disabled.",
    "The oldest revision that a watch can resume after.",
    "The revision of the newest event.",
];

/// Adds a server's own watch metrics.
fn add_own_watch_metrics(counts: &WatchCounts, text: &mut Exposition) {
    for ((name, value), help) in counts.named().into_iter().zip(WATCH_HELP) {
        text.gauge(&format!("store_{name}"), help, value);
    }
}

/// Adds the watch metrics that the servers have reported to the load balancer.
fn add_reported_watch_metrics(status: &Status, text: &mut Exposition) {
    for (at, (name, _)) in WatchCounts::default().named().into_iter().enumerate() {
        let values = reports(status)
            .map(|(server, said)| ([("server", server)], said.watches.named()[at].1));
        text.family(&format!("store_lb_server_{name}"), Type::Gauge, WATCH_HELP[at], values);
    }
}

// Metrics of queues, and of the clients that wait for elements or messages.

const WAITERS: &str = "Clients waiting in a blocking command.";
const SUBSCRIBERS: &str = "Clients that have subscribed to a channel or a pattern.";

/// Adds the numbers of blocked and subscribed clients of this node.
fn add_waiting_clients(vitals: &Vitals, text: &mut Exposition) {
    text.gauge("store_waiters", WAITERS, vitals.waiters);
    text.gauge("store_subscribers", SUBSCRIBERS, vitals.subscribers);
}

/// Adds the client and queue metrics that the servers have reported to the load balancer.
fn add_reported_queue_metrics(status: &Status, text: &mut Exposition) {
    let live = || reports(status).filter(|(name, _)| status.servers[*name].state.is_live());
    let waiters = live().map(|(name, said)| ([("server", name)], said.vitals.waiters));
    text.family("store_lb_server_waiters", Type::Gauge, WAITERS, waiters);
    let subscribers = live().map(|(name, said)| ([("server", name)], said.vitals.subscribers));
    text.family("store_lb_server_subscribers", Type::Gauge, SUBSCRIBERS, subscribers);
    // The servers' figures differ, because each has measured the queues only since its own start.
    // Use the same server for every scrape where possible, preferring the leader.
    let is_leader = |name: &str| status.leader.as_deref() == Some(name);
    let newest = live().max_by_key(|(name, said)| (is_leader(name), said.applied_index));
    longest_queues(newest.map_or(&[], |(_, said)| &said.longest), text);
}

/// Adds the metrics of the longest queues. They are labeled by rank, because labeling them by key
/// would create an unbounded number of series. Keys are used as labels only for the queues that an
/// operator has made public.
fn longest_queues(queues: &[Queue], text: &mut Exposition) {
    let of_types = queues.chunk_by(|one, next| one.type_name == next.type_name);
    let ranked = of_types.flat_map(|queues| queues.iter().zip(1..=QueueMeasurement::RANKS));
    let ranked: Vec<_> = ranked.map(|(it, rank)| (it, rank.to_string())).collect();
    let by_rank =
        ranked.iter().map(|(it, rank)| ([("type", &*it.type_name), ("rank", rank)], it.length));
    let help = "Lengths of the longest lists, streams and sorted sets.";
    text.family("store_longest_length", Type::Gauge, help, by_rank);

    let with_db: Vec<_> = queues.iter().map(|it| (it, it.db.to_string())).collect();
    for (name, help, of) in PUBLIC_QUEUE_METRICS {
        let by_key = with_db.iter().filter_map(|(it, db)| {
            Some(([("type", &*it.type_name), ("db", db), ("key", it.key.as_deref()?)], of(it)?))
        });
        text.family(name, Type::Gauge, help, by_key);
    }
}

type QueueMetric = fn(&Queue) -> Option<u64>;

/// The name, help text and value of each metric of a queue that an operator has made public.
const PUBLIC_QUEUE_METRICS: [(&str, &str, QueueMetric); 6] = [
    ("store_queue_length", "Length of a public queue.", |it| Some(it.length)),
    ("store_queue_waiting", "Elements waiting for a consumer.", |it| {
        Some(it.backlog.as_ref()?.waiting)
    }),
    ("store_queue_undrained_seconds", "How long elements have waited with none consumed.", |it| {
        Some(it.backlog.as_ref()?.undrained_secs)
    }),
    ("store_queue_groups", "Consumer groups of a stream.", |it| Some(stream_backlog(it)?.groups)),
    ("store_queue_pending", "Entries unacknowledged by a stream's slowest group.", |it| {
        Some(stream_backlog(it)?.pending)
    }),
    ("store_queue_lag", "Entries unread by a stream's slowest group.", |it| {
        stream_backlog(it).map(|backlog| backlog.waiting.saturating_sub(backlog.pending))
    }),
];

fn stream_backlog(queue: &Queue) -> Option<&Backlog> {
    queue.backlog.as_ref().filter(|_| queue.type_name == "stream")
}
