//! Reports the load balancer's view of the cluster, both as structured data and as `stats` lines
//! for humans and memcached tools.
//!
//! ```text
//! STAT lb.<field> <value>
//! STAT server.<name>.<field> <value>
//! STAT event.<n> <milliseconds ago> <text>
//! ```
//!
//! Each field of [`Status`] becomes one line. Keys and values are single words, with spaces
//! replaced by `_`. An unknown value is `-`, and booleans are 1 and 0. A server name may contain
//! dots but a field name never does, so split a key at its last dot.
//!
//! `stats events` returns the most recent events, oldest first.

use std::time::Duration;

use base::os::time::unix_ms;
use base::telemetry::counts::Counts;
use cluster::control::{Report, Role};
use cluster::status::{self, ClusterEvent, Heard, Routing, State, Status, Vote};
use frontend::Counters;
use model::response::Statistics;
use serde::Serialize;
use serde_json::{Value, json};

use crate::balancer::Balancer;
use crate::cluster::events::{Event, Severity};
use crate::cluster::leader::{KnownLeader, known_leader};
use crate::cluster::registry::{Contact, Entry};

/// Returns the complete status as structured data. `counters` belongs to the client port.
pub fn status(balancer: &Balancer, counters: &Counters, routing: Routing, now: Duration) -> Status {
    let settings = balancer.settings();
    let registry = balancer.registry();
    let cluster = balancer.cluster();
    let members = cluster.map_or(&[][..], |cluster| registry.membership(cluster));
    let leading = cluster.and_then(|cluster| known_leader(registry, cluster));
    let leader = leading.as_ref().and_then(|leading| leading.entry);
    let relay = leading.as_ref().and_then(KnownLeader::relay);
    let mut entries: Vec<&Entry> = registry.iter().collect();
    entries.sort_by_key(|entry| entry.order);
    let heard = entries.into_iter().map(|entry| Heard {
        report: &entry.report,
        state: match entry.contact {
            Contact::Live if entry.is_fresh() => State::Fresh,
            Contact::Live => State::Live,
            Contact::Silent => State::Silent,
            Contact::Stopped => State::Stopped,
        },
        ago: now.saturating_sub(entry.last_heard),
    });
    let heard: Vec<_> = heard.collect();
    let reported = status::newest_settings(&heard);
    Status {
        settings: reported.shown,
        wanted_voters: reported.wanted_voters,
        switchover: reported.switchover,
        is_shard: reported.is_shard,
        is_vacant: reported.is_vacant,
        is_lost_shard: reported.is_lost_shard,
        stopped_rivals: cluster::rivals::decode(reported.stopped_rivals),
        shards: balancer.shard_statuses(),
        cluster,
        at_ms: unix_ms(),
        leader: leading.as_ref().map(KnownLeader::name),
        lb: Some(status::Balancer {
            name: settings.name.clone(),
            client: settings.client,
            peer: settings.peer,
            http: settings.http,
            pid: settings.pid,
            uptime_secs: now.as_secs(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            leader_seen: leader.is_some(),
            relay: relay.map(|relay| relay.name().to_owned()),
            connections: counters.current_connections(),
            open_to_all: counters.open_to_all(),
            request_times: counters.request_times().durations(),
            errors: counters.errors(),
            expect: settings.expect,
            config_version: balancer.view().version,
            settings_version: balancer.cluster_settings().0.version(),
            conflicts: balancer.conflicts(),
            overridden: counters.overridden(),
            closed: counters.closed_reason(),
            vitals: counters.vitals(),
            routing,
        }),
        load_balancers: balancer.lb_list().balancers.clone(),
        other_lb_ports: status::lb_ports(&heard, balancer.process_id()),
        servers: status::servers(&heard, members, leader.map(|leader| &leader.report)),
    }
}

/// Returns the fields that describe the load balancer itself.
fn own_fields(status: &Status) -> Value {
    let mut fields = json!(status.lb);
    fields["cluster"] = json!(status.cluster);
    fields["leader"] = json!(status.leader);
    fields["bootstrapped"] = json!(status.cluster.is_some());
    fields
}

/// Returns the reply to `stats connections`, which has the client connection and routing counters.
pub fn connections(counters: &Counters, routing: Routing) -> Statistics {
    let mut out = Statistics::default();
    for (name, value) in [
        ("curr_connections", counters.current_connections()),
        ("total_connections", counters.total_connections()),
        ("rejected_connections", counters.rejected_connections()),
        ("routed_reads", routing.routed_reads),
        ("routed_writes", routing.routed_writes),
        ("one_trip_reads", routing.one_trip_reads),
        ("retried", routing.repeats),
        ("waiting_sent", routing.waiting_sent as u64),
        ("waiting_parked", routing.waiting_parked as u64),
    ] {
        out.put(name, value);
    }
    out
}

/// Returns the reply to `stats cluster`.
pub fn stats(status: &Status) -> Statistics {
    let mut out = Statistics::default();
    put_fields(&mut out, "lb", &own_fields(status));
    for (name, server) in &status.servers {
        let of = format!("server.{name}");
        put_fields(&mut out, &of, server);
        let voter = match server.vote {
            Some(Vote::Voter) => Some(true),
            Some(Vote::Learner) => Some(false),
            Some(Vote::Removed) | None => None,
        };
        put_fields(&mut out, &of, &json!({ "voter": voter }));
    }
    out
}

/// Returns the sum of all servers' request counters since the last `stats reset`, and the report to
/// use for item statistics. Among the reports with the highest term, that is the leader's, or else
/// the one with the highest applied index.
pub fn total_counts(balancer: &Balancer) -> (Counts, Option<&Report>) {
    let mut counts = Counts::default();
    let reports = || balancer.registry().iter().map(|entry| &entry.report);
    for entry in balancer.registry().iter() {
        counts.add_all(&entry.report.counts.since(&entry.counts_at_reset));
    }
    let newest =
        |report: &&Report| (report.term, report.role == Role::Leader, report.applied_index);
    (counts, reports().max_by_key(newest))
}

/// Adds one `{of}.{field}` value for each field of `fields`.
fn put_fields(out: &mut Statistics, of: &str, fields: &impl Serialize) {
    // Serialization cannot fail, because the fields contain only names, numbers and strings.
    let Ok(Value::Object(fields)) = serde_json::to_value(fields) else { return };
    for (field, value) in fields {
        let value = match value {
            Value::Null => "-".to_owned(),
            Value::Bool(is) => u8::from(is).to_string(),
            Value::String(text) => text,
            other => other.to_string(),
        };
        // Some values are sentences, such as the reason why a backup failed.
        let value = value.replace(char::is_whitespace, "_");
        out.put(&format!("{of}.{field}"), value);
    }
}

/// Returns the most recent events as structured data, oldest first.
pub fn event_list(balancer: &Balancer, now: Duration) -> Vec<ClusterEvent> {
    balancer.events().iter().map(|event| to_cluster_event(event, now)).collect()
}

fn to_cluster_event(event: &Event, now: Duration) -> ClusterEvent {
    ClusterEvent {
        number: event.number,
        ago_ms: now.saturating_sub(event.at).as_millis() as u64,
        is_warning: event.severity == Severity::Warning,
        // A peer's reason may contain line breaks, but each event must stay on one line.
        text: event.text.replace(char::is_control, " "),
        is_failover: event.is_failover,
        is_about_shards: event.is_about_shards,
        steps: event.steps.iter().map(|step| to_cluster_event(step, now)).collect(),
    }
}

/// Returns the reply to `stats events`.
pub fn events(balancer: &Balancer, now: Duration) -> Statistics {
    let mut out = Statistics::default();
    for ClusterEvent { number, ago_ms, text: what, .. } in event_list(balancer, now) {
        out.put(&format!("event.{number}"), format_args!("{ago_ms} {what}"));
    }
    out
}
