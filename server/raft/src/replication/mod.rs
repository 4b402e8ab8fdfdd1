//! How entries reach the peers and become committed: both sides of appends and of snapshots.

pub(crate) mod follower;
pub(crate) mod leader;
pub(crate) mod progress;
pub(crate) mod replicate;
pub(crate) mod snapshot;
