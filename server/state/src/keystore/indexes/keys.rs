//! An index of the table's keys in byte order, for listings. It exists only while clients are
//! listing keys.
//!
//! ```text
//! ""       -> apple cherry banana        a new key is appended to its leaf
//! "damson" -> fig damson elder           a leaf is sorted when it is read, or full and split
//! ```
//!
//! Leaves hold copies of their keys, so they keep no values alive. All keys and prefixes in this
//! module start with their database number: see [`index_key`].
//!
//! **Invariant.** A [complete](KeyIndex::covers) index contains the key of every client item under
//! its prefix. This includes expired items, because a write may reuse their slot. The index may
//! also contain stale keys, because removals do not update it. A listing drops the stale keys that
//! it encounters.

use std::collections::{BTreeMap, btree_map};
use std::ops::Bound::{Excluded, Included, Unbounded};

use model::item::Db;
use model::limits::MAX_LONG_KEY_BYTES;
use model::response::PREFETCH_KEYS;

use crate::keystore::items::{Keyspace, SUBTABLES};

/// The number of keys at which a leaf is split. Sorting a leaf of this size takes a few
/// microseconds.
const LEAF_KEYS: usize = 256;

/// The minimum number of keys that a complete index accepts before it becomes outdated. The
/// allowance is normally the number of keys in the keystore, so this minimum only matters for small
/// keystores.
const MIN_GROWTH: usize = 64 * 1024;

/// The costs of the index's operations, in units of the time needed to examine one table slot.
const SLOTS_PER_ADDED: usize = 2;
const SLOTS_PER_SORTED: usize = 1;
const SLOTS_PER_FREED_LEAF: usize = 8;

const _: () = assert!(MAX_LONG_KEY_BYTES < 1 << 24, "a leaf has three bytes for a length");

#[derive(Default)]
pub(crate) struct KeyIndex {
    state: IndexState,
    /// The prefix shared by all keys in the index.
    prefix: Box<[u8]>,
    /// The leaves, keyed by lower bound. Each holds the keys up to the next bound. The first bound
    /// is empty.
    leaves: BTreeMap<Box<[u8]>, Leaf>,
    /// The number of keys in all leaves.
    keys: usize,
    /// The leaves of discarded indexes, which are freed gradually because freeing them at once
    /// would be slow.
    discarded: Vec<btree_map::IntoIter<Box<[u8]>, Leaf>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum IndexState {
    #[default]
    Absent,
    /// The index has the keys of the subtables before `next_subtable`, and receives all new keys.
    Building { next_subtable: usize },
    /// The index accepts new keys until it holds `max_keys`. Without a limit, short-lived keys
    /// would make it grow forever.
    Complete { max_keys: usize },
    /// The index lacks new keys, so it only serves the page that is in progress.
    Outdated,
}

impl KeyIndex {
    /// Returns the prefix that the index covers, or `None` if there is no index.
    pub(crate) fn prefix(&self) -> Option<&[u8]> {
        (self.state != IndexState::Absent).then_some(&self.prefix)
    }

    /// Returns whether the index contains all keys that start with `prefix`.
    pub(crate) fn covers(&self, prefix: &[u8]) -> bool {
        matches!(self.state, IndexState::Complete { .. }) && prefix.starts_with(&self.prefix)
    }

    /// Starts building an index that covers both `prefix` and the current prefix, unless the
    /// current index already does.
    pub(crate) fn extend_to(&mut self, prefix: &[u8]) {
        let prefix = match self.state {
            IndexState::Absent | IndexState::Outdated => prefix,
            _ if prefix.starts_with(&self.prefix) => return,
            _ => common_prefix(prefix, &self.prefix),
        };
        self.discard();
        self.leaves.insert(Box::default(), Leaf::default());
        (self.prefix, self.state) = (prefix.into(), IndexState::Building { next_subtable: 0 });
    }

    /// Discards the index. Its memory is released by later calls to [`KeyIndex::free`].
    pub(crate) fn discard(&mut self) {
        if !self.leaves.is_empty() {
            self.discarded.push(std::mem::take(&mut self.leaves).into_iter());
        }
        (self.keys, self.state) = (0, IndexState::Absent);
    }

