//! Whether this server takes a request: its limits, and what keeps it from executing any.

pub(super) mod cut_off;
pub(super) mod evictions;
pub(super) mod memory;
pub(super) mod obstacles;
pub(super) mod progress;
pub(super) mod session_activity;
