//! A sequence of entries, stored either packed or as a tree, in the form in which commands read and
//! modify it.
//!
//! An entry is a key and a value, and its *rank* is its zero-based position in the collection. A
//! small collection is *packed*: its entries lie back to back in one buffer. The
//! [`types`](crate::types) wrap a [`Collection`] and define what its entries mean.

use std::cmp::Ordering;
use std::ops::{Deref, Range as Ranks};

use bytes::Bytes;
use smallvec::SmallVec;

use crate::entry::{Entries, Entry};
use crate::journal::Journaled;
use crate::packing::put_number_with;
use crate::splice::Splice;
use crate::tree::{MAX_LEAF_BYTES, Range, Tree, compare_keys, search_packed};

/// The number of entries that can be scanned in about the time of one search. A [`Seeker`] scans if
/// its keys are at most this far apart on average, and then tries twice this many entries before it
/// falls back to a search.
const MAX_SCAN_STEPS: usize = 8;

/// The entries of a list, a set or another collection type. Cloning is cheap, and a clone is not
/// affected by later changes.
#[derive(Clone, Default, Debug)]
pub struct Collection {
    contents: Contents,
    len: usize,
    /// See [`Collection::work_bytes`].
    work_bytes: usize,
}

/// The two representations of a collection.
#[derive(Clone, Debug)]
pub enum Contents {
    /// All entries in one buffer, which is copied on every change.
    Packed(Bytes),
    /// A B+tree, together with a journal of its changes.
    Tree(Box<Journaled>),
}

impl Default for Contents {
    fn default() -> Self {
        Contents::Packed(Bytes::new())
    }
}

impl From<Contents> for Collection {
    fn from(contents: Contents) -> Self {
        let len = match &contents {
            Contents::Packed(packed) => Entries(packed).count(),
            Contents::Tree(journaled) => journaled.len(),
        };
        Collection { contents, len, work_bytes: 0 }
    }
}

impl Collection {
    /// Creates a collection from an *item*, which is what the store holds under one key. Uses the
    /// item's tree if it has one, and its packed `value` otherwise.
    pub fn from_item(value: &[u8], tree: Option<&Tree>) -> Self {
        Collection::from(match tree {
            Some(tree) => Contents::Tree(Box::new(Journaled::new(tree.clone(), None))),
            None => Contents::Packed(Bytes::copy_from_slice(value)),
        })
    }

    /// Returns the underlying representation.
    pub fn into_contents(self) -> Contents {
        self.contents
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the collection has no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the size of the entries in packed form, in bytes.
    pub fn bytes(&self) -> usize {
        match &self.contents {
            Contents::Packed(packed) => packed.len(),
            Contents::Tree(journaled) => journaled.bytes(),
        }
    }

    /// Returns whether the collection is packed rather than a tree. A tree is never converted back.
    pub fn is_packed(&self) -> bool {
        matches!(self.contents, Contents::Packed(_))
    }

    /// Returns all entries of a packed collection, or no entries for a tree. This is faster to scan
    /// than a [`Range`].
    #[inline]
    pub(crate) fn packed(&self) -> Entries<'_> {
        match &self.contents {
            Contents::Packed(packed) => Entries(packed),
            Contents::Tree(_) => Entries::default(),
        }
    }

    /// Returns the tree, or `None` if the collection is packed.
    #[inline]
    pub fn tree(&self) -> Option<&Tree> {
        self.journaled().map(Journaled::tree)
    }

    #[inline]
    pub(crate) fn journaled(&self) -> Option<&Journaled> {
        match &self.contents {
            Contents::Packed(_) => None,
            Contents::Tree(journaled) => Some(journaled),
        }
    }

    /// Estimates the cost of the changes so far, as the number of bytes that could be copied in the
    /// same time. Returns 0 if there were no changes.
    pub fn work_bytes(&self) -> usize {
        self.work_bytes
    }

