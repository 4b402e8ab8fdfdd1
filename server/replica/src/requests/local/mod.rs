//! This server's copy of the log and the data, along with its clock and health. This module holds
//! no requests.

mod ahead;
pub(super) mod cluster;
mod health;
pub(super) mod integrity;
mod node;
mod orders;
mod shard_start;
pub(super) mod state;
pub(super) mod status;
pub(super) mod telemetry;
pub(super) mod time;
pub(super) mod upgrade;

pub use self::node::{Node, Now};
pub use self::state::LocalState;
