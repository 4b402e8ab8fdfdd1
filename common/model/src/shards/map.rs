//! The owner of each slot, as far as one shard knows.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::slots::{END, SLOTS, SlotRange, Slots};

/// The number of a shard within its deployment, starting at 1.
pub type ShardId = u16;

/// A version number for the ownership of a slot. Each change of owner gives the slot a higher
/// epoch.
pub type Epoch = u64;

/// An assignment of a range of slots to a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "FlatGrant", into = "FlatGrant")]
pub struct Grant {
    /// The slots that the grant covers.
    pub range: SlotRange,
    /// The shard that owns the slots.
    pub shard: ShardId,
    /// Of two grants for a slot, the one with the higher epoch is newer.
    pub epoch: Epoch,
}

/// The serialized form of a [`Grant`]. A layout may have thousands of grants, and
/// `#[serde(flatten)]` would buffer the fields of each one while parsing.
#[derive(Serialize, Deserialize)]
struct FlatGrant {
    first: u16,
    last: u16,
    shard: ShardId,
    epoch: Epoch,
}

impl From<FlatGrant> for Grant {
    fn from(FlatGrant { first, last, shard, epoch }: FlatGrant) -> Grant {
        Grant { range: SlotRange { first, last }, shard, epoch }
    }
}

impl From<Grant> for FlatGrant {
    fn from(Grant { range: SlotRange { first, last }, shard, epoch }: Grant) -> FlatGrant {
        FlatGrant { first, last, shard, epoch }
    }
}

impl Grant {
    /// Returns whether this grant takes precedence over `old` for the slots that both cover.
    pub(super) fn replaces(self, old: Grant) -> bool {
        (old.epoch, old.shard) < (self.epoch, self.shard)
    }
}

/// The shard in the grant of a slot without an owner.
const NOBODY: ShardId = 0;

/// The newest known grant of every slot. The grants are sorted by slot, and cover each slot exactly
/// once.
///
/// The database slots have no owner in a deployment that release 1.1.0 formed, until its upgrade is
/// complete. They are then granted to shard 0, and such grants are not serialized.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "Vec<Grant>", into = "Vec<Grant>")]
pub struct SlotMap(Vec<Grant>);

impl From<Vec<Grant>> for SlotMap {
    fn from(owned: Vec<Grant>) -> SlotMap {
        let gap = |first, end| {
            let grant =
                || Grant { range: SlotRange { first, last: end - 1 }, shard: NOBODY, epoch: 0 };
            (SLOTS..end).contains(&first).then(grant)
        };
        let mut grants = Vec::with_capacity(owned.len() + 1);
        let mut next = 0;
        for grant in owned {
            grants.extend(gap(next, grant.range.first).into_iter().chain([grant]));
            next = grant.range.last.saturating_add(1);
        }
        grants.extend(gap(next, END));
        SlotMap(grants)
    }
}

impl From<SlotMap> for Vec<Grant> {
    fn from(map: SlotMap) -> Vec<Grant> {
        map.owned_grants().copied().collect()
    }
}

impl SlotMap {
    /// Returns a map whose first `count` shards divide the hash slots evenly, and whose database
    /// slots have no owner.
    pub fn even(count: usize) -> SlotMap {
        let grant =
            |(index, shard)| Grant { range: SlotRange::even_part(index, count), shard, epoch: 0 };
        Vec::from_iter((0..count).zip(1..).map(grant)).into()
    }

    /// Returns a map in which no slot has an owner, into which grants can be merged.
    pub fn unassigned() -> SlotMap {
        let range = SlotRange { first: 0, last: END - 1 };
        SlotMap(vec![Grant { range, shard: NOBODY, epoch: 0 }])
    }

    /// Returns the map with all database slots that have no owner granted to `shard`.
    #[must_use]
    pub fn with_databases_on(mut self, shard: ShardId) -> SlotMap {
        self.grant(&self.unowned(), shard, 0);
        self
    }

    /// Returns whether any database slot has an owner.
    #[inline]
    pub fn has_databases(&self) -> bool {
        self.0.last().is_some_and(|last| last.range.first > SLOTS)
    }

    /// Returns the database slots that have no owner.
    pub fn unowned(&self) -> Slots {
        &Slots::all() - &self.slots_where(|_| true)
    }

