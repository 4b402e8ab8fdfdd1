//! The stages of a server's life: it waits for a cluster, catches up until it votes, and ends.

pub(super) mod joining;
pub mod pending_member;
pub(super) mod shutdown;
