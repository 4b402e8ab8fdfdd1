//! Sharded deployments, in which several clusters divide the keys among themselves.
//!
//! Each key belongs to a *slot*. As in Redis Cluster, database 0 has 16,384 of them. Every other
//! database is one more slot, and so is always *whole* on one shard. A *shard* is an ordinary Raft
//! cluster that owns some of the slots, and a *deployment* is a set of shards that own all slots
//! between them. There is no coordinator at run time. Each shard keeps a [`Layout`] in its own log,
//! and checks the keys of each command against the state in which that command runs.
//!
//! A shard *owns* the slots that its layout assigns to it, and *holds* those for which it also has
//! the items. The two sets differ only after a shard has been restored or replaced. A shard serves
//! the slots that it holds while it is [active](Stage::Active).
//!
//! **Invariant.** Within a deployment, at most one shard serves each slot, and clients see only the
//! items of the slots that a shard serves.
//!
//! | module | contents |
//! | --- | --- |
//! | `slots`, `map` | the mapping from keys to slots, sets of slots, and their owners |
//! | `layout`, `moves` | the state that each shard stores, and which changes to it are safe |
//! | `setup`, `restore` | the steps that form a deployment, or repair one after a restore |
//! | `client_info` | the addresses and epochs that Redis Cluster clients are told |
//! | `coverage` | whether the backups of several shards have all slots |
//! | `balance` | the choice of slots to move between shards |
//! | `removal` | the steps that remove shards, or cancel moves and removals |
//! | `messages`, `records` | the protocol that moves slots and their items to another shard |

pub mod balance;
mod client_info;
pub mod coverage;
mod layout;
mod map;
pub mod messages;
mod moves;
pub mod records;
pub mod removal;
mod restore;
pub mod setup;
mod slots;
#[cfg(test)]
mod tests;

pub use client_info::{Announcement, ClientInfo, EndpointType};
pub use layout::{Contents, Host, INDEX_MASK, Layout, MAX_SHARDS, Member, Stage, shard_of_index};
pub use map::{Epoch, Grant, ShardId, SlotMap};
pub use moves::{Acquired, Export, Import, ImportStage, Moves, Transfer};
pub use slots::{
    SLOTS, SlotRange, Slots, count_slots, first_slot_of, format_slots, slot_in, slot_of,
    slot_of_prefix,
};
