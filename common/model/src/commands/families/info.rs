//! `INFO`, with the fields of the Redis version that the store reports.
//!
//! The server reports on the data and on itself. The client's node then fills in the fields about
//! its own process and clients. Numbers that also appear in `stats` or the metrics come from the
//! table in `common/frontend/src/introspection/statistics.rs`.

use std::fmt::{Display, Write};

use bytes::Bytes;

use super::channels::count_topics;
use super::functions::Catalog;
use super::memory::{ALLOCATOR, MemoryBreakdown, format_bytes, format_ratio};
use crate::commands::arguments::is_keyword;
use crate::commands::category;
use crate::commands::draft::{CommandResult, Draft, Reply, SaveKind, ServerInfo};
use crate::commands::errors::NO_PERMISSION;
use crate::commands::spec::{ANY_KEY, NO_KEY, Spec, Verb};
use crate::item::SCRIPTS_DB;
use crate::message::TopicKind;
use crate::settings::EvictionPolicy;

pub(crate) const COMMANDS: &[Spec] = &[Spec::read("info", -1, NO_KEY, info)
    .with(ANY_KEY)
    .handled_by(Verb::Info)
    .acl(category::DANGEROUS)];

/// The Redis version whose behavior the commands follow. Clients use it to decide which commands to
/// send.
pub const REDIS_VERSION: &str = "7.4.0";

/// Collecting and printing the fields takes about as long as copying this many bytes.
const WORK_BYTES: usize = 32 * 1024;

type Section = fn(&mut Draft<'_>, &ServerInfo) -> String;

const SECTIONS: [(&str, Section); 9] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("Modules", |_, _| String::new()),
    ("Cluster", |draft, _| {
        format_fields(&[("cluster_enabled", &u8::from(draft.is_cluster_enabled()))])
    }),
    ("Keyspace", keyspace),
];

/// The fields of each section that the server reports as 0, because they describe parts of Redis
/// that the store does not have: forks, replication backlogs, modules, expiry by sampling, and a
/// single event loop. The client's node overwrites `client_query_buffer_limit_disconnections`.
const ZERO_FIELDS: [(&str, &str); 4] = [
    (
        "Memory",
        "used_memory_startup used_memory_vm_functions allocator_muzzy allocator_rss_bytes \
         rss_overhead_bytes mem_not_counted_for_evict mem_replication_backlog \
         mem_total_replication_buffers mem_clients_slaves mem_cluster_links mem_aof_buffer \
         mem_overhead_db_hashtable_rehashing",
    ),
    (
        "Persistence",
        "current_cow_peak current_cow_size current_cow_size_age current_fork_perc \
         current_save_keys_processed current_save_keys_total rdb_last_cow_size \
         rdb_last_load_keys_expired aof_last_cow_size module_fork_in_progress \
         module_fork_last_cow_size aof_buffer_length aof_pending_bio_fsync aof_delayed_fsync",
    ),
    (
        "Stats",
        "total_net_repl_input_bytes instantaneous_input_repl_kbps sync_partial_ok sync_partial_err \
         expired_stale_perc expired_time_cap_reached_count expire_cycle_cpu_milliseconds \
         latest_fork_usec total_forks migrate_cached_sockets slave_expires_tracked_keys \
         unexpected_error_replies client_query_buffer_limit_disconnections reply_buffer_shrinks \
         reply_buffer_expands eventloop_cycles eventloop_duration_sum eventloop_duration_cmd_sum \
         instantaneous_eventloop_cycles_per_sec instantaneous_eventloop_duration_usec",
    ),
    (
        "Replication",
        "repl_backlog_active repl_backlog_size repl_backlog_first_byte_offset repl_backlog_histlen",
    ),
];

