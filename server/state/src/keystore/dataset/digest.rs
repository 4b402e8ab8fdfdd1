//! The digest: one number for everything that must be equal on all replicas after the same entry.
//! That is the index, the items, the cas counter, the clock, the skips, the sessions, the settings
//! and the swaps.
//!
//! After the delete of a prefix, the deleted items still count in the sums until they are swept,
//! and each replica sweeps at its own speed. So the digest of that entry is not known yet. The sums
//! of that moment are kept aside, and each deleted item is subtracted when it leaves the table.
//! After one round of the sweep, the digest is complete.

use std::sync::Arc;

use model::settings::ClusterSettings;
use xxhash_rust::xxh3::xxh3_64;

use crate::keystore::items::{ItemRef, Keyspace, Position, SHARDS, Sum, Tombstones, hash};
use crate::keystore::sessions::Sessions;

/// A digest that is not complete yet.
#[derive(Debug)]
pub(crate) struct Digest {
    pub(crate) position: Position,
    /// The digests of the sessions, the settings and the swaps, added.
    tables: u64,
    tombstones: Arc<Tombstones>,
    /// The number of swept shards at which it is complete.
    until: usize,
}

impl Digest {
    /// Begins the digest of the current state, after `swept` shards.
    pub(crate) fn new(
        keyspace: &Keyspace,
        sessions: &Sessions,
        settings: &ClusterSettings,
        swept: usize,
    ) -> Self {
        let settings = encode_settings(settings).map_or(0, |json| xxh3_64(&json));
        let swaps = keyspace.table.databases.encode().map_or(0, |bytes| xxh3_64(&bytes));
        let tables =
            sessions.digest(keyspace.position.version).wrapping_add(settings).wrapping_add(swaps);
        let tombstones = Arc::clone(&keyspace.tombstones);
        let until = if tombstones.is_empty() { swept } else { swept + SHARDS };
        Digest { position: keyspace.position.clone(), tables, tombstones, until }
    }

    /// Subtracts an item that has left the table or was changed.
    pub(crate) fn leaves(&mut self, item: ItemRef<'_>, sum: Sum) {
        if self.position.alive.holds(item) && self.tombstones.hide(item) {
            self.position.sum.subtract(sum);
        }
    }

    /// Whether more shards than `swept` must be swept.
    pub(crate) fn waits(&self, swept: usize) -> bool {
        swept < self.until
    }

    pub(crate) fn number(&self) -> u64 {
        let Position {
            applied, cas_counter, ref alive, offset_ms, flush_at_ms, skips, sum, ..
        } = self.position;
        let Sum { items, contents, .. } = sum;
        let numbers = [applied, cas_counter, alive.clock_ms, flush_at_ms, items, contents];
        // Without an offset, skips and settings, this is the digest of format 1.
        hash::digest(numbers, self.tables.wrapping_add(offset_ms).wrapping_add(skips))
    }
}

/// The settings as a checkpoint has them. `None` if there are none.
pub fn encode_settings(settings: &ClusterSettings) -> Option<Vec<u8>> {
    (settings.version() > 0).then(|| serde_json::to_vec(settings).expect("they are plain data"))
}
