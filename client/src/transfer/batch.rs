//! Batches of items, and the channels that carry them.

use tokio::sync::mpsc;

use super::record::Entry;

/// Number of parallel connections.
pub(super) const LANES: usize = 4;

/// Most batches that wait in a channel.
pub(crate) const WAITING: usize = 4;

/// A batch ends after this many items or bytes.
pub(super) const BATCH_ITEMS: usize = 1024;
const BATCH_BYTES: usize = 1024 * 1024;

/// The sender of batches.
pub type Batches = mpsc::Sender<Vec<Entry>>;

/// A channel between [`read`](super::read()) and [`write`](super::write()), or between one of
/// them and a file.
pub fn channel() -> (Batches, mpsc::Receiver<Vec<Entry>>) {
    mpsc::channel(WAITING)
}

/// Collects items for a batch.
#[derive(Debug)]
pub(crate) struct Batch<T> {
    items: Vec<T>,
    bytes: usize,
}

impl<T> Batch<T> {
    pub(crate) fn new() -> Self {
        Batch { items: Vec::new(), bytes: 0 }
    }

    /// Adds an item. Returns the batch if it is full.
    pub(crate) fn push(&mut self, item: T, bytes: usize) -> Option<Vec<T>> {
        self.items.push(item);
        self.bytes += bytes;
        (self.items.len() >= BATCH_ITEMS || self.bytes >= BATCH_BYTES).then(|| self.take())
    }

    /// Returns the remaining items.
    pub(crate) fn take(&mut self) -> Vec<T> {
        self.bytes = 0;
        std::mem::take(&mut self.items)
    }
}
