//! Who leads: elections, the timeouts that begin them, and the transfer of leadership.

pub(crate) mod adaptive_timeout;
pub(crate) mod candidate;
pub(crate) mod leader_exit;
mod resignation;
pub(crate) mod transfer;
