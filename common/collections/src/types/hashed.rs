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

use xxhash_rust::xxh3::xxh3_64;

use crate::collection::Collection;

/// The length of the section byte and the hash, which precede the member in a key.
pub(super) const KEY_PREFIX_BYTES: usize = 5;

/// Returns the tree key for `member`.
pub(super) fn key(section: u8, member: &[u8]) -> Vec<u8> {
    [&head(section, hash(member)), member].concat()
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
    let last = entries.at(last).filter(|_| last < end).and_then(|entry| entry.key.first_chunk());
    let Some(last @ &[_, a, b, c, d]) = last else { return (start..end, 0) };
    match entries.prefix_ranks(last).end {
        after if after == end => (start..end, 0),
        after => (start..after, u64::from(u32::from_be_bytes([a, b, c, d])) + 1),
    }
}
