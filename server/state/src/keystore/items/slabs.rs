//! Storage for the items of one group. Small items are packed into *slabs*, with one slab per size
//! class.
//!
//! A *group* is one of the parts of the keystore's hash table (see `group.rs`). A slab stores slots
//! of equal size in full pages and one partial page, its tail. Removing an item moves the slab's
//! last item into the hole, which changes that item's [`Handle`]:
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
//! Large items and items with a tree are *boxed*: they have their own allocations, which one
//! additional slab references.

use super::item::{Item, NewItem};
use super::item_ref::ItemRef;
use super::usage::UsageCell;

/// The size of the largest slot. A read copies a value that is in a slab, but shares a boxed one.
const MAX_SLOT_BYTES: usize = 4096;

const CLASSES: usize = class_of(MAX_SLOT_BYTES).0 + 1;

/// The slab number that denotes boxed items.
const BOXED: usize = 127;

const _: () = assert!(CLASSES < BOXED);

/// The address of a slot in a group: `is_fresh:1 bit slab:7 bits position:24 bits`. That is enough
/// for 17 billion items of one size in the table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Handle(u32);

impl Handle {
    const POSITION_BITS: u32 = 24;
    const FRESH: u32 = 1 << 31;

    fn new(slab: usize, position: usize) -> Self {
        assert!(position >> Handle::POSITION_BITS == 0, "a slab is full");
        Handle((slab << Handle::POSITION_BITS | position) as u32)
    }

    /// Returns the handle for the same slot in a group's fresh slabs.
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

#[inline]
fn needed_bytes(item: ItemRef<'_>) -> usize {
    1 + if item.deadline == 0 { 0 } else { size_of::<u32>() } + item.bytes.len()
}

/// Returns the size class for an item of `bytes` bytes, and the slot size of that class. Slot sizes
/// rise in steps of 4 up to 128, and then in 16 steps per power of two.
#[inline]
const fn class_of(bytes: usize) -> (usize, usize) {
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

/// Shrinks the vector if a smaller block can hold its elements plus `more` additional ones.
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

/// The slabs of a group: one for each size class in use, and one for boxed items.
#[derive(Clone)]
#[repr(C)] // What a read needs comes first, in one cache line.
pub(super) struct Slabs {
    len: usize,
    small: Vec<Slab>,
    boxed: Vec<Item>,
    /// The slab number plus 1 for each size class, or 0 if the class has no slab.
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

    /// Prefetches the pointers that lead to an item into the CPU cache.
    #[inline]
    pub(super) fn touch_slab(&self, handle: Handle) -> usize {
        self.small.get(handle.slab()).map_or(0, |slab| slab.slot(handle.position()).as_ptr().addr())
    }

    /// Prefetches an item's memory into the CPU cache, without waiting for any of it.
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
        let (class, slot_bytes) = class_of(needed_bytes(item));
        if self.numbers[class] == 0 {
            grow(&mut self.small, 1);
            self.small.push(Slab::new(slot_bytes));
            self.numbers[class] = self.small.len() as u8;
        }
        let number = usize::from(self.numbers[class] - 1);
        Handle::new(number, self.small[number].push(item))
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

    /// Reallocates the pages whose numbers satisfy `chosen`. Returns the number of bytes moved.
    pub(super) fn move_pages(&mut self, chosen: impl Fn(usize) -> bool) -> usize {
        let pages = self.small.iter_mut().flat_map(|it| it.pages.iter_mut().chain([&mut it.tail]));
        let mut bytes = 0;
        for (_, page) in pages.enumerate().filter(|(number, _)| chosen(*number)) {
            bytes += page.len();
            *page = page.as_slice().to_vec();
        }
        bytes
    }
}

/// The items of one size class.
#[derive(Clone)]
struct Slab {
    /// The full pages.
    pages: Vec<Vec<u8>>,
    /// The slots after the full pages. The tail is empty only if the whole slab is.
    tail: Vec<u8>,
    /// The usage of each slot's item. Reads update it, so it cannot be stored in the pages.
    usages: Vec<UsageCell>,
    slot_bytes: u32,
    slots_per_page: u32,
}

impl Slab {
    fn new(slot_bytes: usize) -> Self {
        // Keep pages small, because a growing tail leaves holes in the allocator's memory. Among
        // the allocator's block sizes, choose the one that wastes the least.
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

    #[inline]
    fn write(&mut self, position: usize, item: ItemRef<'_>) {
        let (page, at) = self.locate(position);
        let slot_bytes = self.slot_bytes();
        let slot = &mut self.pages.get_mut(page).unwrap_or(&mut self.tail)[at..at + slot_bytes];
        let end = needed_bytes(item);
        slot[0] = ((slot_bytes - end) as u8) << 1 | u8::from(item.deadline != 0);
        if item.deadline != 0 {
            slot[1..5].copy_from_slice(&item.deadline.to_le_bytes());
        }
        slot[end - item.bytes.len()..end].copy_from_slice(item.bytes);
        self.usages[position].set(item.usage.get());
    }

    /// Appends an item and returns the position of its slot.
    #[inline]
    fn push(&mut self, item: ItemRef<'_>) -> usize {
        let slot_bytes = self.slot_bytes();
        if self.tail.len() == slot_bytes * self.slots_per_page as usize {
            grow(&mut self.pages, 1);
            self.pages.push(std::mem::take(&mut self.tail));
        }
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
    use super::*;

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
