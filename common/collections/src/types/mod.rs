//! The collection types. Each file documents its type's entries in both the packed and the tree
//! form. These layouts are part of the format of logs and checkpoints. `table.rs` has a row for each
//! type.

mod builder;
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
use crate::entry::Entry;
use pager::PageResult;

pub use builder::CollectionBuilder;
pub use element::Element;
pub use hash::{FieldDeadlines, Hash};
pub use list::{End, List};
pub use pager::{PageCursor, PageSink};
pub use set::Set;
pub use sorted_set::{Scored, SortedSet};
pub use stream::{
    Consumer, Group, Idempotency, Pending, Receipt, Stream, StreamEntry, StreamId, StreamPart,
};
pub use string::{CHUNK_BYTES, Chunks, StringView};
pub use table::{Class, ElementKind, ItemType, Paging, TypeInfo, TypedCollection};

/// A typed view of a collection. A collection with no entries is treated as nonexistent.
pub trait CollectionType: Sized {
    /// The type's row in the table.
    const TYPE: ItemType;

    /// Wraps a collection, whose entries must have this type's layout.
    fn of(collection: Collection) -> Self;

    /// Hides the elements that have expired at the given time on the replicated clock.
    fn hide_expired(&mut self, _clock_ms: u64) {}

    /// Passes the elements from the cursor `from` on to `sink`, until the sink is full or fails.
    /// Returns the cursor of the next page, if any.
    fn read_page<S: PageSink>(&self, from: PageCursor, sink: &mut S) -> PageResult<S>;

    /// Adds a batch of elements for a [`CollectionBuilder`]. If the collection is empty, this must
    /// not take quadratic time. Returns `false` if an element is a duplicate or of another kind.
    /// Streams keep the default, because their elements need context.
    fn add_elements(&mut self, _elements: &[Element<'_>]) -> bool {
        false
    }

    /// Decodes one entry of the tree form, or returns `None` if it is not an element by itself.
    /// Streams keep the default, because their entries need context (see [`StreamPart`]).
    fn decode_entry(_entry: Entry<'_>) -> Option<Element<'_>> {
        None
    }

    /// Returns the underlying collection.
    fn into_collection(self) -> Collection;
}
