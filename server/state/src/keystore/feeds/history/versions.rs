//! Earlier versions of hashes and strings, keyed by cas token. The event of a large value is
//! *deferred*: it is recorded without the value, which is reconstructed from these versions when a
//! watcher asks for it.
//!
//! A version that is a large tree is shared instead of copied, so that the time of `RENAME` and
//! `DEL` does not depend on the tree's size. Its full size still counts toward the size limit of
//! the versions, and a checkpoint stores it like any other version.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use collections::packing::{put_bytes, put_number, take_length, take_number};
use collections::types::{CollectionType, Hash, StringView};
use collections::{
    Collection, DetachedNodes, Entries, Entry, MAX_LEAF_BYTES, Splice, Splices, Tree,
};
use model::commands::draft::common_ends;
use model::item::{Event, ItemType, ItemView};

use super::History;
use crate::keystore::items::{ItemRef, Table, hash};

/// The tags that a version starts with. An undo tag is followed by the token of the next version.
const PACKED: u8 = 0;
const TREE: u8 = 1;
/// The tag of an undo record for a packed value. The next version's token is followed by
/// `front:number back:number` and some bytes. The old value consists of the first `front` bytes of
/// the next version, then these bytes, then the last `back` bytes of the next version.
const PACKED_UNDO: u8 = 2;
/// The tag of an undo record for a tree. The next version's token is followed by the splices that
/// undo the change.
const TREE_UNDO: u8 = 3;

/// The minimum size of a tree that is shared instead of copied. Each shared tree adds to the time
/// needed to clone the history.
const MIN_SHARED_BYTES: usize = 16 * 1024;

/// The maximum size of the header that precedes a version in a packed entry.
const MAX_HEADER_BYTES: usize = 16;

/// A cas token in big-endian order, so that the oldest versions sort first.
type Key = [u8; 8];

