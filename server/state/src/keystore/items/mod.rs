//! The in-memory representation of items, the hash table that holds them, and the budget for bulk
//! work on them.

mod budget;
mod databases;
pub(super) mod detached;
mod due;
pub(super) mod hash;
mod header;
mod item;
mod item_ref;
mod keyspace;
mod partition;
mod placement;
mod position;
mod slabs;
mod subset;
mod subtable_set;
mod subtables;
mod sums;
mod table;
mod usage;

pub(super) use budget::{BYTES_PER_SLOT, Budget, Garbage};
pub use budget::{Work, WorkShare};
pub(super) use databases::DatabaseId;
pub use databases::Databases;
pub(super) use due::Due;
pub use hash::KeyHasher;
pub(super) use header::{Header, ItemFields};
pub(super) use item::{Item, NewItem, Scratch, supplied_bytes};
pub(super) use item_ref::ItemRef;
pub(super) use keyspace::Keyspace;
pub(super) use partition::Partition;
pub use placement::GROUPS;
pub(super) use placement::{
    PARTITIONS, SUBTABLES, SUBTABLES_PER_GROUP, SUBTABLES_PER_PARTITION, group_of, hash_in_db,
    partition_of, partition_subtable_of, subtable_of,
};
pub(super) use position::{HiddenItems, Tombstones};
pub use position::{ItemLiveness, Position};
pub use sums::Sum;
pub(super) use sums::Sums;
pub(super) use table::{HashedKey, ItemLocation, RestoredPiece, Table};
pub(super) use usage::{Usage, UsageCell};
