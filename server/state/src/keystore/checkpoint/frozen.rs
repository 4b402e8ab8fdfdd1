//! Snapshots of the keystore in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use model::operation::ItemView;
use model::settings::ClusterSettings;

use crate::keystore::dataset::Dataset;

use crate::keystore::feeds::{History, Ring};
use crate::keystore::items::{
    Alive, Databases, Group, Hidden, Item, KeyHasher, Keyspace, Position, SHARDS_PER_GROUP, Sum,
    Tombstones, group_of,
};
use crate::keystore::sessions::Sessions;

/// The keystore at one instant. It is cheap to make, and can move to another thread.
///
/// It keeps its items alive, so an item that is overwritten meanwhile takes its memory twice. To
/// pass over the items only once, consume the groups: each group is freed as soon as it is done.
#[derive(Clone)]
pub struct Frozen {
    /// Those that may have items, with their numbers in the table, ascending.
    groups: Vec<(usize, Group)>,
    position: Position,
    tombstones: Arc<Tombstones>,
    /// Whether the sums are exactly those of the visible items.
    is_settled: bool,
    hidden_items: u64,
    /// The state besides the items.
    pub sections: Sections,
    hasher: KeyHasher,
    kept: Kept,
}

/// What a checkpoint has besides its position and its items.
#[derive(Clone, Default)]
pub struct Sections {
    /// The table of sessions.
    pub sessions: Sessions,
    /// The cluster's settings.
    pub settings: Arc<ClusterSettings>,
    /// What swaps have done to the numbers of the databases.
    pub databases: Databases,
    /// The newest events, unless they were left out.
    pub history: Option<History>,
    /// The newest messages, unless they were left out.
    pub ring: Option<Ring>,
    /// The encoded effects of an unfinished series. They must be valid.
    pub parts: Vec<Bytes>,
    /// The state of a program that embeds this server.
    pub program: Bytes,
}

impl Frozen {
    pub(crate) fn new(data: &Dataset, sections: Sections) -> Self {
        let Keyspace { table, position, tombstones, .. } = &data.keyspace;
        let counter = Arc::clone(&data.sweeper.kept);
        Frozen {
            groups: table.occupied_groups().map(|(at, group)| (at, group.clone())).collect(),
            position: *position,
            tombstones: Arc::clone(tombstones),
            is_settled: tombstones.is_empty(),
            hidden_items: position.sum.items.wrapping_sub(data.keyspace.len()),
            sections,
            hasher: table.hasher(),
            kept: Kept { before: counter.load(Ordering::Relaxed), counter },
        }
    }

    /// Index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.position.applied
    }

    /// Corrects the sums if a prefix was deleted lately. That examines all items.
    pub fn settled(mut self) -> Self {
        if !self.is_settled {
            self.is_settled = true;
            let (alive, tombstones, hasher) = (self.position.alive, &self.tombstones, self.hasher);
            let items = self.groups.iter().flat_map(|(_, group)| group.items(hasher));
            items
                .filter(|item| alive.holds(item) && tombstones.hide(item))
                .for_each(|item| self.position.sum.subtract(Sum::of(item)));
        }
        self
    }

    /// Whether its sums count only items that are alive.
    pub fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// Number of items, including scripts and subscriptions.
    pub fn len(&self) -> u64 {
        self.position.sum.items
    }

    /// How many of these are not the clients' items.
    pub fn hidden_items(&self) -> u64 {
        self.hidden_items
    }

    /// Whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The items of all databases, also the scripts, in no particular order, with their deadlines as Unix times.
    pub fn items(&self) -> impl Iterator<Item = ItemView<'_>> {
        let stamp = self.position.stamp();
        let items = self.groups.iter().flat_map(|(_, group)| group.items(self.hasher));
        let shown = items.filter(|item| self.position.alive.shows(item, &self.tombstones));
        let views = shown.map(|item| item.view_in(self.db_of(item)));
        views.map(move |item| ItemView {
            deadline_ms: stamp.deadline_in_unix_ms(item.deadline_ms),
            ..item
        })
    }

    /// The number of an item's database.
    pub(crate) fn db_of(&self, item: &Item) -> u8 {
        self.sections.databases.number(item.database())
    }

    fn group(&self, number: usize) -> Option<&Group> {
        let found = self.groups.binary_search_by_key(&number, |(number, _)| *number);
        found.ok().map(|found| &self.groups[found].1)
    }

    /// The item of any type under `key`.
    pub(crate) fn get(&self, hash: u64, key: &[u8]) -> Option<&Item> {
        let item = self.group(group_of(hash))?.get(hash, key)?;
        self.position.alive.shows(item, &self.tombstones).then_some(item)
    }

    /// The same keystore with all items that no entry has removed.
    pub(crate) fn without_hiding(mut self) -> Self {
        self.position.alive.hidden = Hidden::default();
        self.without_history()
    }

    /// The items of one of the table's shards.
    pub(crate) fn shard(&self, at: usize) -> impl Iterator<Item = &Item> {
        let (alive, tombstones) = (&self.position.alive, &self.tombstones);
        let group = self.group(at / SHARDS_PER_GROUP);
        let (at, hasher) = (at % SHARDS_PER_GROUP, self.hasher);
        let items = group.into_iter().flat_map(move |group| group.shard(at, hasher));
        items.filter(move |item| alive.shows(item, tombstones))
    }

    /// The non-empty groups with their numbers. Dropping a group frees the memory that only it kept
    /// alive.
    pub fn into_groups(self) -> impl Iterator<Item = (usize, LivingGroup)> {
        let (alive, tombstones, hasher) = (self.position.alive, self.tombstones, self.hasher);
        let groups = self.groups.into_iter().filter(|(_, group)| !group.is_empty());
        groups.map(move |(number, group)| {
            (number, LivingGroup { group, hasher, alive, tombstones: Arc::clone(&tombstones) })
        })
    }

    /// The same state without its history and its messages.
    #[must_use]
    pub fn without_history(mut self) -> Self {
        self.sections.history = None;
        self.sections.ring = None;
        self
    }

    /// The cluster's settings.
    pub fn settings(&self) -> &ClusterSettings {
        &self.sections.settings
    }

    /// The same state as the first one of a new cluster.
    pub fn for_restore(mut self) -> Self {
        self.sections.settings = Arc::new(self.settings().for_restore());
        self.sections.parts.clear();
        self.without_history()
    }

    /// The index, the clock and the counters.
    pub fn position(&self) -> Position {
        self.position
    }

    /// The hasher that has placed the keys in their groups.
    pub fn hasher(&self) -> KeyHasher {
        self.hasher
    }

    /// Counts the bytes of items that were overwritten or deleted since, but are kept alive by this
    /// or another frozen keystore. The count only grows.
    pub fn kept(&self) -> Kept {
        self.kept.clone()
    }
}

impl std::fmt::Debug for Frozen {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Frozen").field("position", &self.position).finish_non_exhaustive()
    }
}

/// The live items of one group of the table.
pub struct LivingGroup {
    group: Group,
    hasher: KeyHasher,
    alive: Alive,
    tombstones: Arc<Tombstones>,
}

impl LivingGroup {
    pub fn items(&self) -> impl Iterator<Item = &Item> {
        self.group.items(self.hasher).filter(|item| self.alive.keeps(item, &self.tombstones))
    }
}

/// See [`Frozen::kept`].
#[derive(Clone)]
pub struct Kept {
    counter: Arc<AtomicU64>,
    before: u64,
}

impl Kept {
    /// The size of these items.
    pub fn bytes(&self) -> u64 {
        self.counter.load(Ordering::Relaxed) - self.before
    }
}
