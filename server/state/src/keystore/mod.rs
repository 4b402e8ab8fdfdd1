//! The keystore, which is the in-memory replicated state machine.
//!
//! The result of [`Keystore::apply`] depends only on the state and the entry, and never on the
//! local clock, this process's limits or the order of a hash table. All replicas therefore stay
//! identical.
//!
//! - **Items** are packed into slabs unless they are large (see `slabs`).
//! - **The table** is divided into copy-on-write partitions (see `partition`).
//!   [`Keystore::freeze`] takes a snapshot by referencing them. A later write copies little more
//!   than the item that it changes.
//! - **Large collections** are copy-on-write trees attached to their items (see [`collections`]).
//! - **Hashing** uses a random seed, so that clients cannot choose colliding keys.
//! - **The contents hash** is the sum of all item hashes, and is updated by every change. Replicas
//!   use it to compare their data at any entry ([`Keystore::digest`]), and a checkpoint uses it to
//!   verify that the items have not been corrupted in memory.
//! - **cas tokens** come from a single counter that starts at 1. Each successful change takes the
//!   next number.
//! - **Expiry, flushes and prefix deletes** take the same short time for any number of items (see
//!   `expiry` and `position`). Only locks survive flushes and prefix deletes (see `locks`).
//! - **A swap** renumbers databases without touching their items (see `databases`).
//! - **Each change is an event** in the [`History`], which watches read.
//! - **Pub/Sub messages** go into the [`Ring`].
//! - **Bulk work** is done in steps, within one budget per turn of the server's loop (see
//!   `budget`).
//!
//! The rules for writes are in [`model::operation`]. A transaction runs on the leader, against a
//! [`View`], and only its effects are applied here. The leader applies them before their entry is
//! committed, and can [undo](Keystore::rewind) them until then (see `undo`).
//!
//! `apply` ignores the memory limit. The leader checks [`Keystore::excess_after`] before it
//! proposes an entry.
//!
//! Each module uses only those before it in this list: `items`, `sessions`, `indexes`, `feeds`,
//! `dataset`, `checkpoint`, `machine`, `read`. Only the last two depend on [`Keystore`].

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

pub use checkpoint::{FrozenKeystore, Program, Restorer, RetainedBytes, Sections};
pub use dataset::export::{Export, ExportStop};
pub use dataset::undo::UndoMismatch;
pub use dataset::{Evicted, KeystoreLimits, Reclaimed, Victims, encode_settings};
pub use feeds::{Excerpt, Gap, History, HistoryPolicy, Ring};
pub use indexes::{common_prefix, index_key};
pub use items::{Databases, GROUPS, ItemLiveness, KeyHasher, Position, Sum, Work, WorkShare};
pub use machine::prefetch::ItemPrefetch;
pub use machine::{Applied, AppliedTotals, Keystore, PostWriteView};
pub use model::item::ItemView;
pub use model::limits::{ITEM_OVERHEAD_BYTES, item_bytes};
pub use model::response::PREFETCH_KEYS;
pub use read::{ItemListing, Listing, Page, View};
