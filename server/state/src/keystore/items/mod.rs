//! Items in memory, the table that finds them, and the budget for work on many of them.

mod budget;
mod databases;
pub(super) mod hash;
pub(super) mod item;
mod keyspace;
mod position;
mod sums;
pub(super) mod table;

pub(super) use budget::{BYTES_PER_SLOT, Budget, Garbage};
pub use budget::{Share, Work};
pub use databases::Databases;
pub(super) use databases::{DatabaseId, PerDatabase};
pub use hash::KeyHasher;
pub(super) use item::{ByKey, Head, Item, whole};
pub(super) use keyspace::Keyspace;
pub use position::{Alive, Position};
pub(super) use position::{Hidden, Tombstones};
pub use sums::Sum;
pub(super) use sums::Sums;
pub use table::GROUPS;
pub(super) use table::{
    Group, HashedKey, SHARDS, SHARDS_PER_GROUP, Shard, Swept, Table, group_of, in_db, shard_of,
};
