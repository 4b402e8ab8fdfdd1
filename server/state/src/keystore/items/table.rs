//! The keystore's hash table, with copy-on-write at three levels.
//!
//! The table has 1024 groups, each with 32 shards of items. All levels are reference-counted. A
//! frozen keystore shares the groups. The first write to a shared group copies its 32 references to
//! shards. In a shared shard, a write copies nothing: the new item gets a place beside the old ones.
//!
//! ```text
//! frozen keystore ----> a=1 b=2 c=3 <---- table      set b 7, while the shard is shared
//!                                         b=7
//!                       a=1 b=7 c=3 <---- table      the next write after the frozen one is gone
//! ```
//!
//! Copying the slots instead would take time, mostly because it counts a reference to each item, and
//! memory: a checkpoint beside many writes would copy half of all slots. Only a removal does that, or
//! a write to a shard that has two layers and is frozen again.
//!
//! All databases share the table. The same key is in another group for each of them ([`in_db`]), so a
//! shard tells its items apart by their keys alone.
//!
//! All empty groups and shards are the same object, so an empty keystore needs little memory.

use std::hint::black_box;

use collections::{Splices, Tree};
use hashbrown::HashTable;
use model::operation::{ALL_DATABASES, Db, ItemType};
use model::response::PREFETCH_KEYS;
use model::transaction::Edit;
use triomphe::Arc;

use super::budget::BYTES_PER_SLOT;
use super::databases::{DatabaseId, Databases, PerDatabase};
use super::hash::KeyHasher;
use super::item::Item;
use crate::command::{Action, Command};

const GROUP_BITS: u32 = 10;
/// The number of groups in the table.
pub const GROUPS: usize = 1 << GROUP_BITS;
const SHARD_BITS: u32 = 5;
pub(crate) const SHARDS_PER_GROUP: usize = 1 << SHARD_BITS;
pub(crate) const SHARDS: usize = GROUPS * SHARDS_PER_GROUP;

const _: () = assert!(ALL_DATABASES as usize <= GROUPS, "a key needs a group for each database");

/// The shards of one group.
type Shards = [Shard; SHARDS_PER_GROUP];

/// A group of the table at one instant.
#[derive(Clone)]
pub(crate) struct Group(Arc<Shards>);

impl Group {
    pub(crate) fn items(&self, hasher: KeyHasher) -> impl Iterator<Item = &Item> {
        let filled = self.0.iter().filter(|shard| shard.len() > 0);
        filled.flat_map(move |shard| shard.items(hasher))
    }

    pub(crate) fn shard(&self, at: usize, hasher: KeyHasher) -> impl Iterator<Item = &Item> {
        self.0[at].items(hasher)
    }

    pub(crate) fn get(&self, hash: u64, key: &[u8]) -> Option<&Item> {
        self.0[shard_of(hash)].get(hash, key)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|shard| shard.len() == 0)
    }
}

/// A key in a database, with its hash.
#[derive(Clone, Copy)]
pub(crate) struct HashedKey<'a> {
    pub(crate) db: Db,
    pub(crate) key: &'a [u8],
    pub(crate) hash: u64,
}

/// A clone shares the groups.
#[derive(Clone)]
pub(crate) struct Table {
    groups: Vec<Group>,
    /// The shards that may have items. A sweep skips the others.
    occupied: ShardSet,
    /// For each id: the shards that may have living items of that database. A scan skips the others.
    scanned: PerDatabase<ShardSet>,
    pub(crate) databases: Databases,
    hasher: KeyHasher,
    empty: Shard,
}

impl Table {
    pub(crate) fn new(hasher: KeyHasher) -> Self {
        let shard = Shard::default();
        let group = Group(Arc::new(std::array::from_fn(|_| shard.clone())));
        let (occupied, scanned, databases) = Default::default();
        Table { groups: vec![group; GROUPS], occupied, scanned, databases, hasher, empty: shard }
    }

    pub(crate) fn hasher(&self) -> KeyHasher {
        self.hasher
    }

    /// The groups that may have items, with their numbers. Most keystores of tests have a few.
    pub(crate) fn occupied_groups(&self) -> impl Iterator<Item = (usize, &Group)> {
        let first_from =
            |group| Some(self.occupied.first_from(group * SHARDS_PER_GROUP)? / SHARDS_PER_GROUP);
        let numbers = std::iter::successors(first_from(0), move |group| first_from(group + 1));
        numbers.map(|number| (number, &self.groups[number]))
    }