    /// Iterates over the entries at `ranks`. Ranks past the end are ignored.
    pub fn range(&self, ranks: Ranks<usize>) -> Range<'_> {
        match &self.contents {
            Contents::Packed(packed) => {
                Range::from_packed(packed, ranks.start..ranks.end.min(self.len))
            }
            Contents::Tree(journaled) => journaled.range(ranks),
        }
    }

    /// Iterates over all entries.
    pub fn entries(&self) -> Range<'_> {
        self.range(0..self.len)
    }

    /// Returns the entry at `rank`.
    pub fn at(&self, rank: usize) -> Option<Entry<'_>> {
        self.range(rank..self.len).next()
    }

    /// Replaces the entries at `ranks` with `new`. Ranks past the end are clamped, so a range that
    /// starts at the end appends.
    pub fn splice<'e>(&mut self, ranks: Ranks<usize>, new: impl IntoIterator<Item = Entry<'e>>) {
        let ranks = ranks.start.min(self.len)..ranks.end.min(self.len);
        let mut inserted = SmallVec::<u8, 256>::new();
        let mut count = 0;
        for entry in new {
            for bytes in [entry.key, entry.value] {
                put_number_with(bytes.len() as u64, |byte| inserted.push(byte));
                if !bytes.is_empty() {
                    inserted.extend_from_slice_copy(bytes);
                }
            }
            count += 1;
        }
        if count == 0 && ranks.is_empty() {
            return;
        }
        let appends = ranks.start == self.len;
        self.len = self.len - ranks.len() + count;
        match &mut self.contents {
            Contents::Packed(packed) => {
                // Split the buffer into the entries before and after `ranks`. An append needs no
                // scan.
                let mut back = Entries(packed);
                let front = match appends {
                    true => std::mem::take(&mut back.0),
                    false => back.split_off(ranks.start),
                };
                back.split_off(ranks.len());
                *packed = [front, &inserted, back.0].concat().into();
                // Charge a fixed cost, plus the copy of the entire buffer.
                self.work_bytes += 64 + packed.len();
            }
            Contents::Tree(journaled) => {
                journaled.apply(Splice {
                    at: ranks.start,
                    removed: ranks.len(),
                    inserted: &inserted,
                });
                // Charge for copying one full leaf, and for copying the new entries twice.
                self.work_bytes += MAX_LEAF_BYTES + 2 * inserted.len();
            }
        }
    }

    /// Removes the entries at `ranks`.
    pub fn remove_range(&mut self, ranks: Ranks<usize>) {
        self.splice(ranks, []);
    }

    /// Converts a packed collection to a tree if it is larger than a leaf.
    pub fn convert_to_tree_if_large(&mut self) {
        if let Contents::Packed(packed) = &self.contents
            && packed.len() > MAX_LEAF_BYTES
        {
            self.replace_with_tree(Tree::from_packed(packed));
        }
    }

    /// Replaces the contents with a new tree of `packed` entries, which must be sorted by key.
    pub(crate) fn replace_with_sorted_tree(&mut self, packed: &[u8]) {
        self.replace_with_tree(Tree::from_packed(packed));
        // Account for the caller's work of sorting the entries.
        self.work_bytes += 128 * self.len;
    }

    fn replace_with_tree(&mut self, tree: Tree) {
        self.len = tree.len();
        self.work_bytes += 64 + 2 * tree.totals().bytes;
        self.contents = Contents::Tree(Box::new(Journaled::new(tree, None)));
    }
}

/// Methods for collections whose entries are sorted by key and have unique keys.
impl Collection {
    /// Returns the rank and value of `key`.
    ///
    /// # Errors
    /// If the key is missing, returns the rank at which it would be inserted.
    pub fn search(&self, key: &[u8]) -> Result<(usize, &[u8]), usize> {
        match &self.contents {
            Contents::Packed(packed) => search_packed(packed, key, 0),
            Contents::Tree(journaled) => journaled.search(key),
        }
    }

