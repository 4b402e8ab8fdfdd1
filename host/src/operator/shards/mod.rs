//! The operations behind `store shards`: forming a [sharded deployment](model::shards), moving its
//! slots, and removing shards.

mod connection;
mod deployment;
mod form;
mod moves;

pub use connection::Target;
pub use deployment::Deployment;
pub use form::form;
pub use moves::Goal;
