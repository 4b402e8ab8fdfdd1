//! Tracks the items that a transaction has changed, and encodes the changes as effects for the log.
//!
//! *Effects* are the results of a transaction, which every server applies instead of running its
//! commands. See `effects.rs` for their format. A flat value is logged as *hunks*, the byte ranges
//! that differ from the old value. A large collection or a chunked string is a *tree*, and is
//! logged as *splices*, each of which replaces a range of its entries.

use bytes::Bytes;
use collections::types::{Chunks, CollectionType, FieldDeadlines, Hash, StringView};
use collections::{Collection, Contents, Entries, Journaled, Splice, Splices};

use super::deferred::DeferredTrees;
use super::effects::{
    Base, CHANGE_BYTES, CHANGE_SPLICES, Edit, Effect, Put, SPLICE_FIELDS_BYTES, Spliced,
};
use super::flushes::Flushes;
use super::hunks::{self, Hunk, Hunks, common_ends};
use super::small_map::SmallMap;
use crate::item::{DATABASES, Db, ItemType};

/// Values of at least this length are logged as a diff against the old value.
const MIN_DIFF_BYTES: usize = 256;

/// An upper bound on the typical encoded size of a [`Put`], excluding its key and value.
const PUT_FIELDS_BYTES: usize = 24;

/// An item, as commands read and write it.
#[derive(Clone, Debug)]
pub struct Item {
    /// The item's type, which determines how the value is interpreted.
    pub item_type: ItemType,
    /// The bytes of a string, or the entries of a packed collection.
    pub value: Bytes,
    /// The entries of a large collection, or the chunks of a string. If this is set, `value` is
    /// unused.
    pub tree: Option<Box<Journaled>>,
    /// The opaque flags that memcached clients store with the item.
    pub flags: u32,
    /// The last millisecond, in Unix time, during which the item exists, or `None` if it never
    /// expires.
    pub expires_ms: Option<i64>,
}

impl Item {
    /// Creates an item with no flags and no expiry.
    pub fn new(item_type: ItemType, value: impl Into<Bytes>) -> Item {
        Item { item_type, value: value.into(), tree: None, flags: 0, expires_ms: None }
    }

    /// Creates an item that holds a collection, with no flags and no expiry.
    pub fn from_collection(item_type: ItemType, collection: Collection) -> Item {
        match collection.into_contents() {
            Contents::Packed(packed) => Item::new(item_type, packed),
            Contents::Tree(tree) => Item { tree: Some(tree), ..Item::new(item_type, "") },
        }
    }

    /// Returns the contents of a string item.
    #[inline]
    pub fn string(&self) -> StringView<'_> {
        StringView::from_item(&self.value, self.tree.as_deref().map(Journaled::tree))
    }

    /// Converts an item that is not a string into its collection.
    pub fn into_collection(self) -> Collection {
        self.tree.map_or(Contents::Packed(self.value), Contents::Tree).into()
    }

    /// Returns the field deadlines if the item is a hash with expiring fields.
    #[inline]
    pub(super) fn field_deadlines(&self) -> Option<FieldDeadlines<'_>> {
        FieldDeadlines::of_journaled(
            self.tree.as_ref().filter(|_| self.item_type == ItemType::Hash)?,
        )
    }

    /// If the item is a hash with expiring fields, records the hash's own deadline inside its tree.
    ///
    /// Such a hash is stored with the earlier of two deadlines: its own, and the time at which all
    /// of its fields will have expired. If the fields expire first, the hash's own deadline would
    /// be lost without this record.
    #[inline]
    pub(super) fn with_own_deadline_recorded(self, offset_ms: u64) -> Item {
        if self.field_deadlines().is_none() {
            return self;
        }
        let Item { item_type, flags, expires_ms, .. } = self;
        let mut hash = Hash::of(self.into_collection());
        hash.set_item_deadline(expires_ms.map_or(0, |last_ms| deadline_after(last_ms, offset_ms)));
        Item { flags, expires_ms, ..Item::from_collection(item_type, hash.into_collection()) }
    }

    /// Returns the memory that a transaction needs to hold this item as a change.
    pub(super) fn changed_bytes(&self) -> usize {
        self.tree.as_ref().map_or(self.value.len(), |tree| tree.changed_bytes())
    }
}

/// An item that the transaction has changed.
#[derive(Clone)]
pub(super) struct ChangedItem {
    pub(super) item: Item,
    /// See [`Put::token`]. 0 if only the item's deadline has changed.
    pub(super) token: u32,
}

/// A transaction's changes by database and key. `None` marks a removed item.
pub(super) type Changes = SmallMap<(Db, Bytes), Option<ChangedItem>>;

