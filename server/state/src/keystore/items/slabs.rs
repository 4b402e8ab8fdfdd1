//! Storage for the items of one [partition](super::partition) of the table. Small items are packed
//! into *slabs*. An item's size is rounded up to a *size class*, and each class in use has its own
//! slab, or several if it has more than [`MAX_SLOTS`] items.
//!
//! A slab stores each item in a *slot* (unrelated to a hash slot). Its slots have equal size, and
//! lie in full pages followed by the *tail*, a last page that may be partly filled. Removing an
//! item moves the slab's last item into the hole, which changes that item's [`Handle`]:
//!
//! ```text
//! before removing b   page 0: [a][b][c][d]   tail: [e][f]
//! after               page 0: [a][f][c][d]   tail: [e]
//! ```
//!
//! A slot starts with one byte. Its upper seven bits count the unused bytes at the end of the slot,
//! and its lowest bit says whether a `u32` deadline follows. The item's bytes come next.
//!
//! **Invariant.** A slab has no holes, so removals free memory immediately and no compaction is
//! needed.
//!
//! Large items and items whose value is a tree are *boxed*: they have their own allocations, which
//! one additional slab references.

use super::header::{Header, ItemFields};
use super::item::{Item, NewItem};
use super::item_ref::ItemRef;
use super::usage::{Usage, UsageCell};

/// The size of the largest slot. A read copies a value that is in a slab, but shares a boxed one.
const MAX_SLOT_BYTES: usize = 4096;

const CLASSES: usize = class_of(MAX_SLOT_BYTES).0 + 1;

/// The slab number that denotes boxed items.
const BOXED: usize = 127;

const _: () = assert!(CLASSES < BOXED);

/// The maximum number of slots in a slab. Once a slab is full, its size class gets another slab.
/// Unit tests use a lower limit, so that they can reach it.
const MAX_SLOTS: usize = if cfg!(test) { 4096 } else { 1 << Handle::POSITION_BITS };

/// The address of a slot in a partition: `is_fresh:1 bit slab:7 bits position:24 bits`. That is
/// enough for 500 million boxed items in the table, and for at least 8 billion small ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Handle(u32);

impl Handle {
    const POSITION_BITS: u32 = 24;
    const FRESH: u32 = 1 << 31;

    fn new(slab: usize, position: usize) -> Self {
        assert!(position >> Handle::POSITION_BITS == 0, "a slab is full");
        Handle((slab << Handle::POSITION_BITS | position) as u32)
    }

    /// Returns the handle for the same slot in a partition's *fresh* slabs. A partition has two
    /// sets of [`Slabs`]: the base, and the fresh set, which takes new items while a snapshot
    /// shares the base.
    pub(super) fn fresh(self) -> Self {
        Handle(self.0 | Handle::FRESH)
    }

    #[inline(always)]
    pub(super) fn is_fresh(self) -> bool {
        self.0 & Handle::FRESH != 0
    }

    #[inline(always)]
    pub(super) fn is_boxed(self) -> bool {
        self.slab() == BOXED
    }

    #[inline(always)]
    fn slab(self) -> usize {
        ((self.0 & !Handle::FRESH) >> Handle::POSITION_BITS) as usize
    }

    #[inline(always)]
    fn position(self) -> usize {
        (self.0 % (1 << Handle::POSITION_BITS)) as usize
    }

    /// Returns the handle of the slot at `position` in the same slab.
    fn moved_to(self, position: usize) -> Self {
        Handle(self.0 - self.position() as u32 + position as u32)
    }
}

/// Returns whether an item without a tree is small enough for a slab.
#[inline]
pub(super) fn fits_in_slab(item: ItemRef<'_>) -> bool {
    needed_bytes(item) <= MAX_SLOT_BYTES
}

/// Returns the space that an item needs in a slot, including the slot's first byte.
#[inline]
fn needed_bytes(item: ItemRef<'_>) -> usize {
    prefix_bytes(item.deadline) + item.bytes.len()
}

/// Returns the number of bytes that precede an item with this deadline in its slot.
#[inline(always)]
fn prefix_bytes(deadline: u32) -> usize {
    1 + if deadline == 0 { 0 } else { size_of::<u32>() }
}

