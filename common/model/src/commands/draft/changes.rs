//! The items that a transaction has changed, and the effects that they become.

use bytes::Bytes;
use collections::types::{Chunks, FieldDeadlines, Hash, StringView, Type};
use collections::{Collection, Contents, Entries, Journaled, Splice, Splices};

use super::effects::{Base, Edit, Effect, Put, Spliced};
use super::flushes::Flushes;
use super::hunks::{self, Hunk, Hunks, equal_ends};
use super::small_map::SmallMap;
use crate::operation::{DATABASES, Db, ItemType};

/// Values from this length on are logged as a change of the old one.
const SPLICED_FROM: usize = 256;

/// One change of a tree ends after so many bytes, or so many splices.
const CHANGE_BYTES: usize = 32 * 1024;
const CHANGE_SPLICES: usize = 64;

/// The usual fields of a [`Put`] take less, besides its key and its value.
const PUT_FIELDS_BYTES: usize = 24;

/// The fields of a change with one splice take less, besides its key and its entries.
const SPLICE_FIELDS_BYTES: usize = 64;

/// An item, as commands read and write it.
#[derive(Clone, Debug)]
pub struct Item {
    /// How its value is to be read.
    pub item_type: ItemType,
    /// Its value, or the entries of a packed collection.
    pub value: Bytes,
    /// The entries of a large collection, or the chunks of a string. The value means nothing then.
    pub tree: Option<Box<Journaled>>,
    /// The flags of memcached's clients.
    pub flags: u32,
    /// The last millisecond in which it lives, as Unix time. `None`: it does not expire.
    pub expires_ms: Option<i64>,
}

impl Item {
    /// An item without flags that does not expire.
    pub fn new(item_type: ItemType, value: impl Into<Bytes>) -> Item {
        Item { item_type, value: value.into(), tree: None, flags: 0, expires_ms: None }
    }

    /// Like [`Item::new`], for a collection.
    pub fn of_collection(item_type: ItemType, collection: Collection) -> Item {
        match collection.into_contents() {
            Contents::Packed(packed) => Item::new(item_type, packed),
            Contents::Tree(tree) => Item { tree: Some(Box::new(tree)), ..Item::new(item_type, "") },
        }
    }

    /// The bytes of an item that is a string.
    #[inline]
    pub fn string(&self) -> StringView<'_> {
        StringView::of_item(&self.value, self.tree.as_deref().map(Journaled::tree))
    }

    /// The entries of an item that is no string.
    pub fn into_collection(self) -> Collection {
        self.tree.map_or(Contents::Packed(self.value), |tree| Contents::Tree(*tree)).into()
    }

    /// The deadlines of its fields, if it is a hash that has any.
    #[inline]
    pub(super) fn field_deadlines(&self) -> Option<FieldDeadlines<'_>> {
        FieldDeadlines::of_journaled(
            self.tree.as_ref().filter(|_| self.item_type == ItemType::Hash)?,
        )
    }

    /// A hash may be stored with the deadline of its last field. So its own goes into its tree.
    #[inline]
    pub(super) fn keeping_own_deadline(self, offset_ms: u64) -> Item {
        if self.field_deadlines().is_none() {
            return self;
        }
        let Item { item_type, flags, expires_ms, .. } = self;
        let mut hash = Hash::of(self.into_collection());
        hash.set_item_deadline(expires_ms.map_or(0, |last_ms| deadline_after(last_ms, offset_ms)));
        Item { flags, expires_ms, ..Item::of_collection(item_type, hash.into_collection()) }
    }

    /// The memory that a transaction needs for it.
    pub(super) fn changed_bytes(&self) -> usize {
        self.tree.as_ref().map_or(self.value.len(), |tree| tree.changed_bytes())
    }
}

/// An item that the transaction has changed.
#[derive(Clone)]
pub(super) struct Changed {
    pub(super) item: Item,
    /// See [`Put::token`]. 0 if only its deadline has changed.
    pub(super) token: u32,
}

/// The changes by database and key. `None` for a removed item.
pub(super) type Changes = SmallMap<(Db, Bytes), Option<Changed>>;

/// Writes changes as effects.
pub(super) struct Encoder<'a, F> {
    pub(super) flushes: Flushes<'a>,
    /// The replicated clock minus Unix time.
    pub(super) offset_ms: u64,
    /// Longer effects are refused, so no further tree is written then.
    pub(super) most_bytes: usize,
    /// A longer string of a client is stored in chunks.
    pub(super) most_flat_bytes: usize,
    /// Whether the cluster's format has changes with several hunks.
    pub(super) has_hunks: bool,
    /// The value that a key will have when the effects are applied, if that is known.
    pub(super) old_value: F,
}

