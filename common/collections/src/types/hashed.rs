//! A section of a tree whose members are in the order of their hashes.
//!
//! ```text
//! key  section:u8 hash:u32 member        the hash is big-endian: the top of its XXH3-64
//! ```
//!
//! A hash is a cursor that stays valid through all changes, and on all servers. It needs no secret
//! seed: members with equal hashes are sorted by their bytes, and cost a tree no more than others.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use crate::collection::Collection;

/// The length of what precedes the member in a key.
pub(super) const HEAD_BYTES: usize = 5;

/// The key of a member.
pub(super) fn key(section: u8, member: &[u8]) -> Vec<u8> {
    [&head(section, hash(member)), member].concat()
}

/// What members are sorted by first.
pub(super) fn hash(member: &[u8]) -> u32 {
    (xxh3_64(member) >> 32) as u32
}

/// The member of a key.
pub(super) fn member(key: &[u8]) -> &[u8] {
    key.get(HEAD_BYTES..).unwrap_or_default()
}

fn head(section: u8, hash: u32) -> [u8; HEAD_BYTES] {
    let [a, b, c, d] = hash.to_be_bytes();
    [section, a, b, c, d]
}

/// The ranks of about `count` members from a cursor on, and the next cursor. 0 is the first cursor, and
/// follows the last.
pub(super) fn page(
    all: &Collection,
    section: u8,
    cursor: u64,
    count: usize,
) -> (Range<usize>, u64) {
    let Ok(hash) = u32::try_from(cursor) else { return (0..0, 0) };
    let (start, end) = (all.rank(&head(section, hash)), all.section(&[section]).end);
    let last = start.saturating_add(count.max(1) - 1);
    let last = all.at(last).filter(|_| last < end).and_then(|entry| entry.key.first_chunk());
    let Some(last @ &[_, a, b, c, d]) = last else { return (start..end, 0) };
    match all.section(last).end {
        after if after == end => (start..end, 0),
        after => (start..after, u64::from(u32::from_be_bytes([a, b, c, d])) + 1),
    }
}