/// Returns the size class for an item of `bytes` bytes, and the slot size of that class. Slot sizes
/// rise in steps of 4 up to 128, and then in 16 steps per power of two.
#[inline]
const fn class_of(bytes: usize) -> (usize, usize) {
    // `doublings` is 0 up to 128 bytes, 1 up to 256, 2 up to 512, and so on. The step between slot
    // sizes doubles with it.
    let doublings = ((bytes - 1) | 127).ilog2() as usize - 6;
    let steps = bytes.div_ceil(4 << doublings);
    (16 * doublings + steps, steps * (4 << doublings))
}

/// Returns the block size that the allocator uses for a request of `bytes`. mimalloc has four block
/// sizes per power of two.
fn allocator_block_bytes(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

/// Reserves space for `more` elements, rounded up only to the allocator's block size. Doubling
/// would leave a quarter of the memory unused.
#[inline]
fn grow<T>(vec: &mut Vec<T>, more: usize) {
    if vec.capacity() - vec.len() < more {
        vec.reserve_exact(
            allocator_block_bytes((vec.len() + more) * size_of::<T>()) / size_of::<T>() - vec.len(),
        );
    }
}

/// Shrinks the vector if a smaller block can hold its elements plus a margin of a sixteenth and
/// `more` elements. The margin keeps alternating insertions and removals from reallocating each
/// time. An empty vector frees all of its memory.
#[inline]
fn shrink<T>(vec: &mut Vec<T>, more: usize) {
    let wanted = if vec.is_empty() { 0 } else { vec.len() + vec.len() / 16 + more };
    if vec.capacity() > allocator_block_bytes(wanted * size_of::<T>()) / size_of::<T>() {
        // Copy into a new vector, because the allocator would keep a half-full block if it were
        // asked to shrink.
        let mut smaller = Vec::new();
        grow(&mut smaller, wanted);
        smaller.append(vec);
        *vec = smaller;
    }
}

/// A set of slabs: those of the size classes in use, and one for boxed items.
#[derive(Clone)]
#[repr(C)] // What a read needs comes first, in one cache line.
pub(super) struct Slabs {
    /// The number of occupied slots in all slabs, including the boxed items.
    len: usize,
    /// The slabs of small items, by slab number. [`BOXED`] is never a valid index, so a failed
    /// lookup means that the handle refers to `boxed`.
    small: Vec<Slab>,
    boxed: Vec<Item>,
    /// For each size class, 1 plus the number of the slab that takes new items, or 0 if the class
    /// has no slab.
    numbers: [u8; CLASSES],
}

impl Default for Slabs {
    fn default() -> Self {
        Slabs { len: 0, small: Vec::new(), boxed: Vec::new(), numbers: [0; CLASSES] }
    }
}

impl Slabs {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline(always)]
    pub(super) fn get(&self, handle: Handle) -> ItemRef<'_> {
        match self.small.get(handle.slab()) {
            Some(slab) => slab.get(handle.position()),
            None => self.boxed[handle.position()].borrowed(),
        }
    }

    /// Prefetches the pointers that lead to an item into the CPU cache. The result is meaningless:
    /// the caller passes it to `black_box`, so that the compiler keeps the reads.
    #[inline]
    pub(super) fn touch_slab(&self, handle: Handle) -> usize {
        self.small.get(handle.slab()).map_or(0, |slab| slab.slot(handle.position()).as_ptr().addr())
    }

    /// Prefetches an item's memory into the CPU cache by reading its first, middle and last bytes
    /// and its usage. None of these reads depends on another, so the CPU can overlap them. The
    /// result is only for `black_box`, so that the compiler keeps the reads.
    #[inline]
    pub(super) fn touch(&self, handle: Handle) -> u8 {
        let (bytes, usage) = match self.small.get(handle.slab()) {
            Some(slab) => (slab.slot(handle.position()), &slab.usages[handle.position()]),
            None => (self.get(handle).bytes, self.get(handle).usage),
        };
        bytes[0] ^ bytes[bytes.len() / 2] ^ bytes[bytes.len() - 1] ^ usage.get().0 as u8
    }

    #[inline]
    pub(super) fn boxed_mut(&mut self, handle: Handle) -> Option<&mut Item> {
        handle.is_boxed().then(|| &mut self.boxed[handle.position()])
    }

    /// Returns the last slot of the slab that contains `handle`, or `None` if the slot `handle`
    /// does not exist.
    pub(super) fn last_in_same_slab(&self, handle: Handle) -> Option<Handle> {
        let len = match handle.is_boxed() {
            true => self.boxed.len(),
            false => self.small.get(handle.slab())?.usages.len(),
        };
        (handle.position() < len).then(|| handle.moved_to(len - 1))
    }

    /// Returns the last slot of any non-empty slab, or `None` if all are empty.
    pub(super) fn any_last(&self) -> Option<Handle> {
        let mut slabs = [BOXED].into_iter().chain(0..self.small.len());
        slabs.find_map(|slab| self.last_in_same_slab(Handle::new(slab, 0)))
    }

    #[inline]
    pub(super) fn push(&mut self, new: NewItem<'_>) -> Handle {
        self.len += 1;
        let item = match new {
            NewItem::Small(item) => item,
            NewItem::Boxed(item) => {
                grow(&mut self.boxed, 1);
                self.boxed.push(item);
                return Handle::new(BOXED, self.boxed.len() - 1);
            }
        };
        let number = self.slab_with_space(needed_bytes(item), 1);
        Handle::new(number, self.small[number].push(item))
    }

    /// Returns the number of a slab that has space for `slots` more items of `bytes` bytes.
    #[inline]
    fn slab_with_space(&mut self, bytes: usize, slots: usize) -> usize {
        let (class, slot_bytes) = class_of(bytes);
        let has_space = |slab: &Slab| slab.usages.len() + slots <= MAX_SLOTS;
        // A class without a slab wraps around to an invalid index.
        let current = usize::from(self.numbers[class]).wrapping_sub(1);
        if self.small.get(current).is_some_and(has_space) {
            return current;
        }
        let found = self.small.iter().position(|it| it.slot_bytes() == slot_bytes && has_space(it));
        let number = found.unwrap_or_else(|| {
            assert!(self.small.len() < BOXED, "a partition is full");
            grow(&mut self.small, 1);
            self.small.push(Slab::new(slot_bytes));
            self.small.len() - 1
        });
        self.numbers[class] = number as u8 + 1;
        number
    }

    /// Overwrites the item in the slot `handle` without building the new one first. Returns the new
    /// item, or `None` if it does not fit into the old one's memory or a reply shares that memory.
    #[inline(always)]
    pub(super) fn overwrite(
        &mut self,
        handle: Handle,
        new: &ItemFields<'_>,
        usage: Usage,
    ) -> Option<ItemRef<'_>> {
        let Some(slab) = self.small.get_mut(handle.slab()) else {
            let item = &mut self.boxed[handle.position()];
            return item.overwrite(new, usage).then(|| item.borrowed());
        };
        let header = Header::of(new);
        let length = header.item_bytes(&new.item);
        let fits = class_of(prefix_bytes(header.deadline) + length).1 == slab.slot_bytes();
        (fits && new.item.tree.is_none()).then(|| {
            let (bytes, cell) = slab.prepare(handle.position(), header.deadline, length);
            header.write_item(&new.item, bytes);
            cell.set(usage);
            ItemRef { deadline: header.deadline, bytes, usage: cell, owner: None }
        })
    }

    /// Overwrites the slot `handle` with `new`. Returns the old item if it was boxed.
    ///
    /// # Errors
    /// Gives the new item back if it belongs in another slab.
    #[inline]
    pub(super) fn replace<'a>(
        &mut self,
        handle: Handle,
        new: NewItem<'a>,
    ) -> Result<Option<Item>, NewItem<'a>> {
        match (new, self.small.get_mut(handle.slab())) {
            (NewItem::Boxed(item), None) => {
                Ok(Some(std::mem::replace(&mut self.boxed[handle.position()], item)))
            }
            (NewItem::Small(item), Some(slab))
                if class_of(needed_bytes(item)).1 == slab.slot_bytes() =>
            {
                slab.write(handle.position(), item);
                Ok(None)
            }
            (new, _) => Err(new),
        }
    }

    /// Removes the item in a slot, and moves the slab's last item there. Returns the removed item
    /// if it was boxed.
    pub(super) fn swap_remove(&mut self, handle: Handle) -> Option<Item> {
        self.len -= 1;
        let boxed = match self.small.get_mut(handle.slab()) {
            Some(slab) => {
                slab.swap_remove(handle.position());
                None
            }
            None => {
                let item = self.boxed.swap_remove(handle.position());
                shrink(&mut self.boxed, 1);
                Some(item)
            }
        };
        if self.len == 0 {
            *self = Slabs::default();
        }
        boxed
    }

    /// Reallocates every `shares`-th page, with `share` selecting which ones. Calling this for each
    /// `share` in `0..shares` reallocates every page once, which lets defragmentation work in small
    /// steps. Handles stay valid. Returns the number of bytes moved.
    pub(super) fn move_pages(&mut self, share: usize, shares: usize) -> usize {
        let mut bytes = 0;
        for (number, slab) in self.small.iter_mut().enumerate() {
            let pages = slab.pages.iter_mut().chain([&mut slab.tail]);
            // The offset `number` spreads the first pages of the slabs over different shares.
            for page in pages.skip((share + number) % shares).step_by(shares) {
                bytes += page.len();
                *page = page.as_slice().to_vec();
            }
        }
        bytes
    }

    /// Combines `pieces`, which several threads have restored from a checkpoint, into one set of
    /// slabs. Also returns a [`Relocation`] for each piece, which maps its old handles to the new
    /// ones. Full pages are moved, so only the items in the tails are copied.
    pub(super) fn join(mut pieces: Vec<Slabs>) -> (Slabs, Vec<Relocation>) {
        // Move all full pages first, because a page cannot follow a partly filled tail.
        let mut joined = Slabs::default();
        let mut relocations = Vec::new();
        for piece in &mut pieces {
            let slabs = piece.small.iter_mut().map(|slab| joined.take_pages(slab)).collect();
            relocations.push(Relocation { slabs, first_boxed: joined.boxed.len() });
            joined.len += piece.boxed.len();
            grow(&mut joined.boxed, piece.boxed.len());
            joined.boxed.append(&mut piece.boxed);
        }
        for (piece, relocation) in pieces.into_iter().zip(&mut relocations) {
            for (slab, moved) in piece.small.iter().zip(&mut relocation.slabs) {
                let items = (0..slab.usages.len()).map(|position| slab.get(position));
                moved.tail = items.map(|item| joined.push(NewItem::Small(item))).collect();
            }
        }
        (joined, relocations)
    }

    /// Takes over the full pages of `from`, which keeps only its tail. No slab of `self` may have a
    /// partly filled tail.
    fn take_pages(&mut self, from: &mut Slab) -> MovedSlab {
        let slots_per_page = from.slots_per_page as usize;
        let slot_bytes = from.slot_bytes();
        let mut usages = from.usages.drain(..from.pages.len() * slots_per_page);
        let take_page = |page| {
            let number = self.slab_with_space(slot_bytes, slots_per_page);
            let slab = &mut self.small[number];
            let first = Handle::new(number, slab.usages.len());
            slab.end_tail_if_full();
            slab.tail = page;
            grow(&mut slab.usages, slots_per_page);
            slab.usages.extend(usages.by_ref().take(slots_per_page));
            self.len += slots_per_page;
            first
        };
        let pages = from.pages.drain(..).map(take_page).collect();
        MovedSlab { slots_per_page, pages, tail: Vec::new() }
    }
}

