//! The rules for how a write changes items. A leader and its followers run this same code for every
//! entry, so they always agree.
//!
//! A large collection or string is stored as a [`Tree`] of entries. A transaction changes a tree
//! with *splices*, each of which replaces a range of entries. A *token* is an item's cas value.

use bytes::Bytes;
use collections::types::Chunks;
use collections::{DetachedNodes, Journaled, MAX_LEAF_BYTES, Splice, Splices, Tree};
use model::item::{EventKind, ItemType, ItemView, Marks, Stamp};
use model::limits::MAX_ITEM_BYTES;
use model::operation::{Change, NewValue, Operation, Outcome, Target, packed_keys};
use model::response::Prefetcher;
use model::transaction::{Base, Edit, Effect, Put, Spliced};

use super::Dataset;
use crate::keystore::items::{HashedKey, ItemRef, detached};
use crate::semantics::Semantics;

/// State shared by all changes of one transaction.
pub(crate) struct EditContext {
    /// The last cas token before the transaction.
    cas_counter: u64,
    /// The trees set aside by [`Edit::Hold`].
    held: Vec<Tree>,
    /// The buffer that holds the current change, if it holds nothing else and can therefore be
    /// shared instead of copied.
    pub(super) owner: Option<Bytes>,
}

impl EditContext {
    #[inline]
    pub(crate) fn after(cas_counter: u64) -> Self {
        EditContext { cas_counter, held: Vec::new(), owner: None }
    }
}

