//! Items in memory, the table that finds them, and the budget for work on many of them.

mod budget;
mod databases;
pub(super) mod detached;
mod garbage;
pub(super) mod hash;
mod header;
pub(super) mod item;
mod keyspace;
mod position;
mod prefetch;
mod shard_set;
mod sums;
pub(super) mod table;
mod tombstones;

pub(super) use budget::{BYTES_PER_SLOT, Budget};
pub use budget::{Share, Work};
pub(super) use databases::DatabaseId;
pub use databases::Databases;
pub(super) use garbage::Garbage;
pub use hash::KeyHasher;
pub(super) use header::Head;
pub(super) use item::{ByKey, Item, whole};
pub(super) use keyspace::Keyspace;
pub(super) use position::Hidden;
pub use position::{Alive, Position};
pub use sums::Sum;
pub(super) use sums::Sums;
pub use table::GROUPS;
pub(super) use table::{
    Group, HashedKey, SHARDS, SHARDS_PER_GROUP, Shard, Swept, Table, group_of, in_db, shard_of,
};
pub(super) use tombstones::Tombstones;
