//! `INFO`: the fields that clients and exporters read, where this store has a true value for them.
//! A server tells of the data and of itself. The client's node then puts in what concerns its own
//! process and clients. Numbers that `stats` or the metrics have, too, come from the table in
//! `common/frontend/src/introspection/statistics.rs`.

use std::fmt::{Display, Write};

use bytes::Bytes;

use super::channels::count_topics;
use super::functions::Catalog;
use crate::commands::arguments::is;
use crate::commands::draft::{Answer, Draft, Facts, Reply};
use crate::commands::errors::NO_PERMISSION;
use crate::commands::spec::{ANY_KEY, FORMAT_3, NO_KEY, Spec, Verb};
use crate::operation::{SCRIPTS_DB, TopicKind};

pub(crate) const COMMANDS: &[Spec] =
    &[Spec::read("info", -1, NO_KEY, info).with(ANY_KEY | FORMAT_3).by(Verb::Info)];

/// The version of Redis whose behaviour the commands follow. Clients choose their commands by it.
pub const REDIS_VERSION: &str = "7.4.0";

/// Collecting and printing the fields takes about as long as copying this many bytes.
const WORK_BYTES: usize = 32 * 1024;

type Section = fn(&mut Draft<'_>, &Facts) -> String;

const SECTIONS: [(&str, Section); 9] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("Modules", |_, _| String::new()),
    ("Cluster", |draft, _| lines(&[("cluster_enabled", &u8::from(draft.is_cluster_enabled()))])),
    ("Keyspace", keyspace),
];

fn info(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    draft.charge(WORK_BYTES);
    let is_named = |name| words[1..].iter().any(|word| is(word, name));
    let wants_all = words.len() == 1 || ["default", "all", "everything"].into_iter().any(is_named);
    let facts = draft.facts();
    let wanted = SECTIONS.iter().filter(|(name, _)| wants_all || is_named(name));
    let texts = wanted.map(|(name, section)| format!("# {name}\r\n{}", section(draft, &facts)));
    Ok(Reply::Text(texts.collect::<Vec<_>>().join("\r\n").into()))
}

fn server(draft: &mut Draft<'_>, facts: &Facts) -> String {
    lines(&[
        ("redis_version", &REDIS_VERSION),
        ("store_version", &env!("CARGO_PKG_VERSION")),
        ("store_cluster", &facts.cluster.escape_debug()),
        ("store_server", &facts.server_name.escape_debug()),
        ("redis_mode", &if draft.is_cluster_enabled() { "cluster" } else { "standalone" }),
        ("os", &format_args!("{} {}", std::env::consts::OS, std::env::consts::ARCH)),
        ("arch_bits", &usize::BITS),
        ("process_id", &facts.pid),
        ("tcp_port", &facts.port),
        ("server_time_usec", &draft.now_ms().saturating_mul(1000)),
        ("uptime_in_seconds", &facts.uptime_s),
        ("uptime_in_days", &(facts.uptime_s / (24 * 60 * 60))),
    ])
}

fn clients(_: &mut Draft<'_>, facts: &Facts) -> String {
    lines(&[("connected_clients", &facts.connections), ("blocked_clients", &facts.waiters)])
}

fn memory(draft: &mut Draft<'_>, facts: &Facts) -> String {
    let scripts = draft.size(SCRIPTS_DB);
    let [libraries, functions] = Catalog::open(draft).map_or([0; 2], |all| all.counts());
    let ratio = match facts.memory_bytes {
        0 => 0.0,
        used => facts.resident_bytes as f64 / used as f64,
    };
    lines(&[
        ("used_memory", &facts.memory_bytes),
        ("used_memory_human", &for_people(facts.memory_bytes)),
        ("used_memory_rss", &facts.resident_bytes),
        ("used_memory_rss_human", &for_people(facts.resident_bytes)),
        ("used_memory_peak", &facts.peak_memory_bytes),
        ("used_memory_peak_human", &for_people(facts.peak_memory_bytes)),
        ("total_system_memory", &facts.usable_bytes),
        ("total_system_memory_human", &for_people(facts.usable_bytes)),
        ("used_memory_scripts", &scripts.bytes),
        ("number_of_cached_scripts", &scripts.items),
        ("number_of_functions", &functions),
        ("number_of_libraries", &libraries),
        ("maxmemory", &facts.memory_limit_bytes),
        ("maxmemory_human", &for_people(facts.memory_limit_bytes)),
        ("maxmemory_policy", &facts.policy.redis_name()),
        ("mem_fragmentation_ratio", &format_args!("{ratio:.2}")),
    ])
}

