//! The keystore: the replicated state machine, in memory.
//!
//! The result of [`Keystore::apply`] depends only on the state and the entry. It does not depend on
//! the local clock, on limits of this process, or on the order of a hash table. So all replicas
//! stay equal.
//!
//! - **Items** lie side by side in slabs, unless they are large (see `slabs`).
//! - **The table** is copy-on-write in small parts (see `group`). [`Keystore::freeze`] takes
//!   references to the parts, and thereby a snapshot of everything. A later write copies little
//!   more than the item that it changes.
//! - **Large collections** are copy-on-write trees beside their items (see [`collections`]).
//! - **Hashing** has a random seed, so that clients cannot choose keys that collide.
//! - **The contents hash** is a sum of the hashes of all items, which every change updates. With
//!   it, replicas compare their data at any entry ([`Keystore::digest`]), and a checkpoint shows
//!   whether the items are still those that were applied.
//! - **cas tokens** come from one counter, which starts at 1. Each successful change takes the next
//!   number.
//! - **Expiry, flushes and deletes of a prefix** take the same short time for any number of items
//!   (see `expiry` and `tombstones`). Only locks outlast the last two (see `locks`).
//! - **A swap** gives databases other numbers, and leaves their items alone (see `databases`).
//! - **Each change is an event** in the [`History`], which watches read.
//! - **Messages** of channels go into the [`Ring`].
//! - **Work for many items** comes in steps, within one budget per turn (see `budget`).
//!
//! The rules for writes are in [`model::operation`]. A transaction runs at the leader, on a [`View`]
//! with its [`Lookahead`], and only its effects are applied here.
//!
//! `apply` ignores the memory limit. The leader asks [`Keystore::excess_after`] before it proposes.
//!
//! Each module uses only those before it: `items`, `sessions`, `indexes`, `feeds`, `dataset`,
//! `checkpoint`, `machine`, `read`. Only the last two know the [`Keystore`].

mod checkpoint;
mod dataset;
mod feeds;
mod indexes;
mod items;
mod machine;
mod program;
mod read;
pub mod sessions;
#[cfg(test)]
mod tests;

pub use checkpoint::{Frozen, Kept, Program, Restorer, Sections};
pub use dataset::{Evicted, KeystoreLimits, Reclaimed, Victims, encode_settings, format0};
pub use feeds::{Excerpt, Gap, History, Ring};
pub use indexes::{common_prefix, index_key};
pub use items::{Alive, Databases, GROUPS, KeyHasher, Position, Share, Sum, Work};
pub use machine::{Applied, AsWritten, Keystore};
pub use model::limits::{ITEM_OVERHEAD_BYTES, item_bytes};
pub use model::operation::ItemView;
pub use model::response::PREFETCH_KEYS;
pub use read::{ItemListing, Listing, Lookahead, Page, View};