/// Where [`Slabs::join`] has put the items of one piece.
pub(super) struct Relocation {
    slabs: Vec<MovedSlab>,
    first_boxed: usize,
}

struct MovedSlab {
    slots_per_page: usize,
    /// The new handle of the first slot of each full page.
    pages: Vec<Handle>,
    /// The new handle of each slot of the tail.
    tail: Vec<Handle>,
}

impl Relocation {
    /// Returns the new handle of the item that was at `old`.
    pub(super) fn apply(&self, old: Handle) -> Handle {
        let position = old.position();
        let Some(MovedSlab { slots_per_page, pages, tail }) = self.slabs.get(old.slab()) else {
            return Handle::new(BOXED, self.first_boxed + position);
        };
        match pages.get(position / slots_per_page) {
            Some(first) => first.moved_to(first.position() + position % slots_per_page),
            None => tail[position % slots_per_page],
        }
    }
}

/// Items of one size class.
#[derive(Clone)]
struct Slab {
    /// The full pages.
    pages: Vec<Vec<u8>>,
    /// The slots after the full pages. The tail is empty only if the whole slab is.
    tail: Vec<u8>,
    /// When and how often each slot's item was used. Reads update this atomically through a shared
    /// reference, so it cannot be stored in the plain bytes of the pages. There is one element per
    /// slot, so the length is also the slab's number of items.
    usages: Vec<UsageCell>,
    slot_bytes: u32,
    slots_per_page: u32,
}

