//! The memory of a leaf: its packed entries, then as many spare bytes as the allocator would waste.
//!
//! So most changes of a leaf that is not shared need no new memory.

use std::hint::black_box;
use std::ops::Range;

use triomphe::Arc;

/// A leaf takes at most so many bytes, unless it has only one entry.
pub const LEAF_BYTES: usize = 2048;

/// The reference count, which is a part of the allocation.
const COUNT_BYTES: usize = size_of::<u64>();

/// The entries of a full leaf. With one more byte, it would take a quarter more memory.
pub(super) const FULL_BYTES: usize = LEAF_BYTES - COUNT_BYTES;

const CACHE_LINE_BYTES: usize = 64;

/// The room of a leaf with entries of this length. mimalloc has four sizes for each power of two.
fn capacity(bytes: usize) -> usize {
    let allocated = bytes + COUNT_BYTES;
    let step = (allocated.next_power_of_two() / 8).max(16);
    ((allocated + step - 1) & !(step - 1)) - COUNT_BYTES
}

/// A leaf that begins with these parts.
pub(super) fn of_parts(parts: &[&[u8]]) -> Arc<[u8]> {
    static ZEROS: [u8; FULL_BYTES] = [0; FULL_BYTES];
    let bytes = parts.iter().map(|part| part.len()).sum();
    let mut leaf: Arc<[u8]> = match (ZEROS.get(..capacity(bytes)), parts) {
        (Some(zeros), _) => zeros.into(),
        (None, &[only]) => return only.into(),
        (None, _) => return parts.concat().into(),
    };
    let room = Arc::get_mut(&mut leaf).expect("it is new");
    let mut at = 0;
    for part in parts {
        room[at..at + part.len()].copy_from_slice(part);
        at += part.len();
    }
    leaf
}

/// Replaces some bytes of a leaf whose entries have `used` bytes.
pub(super) fn replace(leaf: &mut Arc<[u8]>, used: usize, old: Range<usize>, new: &[u8]) {
    if capacity(used - old.len() + new.len()) != leaf.len() {
        *leaf = of_parts(&[&leaf[..old.start], new, &leaf[old.end..used]]);
        return;
    }
    if !leaf.is_unique() {
        *leaf = leaf[..].into();
    }
    let room = Arc::get_mut(leaf).expect("it is not shared");
    let end = old.start + new.len();
    if end != old.end {
        room.copy_within(old.end..used, end);
    }
    room[old.start..end].copy_from_slice(new);
}

/// Reads entries into the processor's cache at once. A scan would wait for one line after the other.
#[inline]
pub(super) fn prefetch(packed: &[u8]) {
    let (lines, _) = packed[..packed.len().min(LEAF_BYTES)].as_chunks::<CACHE_LINE_BYTES>();
    black_box(lines.iter().fold(0, |all, [.., last]| all ^ last));
}
