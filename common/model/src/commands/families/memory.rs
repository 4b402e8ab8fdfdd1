//! `MEMORY`, and the statistics that it shares with `INFO memory`. They describe the server that
//! replies.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use collections::Totals;

use super::functions::Catalog;
use crate::commands::arguments::{is_keyword, number};
use crate::commands::draft::{CommandResult, Draft, Reply, ServerInfo};
use crate::commands::errors::{NO_PERMISSION, SYNTAX_ERROR};
use crate::commands::spec::{ANY_KEY, FULL_PERMISSIONS, KeySpec, NO_KEY, Spec};
use crate::item::{ItemType, SCRIPTS_DB};
use crate::limits::{ITEM_OVERHEAD_BYTES, MIN_ITEM_OVERHEAD_BYTES, item_bytes};

pub(crate) const COMMANDS: &[Spec] = &[Spec::family("memory", MEMORY)];

const MEMORY: &[Spec] = &[
    Spec::read("memory|usage", -3, &[KeySpec::at(2)], usage),
    Spec::read("memory|stats", 2, NO_KEY, stats).with(ANY_KEY),
    Spec::read("memory|doctor", 2, NO_KEY, doctor).with(ANY_KEY),
    Spec::read("memory|malloc-stats", 2, NO_KEY, malloc_stats).with(ANY_KEY),
    Spec::read("memory|purge", 2, NO_KEY, purge).with(ANY_KEY | FULL_PERMISSIONS),
    Spec::read("memory|help", 2, NO_KEY, help),
];

/// The allocator that the `store` binary uses.
pub(super) const ALLOCATOR: &str = "mimalloc";

/// Collecting the figures takes about as long as copying this many bytes.
const WORK_BYTES: usize = 16 * 1024;

/// An allowance for the memory that a process needs for its code, threads and buffers.
const PROCESS_BYTES: u64 = 128 << 20;

/// A breakdown of the memory that counts toward the limit, and of what the process uses beyond
/// that.
pub(super) struct MemoryBreakdown {
    keys: u64,
    pub(super) script_bytes: u64,
    pub(super) function_bytes: u64,
    /// The memory used by the keys and values in client databases.
    pub(super) dataset_bytes: u64,
    /// The remaining memory that counts toward the limit.
    pub(super) overhead_bytes: u64,
    /// The resident memory that does not count toward the limit. It may be negative, because the
    /// process size is sampled only every few seconds.
    pub(super) uncounted_bytes: i64,
}

impl MemoryBreakdown {
    pub(super) fn of(draft: &mut Draft<'_>, facts: &ServerInfo) -> Self {
        let sizes: Vec<_> = draft.databases_in_use().map(|db| draft.size(db)).collect();
        let keys: u64 = sizes.iter().map(|size| size.items).sum();
        let bytes: u64 = sizes.iter().map(|size| size.bytes).sum();
        let dataset_bytes =
            bytes.saturating_sub(keys * MIN_ITEM_OVERHEAD_BYTES).min(facts.memory_bytes);
        MemoryBreakdown {
            keys,
            script_bytes: draft.size(SCRIPTS_DB).bytes,
            function_bytes: Catalog::open(draft).map_or(0, |catalog| catalog.bytes() as u64),
            dataset_bytes,
            overhead_bytes: facts.memory_bytes - dataset_bytes,
            uncounted_bytes: facts.resident_bytes.cast_signed() - facts.memory_bytes.cast_signed(),
        }
    }
}

/// Formats a quotient with two decimal places. The result is 0 if the divisor is 0.
pub(super) fn format_ratio(dividend: u64, divisor: u64) -> String {
    format!("{:.2}", if divisor == 0 { 0.0 } else { dividend as f64 / divisor as f64 })
}

/// Formats a size as Redis does, such as `512B` or `1.25M`.
pub(super) fn format_bytes(bytes: u64) -> String {
    match (bytes.max(1).ilog(1024) as usize).min(5) {
        0 => format!("{bytes}B"),
        power => {
            let unit = ["K", "M", "G", "T", "P"][power - 1];
            format!("{:.2}{unit}", bytes as f64 / (1_u64 << (10 * power)) as f64)
        }
    }
}