pub(super) enum Version<'a> {
    Packed(&'a [u8]),
    Tree(Tree),
    Undo(&'a [u8]),
}

/// The earlier versions of items from which the values of deferred events are reconstructed.
#[derive(Clone, Default, Debug)]
pub(crate) struct Versions {
    /// The versions that are stored as bytes, each starting with its tag.
    copied: Tree,
    /// The versions that are large trees, which are shared instead of copied.
    shared: BTreeMap<Key, Tree>,
    shared_bytes: usize,
    /// The splices of the change that is being applied.
    pub(super) pending_splices: Vec<u8>,
    /// The number of bytes added during the current entry.
    pub(super) added_bytes: usize,
}

impl Versions {
    /// Remembers the splices that are about to replace the current version, so that they can be
    /// inverted.
    pub(crate) fn set_pending_splices(&mut self, splices: Splices<'_>) {
        self.pending_splices = splices.0.to_vec();
    }

    pub(super) fn get(&self, token: u64) -> Option<Version<'_>> {
        let key = token.to_be_bytes();
        if let Some(tree) = self.shared.get(&key) {
            return Some(Version::Tree(tree.clone()));
        }
        Some(match self.copied.search(&key).ok()?.1.split_first()? {
            (&PACKED, whole) => Version::Packed(whole),
            (&TREE, whole) => Version::Tree(Tree::from_packed(whole)),
            (_, undo) => Version::Undo(undo),
        })
    }

    /// Adds a version that is the concatenation of `parts`, copying them once. Returns its length.
    pub(super) fn insert(&mut self, token: u64, parts: &[&[u8]]) -> usize {
        let key = token.to_be_bytes();
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        if let Some(at) = self.insertion_rank(key) {
            let mut entry = pack(key, parts);
            let owner = (bytes > MAX_LEAF_BYTES).then(|| Bytes::from(std::mem::take(&mut entry)));
            let splice = Splice { at, removed: 0, inserted: owner.as_deref().unwrap_or(&entry) };
            self.copied.apply_from(owner.as_ref(), splice, &mut DetachedNodes::default());
        }
        self.added_bytes += bytes;
        bytes
    }

    /// Adds a complete tree as a version. Returns the number of bytes copied.
    fn insert_tree(&mut self, token: u64, tree: &Tree) -> usize {
        let key = token.to_be_bytes();
        let bytes = tree.totals().bytes;
        if bytes < MIN_SHARED_BYTES {
            return self.insert(token, &tree_parts(tree));
        }
        if self.insertion_rank(key).is_some() {
            self.shared.insert(key, tree.clone());
            self.shared_bytes += bytes;
        }
        self.added_bytes += bytes;
        0
    }

    pub(super) fn bytes(&self) -> usize {
        self.copied.totals().bytes + self.shared_bytes
    }

    /// Removes the version with this token, if there is one.
    pub(crate) fn remove(&mut self, token: u64) {
        let key = token.to_be_bytes();
        if let Some(tree) = self.shared.remove(&key) {
            self.shared_bytes -= tree.totals().bytes;
        } else if let Ok((at, _)) = self.copied.search(&key) {
            let splice = Splice { at, removed: 1, inserted: b"" };
            self.copied.apply(splice, &mut DetachedNodes::default());
        }
    }

    /// Returns the highest token that a version has, or that an undo record refers to.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn newest_token(&self) -> u64 {
        let next_token = |entry: Entry<'_>| match entry.value.split_first()? {
            (&(PACKED | TREE), _) => None,
            (_, mut undo) => take_number(&mut undo),
        };
        let copied = self.copied.range(0..usize::MAX);
        let keys = copied.clone().filter_map(|it| it.key.try_into().ok());
        let tokens = keys.chain(self.shared.keys().copied()).map(u64::from_be_bytes);
        tokens.chain(copied.filter_map(next_token)).max().unwrap_or(0)
    }

    /// Returns the position in `copied` at which to insert `key`, or `None` if it already has a
    /// version.
    fn insertion_rank(&self, key: Key) -> Option<usize> {
        self.copied.search(&key).err().filter(|_| !self.shared.contains_key(&key))
    }

    /// Drops the oldest versions until at most `max_bytes` remain.
    pub(super) fn trim(&mut self, max_bytes: usize) -> DetachedNodes {
        let mut remains = DetachedNodes::default();
        let Versions { copied, shared, shared_bytes, .. } = self;
        while copied.totals().bytes + *shared_bytes > max_bytes {
            // Count the copied versions that are older than the oldest shared tree. If there are
            // none, drop that tree.
            let older_copies = shared.keys().next().and_then(|key| copied.search(key).err());
            if older_copies == Some(0)
                && let Some((_, tree)) = shared.pop_first()
            {
                *shared_bytes -= tree.totals().bytes;
                remains.add(tree);
                continue;
            }

            // Drop copied versions in bulk: at least one leaf, and more if they are far over the
            // limit, but none that is newer than the oldest shared tree.
            let in_first_leaf = Entries(copied.pieces().next().unwrap_or_default()).count();
            let kept_count = copied.len() / (copied.totals().bytes / max_bytes.max(1)).max(1);
            let removed = in_first_leaf
                .max(copied.len() - kept_count)
                .min(older_copies.unwrap_or(usize::MAX));
            copied.apply(Splice { at: 0, removed, inserted: b"" }, &mut remains);
        }
        remains
    }

    /// Like [`Versions::trim`], but neither counts nor drops the versions with the `spared` tokens.
    /// `trim` drops the lowest tokens first. A version is stored under the cas token of the value
    /// that was replaced, so even one that was just added can have the lowest token.
    pub(super) fn trim_except(&mut self, max_bytes: usize, spared: impl Iterator<Item = u64>) {
        let (mut trees, mut copies) = (Vec::new(), Vec::new());
        for token in spared {
            let key = token.to_be_bytes();
            trees.extend(self.shared.get(&key).map(|tree| (token, tree.clone())));
            copies.extend(self.copied.search(&key).ok().map(|found| (token, found.1.to_vec())));
            self.remove(token);
        }
        self.trim(max_bytes);
        let added_bytes = self.added_bytes;
        for (token, tree) in trees {
            self.insert_tree(token, &tree);
        }
        for (token, copy) in copies {
            self.insert(token, &[&copy]);
        }
        self.added_bytes = added_bytes;
    }

    /// Iterates over all versions as packed entries in key order, in pieces.
    pub(super) fn pieces(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        let mut leaves = self.copied.pieces();
        let mut leaf = Entries::default();
        let mut shared = self.shared.iter().peekable();
        std::iter::from_fn(move || {
            if leaf.0.is_empty() {
                leaf = Entries(leaves.next().unwrap_or_default());
            }
            let next = shared.peek();
            let is_older = |entry: &Entry<'_>| next.is_none_or(|(key, _)| entry.key < &key[..]);
            match Entries(leaf.0).take_while(is_older).count() {
                0 => shared.next().map(|(key, tree)| pack(*key, &tree_parts(tree)).into()),
                older => Some(leaf.split_off(older).into()),
            }
        })
    }

    /// Appends a piece that `pieces` produced.
    pub(super) fn restore(&mut self, piece: &[u8]) {
        self.copied.append(piece);
    }
}

