//! The event of a hash has all its fields, but costs the history only what has changed.
//!
//! The history records the event of a longer hash without its fields, as *deferred*. They are found
//! when a watcher asks, by the event's cas token:
//!
//! ```text
//! events     set h, token 7      set h, token 9       set h, token 12
//! versions   7: undo from 9      9: undo from 12      the table has token 12
//! ```
//!
//! When such a hash changes, its old *version* is kept as the undoing of that change. It is kept whole
//! when the hash goes, and now and then, so that no chain gets long. Versions have as much room as the
//! events. A watcher that needs a lost one is too old.
//!
//! All this also holds for a string in chunks that is within the item size.

use std::borrow::Cow;

use collections::packing::{put_number, take_length, take_number};
use collections::types::{Hash, StringView, Type};
use collections::{Collection, Entries, LEAF_BYTES, Remains, Splice, Splices, Tree};
use model::commands::draft::equal_ends;
use model::operation::{Event, EventFormat, ItemType, ItemView};

use super::History;
use super::versions::{PACKED, PACKED_UNDO, TREE_UNDO, Version};
use crate::keystore::items::{Item, Table, hash};

/// The value of a deferred event. It is no packed hash. A string also has [`Event::omits_value`].
const DEFERRED: &[u8] = &[0xff];

/// The event of a hash up to this size has its fields.
const SHORT_BYTES: usize = LEAF_BYTES;

/// Whole versions cost about so many bytes for each change.
const WHOLE_BYTES_PER_CHANGE: usize = 128;

/// The value that watchers get for an item: the bytes of a string or the packed fields of a hash,
/// unless it is a tree above `most_bytes`, and else nothing.
pub(crate) fn event_value(item: ItemView<'_>, most_bytes: usize) -> Cow<'_, [u8]> {
    match (item.item_type, item.tree) {
        (ItemType::String | ItemType::Hash, None) => item.value.into(),
        _ if deferrable_bytes(item, most_bytes).is_none() => Cow::default(),
        (ItemType::String, _) => item.string().whole(),
        _ => Hash::of(item.collection()).to_packed().into(),
    }
}

/// The size of a hash, or of a string in chunks, whose value watchers get.
fn deferrable_bytes(item: ItemView<'_>, most_bytes: usize) -> Option<usize> {
    match (item.item_type, item.tree) {
        (ItemType::String, Some(_)) => Some(item.string().len()).filter(|it| *it <= most_bytes),
        (ItemType::Hash, None) => Some(item.value.len()),
        (ItemType::Hash, Some(_)) => {
            Some(Hash::of(item.collection()).packed_bytes()).filter(|bytes| *bytes <= most_bytes)
        }
        _ => None,
    }
}

impl History {
    /// The value that it records for a collection, or for a string in chunks.
    #[inline(never)]
    pub(super) fn recorded_value<'a>(&self, item: ItemView<'a>) -> Cow<'a, [u8]> {
        if self.defers(item) { DEFERRED.into() } else { event_value(item, self.most_value_bytes) }
    }

    fn defers(&self, item: ItemView<'_>) -> bool {
        self.defers_hashes
            && deferrable_bytes(item, self.most_value_bytes)
                .is_some_and(|bytes| bytes > SHORT_BYTES)
    }

    /// Whether it may have a deferred event of this item. Then it must [keep](History::keep_version)
    /// the item's version.
    #[inline(always)]
    pub(crate) fn needs(&self, item: &Item) -> bool {
        !item.has_short_header() && self.needs_other(item)
    }

    #[inline(never)]
    fn needs_other(&self, item: &Item) -> bool {
        (item.item_type() == ItemType::Hash
            || (item.item_type() == ItemType::String && item.tree().is_some()))
            && !item.database().is_internal()
            && self.limit_bytes > 0
            && self.revision_of(item.index()) >= self.oldest.revision
            && self.defers(item.view())
    }

    /// Keeps the version of an item that leaves the table. `token` is that of the item in its place, and
    /// `next` is that item if it is complete. Returns the work, as bytes.
    #[cold]
    pub(crate) fn keep_version(&mut self, old: &Item, next: Option<&Item>, token: u64) -> usize {
        let (old, splices) = (old.view(), std::mem::take(&mut self.versions.expected));
        let most_bytes = usize::try_from(self.limit_bytes).unwrap_or(usize::MAX);
        // A client of memcached may choose the old token for a new value, which is in one piece.
        let has_lost_tree = old.tree.is_some() && next.is_some_and(|next| next.tree().is_none());
        let is_same = old.cas == token && !has_lost_tree;
        // Further versions would only push out those of the same entry.
        if is_same || self.versions.added_bytes > most_bytes {
            return 0;
        }
        let bytes = old.tree.map_or(old.value.len(), |tree| tree.totals().bytes);
        let chain = (bytes / WHOLE_BYTES_PER_CHANGE) as u64;
        let ends_chain = hash::chained(&old.cas.to_le_bytes(), 0).is_multiple_of(chain);
        let next = next
            .map(Item::view)
            .filter(|next| !ends_chain && next.item_type == old.item_type && self.defers(*next));
        let undone = next.and_then(|next| undo(old, next, Splices(&splices)));
        let copied_bytes = match (undone, old.tree) {
            (Some(undone), _) => self.versions.insert(old.cas, &[&undone]),
            (None, None) => self.versions.insert(old.cas, &[&[PACKED], old.value]),
            (None, Some(tree)) => self.versions.insert_tree(old.cas, tree),
        };
        let freed_bytes = self.versions.trim(most_bytes).bytes();
        LEAF_BYTES + 2 * copied_bytes + freed_bytes / 8
    }

    /// The versions of hashes, encoded, in some pieces.
    pub fn version_pieces(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        self.versions.pieces()
    }

    /// Appends one of those pieces from a checkpoint. Returns false if these bytes are none.
    #[must_use]
    pub fn restore_versions(&mut self, piece: &[u8]) -> bool {
        self.versions.restore(piece);
        Entries(piece).are_whole()
    }

    /// Appends an event of the history as watchers get it. Returns the work as bytes, or `None` if its
    /// value is no longer known.
    pub(crate) fn encode_event(
        &self,
        table: &Table,
        event: Event<'_>,
        format: EventFormat,
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        if !(event.item_type == ItemType::Hash || event.omits_value) || event.value != DEFERRED {
            event.in_format(format).encode(out);
            return Some(0);
        }
        let (value, undone) = self.value_of(table, event)?;
        Event { value: &value, omits_value: false, ..event }.encode(out);
        Some(4 * value.len() + undone * LEAF_BYTES)
    }

    /// The value of a deferred event, and the number of changes that were undone for it.
    fn value_of(&self, table: &Table, event: Event<'_>) -> Option<(Vec<u8>, usize)> {
        let Event { db, key, item_type, cas: mut token, .. } = event;
        // It may be flushed or expired, but it has left no version before it is swept.
        let stored = table.get_in(db, key).map(Item::view).filter(|it| {
            it.item_type == item_type && (item_type == ItemType::Hash || it.tree.is_some())
        });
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
        for mut undo in undos.iter().rev().copied() {
            if let Some(tree) = &mut tree {
                Splices(undo).for_each(|splice| tree.apply(splice, &mut Remains::default()));
            } else {
                let (front, back) = (take_length(&mut undo)?, take_length(&mut undo)?);
                let end = packed.len().checked_sub(back).filter(|end| front <= *end)?;
                packed.splice(front..end, undo.iter().copied());
            }
        }
        let of_tree = |tree: Tree| match item_type {
            ItemType::String => StringView::Chunked(&tree).whole().into_owned(),
            _ => Hash::of(Collection::of_item(b"", Some(&tree))).to_packed(),
        };
        Some((tree.map_or(packed, of_tree), undos.len()))
    }
}