impl Dataset {
    /// Returns the live item under a key.
    #[inline(always)]
    fn item(&self, at: HashedKey<'_>) -> Option<ItemRef<'_>> {
        self.keyspace.find_item(at.hash, at.key)
    }

    /// Returns the item last stored under a key, even if the current entry has flushed it.
    fn last_stored(&self, at: HashedKey<'_>) -> Option<ItemRef<'_>> {
        self.keyspace.table.get(at.hash, at.key)
    }

    /// Executes a memcached operation. `hash` is the hash of its key, if it has exactly one.
    #[inline(always)]
    pub(crate) fn apply_operation(
        &mut self,
        operation: &Operation<&[u8]>,
        stamp: Stamp,
        hash: u64,
    ) -> Outcome {
        match operation.target() {
            Target::Item(key) => {
                return self.apply_to_item(operation, stamp, HashedKey { db: 0, key, hash });
            }
            Target::Items(keys) => {
                let mut prefetcher = Prefetcher::new(packed_keys(keys));
                let outcomes = packed_keys(keys).map(|key| {
                    prefetcher.step(self);
                    let hash = self.keyspace.table.hash(key);
                    self.apply_to_item(operation, stamp, HashedKey { db: 0, key, hash })
                });
                let found = outcomes.filter(|outcome| *outcome != Outcome::NotFound).last();
                return found.unwrap_or(Outcome::NotFound);
            }
            Target::Prefix(prefix) => self.delete_prefix(prefix),
            Target::All(flush) => match flush.later(stamp) {
                Some(at_ms) => self.keyspace.position.flush_at_ms = at_ms,
                None => self.flush(0),
            },
            Target::Session(_) => {}
        }
        operation.apply(None, stamp).1
    }

    /// Applies `operation` to one item. The item is read first and written only if it changes,
    /// because a write may have to copy a frozen part of the table.
    #[inline]
    fn apply_to_item(
        &mut self,
        operation: &Operation<&[u8]>,
        stamp: Stamp,
        at: HashedKey<'_>,
    ) -> Outcome {
        // A `set` skips the lookup.
        let old = if operation.is_unconditional() { None } else { self.item(at) };
        let (change, outcome) =
            operation.apply(old.filter(|it| it.is_plain()).map(ItemRef::view), stamp);
        let has_collection = old.is_some_and(|it| !it.is_plain());
        let semantics = Semantics::of(stamp.version);
        match change {
            Change::Keep => {}
            // The operation saw no item, but the key holds one that memcached clients cannot see.
            // Only `set` may overwrite that item.
            Change::Put { .. }
                if has_collection && semantics.protects_collections && !operation.is_set() =>
            {
                let is_store = outcome == Outcome::Stored;
                return if is_store { Outcome::NotStored } else { Outcome::NotFound };
            }
            Change::Remove => self.remove(EventKind::Delete, at.hash, at.key),
            Change::Mark { deadline_ms, marks } => {
                self.set_deadline_and_marks(at, deadline_ms, Some(marks));
            }
            Change::Put { flags, deadline_ms, marks, cas, value } => {
                self.keyspace.position.cas_counter += 1;
                let cas = cas.unwrap_or(self.keyspace.position.cas_counter);
                let key = at.key;
                let head = ItemView { key, flags, cas, deadline_ms, marks, ..ItemView::default() };
                match value {
                    NewValue::Appended(more) if semantics.has_string_trees => {
                        self.append(at, head, more);
                    }
                    _ => self.store(Some(EventKind::Set), at.hash, head, value),
                }
            }
        }
        outcome
    }

    /// Appends `more` to the existing string and stores the result with the metadata of `head`.
    #[inline(never)]
    fn append(&mut self, at: HashedKey<'_>, head: ItemView<'_>, more: &[u8]) {
        let event = Some(EventKind::Set);
        let has_chosen_token = head.cas != self.keyspace.position.cas_counter;
        let old = self.item(at).map_or_default(ItemRef::view);
        let length = old.string().len();
        // The history looks up old versions of chunked strings by cas token. A token that the
        // client has chosen may not be unique, so store the value contiguously instead of in
        // chunks.
        if has_chosen_token && length <= MAX_ITEM_BYTES {
            let value = [&old.string().full_slice(), more].concat();
            return self.store(event, at.hash, head, NewValue::Whole(&value));
        }
        if more.is_empty() || length + more.len() < Chunks::MIN_STRING_BYTES {
            return self.store(event, at.hash, head, NewValue::Appended(more));
        }

        // The string is long enough for chunks. Append to a clone of its tree only to learn the
        // splices, then drop the clone so that the item's own tree can be changed in place.
        let mut chunks = Chunks(Journaled::new(self.shared_tree(at), Some(Default::default())));
        chunks.write(length, more);
        let encoded = chunks.0.encoded_splices().into_owned();
        drop(chunks);
        let splices = Splices(&encoded);
        if self.splice_in_place(event, at.hash, head, (splices, None)) {
            return;
        }
        let mut tree = self.take_or_build_tree(at, splices);
        self.edit_tree(&mut tree, splices, None);
        self.store_tree(event, at.hash, head, &tree);
    }

    /// Sets the deadline and optionally the marks of an item, if the item exists.
    pub(crate) fn set_deadline_and_marks(
        &mut self,
        at: HashedKey<'_>,
        deadline_ms: u64,
        marks: Option<Marks>,
    ) {
        let Some(item) = self.item(at) else { return };
        let old = item.view_in(at.db);
        let is_long = old.value.len() >= detached::MIN_DETACHED_BYTES
            && old.item_type == ItemType::String
            && item.tree().is_none();
        let old = old.without_bytes();
        let event = (old.deadline_ms != deadline_ms).then_some(EventKind::Deadline);
        let head = ItemView { key: at.key, deadline_ms, marks: marks.unwrap_or(old.marks), ..old };

        // Move a long value out of the item, so that later metadata changes need not copy it.
        let may_detach = self.keyspace.position.semantics().has_string_trees;
        if is_long && may_detach {
            let tree = detached::detach(self.item(at).map_or(b"", |old| old.view().value));
            self.record_copy(tree.totals().bytes);
            return self.store_tree(event, at.hash, head, &tree);
        }
        self.store(event, at.hash, head, NewValue::Appended(b""));
    }

    /// Applies one change of a transaction. `hash` is the hash of the change's key.
    #[inline(always)]
    pub(super) fn edit(
        &mut self,
        Effect { db, key, edit }: Effect<'_>,
        hash: u64,
        context: &mut EditContext,
    ) {
        let at = HashedKey { db, key, hash };
        match edit {
            Edit::Remove => self.remove(EventKind::Delete, at.hash, at.key),
            Edit::Deadline(deadline_ms) => self.set_deadline_and_marks(at, deadline_ms, None),
            Edit::Put(put @ Put { deadline_ms, item_type, flags, token, .. }) => {
                let cas = self.take_token(context, token);
                let head =
                    ItemView { db, key, item_type, flags, cas, deadline_ms, ..ItemView::default() };
                if (put.front, put.back) == (0, 0) {
                    let value = NewValue::Whole(put.middle);
                    return self.store(Some(EventKind::Set), hash, head, value);
                }

                // The new value reuses the first `front` and last `back` bytes of the old one.
                let value = put.value(self.item(at).map_or(b"", |old| old.view().value));
                self.store(Some(EventKind::Set), hash, head, NewValue::Whole(&value));
            }
            Edit::Hold => context.held.push(self.shared_tree(at)),
            Edit::Splice(spliced) => self.splice(at, &spliced, context),
            Edit::Swap(swap) => self.swap_databases(swap),
            Edit::Configure(value) => self.set_setting(key, value),
            Edit::Publish(audience, payload) => self.publish(audience, key, payload),
        }
    }

    /// Applies a transaction's splices to the tree that `spliced.base` selects, and stores the
    /// result under `at`. Only the last splices for an item produce an event.
    #[inline(never)]
    fn splice(&mut self, at: HashedKey<'_>, spliced: &Spliced<'_>, context: &mut EditContext) {
        let Spliced { deadline_ms, item_type, flags, token, base, is_last, splices, .. } = *spliced;
        let HashedKey { db, key, hash } = at;
        let cas = self.take_token(context, token);
        let head = ItemView { db, key, item_type, flags, cas, deadline_ms, ..ItemView::default() };
        let event = is_last.then_some(EventKind::Set);
        let owner = context.owner.as_ref();
        let mut tree = match base {
            Base::Empty => Tree::default(),
            Base::Own if self.splice_in_place(event, hash, head, (splices, owner)) => return,
            Base::Own if item_type == ItemType::String => self.take_or_build_tree(at, splices),
            Base::Own => self.take_tree(at, splices).unwrap_or_default(),
            Base::Held(number) => context.held.get_mut(number).map_or_default(std::mem::take),
        };
        self.edit_tree(&mut tree, splices, owner);
        self.store_tree(event, hash, head, &tree);
    }

    /// Applies splices to a tree. See [`Tree::apply_from`].
    #[inline]
    fn edit_tree(&mut self, tree: &mut Tree, splices: Splices<'_>, owner: Option<&Bytes>) {
        let mut remains = DetachedNodes::default();
        splices.for_each(|splice| tree.apply_from(owner, splice, &mut remains));
        self.dispose(remains, splices.map(splice_work_bytes).sum());
    }

    /// Stores an item with the metadata of `head` and the given tree.
    #[inline]
    fn store_tree(&mut self, event: Option<EventKind>, hash: u64, head: ItemView<'_>, tree: &Tree) {
        let totals = NewValue::Whole(&tree.totals().encode());
        self.store(event, hash, ItemView { tree: Some(tree), ..head }, totals);
    }

    /// Returns a clone of an item's tree. A contiguous string is converted to a tree of chunks.
    #[inline(never)]
    fn shared_tree(&mut self, at: HashedKey<'_>) -> Tree {
        let old = self.last_stored(at).map_or_default(ItemRef::view);
        if old.tree.is_some() || old.item_type != ItemType::String {
            return old.tree.cloned().unwrap_or_default();
        }
        let tree = Chunks::build_tree(old.value);
        self.record_copy(tree.totals().bytes);
        tree
    }

    /// Like [`Dataset::take_tree`], but also converts a contiguous string to a tree.
    fn take_or_build_tree(&mut self, at: HashedKey<'_>, splices: Splices<'_>) -> Tree {
        match self.last_stored(at).and_then(|old| old.view().tree) {
            Some(_) => self.take_tree(at, splices).unwrap_or_default(),
            None => self.shared_tree(at),
        }
    }

    /// Converts `token`, which is relative to the start of the transaction, to a cas token, and
    /// raises the counter to at least that value.
    #[inline]
    fn take_token(&mut self, context: &EditContext, token: u32) -> u64 {
        let cas = context.cas_counter + u64::from(token);
        let counter = &mut self.keyspace.position.cas_counter;
        *counter = cas.max(*counter);
        cas
    }
}

/// Estimates the work of applying a splice, in bytes. It copies a leaf and hashes what it inserts.
#[inline]
pub(crate) fn splice_work_bytes(splice: Splice<'_>) -> usize {
    MAX_LEAF_BYTES + 2 * splice.inserted.len()
}
