//! The entire state as of one entry: freezing it for a checkpoint, and restoring it from one.
//!
//! The hash table of items is divided into *partitions*. A [`FrozenKeystore`] snapshot shares the
//! partitions with the live keystore instead of copying their items, and a [`Restorer`] rebuilds
//! them. A checkpoint stores the items in smaller units, called *groups* (see
//! `items/placement.rs`). A group consists of *subtables*, which are small hash tables. The *sums*
//! are running totals of the items' count, memory and content hashes.
//!
//! A prefix delete does not remove its items immediately. It leaves a *tombstone* that hides them
//! until the *sweep*, a background pass over the table, removes them. A snapshot may therefore hold
//! deleted items, and must filter them out.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use collections::{Entries, Tree};
use model::item::{Db, ItemView};
use model::settings::ClusterSettings;

use crate::keystore::dataset::Dataset;
use crate::keystore::feeds::{History, Ring};
use crate::keystore::indexes::removals::Removals;
use crate::keystore::indexes::{Indexes, Replaced};
use crate::keystore::items::{
    Databases, Due, HiddenItems, Item, ItemLiveness, ItemRef, KeyHasher, Keyspace, NewItem,
    PARTITIONS, Partition, Position, RestoredPiece, SUBTABLES, SUBTABLES_PER_GROUP,
    SUBTABLES_PER_PARTITION, Sum, Sums, Table, Tombstones, UsageCell, group_of, hash_in_db,
    partition_of, partition_subtable_of,
};
use crate::keystore::sessions::Sessions;

pub use super::program::Program;

/// An immutable snapshot of the keystore. It is cheap to create and can be sent to another thread.
///
/// A snapshot keeps its items alive, so an item that is overwritten in the meantime takes memory
/// twice. If one pass over the items is enough, use `into_groups` or `visit_and_release`,
/// which release the items as they proceed.
#[derive(Clone)]
pub struct FrozenKeystore {
    /// The partitions that may have items, with their numbers in the table, in ascending order.
    partitions: Vec<(usize, Partition)>,
    position: Position,
    tombstones: Arc<Tombstones>,
    /// Whether the sums exclude all items that tombstones cover. See
    /// [`FrozenKeystore::with_exact_sums`].
    has_exact_sums: bool,
    /// The number of internal items. This is unrelated to [`HiddenItems`], which hides expired and
    /// flushed items from reads.
    hidden_items: u64,
    /// The state other than the items.
    pub sections: Sections,
    hasher: KeyHasher,
    retained_bytes: RetainedBytes,
}

/// The contents of a checkpoint other than its position and its items.
#[derive(Clone, Default)]
pub struct Sections {
    /// The sessions, which are used to recognize retried writes.
    pub sessions: Sessions,
    /// The cluster's settings.
    pub settings: Arc<ClusterSettings>,
    /// The mapping from database numbers to ids, which swaps modify.
    pub databases: Databases,
    /// The most recent events for watches, or `None` if they were omitted.
    pub history: Option<History>,
    /// The most recent Pub/Sub messages, or `None` if they were omitted.
    pub ring: Option<Ring>,
    /// The encoded parts of a *series* (a transaction that spans several entries) whose last part
    /// has not arrived yet. Each must be a valid encoded part.
    pub parts: Vec<Bytes>,
    /// The state of a program that embeds this server.
    pub program: Bytes,
}

