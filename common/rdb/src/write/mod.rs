//! Writes payloads and snapshots. Each has the oldest version that can hold its values, so most
//! servers take it. In memory is at most one node of a stream.

mod format;
mod output;
mod snapshot;
mod stream;
mod value;

pub use format::Format;
pub use snapshot::{Outline, Record, SnapshotWriter};
pub use value::{Value, payload_of_libraries};
