//! The in-memory representation of items, the hash table that holds them, and the budget for bulk
//! work on them.

mod budget;
mod databases;
pub(super) mod detached;
mod due;
mod group;
pub(super) mod hash;
mod header;
mod item;
mod item_ref;
mod keyspace;
mod position;
mod shard_set;
mod slabs;
mod sums;
mod table;
mod usage;

pub(super) use budget::{BYTES_PER_SLOT, Budget, Garbage};
pub use budget::{Work, WorkShare};
pub use databases::Databases;
pub(super) use databases::{DatabaseId, PerDatabase};
pub(super) use due::Due;
pub(super) use group::{Group, SHARDS_PER_GROUP, shard_of};
pub use hash::KeyHasher;
pub(super) use header::ItemFields;
pub(super) use item::{Item, NewItem, Scratch, supplied_bytes};
pub(super) use item_ref::ItemRef;
pub(super) use keyspace::Keyspace;
pub(super) use position::{HiddenItems, Tombstones};
pub use position::{ItemLiveness, Position};
pub use sums::Sum;
pub(super) use sums::Sums;
pub use table::GROUPS;
pub(super) use table::{
    HashedKey, ItemLocation, SHARDS, Table, group_of, hash_in_db, table_shard_of,
};
pub(super) use usage::{Usage, UsageCell};
