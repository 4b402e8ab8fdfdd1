//! The keys of the table in byte order, for listings. The index exists only while clients list.
//!
//! ```text
//! ""       -> apple cherry banana        a new key is appended to its leaf
//! "damson" -> fig damson elder           a leaf is sorted when it is read, or full and split
//! ```
//!
//! A leaf has copies of its keys, so it keeps no value alive. Keys and prefixes here begin with their
//! database: see [`index_key`].
//!
//! **Invariant.** A [complete](KeyIndex::covers) index has the key of every item of a client that
//! begins with its prefix. That includes expired items, because a write may reuse their place. It
//! may have more keys: removals do not tell it, and a listing drops those that it meets.

use std::collections::{BTreeMap, btree_map};
use std::ops::Bound::{Excluded, Included, Unbounded};

use model::limits::MAX_LONG_KEY_BYTES;
use model::operation::Db;

use crate::keystore::items::{Keyspace, SHARDS};

/// A leaf is split at this many keys, so sorting it takes some microseconds.
const LEAF_KEYS: usize = 256;

/// The index of a small keystore may grow by this many keys before it is given up.
const LEAST_GROWTH: usize = 64 * 1024;

/// What a step costs, in the time that examining a slot of the table takes.
const SLOTS_PER_ADDED: usize = 2;
const SLOTS_PER_SORTED: usize = 1;
const SLOTS_PER_FREED_LEAF: usize = 8;

const _: () = assert!(MAX_LONG_KEY_BYTES < 1 << 24, "a leaf has three bytes for a length");

#[derive(Default)]
pub(crate) struct KeyIndex {
    state: IndexState,
    /// Only keys that begin with this are in the index.
    prefix: Box<[u8]>,
    /// Each leaf has the keys from its bound up to the next one. The first bound is empty.
    leaves: BTreeMap<Box<[u8]>, Leaf>,
    /// Number of keys in the leaves.
    keys: usize,
    /// The leaves of earlier indexes. Freeing them at once would take long.
    discarded: Vec<btree_map::IntoIter<Box<[u8]>, Leaf>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum IndexState {
    #[default]
    Absent,
    /// It has the keys of the shards before this one, and all new keys.
    Building { next_shard: usize },
    /// It takes new keys up to this number. Keys that come and go would let it grow for ever.
    Complete { most_keys: usize },
    /// It lacks new keys, so it serves only the page that is under way.
    Outdated,
}

impl KeyIndex {
    /// The prefix of its keys, if there is an index.
    pub(crate) fn prefix(&self) -> Option<&[u8]> {
        (self.state != IndexState::Absent).then_some(&self.prefix)
    }

    /// Whether it has all keys that begin with `prefix`.
    pub(crate) fn covers(&self, prefix: &[u8]) -> bool {
        matches!(self.state, IndexState::Complete { .. }) && prefix.starts_with(&self.prefix)
    }

    /// Begins an index that will cover `prefix` and what this one covers, unless this is one.
    pub(crate) fn extend_to(&mut self, prefix: &[u8]) {
        let prefix = match self.state {
            IndexState::Absent | IndexState::Outdated => prefix,
            _ if prefix.starts_with(&self.prefix) => return,
            _ => common_prefix(prefix, &self.prefix),
        };
        self.discard();
        self.leaves.insert(Box::default(), Leaf::default());
        (self.prefix, self.state) = (prefix.into(), IndexState::Building { next_shard: 0 });
    }

    /// Gives the index up. [`KeyIndex::free`] returns its memory.
    pub(crate) fn discard(&mut self) {
        if !self.leaves.is_empty() {
            self.discarded.push(std::mem::take(&mut self.leaves).into_iter());
        }
        (self.keys, self.state) = (0, IndexState::Absent);
    }

    /// Frees a discarded leaf. Returns the cost in slots, or `None` if all are freed.
    pub(crate) fn free(&mut self) -> Option<usize> {
        if self.discarded.last_mut()?.next().is_none() {
            self.discarded.pop();
        }
        Some(SLOTS_PER_FREED_LEAF)
    }

    /// Adds the keys of the next shard. Returns the cost in slots, or `None` if no index is being
    /// built.
    pub(crate) fn build(&mut self, keyspace: &Keyspace) -> Option<usize> {
        let IndexState::Building { next_shard } = self.state else { return None };
        let (passed, found) = keyspace.table.next_items(next_shard);
        let cost =
            found.map(|item| 1 + self.add(keyspace.table.db_of(item), item.key())).sum::<usize>();
        // So building it anew costs no more than a few slots for each key that was added.
        let most_keys = self.keys + LEAST_GROWTH.max(keyspace.len() as usize);
        self.state = match next_shard + passed {
            SHARDS => IndexState::Complete { most_keys },
            next_shard => IndexState::Building { next_shard },
        };
        Some(cost.max(1))
    }

