//! The operator's side of a [sharded deployment](model::shards).

mod connection;
mod deployment;
mod form;
mod moves;

pub use connection::Target;
pub use deployment::Deployment;
pub use form::form;
pub use moves::Goal;
