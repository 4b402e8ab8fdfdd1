//! Secondary indexes.

pub(super) mod deadlines;
pub(super) mod fields;
pub(super) mod locks;
pub(super) mod longest;
pub(super) mod miss_reasons;
pub(super) mod removals;
pub(super) mod script_cache;