    /// The number of an item's database.
    pub(crate) fn db_of(&self, item: &Item) -> Db {
        self.databases.number(item.database())
    }

    /// The index of the entry since which database `db` has had this item.
    #[inline(always)]
    pub(crate) fn changed_at(&self, db: Db, item: &Item) -> u64 {
        item.index().max(self.databases.swapped_at(db))
    }

    /// The hash of a key in database 0.
    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        self.hash_in(0, key)
    }

    /// The hash of a key in any database. It is valid until the next swap.
    #[inline]
    pub(crate) fn hash_in(&self, db: Db, key: &[u8]) -> u64 {
        in_db(self.hasher.hash(key), self.databases.id(db))
    }

    #[inline]
    pub(crate) fn get(&self, hash: u64, key: &[u8]) -> Option<&Item> {
        self.shard_at(hash).get(hash, key)
    }

    #[inline]
    pub(crate) fn get_in(&self, db: Db, key: &[u8]) -> Option<&Item> {
        self.get(self.hash_in(db, key), key)
    }

    #[inline]
    pub(crate) fn hash_of(&self, item: &Item) -> u64 {
        in_db(self.hasher.hash(item.key()), item.database())
    }

    /// For indexes that keep only the hash of a key.
    pub(crate) fn get_by_hash(&self, hash: u64) -> Option<&Item> {
        self.shard_at(hash).find(hash, |item| self.hash_of(item) == hash)
    }

    /// The shard for a read.
    #[inline]
    pub(crate) fn shard_at(&self, hash: u64) -> &Shard {
        &self.groups[group_of(hash)].0[shard_of(hash)]
    }

    /// Whether a frozen keystore shares the group of this hash.
    #[inline]
    pub(crate) fn is_shared(&self, hash: u64) -> bool {
        !self.groups[group_of(hash)].0.is_unique()
    }

    #[inline(always)]
    pub(crate) fn get_mut(&mut self, hash: u64, key: &[u8]) -> Option<&mut Item> {
        let hasher = self.hasher;
        self.shard_mut(hash).get_mut(hash, key, hasher)
    }

    /// The shard for a write. Its group is copied first if a frozen keystore shares it.
    #[inline(always)]
    fn shard_mut(&mut self, hash: u64) -> &mut Shard {
        &mut Arc::make_mut(&mut self.groups[group_of(hash)].0)[shard_of(hash)]
    }

    /// The shard that is about to get an item of this database.
    #[inline(always)]
    pub(crate) fn shard_for(&mut self, database: DatabaseId, hash: u64) -> &mut Shard {
        self.occupy(database, position_of(hash));
        self.shard_mut(hash)
    }

    #[inline(always)]
    fn occupy(&mut self, database: DatabaseId, shard: usize) {
        self.occupied.insert(shard);
        self.scanned.entry(database).insert(shard);
    }

    pub(crate) fn remove(&mut self, hash: u64, key: &[u8]) -> Option<Item> {
        let hasher = self.hasher;
        let shard = self.shard_mut(hash);
        let item = shard.remove(hash, key, hasher)?;
        if shard.len() == 0 {
            self.scanned.entry(item.database()).remove(position_of(hash));
        }
        Some(item)
    }

    /// Lets scans skip all items that a database has now, because they are flushed.
    pub(crate) fn skip_in_scans(&mut self, database: DatabaseId) {
        *self.scanned.entry(database) = ShardSet::default();
    }

    /// Whether [`Table::next_items_of`] passes an item with this key, alive or not.
    pub(crate) fn is_scanned(&self, db: Db, key: &[u8]) -> bool {
        let hash = self.hash_in(db, key);
        self.scanned.get(self.databases.id(db)).is_some_and(|it| it.contains(position_of(hash)))
            && self.get(hash, key).is_some()
    }

    /// The items of the next shard that may have any, beginning at shard `at`, and the number of
    /// shards passed. Stops at the end of the table.
    pub(crate) fn next_items(&self, at: usize) -> (usize, impl Iterator<Item = &Item>) {
        self.items_of(self.occupied.first_from(at), at)
    }

    /// The same for the next shard that may have living items of this database, among others.
    pub(crate) fn next_items_of(
        &self,
        database: DatabaseId,
        at: usize,
    ) -> (usize, impl Iterator<Item = &Item>) {
        self.items_of(self.scanned.get(database).and_then(|it| it.first_from(at)), at)
    }

    fn items_of(&self, found: Option<usize>, at: usize) -> (usize, impl Iterator<Item = &Item>) {
        let items = found.map(|found| {
            self.groups[found / SHARDS_PER_GROUP].shard(found % SHARDS_PER_GROUP, self.hasher)
        });
        (found.map_or(SHARDS, |found| found + 1) - at, items.into_iter().flatten())
    }

    /// Removes the items for which `is_gone` is true from the next shard that has any, beginning at
    /// shard `at`. Stops at the end of the table. A shard without such items is not copied, even if
    /// it is shared.
    pub(crate) fn sweep(&mut self, at: usize, is_gone: impl Fn(&Item) -> bool) -> Swept {
        let at = at % SHARDS;
        let Some(found) = self.occupied.first_from(at) else {
            return Swept { shards: SHARDS - at, looked: 0, gone: Vec::new() };
        };
        let (group, number) = (found / SHARDS_PER_GROUP, found % SHARDS_PER_GROUP);
        let shard = &self.groups[group].0[number];
        let (shards, looked) = (found + 1 - at, shard.len());
        let mut gone = Vec::new();
        if shard.items(self.hasher).any(&is_gone) {
            let shards = Arc::make_mut(&mut self.groups[group].0);
            let table = shards[number].whole(self.hasher);
            gone.extend(table.extract_if(|item| is_gone(item)));
            self.scanned.values_mut().for_each(|shards| shards.remove(found));
            table.iter().for_each(|item| self.scanned.entry(item.database()).insert(found));
        }
        if self.groups[group].0[number].len() == 0 {
            self.occupied.remove(found);
        }
        Swept { shards, looked, gone }
    }

    /// Moves a shard and its items into new memory of the size that they need, unless they are shared. Returns
    /// the work, in items of up to a slot's bytes.
    pub(crate) fn defragment(&mut self, at: usize, moves: &mut [u64; 2]) -> usize {
        let (hasher, group) =
            (self.hasher, Arc::get_mut(&mut self.groups[at / SHARDS_PER_GROUP].0));
        let shard = group.map(|shards| &mut shards[at % SHARDS_PER_GROUP]);
        let Some(shard) = shard.filter(|it| it.0.is_unique()) else { return 0 };
        let old = std::mem::take(shard.whole(hasher));
        let (mut table, mut work) = (HashTable::with_capacity(old.len()), 1);
        let hash = |item: &Item| hasher.hash(item.key());
        for item in old {
            let moved = item.moved();
            moves[usize::from(moved.is_none())] += 1;
            let item =
                moved.inspect(|it| work += 1 + it.bytes().len() / BYTES_PER_SLOT).unwrap_or(item);
            table.insert_unique(hash(&item), item, hash);
        }
        *shard = if table.is_empty() {
            self.empty.clone()
        } else {
            Shard(Arc::new(Slots { table, older: None }))
        };
        work
    }

    /// Sets the shards of a group. Each comes with the [bits](DatabaseId::bit) of its databases.
    pub(crate) fn put_group(&mut self, number: usize, shards: Vec<(Shard, u64)>) {
        debug_assert_eq!(shards.len(), SHARDS_PER_GROUP);
        for (at, (shard, ids)) in (number * SHARDS_PER_GROUP..).zip(&shards) {
            if ids.leading_zeros() == 0 {
                shard.items(self.hasher).for_each(|item| self.occupy(item.database(), at));
            } else {
                let all = (0..).map(DatabaseId).take_while(|id| id.bit() <= *ids);
                all.filter(|id| ids & id.bit() != 0).for_each(|id| self.occupy(id, at));
            }
        }
        let mut shards = shards.into_iter();
        let shards = std::array::from_fn(|_| shards.next().unwrap_or_default().0);
        self.groups[number] = Group(Arc::new(shards));
    }
}