impl FrozenKeystore {
    pub(crate) fn new(data: &Dataset, sections: Sections) -> Self {
        let Keyspace { table, position, tombstones, .. } = &data.keyspace;
        let counter = Arc::clone(&data.sweeper.retained_bytes);
        FrozenKeystore {
            partitions: table.occupied_partitions().map(|(at, it)| (at, it.clone())).collect(),
            position: position.clone(),
            tombstones: Arc::clone(tombstones),
            has_exact_sums: tombstones.is_empty(),
            hidden_items: position.sum.items.wrapping_sub(data.keyspace.len()),
            sections,
            hasher: table.hasher(),
            retained_bytes: RetainedBytes { at_freeze: counter.load(Ordering::Relaxed), counter },
        }
    }

    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.position.applied
    }

    /// Makes the snapshot's totals exact. Items that a prefix delete has removed are still counted
    /// until the sweep reaches them, so this subtracts them. If there may be such items, it
    /// examines every item.
    pub fn with_exact_sums(mut self) -> Self {
        if !self.has_exact_sums {
            self.has_exact_sums = true;
            let alive = &self.position.alive;
            let tombstones = &self.tombstones;
            let items = self.partitions.iter().flat_map(|(_, partition)| partition.items());
            items
                .filter(|item| alive.is_counted(*item) && tombstones.covers(*item))
                .for_each(|item| self.position.sum.subtract(Sum::of(item)));
        }
        self
    }

    /// Returns whether the sums count only live items.
    pub fn has_exact_sums(&self) -> bool {
        self.has_exact_sums
    }

    /// Returns the number of items, including scripts and subscriptions.
    pub fn len(&self) -> u64 {
        self.position.sum.items
    }

    /// Returns the number of internal items, which clients cannot see.
    pub fn hidden_items(&self) -> u64 {
        self.hidden_items
    }

    /// Returns whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over the items of all databases, including scripts, in no particular order.
    /// Deadlines are converted to Unix time.
    pub fn items(&self) -> impl Iterator<Item = ItemView<'_>> {
        let stamp = self.position.stamp();
        let items = self.partitions.iter().flat_map(|(_, partition)| partition.items());
        let shown = items.filter(|item| self.position.alive.is_visible(*item, &self.tombstones));
        let views = shown.map(|item| item.view_in(self.db_of(item)));
        views.map(move |item| ItemView {
            deadline_ms: stamp.deadline_in_unix_ms(item.deadline_ms),
            ..item
        })
    }

    /// Returns the number of the database that holds `item`.
    pub(crate) fn db_of(&self, item: ItemRef<'_>) -> Db {
        self.sections.databases.number(item.database())
    }

    fn partition(&self, number: usize) -> Option<&Partition> {
        let found = self.partitions.binary_search_by_key(&number, |(number, _)| *number);
        found.ok().map(|found| &self.partitions[found].1)
    }

    /// Returns the item under `key`, whatever its type, if it is
    /// [listed](FrozenKeystore::is_listed).
    pub(crate) fn get(&self, hash: u64, key: &[u8]) -> Option<ItemRef<'_>> {
        let item = self.partition(partition_of(hash))?.get(hash, key)?;
        self.is_listed(item).then_some(item)
    }

    /// Returns whether listings may show `item`. It must be visible, and must not belong to a slot
    /// that this cluster does not hold.
    fn is_listed(&self, item: ItemRef<'_>) -> bool {
        self.position.alive.is_visible(item, &self.tombstones)
            && !self.sections.settings.is_foreign(self.db_of(item), item.key())
    }

    /// Returns this snapshot without its history and its messages, and undoes
    /// `Keystore::hide_until`, with which a leader hides expired items while it cannot log the
    /// current time. Those items become visible again, because no log entry has removed them yet.
    pub(crate) fn without_hiding(mut self) -> Self {
        self.position.alive.hidden = HiddenItems::default();
        self.without_history()
    }

    /// Iterates over the [listed](FrozenKeystore::is_listed) items in subtable `at` of the table.
    pub(crate) fn subtable(&self, at: usize) -> impl Iterator<Item = ItemRef<'_>> {
        let partition = self.partition(at / SUBTABLES_PER_PARTITION);
        let items =
            partition.into_iter().flat_map(move |it| it.subtable(at % SUBTABLES_PER_PARTITION));
        items.filter(|item| self.is_listed(*item))
    }

    /// Consumes the snapshot and yields its non-empty groups with their numbers. A partition is
    /// released once the iterator has passed it and its groups have been dropped.
    pub fn into_groups(self) -> impl Iterator<Item = (usize, LiveGroup)> {
        let alive = self.position.alive;
        let tombstones = self.tombstones;
        self.partitions.into_iter().flat_map(move |(number, partition)| {
            let alive = alive.clone();
            let tombstones = Arc::clone(&tombstones);
            let subtables = partition.filled_subtables();
            let mut firsts = Vec::from_iter(subtables.map(|it| it - it % SUBTABLES_PER_GROUP));
            firsts.dedup();
            firsts.into_iter().map(move |first| {
                let group = LiveGroup {
                    partition: partition.clone(),
                    subtables: first..first + SUBTABLES_PER_GROUP,
                    alive: alive.clone(),
                    tombstones: Arc::clone(&tombstones),
                };
                ((number * SUBTABLES_PER_PARTITION + first) / SUBTABLES_PER_GROUP, group)
            })
        })
    }

    /// Consumes the snapshot, and calls `visit` with one part of it after another. Each part has
    /// the items of one partition, which is released afterwards. The totals of a part are those of
    /// the entire snapshot.
    ///
    /// # Errors
    /// Stops at the first error of `visit` and returns it.
    pub fn visit_and_release<E>(
        mut self,
        mut visit: impl FnMut(&FrozenKeystore) -> Result<(), E>,
    ) -> Result<(), E> {
        std::mem::take(&mut self.partitions).into_iter().try_for_each(|partition| {
            self.partitions = vec![partition];
            visit(&self)
        })
    }

    /// Returns this snapshot without its event history and its messages.
    #[must_use]
    pub fn without_history(mut self) -> Self {
        self.sections.history = None;
        self.sections.ring = None;
        self
    }

    /// Returns the cluster's settings.
    pub fn settings(&self) -> &ClusterSettings {
        &self.sections.settings
    }

    /// Adapts this snapshot to be the initial state of a new cluster. This adjusts the settings,
    /// and drops any unfinished series, the event history and the Pub/Sub messages.
    pub fn for_restore(mut self) -> Self {
        self.sections.settings = Arc::new(self.settings().for_restore());
        self.sections.parts.clear();
        self.without_history()
    }

    /// Returns the applied index, the clock and the counters.
    pub fn position(&self) -> &Position {
        &self.position
    }

    /// Returns the hasher that assigned the keys to their groups.
    pub fn hasher(&self) -> KeyHasher {
        self.hasher
    }

    /// Returns a counter of the bytes of items that have been overwritten or deleted since the
    /// freeze, but that this or another snapshot keeps alive. The count never decreases.
    pub fn retained_bytes(&self) -> RetainedBytes {
        self.retained_bytes.clone()
    }
}

