//! What a transaction reads: the items, and facts about the cluster.

use std::cell::Cell;
use std::collections::BTreeSet;

use bytes::Bytes;
use collections::Tree;
use collections::types::{FieldDeadlines, StringView};

use super::baseline::Baseline;
use super::hot_keys::HotKeys;
use super::interpreter::KillSwitch;
use super::saves::Saves;
use super::sightings::Sightings;
use crate::operation::{DATABASES, EventId, ItemType, Stamp};
use crate::settings::{ClusterSettings, EvictionPolicy, KeyspaceEvents};

/// An item of the keystore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stored {
    /// How its value is to be read.
    pub item_type: ItemType,
    /// The bytes of a string, or the packed entries of a collection. With a tree, the totals of that.
    pub value: Bytes,
    /// The entries of a large collection, or the chunks of a string.
    pub tree: Option<Box<Tree>>,
    /// The flags of memcached's clients.
    pub flags: u32,
    /// When it expires, on the replicated clock; 0 for never.
    pub deadline_ms: u64,
    /// Its cas token.
    pub cas: u64,
    /// The index of the entry that has changed it last, or has swapped its database.
    pub revision: u64,
}

impl Stored {
    /// The bytes of an item that is a string.
    pub fn string(&self) -> StringView<'_> {
        StringView::of_item(&self.value, self.tree.as_deref())
    }

    /// The deadlines of its fields, if it is a hash that has any.
    #[inline]
    pub fn field_deadlines(&self) -> Option<FieldDeadlines<'_>> {
        FieldDeadlines::of(self.tree.as_deref().filter(|_| self.item_type == ItemType::Hash)?)
    }
}

/// The state that a transaction runs against. It does not change meanwhile.
pub trait Source {
    /// The time at which the transaction runs.
    fn now(&self) -> Stamp;

    /// The deadlines up to this one have passed. For a read, [`Source::now`] may be later: that is
    /// one server's estimate, which must not decide what a client sees.
    fn passed_ms(&self) -> u64 {
        self.now().clock_ms
    }

    /// The index of the last entry that this state includes.
    fn revision(&self) -> u64;

    /// The last cas token.
    fn cas_counter(&self) -> u64;

    /// A number that clients cannot foresee, another one at each call.
    fn random(&self) -> u64;

    /// The item under `key`.
    fn get(&self, db: u8, key: &[u8]) -> Option<Stored>;

    /// Like [`Source::get`], and the item counts as used, so it is evicted later.
    fn read(&self, db: u8, key: &[u8]) -> Option<Stored> {
        self.get(db, key)
    }

    /// Whether a key without an item may have had one that was stored after `revision`.
    fn was_stored_after(&self, db: u8, key: &[u8], revision: u64) -> bool;

    /// The keys of the [locks](crate::operation::ItemView::is_lock).
    fn locks(&self) -> BTreeSet<Bytes> {
        BTreeSet::new()
    }

    /// The size of a database.
    fn size(&self, db: u8) -> Size;

    /// The number of keys that entries have changed which are not applied yet. [`Source::size`]
    /// examines each.
    fn unapplied_keys(&self, _db: u8) -> usize {
        0
    }

    /// Visits the keys in one small part of a database, and returns the cursor of the next part and
    /// the number of items that it has examined. Cursor 0 is the first part, and follows the last.
    /// A cursor of another server begins anew.
    fn scan(&self, db: u8, cursor: u64, visit: &mut dyn FnMut(&[u8], ItemType)) -> (u64, usize);

    /// The cursor of a random part, for [`Source::scan`].
    fn random_cursor(&self) -> u64 {
        0
    }

    /// The seconds since the item under `key` was last used on this server.
    fn idle_s(&self, _db: u8, _key: &[u8]) -> u64 {
        0
    }

    /// What this server remembers of the consumers of streams.
    fn sightings(&self) -> Option<&Sightings> {
        None
    }

    /// What `INFO` and its like tell.
    fn facts(&self) -> Facts;

    /// The cluster's settings in this state.
    fn settings(&self) -> Option<&ClusterSettings> {
        None
    }

