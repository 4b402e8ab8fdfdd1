//! Secondary indexes for finding items without scanning the table. None of them is replicated.

pub(super) mod deadlines;
mod expiring_fields;
mod keys;
mod locks;
mod longest_queues;
mod miss_reasons;
pub(super) mod removals;
mod script_cache;

use model::commands::draft::LastSeenTimes;
use model::item::{ItemType, ItemView, SCRIPTS_DB};

use crate::keystore::items::{DatabaseId, ItemRef};
use deadlines::Deadlines;
use expiring_fields::ExpiringFields;
use keys::KeyIndex;
use locks::Locks;
use longest_queues::LongestQueues;
use miss_reasons::MissReasons;
use removals::Removals;
use script_cache::ScriptCache;

pub use keys::{common_prefix, index_key};

#[derive(Default)]
pub(crate) struct Indexes {
    /// The ordered index of keys. Code that inserts an item under a new key must add the key here.
    pub(crate) keys: KeyIndex,
    pub(crate) deadlines: Deadlines,
    pub(crate) expiring_fields: ExpiringFields,
    pub(crate) locks: Locks,
    pub(crate) longest: LongestQueues,
    pub(crate) script_cache: ScriptCache,
    pub(crate) miss_reasons: MissReasons,
    pub(crate) removals: Removals,
    /// The times at which stream consumers were last seen, if this server has not yet written those
    /// times to their streams.
    pub(crate) sightings: LastSeenTimes,
    /// Whether any item was ever stored with the `stale` mark, which means that its value is out of
    /// date and is served only until it is replaced. While this is false, reads need not check for
    /// stale items to claim.
    pub(crate) may_be_stale: bool,
}

/// What the indexes need to know about an overwritten item. The default value means that there was
/// no item.
#[derive(Clone, Copy, Default)]
pub(crate) struct Replaced {
    pub(crate) deadline_ms: u64,
    /// Whether the item was a hash. If so, `expiring_fields` must be updated even if the new item
    /// has another type.
    pub(crate) was_hash: bool,
}

impl Indexes {
    /// Updates the indexes for an item that was stored in the table. `head` holds its decoded
    /// fields.
    #[inline(always)]
    pub(crate) fn stored(
        &mut self,
        hash: u64,
        item: ItemRef<'_>,
        head: &ItemView<'_>,
        old: Replaced,
    ) {
        self.may_be_stale |= head.marks.stale;
        self.locks.stored(item);
        self.longest.stored(head.item_type, hash, item);
        self.deadlines.change(hash, old.deadline_ms, head.deadline_ms);
        if old.was_hash || head.item_type == ItemType::Hash {
            self.expiring_fields.stored(hash, item);
        }
        if head.db == SCRIPTS_DB {
            self.script_cache.stored(item);
        }
    }

    /// Updates the indexes, except `removals`, for an item that was removed from the table.
    #[inline]
    pub(crate) fn removed(&mut self, hash: u64, item: ItemRef<'_>) {
        self.locks.removed(item);
        self.deadlines.change(hash, item.deadline_ms(), 0);
        self.expiring_fields.removed(hash, item);
        if item.database() == DatabaseId::initial_for(SCRIPTS_DB) {
            self.script_cache.removed(item);
        }
    }

    /// Merges in the indexes built from another part of the same checkpoint.
    pub(crate) fn merge(&mut self, other: Indexes) {
        self.may_be_stale |= other.may_be_stale;
        self.locks.merge(other.locks);
        self.longest.merge(other.longest);
        self.deadlines.merge(other.deadlines);
        self.expiring_fields.merge(other.expiring_fields);
        self.script_cache.merge(&other.script_cache);
    }
}
