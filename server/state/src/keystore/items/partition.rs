//! One *partition* of the table. It consists of [slabs](super::slabs) that hold the items, and
//! 1,024 [subtables](super::subtables), which are small hash tables that map keys to slots in the
//! slabs.
//!
//! The number of partitions is a compromise. Each partition has a partly filled page for every size
//! class in use, so more partitions waste more memory on values of mixed sizes. Fewer partitions
//! make a checkpoint hold overwritten items for longer, because it releases a partition at a time.
//!
//! A frozen keystore (a copy-on-write snapshot) shares the partition. Writes then leave the *base*
//! slabs untouched: a new item goes into the *fresh* slabs, and the old item's slot is only marked
//! as *dead*. Once the frozen keystore is dropped, the fresh slabs are *merged* into the base a few
//! slots at a time.
//!
//! ```text
//! frozen keystore ----> base: a=1 b=2 c=3 <---- table      set b 7, while the base is shared
//!                      fresh: b=7         <---- table      dead: the slot of b=2
//!                       base: a=1 c=3 b=7 <---- table      merged
//! ```
//!
//! A checkpoint therefore costs only the memory of the overwritten items and a copy of each
//! subtable that changes.

use std::hint::black_box;

use hashbrown::HashTable;
use triomphe::Arc;

use super::budget::{BYTES_PER_SLOT, Garbage};
use super::hash::KeyHasher;
use super::header::ItemFields;
use super::item::{Item, NewItem};
use super::item_ref::ItemRef;
use super::placement::{SUBTABLES_PER_PARTITION, hash_in_db, partition_subtable_of};
use super::slabs::{Handle, Slabs};
use super::subtables::Subtables;
use super::usage::Usage;

/// One partition of the table. A clone shares all memory with the original and does not see later
/// writes.
#[derive(Clone, Default)]
pub(crate) struct Partition(Arc<Parts>);

#[derive(Clone, Default)]
struct Parts {
    subtables: Subtables,
    base: Arc<Slabs>,
    /// The base slots that no subtable points to, and that wait to be freed. The list is complete
    /// but may have stale entries: removals move items between slots, so a listed slot may be in
    /// use again or no longer exist.
    dead: Vec<Handle>,
    fresh: Slabs,
}

impl Partition {
    /// Allocates `subtable` with capacity for `items` items, unless it is allocated already.
    #[inline]
    pub(crate) fn allocate_subtable(&mut self, subtable: usize, items: usize) {
        let allocate = || Arc::new(HashTable::with_capacity(items));
        self.parts_mut().subtables.entry(subtable).get_or_insert_with(allocate);
    }

    /// Combines the pieces of one partition that several threads have restored. The pieces must use
    /// disjoint subtables, and must never have been frozen.
    pub(crate) fn join(mut pieces: Vec<Partition>) -> Partition {
        if pieces.len() < 2 {
            return pieces.pop().unwrap_or_default();
        }
        let take_base = |piece: &mut Partition| {
            let base = Arc::get_mut(&mut piece.parts_mut().base);
            std::mem::take(base.expect("a restored piece is not frozen"))
        };
        let (base, relocations) = Slabs::join(pieces.iter_mut().map(take_base).collect());
        let mut joined = Parts { base: Arc::new(base), ..Parts::default() };
        for (piece, relocation) in pieces.iter_mut().zip(relocations) {
            let subtables = &mut piece.parts_mut().subtables;
            for number in Vec::from_iter(subtables.filled()) {
                subtables.get_mut(number).iter_mut().for_each(|it| *it = relocation.apply(*it));
                let target = joined.subtables.entry(number);
                assert!(target.is_none(), "two pieces use the same subtable");
                *target = subtables.entry(number).take();
            }
        }
        Partition(Arc::new(joined))
    }

