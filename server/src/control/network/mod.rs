//! Decisions about links: who dials, what a frame means, and whether the leader is gone.

pub mod dialling;
pub(crate) mod leader_watch;
pub(super) mod messages;
pub mod wire;