/// Encodes a transaction's changes as effects.
pub(super) struct Encoder<'a, F> {
    pub(super) flushes: Flushes<'a>,
    /// The replicated clock minus Unix time.
    pub(super) offset_ms: u64,
    /// The maximum size of the effects. Larger effects are rejected anyway, so encoding stops at
    /// this size.
    pub(super) max_bytes: usize,
    /// See [`Budget::encoded_tree_bytes`](super::Budget::encoded_tree_bytes).
    pub(super) max_tree_bytes: usize,
    /// Client strings longer than this are stored in chunks.
    pub(super) max_flat_bytes: usize,
    /// Returns the value that a key will have just before the effects are applied, if a diff
    /// against it is worth trying.
    pub(super) old_value: F,
}

impl<F: Fn(Db, &[u8]) -> Option<Bytes>> Encoder<'_, F> {
    /// Appends the effects for `changes` to `out`. Stops early once `out` exceeds `max_bytes`.
    pub(super) fn encode(
        &self,
        changes: &Changes,
        deferred: &mut DeferredTrees,
        out: &mut Vec<u8>,
    ) {
        // First hold the stored trees that are about to move or be flushed, because later changes
        // are expressed relative to them.
        for (target, changed) in changes.iter() {
            let tree =
                changed.as_ref().filter(|it| it.token > 0).and_then(|it| it.item.tree.as_ref());
            if let Some((db, key)) =
                tree.and_then(|it| origin(it)).filter(|it| self.needs_hold(it, target))
            {
                Effect { db: *db, key, edit: Edit::Hold }.encode(out);
            }
        }

        // Then encode each item's change. Trees use the holds in the same order.
        let mut held = 0;
        for (target @ (db, key), changed) in changes.iter() {
            let edit = match changed {
                _ if out.len() > self.max_bytes => return,
                None => Edit::Remove,
                Some(ChangedItem { item, token: 0 }) => Edit::Deadline(self.deadline_of(item)),
                Some(changed @ ChangedItem { item: Item { tree: Some(tree), .. }, .. }) => {
                    self.encode_tree(target, changed, tree, &mut held, deferred, out);
                    continue;
                }
                Some(changed @ ChangedItem { item, .. })
                    if item.value.len() > self.max_flat_bytes
                        && item.item_type == ItemType::String
                        && *db < DATABASES =>
                {
                    self.encode_in_chunks(target, changed, out);
                    continue;
                }
                Some(changed) => {
                    self.encode_put(target, changed, out);
                    continue;
                }
            };
            Effect { db: *db, key, edit }.encode(out);
        }
    }

    /// Encodes an unchunked value, omitting the parts that it shares with the old value.
    #[inline]
    fn encode_put(
        &self,
        (db, key): &(Db, Bytes),
        ChangedItem { item, token }: &ChangedItem,
        out: &mut Vec<u8>,
    ) {
        let Item { item_type, flags, ref value, .. } = *item;
        let old = (value.len() >= MIN_DIFF_BYTES).then(|| (self.old_value)(*db, key)).flatten();
        let (front, back) = old.as_ref().map_or((0, 0), |old| common_ends(old, value));
        let mut first = Hunk { front, back, middle: &value[front..value.len() - back] };
        let mut further = Vec::new();
        // Strings are usually replaced entirely, so searching them for unchanged parts is not
        // worthwhile.
        if let Some(old) = old.filter(|_| item_type != ItemType::String)
            && let Some(all) = hunks::split(first, &old)
        {
            first = all[0];
            all[1..].iter().for_each(|hunk| hunk.encode(&mut further));
        }
        let Hunk { front, back, middle } = first;
        out.reserve(PUT_FIELDS_BYTES + key.len() + middle.len());
        let deadline_ms = self.deadline_of(item);
        let token = *token;
        let further = Hunks(&further);
        let put = Put { deadline_ms, item_type, flags, token, front, back, middle, further };
        Effect { db: *db, key, edit: Edit::Put(put) }.encode(out);
    }

    /// Returns whether the tree stored at `origin` must be captured with an `Edit::Hold` before it
    /// is written to `target`. This is necessary if the tree moves to another key, or if the
    /// transaction flushes the tree's database.
    fn needs_hold(&self, origin @ (db, _): &(Db, Bytes), target: &(Db, Bytes)) -> bool {
        origin != target || self.flushes.contains(*db)
    }

    /// Encodes the changes to a tree. `held` is the index of the next unused `Edit::Hold`, and is
    /// incremented if this tree uses it.
    #[inline(never)]
    fn encode_tree(
        &self,
        target @ (db, key): &(Db, Bytes),
        ChangedItem { item, token }: &ChangedItem,
        tree: &Journaled,
        held: &mut usize,
        deferred: &mut DeferredTrees,
        out: &mut Vec<u8>,
    ) {
        let mut base = match origin(tree) {
            None => Base::Empty,
            Some(origin) if !self.needs_hold(origin, target) => Base::Own,
            Some(_) => Base::Held(std::mem::replace(held, *held + 1)),
        };
        let put = |base, is_last, splices: &[u8], out: &mut Vec<u8>| {
            let spliced = Spliced {
                deadline_ms: self.deadline_of(item),
                item_type: item.item_type,
                flags: item.flags,
                token: *token,
                base,
                is_last,
                tree_bytes: tree.bytes(),
                splices: Splices(splices),
            };
            out.reserve(SPLICE_FIELDS_BYTES + key.len() + splices.len());
            Effect { db: *db, key, edit: Edit::Splice(spliced) }.encode(out);
        };

        if base == Base::Empty && tree.bytes() > self.max_tree_bytes {
            let start = out.len();
            put(base, true, b"", out);
            return deferred.push(start..out.len(), key, tree.tree().clone());
        }

        // A small change to an existing tree fits in one effect.
        if base != Base::Empty && tree.changed_bytes() <= CHANGE_BYTES {
            let all = tree.encoded_splices();
            if Splices(&all).count() <= CHANGE_SPLICES {
                return put(base, true, &all, out);
            }
        }

        // Otherwise, spread the splices over several effects. Each effect after the first builds on
        // the tree that the previous one produced.
        let splices: Vec<_> = match base {
            Base::Empty => tree
                .tree()
                .pieces()
                .map(|inserted| Splice { at: usize::MAX, removed: 0, inserted })
                .collect(),
            Base::Own | Base::Held(_) => tree.splices().flat_map(split_splice).collect(),
        };
        let mut splices = splices.into_iter();
        let mut encoded = Vec::new();
        loop {
            encoded.clear();
            for splice in splices.by_ref().take(CHANGE_SPLICES) {
                splice.encode(&mut encoded);
                if encoded.len() >= CHANGE_BYTES {
                    break;
                }
            }
            let is_last = splices.len() == 0;
            put(std::mem::replace(&mut base, Base::Own), is_last, &encoded, out);
            if is_last || out.len() > self.max_bytes {
                return;
            }
        }
    }

    /// Encodes an unchunked string as a new tree of chunks, without building the tree in memory.
    #[inline(never)]
    fn encode_in_chunks(
        &self,
        (db, key): &(Db, Bytes),
        ChangedItem { item, token }: &ChangedItem,
        out: &mut Vec<u8>,
    ) {
        let tree_bytes = Chunks::packed_bytes(item.value.len());
        let pieces = Chunks::pack(&item.value);
        let count = pieces.len();
        out.reserve(tree_bytes + count * (SPLICE_FIELDS_BYTES + key.len()));
        let mut encoded = Vec::new();
        for (number, inserted) in pieces.enumerate() {
            encoded.clear();
            Splice { at: usize::MAX, removed: 0, inserted: &inserted }.encode(&mut encoded);
            let spliced = Spliced {
                deadline_ms: self.deadline_of(item),
                item_type: item.item_type,
                flags: item.flags,
                token: *token,
                base: if number == 0 { Base::Empty } else { Base::Own },
                is_last: number + 1 == count,
                tree_bytes,
                splices: Splices(&encoded),
            };
            Effect { db: *db, key, edit: Edit::Splice(spliced) }.encode(out);
        }
    }

    /// Returns the deadline to store, or 0 for none. For a hash with expiring fields, this is the
    /// earlier of its own deadline and the time at which all of its fields will have expired.
    fn deadline_of(&self, item: &Item) -> u64 {
        let own_ms = item.expires_ms.map(|last_ms| deadline_after(last_ms, self.offset_ms));
        let end_ms = item.field_deadlines().and_then(FieldDeadlines::end_ms);
        own_ms.into_iter().chain(end_ms).min().unwrap_or(0)
    }
}

