//! Items in memory, and the table that finds them.

pub(super) mod budget;
pub(super) mod garbage;
pub(super) mod hash;
pub(super) mod header;
pub(super) mod index;
pub(super) mod item;
pub(super) mod position;
pub(super) mod prefetch;
pub(super) mod sums;
pub(super) mod table;
pub(super) mod tombstones;