fn info(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    draft.charge(WORK_BYTES);
    let is_named = |name| args[1..].iter().any(|arg| is_keyword(arg, name));
    let wants_all = args.len() == 1 || ["default", "all", "everything"].into_iter().any(is_named);
    let facts = draft.facts();
    let wanted = SECTIONS.iter().filter(|(name, _)| wants_all || is_named(name));
    let texts = wanted.map(|(name, section)| {
        let unused =
            ZERO_FIELDS.iter().filter(|row| row.0 == *name).flat_map(|row| row.1.split(' '));
        let zeros: String = unused.flat_map(|field| [field, ":0\r\n"]).collect();
        format!("# {name}\r\n{}{zeros}", section(draft, &facts))
    });
    Ok(Reply::Text(texts.collect::<Vec<_>>().join("\r\n").into()))
}

fn server(draft: &mut Draft<'_>, facts: &ServerInfo) -> String {
    format_fields(&[
        ("redis_version", &REDIS_VERSION),
        // The next four fields mimic a Redis that was built outside a git checkout, by a compiler
        // other than GCC.
        ("redis_git_sha1", &"00000000"),
        ("redis_git_dirty", &0),
        ("redis_build_id", &0),
        ("gcc_version", &"0.0.0"),
        ("store_version", &env!("CARGO_PKG_VERSION")),
        ("store_cluster", &facts.cluster.escape_debug()),
        ("store_server", &facts.server_name.escape_debug()),
        ("redis_mode", &if draft.is_cluster_enabled() { "cluster" } else { "standalone" }),
        ("os", &format_args!("{} {}", std::env::consts::OS, std::env::consts::ARCH)),
        ("arch_bits", &usize::BITS),
        ("monotonic_clock", &"POSIX clock_gettime"),
        ("multiplexing_api", &if cfg!(target_os = "linux") { "epoll" } else { "kqueue" }),
        ("atomicvar_api", &"rust-core"),
        ("process_id", &facts.pid),
        ("tcp_port", &facts.port),
        ("server_time_usec", &draft.now_ms().saturating_mul(1000)),
        ("uptime_in_seconds", &facts.uptime_s),
        ("uptime_in_days", &(facts.uptime_s / (24 * 60 * 60))),
        ("hz", &facts.maintenance.ticks_per_second),
        ("configured_hz", &facts.maintenance.ticks_per_second),
        ("lru_clock", &(draft.now_ms() / 1000 % (1 << 24))),
    ])
}

fn clients(_: &mut Draft<'_>, facts: &ServerInfo) -> String {
    format_fields(&[("connected_clients", &facts.connections), ("blocked_clients", &facts.waiters)])
}

