//! Cluster settings, which must be the same on all nodes.
//!
//! Settings are replicated state. A [`Change`] is a log entry, and [`ClusterSettings`] are stored
//! in checkpoints and backups. The cluster has at most one value for each setting, and that value
//! takes precedence over a node's own option. It comes from one of three [sources](Source):
//!
//! - An operator's `store config set` replaces any value, and only an operator can replace it.
//! - The cluster *adopts* an option with which a majority of the voters were started.
//! - A client's `CONFIG SET` replaces only the default or a value that came from redis.conf.
//!
//! A node whose own option differs from the cluster's value has a [`Conflict`]. Users and
//! certificates are exceptions: a node's own files always apply on that node, so no
//! setting can open a port that the node's options have restricted.

mod arrivals;
mod catalog;
pub mod directives;
mod eviction;
pub mod parsers;
mod passwords;
mod redis_conf;
mod report;
mod sharding;
#[cfg(test)]
mod tests;
mod user;
mod users;
mod vacancy;
mod values;

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use arrivals::{DATABASE_ARRIVALS, presumed_last_revision};
pub use catalog::*;
pub use directives::setting_for;
pub use eviction::{EvictDatabases, EvictionOrder, EvictionPolicy};
pub use passwords::{FILE_PASSWORDS, FilePasswords};
pub use redis_conf::{
    BY_CLIENT, CONFIG_FILE, GIVES_PASSWORD, IN_FILE, PROTECTED_BY_PASSWORD, REDIS_CONF, RedisConf,
    SAVED,
};
pub use report::{Conflict, SettingsReport, Shown};
pub use sharding::{SHARD_LAYOUT, backup_place_of_shard};
pub use user::{MAX_USERS, PasswordHash, StoredUser, TOO_MANY_USERS, UNHASHED_USERS};
pub use users::{ACL_USER, DEFAULT_USER, DELETED_USER, OLD_PASSWORD, USER};
pub use vacancy::EXPECTED_AS_SHARD;
pub(crate) use vacancy::VACANT_LAYOUT;
pub use values::{Class, KeyspaceEvents, Prefixes, RequiredTls};

/// The setting that records a switchover in progress, which replaces the current voters with other
/// servers. The value names the future voters and the cluster that began the switchover, as in
/// `srv-4 srv-5 #6 in CLUSTER`. Only leaders change it.
pub const SWITCHOVER: &str = "switchover";

/// The hidden setting that lists, as JSON, each run of `store recover` that led to this cluster.
pub const FORKS: &str = "forks";

/// The hidden setting that lists, as JSON, the rivals that have stopped permanently in favor of
/// this cluster. *Rivals* are clusters that descend from the same cluster through `store recover`.
pub const STOPPED_RIVALS: &str = "stopped-rivals";

/// The hidden setting that marks a cluster that has had a watch. From then on, the change history
/// has values. Formats 7 and 8 also set it for a tracking client.
pub const WATCHED: &str = "watched";

/// The hidden setting that marks a cluster that has had a tracking client. From then on, the change
/// history has its full size.
pub const TRACKED: &str = "tracked";

/// The options that describe a node's passwords, and that the cluster never adopts.
const NEVER_ADOPTED: [&str; 2] = [GIVES_PASSWORD, FILE_PASSWORDS];

/// The hidden setting that marks a cluster restored from a backup, until its first start. The
/// options of that start override all settings in the backup.
const RESTORED: &str = "restored";

/// The number of recent order IDs that are remembered so that retries can be recognized. An *order*
/// is an operator's command, such as `store config set`.
const REMEMBERED_ORDERS: usize = 64;

/// The options given to a node that are also cluster settings. Sizes are normalized to bytes and
/// times to milliseconds, so equal values have equal text.
pub type Options = BTreeMap<String, String>;

/// The replicated settings.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// The index of the log entry that made the last change, or 0 if there has been none.
    version: u64,
    entries: BTreeMap<String, Entry>,
    /// The IDs of the most recent operator orders, oldest first.
    orders: Vec<u64>,
    #[serde(skip)]
    layout: sharding::ParsedLayout,
}

/// The value of one setting.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// The value, in the format used by [`Options`].
    pub value: String,
    /// Where the value comes from.
    pub source: Source,
}

/// Where a value comes from.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    /// The options of a majority of the voters.
    Options,
    /// The cluster determined the value itself. For example, it derives the desired number of
    /// voters from the size of its membership.
    Membership,
    /// An *order*: an operator's command, such as `store config set`.
    Operator {
        /// Who issued the order, as reported by the command itself.
        who: String,
        /// The order's random ID, which ensures that the order takes effect only once however often
        /// it is retried.
        order: u64,
    },
}