/// Converts the last Unix millisecond of an item's life to a deadline on the replicated clock.
pub(super) fn deadline_after(last_ms: i64, offset_ms: u64) -> u64 {
    (last_ms.unsigned_abs() + 1).saturating_add(offset_ms)
}

/// Returns the database and key of the stored tree from which `tree` was derived, so that only the
/// differences need to be logged. Returns `None` if `tree` must be logged in full, because it is
/// new or its changes are larger than the tree itself.
fn origin(tree: &Journaled) -> Option<&(Db, Bytes)> {
    tree.origin.as_ref().filter(|_| tree.changed_bytes() <= tree.bytes())
}

/// Splits a splice into an equivalent sequence of splices that each insert about `CHANGE_BYTES` at
/// most.
fn split_splice(splice: Splice<'_>) -> impl Iterator<Item = Splice<'_>> {
    let mut left = Some(splice);
    std::iter::from_fn(move || {
        let splice = left.take()?;
        let mut rest = Entries(splice.inserted);
        let inserted = rest.split_off_bytes(CHANGE_BYTES);
        if !rest.0.is_empty() {
            left = Some(Splice {
                at: splice.at + Entries(inserted).count(),
                removed: 0,
                inserted: rest.0,
            });
        }
        Some(Splice { inserted, ..splice })
    })
}