    /// Returns the value of `key`.
    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.search(key).ok().map(|(_, value)| value)
    }

    /// Returns the number of keys that sort before `key`.
    pub fn rank(&self, key: &[u8]) -> usize {
        self.search(key).map_or_else(|rank| rank, |(rank, _)| rank)
    }

    /// Returns the ranks of the keys that start with `prefix`.
    pub fn prefix_ranks(&self, prefix: &[u8]) -> Ranks<usize> {
        // Find the smallest key after all keys with this prefix by incrementing the prefix's last
        // byte that is not 0xff. Without such a byte, the range extends to the end.
        let end = prefix.iter().rposition(|byte| *byte < u8::MAX).map(|last| {
            let mut next = prefix[..=last].to_vec();
            next[last] += 1;
            self.rank(&next)
        });
        self.rank(prefix)..end.unwrap_or(self.len)
    }

    /// Sets the value of `key`. Returns whether the key is new.
    pub fn insert(&mut self, key: &[u8], value: &[u8]) -> bool {
        let ranks = self.search(key).map_or_else(|at| at..at, |(at, _)| at..at + 1);
        self.splice(ranks.clone(), [Entry { key, value }]);
        ranks.is_empty()
    }

    /// Returns a [`Seeker`] for looking up ascending keys. `lookups` is the expected number of
    /// keys, which decides whether scanning forward is cheaper than searching for each key.
    pub(crate) fn seeker(&self, lookups: usize) -> Seeker<'_> {
        let max_steps = if self.len / MAX_SCAN_STEPS <= lookups { 2 * MAX_SCAN_STEPS } else { 0 };
        Seeker { collection: self, max_steps, next: None, rest: self.range(0..0) }
    }

    /// Removes `keys`, which must be distinct, using one splice per run of adjacent entries.
    pub fn remove_keys<K: Deref<Target = [u8]> + Ord>(&mut self, mut keys: Vec<K>) {
        if let [only] = &keys[..] {
            self.remove(only);
            return;
        }
        keys.sort_unstable();
        // `usize::MAX` makes the seeker always try a short scan before it searches.
        let mut seeker = self.seeker(usize::MAX);
        let ranks: Vec<_> = keys.iter().filter_map(move |key| Some(seeker.seek(key)?.0)).collect();

        // Remove from the back, so that the remaining ranks stay valid.
        for run in ranks.chunk_by(|one, next| one + 1 == *next).rev() {
            self.remove_range(run[0]..run[0] + run.len());
        }
    }

    /// Removes `key`. Returns whether it was present.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let found = self.search(key).map(|(at, _)| at);
        found.map(|at| self.remove_range(at..at + 1)).is_ok()
    }
}

/// Estimates the cost of one of `lookups` calls of [`Seeker::seek`] among `len` entries, as the
/// number of bytes that could be copied in the same time.
pub(crate) fn seek_cost(len: usize, lookups: usize) -> usize {
    // A scan passes `len / lookups` entries on average, each costing as much as 32 bytes. The upper
    // bound is the cost of a search.
    (32 * (1 + len / lookups.max(1))).min(MAX_LEAF_BYTES)
}

/// Looks up strictly ascending keys in a sorted collection. If the next key is nearby, the seeker
/// scans forward instead of searching again.
pub(crate) struct Seeker<'a> {
    collection: &'a Collection,
    /// The number of entries to scan before searching. 0 if the keys are expected to be far apart.
    max_steps: usize,
    /// The first entry after the previously requested key. `None` forces a search.
    next: Option<Entry<'a>>,
    /// The entries after `next`.
    rest: Range<'a>,
}

impl<'a> Seeker<'a> {
    /// Returns the rank and value of `key`.
    #[inline]
    pub(crate) fn seek(&mut self, key: &[u8]) -> Option<(usize, &'a [u8])> {
        for _ in 0..self.max_steps {
            let Some(entry) = self.next else { break };
            match compare_keys(entry.key, key) {
                Ordering::Less => self.next = self.rest.next(),
                Ordering::Equal => {
                    let rank = self.collection.len - self.rest.len() - 1;
                    self.next = self.rest.next();
                    return Some((rank, entry.value));
                }
                Ordering::Greater => return None,
            }
        }
        self.search(key)
    }

    /// Searches for `key` from the root, and positions the next scan after it.
    #[inline(never)]
    fn search(&mut self, key: &[u8]) -> Option<(usize, &'a [u8])> {
        let found = self.collection.search(key);
        if self.max_steps > 0 {
            let start = found.map_or_else(|rank| rank, |(rank, _)| rank + 1);
            self.rest = self.collection.range(start..self.collection.len);
            self.next = self.rest.next();
        }
        found.ok()
    }
}