/// The result of a step of a sweep.
pub(crate) struct Swept {
    /// Number of shards passed.
    pub(crate) shards: usize,
    /// Number of items examined.
    pub(crate) looked: usize,
    /// The removed items.
    pub(crate) gone: Vec<Item>,
}

/// Some items of a group; see the top of this file.
#[derive(Clone, Default)]
pub(crate) struct Shard(Arc<Slots>);

#[derive(Clone, Default)]
struct Slots {
    table: HashTable<Item>,
    /// The slots that a frozen keystore shares. Items in `table` are newer, and hide those with the
    /// same keys here. There are never more than these two layers.
    older: Option<Arc<Slots>>,
}

impl Shard {
    /// Empty shards for a group, with room for its share of `items` in the whole table.
    pub(crate) fn group(items: u64) -> Vec<Shard> {
        let share = items as usize / (GROUPS * SHARDS_PER_GROUP);
        // By chance, some shards get more than their share.
        let table = || HashTable::with_capacity(share + share / 4);
        let shard = || Shard(Arc::new(Slots { table: table(), older: None }));
        (0..SHARDS_PER_GROUP).map(|_| shard()).collect()
    }

    /// All items. They are read into the processor's cache together, because whoever passes over
    /// them would otherwise wait for the memory of one after the other (see `prefetch`).
    pub(crate) fn items(&self, hasher: KeyHasher) -> impl Iterator<Item = &Item> {
        let table = &self.0.table;
        let older = || self.0.older.iter().flat_map(|older| older.table.iter());
        let ends = table.iter().chain(older()).filter_map(|item| item.bytes().last());
        black_box(ends.fold(0, |all, end| all ^ end));
        let is_hidden = move |old: &Item| find(table, hasher.hash(old.key()), old.key()).is_some();
        table.iter().chain(older().filter(move |old| !is_hidden(old)))
    }

