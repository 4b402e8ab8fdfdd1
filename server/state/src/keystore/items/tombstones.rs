//! Deleted prefixes whose items may still be in the table.
//!
//! `mx user/7/` may delete a million items. Applying it only records a *tombstone*: the prefix and
//! the index of the entry. From then on, an item is hidden if its key begins with the prefix and an
//! older entry stored it. So clients never see a part of the items gone, and items stored later
//! stay.
//!
//! [`Keystore::sweep`](crate::keystore::Keystore::sweep) removes hidden items from the table in small steps.
//! The tombstone is removed once the sweep has passed the whole table. Until then, the hidden items
//! still count in the sums of the keystore, because their number is not known.
//!
//! Each replica sweeps at its own time. So tombstones are not part of the replicated state, and
//! checkpoints contain neither tombstones nor hidden items.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use super::databases::DatabaseId;
use super::item::Item;

/// Prefixes are deleted only in database 0, but a swap may give that another number.
#[derive(Clone, Default, Debug)]
pub(crate) struct Tombstones(BTreeMap<DatabaseId, BTreeMap<Box<[u8]>, Tombstone>>);

#[derive(Clone, Copy, Debug)]
struct Tombstone {
    /// Items that earlier entries have stored are deleted.
    index: u64,
    /// The number of swept shards when it was recorded.
    swept: usize,
}

impl Tombstones {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.0.values().map(BTreeMap::len).sum()
    }

    /// Records that the entry at `index` has deleted `prefix`. This replaces an older tombstone for
    /// the same prefix.
    pub(crate) fn add(&mut self, database: DatabaseId, prefix: &[u8], index: u64, swept: usize) {
        self.0.entry(database).or_default().insert(prefix.into(), Tombstone { index, swept });
    }

    /// Removes the tombstones since which the sweep has passed all `shards`.
    pub(crate) fn forget(&mut self, swept: usize, shards: usize) {
        self.0.retain(|_, prefixes| {
            prefixes.retain(|_, tombstone| swept < tombstone.swept + shards);
            !prefixes.is_empty()
        });
    }

    /// Removes the tombstones of a database.
    pub(crate) fn clear(&mut self, database: DatabaseId) {
        self.0.remove(&database);
    }

    /// Whether the item is deleted, although it is still in the table.
    #[inline]
    pub(crate) fn hide(&self, item: &Item) -> bool {
        !self.0.is_empty() && self.search(item.database(), item.key(), item.index())
    }

    /// In sorted order, a prefix comes right before everything that begins with it. So the last
    /// tombstone up to the key is either a prefix of the key, or shares with it every shorter one
    /// that is.
    fn search(&self, database: DatabaseId, key: &[u8], index: u64) -> bool {
        let Some(prefixes) = self.0.get(&database) else { return false };
        let mut key = key;
        while let Some((prefix, tombstone)) =
            prefixes.range::<[u8], _>((Unbounded, Included(key))).next_back()
        {
            let common = prefix.iter().zip(key).take_while(|(one, other)| one == other).count();
            if common < prefix.len() {
                key = &key[..common];
            } else if index < tombstone.index {
                return true;
            } else {
                key = &key[..common.saturating_sub(1)];
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_prefix_of_a_key_is_found() {
        let mut tombstones = Tombstones::default();
        for (index, prefix) in (10..).zip(["b", "user/", "user/7/", "user/70", "v", "user/7/x"]) {
            tombstones.add(DatabaseId(0), prefix.as_bytes(), index, 0);
        }
        for (key, newest) in [
            ("a", 0),
            ("b", 10),
            ("bb", 10),
            ("use", 0),
            ("user/", 11),
            ("user/6", 11),
            ("user/7/", 12),
            ("user/7/a", 12),
            ("user/7/xy", 15),
            ("user/7/z", 12),
            ("user/701", 13),
            ("user/71", 11),
            ("v", 14),
            ("w", 0),
        ] {
            let hides = |index| tombstones.search(DatabaseId(0), key.as_bytes(), index);
            assert!(!hides(newest), "{key}");
            assert_eq!(hides(newest.saturating_sub(1)), newest > 0, "{key}");
        }
    }
}
