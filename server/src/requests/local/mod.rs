//! This server's replica.

pub(super) mod cluster;
pub(super) mod committed;
pub(super) mod health;
pub(super) mod integrity;
pub(super) mod status;
pub(super) mod time;