    /// [`ClusterSettings::keyspace_events`], without a search.
    fn keyspace_events(&self) -> KeyspaceEvents {
        KeyspaceEvents::default()
    }

    /// The long and the public queues, as this server has measured them last.
    fn longest(&self) -> &[Measured] {
        &[]
    }

    /// The size of the history.
    fn history_bytes(&self) -> usize {
        0
    }

    /// The events of a prefix that the history has. It examines all events.
    fn history(&self, _db: u8, _prefix: &[u8]) -> HistorySummary {
        HistorySummary::default()
    }
}

/// What a transaction has learned about its place in the log.
#[derive(Default)]
pub(crate) struct Learned {
    pub(crate) time: bool,
    pub(crate) revision: Cell<bool>,
}

/// See [`Source::longest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Measured {
    /// A list, a stream or a sorted set.
    pub item_type: ItemType,
    /// Its database.
    pub db: u8,
    /// Its key.
    pub key: Bytes,
    /// The number of its elements.
    pub length: usize,
    /// What waits in it.
    pub backlog: Backlog,
}

impl Measured {
    /// Of each type, so many of the longest are reported, whatever their keys.
    pub const RANKS: usize = 10;
}

/// The work that waits in a queue. For a stream, it is that of its slowest group.
#[derive(Clone, PartialEq, Eq, Default, Debug, serde::Serialize, serde::Deserialize)]
pub struct Backlog {
    /// The elements of a list, the due members of a sorted set, or a group's lag and pending entries.
    pub waiting: u64,
    /// For how long something has waited while nothing was taken.
    pub undrained_secs: u64,
    /// The number of a stream's groups.
    pub groups: u64,
    /// The entries that the group has read, but not acknowledged.
    pub pending: u64,
    /// The name of the group. It is as secret as the key.
    pub group: Option<String>,
}

/// See [`Source::history`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct HistorySummary {
    /// The oldest place after which the history has all events.
    pub oldest: EventId,
    /// No event is after this place.
    pub newest: EventId,
    /// The number of all its events.
    pub examined: usize,
    /// The number of the events of the prefix.
    pub events: usize,
    /// The first of these, encoded. Empty if there is none.
    pub first: Bytes,
    /// The last one.
    pub last: Bytes,
}

/// The size of a database. Expired items count for up to half a second more.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Size {
    /// The number of items.
    pub items: u64,
    /// Those of them that expire.
    pub expiring: u64,
    /// Their memory, in bytes.
    pub bytes: u64,
}

/// Facts about the server that runs a transaction, and about its cluster.
#[derive(Clone, Default, Debug)]
#[allow(missing_docs, reason = "the names say it")]
pub struct Facts {
    pub server_name: String,
    pub cluster: String,
    pub pid: u32,
    pub port: u16,
    pub uptime_s: u64,
    pub voters: usize,
    pub connections: u64,
    pub waiters: u64,
    pub memory_bytes: u64,
    pub peak_memory_bytes: u64,
    pub resident_bytes: u64,
    /// The memory of the machine, or the limit of the container.
    pub usable_bytes: u64,
    /// 0 for none.
    pub memory_limit_bytes: u64,
    pub policy: EvictionPolicy,
    /// The memory of the scripts that may be evicted.
    pub cached_script_bytes: u64,
    pub hits: u64,
    pub misses: u64,
    pub writes: u64,
    pub evictions: u64,
    pub expirations: u64,
    /// The totals of `INFO` at the last `CONFIG RESETSTAT`.
    pub baseline: Baseline<5>,
    /// For each database; 0 if none of its items expires.
    pub mean_deadlines_ms: [u64; DATABASES as usize],
    pub is_log_failing: bool,
    pub is_checkpoint_failing: bool,
    pub is_checkpointing: bool,
    pub log_bytes: u64,
    pub saves: Saves,
    /// The Unix time of the last checkpoint, or else of the start.
    pub saved_at_s: u64,
    pub hot_keys: HotKeys,
    /// That of the script which holds up the writes, if there is one.
    pub running_script: Option<KillSwitch>,
}