fn tree_parts(tree: &Tree) -> Vec<&[u8]> {
    [&[TREE][..]].into_iter().chain(tree.pieces()).collect()
}

/// Builds the packed entry for a version that is the concatenation of `parts`.
fn pack(key: Key, parts: &[&[u8]]) -> Vec<u8> {
    let bytes: usize = parts.iter().map(|part| part.len()).sum();
    let mut entry = Vec::with_capacity(MAX_HEADER_BYTES + bytes);
    put_bytes(&key, &mut entry);
    put_number(bytes as u64, &mut entry);
    parts.iter().for_each(|part| entry.extend_from_slice(part));
    entry
}

// Deferred events. A watcher receives all fields of a hash, but the history stores only what has
// changed.
//
// The event of a large hash is recorded without its fields, and is called *deferred*. When a
// watcher asks for the event, the fields are looked up by the event's cas token:
//
// ```text
// events     set h, token 7      set h, token 9       set h, token 12
// versions   7: undo from 9      9: undo from 12      the table has token 12
// ```
//
// When such a hash changes, its old *version* is kept as an undo record for the change. The version
// is kept in full when the hash is removed, and occasionally otherwise, so that undo chains stay
// short. Versions have the same size limit as events. A watcher that needs a dropped version is
// told that its position is too old.
//
// The same applies to a chunked string that is within the item size limit.

/// The placeholder value of a deferred event, which is not a valid packed hash. The event of a
/// string also sets [`Event::omits_value`].
const DEFERRED: &[u8] = &[0xff];

/// The maximum size of a hash whose fields are stored directly in its event.
const MAX_INLINE_VALUE_BYTES: usize = MAX_LEAF_BYTES;

/// Controls how often a version is kept in full instead of as an undo record. For a value of `n`
/// bytes, this happens about once in `n / FULL_VERSION_BYTES_PER_CHANGE` changes, so full versions
/// cost about this many bytes per change on average.
const FULL_VERSION_BYTES_PER_CHANGE: usize = 128;

