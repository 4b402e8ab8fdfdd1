//! What a load balancer knows of its cluster, and what follows from that knowledge.

pub mod bootstrap;
pub mod discovery;
pub mod events;
pub(crate) mod leader;
pub(crate) mod registration;
pub mod registry;
pub mod saved_state;
