//! The server's links to peers, load balancers and operators.

pub(super) mod dns;
pub(super) mod leader_watch;
pub(super) mod lone_read;
pub(super) mod operators;
pub(super) mod registration;
pub(super) mod reply_path;
pub(super) mod rivals;
pub(super) mod transport;