/// Returns the value that watchers receive for an item: the bytes of a string or the packed fields
/// of a hash. The value is empty for other types and for trees larger than `max_bytes`.
pub(crate) fn event_value(item: ItemView<'_>, max_bytes: usize) -> Cow<'_, [u8]> {
    match (item.item_type, item.tree) {
        (ItemType::String | ItemType::Hash, None) => item.value.into(),
        _ if deferrable_bytes(item, max_bytes).is_none() => Cow::default(),
        (ItemType::String, _) => item.string().full_slice(),
        _ => Hash::of(item.collection()).to_packed().into(),
    }
}

/// Returns the size of a hash or chunked string, or `None` if the item is neither or is too large
/// for watchers to receive its value.
fn deferrable_bytes(item: ItemView<'_>, max_bytes: usize) -> Option<usize> {
    match (item.item_type, item.tree) {
        (ItemType::String, Some(_)) => Some(item.string().len()).filter(|it| *it <= max_bytes),
        (ItemType::Hash, None) => Some(item.value.len()),
        (ItemType::Hash, Some(_)) => {
            Some(Hash::of(item.collection()).packed_bytes()).filter(|bytes| *bytes <= max_bytes)
        }
        _ => None,
    }
}

impl History {
    /// Returns the value to record in the event of a collection or a chunked string.
    #[inline(never)]
    pub(super) fn recorded_value<'a>(&self, item: ItemView<'a>) -> Cow<'a, [u8]> {
        if self.defers(item) { DEFERRED.into() } else { event_value(item, self.max_value_bytes) }
    }

    fn defers(&self, item: ItemView<'_>) -> bool {
        self.defers_hashes
            && deferrable_bytes(item, self.max_value_bytes)
                .is_some_and(|bytes| bytes > MAX_INLINE_VALUE_BYTES)
    }

    /// Returns whether the history may hold a deferred event for `item`. If so, the caller must
    /// [keep](History::keep_version) the item's version before changing it.
    #[inline(always)]
    pub(crate) fn needs_version(&self, item: ItemRef<'_>) -> bool {
        !item.has_short_header() && self.has_values() && self.needs_version_slow(item)
    }

    #[inline(never)]
    fn needs_version_slow(&self, item: ItemRef<'_>) -> bool {
        (item.item_type() == ItemType::Hash
            || (item.item_type() == ItemType::String && item.tree().is_some()))
            && !item.database().is_internal()
            && self.limit_bytes > 0
            && self.revision_of(item.index()) >= self.oldest.revision
            && self.defers(item.view())
    }

    /// Keeps the version of an item that is being removed or replaced. `token` is the replacement's
    /// cas token, and `next` is the replacement if it is complete. Returns the work done, in bytes.
    #[cold]
    pub(crate) fn keep_version(
        &mut self,
        old: ItemRef<'_>,
        next: Option<ItemRef<'_>>,
        token: u64,
    ) -> usize {
        let old = old.view();
        let splices = std::mem::take(&mut self.versions.pending_splices);
        let max_bytes = usize::try_from(self.limit_bytes).unwrap_or(usize::MAX);
        // An unchanged token normally means an unchanged value. However, a memcached client may
        // reuse the old token for a new value. Such a value is always contiguous, so detect this
        // case by the missing tree.
        let has_lost_tree = old.tree.is_some() && next.is_some_and(|next| next.tree().is_none());
        let is_same = old.cas == token && !has_lost_tree;
        // If this entry alone has exceeded the size limit, another version would only push out one
        // that the same entry added. But until the entry commits, watchers must lose nothing to it.
        if is_same || (self.versions.added_bytes > max_bytes && !self.staged.is_on) {
            return 0;
        }
        let bytes = old.tree.map_or(old.value.len(), |tree| tree.totals().bytes);

        // Prefer an undo record, but keep about one in `chain_length` versions in full. The choice
        // depends only on the token and the size.
        let chain_length = (bytes / FULL_VERSION_BYTES_PER_CHANGE) as u64;
        let ends_chain = hash::chained(&old.cas.to_le_bytes(), 0).is_multiple_of(chain_length);
        let next = next
            .map(ItemRef::view)
            .filter(|next| !ends_chain && next.item_type == old.item_type && self.defers(*next));
        let undo_record = next.and_then(|next| undo(old, next, Splices(&splices)));
        let bytes_before = self.versions.bytes();
        let copied_bytes = match (undo_record, old.tree) {
            (Some(undo_record), _) => self.versions.insert(old.cas, &[&undo_record]),
            (None, None) => self.versions.insert(old.cas, &[&[PACKED], old.value]),
            (None, Some(tree)) => self.versions.insert_tree(old.cas, tree),
        };
        if self.staged.is_on {
            self.staged.add_version(old.cas, self.versions.bytes() - bytes_before);
        }
        let freed_bytes = if self.staged.is_on { 0 } else { self.versions.trim(max_bytes).bytes() };
        MAX_LEAF_BYTES + 2 * copied_bytes + freed_bytes / 8
    }

    /// Iterates over the encoded versions, in pieces.
    pub fn version_pieces(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        self.versions.pieces()
    }

    /// Appends a piece of versions from a checkpoint. Returns `false` if the piece is malformed.
    #[must_use]
    pub fn restore_versions(&mut self, piece: &[u8]) -> bool {
        self.versions.restore(piece);
        Entries(piece).are_valid()
    }

    /// Appends `event` to `out` in the form that watchers receive. Returns the work done in bytes,
    /// or `None` if the event's value is no longer available.
    pub(crate) fn encode_event(
        &self,
        table: &Table,
        event: Event<'_>,
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        if !(event.item_type == ItemType::Hash || event.omits_value) || event.value != DEFERRED {
            event.encode(out);
            return Some(0);
        }
        let (value, undone) = self.value_of(table, event)?;
        Event { value: &value, omits_value: false, ..event }.encode(out);
        Some(4 * value.len() + undone * MAX_LEAF_BYTES)
    }

    /// Reconstructs the value of a deferred event. Also returns the number of changes that had to
    /// be undone.
    fn value_of(&self, table: &Table, event: Event<'_>) -> Option<(Vec<u8>, usize)> {
        let Event { db, key, item_type, cas: mut token, .. } = event;
        // Also use the stored item if it is flushed or expired. Its version is only added to
        // `versions` when the sweep removes it from the table.
        let stored = table.get_in(db.into(), key).map(ItemRef::view).filter(|it| {
            it.item_type == item_type && (item_type == ItemType::Hash || it.tree.is_some())
        });

        // Follow the undo records to newer tokens until reaching a complete version.
        let mut undos = Vec::new();
        let (mut packed, mut tree) = loop {
            if let Some(item) = stored.filter(|it| it.cas == token) {
                break (item.value.to_vec(), item.tree.cloned());
            }
            match self.versions.get(token)? {
                Version::Packed(whole) => break (whole.to_vec(), None),
                Version::Tree(tree) => break (Vec::new(), Some(tree)),
                Version::Undo(mut undo) => {
                    token = take_number(&mut undo).filter(|next| *next > token)?;
                    undos.push(undo);
                }
            }
        };

        // Apply the undo records from newest to oldest, to get back to the event's version.
        for mut undo in undos.iter().rev().copied() {
            if let Some(tree) = &mut tree {
                Splices(undo).for_each(|splice| tree.apply(splice, &mut DetachedNodes::default()));
            } else {
                let front = take_length(&mut undo)?;
                let back = take_length(&mut undo)?;
                let end = packed.len().checked_sub(back).filter(|end| front <= *end)?;
                packed.splice(front..end, undo.iter().copied());
            }
        }
        let of_tree = |tree: Tree| match item_type {
            ItemType::String => StringView::Chunked(&tree).full_slice().into_owned(),
            _ => Hash::of(Collection::from_item(b"", Some(&tree))).to_packed(),
        };
        Some((tree.map_or(packed, of_tree), undos.len()))
    }
}