impl Source {
    /// Returns the source for a client's `CONFIG SET`. It is stored as an `Operator` with a
    /// reserved name.
    fn client() -> Source {
        Source::Operator { who: "CONFIG SET".to_owned(), order: 0 }
    }

    /// Returns whether the source is a client's `CONFIG SET`.
    pub fn is_client(&self) -> bool {
        *self == Source::client()
    }
}

/// New values for some settings, which take effect together.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change {
    /// Where the values come from.
    pub source: Source,
    /// The new values by setting name. `None` unsets a setting.
    pub values: BTreeMap<String, Option<String>>,
}

impl Change {
    /// Creates a change to a single setting.
    pub fn of(source: Source, name: &str, value: Option<String>) -> Change {
        Change { source, values: BTreeMap::from([(name.to_owned(), value)]) }
    }

    /// Describes the change as the equivalent commands, omitting password hashes.
    pub fn in_words(&self) -> String {
        let commands =
            self.values.iter().map(|(name, value)| match (name.strip_prefix(USER), value) {
                (Some(user), Some(value)) if value.is_empty() || value == DELETED_USER => {
                    format!("user remove {user}")
                }
                (Some(user), Some(_)) => format!("user set {user}"),
                _ if name == SHARD_LAYOUT => "change of the shard layout".to_owned(),
                _ if name == DATABASE_ARRIVALS => "arrival of a database".to_owned(),
                (_, None) if name == SWITCHOVER => "end of the switchover".to_owned(),
                (_, Some(to)) if name == SWITCHOVER => format!("switchover {to}"),
                (_, None) => format!("config unset {name}"),
                (None, Some(value)) => {
                    format!("config set {name} {}", catalog::format_value(name, value))
                }
            });
        commands.collect::<Vec<_>>().join(", ").replace(char::is_control, " ")
    }
}

impl ClusterSettings {
    /// Returns the index of the log entry that made the last change. Within one cluster, equal
    /// versions imply equal settings.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Applies `change`, which comes from the log entry at `index`.
    pub fn apply(&mut self, index: u64, change: Change) {
        if self.has_applied(&change) {
            return;
        }
        if let Source::Operator { order, .. } = change.source {
            self.orders.drain(..self.orders.len().saturating_sub(REMEMBERED_ORDERS - 1));
            self.orders.push(order);
        }
        self.version = index;
        self.layout.clear();
        // Changing a user drops the user's old password, unless the change sets that password
        // again.
        for name in change.values.keys() {
            self.entries.remove(&format!("{name}{OLD_PASSWORD}"));
        }

        // Values adopted from the servers' options do not replace those that an operator has set,
        // except at the first start after a restore.
        let defers_to_operator = change.source == Source::Options && !self.is_restored();
        for (name, value) in change.values {
            match value {
                _ if defers_to_operator && self.is_set_by_operator(&name) => None,
                Some(value) => {
                    self.entries.insert(name, Entry { value, source: change.source.clone() })
                }
                None => self.entries.remove(&name),
            };
        }
    }

    /// Applies a client's change, which comes from the log entry at `index`. For a user and for the
    /// shard layout, an empty value removes the entry.
    pub fn set_by_client(&mut self, index: u64, name: &[u8], value: &[u8]) {
        let [name, value] = [name, value].map(|text| String::from_utf8_lossy(text).into_owned());
        self.version = index;
        self.layout.clear();
        self.entries.remove(&format!("{name}{OLD_PASSWORD}"));
        match value.is_empty() && (name.starts_with(USER) || name == SHARD_LAYOUT) {
            true => self.entries.remove(&name),
            false => self.entries.insert(name, Entry { value, source: Source::client() }),
        };
    }

    /// Returns the changes that clients have made since the settings were `earlier`.
    pub fn set_by_clients_since(&self, earlier: &ClusterSettings) -> Change {
        let by_clients = self.entries.iter().filter(|(_, entry)| entry.source.is_client());
        let changed = by_clients.filter(|(name, entry)| earlier.entry(name) != Some(entry));
        let removed_users = earlier
            .entries
            .iter()
            .filter(|(name, it)| it.value.starts_with(ACL_USER) && self.entry(name).is_none());
        let changed = changed.map(|(name, entry)| (name.clone(), Some(entry.value.clone())));
        let values = changed
            .chain(removed_users.map(|(name, _)| (name.clone(), Some(String::new()))))
            .collect();
        Change { source: Source::client(), values }
    }

    /// Returns the future voters of the recorded switchover, and the ID of the cluster that began
    /// it.
    pub fn switchover(&self) -> Option<(&str, &str)> {
        self.entry(SWITCHOVER)?.value.rsplit_once(" in ")
    }

