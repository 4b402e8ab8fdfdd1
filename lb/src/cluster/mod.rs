//! The load balancer's view of its cluster, and the rules that it derives from that view.

pub mod bootstrap;
pub mod discovery;
pub mod events;
pub(crate) mod leader;
pub(crate) mod registration;
pub mod registry;
pub mod saved_state;
