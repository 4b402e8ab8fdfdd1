//! The progress of the sweep, which frees the memory of dead items in small steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::digest::Digest;
use crate::keystore::items::{Garbage, Item};

/// Expired and flushed items whose memory was freed, or taken by a new item with the same key.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Reclaimed {
    /// Number of items.
    pub items: u64,
    /// Number of those that the sweep has freed, and that were never read on this server.
    pub unread: u64,
}

#[derive(Default)]
pub(crate) struct Sweeper {
    /// Number of expired and flushed items that are still in the table.
    pub(crate) dead: u64,
    /// Number of items that have reached their deadline.
    pub(crate) expired: u64,
    /// Number of shards swept so far, over all rounds.
    pub(crate) swept: usize,
    pub(crate) reclaimed: Reclaimed,
    pub(crate) garbage: Garbage,
    /// Bytes of items that were still shared when the table dropped them.
    pub(crate) kept: Arc<AtomicU64>,
    /// A requested digest, which may have to wait for the sweep.
    pub(crate) digest: Option<Digest>,
}

impl Sweeper {
    /// Accounts for the memory of an item that the table is about to drop.
    #[inline(always)]
    pub(crate) fn retire(&mut self, item: &Item) {
        if item.is_shared() {
            let bytes = item.encoded_bytes() + item.detached_value().map_or(0, <[u8]>::len);
            self.kept.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        self.garbage.add_tree_of(item);
    }
}
