//! The collection types. Each file documents its type's entries in both the packed and the tree
//! form. These layouts are part of the format of logs and checkpoints.

mod element;
mod hash;
mod hashed;
mod integers;
mod list;
mod pager;
mod set;
mod sorted_set;
mod stream;
mod string;
mod table;

use crate::collection::Collection;

pub use element::Element;
pub use hash::{FieldDeadlines, Hash, HashBuilder};
pub use list::{End, List};
pub use pager::{PageCursor, PageSink, read_page};
pub use set::Set;
pub use sorted_set::{Scored, SortedSet};
pub use stream::{
    Consumer, Group, Idempotency, Pending, Receipt, Stream, StreamEntry, StreamId, StreamPart,
};
pub use string::{CHUNK_BYTES, Chunks, StringView};
pub use table::ItemType;

/// A typed view of a collection. A collection with no entries is treated as nonexistent.
pub trait CollectionType: Sized {
    /// The code that identifies the type on disk.
    const CODE: u8;

    /// Wraps a collection, whose entries must have this type's layout.
    fn of(collection: Collection) -> Self;

    /// Hides the elements that have expired at the given time on the replicated clock.
    fn hide_expired(&mut self, _clock_ms: u64) {}

    /// Returns the underlying collection.
    fn into_collection(self) -> Collection;
}
