//! The process of a node, in the foreground or in the background.

pub(crate) mod announce;
pub(crate) mod auto_restart;
pub(crate) mod fixed_server;
pub(crate) mod lifecycle;
pub(crate) mod load_balancer;
pub(crate) mod server;
pub(crate) mod sockets;
