//! The keystore's hash table, which consists of [partitions](super::partition). See
//! [`placement`](super::placement) for how keys are assigned to them. In this file, a *subtable* is
//! one of the small hash tables within a partition, and a *slot* is the memory that holds one item.
//!
//! Partitions are reference-counted and shared with *frozen* keystores (copy-on-write snapshots),
//! so freezing takes the same short time for any number of items. Writes to a frozen partition are
//! kept separately, and are *merged* into it once the snapshot is dropped. All empty partitions
//! share one allocation.
//!
//! The table also holds items that are no longer *live*, because they have expired or were flushed
//! or deleted by prefix. The *sweep* visits the subtables in the background and removes those
//! items. A *scan* lists the keys of one database, as `SCAN` does.

use std::collections::BTreeSet;
use std::hint::black_box;

use collections::{Splices, Tree};
use model::item::{Db, ItemType};
use model::response::PREFETCH_KEYS;
use model::transaction::Edit;

use super::budget::Garbage;
use super::databases::{DatabaseId, Databases, PerDatabase};
use super::hash::KeyHasher;
use super::header::ItemFields;
use super::item::{Item, NewItem};
use super::item_ref::ItemRef;
use super::partition::Partition;
use super::placement::{
    PARTITIONS, SUBTABLES, SUBTABLES_PER_PARTITION, hash_in_db, partition_of,
    partition_subtable_of, subtable_of,
};
use super::slabs::Handle;
use super::subset::{OptionalSubset, Subset};
use super::subtable_set::SubtableSet;
use super::usage::Usage;
use crate::command::{Action, Command};

/// Each write also [merges](Partition::merge) up to this many slots of its partition. One write
/// adds at most two slots to merge: that of the new item, and that of the item it replaces.
const MERGED_PER_WRITE: usize = 2;

/// A key in a database, with its hash.
#[derive(Clone, Copy)]
pub(crate) struct HashedKey<'a> {
    pub(crate) db: Db,
    pub(crate) key: &'a [u8],
    pub(crate) hash: u64,
}

/// The location of an item, which is valid until the table changes.
#[derive(Clone, Copy)]
pub(crate) struct ItemLocation {
    pub(crate) hash: u64,
    handle: Handle,
}

/// The hash table of all items. A clone shares the partitions.
#[derive(Clone)]
pub(crate) struct Table {
    partitions: Vec<Partition>,
    /// The subtables that may have items. A sweep skips the others.
    occupied: SubtableSet,
    /// The subtables that may have live items, for each database id. A scan skips the other
    /// subtables.
    scanned: PerDatabase<SubtableSet>,
    /// The partitions that were written while they were frozen, and may have slots to merge.
    unmerged: SubtableSet,
    subset: OptionalSubset,
    pub(crate) databases: Databases,
    hasher: KeyHasher,
    empty: Partition,
}

impl Table {
    pub(crate) fn new(hasher: KeyHasher) -> Self {
        let (occupied, scanned, unmerged, subset, databases) = Default::default();
        let empty = Partition::default();
        let partitions = vec![empty.clone(); PARTITIONS];
        Table { partitions, occupied, scanned, unmerged, subset, databases, hasher, empty }
    }

    pub(crate) fn hasher(&self) -> KeyHasher {
        self.hasher
    }

    /// Iterates over the partitions that may have items, with their numbers. Skipping the
    /// others matters in tests, where most keystores occupy only a few partitions.
    pub(crate) fn occupied_partitions(&self) -> impl Iterator<Item = (usize, &Partition)> {
        let first_from = |partition| {
            Some(
                self.occupied.first_from(partition * SUBTABLES_PER_PARTITION)?
                    / SUBTABLES_PER_PARTITION,
            )
        };
        let numbers =
            std::iter::successors(first_from(0), move |partition| first_from(partition + 1));
        numbers.map(|number| (number, &self.partitions[number]))
    }

