//! The operations behind `store shards`: forming a [sharded deployment](model::shards), moving its
//! slots and databases, spreading database 0, and removing shards. Other commands use [`Scope`] to
//! act on all shards.

mod admission;
mod audit;
mod connection;
mod deployment;
mod form;
mod moves;
mod removal;
mod scope;
mod spreading;

pub use connection::Target;
pub use deployment::Deployment;
pub use form::{form, reject_lost_shard};
pub use moves::Goal;
pub use scope::{Scope, Shard, find_shard};
pub use spreading::serves_cluster_clients;
