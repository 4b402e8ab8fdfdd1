//! The *subtables* of one [partition](super::partition): small hash tables that map each key to the
//! slot in the [slabs](super::slabs) that holds its item. Those slots are unrelated to hash slots.
//!
//! Subtables are allocated on first use, and are copied on write. They are stored in one array per
//! [group](super::placement), so that the cost of cloning or listing them depends only on the
//! number of groups in use.

use hashbrown::HashTable;
use triomphe::Arc;

use super::placement::{SUBTABLES_PER_GROUP, SUBTABLES_PER_PARTITION};
use super::slabs::Handle;

/// A subtable, or `None` if it is empty and not allocated.
type Subtable = Option<Arc<HashTable<Handle>>>;

/// The subtables of a partition, numbered from 0. A clone does not see later writes.
#[derive(Clone, Default)]
pub(super) struct Subtables {
    groups: [Option<Arc<[Subtable; SUBTABLES_PER_GROUP]>>;
        SUBTABLES_PER_PARTITION / SUBTABLES_PER_GROUP],
}

impl Subtables {
    #[inline(always)]
    pub(super) fn get(&self, number: usize) -> Option<&HashTable<Handle>> {
        self.groups[number / SUBTABLES_PER_GROUP].as_ref()?[number % SUBTABLES_PER_GROUP].as_deref()
    }

    /// Returns a subtable for writing, allocating or copying it first if necessary.
    #[inline(always)]
    pub(super) fn get_mut(&mut self, number: usize) -> &mut HashTable<Handle> {
        Arc::make_mut(self.entry(number).get_or_insert_default())
    }

    /// Returns a subtable's place in its group, so that the caller can install, replace or take the
    /// subtable. Unlike [`Subtables::get_mut`], this allocates or copies only the group's array,
    /// not the subtable.
    #[inline(always)]
    pub(super) fn entry(&mut self, number: usize) -> &mut Subtable {
        let group = self.groups[number / SUBTABLES_PER_GROUP].get_or_insert_default();
        &mut Arc::make_mut(group)[number % SUBTABLES_PER_GROUP]
    }

    /// Iterates over the numbers of the subtables that have items, in ascending order.
    pub(super) fn filled(&self) -> impl Iterator<Item = usize> {
        let groups = (0..self.groups.len()).filter(|group| self.groups[*group].is_some());
        groups
            .flat_map(|group| group * SUBTABLES_PER_GROUP..(group + 1) * SUBTABLES_PER_GROUP)
            .filter(|number| self.get(*number).is_some_and(|subtable| !subtable.is_empty()))
    }
}