    /// Returns the keyspace notifications that the settings enable.
    pub fn keyspace_events(&self) -> KeyspaceEvents {
        self.get(NOTIFY_KEYSPACE_EVENTS).unwrap_or_default()
    }

    /// Returns whether `change` is a retry of an operator's command that has already taken effect.
    pub fn has_applied(&self, change: &Change) -> bool {
        matches!(change.source, Source::Operator { order, .. } if self.orders.contains(&order))
    }

    /// Returns the settings for a new cluster that is restored from a backup of this one. The new
    /// cluster has different servers, and must not serve the same slots. It keeps the backup
    /// schedule, because each cluster touches only the files that are named after its own id.
    #[must_use]
    pub fn for_restore(&self) -> ClusterSettings {
        let mut kept = self.clone();
        let dropped = [VOTERS, FORKS, STOPPED_RIVALS];
        kept.entries.retain(|name, _| !dropped.contains(&name.as_str()));
        kept.suspend_shard();
        if !kept.entries.is_empty() {
            kept.entries.insert(
                RESTORED.to_owned(),
                Entry { value: true.to_string(), source: Source::Options },
            );
        }
        kept
    }

    /// Returns these settings without the scheduled backups.
    #[must_use]
    pub fn without_backups(&self) -> ClusterSettings {
        let mut kept = self.clone();
        kept.entries.retain(|name, _| name != BACKUP_TO && name != KEEP_LOG);
        kept
    }

    /// Returns whether the settings come from a backup and the options of the first start have not
    /// been adopted yet.
    pub fn is_restored(&self) -> bool {
        self.entries.contains_key(RESTORED)
    }

    /// Returns the cluster's entry for a setting.
    pub fn entry(&self, name: &str) -> Option<&Entry> {
        self.entries.get(name)
    }

    /// Returns the cluster's value of a setting, or `None` if it is unset or this release cannot
    /// parse it.
    pub fn get<T: FromStr>(&self, name: &str) -> Option<T> {
        self.entry(name)?.value.parse().ok()
    }

    /// Returns the effective value on a node with the given `options`, or `None` if the default
    /// applies.
    pub fn at<T: FromStr>(&self, options: &Options, name: &str) -> Option<T> {
        self.get(name).or_else(|| options.get(name)?.parse().ok())
    }

    /// Returns the subset of `options` that the cluster would adopt if a majority of its voters had
    /// them.
    pub fn adoptable(&self, options: &Options) -> Options {
        // The first start after a restore overrides the backup with all of its options, apart from
        // those that are never adopted and directives that its redis.conf does not set.
        if self.is_restored() {
            let is_excluded = |name: &str, value: &str| {
                NEVER_ADOPTED.contains(&name) || name.starts_with(IN_FILE) && value.is_empty()
            };
            return options
                .clone()
                .into_iter()
                .filter(|(name, value)| !is_excluded(name, value))
                .collect();
        }
        // Setting either of these options changes behavior even if the value equals the default.
        let unset = [MAX_ITEM_SIZE, DEAD_AFTER].into_iter().filter(|it| self.entry(it).is_none());
        let given = unset.filter_map(|name| options.get_key_value(name));
        let candidates = self
            .differing_options(options)
            .chain(given)
            .filter(|(it, _)| !self.is_set_by_operator(it));
        candidates.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// Returns the options in `own` that differ from the cluster's values. An option from
    /// redis.conf does not count as different if a client has overridden it with `CONFIG SET`.
    fn differing_options<'a>(
        &self,
        own: &'a Options,
    ) -> impl Iterator<Item = (&'a String, &'a String)> {
        own.iter().filter(|(name, value)| match self.value_or_default(name) {
            _ if NEVER_ADOPTED.contains(&name.as_str()) => false,
            // While the node is still hashing its passwords, its users differ only from a cluster
            // that has no users file.
            cluster if *name == AUTH_FILE && *value == UNHASHED_USERS => cluster.is_empty(),
            cluster if cluster == *value => false,
            _ => {
                !(self.is_from_file(name, value)
                    && self.entry(name).is_some_and(|it| it.source.is_client()))
            }
        })
    }

    pub(crate) fn value_or_default(&self, name: &str) -> &str {
        match self.entry(name) {
            Some(entry) => &entry.value,
            None if name == CLUSTER_CLIENTS && self.expects_cluster_clients() => "true",
            None => default_of(name),
        }
    }

    /// Returns whether an operator has set `name`. A client's `CONFIG SET` does not count.
    pub fn is_set_by_operator(&self, name: &str) -> bool {
        let source = self.entry(name).map(|entry| &entry.source);
        source.is_some_and(|it| matches!(it, Source::Operator { .. }) && !it.is_client())
    }
}
