//! Manages a leaf's allocation, which holds its packed entries followed by the spare bytes that the
//! allocator would otherwise waste.
//!
//! Thanks to the spare bytes, most changes to an unshared leaf need no reallocation.

use std::hint::black_box;
use std::ops::Range;

use triomphe::Arc;

/// The maximum allocation size of a leaf, unless it holds a single large entry.
pub const MAX_LEAF_BYTES: usize = 2048;

/// The size of the reference count, which is part of the allocation.
const COUNT_BYTES: usize = size_of::<u64>();

/// The size of the entries in a full leaf. One more byte would move the allocation into the next
/// size class, which is a quarter larger.
pub(super) const FULL_BYTES: usize = MAX_LEAF_BYTES - COUNT_BYTES;

/// The padding that mimalloc adds to align an allocation whose size class is not a power of two. A
/// leaf leaves this much of such a class unused, because it would otherwise be allocated from the
/// next larger class.
const ALIGNMENT_BYTES: usize = align_of::<u64>();

const CACHE_LINE_BYTES: usize = 64;

/// Returns the capacity of a leaf whose entries take `bytes`. It is rounded up to a size class of
/// mimalloc, which has four classes per power of two.
fn capacity(bytes: usize) -> usize {
    let allocated = bytes + COUNT_BYTES + ALIGNMENT_BYTES;
    let step = (allocated.next_power_of_two() / 8).max(16);
    match (allocated + step - 1) & !(step - 1) {
        _ if bytes <= FULL_BYTES && allocated > MAX_LEAF_BYTES => FULL_BYTES,
        class if class.is_power_of_two() => class - COUNT_BYTES,
        class => class - COUNT_BYTES - ALIGNMENT_BYTES,
    }
}

/// Allocates a leaf that starts with the concatenation of `parts`.
pub(super) fn from_parts(parts: &[&[u8]]) -> Arc<[u8]> {
    static ZEROS: [u8; FULL_BYTES] = [0; FULL_BYTES];
    let bytes = parts.iter().map(|part| part.len()).sum();

    // A leaf that is larger than `FULL_BYTES` gets no spare bytes.
    let mut leaf: Arc<[u8]> = match (ZEROS.get(..capacity(bytes)), parts) {
        (Some(zeros), _) => zeros.into(),
        (None, &[only]) => return only.into(),
        (None, _) => return parts.concat().into(),
    };
    let buffer = Arc::get_mut(&mut leaf).expect("a new allocation is not shared");
    let mut at = 0;
    for part in parts.iter().filter(|part| !part.is_empty()) {
        buffer[at..at + part.len()].copy_from_slice(part);
        at += part.len();
    }
    leaf
}

/// Replaces the byte range `old` with `new` in a leaf whose entries occupy `used` bytes.
pub(super) fn replace(leaf: &mut Arc<[u8]>, used: usize, old: Range<usize>, new: &[u8]) {
    if capacity(used - old.len() + new.len()) != leaf.len() {
        *leaf = from_parts(&[&leaf[..old.start], new, &leaf[old.end..used]]);
        return;
    }
    if !leaf.is_unique() {
        *leaf = leaf[..].into();
    }
    let buffer = Arc::get_mut(leaf).expect("a shared leaf was copied above");
    let end = old.start + new.len();
    if end != old.end {
        buffer.copy_within(old.end..used, end);
    }
    if !new.is_empty() {
        buffer[old.start..end].copy_from_slice(new);
    }
}

/// Loads the entries into the CPU cache in parallel. A plain scan would wait for one cache line
/// after another.
#[inline]
pub(super) fn prefetch(packed: &[u8]) {
    let packed = &packed[..packed.len().min(MAX_LEAF_BYTES)];
    let (lines, _) = packed.as_chunks::<CACHE_LINE_BYTES>();
    let ends = packed.first().zip(packed.last()).map_or(0, |(first, last)| first ^ last);
    black_box(lines.iter().fold(ends, |all, [.., last]| all ^ last));
}
