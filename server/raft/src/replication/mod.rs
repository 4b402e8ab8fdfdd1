//! Log replication and commitment, including both the sending and the receiving side of appends and
//! snapshots.

pub(crate) mod follower;
pub(crate) mod leader;
pub(crate) mod progress;
pub(crate) mod replicate;
pub(crate) mod snapshot;