fn memory(draft: &mut Draft<'_>, facts: &ServerInfo) -> String {
    let scripts = draft.size(SCRIPTS_DB);
    let [libraries, functions] = Catalog::open(draft).map_or([0; 2], |catalog| catalog.counts());
    let breakdown = MemoryBreakdown::of(draft, facts);
    let fragmentation = format_ratio(facts.resident_bytes, facts.memory_bytes);
    let percent = |part: u64, whole| format_ratio(100 * part, whole) + "%";
    let code_bytes = breakdown.script_bytes + breakdown.function_bytes;
    let upkeep = &facts.maintenance;
    // Job libraries check this field to make sure that their keys are not evicted.
    let is_protected = !facts.evict_databases.contains(draft.db());
    let policy = if is_protected { EvictionPolicy::None } else { facts.policy };
    format_fields(&[
        ("used_memory", &facts.memory_bytes),
        ("used_memory_human", &format_bytes(facts.memory_bytes)),
        ("used_memory_rss", &facts.resident_bytes),
        ("used_memory_rss_human", &format_bytes(facts.resident_bytes)),
        ("used_memory_peak", &facts.peak_memory_bytes),
        ("used_memory_peak_human", &format_bytes(facts.peak_memory_bytes)),
        ("used_memory_peak_perc", &percent(facts.memory_bytes, facts.peak_memory_bytes)),
        ("used_memory_overhead", &breakdown.overhead_bytes),
        ("used_memory_dataset", &breakdown.dataset_bytes),
        ("used_memory_dataset_perc", &percent(breakdown.dataset_bytes, facts.memory_bytes)),
        ("allocator_allocated", &facts.memory_bytes),
        ("allocator_active", &facts.resident_bytes),
        ("allocator_resident", &facts.resident_bytes),
        ("total_system_memory", &facts.usable_bytes),
        ("total_system_memory_human", &format_bytes(facts.usable_bytes)),
        ("used_memory_lua", &upkeep.interpreter_bytes),
        ("used_memory_lua_human", &format_bytes(upkeep.interpreter_bytes)),
        ("used_memory_vm_eval", &upkeep.interpreter_bytes),
        ("used_memory_vm_total", &upkeep.interpreter_bytes),
        ("used_memory_vm_total_human", &format_bytes(upkeep.interpreter_bytes)),
        ("used_memory_scripts_eval", &breakdown.script_bytes),
        ("used_memory_functions", &breakdown.function_bytes),
        ("used_memory_scripts", &code_bytes),
        ("used_memory_scripts_human", &format_bytes(code_bytes)),
        ("number_of_cached_scripts", &scripts.items),
        ("number_of_functions", &functions),
        ("number_of_libraries", &libraries),
        ("maxmemory", &facts.memory_limit_bytes),
        ("maxmemory_human", &format_bytes(facts.memory_limit_bytes)),
        ("maxmemory_policy", &policy.redis_name()),
        ("allocator_frag_ratio", &fragmentation),
        ("allocator_frag_bytes", &breakdown.uncounted_bytes),
        ("allocator_rss_ratio", &"1.00"),
        ("rss_overhead_ratio", &"1.00"),
        ("mem_fragmentation_ratio", &fragmentation),
        ("mem_fragmentation_bytes", &breakdown.uncounted_bytes),
        ("mem_clients_normal", &upkeep.client_buffer_bytes),
        ("mem_undo_log", &upkeep.undo_bytes),
        ("mem_allocator", &ALLOCATOR),
        ("active_defrag_running", &u8::from(upkeep.defragmenting_ms.is_some())),
        ("lazyfree_pending_objects", &upkeep.dead_items),
        ("lazyfreed_objects", &upkeep.reclaimed_items),
    ])
}

/// Builds the Persistence section. The Raft log is reported as Redis's append-only file, and a
/// checkpoint as a rewrite of that file.
fn persistence(_: &mut Draft<'_>, facts: &ServerInfo) -> String {
    let status = |is_failing| if is_failing { "err" } else { "ok" };
    let ServerInfo { saves, maintenance, .. } = facts;
    let seconds = |ms: Option<u64>| ms.map_or(-1, |ms| (ms / 1000).cast_signed());
    let last_s =
        seconds((maintenance.checkpoints > 0).then_some(maintenance.checkpoint_duration_ms));
    let is_scheduled = u8::from(saves.is_rewriting() && !facts.is_checkpointing);
    let is_rewriting =
        saves.scheduled(SaveKind::Rewrite) > 0 || saves.is_pending() || facts.is_checkpointing;
    let has_rewrite_failed =
        facts.is_checkpoint_failing || saves.dump_matches(|it| it.has_rewrite_failed);
    format_fields(&[
        ("loading", &0),
        ("async_loading", &0),
        ("rdb_changes_since_last_save", &maintenance.changes.saturating_sub(saves.saved_changes())),
        ("rdb_bgsave_in_progress", &u8::from(facts.saves.is_saving())),
        ("rdb_last_bgsave_time_sec", &last_s),
        (
            "rdb_current_bgsave_time_sec",
            &seconds(maintenance.checkpointing_ms.filter(|_| saves.is_saving())),
        ),
        ("rdb_saves", &saves.count()),
        ("rdb_last_load_keys_loaded", &maintenance.loaded_items),
        ("rdb_last_save_time", &facts.saved_at_s),
        (
            "rdb_last_bgsave_status",
            &status(facts.is_checkpoint_failing || facts.saves.dump_error().is_some()),
        ),
        ("aof_enabled", &u8::from(!facts.saves.is_memory_only())),
        ("aof_rewrite_in_progress", &u8::from(is_rewriting)),
        ("aof_last_bgrewrite_status", &status(has_rewrite_failed)),
        ("aof_last_write_status", &status(facts.is_log_failing)),
        ("aof_current_size", &facts.log_bytes),
        ("aof_base_size", &maintenance.checkpoint_bytes),
        ("aof_rewrite_scheduled", &is_scheduled),
        ("aof_pending_rewrite", &is_scheduled),
        ("aof_last_rewrite_time_sec", &last_s),
        ("aof_current_rewrite_time_sec", &seconds(maintenance.checkpointing_ms)),
        ("aof_rewrites", &maintenance.checkpoints),
        ("aof_rewrites_consecutive_failures", &saves.failures()),
    ])
}