    /// The number of items, including hidden ones.
    pub(crate) fn len(&self) -> usize {
        self.0.table.len() + self.0.older.as_ref().map_or(0, |older| older.table.len())
    }

    /// An item that probably has a key with this hash.
    #[inline]
    pub(crate) fn guess(&self, hash: u64) -> Option<&Item> {
        self.0.table.find(hash, |_| true)
    }

    #[inline]
    pub(crate) fn get(&self, hash: u64, key: &[u8]) -> Option<&Item> {
        let older = || find(&self.0.older.as_ref()?.table, hash, key);
        find(&self.0.table, hash, key).or_else(older)
    }

    /// The newest item with this hash that `matches`.
    pub(crate) fn find(&self, hash: u64, matches: impl Fn(&Item) -> bool) -> Option<&Item> {
        let older = || self.0.older.as_ref()?.table.find(hash, &matches);
        self.0.table.find(hash, &matches).or_else(older)
    }

    /// The place of an item. If a frozen keystore shares the item, it must be replaced.
    #[inline(always)]
    pub(crate) fn get_mut(
        &mut self,
        hash: u64,
        key: &[u8],
        hasher: KeyHasher,
    ) -> Option<&mut Item> {
        let Slots { table, older } = self.open(hasher);
        if let Some(older) = older
            && find(table, hash, key).is_none()
        {
            let item = find(&older.table, hash, key)?.clone();
            table.insert_unique(hash, item, |item| hasher.hash(item.key()));
        }
        table.find_mut(hash, |item| item.key() == key)
    }

    /// Inserts an item. The key must not exist yet.
    pub(crate) fn insert(&mut self, hash: u64, item: Item, hasher: KeyHasher) {
        self.open(hasher).table.insert_unique(hash, item, |item| hasher.hash(item.key()));
    }

    pub(crate) fn remove(&mut self, hash: u64, key: &[u8], hasher: KeyHasher) -> Option<Item> {
        let entry = self.whole(hasher).find_entry(hash, |item| item.key() == key).ok()?;
        Some(entry.remove().0)
    }

    /// The slots for a new item. If a frozen keystore shares them, they get a new layer.
    #[inline]
    fn open(&mut self, hasher: KeyHasher) -> &mut Slots {
        let is_free = |slots: &Arc<Slots>| slots.is_unique() || slots.table.is_empty();
        match &self.0.older {
            None if is_free(&self.0) => {}
            None => {
                let older = Some(Arc::clone(&self.0));
                self.0 = Arc::new(Slots { table: HashTable::new(), older });
            }
            Some(older) if self.0.is_unique() && !older.is_unique() => {}
            Some(_) => {
                self.whole(hasher);
            }
        }
        Arc::make_mut(&mut self.0)
    }

    /// The table with all items, in one layer. What a frozen keystore shares is copied.
    fn whole(&mut self, hasher: KeyHasher) -> &mut HashTable<Item> {
        let Slots { table, older } = Arc::make_mut(&mut self.0);
        if let Some(older) = older.take() {
            let newer = std::mem::replace(table, Arc::unwrap_or_clone(older).table);
            for item in newer {
                let hash = hasher.hash(item.key());
                match table.find_mut(hash, |old| old.key() == item.key()) {
                    Some(old) => *old = item,
                    None => drop(table.insert_unique(hash, item, |item| hasher.hash(item.key()))),
                }
            }
        }
        table
    }
}

