//! What programs call: the commands of the store, transactions, watches, locks, and the status of a
//! node.

pub(crate) mod cluster;
pub(crate) mod keys;
pub(crate) mod lock;
pub(crate) mod meta;
pub mod status;
pub mod transaction;
pub mod watch;