impl std::fmt::Debug for FrozenKeystore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Frozen").field("position", &self.position).finish_non_exhaustive()
    }
}

/// The live items of one group of the table.
pub struct LiveGroup {
    partition: Partition,
    /// The group's subtables within the partition.
    subtables: Range<usize>,
    alive: ItemLiveness,
    tombstones: Arc<Tombstones>,
}

impl LiveGroup {
    pub fn items(&self) -> impl Iterator<Item = ItemRef<'_>> {
        let items = self.subtables.clone().flat_map(|subtable| self.partition.subtable(subtable));
        items.filter(|item| self.alive.is_retained(*item, &self.tombstones))
    }
}

/// A counter of the memory that snapshots keep alive. See [`FrozenKeystore::retained_bytes`].
#[derive(Clone)]
pub struct RetainedBytes {
    counter: Arc<AtomicU64>,
    at_freeze: u64,
}

impl RetainedBytes {
    /// Returns the total size of the items that have been kept alive since the freeze.
    pub fn bytes(&self) -> u64 {
        self.counter.load(Ordering::Relaxed) - self.at_freeze
    }
}

/// Rebuilds some of the table's groups from a checkpoint. Several restorers can work in parallel on
/// disjoint groups.
pub struct Restorer {
    /// For each partition, the part that this restorer has rebuilt, if any.
    pieces: Vec<Option<RestoredPiece>>,
    hasher: KeyHasher,
    expected_items: u64,
    sum: Sum,
    sums: Sums,
    indexes: Indexes,
    /// An item whose tree has only been partly restored.
    partial_item: Option<(Item, Tree)>,
}

impl Restorer {
    /// Creates a restorer. `expected_items` is the approximate number of items in the entire
    /// keystore, and is used to size the tables.
    pub fn new(hasher: KeyHasher, expected_items: u64) -> Self {
        let pieces = (0..PARTITIONS).map(|_| None).collect();
        let (sum, sums, indexes) = Default::default();
        Restorer { pieces, hasher, expected_items, sum, sums, indexes, partial_item: None }
    }

    /// Adds an encoded item, or the next [piece](Tree::pieces) of the previous item's tree. A large
    /// collection keeps its elements in a tree, whose pieces follow the item in a checkpoint.
    ///
    /// # Errors
    /// Fails if the bytes are invalid, the key already exists, or the key does not belong to
    /// `group`. The last check is skipped if `group` is `None`.
    pub fn put(&mut self, group: Option<usize>, bytes: &[u8]) -> Result<(), &'static str> {
        let (item, tree) = match self.partial_item.take() {
            // A new item. Unless it has a tree, whose pieces follow, it is already complete.
            None => {
                let usage = UsageCell::default();
                let item = ItemRef::decode(bytes, &usage).ok_or("these bytes are no item")?;
                if item.totals().is_none() {
                    return self.insert(group, NewItem::of(item));
                }
                (item.to_item(), Tree::default())
            }
            Some(_) if !Entries(bytes).are_valid() => return Err("these bytes are no entries"),
            Some((item, mut tree)) => {
                tree.append(bytes);
                (item, tree)
            }
        };

