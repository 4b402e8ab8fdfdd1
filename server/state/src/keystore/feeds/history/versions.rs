//! Earlier versions of hashes and strings, by their cas tokens. `hashes.rs` says what they are for.
//!
//! A large tree is shared instead of copied, so `RENAME` and `DEL` take no time by its size. It counts
//! with all its bytes, and a checkpoint has it like any other version.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use collections::packing::{put_bytes, put_number};
use collections::{Entries, Entry, LEAF_BYTES, Remains, Splice, Splices, Tree};

/// The first byte of a version. An undo goes on with the token of the next version.
pub(super) const PACKED: u8 = 0;
const TREE: u8 = 1;
/// Then `front:number back:number`, and the bytes between these ends of the next version.
pub(super) const PACKED_UNDO: u8 = 2;
/// Then splices.
pub(super) const TREE_UNDO: u8 = 3;

/// A smaller tree is copied, because a clone of the history takes time for each shared one.
const LEAST_SHARED_BYTES: usize = 16 * 1024;

/// The most bytes of an entry before its version.
const HEAD_BYTES: usize = 16;

/// The big-endian bytes of a token. So the oldest versions come first.
type Key = [u8; 8];

pub(super) enum Version<'a> {
    Packed(&'a [u8]),
    Tree(Tree),
    Undo(&'a [u8]),
}

/// See the top of this file.
#[derive(Clone, Default, Debug)]
pub(crate) struct Versions {
    copied: Tree,
    shared: BTreeMap<Key, Tree>,
    shared_bytes: usize,
    /// The splices of the change that is being applied.
    pub(super) expected: Vec<u8>,
    /// The bytes that were added since the last entry began.
    pub(super) added_bytes: usize,
}

impl Versions {
    /// Notes the change that the next version is replaced by.
    pub(crate) fn expect(&mut self, splices: Splices<'_>) {
        self.expected = splices.0.to_vec();
    }

    pub(super) fn get(&self, token: u64) -> Option<Version<'_>> {
        let key = token.to_be_bytes();
        if let Some(tree) = self.shared.get(&key) {
            return Some(Version::Tree(tree.clone()));
        }
        Some(match self.copied.search(&key).ok()?.1.split_first()? {
            (&PACKED, whole) => Version::Packed(whole),
            (&TREE, whole) => Version::Tree(Tree::of(whole)),
            (_, undo) => Version::Undo(undo),
        })
    }

    /// Adds the version that has these parts, with one copy of them. Returns its length.
    pub(super) fn insert(&mut self, token: u64, parts: &[&[u8]]) -> usize {
        let key = token.to_be_bytes();
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        if let Some(at) = self.free_rank(key) {
            let mut entry = pack(key, parts);
            let owner = (bytes > LEAF_BYTES).then(|| Bytes::from(std::mem::take(&mut entry)));
            let splice = Splice { at, removed: 0, inserted: owner.as_deref().unwrap_or(&entry) };
            self.copied.apply_from(owner.as_ref(), splice, &mut Remains::default());
        }
        self.added_bytes += bytes;
        bytes
    }

    /// Adds a whole tree. Returns the length of what it has copied.
    pub(super) fn insert_tree(&mut self, token: u64, tree: &Tree) -> usize {
        let (key, bytes) = (token.to_be_bytes(), tree.totals().bytes);
        if bytes < LEAST_SHARED_BYTES {
            return self.insert(token, &parts_of(tree));
        }
        if self.free_rank(key).is_some() {
            self.shared.insert(key, tree.clone());
            self.shared_bytes += bytes;
        }
        self.added_bytes += bytes;
        0
    }

    /// The number of copied versions before a key that has no version yet.
    fn free_rank(&self, key: Key) -> Option<usize> {
        self.copied.search(&key).err().filter(|_| !self.shared.contains_key(&key))
    }

    /// Drops the oldest versions if there are more bytes than these.
    pub(super) fn trim(&mut self, most_bytes: usize) -> Remains {
        let mut remains = Remains::default();
        let Versions { copied, shared, shared_bytes, .. } = self;
        while copied.totals().bytes + *shared_bytes > most_bytes {
            let older = shared.keys().next().and_then(|key| copied.search(key).err());
            if older == Some(0)
                && let Some((_, tree)) = shared.pop_first()
            {
                *shared_bytes -= tree.totals().bytes;
                remains.add(tree);
                continue;
            }
            let in_first_leaf = Entries(copied.pieces().next().unwrap_or_default()).count();
            let share = copied.len() / (copied.totals().bytes / most_bytes.max(1)).max(1);
            let removed = in_first_leaf.max(copied.len() - share).min(older.unwrap_or(usize::MAX));
            copied.apply(Splice { at: 0, removed, inserted: b"" }, &mut remains);
        }
        remains
    }

    /// All versions as packed entries in the order of their keys, in some pieces.
    pub(super) fn pieces(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        let (mut leaves, mut leaf) = (self.copied.pieces(), Entries::default());
        let mut shared = self.shared.iter().peekable();
        std::iter::from_fn(move || {
            if leaf.0.is_empty() {
                leaf = Entries(leaves.next().unwrap_or_default());
            }
            let next = shared.peek();
            let is_older = |entry: &Entry<'_>| next.is_none_or(|(key, _)| entry.key < &key[..]);
            match Entries(leaf.0).take_while(is_older).count() {
                0 => shared.next().map(|(key, tree)| pack(*key, &parts_of(tree)).into()),
                older => Some(leaf.split_off(older).into()),
            }
        })
    }

    /// Appends one of those pieces.
    pub(super) fn restore(&mut self, piece: &[u8]) {
        self.copied.append(piece);
    }
}

fn parts_of(tree: &Tree) -> Vec<&[u8]> {
    [&[TREE][..]].into_iter().chain(tree.pieces()).collect()
}

/// The packed entry of the version that has these parts.
fn pack(key: Key, parts: &[&[u8]]) -> Vec<u8> {
    let bytes: usize = parts.iter().map(|part| part.len()).sum();
    let mut entry = Vec::with_capacity(HEAD_BYTES + bytes);
    put_bytes(&key, &mut entry);
    put_number(bytes as u64, &mut entry);
    parts.iter().for_each(|part| entry.extend_from_slice(part));
    entry
}

#[cfg(test)]
mod tests {
    use collections::types::Chunks;

    use super::*;

    #[test]
    fn shared_trees_are_saved_and_dropped_in_the_order_of_their_tokens() {
        let (mut versions, mut copies) = (Versions::default(), Versions::default());
        for number in 0..150_u64 {
            let is_large = number % 7 < 2;
            let tree = Chunks::tree_of(&vec![number as u8; if is_large { 20_000 } else { 300 }]);
            let token = number * 37 % 100;
            assert_eq!(versions.insert_tree(token, &tree) == 0, is_large);
            copies.insert(token, &parts_of(&tree));
        }
        let saved = |versions: &Versions| Vec::from_iter(versions.pieces()).concat();
        let all = saved(&copies);
        assert!(saved(&versions) == all);
        for most_bytes in [all.len() - 1000, 300_000, 50_000, 1000, 0] {
            versions.trim(most_bytes);
            let left = saved(&versions);
            assert!(all.ends_with(&left), "{most_bytes}");
            assert!(left.len() <= most_bytes + HEAD_BYTES * versions.shared.len());
            assert!(left.len() + 22_000 > most_bytes);
        }
    }
}
