//! Leader election, election timeouts and leadership transfer.

pub(crate) mod adaptive_timeout;
pub(crate) mod candidate;
pub(crate) mod leader_exit;
mod resignation;
pub(crate) mod transfer;