    /// Frees one discarded leaf. Returns the cost in slots, or `None` if none is left.
    pub(crate) fn free(&mut self) -> Option<usize> {
        if self.discarded.last_mut()?.next().is_none() {
            self.discarded.pop();
        }
        Some(SLOTS_PER_FREED_LEAF)
    }

    /// Adds the keys of the next subtable. Returns the cost in slots, or `None` if no index is
    /// being built.
    pub(crate) fn build(&mut self, keyspace: &Keyspace) -> Option<usize> {
        let IndexState::Building { next_subtable } = self.state else { return None };
        let (passed, found) = keyspace.table.next_items(next_subtable);
        let cost =
            found.map(|item| 1 + self.add(keyspace.table.db_of(item), item.key())).sum::<usize>();
        // Let the index grow by at least as many keys as the keystore has before it must be
        // rebuilt. The cost of a rebuild is then amortized to a few slots per added key.
        let max_keys = self.keys + MIN_GROWTH.max(keyspace.len() as usize);
        self.state = match next_subtable + passed {
            SUBTABLES => IndexState::Complete { max_keys },
            next_subtable => IndexState::Building { next_subtable },
        };
        Some(cost.max(1))
    }

    /// Adds a key if it falls under the index's prefix. Returns the cost in slots.
    #[inline]
    pub(crate) fn add(&mut self, db: Db, key: &[u8]) -> usize {
        match self.state {
            IndexState::Absent | IndexState::Outdated => 0,
            IndexState::Building { .. } | IndexState::Complete { .. } => self.insert(db, key),
        }
    }

    #[inline(never)]
    fn insert(&mut self, db: Db, key: &[u8]) -> usize {
        // The internal databases are never listed.
        let Ok(db) = u8::try_from(db) else { return 0 };
        if self
            .prefix
            .split_first()
            .is_some_and(|(prefix_db, rest)| *prefix_db != db || !key.starts_with(rest))
        {
            return 0;
        }
        if matches!(self.state, IndexState::Complete { max_keys } if self.keys >= max_keys) {
            self.state = IndexState::Outdated;
            return 0;
        }
        let key = &index_key(db, key);
        let Some((_, leaf)) = leaf_of(&mut self.leaves, key) else { return 0 };
        leaf.push(key);
        self.keys += 1;
        if leaf.keys < LEAF_KEYS {
            return SLOTS_PER_ADDED;
        }

        // The leaf is full. Sort it, which also removes duplicates, and split it.
        let full = std::mem::take(leaf);
        let sorted = full.sorted();
        self.keys -= full.keys - sorted.len();
        // A leaf that consisted mostly of duplicates is not split.
        let (lower, upper) = sorted.split_at(sorted.len().min(LEAF_KEYS / 2));
        *leaf = Leaf::from_sorted(lower);
        if let Some(bound) = upper.first() {
            self.leaves.insert((*bound).into(), Leaf::from_sorted(upper));
        }
        SLOTS_PER_ADDED + LEAF_KEYS * SLOTS_PER_SORTED
    }

    /// Calls `keep` for each key from `from` to the end of its leaf, in order, and drops the keys
    /// for which it returns `false`. Returns the cost in slots and the bound of the next leaf.
    ///
    /// For the first of every [`PREFETCH_KEYS`] keys, `keep` also receives that group of keys, so
    /// that it can prefetch their items together. For the other keys, the group is empty.
    pub(crate) fn visit(
        &mut self,
        from: &[u8],
        mut keep: impl FnMut(&[u8], &[&[u8]]) -> bool,
    ) -> (usize, Option<Box<[u8]>>) {
        let next = self.leaves.range::<[u8], _>((Excluded(from), Unbounded)).next();
        let next = next.map(|(bound, _)| bound.clone());
        let Some((bound, leaf)) = leaf_of(&mut self.leaves, from) else { return (1, None) };
        let (cost, sorted) = match leaf.is_sorted {
            true => (1, leaf.iter().collect()),
            false => (1 + leaf.keys * SLOTS_PER_SORTED, leaf.sorted()),
        };
        let (passed, rest) = sorted.split_at(sorted.partition_point(|key| *key < from));
        let mut keys = Vec::with_capacity(sorted.len());
        keys.extend_from_slice(passed);
        for group in rest.chunks(PREFETCH_KEYS) {
            let mut upcoming = group;
            keys.extend(group.iter().filter(|key| keep(key, std::mem::take(&mut upcoming))));
        }
        self.keys -= leaf.keys - keys.len();
        if keys.is_empty() && !bound.is_empty() {
            let bound = bound.to_vec();
            self.leaves.remove(&bound[..]);
        } else if !leaf.is_sorted || keys.len() < leaf.keys {
            *leaf = Leaf::from_sorted(&keys);
        }
        (cost, next)
    }

