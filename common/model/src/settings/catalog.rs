//! The table of cluster settings. Each row declares a setting's description, name, default and
//! syntax.
//!
//! `store config set` can change every setting. Some settings are also node options. The `config`
//! crate derives those options from the rows, and shows the description as their `--help` text.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use super::parsers::{self, normalized, verbatim};
use super::{EvictDatabases, EvictionPolicy, Prefixes, REDIS_CONF, TOO_MANY_USERS, UNHASHED_USERS};
use crate::units::{
    count, duration, format_exact_duration, memory_limit, memory_limit_text, period, switch,
};
use Syntax::{Bytes, Count, Switch, Text, Time, Users};

macro_rules! settings {
    ($($(#[doc = $help:literal])+ $key:ident = $name:literal, $default:literal, $syntax:expr;)+) => {
        $($(#[doc = $help])+ pub const $key: &str = $name;)+

        /// All settings, in display order.
        pub const ALL: &[Setting] = &[$(
            Setting { name: $name, help: concat!($($help),+), default: $default, syntax: $syntax }
        ),+];
    };
}

settings! {
    /// Require clients to log in as one of the users in FILE. Each line is `name:password` or
    /// `name:password:prefix:r`
    AUTH_FILE = "auth-file", "", Users;
    /// Whether clients must use TLS: false, true or client-cert
    REQUIRE_TLS = "require-tls", "false", Text(parsers::required_tls);
    /// Memory limit for keys and values, e.g. 512m or 2g. A number without a unit is in MiB; 0: no
    /// limit
    MEMORY_LIMIT = "memory-limit", "0", Bytes(memory_limit);
    /// What to do at the memory limit: `none` refuses writes; `lru`, `lfu`, `lrm` and `random`
    /// evict keys like the corresponding `allkeys-` policies of Redis. With the prefix `volatile-`,
    /// they evict only keys with a TTL. `volatile-ttl` evicts the keys that expire first
    EVICT = "evict", "none", Text(normalized::<EvictionPolicy>);
    /// The databases from which keys may be evicted, e.g. 0,3-5. Keys in the others are never
    /// evicted, and their writes evict keys of these
    EVICT_DATABASES = "evict-databases", "all", Text(normalized::<EvictDatabases>);
    /// Maximum size of a value, e.g. 512k or 2m, up to 8m. Applies to Redis clients only if set
    /// explicitly
    MAX_ITEM_SIZE = "max-item-size", "1m", Bytes(parsers::item_size);
    /// Memory for the history of recent changes, from which watches can resume: 16k to 1g, or 0 to
    /// disable watches. If this is not set, the history has no values until the first watch
    HISTORY_SIZE = "history-size", "32m", Bytes(parsers::history_size);
    /// CPU time limit for the scripts of one transaction
    SCRIPT_TIME = "script-time", "60s", Time(parsers::script_time);
    /// Classes of keyspace notifications to publish, using Redis's letters, e.g. Ex; empty: none
    NOTIFY_KEYSPACE_EVENTS = "notify-keyspace-events", "", Text(parsers::keyspace_events);
    /// `SCAN`-style pattern for the keys of lists, streams and sorted sets that reports may reveal;
    /// empty: none
    PUBLIC_QUEUES = "public-queues", "", Text(parsers::pattern);
    /// Prefixes of the queues whose pops in doubt are undone automatically. A blocking pop is *in
    /// doubt* if the client's node never reported whether the reply was delivered
    RETURN_IN_DOUBT = "return-in-doubt", "", Text(normalized::<Prefixes>);
    /// Name under which Sentinel clients look up their master
    SENTINEL_NAME = "sentinel-name", "mymaster", Text(parsers::sentinel_name);
    /// Whether nodes reply to `CLUSTER`, and redirect Redis clients in database 0 with `MOVED`
    /// instead of forwarding their requests. On by default if the shards were formed empty
    CLUSTER_CLIENTS = "cluster-clients", "false", Switch;
    /// Serve keys only as a shard: reply with CLUSTERDOWN until `store shards form` has made the
    /// cluster one. This keeps a shard that has lost its data from serving as an empty cluster
    CLUSTER_ENABLED = "cluster-enabled", "no", Switch;
    /// How the leader confirms reads: `index` checks with a majority for each read; `lease` skips
    /// that check, but relies on the machines' clocks
    READS = "reads", "index", Text(parsers::reads);
    /// Remove a voter that has been unreachable for this long, provided that three voters remain
    /// (two if you set this option explicitly); 0: never
    DEAD_AFTER = "dead-after", "30s", Time(duration);
    /// Write scheduled backups to this directory or to s3://BUCKET/PREFIX. Hosts that do not share
    /// the directory each write their own; empty: no scheduled backups
    BACKUP_TO = "backup-to", "", Text(verbatim);
    /// Interval between scheduled backups, at least 1s
    BACKUP_EVERY = "backup-every", "1h", Time(period);
    /// Number of scheduled backups to keep
    KEEP = "keep", "24", Count(count);
    /// Keep old log entries for `store restore --until`. They are stored with the scheduled
    /// backups. Without scheduled backups, the entire log stays in the server's directory; `=false`
    /// turns this off
    KEEP_LOG = "keep-log", "false", Switch;
    /// Format of the RDB files that the store writes
    RDB_FORMAT = "rdb-format", "redis", Text(normalized::<rdb::Format>);
    /// Number of voters that the cluster should have
    VOTERS = "voters", "", Count(parsers::servers);
}

/// The declaration of a cluster setting: one row of the table.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The setting's name, which is also the name of its option if it has one.
    pub name: &'static str,
    /// What the setting does.
    pub help: &'static str,
    /// The default as an operator would type it. [`default_of`] returns its stored form.
    pub default: &'static str,
    syntax: Syntax,
}

type Parser<T> = fn(&str) -> Result<T, String>;

/// How a value is parsed, stored and displayed.
#[derive(Clone, Copy, Debug)]
enum Syntax {
    /// Stored as `true` or `false`.
    Switch,
    Count(Parser<usize>),
    /// Stored as a number of bytes.
    Bytes(Parser<u64>),
    /// Stored as a number of milliseconds.
    Time(Parser<Duration>),
    Text(Parser<String>),
    /// Typed as the path of a users file, which the caller replaces with a copy that has one
    /// [`StoredUser`](super::StoredUser) per line.
    Users,
}

impl Setting {
    /// Looks up a setting by name.
    pub const fn named(name: &str) -> Option<&'static Setting> {
        let mut rest = ALL;
        while let [setting, others @ ..] = rest {
            if setting.name.eq_ignore_ascii_case(name) {
                return Some(setting);
            }
            rest = others;
        }
        None
    }

    /// Converts a value that an operator has typed to the form that the cluster stores, in which
    /// equal values have equal text. A path is returned unchanged.
    ///
    /// # Errors
    /// Returns the reason if the value is invalid.
    pub fn parse(&self, text: &str) -> Result<String, String> {
        Ok(match self.syntax {
            Switch => switch(text)?.to_string(),
            Count(parse) => parse(text)?.to_string(),
            Bytes(parse) => parse(text)?.to_string(),
            Time(parse) => parse(text)?.as_millis().to_string(),
            Text(parse) => parse(text)?,
            Users => text.to_owned(),
        })
    }
}

/// Returns the default of a setting in its stored form, which is empty if there is none.
pub fn default_of(name: &str) -> &'static str {
    static STORED: LazyLock<BTreeMap<&str, String>> = LazyLock::new(|| {
        let stored = |it: &Setting| (it.name, it.parse(it.default).expect("defaults are valid"));
        ALL.iter().filter(|it| !it.default.is_empty()).map(stored).collect()
    });
    STORED.get(name).map_or("", String::as_str)
}

/// Formats a setting's value for display, in the form that an operator would type. For users, only
/// their number is shown.
pub(super) fn format_value(name: &str, value: &str) -> String {
    match (Setting::named(name).map(|setting| setting.syntax), value.parse::<u64>()) {
        _ if value.is_empty() => "none".to_owned(),
        _ if name == REDIS_CONF => format!("{} lines about permissions", value.lines().count()),
        (Some(Users), _) if [TOO_MANY_USERS, UNHASHED_USERS].contains(&value) => value.to_owned(),
        (Some(Users), _) => {
            match BTreeSet::from_iter(value.lines().map(|line| line.split(':').next())).len() {
                1 => "1 user".to_owned(),
                count => format!("{count} users"),
            }
        }
        // Always include a unit, because a memory limit without one is read as MiB.
        (Some(Bytes(_)), Ok(bytes @ 1..)) => memory_limit_text(bytes),
        (Some(Time(_)), Ok(ms @ 1..)) => format_exact_duration(Duration::from_millis(ms)),
        _ => value.to_owned(),
    }
}
