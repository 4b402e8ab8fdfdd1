//! A section of a tree whose members are ordered by their hashes. A *section* consists of the
//! entries whose keys start with the same byte.
//!
//! ```text
//! key  section:u8 hash:u32 member
//! ```
//!
//! The hash is the top 32 bits of the member's XXH3-64, in big-endian order. Large hashes, sets and
//! sorted sets use such keys.
//!
//! A hash value serves as a scan cursor that stays valid across all changes and on all servers. The
//! hash needs no secret seed, because collisions do no harm: members with equal hashes are sorted
//! by their bytes, and are found as quickly as any others.

use std::ops::Range;

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use crate::collection::Collection;
use crate::packing::{put_bytes, put_number};

/// The length of the section byte and the hash, which precede the member in a key.
pub(super) const KEY_PREFIX_BYTES: usize = 5;

/// A buffer for a tree key or a short value. Up to 64 bytes are stored without an allocation.
pub(super) type Key = SmallVec<u8, 64>;

/// Concatenates a head of fixed size and the rest of a key.
#[inline]
pub(super) fn join<const N: usize>(head: [u8; N], rest: &[u8]) -> Key {
    let mut inline = [0; 64];
    let Some(tail) = inline.get_mut(N..N + rest.len()) else {
        return [&head, rest].concat().into();
    };
    if !rest.is_empty() {
        tail.copy_from_slice(rest);
    }
    inline[..N].copy_from_slice(&head);
    Key::inline_with_length(inline, N + rest.len())
}

/// Returns the tree key for `member`.
#[inline]
pub(super) fn key(section: u8, member: &[u8]) -> Key {
    join(head(section, hash(member)), member)
}

/// Appends a section's packed entries in the order of their keys. `entry` returns the member and
/// the value for each index below `len`. The members must be distinct.
pub(super) fn pack_section<'a>(
    section: u8,
    len: usize,
    entry: impl Fn(usize) -> (&'a [u8], &'a [u8]),
    out: &mut Vec<u8>,
) {
    // Sort integers that hold a member's hash in the upper half and its index in the lower half,
    // which is faster than sorting the keys. Then sort each run of equal hashes by member.
    assert!(u32::try_from(len).is_ok(), "a transaction cannot build a collection of this size");
    let mut order: Vec<u64> =
        (0..len).map(|at| u64::from(hash(entry(at).0)) << 32 | at as u64).collect();
    order.sort_unstable();
    let entry = |number: u64| entry(number as u32 as usize);
    for equal in order.chunk_by_mut(|one, next| one >> 32 == next >> 32) {
        equal.sort_unstable_by_key(|number| entry(*number).0);
    }
    for number in order {
        let (member, value) = entry(number);
        put_number((KEY_PREFIX_BYTES + member.len()) as u64, out);
        out.extend_from_slice(&head(section, (number >> 32) as u32));
        out.extend_from_slice(member);
        put_bytes(value, out);
    }
}

/// Returns whether no member occurs twice.
pub(super) fn are_distinct<'a>(members: impl Iterator<Item = &'a [u8]>) -> bool {
    // Comparing hashes first is faster than comparing the members.
    let mut keyed = Vec::from_iter(members.map(|member| (hash(member), member)));
    keyed.sort_unstable();
    keyed.array_windows().all(|[one, next]| one != next)
}

/// Returns the hash by which members are primarily sorted.
pub(super) fn hash(member: &[u8]) -> u32 {
    (xxh3_64(member) >> 32) as u32
}

/// Extracts the member from a tree key.
pub(super) fn member(key: &[u8]) -> &[u8] {
    key.get(KEY_PREFIX_BYTES..).unwrap_or_default()
}

fn head(section: u8, hash: u32) -> [u8; KEY_PREFIX_BYTES] {
    let [a, b, c, d] = hash.to_be_bytes();
    [section, a, b, c, d]
}

/// Returns the ranks of about `count` members starting at `cursor`, and the next cursor. A scan
/// starts with cursor 0, and 0 is returned after the last page.
pub(super) fn page(
    entries: &Collection,
    section: u8,
    cursor: u64,
    count: usize,
) -> (Range<usize>, u64) {
    let Ok(hash) = u32::try_from(cursor) else { return (0..0, 0) };
    let start = entries.rank(&head(section, hash));
    let end = entries.prefix_ranks(&[section]).end;

    // Extend the page to all members with the same hash as its last one, because a cursor cannot
    // point between them.
    let last = start.saturating_add(count.max(1) - 1);
    // `first_chunk` takes the key's section byte and hash. The next cursor is that hash plus 1.
    let last = entries.at(last).filter(|_| last < end).and_then(|entry| entry.key.first_chunk());
    let Some(last @ &[_, a, b, c, d]) = last else { return (start..end, 0) };
    match entries.prefix_ranks(last).end {
        after if after == end => (start..end, 0),
        after => (start..after, u64::from(u32::from_be_bytes([a, b, c, d])) + 1),
    }
}