/// The log is what Redis calls an append-only file. A checkpoint rewrites it.
fn persistence(_: &mut Draft<'_>, facts: &Facts) -> String {
    let status = |is_failing| if is_failing { "err" } else { "ok" };
    lines(&[
        ("loading", &0),
        ("async_loading", &0),
        ("rdb_bgsave_in_progress", &u8::from(facts.saves.is_pending())),
        ("rdb_last_save_time", &facts.saved_at_s),
        (
            "rdb_last_bgsave_status",
            &status(facts.is_checkpoint_failing || facts.saves.dump_error().is_some()),
        ),
        ("aof_enabled", &1),
        ("aof_rewrite_in_progress", &u8::from(facts.is_checkpointing || facts.saves.is_pending())),
        ("aof_last_bgrewrite_status", &status(facts.is_checkpoint_failing)),
        ("aof_last_write_status", &status(facts.is_log_failing)),
        ("aof_current_size", &facts.log_bytes),
    ])
}

fn stats(draft: &mut Draft<'_>, facts: &Facts) -> String {
    // A count fails only past the limit of work, which then ends the whole transaction.
    let [channels, patterns, shards] =
        TopicKind::ALL.map(|kind| count_topics(draft, kind).unwrap_or(0));
    let topics = lines(&[
        ("pubsub_channels", &channels),
        ("pubsub_patterns", &patterns),
        ("pubsubshard_channels", &shards),
    ]);
    let totals = facts.baseline.since(facts.totals.clone());
    String::from_iter(totals.iter().map(|(name, total)| lines(&[(name, total)]))) + &topics
}

/// The server's part of `CONFIG RESETSTAT`.
pub(super) fn reset_stats(draft: &mut Draft<'_>, _: &[Bytes]) -> Answer {
    if draft.scope().is_read_only {
        return Err(NO_PERMISSION);
    }
    let facts = draft.facts();
    facts.baseline.reset(facts.totals);
    Ok(Reply::OK)
}

/// As `ROLE`, it lists no replicas.
fn replication(draft: &mut Draft<'_>, facts: &Facts) -> String {
    lines(&[
        ("role", &"master"),
        ("connected_slaves", &0),
        ("master_repl_offset", &draft.revision()),
        ("store_voters", &facts.voters),
    ])
}

fn keyspace(draft: &mut Draft<'_>, facts: &Facts) -> String {
    let lines = draft.databases_in_use().filter_map(|db| {
        let size = Some(draft.size(db)).filter(|size| size.items > 0)?;
        let mean_ms = facts.mean_deadlines_ms.get(&db).and_then(|ms| draft.last_ms_before(*ms));
        let ttl_ms = mean_ms.map_or(0, |mean_ms| mean_ms - draft.now_ms());
        Some(format!("db{db}:keys={},expires={},avg_ttl={ttl_ms}\r\n", size.items, size.expiring))
    });
    lines.collect()
}

fn lines(fields: &[(&str, &dyn Display)]) -> String {
    let mut text = String::new();
    for (name, value) in fields {
        _ = write!(text, "{name}:{value}\r\n");
    }
    text
}

/// A size as Redis prints it, such as `512B` or `1.25M`.
fn for_people(bytes: u64) -> String {
    match (bytes.max(1).ilog(1024) as usize).min(5) {
        0 => format!("{bytes}B"),
        power => {
            let unit = ["K", "M", "G", "T", "P"][power - 1];
            format!("{:.2}{unit}", bytes as f64 / (1_u64 << (10 * power)) as f64)
        }
    }
}