#[inline]
fn find<'a>(table: &'a HashTable<Item>, hash: u64, key: &[u8]) -> Option<&'a Item> {
    table.find(hash, |item| item.key() == key)
}

/// The hash table within a shard uses the lowest bits of the hash, and the highest seven. So the
/// numbers of group and shard come from the bits in between.
#[inline]
pub(crate) fn group_of(hash: u64) -> usize {
    (hash >> (57 - GROUP_BITS)) as usize & (GROUPS - 1)
}

/// The hash of a key in a database. It differs from that in another one only in the bits of the group.
#[inline]
pub(crate) fn in_db(hash: u64, database: DatabaseId) -> u64 {
    hash ^ u64::from(database.0) << (57 - GROUP_BITS)
}

#[inline]
pub(crate) fn shard_of(hash: u64) -> usize {
    (hash >> (57 - GROUP_BITS - SHARD_BITS)) as usize & (SHARDS_PER_GROUP - 1)
}

/// The number of a hash's shard in the whole table.
#[inline]
fn position_of(hash: u64) -> usize {
    group_of(hash) * SHARDS_PER_GROUP + shard_of(hash)
}

/// An empty one takes no memory.
#[derive(Clone, Default)]
pub(super) struct ShardSet(Vec<u64>);

impl ShardSet {
    #[inline(always)]
    pub(super) fn insert(&mut self, shard: usize) {
        if shard / 64 >= self.0.len() {
            self.grow(shard);
        }
        self.0[shard / 64] |= 1 << (shard % 64);
    }

    #[cold]
    fn grow(&mut self, shard: usize) {
        self.0.resize(shard / 64 + 1, 0);
    }

    pub(super) fn remove(&mut self, shard: usize) {
        if let Some(bits) = self.0.get_mut(shard / 64) {
            *bits &= !(1 << (shard % 64));
        }
    }

    pub(super) fn contains(&self, shard: usize) -> bool {
        self.0.get(shard / 64).is_some_and(|bits| bits & 1 << (shard % 64) != 0)
    }

    /// Its first shard from `at` on.
    fn first_from(&self, at: usize) -> Option<usize> {
        let (first, rest) = self.0.get(at / 64..)?.split_first()?;
        let words = std::iter::once(first & (u64::MAX << (at % 64))).chain(rest.iter().copied());
        let (word, bits) = words.enumerate().find(|(_, bits)| *bits != 0)?;
        Some((at / 64 + word) * 64 + bits.trailing_zeros() as usize)
    }
}

// Reads many items into the processor's cache at once.
//
// An access to one item waits for about six reads of memory, one after the other: its group, its
// shard, the slots, and the item itself. Here each step reads one level for all items, so the
// processor waits for many of them at the same time.

/// A busy tree of fewer bytes stays in the cache.
const COLD_TREE_BYTES: usize = 1024 * 1024;

impl Table {
    pub(crate) fn prefetch_hashes(&self, hashes: &[u64]) {
        // A single one gains nothing.
        if hashes.len() < 2 {
            return;
        }
        let shard = |hash: u64| self.shard_at(hash);
        black_box(hashes.iter().fold(false, |all, hash| all ^ self.is_shared(*hash)));
        black_box(hashes.iter().fold(0, |all, hash| all ^ shard(*hash).len()));
        let mut items = [None; PREFETCH_KEYS];
        for (item, hash) in items.iter_mut().zip(hashes) {
            *item = shard(*hash).guess(*hash);
        }
        let items = || items.iter().flatten().map(|item| item.bytes());
        black_box(items().fold(0, |all, bytes| all ^ bytes.len()));
        black_box(
            items().fold(0, |all, bytes| all ^ bytes[bytes.len() / 2] ^ bytes[bytes.len() - 1]),
        );
    }

    /// The large tree that a command changes first, if it is probably not in the cache.
    #[inline]
    pub(crate) fn cold_change<'a>(
        &self,
        command: &Command<'a>,
        hash: u64,
    ) -> Option<(&Tree, Splices<'a>)> {
        let Action::Effects(effects) = &command.action else { return None };
        let item = effects.begins_with_splice().then(|| self.shard_at(hash).guess(hash))??;
        let tree = item.tree().filter(|tree| tree.totals().bytes >= COLD_TREE_BYTES)?;
        // These change at their ends, which stay in the cache.
        if matches!(item.item_type(), ItemType::List | ItemType::Stream) {
            return None;
        }
        let Edit::Splice(spliced) = effects.iter().next()?.edit else { return None };
        Some((tree, spliced.splices))
    }
}
