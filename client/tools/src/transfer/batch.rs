//! Batches of items, and the channels that carry them from the reading side of a transfer to the
//! writing side.

use tokio::sync::mpsc;

use super::record::Entry;

/// The number of connections used in parallel.
pub(super) const LANES: usize = 4;

/// The maximum number of batches queued in a channel.
pub(crate) const CHANNEL_CAPACITY: usize = 4;

/// A batch is full once it reaches this many items or `BATCH_BYTES` bytes.
pub(super) const BATCH_ITEMS: usize = 1024;
const BATCH_BYTES: usize = 1024 * 1024;

/// The sending half of a channel of batches.
pub type Batches = mpsc::Sender<Vec<Entry>>;

/// Creates a channel that connects [`read`](super::read()) to [`write`](super::write()), or either
/// of them to a file.
pub fn channel() -> (Batches, mpsc::Receiver<Vec<Entry>>) {
    mpsc::channel(CHANNEL_CAPACITY)
}

/// Collects items into batches.
#[derive(Debug)]
pub(crate) struct Batch<T> {
    items: Vec<T>,
    bytes: usize,
}

impl<T> Batch<T> {
    pub(crate) fn new() -> Self {
        Batch { items: Vec::new(), bytes: 0 }
    }

    /// Adds an item, and returns the batch if it is now full.
    pub(crate) fn push(&mut self, item: T, bytes: usize) -> Option<Vec<T>> {
        self.items.push(item);
        self.bytes += bytes;
        (self.items.len() >= BATCH_ITEMS || self.bytes >= BATCH_BYTES).then(|| self.take())
    }

    /// Removes and returns the items collected so far.
    pub(crate) fn take(&mut self) -> Vec<T> {
        self.bytes = 0;
        std::mem::take(&mut self.items)
    }
}
