//! Sharded deployments, in which several clusters divide the keys among themselves.
//!
//! As in Redis Cluster, each key belongs to one of 16,384 *slots*. A *shard* is an ordinary Raft
//! cluster that owns some of the slots, and a *deployment* is a set of shards that own all slots
//! between them. There is no coordinator at run time. Each shard keeps a [`Layout`] in its own log,
//! and checks the keys of each command against the state in which that command runs.
//!
//! **Invariant.** Within a deployment, each slot is assigned to exactly one shard, and a shard
//! stores only keys of its own slots.
//!
//! | module | contents |
//! | --- | --- |
//! | `slots` | the mapping from keys to slots, and ranges of slots |
//! | `layout` | what a shard records, and which changes to that record are safe |
//! | `setup` | the steps that turn clusters into a deployment |

mod layout;
pub mod setup;
mod slots;
#[cfg(test)]
mod tests;

pub use layout::{Contents, Host, Layout, MAX_SHARDS, Member, ShardId, Stage};
pub use slots::{SLOTS, SlotRange, count_slots, format_slots, slot_of, slot_of_prefix};
