//! The *shards* of one [partition](super::partition): small hash tables that map each key to the
//! slot in the [slabs](super::slabs) that holds its item. They are unrelated to the shards and hash
//! slots of a sharded deployment.
//!
//! Shards are allocated on first use, and are copied on write. They are stored in one array per
//! [group](super::placement), so that the cost of cloning or listing them depends only on the
//! number of groups in use.

use hashbrown::HashTable;
use triomphe::Arc;

use super::placement::{SHARDS_PER_GROUP, SHARDS_PER_PARTITION};
use super::slabs::Handle;

/// A shard, or `None` if it is empty and not allocated.
type Shard = Option<Arc<HashTable<Handle>>>;

/// The shards of a partition, numbered from 0. A clone does not see later writes.
#[derive(Clone, Default)]
pub(super) struct Shards {
    groups: [Option<Arc<[Shard; SHARDS_PER_GROUP]>>; SHARDS_PER_PARTITION / SHARDS_PER_GROUP],
}

impl Shards {
    #[inline(always)]
    pub(super) fn get(&self, number: usize) -> Option<&HashTable<Handle>> {
        self.groups[number / SHARDS_PER_GROUP].as_ref()?[number % SHARDS_PER_GROUP].as_deref()
    }

    /// Returns a shard for writing, allocating or copying it first if necessary.
    #[inline(always)]
    pub(super) fn get_mut(&mut self, number: usize) -> &mut HashTable<Handle> {
        Arc::make_mut(self.entry(number).get_or_insert_default())
    }

    /// Returns a shard's place in its group, so that the caller can install, replace or take the
    /// shard. Unlike [`Shards::get_mut`], this allocates or copies only the group's array, not the
    /// shard.
    #[inline(always)]
    pub(super) fn entry(&mut self, number: usize) -> &mut Shard {
        let group = self.groups[number / SHARDS_PER_GROUP].get_or_insert_default();
        &mut Arc::make_mut(group)[number % SHARDS_PER_GROUP]
    }

    /// Iterates over the numbers of the shards that have items, in ascending order.
    pub(super) fn filled(&self) -> impl Iterator<Item = usize> {
        let groups = (0..self.groups.len()).filter(|group| self.groups[*group].is_some());
        groups
            .flat_map(|group| group * SHARDS_PER_GROUP..(group + 1) * SHARDS_PER_GROUP)
            .filter(|number| self.get(*number).is_some_and(|shard| !shard.is_empty()))
    }
}
