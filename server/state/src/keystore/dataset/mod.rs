//! Changes items.

pub(super) mod digest;
pub(super) mod eviction;
pub(super) mod expiry;
pub mod format0;
pub(super) mod limits;
pub(super) mod lookup;
pub(super) mod rules;
pub(super) mod series;
pub(super) mod write;