    /// Iterates over all items, live or not.
    pub(crate) fn items(&self) -> impl Iterator<Item = ItemRef<'_>> {
        self.occupied_partitions().flat_map(|(_, partition)| partition.items())
    }

    /// Returns the number of the database that holds `item`.
    pub(crate) fn db_of(&self, item: ItemRef<'_>) -> Db {
        self.databases.number(item.database())
    }

    /// Returns the log index at which `item` appeared in database `db`. That is the index of the
    /// entry that stored it, or of a later swap of the database.
    #[inline(always)]
    pub(crate) fn changed_at(&self, db: Db, item: ItemRef<'_>) -> u64 {
        item.index().max(self.databases.swapped_at(db))
    }

    /// Returns the hash of `key` in database 0.
    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        self.hash_in(0, key)
    }

    /// Returns the hash of `key` in database `db`, which is valid until the next swap of databases.
    #[inline]
    pub(crate) fn hash_in(&self, db: Db, key: &[u8]) -> u64 {
        hash_in_db(self.hasher.hash(key), self.databases.id(db))
    }

    #[inline]
    pub(crate) fn hash_of(&self, item: ItemRef<'_>) -> u64 {
        hash_in_db(self.hasher.hash(item.key()), item.database())
    }

    #[inline]
    pub(crate) fn get(&self, hash: u64, key: &[u8]) -> Option<ItemRef<'_>> {
        self.partitions[partition_of(hash)].get(hash, key)
    }

    #[inline]
    pub(crate) fn get_in(&self, db: Db, key: &[u8]) -> Option<ItemRef<'_>> {
        self.get(self.hash_in(db, key), key)
    }

    /// Finds an item by its hash alone, for indexes that do not keep the key.
    pub(crate) fn get_by_hash(&self, hash: u64) -> Option<ItemRef<'_>> {
        self.find(hash, |item| self.hash_of(item) == hash).map(|(_, item)| item)
    }

    /// Returns the first item that satisfies `matches` among those whose keys may have this hash.
    #[inline(always)]
    pub(crate) fn find(
        &self,
        hash: u64,
        matches: impl Fn(ItemRef<'_>) -> bool,
    ) -> Option<(ItemLocation, ItemRef<'_>)> {
        let (handle, item) = self.partitions[partition_of(hash)].find(hash, matches)?;
        Some((ItemLocation { hash, handle }, item))
    }

    #[inline]
    pub(crate) fn locate(&self, hash: u64, key: &[u8]) -> Option<ItemLocation> {
        self.find(hash, |item| item.key() == key).map(|(place, _)| place)
    }

    #[inline(always)]
    pub(crate) fn at(&self, place: ItemLocation) -> ItemRef<'_> {
        self.partitions[partition_of(place.hash)].at(place.handle)
    }

    /// Returns whether a frozen keystore, or a reply that is still being sent, would keep the
    /// item's memory alive after its removal.
    #[inline]
    pub(crate) fn is_shared(&self, place: ItemLocation) -> bool {
        self.partitions[partition_of(place.hash)].is_shared(place.handle)
    }

    /// Returns the item's own allocation, if it has one and no frozen keystore shares its slot.
    /// `database` is the item's database.
    #[inline]
    pub(crate) fn boxed_mut(
        &mut self,
        place: ItemLocation,
        database: DatabaseId,
    ) -> Option<&mut Item> {
        self.partition_to_change(place, database).boxed_mut(place.handle)
    }

    /// Overwrites the item at `place` with one that has the same key, and returns the new item.
    /// Returns `None`, and changes no item, if the new one must be [put](Table::put) instead.
    #[inline(always)]
    pub(crate) fn overwrite(
        &mut self,
        place: ItemLocation,
        new: &ItemFields<'_>,
        usage: Usage,
    ) -> Option<ItemRef<'_>> {
        self.partition_to_change(place, new.database).overwrite(place.handle, new, usage)
    }

    #[inline(always)]
    fn partition_to_change(&mut self, place: ItemLocation, database: DatabaseId) -> &mut Partition {
        // The caller may overwrite a flushed item with a live one. Scans skip the subtables of a
        // flushed database, so mark this subtable again.
        self.occupy(database, subtable_of(place.hash));
        &mut self.partitions[partition_of(place.hash)]
    }

    /// Stores an item with this hash. `old` is the place of the key's current item, if there is
    /// one.
    #[inline]
    pub(crate) fn put(
        &mut self,
        (hash, old): (u64, Option<ItemLocation>),
        new: NewItem<'_>,
        garbage: &mut Garbage,
    ) {
        let database = new.borrowed().database();
        self.occupy(database, subtable_of(hash));
        if old.is_none() {
            self.subset.insert(database, hash);
        }
        let partition = &mut self.partitions[partition_of(hash)];
        match old {
            Some(old) => partition.replace((hash, old.handle), new, self.hasher, garbage),
            None => partition.insert(hash, new, self.hasher),
        }
        self.after_write(partition_of(hash), garbage);
    }

    /// Marks a subtable as holding an item of `database`, so that sweeps and scans visit it.
    #[inline(always)]
    fn occupy(&mut self, database: DatabaseId, subtable: usize) {
        self.occupied.insert(subtable);
        self.scanned.entry(database).insert(subtable);
    }

    pub(crate) fn remove(
        &mut self,
        place @ ItemLocation { hash, handle }: ItemLocation,
        garbage: &mut Garbage,
    ) {
        let database = self.at(place).database();
        self.subset.remove(database, hash);
        let partition = &mut self.partitions[partition_of(hash)];
        partition.remove((hash, handle), self.hasher, garbage);
        if partition.subtable_len(partition_subtable_of(hash)) == 0 {
            self.scanned.entry(database).remove(subtable_of(hash));
        }
        self.after_write(partition_of(hash), garbage);
    }

    #[inline]
    fn after_write(&mut self, number: usize, garbage: &mut Garbage) {
        let partition = &mut self.partitions[number];
        if partition.has_unmerged() {
            partition.merge(MERGED_PER_WRITE, self.hasher, garbage);
            self.unmerged.insert(number);
        }
    }

    /// Merges up to `max_slots` slots of a partition that is no longer frozen. Returns the number
    /// of slots merged, or `None` if no such partition needs merging.
    pub(crate) fn merge(&mut self, max_slots: usize, garbage: &mut Garbage) -> Option<usize> {
        let number = self.mergeable()?;
        let partition = &mut self.partitions[number];
        let merged = partition.merge(max_slots, self.hasher, garbage);
        if !partition.has_unmerged() {
            self.unmerged.remove(number);
        }
        Some(merged)
    }

    /// Returns the number of the partition that [`Table::merge`] would work on next.
    pub(crate) fn mergeable(&self) -> Option<usize> {
        let first_from = |number| self.unmerged.first_from(number);
        let mut numbers = std::iter::successors(first_from(0), |number| first_from(number + 1));
        numbers.find(|number| !self.partitions[*number].is_frozen())
    }

    /// Makes scans skip all current items of a database that has been flushed.
    pub(crate) fn skip_in_scans(&mut self, database: DatabaseId) {
        *self.scanned.entry(database) = SubtableSet::default();
    }

    /// Finds the next subtable that may have items, beginning at subtable `at`. Returns the number
    /// of subtables passed, including the one found, and that subtable's items. The caller adds
    /// that number to `at` to continue. Stops at the end of the table.
    pub(crate) fn next_items(&self, at: usize) -> (usize, impl Iterator<Item = ItemRef<'_>>) {
        let found = self.occupied.first_from(at);
        (found.map_or(SUBTABLES, |found| found + 1) - at, self.items_in(found))
    }

    /// Like `next_items`, but finds the next subtable that may have live items of `database`. The
    /// result includes the subtable's other items.
    ///
    /// `at` is the same for a key in every database: it is the [position](subtable_of) of the
    /// key's hash before [`hash_in_db`] mixes in the database. All databases thus list their keys
    /// in the same order, and a scan can continue after `SWAPDB`.
    pub(crate) fn next_items_of(
        &self,
        database: DatabaseId,
        at: usize,
    ) -> (usize, impl Iterator<Item = ItemRef<'_>>) {
        // XOR with `mask` converts between a position and the subtable that it has in `database`.
        let mask = subtable_of(hash_in_db(0, database));
        let found = self.scanned.get(database).and_then(|it| it.first_masked(at..SUBTABLES, mask));
        let passed = found.map_or(SUBTABLES, |found| found + 1) - at;
        (passed, self.items_in(found.map(|found| found ^ mask)))
    }

    /// Returns the hashes of the items that [`Table::index_subset`] has indexed, once it has all.
    pub(crate) fn subset(&self) -> Option<&BTreeSet<u64>> {
        self.subset.0.as_ref()?.hashes()
    }

    /// Starts or continues an index of at most `max_len` items of these `databases`, which must be
    /// sorted. Examines about `steps` items, and returns how many it has examined.
    pub(crate) fn index_subset(
        &mut self,
        databases: Vec<DatabaseId>,
        max_len: usize,
        steps: usize,
    ) -> usize {
        let current = self.subset.0.take().filter(|subset| subset.databases == databases);
        let mut subset = current.unwrap_or_else(|| {
            Box::new(Subset { databases, hashes: BTreeSet::new(), unvisited: 0, max_len })
        });
        let mut examined = 0;
        while subset.unvisited < SUBTABLES && examined < steps {
            let (passed, items) = self.next_items(subset.unvisited);
            subset.unvisited += passed;
            items.for_each(|item| {
                examined += 1;
                if subset.covers(item.database()) {
                    subset.hashes.insert(self.hash_of(item));
                }
            });
        }
        subset.max_len = max_len;
        self.subset.0 = Some(subset);
        examined
    }

    pub(crate) fn drop_subset(&mut self) {
        self.subset.0 = None;
    }

    fn items_in(&self, subtable: Option<usize>) -> impl Iterator<Item = ItemRef<'_>> {
        let items = subtable.map(|at| {
            self.partitions[at / SUBTABLES_PER_PARTITION].subtable(at % SUBTABLES_PER_PARTITION)
        });
        items.into_iter().flatten()
    }

    /// Starts a step of the sweep by finding the items that satisfy `is_gone` in the next occupied
    /// subtable at or after `at`. Stops at the end of the table. The caller must remove those items
    /// and then call [`Table::finish_sweep_step`].
    pub(crate) fn begin_sweep_step(
        &self,
        at: usize,
        is_gone: impl Fn(ItemRef<'_>) -> bool,
    ) -> SweepStep {
        let at = at % SUBTABLES;
        let (subtables, items) = self.next_items(at);
        let mut examined = 0;
        let dead_hashes = items.inspect(|_| examined += 1).filter(|item| is_gone(*item));
        let dead_hashes = dead_hashes.map(|item| self.hash_of(item)).collect();
        SweepStep { last: at + subtables - 1, subtables, examined, dead_hashes }
    }

    /// Finishes a step of the sweep by recording which databases still have items in the swept
    /// subtable.
    pub(crate) fn finish_sweep_step(&mut self, SweepStep { last, dead_hashes, .. }: &SweepStep) {
        let number = last / SUBTABLES_PER_PARTITION;
        let subtable = last % SUBTABLES_PER_PARTITION;
        let partition = &mut self.partitions[number];
        // The removed items may have been the last ones of their databases in this subtable, so
        // recompute which databases' scans must visit it.
        if !dead_hashes.is_empty() {
            self.scanned.values_mut().for_each(|subtables| subtables.remove(*last));
            partition
                .subtable(subtable)
                .for_each(|item| self.scanned.entry(item.database()).insert(*last));
        }

        // Let later sweeps skip an empty subtable, and release the memory of an empty partition.
        if partition.subtable_len(subtable) == 0 {
            self.occupied.remove(*last);
            if partition.slots() == 0 && !partition.has_unmerged() {
                *partition = self.empty.clone();
                self.unmerged.remove(number);
            }
        }
    }

    /// Reallocates the memory of subtable `at` to reduce fragmentation. See
    /// [`Partition::defragment`] for `moves` and the returned cost.
    pub(crate) fn defragment(&mut self, at: usize, moves: &mut [u64; 2]) -> usize {
        self.partitions[at / SUBTABLES_PER_PARTITION]
            .defragment(at % SUBTABLES_PER_PARTITION, moves)
    }

    /// Installs a partition from the pieces that were read from a checkpoint.
    pub(crate) fn put_partition(&mut self, number: usize, pieces: Vec<RestoredPiece>) {
        for piece in &pieces {
            for subtable in piece.partition.filled_subtables() {
                let at = number * SUBTABLES_PER_PARTITION + subtable;
                let ids = piece.databases[subtable];
                // The highest bit stands for all ids from 63 on, so read those from the items.
                if ids.leading_zeros() == 0 {
                    piece
                        .partition
                        .subtable(subtable)
                        .for_each(|item| self.occupy(item.database(), at));
                } else {
                    let all = (0..).map(DatabaseId).take_while(|id| id.bit() <= ids);
                    all.filter(|id| ids & id.bit() != 0).for_each(|id| self.occupy(id, at));
                }
            }
        }
        self.partitions[number] =
            Partition::join(pieces.into_iter().map(|it| it.partition).collect());
    }
}

