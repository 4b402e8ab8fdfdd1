//! All that removes items without a client's delete, and frees their memory.

pub(super) mod budget;
pub(super) mod deadlines;
pub(super) mod eviction;
pub(super) mod expiry;
pub(super) mod fields;
pub(super) mod garbage;
pub(super) mod limits;
pub(super) mod locks;
pub(super) mod miss_reasons;
pub(super) mod removals;
pub(super) mod script_cache;
pub(super) mod tombstones;
