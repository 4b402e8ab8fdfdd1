//! Computes the owner of a key as Envoy's Redis proxy does with `lb_policy: MAGLEV`.
//!
//! Each endpoint has its own order of preference over the slots of a lookup table, derived from its
//! `hash_key`. The endpoints take turns claiming their most preferred free slot, until the table is
//! full. A key's hash selects a slot, and the key belongs to the endpoint that claimed that slot.
//! `tests/shipping/scaling/envoy.rs` compares the result with Envoy itself.

use xxhash_rust::xxh64::xxh64;

/// Envoy's default `table_size`, a prime.
const SLOTS: u64 = 65_537;

pub(super) struct Table {
    /// The index of the endpoint that owns each slot.
    owners: Vec<usize>,
}

impl Table {
    /// Builds the table for endpoints of equal weight. `hash_keys` must not be empty.
    pub(super) fn new(hash_keys: &[&str]) -> Table {
        let mut turns = Vec::from_iter(hash_keys.iter().enumerate());
        turns.sort_by_key(|(_, hash_key)| **hash_key);
        let mut next_slots = Vec::from_iter(hash_keys.iter().map(|it| first_slot(it)));
        let mut owners = vec![None; SLOTS as usize];
        for &(endpoint, hash_key) in turns.iter().cycle().take(SLOTS as usize) {
            let step = xxh64(hash_key.as_bytes(), 1) % (SLOTS - 1) + 1;
            let slot = &mut next_slots[endpoint];
            while owners[*slot as usize].is_some() {
                *slot = (*slot + step) % SLOTS;
            }
            owners[*slot as usize] = Some(endpoint);
        }
        Table { owners: owners.into_iter().flatten().collect() }
    }

    /// Returns the index of the endpoint that owns a key, given the part of the key that is hashed.
    pub(super) fn owner(&self, hashed: &[u8]) -> usize {
        self.owners[(murmur2(hashed) % SLOTS) as usize]
    }
}

/// Returns the slot that the endpoint with this `hash_key` claims first.
pub(super) fn first_slot(hash_key: &str) -> u64 {
    xxh64(hash_key.as_bytes(), 0) % SLOTS
}

/// Finds a `hash_key` of the form `NAME-NUMBER` whose first slot is `slot`.
pub(super) fn hash_key_for(name: &str, slot: u64) -> String {
    let mut candidates = (0_u64..).map(|number| format!("{name}-{number}"));
    candidates
        .find(|it| first_slot(it) == slot % SLOTS)
        .expect("some candidate hashes to each slot")
}

/// Hashes a key with MurmurHash64A, using the seed of libstdc++.
fn murmur2(bytes: &[u8]) -> u64 {
    let multiply = |word: u64| word.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let shift = |word: u64| word ^ (word >> 47);
    let mut hash = 0xc70f_6907 ^ multiply(bytes.len() as u64);
    for chunk in bytes.chunks(8) {
        let word = chunk.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        let mixed = if chunk.len() == 8 { multiply(shift(multiply(word))) } else { word };
        hash = multiply(hash ^ mixed);
    }
    shift(multiply(shift(hash)))
}