fn stats(draft: &mut Draft<'_>, facts: &ServerInfo) -> String {
    // Counting fails only if the work budget is exceeded, which aborts the entire transaction
    // anyway.
    let [channels, patterns, shards] =
        TopicKind::ALL.map(|kind| count_topics(draft, kind).unwrap_or(0));
    let gauges = format_fields(&[
        ("current_eviction_exceeded_time", &facts.maintenance.over_limit_ms),
        ("current_active_defrag_time", &facts.maintenance.defragmenting_ms.unwrap_or(0)),
        ("pubsub_channels", &channels),
        ("pubsub_patterns", &patterns),
        ("pubsubshard_channels", &shards),
    ]);
    let totals = facts.baseline.since(facts.totals.clone());
    String::from_iter(totals.iter().map(|(name, total)| format_fields(&[(name, total)]))) + &gauges
}

/// The server's part of `CONFIG RESETSTAT`.
pub(super) fn reset_stats(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    if draft.scope().is_read_only {
        return Err(NO_PERMISSION);
    }
    let facts = draft.facts();
    facts.baseline.reset(facts.totals);
    Ok(Reply::OK)
}

/// Builds the Replication section. As with `ROLE`, the client's node fills in its own role and
/// replicas.
fn replication(draft: &mut Draft<'_>, facts: &ServerInfo) -> String {
    format_fields(&[
        ("role", &"master"),
        ("connected_slaves", &0),
        ("master_failover_state", &"no-failover"),
        ("master_replid", &format_args!("{:0>40}", facts.cluster)),
        ("master_replid2", &"0".repeat(40)),
        ("master_repl_offset", &draft.revision()),
        ("second_repl_offset", &-1),
        ("store_voters", &facts.voters),
    ])
}

fn keyspace(draft: &mut Draft<'_>, facts: &ServerInfo) -> String {
    let lines = draft.databases_in_use().filter_map(|db| {
        let size = Some(draft.size(db)).filter(|size| size.items > 0)?;
        let is_whole = draft.shard_layout().is_some_and(|layout| layout.is_whole(db));
        (!is_whole || !draft.is_foreign(db, b"")).then_some(())?;
        let mean_ms = facts.mean_deadlines_ms.get(&db).and_then(|ms| draft.last_ms_before(*ms));
        let ttl_ms = mean_ms.map_or(0, |mean_ms| mean_ms - draft.now_ms());
        let hashes = draft.hashes_with_deadlines(db).min(size.items);
        Some(format!(
            "db{db}:keys={},expires={},avg_ttl={ttl_ms},subexpiry={hashes}\r\n",
            size.items, size.expiring
        ))
    });
    lines.collect()
}

fn format_fields(fields: &[(&str, &dyn Display)]) -> String {
    let mut text = String::new();
    for (name, value) in fields {
        _ = write!(text, "{name}:{value}\r\n");
    }
    text
}
