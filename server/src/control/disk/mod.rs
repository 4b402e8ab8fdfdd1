//! Decisions about the files: the log, checkpoints, and snapshots to and from peers.

pub(super) mod checkpoints;
pub(super) mod log;
pub(super) mod snapshots;
