//! [Health checks](super) for limits that have been or will soon be reached: item memory, process
//! memory, disk space and connections.

use super::finding::{Finding, Kind};
use crate::status::{Said, Status};

/// The percentage of a limit at which usage counts as near the limit.
const NEAR_PERCENT: u64 = 90;

/// The free memory below which the store counts as full, because hardly any item would fit.
const MIN_FREE_BYTES: u64 = 1024;

/// How long the store counts as full after refusing a write for lack of memory, unless memory is
/// freed. Smaller items may still fit during that time.
const REFUSED_WITHIN_SECS: u64 = 5 * 60;

pub(super) fn check(status: &Status) -> Vec<Finding> {
    let mut found = Vec::from_iter(check_memory_limit(status));
    for node in status.nodes() {
        let name = node.name;
        let vitals = node.vitals;
        if let (Some(used), Some(limit)) = (vitals.cgroup_used_bytes, vitals.cgroup_limit_bytes)
            && is_near(used, limit)
        {
            let cause = format!(
                "the cgroup of {name} uses {} of its {}: at that limit, the kernel kills a process",
                format_size(used),
                format_size(limit)
            );
            let advice = "raise the memory limit of its container or unit, or reduce memory use by \
                 lowering memory-limit or --client-buffers";
            found.push(Finding::new(Kind::MemoryNearLimit, cause, advice).with_node(name));
        }
        if is_near(node.connections, vitals.max_connections) {
            let open = node.connections;
            let max = vitals.max_connections;
            let cause = format!("{name} has {open} of at most {max} client connections");
            let advice = "raise --max-connections and `ulimit -n`, or set --idle-timeout";
            found.push(Finding::new(Kind::ConnectionsNearLimit, cause, advice).with_node(name));
        }
    }
    // Skip servers that report a problem. Once a write has failed, that report covers the disk.
    for (name, _, said) in status.live().filter(|(.., said)| said.trouble.is_none()) {
        if let Some(limit) =
            said.condition.disk_limit_bytes.filter(|limit| is_near(said.memory_bytes, *limit))
        {
            let cause = format!(
                "the disk of {name} has space for {} of data, and the keys use {}",
                format_size(limit),
                format_size(said.memory_bytes)
            );
            let advice =
                "enlarge that disk, or delete keys: at the limit, writes that add data are refused";
            found.push(Finding::new(Kind::DiskNearlyFull, cause, advice).with_node(name));
        } else if let Some(free) = said.vitals.last_disk_bytes() {
            let cause = format!(
                "the disk of {name} has {} free: its log will soon be unable to grow",
                format_size(free)
            );
            found.push(
                Finding::new(Kind::DiskNearlyFull, cause, "free up space on that disk")
                    .with_node(name),
            );
        }
    }
    found
}

/// Checks the memory limit of a store that cannot always evict. A cache is expected to be full.
fn check_memory_limit(status: &Status) -> Option<Finding> {
    // Prefer the leader's report, because only its limit is enforced and its data is the newest.
    let said = status.leader().and_then(|leader| leader.said.as_ref());
    let said = said.or_else(|| status.live().map(|it| it.2).max_by_key(|it| it.applied_index))?;
    let used = said.memory_bytes;
    let limit = said.condition.limit_bytes;
    if limit == 0 || said.condition.evicts {
        return None;
    }
    let is_recent = |ago_secs| ago_secs < REFUSED_WITHIN_SECS;
    // Check all servers, because an earlier leader may have refused the write.
    let has_refused = |said: &Said| said.condition.refused_ago_secs.is_some_and(is_recent);
    // A store that is more than half empty does not count as full just because one huge item was
    // refused.
    let refuses = used >= limit / 2 && status.live().any(|(.., said)| has_refused(said));
    let taken = format!("its data uses {} of {}", format_size(used), format_size(limit));
    let (kind, cause) = if refuses || used.saturating_add(MIN_FREE_BYTES) > limit {
        (Kind::StoreFull, format!("the store is full, and refuses writes: {taken}"))
    } else if is_near(used, limit) {
        // Do not imply that writes still succeed. A large one may not fit any more, and a refusal
        // shows up only in the server's next report.
        let cause =
            format!("the store is nearly full, and refuses writes that do not fit: {taken}");
        (Kind::StoreNearlyFull, cause)
    } else {
        return None;
    };

    // Suggest doubling the limit, or the usage if that is higher.
    let mebibytes = used.max(limit).div_ceil(1 << 20).saturating_mul(2);
    let advice = format!(
        "delete keys, or raise the limit if the servers have the memory: `store config set \
         memory-limit {mebibytes}`; for a cache, set evict to lru, and check that \
         evict-databases includes its database"
    );
    Some(Finding::new(kind, cause, advice))
}

/// Returns whether `used` has reached `NEAR_PERCENT` of `limit`. A `limit` of 0 means unlimited.
fn is_near(used: u64, limit: u64) -> bool {
    limit > 0 && u128::from(used) * 100 >= u128::from(limit) * u128::from(NEAR_PERCENT)
}

fn format_size(bytes: u64) -> String {
    match bytes as f64 / f64::from(1 << 20) {
        mebibytes if mebibytes < 1024.0 => format!("{mebibytes:.1} MiB"),
        mebibytes => format!("{:.1} GiB", mebibytes / 1024.0),
    }
}
