//! The keys that a server's requests name most often. The table has a fixed size: a new key replaces
//! the coldest one of its bucket.

use std::cmp::Reverse;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use bytes::Bytes;

use crate::limits::MAX_LONG_KEY_BYTES;

const BUCKETS: usize = 64;
const KEYS_PER_BUCKET: usize = 4;

/// A key that is used often.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HotKey {
    /// Its database.
    pub db: u8,
    /// Its name.
    pub key: Bytes,
    /// The requests that have named it, in about the last minute.
    pub uses: u64,
}

/// The counts of one server. A clone is cheap.
#[derive(Clone, Default, Debug)]
pub struct HotKeys {
    /// Empty until the first sample.
    slots: Option<Arc<Vec<Slot>>>,
}

#[derive(Clone, Default, Debug)]
struct Slot {
    db: u8,
    key: Vec<u8>,
    uses: f64,
}

impl HotKeys {
    /// The uses of a key in about the last minute. 0 unless it is among the hottest.
    pub fn uses(&self, db: u8, key: &[u8]) -> u64 {
        let bucket = self.slots().chunks(KEYS_PER_BUCKET).nth(bucket_of(db, key));
        let slot = bucket.into_iter().flatten().find(|slot| slot.db == db && slot.key == key);
        slot.map_or(0, |slot| slot.uses.round() as u64)
    }

    /// At `most` so many keys, the hottest first.
    pub fn hottest(&self, most: usize) -> Vec<HotKey> {
        let counted = self.slots().iter().map(|slot| (slot.uses.round() as u64, slot));
        let mut used: Vec<_> = counted.filter(|(uses, _)| *uses > 0).collect();
        used.sort_by_key(|(uses, _)| Reverse(*uses));
        let hottest = used.into_iter().take(most);
        hottest.map(|(uses, it)| HotKey { db: it.db, key: it.key.clone().into(), uses }).collect()
    }

    fn slots(&self) -> &[Slot] {
        self.slots.as_deref().map_or(&[], Vec::as_slice)
    }

    /// Multiplies all counts by `left`.
    pub(crate) fn fade(&mut self, left: f64) {
        if let Some(slots) = &mut self.slots {
            Arc::make_mut(slots).iter_mut().for_each(|slot| slot.uses *= left);
        }
    }

    /// Counts a sample that stands for so many `uses`.
    pub(crate) fn add(&mut self, db: u8, key: &[u8], uses: f64) {
        let empty = || Arc::new(vec![Slot::default(); BUCKETS * KEYS_PER_BUCKET]);
        let slots = Arc::make_mut(self.slots.get_or_insert_with(empty));
        let bucket = &mut slots[bucket_of(db, key) * KEYS_PER_BUCKET..][..KEYS_PER_BUCKET];
        if let Some(slot) = bucket.iter_mut().find(|slot| slot.db == db && slot.key == key) {
            slot.uses += uses;
        } else if key.len() <= MAX_LONG_KEY_BYTES
            && let Some(coldest) = bucket.iter_mut().min_by(|a, b| a.uses.total_cmp(&b.uses))
        {
            // One sample may be chance, so it counts only for itself.
            coldest.uses = 1.0;
            coldest.db = db;
            key.clone_into(&mut coldest.key);
        }
    }
}

fn bucket_of(db: u8, key: &[u8]) -> usize {
    BuildHasherDefault::<DefaultHasher>::new().hash_one((db, key)) as usize % BUCKETS
}
