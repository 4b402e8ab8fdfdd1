//! Writes at the leader.

pub(super) mod admission;
pub(super) mod expiry;
pub(super) mod long;
pub(super) mod proposals;
mod transactions;
