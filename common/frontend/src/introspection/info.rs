//! The fields of `INFO` that are about the client's own node. They are added to a server's answer,
//! and replace what that says of itself.

use base::os::usage::processor_times;

use super::client::Details;
use super::counters::Counters;

/// A title, whether a server has more to tell, and the lines of this node.
type Section = (&'static str, bool, fn(&Counters) -> Vec<String>);

const SECTIONS: [Section; 6] = [
    ("Server", true, server),
    ("Clients", false, clients),
    ("Stats", true, stats),
    ("CPU", false, cpu),
    ("Commandstats", false, commands),
    ("Errorstats", false, errors),
];

pub(super) fn needs_server(names: &[&[u8]]) -> bool {
    let own = SECTIONS.iter().filter(|(_, needs_server, _)| !needs_server);
    let is_own = |name: &&[u8]| own.clone().any(|it| name.eq_ignore_ascii_case(it.0.as_bytes()));
    names.is_empty() || !names.iter().all(is_own)
}

/// The whole answer to `INFO` with these names of sections.
pub(super) fn complete(counters: &Counters, names: &[&[u8]], of_server: &str) -> String {
    let texts = of_server.trim_end_matches(['\r', '\n']).split_terminator("\r\n\r\n");
    let mut sections: Vec<Vec<String>> =
        texts.map(|text| text.split("\r\n").map(str::to_owned).collect()).collect();
    for (title, _, lines) in SECTIONS.iter().filter(|(title, ..)| is_wanted(title, names)) {
        let head = format!("# {title}");
        let place_of = |head: &str| sections.iter().position(|section| section[0] == head);
        let end = place_of("# Keyspace").unwrap_or(sections.len());
        let place = place_of(&head).unwrap_or_else(|| {
            sections.insert(end, vec![head]);
            end
        });
        let lines = lines(counters);
        let is_replaced =
            |old: &str| lines.iter().any(|new| new.split(':').next() == old.split(':').next());
        sections[place].retain(|old| !is_replaced(old));
        sections[place].extend(lines);
    }
    Vec::from_iter(sections.iter().map(|lines| lines.join("\r\n") + "\r\n")).join("\r\n")
}

fn is_wanted(title: &str, names: &[&[u8]]) -> bool {
    let is_named = |word: &str| names.iter().any(|name| name.eq_ignore_ascii_case(word.as_bytes()));
    [title, "all", "everything"].into_iter().any(is_named)
        || title != "Commandstats" && (names.is_empty() || is_named("default"))
}

fn server(counters: &Counters) -> Vec<String> {
    let uptime_s = counters.started.0.elapsed().as_secs();
    lines(&[
        ("process_id", std::process::id().into()),
        ("tcp_port", counters.tcp_port()),
        ("uptime_in_seconds", uptime_s),
        ("uptime_in_days", uptime_s / (24 * 60 * 60)),
    ])
}

/// The numbers are those of `CLIENT LIST`.
fn clients(counters: &Counters) -> Vec<String> {
    let clients = counters.connections.all();
    let count = |is: fn(&Details) -> bool| clients.iter().filter(|it| is(&it.details())).count();
    lines(&[
        ("connected_clients", clients.len() as u64),
        ("maxclients", counters.max_connections()),
        ("blocked_clients", count(|it| it.load.is_blocked) as u64),
        ("tracking_clients", count(|it| it.state.tracking.is_some()) as u64),
        ("pubsub_clients", count(|it| it.state.is_subscribed()) as u64),
    ])
}

/// The node's part of `CONFIG RESETSTAT`. What the metrics show counts on.
pub(super) fn reset(counters: &Counters) {
    counters.info_baseline.reset(totals(counters));
    counters.forgotten_calls.add(counters.commands.reset());
    counters.error_stats.reset();
}

fn stats(counters: &Counters) -> Vec<String> {
    let others = lines(&[
        ("instantaneous_ops_per_sec", counters.requests_per_second()),
        ("tracking_total_keys", counters.tracked_keys()),
        ("tracking_total_items", counters.tracked_items()),
        ("tracking_total_prefixes", counters.tracked_prefixes()),
        ("total_error_replies", counters.error_stats.all().values().sum()),
    ]);
    [lines(&counters.info_baseline.since(totals(counters))), others].concat()
}

fn totals(counters: &Counters) -> [(&'static str, u64); 6] {
    [
        ("total_connections_received", counters.total_connections()),
        ("total_commands_processed", counters.requests()),
        ("total_net_input_bytes", counters.bytes_read()),
        ("total_net_output_bytes", counters.bytes_written()),
        ("rejected_connections", counters.rejected_connections()),
        ("acl_access_denied_auth", counters.failed_logins()),
    ]
}

fn cpu(_: &Counters) -> Vec<String> {
    let (user, system) = processor_times();
    let times = [("sys", system), ("user", user)];
    times.map(|(name, time)| format!("used_cpu_{name}:{:.6}", time.as_secs_f64())).into()
}

fn commands(counters: &Counters) -> Vec<String> {
    let lines = counters.commands.all().into_iter().map(|calls| {
        let count = calls.count();
        let sum_us = calls.sum_us();
        let mean_us = sum_us as f64 / count.max(1) as f64;
        let name = calls.spec.name;
        format!("cmdstat_{name}:calls={count},usec={sum_us},usec_per_call={mean_us:.2}")
    });
    lines.collect()
}

fn errors(counters: &Counters) -> Vec<String> {
    let counts = counters.error_stats.all();
    counts.iter().map(|(code, count)| format!("errorstat_{code}:count={count}")).collect()
}

fn lines(fields: &[(&str, u64)]) -> Vec<String> {
    fields.iter().map(|(name, value)| format!("{name}:{value}")).collect()
}