    pub(crate) fn items(&self) -> impl Iterator<Item = ItemRef<'_>> {
        self.filled_subtables().flat_map(|subtable| self.subtable(subtable))
    }

    /// Iterates over the numbers of the subtables that have items, in ascending order.
    pub(crate) fn filled_subtables(&self) -> impl Iterator<Item = usize> {
        self.0.subtables.filled()
    }

    /// Iterates over the items of a subtable. They are first prefetched together, so that the
    /// caller does not incur one cache miss after another.
    pub(crate) fn subtable(&self, subtable: usize) -> impl Iterator<Item = ItemRef<'_>> {
        let handles =
            || self.0.subtables.get(subtable).into_iter().flat_map(|it| it.iter().copied());
        black_box(handles().fold(0, |all, handle| all ^ self.touch(handle)));
        handles().map(|handle| self.at(handle))
    }

    #[inline]
    pub(super) fn subtable_len(&self, subtable: usize) -> usize {
        self.0.subtables.get(subtable).map_or(0, HashTable::len)
    }

    /// Returns the number of slots in the partition, including dead ones.
    pub(crate) fn slots(&self) -> usize {
        self.0.base.len() + self.0.fresh.len()
    }

    #[inline]
    pub(crate) fn get(&self, hash: u64, key: &[u8]) -> Option<ItemRef<'_>> {
        self.find(hash, |item| item.key() == key).map(|(_, item)| item)
    }

    /// Returns the first item that satisfies `matches` among those whose keys may have this hash.
    #[inline(always)]
    pub(super) fn find(
        &self,
        hash: u64,
        matches: impl Fn(ItemRef<'_>) -> bool,
    ) -> Option<(Handle, ItemRef<'_>)> {
        for handle in self.0.subtable(hash)?.iter_hash(hash) {
            let item = self.at(*handle);
            if matches(item) {
                return Some((*handle, item));
            }
        }
        None
    }

    /// Returns the slot that probably holds the key with this hash, without comparing keys.
    #[inline]
    pub(super) fn probable_handle(&self, hash: u64) -> Option<Handle> {
        self.0.subtable(hash)?.find(hash, |_| true).copied()
    }

    #[inline(always)]
    pub(super) fn at(&self, handle: Handle) -> ItemRef<'_> {
        self.0.slabs(handle).get(handle)
    }

    /// Prefetches the headers of the base and of the subtable for `hash` into the CPU cache.
    #[inline]
    pub(super) fn touch_headers(&self, hash: u64) -> usize {
        self.subtable_len(partition_subtable_of(hash)) ^ self.0.base.len()
    }

    /// See [`Slabs::touch_slab`].
    #[inline]
    pub(super) fn touch_slab(&self, handle: Handle) -> usize {
        self.0.slabs(handle).touch_slab(handle)
    }

    /// See [`Slabs::touch`].
    #[inline]
    pub(super) fn touch(&self, handle: Handle) -> u8 {
        self.0.slabs(handle).touch(handle)
    }

    /// Returns whether a frozen keystore shares the base.
    #[inline]
    pub(super) fn is_frozen(&self) -> bool {
        !self.0.is_unique() || !self.0.base.is_unique()
    }

    /// Returns whether a frozen keystore or a reply shares the memory of the item at `handle`.
    #[inline]
    pub(super) fn is_shared(&self, handle: Handle) -> bool {
        !self.0.is_unique()
            || (!handle.is_fresh() && !self.0.base.is_unique())
            || (handle.is_boxed() && self.at(handle).owner.is_some_and(Item::is_shared))
    }

    #[inline]
    pub(super) fn boxed_mut(&mut self, handle: Handle) -> Option<&mut Item> {
        handle.is_boxed().then(|| self.parts_mut().slabs_mut(handle)?.boxed_mut(handle))?
    }

    /// See [`Slabs::overwrite`]. Also returns `None` if the slot is frozen, or for a small item
    /// while the partition has unmerged slots, because a write must then help to merge them.
    #[inline(always)]
    pub(super) fn overwrite(
        &mut self,
        handle: Handle,
        new: &ItemFields<'_>,
        usage: Usage,
    ) -> Option<ItemRef<'_>> {
        if !handle.is_boxed() && self.has_unmerged() {
            return None;
        }
        self.parts_mut().slabs_mut(handle)?.overwrite(handle, new, usage)
    }

    /// Inserts an item. The key must not exist yet.
    #[inline]
    pub(crate) fn insert(&mut self, hash: u64, new: NewItem<'_>, hasher: KeyHasher) {
        let parts = self.parts_mut();
        let handle = parts.add(new);
        let Parts { subtables, base, fresh, .. } = parts;
        let rehash = |it: &Handle| hash_at(*it, base, fresh, hasher);
        subtables.get_mut(partition_subtable_of(hash)).insert_unique(hash, handle, rehash);
    }

    /// Replaces an item with one that has the same key.
    #[inline]
    pub(super) fn replace(
        &mut self,
        (hash, old): (u64, Handle),
        new: NewItem<'_>,
        hasher: KeyHasher,
        garbage: &mut Garbage,
    ) {
        let parts = self.parts_mut();
        let in_place = match parts.slabs_mut(old) {
            Some(slabs) => slabs.replace(old, new),
            None => Err(new),
        };
        match in_place {
            Ok(boxed) => garbage.add_item(boxed),
            Err(new) => {
                let handle = parts.add(new);
                parts.repoint(hash, old, handle);
                parts.release(old, hasher, garbage);
            }
        }
    }

    pub(super) fn remove(
        &mut self,
        (hash, old): (u64, Handle),
        hasher: KeyHasher,
        garbage: &mut Garbage,
    ) {
        let parts = self.parts_mut();
        let Parts { subtables, base, fresh, .. } = parts;
        let subtable = subtables.get_mut(partition_subtable_of(hash));
        subtable
            .find_entry(hash, |it| *it == old)
            .expect("item should be in its subtable")
            .remove();
        if subtable.len() <= subtable.capacity() / 5 {
            subtable.shrink_to(subtable.len() * 3 / 2, |it| hash_at(*it, base, fresh, hasher));
        }
        parts.release(old, hasher, garbage);
    }

    /// Returns whether the partition has fresh or dead slots.
    #[inline]
    pub(super) fn has_unmerged(&self) -> bool {
        self.0.unmerged() > 0
    }

    /// Frees dead slots and moves fresh items into the base, unless the base is frozen. Returns the
    /// number of slots merged, which is at most `max_slots`.
    #[inline(never)]
    pub(super) fn merge(
        &mut self,
        max_slots: usize,
        hasher: KeyHasher,
        garbage: &mut Garbage,
    ) -> usize {
        let Some(parts) = Arc::get_mut(&mut self.0).filter(|it| it.base.is_unique()) else {
            return 0;
        };
        (0..max_slots).take_while(|_| parts.merge_one(hasher, garbage)).count()
    }

    /// Reallocates a subtable, its boxed items and its share of the pages, unless they are shared.
    ///
    /// `moves` counts the items that were moved and those that could not be. Returns the cost in
    /// budget slots: one per item, plus one per `BYTES_PER_SLOT` bytes.
    pub(super) fn defragment(&mut self, subtable: usize, moves: &mut [u64; 2]) -> usize {
        let Some(parts) = Arc::get_mut(&mut self.0) else { return 0 };
        let Some(base) = Arc::get_mut(&mut parts.base) else { return 0 };
        let handles = parts.subtables.get(subtable).cloned().unwrap_or_default();
        let mut work = 1 + base.move_pages(subtable, SUBTABLES_PER_PARTITION) / BYTES_PER_SLOT;
        for handle in handles.iter().filter(|handle| !handle.is_fresh()) {
            let is_unmovable = base.boxed_mut(*handle).is_some_and(|item| {
                work += 1 + item.borrowed().encoded_bytes() / BYTES_PER_SLOT;
                item.reallocated().map(|moved| *item = moved).is_none()
            });
            moves[usize::from(is_unmovable)] += 1;
        }
        if !handles.is_empty() {
            *parts.subtables.entry(subtable) = Some(Arc::new(handles));
        }
        work
    }

    /// Returns the parts for writing, copying them first if a frozen keystore shares them.
    #[inline(always)]
    fn parts_mut(&mut self) -> &mut Parts {
        if !self.0.is_unique() {
            self.unshare();
        }
        Arc::make_mut(&mut self.0)
    }

    #[cold]
    fn unshare(&mut self) {
        let parts = Arc::make_mut(&mut self.0);
        // If many slots are unmerged, copy the base too, so that it is no longer shared. Slots can
        // only be merged into an unshared base, and if snapshots follow each other without a pause,
        // the base would otherwise always be shared.
        if parts.unmerged() >= parts.base.len().div_ceil(2) {
            Arc::make_mut(&mut parts.base);
        }
    }
}