    /// Iterates over the grants of the slots that have an owner.
    pub fn owned_grants(&self) -> impl Iterator<Item = &Grant> {
        self.0.iter().filter(|grant| grant.shard != NOBODY)
    }

    /// Returns the grants of the database slots that have an owner.
    pub fn database_grants(&self) -> Vec<Grant> {
        self.owned_grants().filter(|grant| grant.range.first > SLOTS).copied().collect()
    }

    /// Returns all grants, in the order of their slots.
    pub fn grants(&self) -> &[Grant] {
        &self.0
    }

    /// Returns the grant that covers `slot`.
    #[inline]
    pub fn grant_of(&self, slot: u16) -> &Grant {
        &self.0[self.0.partition_point(|grant| grant.range.last < slot)]
    }

    /// Returns the slots of `shard`.
    pub fn slots_of(&self, shard: ShardId) -> Slots {
        self.slots_where(|grant| grant.shard == shard)
    }

    /// Returns the slots that have an owner, and whose grants satisfy `is_wanted`.
    pub fn slots_where(&self, is_wanted: impl Fn(&Grant) -> bool) -> Slots {
        self.owned_grants().filter(|grant| is_wanted(grant)).map(|grant| grant.range).collect()
    }

    /// Returns the highest epoch of any slot.
    pub fn last_epoch(&self) -> Epoch {
        self.0.iter().map(|grant| grant.epoch).max().unwrap_or(0)
    }

    /// Iterates over the grants of the slots in `range`, cut to that range.
    pub(super) fn within(&self, range: SlotRange) -> impl Iterator<Item = Grant> {
        self.0[self.positions_of(range)].iter().map(move |grant| {
            let (first, last) =
                (grant.range.first.max(range.first), grant.range.last.min(range.last));
            Grant { range: SlotRange { first, last }, ..*grant }
        })
    }

    /// Returns the positions of the grants that overlap `range`.
    fn positions_of(&self, range: SlotRange) -> Range<usize> {
        let start = self.0.partition_point(|grant| grant.range.last < range.first);
        start..self.0.partition_point(|grant| grant.range.first <= range.last).max(start)
    }

    /// Applies the grant `new` to each of its slots whose current grant is older. Between equal
    /// epochs, the higher shard id wins, so the order of merges does not matter. Returns whether
    /// the map has changed.
    pub fn merge(&mut self, new: Grant) -> bool {
        if !new.range.is_valid() || !self.within(new.range).any(|old| new.replaces(old)) {
            return false;
        }
        // Rebuild only the grants that `new` overlaps or touches, because a move of scattered slots
        // merges thousands of grants. The first and the last of them may extend beyond `new`.
        let SlotRange { first, last } = new.range;
        let place = self.positions_of(SlotRange { first: first.saturating_sub(1), last: last + 1 });
        let (head, tail) = (self.0[place.start], self.0[place.end - 1]);
        let before = (head.range.first < first)
            .then(|| Grant { range: SlotRange { last: first - 1, ..head.range }, ..head });
        let after = (tail.range.last > last)
            .then(|| Grant { range: SlotRange { first: last + 1, ..tail.range }, ..tail });
        let newer =
            |old: Grant| if new.replaces(old) { Grant { range: old.range, ..new } } else { old };
        let inside = self.within(new.range).map(newer);
        let mut grants = Vec::from_iter(before.into_iter().chain(inside).chain(after));

        // Join adjacent parts that have the same owner and epoch.
        grants.dedup_by(|next, kept| {
            let is_same = (next.shard, next.epoch) == (kept.shard, kept.epoch);
            if is_same {
                kept.range.last = next.range.last;
            }
            is_same
        });
        self.0.splice(place, grants);
        true
    }

    /// [Merges](SlotMap::merge) a grant for each range of `slots`.
    pub fn grant(&mut self, slots: &Slots, shard: ShardId, epoch: Epoch) {
        for range in slots.ranges() {
            self.merge(Grant { range: *range, shard, epoch });
        }
    }

    /// Returns whether the grants cover each slot exactly once, and each hash slot has an owner.
    pub(super) fn is_complete(&self) -> bool {
        let end = self.0.iter().try_fold(0, |next, Grant { range, shard, .. }| {
            let is_valid = match *shard {
                NOBODY => range.first >= SLOTS && (range.first..END).contains(&range.last),
                _ => range.is_valid(),
            };
            (range.first == next && is_valid).then(|| range.last + 1)
        });
        end == Some(END)
    }
}