impl Slab {
    fn new(slot_bytes: usize) -> Self {
        // Keep pages small, because a growing tail leaves holes in the allocator's memory. The
        // candidates are five consecutive block sizes of the allocator, each of which holds at
        // least five slots. Choose the one that wastes the least.
        let blocks = [5, 6, 7, 8, 10].map(|steps| steps * slot_bytes.next_power_of_two().max(512));
        let block = blocks.into_iter().min_by_key(|block| block % slot_bytes).unwrap_or(0);
        let (pages, tail, usages) = Default::default();
        let (slot_bytes, slots_per_page) = (slot_bytes as u32, (block / slot_bytes) as u32);
        Slab { pages, tail, usages, slot_bytes, slots_per_page }
    }

    #[inline(always)]
    fn slot_bytes(&self) -> usize {
        self.slot_bytes as usize
    }

    /// Returns the page that holds the slot at `position`, and the slot's offset in that page.
    #[inline(always)]
    fn locate(&self, position: usize) -> (usize, usize) {
        let position = position as u32;
        let per_page = self.slots_per_page;
        ((position / per_page) as usize, (position % per_page * self.slot_bytes) as usize)
    }

    #[inline(always)]
    fn slot(&self, position: usize) -> &[u8] {
        let (page, at) = self.locate(position);
        &self.pages.get(page).unwrap_or(&self.tail)[at..at + self.slot_bytes()]
    }