/// The part of a partition that one thread has read from a checkpoint.
pub(crate) struct RestoredPiece {
    pub(crate) partition: Partition,
    /// For each subtable, the [bits](DatabaseId::bit) of the databases with items there.
    pub(crate) databases: Vec<u64>,
}

/// The result of a step of a sweep.
pub(crate) struct SweepStep {
    /// The last subtable passed.
    last: usize,
    /// The number of subtables passed.
    pub(crate) subtables: usize,
    /// The number of items examined.
    pub(crate) examined: usize,
    /// The hashes of the items to remove.
    pub(crate) dead_hashes: Vec<u64>,
}

// Prefetching, which loads many items into the CPU cache at once.
//
// Accessing one item takes about six dependent memory reads: its partition, its subtable, the slots
// and the item itself. Each step here reads one level for all items, so that the CPU waits for many
// reads in parallel.

/// The minimum size of a tree that is prefetched. A smaller tree stays in the CPU cache while it is
/// busy.
const COLD_TREE_BYTES: usize = 1024 * 1024;

impl Table {
    /// Prefetches the items with these hashes. Only the first [`PREFETCH_KEYS`] are loaded
    /// completely. `black_box` keeps the compiler from removing the reads, whose results are
    /// unused.
    pub(crate) fn prefetch_hashes(&self, hashes: &[u64]) {
        // Prefetching a single item gains nothing, however often it is named.
        if hashes.iter().all(|hash| *hash == hashes[0]) {
            return;
        }
        let partition = |hash: u64| &self.partitions[partition_of(hash)];
        black_box(hashes.iter().fold(0, |all, hash| all ^ partition(*hash).touch_headers(*hash)));
        let mut handles = [None; PREFETCH_KEYS];
        for (handle, hash) in handles.iter_mut().zip(hashes) {
            *handle = partition(*hash).probable_handle(*hash);
        }
        let places = handles.iter().zip(hashes).filter_map(|(it, hash)| Some((*hash, (*it)?)));
        black_box(
            places.clone().fold(0, |all, (hash, handle)| all ^ partition(hash).touch_slab(handle)),
        );
        black_box(places.fold(0, |all, (hash, handle)| all ^ partition(hash).touch(handle)));
    }

    /// If the first change of `command` is to a value that is stored as a large tree, returns that
    /// tree and the splices (replacements of runs of entries) to apply to it. `hash` is the hash of
    /// that change's key. A large tree is probably not in the CPU cache, so it is worth
    /// prefetching.
    ///
    /// Keys are not compared, so the tree may occasionally be another key's. Use it only to
    /// prefetch.
    #[inline]
    pub(crate) fn cold_change<'a>(
        &self,
        command: &Command<'a>,
        hash: u64,
    ) -> Option<(&Tree, Splices<'a>)> {
        let Action::Effects(effects) = &command.action else { return None };
        let partition = &self.partitions[partition_of(hash)];
        let item = partition
            .at(effects.begins_with_splice().then(|| partition.probable_handle(hash))??);
        let tree = item.tree().filter(|tree| tree.totals().bytes >= COLD_TREE_BYTES)?;
        // Lists and streams change at their ends, which stay in the cache.
        if matches!(item.item_type(), ItemType::List | ItemType::Stream) {
            return None;
        }
        let Edit::Splice(spliced) = effects.iter().next()?.edit else { return None };
        Some((tree, spliced.splices))
    }
}
