//! Parked polls.

pub(super) mod channels;
pub(super) mod waiters;
pub(super) mod watches;