    /// Returns the number of keys, including stale keys and duplicates.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        assert_eq!(self.keys, self.leaves.values().map(|leaf| leaf.iter().count()).sum::<usize>());
        self.keys
    }
}

/// Returns the leaf in which `key` belongs, with its lower bound.
fn leaf_of<'a>(
    leaves: &'a mut BTreeMap<Box<[u8]>, Leaf>,
    key: &[u8],
) -> Option<(&'a [u8], &'a mut Leaf)> {
    let (bound, leaf) = leaves.range_mut::<[u8], _>((Unbounded, Included(key))).next_back()?;
    Some((bound, leaf))
}

/// Prepends the database number to a key or prefix, giving the form used in the index.
pub fn index_key(db: u8, key: &[u8]) -> Vec<u8> {
    [&[db], key].concat()
}

/// Returns the longest common prefix of two byte strings.
pub fn common_prefix<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    &one[..one.iter().zip(other).take_while(|(one, other)| one == other).count()]
}

#[derive(Default)]
struct Leaf {
    /// The keys, each preceded by its length in three bytes.
    bytes: Vec<u8>,
    keys: usize,
    /// Whether the keys are sorted and free of duplicates.
    is_sorted: bool,
}

impl Leaf {
    fn from_sorted(keys: &[&[u8]]) -> Self {
        let bytes = Vec::with_capacity(keys.iter().map(|key| 3 + key.len()).sum());
        let mut leaf = Leaf { bytes, ..Leaf::default() };
        keys.iter().for_each(|key| leaf.push(key));
        Leaf { is_sorted: true, ..leaf }
    }

    fn push(&mut self, key: &[u8]) {
        if self.bytes.capacity() - self.bytes.len() < 3 + key.len() {
            // Grow by a quarter, because doubling would leave a third of the index's memory unused.
            self.bytes.reserve_exact(3 + key.len() + self.bytes.len() / 4);
        }
        self.bytes.extend_from_slice(&(key.len() as u32).to_le_bytes()[..3]);
        self.bytes.extend_from_slice(key);
        self.keys += 1;
        self.is_sorted = false;
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let length = rest.split_off(..3)?;
            rest.split_off(..u32::from_le_bytes([length[0], length[1], length[2], 0]) as usize)
        })
    }

    /// Returns the keys sorted and without duplicates.
    fn sorted(&self) -> Vec<&[u8]> {
        let mut keys = Vec::with_capacity(self.keys);
        keys.extend(self.iter());
        // The stable sort takes advantage of the part that is already sorted.
        keys.sort();
        keys.dedup();
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visit_announces_each_key_once_before_it_is_visited() {
        let mut index = KeyIndex::default();
        index.extend_to(&index_key(0, b""));
        (0..200_u8).rev().for_each(|number| _ = index.add(0, &[number]));
        let mut announced = Vec::new();
        let mut groups = 0;
        index.visit(&index_key(0, &[50]), |key, upcoming| {
            groups += usize::from(!upcoming.is_empty());
            announced.extend(upcoming.iter().map(|key| key[1]));
            assert!(announced.contains(&key[1]));
            key[1] < 190
        });
        assert_eq!(announced, Vec::from_iter(50..200));
        assert_eq!((groups, index.len()), (150_usize.div_ceil(PREFETCH_KEYS), 190));
    }
}
