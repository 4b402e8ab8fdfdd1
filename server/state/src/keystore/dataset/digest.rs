//! The digest, a single number that covers everything that must be equal on all replicas after the
//! same entry: the index, the items, the cas counter, the clock, the hash of skipped writes, the
//! sessions, the settings and the database swaps.
//!
//! The digest is computed from the keystore's running totals. After a prefix delete, those totals
//! still include the deleted items until they are swept, and each replica sweeps at its own pace.
//! The digest is therefore not known immediately. Instead, a copy of the totals is kept, and each
//! deleted item is subtracted from the copy when it leaves the table. The digest is complete after
//! one full round of the sweep.

use std::sync::Arc;

use model::settings::ClusterSettings;
use xxhash_rust::xxh3::xxh3_64;

use crate::keystore::items::{ItemRef, Keyspace, Position, SUBTABLES, Sum, Tombstones, hash};
use crate::keystore::sessions::Sessions;

/// A digest that may still be waiting for the sweep.
#[derive(Debug)]
pub(crate) struct Digest {
    pub(crate) position: Position,
    /// The sum of the digests of the sessions, the settings and the swaps.
    metadata_digest: u64,
    tombstones: Arc<Tombstones>,
    /// The count of swept subtables at which the digest is complete.
    complete_at_swept: usize,
}

impl Digest {
    /// Starts a digest of the current state. `swept` is the number of subtables swept so far.
    pub(crate) fn new(
        keyspace: &Keyspace,
        sessions: &Sessions,
        settings: &ClusterSettings,
        swept: usize,
    ) -> Self {
        let settings = encode_settings(settings).map_or(0, |json| xxh3_64(&json));
        let swaps = keyspace.table.databases.encode().map_or(0, |bytes| xxh3_64(&bytes));
        let sessions = sessions.digest(keyspace.position.semantics());
        let metadata_digest = sessions.wrapping_add(settings).wrapping_add(swaps);
        let tombstones = Arc::clone(&keyspace.tombstones);
        let complete_at_swept = if tombstones.is_empty() { swept } else { swept + SUBTABLES };
        Digest {
            position: keyspace.position.clone(),
            metadata_digest,
            tombstones,
            complete_at_swept,
        }
    }

    /// Subtracts an item that is being removed or replaced, if a prefix delete had already hidden
    /// it when the digest was started.
    pub(crate) fn on_item_removed(&mut self, item: ItemRef<'_>, sum: Sum) {
        if self.position.alive.is_counted(item) && self.tombstones.covers(item) {
            self.position.sum.subtract(sum);
        }
    }

    /// Returns whether the digest is still incomplete after `swept` subtables have been swept.
    pub(crate) fn is_pending(&self, swept: usize) -> bool {
        swept < self.complete_at_swept
    }

    pub(crate) fn value(&self) -> u64 {
        let Position {
            applied, cas_counter, ref alive, offset_ms, flush_at_ms, skips, sum, ..
        } = self.position;
        let Sum { items, contents, .. } = sum;
        let numbers = [applied, cas_counter, alive.clock_ms, flush_at_ms, items, contents];
        // With no offset, skips or settings, the result equals the digest of format 1.
        hash::digest(numbers, self.metadata_digest.wrapping_add(offset_ms).wrapping_add(skips))
    }
}

/// Encodes the settings for a checkpoint. Returns `None` if they have never been changed.
pub fn encode_settings(settings: &ClusterSettings) -> Option<Vec<u8>> {
    (settings.version() > 0).then(|| serde_json::to_vec(settings).expect("settings are valid JSON"))
}