        // The item records the totals of its complete tree, which show whether more pieces follow.
        match item.borrowed().totals() {
            Some(totals) if totals == tree.totals() => {
                self.insert(group, NewItem::Boxed(Item::copy_of(item.borrowed(), Some(&tree))))
            }
            Some(totals) if totals.bytes > tree.totals().bytes => {
                self.partial_item = Some((item, tree));
                Ok(())
            }
            _ => Err("the entries of a collection are not those that were written"),
        }
    }

    fn insert(&mut self, group: Option<usize>, new: NewItem<'_>) -> Result<(), &'static str> {
        let item = new.borrowed();
        let hash = hash_in_db(self.hasher.hash(item.key()), item.database());
        if group.is_some_and(|group| group != group_of(hash)) {
            return Err("an item in the wrong group");
        }
        let empty = || RestoredPiece {
            partition: Partition::default(),
            databases: vec![0; SUBTABLES_PER_PARTITION],
        };
        let RestoredPiece { partition: piece, databases } =
            self.pieces[partition_of(hash)].get_or_insert_with(empty);
        piece.allocate_subtable(
            partition_subtable_of(hash),
            self.expected_items as usize / SUBTABLES,
        );
        databases[partition_subtable_of(hash)] |= item.database().bit();
        if piece.get(hash, item.key()).is_some() {
            return Err("the same key twice");
        }
        let sum = Sum::of(item);
        // The item's current database number is not known here, so pass its original one. That is
        // enough, because the indexes use the number only to recognize internal databases, which
        // are never swapped.
        let head = item.view_in(item.database().initial_number());
        self.indexes.stored(hash, item, &head, Replaced::default());
        self.sum.add(sum);
        self.sums.add(item.database(), Due { ms: head.deadline_ms, hash }, sum);
        piece.insert(hash, new, self.hasher);
        Ok(())
    }

    /// Combines the restorers into a dataset. The sums in `position` are replaced by those computed
    /// from the items.
    pub(crate) fn finish(
        hasher: KeyHasher,
        position: Position,
        mut parts: Vec<Restorer>,
    ) -> Dataset {
        let position = Position { sum: Sum::default(), ..position };
        let mut keyspace = Keyspace::new(Table::new(hasher), position, Sums::default());
        let mut indexes =
            Indexes { removals: Removals::after(keyspace.position.applied), ..Indexes::default() };
        for number in 0..PARTITIONS {
            let pieces = Vec::from_iter(parts.iter_mut().filter_map(|it| it.pieces[number].take()));
            if !pieces.is_empty() {
                keyspace.table.put_partition(number, pieces);
            }
        }
        for part in parts {
            keyspace.position.sum.add(part.sum);
            keyspace.sums.merge(&part.sums);
            indexes.merge(part.indexes);
        }
        indexes.deadlines.advance_to(keyspace.clock_ms());
        Dataset::new(keyspace, indexes)
    }
}

#[cfg(test)]
mod tests {
    use model::item::Marks;

    use crate::keystore::items::{DatabaseId, ItemFields};
    use model::item::ItemView;

    use super::*;

    /// Restores one item per restorer and returns the merged indexes.
    fn restored(are_stale: &[bool]) -> Indexes {
        let hasher = KeyHasher::with_seed(1);
        let parts = (0u8..).zip(are_stale).map(|(key, &stale)| {
            let marks = Marks { stale, claimed: false };
            let item = ItemView {
                key: &[key],
                flags: 0,
                cas: 1,
                deadline_ms: 0,
                marks,
                value: b"",
                ..ItemView::default()
            };
            let head = ItemFields { item, database: DatabaseId(0), index: 1 };
            let mut bytes = Vec::new();
            crate::keystore::items::Scratch::default()
                .write(&head, b"", crate::keystore::items::Usage::UNKNOWN)
                .borrowed()
                .encode(&mut bytes);
            let mut part = Restorer::new(hasher, 1);
            part.put(None, &bytes).unwrap();
            part
        });
        Restorer::finish(hasher, Position::default(), parts.collect()).indexes
    }

    /// The flag matters because each `mg` needs an extra lookup if a stale item may exist.
    #[test]
    fn a_restored_keystore_knows_whether_it_has_a_stale_item() {
        assert!(!restored(&[]).may_be_stale);
        assert!(!restored(&[false, false]).may_be_stale);
        assert!(restored(&[false, true, false]).may_be_stale);
    }
}
