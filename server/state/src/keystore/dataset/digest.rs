//! The digest: one number for everything that must be equal on all replicas after the same entry.
//! That is the index, the items, the cas counter, the clock, the skips, the sessions and the
//! settings.
//!
//! After the delete of a prefix, the deleted items still count in the sums until they are swept,
//! and each replica sweeps at its own speed. So the digest of that entry is not known yet. The sums
//! of that moment are kept aside, and each deleted item is subtracted when it leaves the table.
//! After one round of the sweep, the digest is complete.

use std::sync::Arc;

use crate::keystore::items::hash;
use crate::keystore::items::item::Item;
use crate::keystore::items::sums::Sum;
use crate::keystore::items::table::SHARDS;
use crate::keystore::items::tombstones::Tombstones;
use crate::keystore::{Keystore, Position};

/// A digest that is not complete yet.
#[derive(Debug)]
pub(crate) struct Digest {
    position: Position,
    /// The digests of the sessions and of the settings, added.
    tables: u64,
    tombstones: Arc<Tombstones>,
    /// The number of swept shards at which it is complete.
    until: usize,
}

impl Digest {
    /// Subtracts an item that has left the table or was changed.
    pub(crate) fn leaves(&mut self, item: &Item, sum: Sum) {
        if self.position.alive.holds(item) && self.tombstones.hide(item) {
            self.position.sum.subtract(sum);
        }
    }

    /// Whether more shards than `swept` must be swept.
    pub(crate) fn waits(&self, swept: usize) -> bool {
        swept < self.until
    }

    fn number(&self) -> u64 {
        let Position { applied, cas_counter, alive, offset_ms, flush_at_ms, skips, sum, .. } =
            self.position;
        let Sum { items, contents, .. } = sum;
        let numbers = [applied, cas_counter, alive.clock_ms, flush_at_ms, items, contents];
        // Without an offset, skips and settings, this is the digest of format 1.
        hash::digest(numbers, self.tables.wrapping_add(offset_ms).wrapping_add(skips))
    }
}

impl Keystore {
    /// The current digest. The keystore must be [settled](Keystore::is_settled).
    pub fn digest(&self) -> u64 {
        self.digest_of_now().number()
    }

    /// Requests the current digest. [`Keystore::take_digest`] returns it once it is complete. If an
    /// earlier one is still incomplete, that one continues instead.
    pub fn begin_digest(&mut self) {
        if self.digest.is_none() {
            self.digest = Some(self.digest_of_now());
        }
    }

    /// The index and the value of the requested digest, once it is complete.
    pub fn take_digest(&mut self) -> Option<(u64, u64)> {
        let swept = self.expiry.swept;
        let digest = self.digest.take_if(|digest| !digest.waits(swept))?;
        Some((digest.position.applied, digest.number()))
    }

    fn digest_of_now(&self) -> Digest {
        let round = if self.is_settled() { 0 } else { SHARDS };
        Digest {
            position: self.position,
            tables: self.sessions.digest().wrapping_add(self.settings_digest()),
            tombstones: Arc::clone(&self.tombstones),
            until: self.expiry.swept + round,
        }
    }
}