    /// Adds a key of the table, if it belongs here. Returns the cost in slots.
    #[inline]
    pub(crate) fn add(&mut self, db: Db, key: &[u8]) -> usize {
        match self.state {
            IndexState::Absent | IndexState::Outdated => 0,
            IndexState::Building { .. } | IndexState::Complete { .. } => self.insert(db, key),
        }
    }

    #[inline(never)]
    fn insert(&mut self, db: Db, key: &[u8]) -> usize {
        // Nobody lists the internal databases.
        let Ok(db) = u8::try_from(db) else { return 0 };
        if self.prefix.split_first().is_some_and(|(of, rest)| *of != db || !key.starts_with(rest)) {
            return 0;
        }
        if matches!(self.state, IndexState::Complete { most_keys } if self.keys >= most_keys) {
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
        let full = std::mem::take(leaf);
        let sorted = full.sorted();
        self.keys -= full.keys - sorted.len();
        // A leaf that was full of repeated keys stays whole.
        let (lower, upper) = sorted.split_at(sorted.len().min(LEAF_KEYS / 2));
        *leaf = Leaf::of_sorted(lower);
        if let Some(bound) = upper.first() {
            self.leaves.insert((*bound).into(), Leaf::of_sorted(upper));
        }
        SLOTS_PER_ADDED + LEAF_KEYS * SLOTS_PER_SORTED
    }

    /// Passes the keys from `from` to the end of its leaf to `stays`, in order, and drops those for
    /// which that returns false. Returns the cost in slots, and the bound of the next leaf.
    pub(crate) fn visit(
        &mut self,
        from: &[u8],
        mut stays: impl FnMut(&[u8]) -> bool,
    ) -> (usize, Option<Box<[u8]>>) {
        let next = self.leaves.range::<[u8], _>((Excluded(from), Unbounded)).next();
        let next = next.map(|(bound, _)| bound.clone());
        let Some((bound, leaf)) = leaf_of(&mut self.leaves, from) else { return (1, None) };
        let (cost, mut keys) = match leaf.is_sorted {
            true => (1, leaf.iter().collect()),
            false => (1 + leaf.keys * SLOTS_PER_SORTED, leaf.sorted()),
        };
        keys.retain(|key| *key < from || stays(key));
        self.keys -= leaf.keys - keys.len();
        if keys.is_empty() && !bound.is_empty() {
            let bound = bound.to_vec();
            self.leaves.remove(&bound[..]);
        } else if !leaf.is_sorted || keys.len() < leaf.keys {
            *leaf = Leaf::of_sorted(&keys);
        }
        (cost, next)
    }

    /// Number of keys, with those that are gone or repeated.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        assert_eq!(self.keys, self.leaves.values().map(|leaf| leaf.iter().count()).sum::<usize>());
        self.keys
    }
}

/// The leaf where `key` belongs, with its bound.
fn leaf_of<'a>(
    leaves: &'a mut BTreeMap<Box<[u8]>, Leaf>,
    key: &[u8],
) -> Option<(&'a [u8], &'a mut Leaf)> {
    let (bound, leaf) = leaves.range_mut::<[u8], _>((Unbounded, Included(key))).next_back()?;
    Some((bound, leaf))
}

/// A key or a prefix as the index has it.
pub fn index_key(db: u8, key: &[u8]) -> Vec<u8> {
    [&[db], key].concat()
}

/// The bytes with which both begin.
pub fn common_prefix<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    &one[..one.iter().zip(other).take_while(|(one, other)| one == other).count()]
}

#[derive(Default)]
struct Leaf {
    /// The keys, each after two bytes with its length.
    bytes: Vec<u8>,
    keys: usize,
    /// Whether the keys are in order, and none is repeated.
    is_sorted: bool,
}

impl Leaf {
    fn of_sorted(keys: &[&[u8]]) -> Self {
        let bytes = Vec::with_capacity(keys.iter().map(|key| 3 + key.len()).sum());
        let mut leaf = Leaf { bytes, ..Leaf::default() };
        keys.iter().for_each(|key| leaf.push(key));
        Leaf { is_sorted: true, ..leaf }
    }

    fn push(&mut self, key: &[u8]) {
        if self.bytes.capacity() - self.bytes.len() < 3 + key.len() {
            // Doubling would leave a third of the index's memory unused.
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

    /// The keys in order, each once.
    fn sorted(&self) -> Vec<&[u8]> {
        let mut keys = Vec::with_capacity(self.keys);
        keys.extend(self.iter());
        // This sort makes use of the part that is in order already.
        keys.sort();
        keys.dedup();
        keys
    }
}
