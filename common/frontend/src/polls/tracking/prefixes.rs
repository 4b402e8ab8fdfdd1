//! The key prefixes that the clients in broadcast mode follow.

use std::collections::{BTreeMap, BTreeSet};

use protocol::TrackingOptions;

/// The memory limit for the prefixes of all clients of a port together.
const MAX_TOTAL_BYTES: usize = 64 * 1024 * 1024;

#[derive(Default)]
pub(super) struct Prefixes {
    /// The clients that follow each prefix, grouped by prefix length.
    all: BTreeMap<usize, BTreeMap<Vec<u8>, BTreeSet<u64>>>,
    count: usize,
    bytes: usize,
}

impl Prefixes {
    /// Returns the number of distinct prefixes.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Registers the prefixes of a client. Returns false if they would exceed the memory limit.
    pub(super) fn add(&mut self, id: u64, options: &TrackingOptions) -> bool {
        if self.bytes + options.bytes() > MAX_TOTAL_BYTES {
            return false;
        }
        self.bytes += options.bytes();
        for prefix in &options.prefixes {
            let ids = self.all.entry(prefix.len()).or_default().entry(prefix.clone()).or_default();
            self.count += usize::from(ids.is_empty());
            ids.insert(id);
        }
        true
    }

    pub(super) fn remove(&mut self, id: u64, options: &TrackingOptions) {
        self.bytes -= options.bytes();
        for prefix in &options.prefixes {
            let alike = self.all.entry(prefix.len()).or_default();
            if alike.get_mut(prefix).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                self.count -= 1;
                alike.remove(prefix);
            }
        }
        self.all.retain(|_, alike| !alike.is_empty());
    }

    /// Returns the clients that follow a prefix of `key`.
    pub(super) fn followers(&self, key: &[u8]) -> impl Iterator<Item = u64> {
        let lengths = self.all.range(..=key.len());
        lengths.filter_map(move |(length, alike)| alike.get(&key[..*length])).flatten().copied()
    }
}