impl<F: Fn(Db, &[u8]) -> Option<Bytes>> Encoder<'_, F> {
    pub(super) fn encode(&self, changes: &Changes, out: &mut Vec<u8>) {
        for (place, changed) in changes.iter() {
            let tree =
                changed.as_ref().filter(|it| it.token > 0).and_then(|it| it.item.tree.as_ref());
            if let Some((db, key)) =
                tree.and_then(|it| origin(it)).filter(|it| self.is_held(it, place))
            {
                Effect { db: *db, key, edit: Edit::Hold }.encode(out);
            }
        }
        let mut held = 0;
        for (place @ (db, key), changed) in changes.iter() {
            let edit = match changed {
                _ if out.len() > self.most_bytes => return,
                None => Edit::Remove,
                Some(Changed { item, token: 0 }) => Edit::Deadline(self.deadline_of(item)),
                Some(changed @ Changed { item: Item { tree: Some(tree), .. }, .. }) => {
                    self.encode_tree(place, changed, tree, &mut held, out);
                    continue;
                }
                Some(changed @ Changed { item, .. })
                    if item.value.len() > self.most_flat_bytes
                        && item.item_type == ItemType::String
                        && *db < DATABASES =>
                {
                    self.encode_in_chunks(place, changed, out);
                    continue;
                }
                Some(changed) => {
                    self.encode_put(place, changed, out);
                    continue;
                }
            };
            Effect { db: *db, key, edit }.encode(out);
        }
    }

    /// Writes a value that is in one piece, without the parts that the old one has.
    #[inline]
    fn encode_put(
        &self,
        (db, key): &(Db, Bytes),
        Changed { item, token }: &Changed,
        out: &mut Vec<u8>,
    ) {
        let Item { item_type, flags, ref value, .. } = *item;
        let old = (value.len() >= SPLICED_FROM).then(|| (self.old_value)(*db, key)).flatten();
        let (front, back) = old.as_ref().map_or((0, 0), |old| equal_ends(old, value));
        let mut first = Hunk { front, back, middle: &value[front..value.len() - back] };
        let mut further = Vec::new();
        // A string is mostly replaced as a whole, so searching it would be in vain.
        if let Some(old) = old.filter(|_| self.has_hunks && item_type != ItemType::String)
            && let Some(all) = hunks::split(first, &old)
        {
            first = all[0];
            all[1..].iter().for_each(|hunk| hunk.encode(&mut further));
        }
        let Hunk { front, back, middle } = first;
        out.reserve(PUT_FIELDS_BYTES + key.len() + middle.len());
        let (deadline_ms, token, further) = (self.deadline_of(item), *token, Hunks(&further));
        let put = Put { deadline_ms, item_type, flags, token, front, back, middle, further };
        Effect { db: *db, key, edit: Edit::Put(put) }.encode(out);
    }

    /// Whether a tree needs a hold to get from its origin to this place.
    fn is_held(&self, origin @ (db, _): &(Db, Bytes), place: &(Db, Bytes)) -> bool {
        origin != place || self.flushes.contains(*db)
    }

    /// `held` counts the held trees that were used so far.
    #[inline(never)]
    fn encode_tree(
        &self,
        place @ (db, key): &(Db, Bytes),
        Changed { item, token }: &Changed,
        tree: &Journaled,
        held: &mut usize,
        out: &mut Vec<u8>,
    ) {
        let mut base = match origin(tree) {
            None => Base::Empty,
            Some(origin) if !self.is_held(origin, place) => Base::Own,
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
        if base != Base::Empty && tree.changed_bytes() <= CHANGE_BYTES {
            let all = tree.encoded_splices();
            if Splices(&all).count() <= CHANGE_SPLICES {
                return put(base, true, &all, out);
            }
        }
        let splices: Vec<_> = match base {
            Base::Empty => tree
                .tree()
                .pieces()
                .map(|inserted| Splice { at: usize::MAX, removed: 0, inserted })
                .collect(),
            Base::Own | Base::Held(_) => tree.splices().flat_map(shortened).collect(),
        };
        let (mut splices, mut encoded) = (splices.into_iter(), Vec::new());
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
            if is_last || out.len() > self.most_bytes {
                return;
            }
        }
    }

    /// Writes a string that is in one piece as a new tree, without building that.
    #[inline(never)]
    fn encode_in_chunks(
        &self,
        (db, key): &(Db, Bytes),
        Changed { item, token }: &Changed,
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

    fn deadline_of(&self, item: &Item) -> u64 {
        let own_ms = item.expires_ms.map(|last_ms| deadline_after(last_ms, self.offset_ms));
        let end_ms = item.field_deadlines().and_then(FieldDeadlines::end_ms);
        own_ms.into_iter().chain(end_ms).min().unwrap_or(0)
    }
}

/// The deadline, on the replicated clock, of what lives through this millisecond of Unix time.
pub(super) fn deadline_after(last_ms: i64, offset_ms: u64) -> u64 {
    (last_ms.unsigned_abs() + 1).saturating_add(offset_ms)
}

/// The stored tree of which this one is logged as a change.
fn origin(tree: &Journaled) -> Option<&(Db, Bytes)> {
    tree.origin.as_ref().filter(|_| tree.changed_bytes() <= tree.bytes())
}

/// Splices that do the same as this one, and insert little each.
fn shortened(splice: Splice<'_>) -> impl Iterator<Item = Splice<'_>> {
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
