//! The client API: the store's commands, transactions, watches, locks and node status.

pub mod cluster;
pub mod keys;
pub mod lock;
pub mod meta;
pub mod status;
pub mod transaction;
pub mod watch;
