//! The owner of each slot, according to the shards' own reports.

use model::item::Db;
use model::shards::{Grant, ShardId, SlotMap, Slots};

/// What one shard has reported about itself.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DirectoryEntry {
    /// The shard's number.
    pub id: ShardId,
    /// The [version](model::shards::Layout::version) of the shard's layout, or 0 if the shard has
    /// not reported one.
    pub version: u64,
    /// The slots that this version of the layout grants to the shard.
    pub grants: Vec<Grant>,
    /// Whether the shard is known to have a leader, and this load balancer has a link to it.
    pub is_serving: bool,
    /// When the shard last gave away or received slots, in Unix milliseconds, or 0.
    pub moved_at_ms: u64,
    /// Whether another shard has reported a newer grant for any of the slots. [`Directory::new`]
    /// sets this.
    pub is_superseded: bool,
}

/// A load balancer's knowledge of where requests go. A slot has an owner here only if that shard has
/// reported the slot itself, so a slot has none between its handover and its activation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Directory {
    own: ShardId,
    /// Whether this load balancer's shard has left the deployment.
    is_removed: bool,
    is_spread: bool,
    serves_cluster_clients: bool,
    /// This shard, and all others that have not been removed, in the order of their numbers.
    shards: Vec<DirectoryEntry>,
    /// The newest reported grant of each slot.
    owners: SlotMap,
}

impl Directory {
    /// Creates the directory of the shard `own`, which `shards` must include. `is_whole` is whether
    /// all shards have reported database 0 as whole.
    pub fn new(
        (own, is_removed): (ShardId, bool),
        mut shards: Vec<DirectoryEntry>,
        is_whole: bool,
        serves_cluster_clients: bool,
    ) -> Self {
        let mut owners = SlotMap::unassigned();
        shards.iter().flat_map(|shard| &shard.grants).for_each(|grant| _ = owners.merge(*grant));
        for shard in &mut shards {
            let reported = Slots::from_iter(shard.grants.iter().map(|grant| grant.range));
            shard.is_superseded = reported != owners.slots_of(shard.id);
        }
        Directory { own, is_removed, is_spread: !is_whole, serves_cluster_clients, shards, owners }
    }

    /// Returns the number of this load balancer's shard.
    #[inline]
    pub fn own(&self) -> ShardId {
        self.own
    }

    /// Returns all shards.
    pub fn shards(&self) -> &[DirectoryEntry] {
        &self.shards
    }

    /// Returns the shard with this number.
    #[inline]
    pub(super) fn shard(&self, id: ShardId) -> Option<&DirectoryEntry> {
        Some(&self.shards[self.shards.binary_search_by_key(&id, |shard| shard.id).ok()?])
    }

    /// Returns the shard that owns `slot`, or `None` if no shard has reported it.
    #[inline]
    pub(super) fn owner_of(&self, slot: u16) -> Option<&DirectoryEntry> {
        self.shard(self.owners.grant_of(slot).shard)
    }

    /// Returns the owners of `slots`, each with its share of them, or `None` if some slot has no
    /// owner.
    pub(super) fn owners_of(&self, slots: &Slots) -> Option<Vec<(&DirectoryEntry, Slots)>> {
        let shares = self.shards.iter().map(|it| (it, &self.owners.slots_of(it.id) & slots));
        let shares = Vec::from_iter(shares.filter(|(_, share)| !share.is_empty()));
        let count: usize = shares.iter().map(|(_, share)| share.count()).sum();
        (count == slots.count()).then_some(shares)
    }

    /// Returns whether database 0 is spread.
    #[inline]
    pub(super) fn is_spread(&self) -> bool {
        self.is_spread
    }

    #[inline]
    pub(super) fn is_whole(&self, db: Db) -> bool {
        db != 0 || !self.is_spread
    }

    pub(super) fn is_removed(&self) -> bool {
        self.is_removed
    }

    #[inline]
    pub(super) fn serves_cluster_clients(&self) -> bool {
        self.serves_cluster_clients
    }
}
