//! Reads items from one store and writes them to another, for `client dump`, `client load` and
//! `store migrate`.
//!
//! ```text
//! dump      read  -> lines
//! load               lines -> write
//! migrate   read  ----------> write
//! ```
//!
//! [`read()`] and [`write()`] exchange batches over a bounded channel, so the slower side sets the
//! pace and few items are held in memory. Either store may also be a memcached server, version 1.6
//! or later.
//!
//! These two functions handle only *plain* items, meaning strings in database 0 whose keys a meta
//! command can carry. `dump`, `load` and [`redis`] also handle all other items, using transactions.
//! All three use one pipeline, which splits a large item into parts:
//!
//! 1. The source is read piece by piece: a cluster by `pages`, a Redis server by `redis::pages`,
//!    and an RDB file by `redis::snapshot`.
//! 2. `whole` assembles each item and computes its digest. It buffers the parts of a large item in
//!    a *spool*, a queue that overflows to a temporary file.
//! 3. Checks and comparisons use the digest and size instead of the contents. `dump` prints the
//!    item with [`lines`]. `load` and `migrate` store it, building a large item under a temporary
//!    key first.
//!
//! A transfer is not a snapshot: each item is copied as it was when it was read. Items that clients
//! have invalidated are treated as absent.

mod assemble;
mod batch;
mod digest;
mod element;
mod evictions;
mod fetch;
pub mod lines;
mod listing;
mod mirror;
mod pages;
mod parts;
mod progress;
mod read;
mod record;
pub mod redis;
mod rule;
mod scan;
mod shards;
mod spool;
mod support;
#[cfg(test)]
mod tests;
mod text;
mod write;
mod written;

pub(crate) use assemble::PART_BYTES;
pub(crate) use batch::{Batch, CHANNEL_CAPACITY};
pub use batch::{Batches, channel};
pub(crate) use element::DumpedElement;
pub(crate) use evictions::{EvictionTracker, MemoryStats};
pub(crate) use mirror::mirror;
pub(crate) use pages::Page;
pub use progress::Progress;
pub(crate) use read::read_records;
pub use read::{Which, count, read};
pub(crate) use record::{Contents, Record};
pub use record::{Entry, now};
pub(crate) use scan::keys_of_shard;
pub(crate) use shards::read_layout;
pub(crate) use write::write_records;
pub use write::{write, write_and_check};
pub use written::{Refused, Written};

/// The request timeout used while copying all keys. A batch may take seconds on a busy server, and
/// a failover must not abort the copy halfway.
pub(crate) const COPY_DEADLINE: std::time::Duration = std::time::Duration::from_secs(60);