impl Parts {
    #[inline(always)]
    fn subtable(&self, hash: u64) -> Option<&HashTable<Handle>> {
        self.subtables.get(partition_subtable_of(hash))
    }

    #[inline(always)]
    fn slabs(&self, handle: Handle) -> &Slabs {
        if handle.is_fresh() { &self.fresh } else { &self.base }
    }

    /// Returns the slabs that contain `handle`, or `None` if they are shared.
    #[inline(always)]
    fn slabs_mut(&mut self, handle: Handle) -> Option<&mut Slabs> {
        if handle.is_fresh() { Some(&mut self.fresh) } else { Arc::get_mut(&mut self.base) }
    }

    #[inline]
    fn unmerged(&self) -> usize {
        self.dead.len() + self.fresh.len()
    }

    #[inline]
    fn add(&mut self, new: NewItem<'_>) -> Handle {
        match Arc::get_mut(&mut self.base) {
            Some(base) => base.push(new),
            None => self.fresh.push(new).fresh(),
        }
    }

    /// Points the subtable's entry for `old` to the slot `new`. Returns `false` if there is no such
    /// entry.
    #[inline]
    fn repoint(&mut self, hash: u64, old: Handle, new: Handle) -> bool {
        let subtable = self.subtables.get_mut(partition_subtable_of(hash));
        subtable.find_mut(hash, |it| *it == old).map(|it| *it = new).is_some()
    }