    #[inline(always)]
    fn get(&self, position: usize) -> ItemRef<'_> {
        let slot = self.slot(position);
        let used = &slot[1..slot.len() - usize::from(slot[0] >> 1)];
        let (deadline, bytes) = match used.split_first_chunk() {
            Some((deadline, bytes)) if slot[0] & 1 != 0 => (u32::from_le_bytes(*deadline), bytes),
            _ => (0, used),
        };
        ItemRef { deadline, bytes, usage: &self.usages[position], owner: None }
    }

    /// Prepares the slot at `position` for an item of `length` bytes. Returns the space for those
    /// bytes, and the item's usage.
    #[inline(always)]
    fn prepare(
        &mut self,
        position: usize,
        deadline: u32,
        length: usize,
    ) -> (&mut [u8], &UsageCell) {
        let (page, at) = self.locate(position);
        let slot_bytes = self.slot_bytes();
        let slot = &mut self.pages.get_mut(page).unwrap_or(&mut self.tail)[at..at + slot_bytes];
        let end = prefix_bytes(deadline) + length;
        slot[0] = ((slot_bytes - end) as u8) << 1 | u8::from(deadline != 0);
        if deadline != 0 {
            slot[1..5].copy_from_slice(&deadline.to_le_bytes());
        }
        (&mut slot[end - length..end], &self.usages[position])
    }

    #[inline]
    fn write(&mut self, position: usize, item: ItemRef<'_>) {
        let (bytes, usage) = self.prepare(position, item.deadline, item.bytes.len());
        bytes.copy_from_slice(item.bytes);
        usage.set(item.usage.get());
    }

    /// If the tail is full, moves it to the full pages. The caller must then start a new tail.
    #[inline]
    fn end_tail_if_full(&mut self) {
        if self.tail.len() == self.slot_bytes() * self.slots_per_page as usize {
            grow(&mut self.pages, 1);
            self.pages.push(std::mem::take(&mut self.tail));
        }
    }

    /// Appends an item and returns the position of its slot.
    #[inline]
    fn push(&mut self, item: ItemRef<'_>) -> usize {
        let slot_bytes = self.slot_bytes();
        self.end_tail_if_full();
        grow(&mut self.tail, slot_bytes);
        self.tail.resize(self.tail.len() + slot_bytes, 0);
        grow(&mut self.usages, 1);
        self.usages.push(UsageCell::default());
        self.write(self.usages.len() - 1, item);
        self.usages.len() - 1
    }

    fn swap_remove(&mut self, position: usize) {
        let (page, at) = self.locate(position);
        let slot_bytes = self.slot_bytes();
        let last_at = self.tail.len() - slot_bytes;
        match self.pages.get_mut(page) {
            Some(page) => page[at..at + slot_bytes].copy_from_slice(&self.tail[last_at..]),
            None => self.tail.copy_within(last_at.., at),
        }
        self.tail.truncate(last_at);
        if self.tail.is_empty() {
            self.tail = self.pages.pop().unwrap_or_default();
            shrink(&mut self.pages, 1);
        } else {
            shrink(&mut self.tail, slot_bytes);
        }
        self.usages.swap_remove(position);
        shrink(&mut self.usages, 4);
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::usage::Usage;
    use super::*;

    /// Adds an item of `bytes` bytes whose contents and usage are derived from `number`.
    fn push(slabs: &mut Slabs, number: u32, bytes: usize) -> Handle {
        let usage = UsageCell::default();
        usage.set(Usage(number));
        let bytes = number.to_le_bytes().repeat(bytes / 4);
        slabs.push(NewItem::of(ItemRef { deadline: 0, bytes: &bytes, usage: &usage, owner: None }))
    }

    fn holds(slabs: &Slabs, handle: Handle, number: u32, bytes: usize) -> bool {
        let item = slabs.get(handle);
        item.bytes == number.to_le_bytes().repeat(bytes / 4) && item.usage.get() == Usage(number)
    }

    #[test]
    fn full_slab_continues_in_another_and_is_refilled_later() {
        let mut slabs = Slabs::default();
        let handles = Vec::from_iter((0..2 * MAX_SLOTS as u32).map(|it| push(&mut slabs, it, 8)));
        assert!((0..).zip(&handles).all(|(number, handle)| holds(&slabs, *handle, number, 8)));
        slabs.swap_remove(handles[MAX_SLOTS - 1]);
        assert_eq!(push(&mut slabs, 7, 8), handles[MAX_SLOTS - 1]);
        assert_eq!(slabs.small.len(), 2);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn join_keeps_every_item_at_its_relocated_handle(
            runs in vec(vec(prop_oneof![(Just(8), 0..3000), (4..5000_usize, 0..20)], 0..5), 1..5),
        ) {
            let mut numbers = 0..;
            let mut pieces = vec![Slabs::default(); runs.len()];
            let mut items = Vec::new();
            for (piece, runs) in runs.into_iter().enumerate() {
                for (bytes, count) in runs {
                    for (_, number) in (0..count).zip(&mut numbers) {
                        items.push((piece, push(&mut pieces[piece], number, bytes), number, bytes));
                    }
                }
            }
            let (mut joined, relocations) = Slabs::join(pieces);
            prop_assert_eq!(joined.len(), items.len());
            for (piece, old, number, bytes) in items {
                prop_assert!(holds(&joined, relocations[piece].apply(old), number, bytes));
            }
            while let Some(last) = joined.any_last() {
                joined.swap_remove(last);
            }
            prop_assert_eq!(joined.len(), 0);
        }
    }

    #[test]
    fn each_size_has_one_class_whose_spare_bytes_fit_into_seven_bits() {
        let mut sizes = [0; CLASSES];
        for bytes in 1..=MAX_SLOT_BYTES {
            let (class, slot_bytes) = class_of(bytes);
            assert!(slot_bytes - bytes < (bytes / 16).clamp(4, 128), "{bytes}");
            assert!([0, slot_bytes].contains(&std::mem::replace(&mut sizes[class], slot_bytes)));
            let page_bytes = slot_bytes * Slab::new(slot_bytes).slots_per_page as usize;
            assert!(allocator_block_bytes(page_bytes) - page_bytes <= page_bytes / 14, "{bytes}");
        }
    }
}
