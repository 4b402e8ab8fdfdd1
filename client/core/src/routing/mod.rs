//! Request routing: discovering the servers, choosing one, and deciding when to retry.

pub(crate) mod discovery;
pub mod hedge;
pub(crate) mod known_servers;
pub(crate) mod pool;
pub(crate) mod retry;
pub mod router;
pub mod session;