/// The version that leads from `next` back to `old`. `splices` have led there, if both are trees.
fn undo(old: ItemView<'_>, next: ItemView<'_>, splices: Splices<'_>) -> Option<Vec<u8>> {
    let mut version = vec![if old.tree.is_some() { TREE_UNDO } else { PACKED_UNDO }];
    put_number(next.cas, &mut version);
    match (old.tree, next.tree) {
        (None, None) => {
            let (front, back) = equal_ends(old.value, next.value);
            [front, back].into_iter().for_each(|bytes| put_number(bytes as u64, &mut version));
            version.extend_from_slice(&old.value[front..old.value.len() - back]);
        }
        (Some(tree), Some(_)) if !splices.0.is_empty() => {
            let (mut tree, mut undoings) = (tree.clone(), Vec::new());
            // A splice that ends before these finds the same entries without them.
            let mut unapplied: Vec<Splice<'_>> = Vec::new();
            for splice @ Splice { at, removed, inserted } in splices {
                let (end, mut lost) = (at.saturating_add(removed), Vec::new());
                if unapplied.last().is_some_and(|last| end > last.at) {
                    unapplied.drain(..).for_each(|it| tree.apply(it, &mut Remains::default()));
                }
                tree.range(at..end).for_each(|entry| entry.pack(&mut lost));
                undoings.push((at, Entries(inserted).count(), lost));
                unapplied.push(splice);
            }
            for (at, removed, lost) in undoings.into_iter().rev() {
                Splice { at, removed, inserted: &lost }.encode(&mut version);
            }
        }
        _ => return None,
    }
    Some(version)
}