/// Builds the undo record that turns `next` back into `old`. If both are trees, `splices` must be
/// the change from `old` to `next`.
fn undo(old: ItemView<'_>, next: ItemView<'_>, splices: Splices<'_>) -> Option<Vec<u8>> {
    let mut version = vec![if old.tree.is_some() { TREE_UNDO } else { PACKED_UNDO }];
    put_number(next.cas, &mut version);
    match (old.tree, next.tree) {
        (None, None) => {
            let (front, back) = common_ends(old.value, next.value);
            [front, back].into_iter().for_each(|bytes| put_number(bytes as u64, &mut version));
            version.extend_from_slice(&old.value[front..old.value.len() - back]);
        }
        (Some(tree), Some(_)) if !splices.0.is_empty() => {
            let mut tree = tree.clone();
            let mut inverse_splices = Vec::new();
            // To undo a splice, we need the entries that it removes from the tree. Earlier splices
            // do not affect those entries if they all lie further back in the tree, so apply the
            // pending splices only when the next one reaches past the start of the last.
            let mut unapplied: Vec<Splice<'_>> = Vec::new();
            for splice @ Splice { at, removed, inserted } in splices {
                let end = at.saturating_add(removed);
                let mut lost = Vec::new();
                if unapplied.last().is_some_and(|last| end > last.at) {
                    unapplied
                        .drain(..)
                        .for_each(|it| tree.apply(it, &mut DetachedNodes::default()));
                }
                tree.range(at..end).for_each(|entry| entry.pack(&mut lost));
                inverse_splices.push((at, Entries(inserted).count(), lost));
                unapplied.push(splice);
            }
            for (at, removed, lost) in inverse_splices.into_iter().rev() {
                Splice { at, removed, inserted: &lost }.encode(&mut version);
            }
        }
        _ => return None,
    }
    Some(version)
}

#[cfg(test)]
mod tests {
    use collections::types::Chunks;

    use super::*;

    #[test]
    fn spared_versions_stay_although_they_are_the_oldest() {
        let mut versions = Versions::default();
        for (token, bytes) in [(1, 20_000), (2, 300), (3, 20_000), (4, 300)] {
            versions.insert_tree(token, &Chunks::build_tree(&vec![0; bytes]));
        }
        versions.trim_except(0, [1, 2].into_iter());
        assert_eq!(
            [1, 2, 3, 4].map(|token| versions.get(token).is_some()),
            [true, true, false, false]
        );
    }

    #[test]
    fn shared_trees_are_saved_and_dropped_in_the_order_of_their_tokens() {
        let mut versions = Versions::default();
        let mut copies = Versions::default();
        for number in 0..150_u64 {
            let is_large = number % 7 < 2;
            let tree = Chunks::build_tree(&vec![number as u8; if is_large { 20_000 } else { 300 }]);
            let token = number * 37 % 100;
            assert_eq!(versions.insert_tree(token, &tree) == 0, is_large);
            copies.insert(token, &tree_parts(&tree));
        }
        let saved = |versions: &Versions| Vec::from_iter(versions.pieces()).concat();
        let all = saved(&copies);
        assert!(saved(&versions) == all);
        for most_bytes in [all.len() - 1000, 300_000, 50_000, 1000, 0] {
            versions.trim(most_bytes);
            let left = saved(&versions);
            assert!(all.ends_with(&left), "{most_bytes}");
            assert!(left.len() <= most_bytes + MAX_HEADER_BYTES * versions.shared.len());
            assert!(left.len() + 22_000 > most_bytes);
        }
    }
}
