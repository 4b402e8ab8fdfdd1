//! The messages between the nodes of a cluster, and the status and decisions derived from them.
//! This crate performs no I/O.

pub mod control;
pub mod discovery;
pub mod forward;
pub mod health;
pub mod ids;
pub mod incarnations;
pub mod json;
pub mod overview;
pub mod readiness;
pub mod rivals;
pub mod samples;
pub mod shards;
pub mod spread_audit;
pub mod status;
