//! The types of collections. Each file says what the entries of its type are, in both forms. That is
//! a part of the format of logs and checkpoints.

mod element;
mod hash;
mod hashed;
mod integers;
mod list;
mod set;
mod sorted_set;
mod stream;
mod string;

use crate::collection::Collection;

pub use element::Element;
pub use hash::{FieldDeadlines, Hash, HashBuilder};
pub use list::{End, List};
pub use set::Set;
pub use sorted_set::{Scored, SortedSet};
pub use stream::{Consumer, Group, Pending, Stream, StreamEntry, StreamId, StreamPart};
pub use string::{CHUNK_BYTES, Chunks, StringView};

/// A collection whose entries have a meaning. Without entries, it does not exist.
pub trait Type: Sized {
    /// Its code on disks.
    const CODE: u8;

    /// The entries must be those of this type.
    fn of(collection: Collection) -> Self;

    /// Hides the elements that have expired when the replicated clock shows this time.
    fn hide_expired(&mut self, _clock_ms: u64) {}

    /// Its entries.
    fn into_collection(self) -> Collection;
}