    /// Frees a slot that no subtable points to any more, or marks it as dead if its slabs are
    /// shared.
    fn release(&mut self, slot: Handle, hasher: KeyHasher, garbage: &mut Garbage) {
        let Some(last) = self.slabs_mut(slot).and_then(|slabs| slabs.last_in_same_slab(slot))
        else {
            return self.dead.push(slot);
        };
        let mut freed = slot;
        if last != slot && !self.repoint(hash_at(last, &self.base, &self.fresh, hasher), last, slot)
        {
            // A slot is freed by moving the slab's last item into it, but the last slot is dead
            // too. Free the last slot now and leave `slot` for later.
            self.dead.push(slot);
            freed = last;
        }
        garbage.add_item(self.slabs_mut(freed).and_then(|slabs| slabs.swap_remove(freed)));
    }

    /// Merges one slot. Returns `false` if none is left. The base must not be shared.
    fn merge_one(&mut self, hasher: KeyHasher, garbage: &mut Garbage) -> bool {
        // Free the dead slots first. The list may be stale, so check that the slot still exists and
        // is unused.
        if let Some(slot) = self.dead.pop() {
            let is_referenced = || {
                let hash = hash_at(slot, &self.base, &self.fresh, hasher);
                self.subtable(hash)
                    .and_then(|subtable| subtable.find(hash, |it| *it == slot))
                    .is_some()
            };
            if self.base.last_in_same_slab(slot).is_some() && !is_referenced() {
                self.release(slot, hasher, garbage);
            }
            if self.dead.is_empty() {
                self.dead = Vec::new();
            }
            return true;
        }

        // Move a fresh item into the base. Taking the last of its slab moves no other item.
        let Some(last) = self.fresh.any_last().map(Handle::fresh) else { return false };
        let item = self.fresh.get(last);
        let hash = hash_at(last, &self.base, &self.fresh, hasher);
        let moved = Arc::make_mut(&mut self.base).push(NewItem::of(item));
        self.repoint(hash, last, moved);
        self.fresh.swap_remove(last);
        true
    }
}

/// Returns the hash under which a subtable stores the slot `handle`.
#[inline]
fn hash_at(handle: Handle, base: &Slabs, fresh: &Slabs, hasher: KeyHasher) -> u64 {
    let item = if handle.is_fresh() { fresh } else { base }.get(handle);
    hash_in_db(hasher.hash(item.key()), item.database())
}