/// Implements `MEMORY STATS`. The allocator provides no statistics, so all of the process's memory
/// is attributed to it.
fn stats(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    draft.charge(WORK_BYTES);
    let facts = draft.facts();
    let ServerInfo {
        memory_bytes: used, resident_bytes: resident, peak_memory_bytes: peak, ..
    } = facts;
    let breakdown = MemoryBreakdown::of(draft, &facts);
    let count = |name: &str, number: u64| (name.to_owned(), Reply::count(number));
    let double = |name: &str, text: String| (name.to_owned(), Reply::Double(text.into()));
    let uncounted = |name: &str| (name.to_owned(), Reply::Integer(breakdown.uncounted_bytes));
    let mut fields = vec![
        count("peak.allocated", peak),
        count("total.allocated", used),
        count("startup.allocated", 0),
        count("replication.backlog", 0),
        count("clients.slaves", 0),
        count("clients.normal", facts.maintenance.client_buffer_bytes),
        count("cluster.links", 0),
        count("aof.buffer", 0),
        count("lua.caches", breakdown.script_bytes),
        count("functions.caches", breakdown.function_bytes),
    ];
    for db in draft.databases_in_use() {
        if let items @ 1.. = draft.size(db).items {
            let main = count("overhead.hashtable.main", items * MIN_ITEM_OVERHEAD_BYTES);
            let tables = Reply::from_fields([main, count("overhead.hashtable.expires", 0)]);
            fields.push((format!("db.{db}"), tables));
        }
    }
    fields.extend([
        count("overhead.db.hashtable.lut", 0),
        count("overhead.db.hashtable.rehashing", 0),
        count("overhead.total", breakdown.overhead_bytes),
        count("db.dict.rehashing.count", 0),
        count("keys.count", breakdown.keys),
        count("keys.bytes-per-key", used.checked_div(breakdown.keys).unwrap_or(0)),
        count("dataset.bytes", breakdown.dataset_bytes),
        double("dataset.percentage", format_ratio(100 * breakdown.dataset_bytes, used)),
        double("peak.percentage", format_ratio(100 * used, peak)),
        count("allocator.allocated", used),
        count("allocator.active", resident),
        count("allocator.resident", resident),
        count("allocator.muzzy", 0),
        double("allocator-fragmentation.ratio", format_ratio(resident, used)),
        uncounted("allocator-fragmentation.bytes"),
        double("allocator-rss.ratio", format_ratio(1, 1)),
        count("allocator-rss.bytes", 0),
        double("rss-overhead.ratio", format_ratio(1, 1)),
        count("rss-overhead.bytes", 0),
        double("fragmentation", format_ratio(resident, used)),
        uncounted("fragmentation.bytes"),
    ]);
    Ok(Reply::from_fields(fields))
}

fn doctor(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    draft.charge(WORK_BYTES);
    let facts = draft.facts();
    let ServerInfo { memory_bytes: used, resident_bytes: resident, .. } = facts;
    let is_near = |bytes, limit: u64| limit > 0 && bytes > limit / 10 * 9;
    let checks = [
        (
            is_near(used, facts.memory_limit_bytes),
            "The keys take over 90% of maxmemory. Raise it, unless eviction is what you want.\n",
        ),
        (
            is_near(resident, facts.usable_bytes),
            "The process has over 90% of the memory that it can get. Add memory, or lower maxmemory.\n",
        ),
        (
            resident > PROCESS_BYTES + used + used / 2,
            "The process is much larger than its keys. After many deletes, MEMORY PURGE helps.\n",
        ),
    ];
    let found: String = checks.iter().filter(|check| check.0).map(|check| check.1).collect();
    let advice = if found.is_empty() { "No trouble with memory was found.\n" } else { &found };
    let [used, resident] = [used, resident].map(format_bytes);
    Ok(Reply::Text(format!("The keys take {used}, and the process {resident}.\n{advice}").into()))
}

fn malloc_stats(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    draft.charge(WORK_BYTES);
    let resident = draft.facts().resident_bytes;
    Ok(Reply::Text(format!("allocator: {ALLOCATOR}\nresident: {resident}\n").into()))
}

/// Implements `MEMORY PURGE`. The allocator already returns free pages to the system, so this
/// requests defragmentation, which frees the pages that deletions have left partly used.
fn purge(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    if draft.scope().is_read_only {
        return Err(NO_PERMISSION);
    }
    draft.charge(WORK_BYTES);
    draft.facts().maintenance.wants_purge.store(true, Ordering::Relaxed);
    Ok(Reply::OK)
}

fn help(_: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    let lines = [
        "MEMORY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "DOCTOR",
        "    Advice, if memory is short or wasted.",
        "MALLOC-STATS",
        "    The allocator's name, and the memory of the process.",
        "PURGE",
        "    Moves the keys together in the background, so that memory goes back to the system.",
        "STATS",
        "    The parts of the memory, on the server that answers.",
        "USAGE <key> [SAMPLES <count>]",
        "    The bytes that the key counts for the memory limit.",
        "HELP",
        "    This text.",
    ];
    Ok(Reply::Array(lines.map(Reply::status).into()))
}

/// Implements `MEMORY USAGE`, which returns the bytes that the item counts toward the memory limit.
/// That size is known without sampling.
fn usage(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    for option in args[3..].chunks(2) {
        if !matches!(option, [name, count] if is_keyword(name, "samples") && number(count)? >= 0) {
            return Err(SYNTAX_ERROR);
        }
    }
    let Some(item) = draft.peek(&args[2]) else { return Ok(Reply::Nil) };
    let key_bytes = args[2].len();
    Ok(Reply::count(match item.tree.as_ref().filter(|_| item.item_type != ItemType::String) {
        None => item_bytes(key_bytes + item.string().len(), item.expires_ms.is_some()),
        Some(journaled) => {
            ITEM_OVERHEAD_BYTES
                + (key_bytes + Totals::BYTES) as u64
                + journaled.tree().totals().memory_bytes()
        }
    }))
}
