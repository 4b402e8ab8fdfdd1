//! Maps a key's hash to its place in the table.
//!
//! | unit | count | purpose |
//! | --- | ---: | --- |
//! | [partition](super::partition) | 32 | owns its items, and is shared with snapshots |
//! | group | 1,024 | the unit in which a checkpoint stores items, so it is part of that format |
//! | subtable | 32,768 | a small hash table, and one step of a scan or a sweep |
//!
//! Each partition consists of consecutive groups, and each group of consecutive subtables. A *scan*
//! lists keys, as `SCAN` does, and the *sweep* frees expired and flushed items in the background.
//!
//! All databases share the table. The same key falls into a different group in each database
//! ([`hash_in_db`]), so the items within a subtable can be distinguished by key alone.

use model::item::ALL_DATABASES;

use super::databases::DatabaseId;

const GROUP_BITS: u32 = 10;
const SUBTABLE_BITS: u32 = 5;

/// The number of groups in the table.
pub const GROUPS: usize = 1 << GROUP_BITS;
pub(crate) const PARTITIONS: usize = 32;
pub(crate) const SUBTABLES_PER_GROUP: usize = 1 << SUBTABLE_BITS;
pub(crate) const SUBTABLES: usize = GROUPS * SUBTABLES_PER_GROUP;
pub(crate) const SUBTABLES_PER_PARTITION: usize = SUBTABLES / PARTITIONS;

const _: () = assert!(ALL_DATABASES as usize <= GROUPS, "a key needs a group for each database");

/// The position of the group number within a hash. A subtable's hash table uses the lowest bits and
/// the top seven bits (57 to 63), so the group and subtable numbers are taken from the bits just
/// below 57.
const GROUP_SHIFT: u32 = 57 - GROUP_BITS;

/// Turns a key's hash into its hash in `database`. Only the bits that select the group differ
/// between databases.
#[inline]
pub(crate) fn hash_in_db(hash: u64, database: DatabaseId) -> u64 {
    hash ^ u64::from(database.0) << GROUP_SHIFT
}

/// Returns the table-wide number of the subtable for `hash`.
#[inline]
pub(crate) fn subtable_of(hash: u64) -> usize {
    (hash >> (GROUP_SHIFT - SUBTABLE_BITS)) as usize % SUBTABLES
}

/// Returns the number of the subtable for `hash` within its partition.
#[inline]
pub(crate) fn partition_subtable_of(hash: u64) -> usize {
    subtable_of(hash) % SUBTABLES_PER_PARTITION
}

#[inline]
pub(crate) fn group_of(hash: u64) -> usize {
    subtable_of(hash) / SUBTABLES_PER_GROUP
}

#[inline]
pub(crate) fn partition_of(hash: u64) -> usize {
    subtable_of(hash) / SUBTABLES_PER_PARTITION
}
