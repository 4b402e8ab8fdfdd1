//! The catalog of cluster settings. Each setting has the same name as the corresponding node
//! option.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{REDIS_CONF, TOO_MANY_USERS, UNHASHED_USERS};
use crate::units::{format_exact_duration, memory_limit_text};

/// A copy of the users file, with one [`StoredUser`](super::StoredUser) per line.
pub const AUTH_FILE: &str = "auth-file";
/// Whether clients must use TLS, as a [`RequiredTls`].
pub const REQUIRE_TLS: &str = "require-tls";
/// The memory limit for items in bytes, or 0 for no limit.
pub const MEMORY_LIMIT: &str = "memory-limit";
/// The [`EvictionPolicy`](super::EvictionPolicy) that applies at the memory limit.
pub const EVICT: &str = "evict";
/// The maximum size of a value in bytes.
pub const MAX_ITEM_SIZE: &str = "max-item-size";
/// The size of the change history for watches in bytes, or 0 to keep no history.
pub const HISTORY_SIZE: &str = "history-size";
/// The CPU time limit in milliseconds for the scripts of one transaction.
pub const SCRIPT_TIME: &str = "script-time";
/// The [`KeyspaceEvents`](super::KeyspaceEvents) that are published.
pub const NOTIFY_KEYSPACE_EVENTS: &str = "notify-keyspace-events";
/// A `SCAN`-style pattern for the keys of lists, streams and sorted sets that reports may reveal.
/// If empty, no keys are revealed.
pub const PUBLIC_QUEUES: &str = "public-queues";
/// The [`Prefixes`](super::Prefixes) of the queues for which pops in doubt are undone
/// automatically, by putting the elements back. A blocking pop is *in doubt* if the client's node
/// never reported whether the reply was delivered.
pub const RETURN_IN_DOUBT: &str = "return-in-doubt";
/// The name under which Sentinel clients look up their master.
pub const SENTINEL_NAME: &str = "sentinel-name";
/// Whether nodes answer `CLUSTER` for Redis Cluster clients.
pub const CLUSTER_CLIENTS: &str = "cluster-clients";
/// Whether the cluster serves keys only as a shard. See
/// [`ClusterSettings::is_vacant`](super::ClusterSettings::is_vacant).
pub const CLUSTER_ENABLED: &str = "cluster-enabled";
/// How the leader confirms that it is still the leader before a read: `index` for Raft's read
/// index, or `lease` for a leader lease.
pub const READS: &str = "reads";
/// The time in milliseconds after which an unresponsive voter is removed, or 0 to never remove it.
pub const DEAD_AFTER: &str = "dead-after";
/// The destination of scheduled backups, or empty to disable them.
pub const BACKUP_TO: &str = "backup-to";
/// The interval between scheduled backups in milliseconds.
pub const BACKUP_EVERY: &str = "backup-every";
/// How many scheduled backups are kept.
pub const KEEP: &str = "keep";
/// Whether the log is kept alongside the backups.
pub const KEEP_LOG: &str = "keep-log";
/// The [`Format`](rdb::Format) of the file that `SYNC` sends.
pub const RDB_FORMAT: &str = "rdb-format";
/// How many voters the cluster should have.
pub const VOTERS: &str = "voters";

/// The definition of a cluster setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The setting's name, which is also the name of its node option.
    pub name: &'static str,
    /// The default value, in the format used by [`Options`](super::Options).
    pub default: &'static str,
    unit: Unit,
}

#[derive(Clone, Copy, Debug)]
enum Unit {
    Text,
    Bytes,
    Milliseconds,
    Users,
}

const fn setting(name: &'static str, default: &'static str, unit: Unit) -> Setting {
    Setting { name, default, unit }
}

/// All settings, in display order.
pub const ALL: [Setting; 21] = [
    setting(AUTH_FILE, "", Unit::Users),
    setting(REQUIRE_TLS, "false", Unit::Text),
    setting(MEMORY_LIMIT, "0", Unit::Bytes),
    setting(EVICT, "none", Unit::Text),
    setting(MAX_ITEM_SIZE, "1048576", Unit::Bytes),
    setting(HISTORY_SIZE, "33554432", Unit::Bytes),
    setting(SCRIPT_TIME, "60000", Unit::Milliseconds),
    setting(NOTIFY_KEYSPACE_EVENTS, "", Unit::Text),
    setting(PUBLIC_QUEUES, "", Unit::Text),
    setting(RETURN_IN_DOUBT, "", Unit::Text),
    setting(SENTINEL_NAME, "mymaster", Unit::Text),
    setting(CLUSTER_CLIENTS, "false", Unit::Text),
    setting(CLUSTER_ENABLED, "false", Unit::Text),
    setting(READS, "index", Unit::Text),
    setting(DEAD_AFTER, "30000", Unit::Milliseconds),
    setting(BACKUP_TO, "", Unit::Text),
    setting(BACKUP_EVERY, "3600000", Unit::Milliseconds),
    setting(KEEP, "24", Unit::Text),
    setting(KEEP_LOG, "false", Unit::Text),
    setting(RDB_FORMAT, "redis", Unit::Text),
    setting(VOTERS, "", Unit::Text),
];

fn find(name: &str) -> Option<&'static Setting> {
    ALL.iter().find(|setting| setting.name == name)
}

/// Returns the default value of a setting.
pub fn default(name: &str) -> &'static str {
    find(name).map_or("", |setting| setting.default)
}

/// Formats a setting's value for display, in the form that an operator would type. For users, only
/// their number is shown.
pub(super) fn format_value(name: &str, value: &str) -> String {
    match (find(name).map_or(Unit::Text, |setting| setting.unit), value.parse::<u64>()) {
        _ if value.is_empty() => "none".to_owned(),
        _ if name == REDIS_CONF => format!("{} lines about permissions", value.lines().count()),
        (Unit::Users, _) if [TOO_MANY_USERS, UNHASHED_USERS].contains(&value) => value.to_owned(),
        (Unit::Users, _) => {
            match BTreeSet::from_iter(value.lines().map(|line| line.split(':').next())).len() {
                1 => "1 user".to_owned(),
                count => format!("{count} users"),
            }
        }
        // Always include a unit, because a memory limit without one is read as MiB.
        (Unit::Bytes, Ok(bytes @ 1..)) => memory_limit_text(bytes),
        (Unit::Milliseconds, Ok(ms @ 1..)) => format_exact_duration(Duration::from_millis(ms)),
        _ => value.to_owned(),
    }
}
