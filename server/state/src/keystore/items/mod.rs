//! Items in memory, and the table that finds them.

pub(super) mod hash;
mod header;
pub(super) mod index;
pub(super) mod item;
pub(super) mod prefetch;
pub(super) mod sums;
pub(super) mod table;
