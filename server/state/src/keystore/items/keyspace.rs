//! The table together with the state that determines which of its items are alive.
//!
//! Expiry, flushes and prefix deletes leave their items in the table until the background sweep
//! frees them. Lookups for clients therefore go through [`Keyspace`], which filters them out.

use std::sync::Arc;

use model::item::{CHANNELS_DB, Db, SCRIPTS_DB, Stamp};
use model::shards::Layout;
use model::transaction::Size;

use super::item_ref::ItemRef;
use super::position::{Position, Tombstones};
use super::sums::Sums;
use super::table::Table;

pub(crate) struct Keyspace {
    /// All items, including dead ones that have not been swept yet.
    pub(crate) table: Table,
    pub(crate) position: Position,
    /// The deleted prefixes, which frozen keystores share.
    pub(crate) tombstones: Arc<Tombstones>,
    pub(crate) sums: Sums,
    /// This server's latest estimate of the cluster's time.
    pub(crate) estimated_time_ms: u64,
    /// The shard's layout, if the table may have [foreign](Layout::may_have_foreign_items) items.
    pub(crate) layout: Option<Arc<Layout>>,
}

impl Keyspace {
    pub(crate) fn new(table: Table, position: Position, sums: Sums) -> Self {
        let tombstones = Arc::default();
        Keyspace { table, position, tombstones, sums, estimated_time_ms: 0, layout: None }
    }

    /// Returns whether `key` is *foreign*, which means that it belongs to a slot that this shard
    /// does not hold. A foreign item causes no events, and only a move of slots may change it.
    #[inline]
    pub(crate) fn is_foreign(&self, db: Db, key: &[u8]) -> bool {
        self.layout.as_ref().is_some_and(|layout| !layout.holds_key(db, key))
    }

    /// Returns whether `item` must stay in the table. An expired item does until its half-second
    /// expiry step ends, although clients can no longer see it.
    #[inline]
    pub(crate) fn is_retained(&self, item: ItemRef<'_>) -> bool {
        self.position.alive.is_retained(item, &self.tombstones)
    }

    /// Returns whether clients can see `item`.
    #[inline]
    pub(crate) fn is_visible(&self, item: ItemRef<'_>) -> bool {
        self.position.alive.is_visible(item, &self.tombstones)
    }

    /// Returns whether `item` is alive according to the replicated clock, even if it is already
    /// hidden from reads.
    pub(crate) fn is_alive(&self, item: ItemRef<'_>) -> bool {
        self.is_retained(item) && !(1..=self.clock_ms()).contains(&item.deadline_ms())
    }

    /// Returns the item under `key` if clients can see it.
    #[inline]
    pub(crate) fn find_item(&self, hash: u64, key: &[u8]) -> Option<ItemRef<'_>> {
        self.table.get(hash, key).filter(|item| self.is_visible(*item))
    }

    #[inline]
    pub(crate) fn get(&self, db: Db, key: &[u8]) -> Option<ItemRef<'_>> {
        self.find_item(self.table.hash_in(db, key), key)
    }

    #[inline]
    pub(crate) fn size(&self, db: Db) -> Size {
        self.sums.size(self.table.databases.id(db))
    }

    /// Returns the number of items, excluding scripts and subscriptions.
    pub(crate) fn len(&self) -> u64 {
        let internal = self.size(SCRIPTS_DB).items + self.size(CHANNELS_DB).items;
        self.position.sum.items.wrapping_sub(internal)
    }

    /// Returns the replicated clock, which only log entries advance.
    #[inline]
    pub(crate) fn clock_ms(&self) -> u64 {
        self.position.alive.clock_ms
    }

    /// Returns this server's estimate of the current time, which is never before the replicated
    /// clock. It does not affect which items are alive.
    #[inline]
    pub(crate) fn now_ms(&self) -> u64 {
        self.clock_ms().max(self.estimated_time_ms)
    }

    #[inline]
    pub(crate) fn now_stamp(&self) -> Stamp {
        Stamp { clock_ms: self.now_ms(), ..self.position.stamp() }
    }

    /// Returns when the item under `key` will expire or be removed by a delayed flush, whichever
    /// comes first. Returns `None` if neither will happen or the item is already gone.
    pub(crate) fn expires_at_ms(&self, db: Db, key: &[u8]) -> Option<u64> {
        let item = self.table.get_in(db, key)?;
        let survives_flush = db != 0 || (self.position.keeps_locks() && item.view().is_lock());
        let ends = [item.deadline_ms(), if survives_flush { 0 } else { self.position.flush_at_ms }];
        let end_ms = ends.into_iter().filter(|end_ms| *end_ms != 0).min();
        end_ms.filter(|end_ms| *end_ms > self.clock_ms() && self.is_retained(item))
    }
}
