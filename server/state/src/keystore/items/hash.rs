//! The hash functions for keys and for the keystore's contents.

use xxhash_rust::xxh3;

/// Hashes keys with XXH3-64 and a secret seed, so that clients cannot choose colliding keys.
///
/// Each dataset has one seed, which its checkpoints record. This allows a checkpoint to be loaded
/// group by group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct KeyHasher {
    seed: u64,
}

impl KeyHasher {
    pub(crate) fn random() -> Self {
        KeyHasher { seed: rand::random() }
    }

    /// Creates a hasher with the given seed. Hashers with equal seeds place keys identically.
    pub const fn with_seed(seed: u64) -> Self {
        KeyHasher { seed }
    }

    /// Returns the seed, which checkpoints record.
    pub fn seed(self) -> u64 {
        self.seed
    }

    #[inline]
    pub(crate) fn hash(self, key: &[u8]) -> u64 {
        xxh3::xxh3_64_with_seed(key, self.seed)
    }
}

/// Returns one item's contribution to the contents hash: the XXH3-64 of its bytes in the format of
/// [`header`](super::header), hashed again with its deadline as the seed. The contents hash is the
/// wrapping sum of these values, so it does not depend on the order of the items.
#[inline]
pub(crate) fn item_hash(deadline: u32, item: &[u8]) -> u64 {
    // Hash twice, because seeding the hash of a long input costs more than hashing its bytes,
    // whereas seeding an eight-byte hash is free.
    xxh3::xxh3_64_with_seed(&xxh3::xxh3_64(item).to_le_bytes(), deadline.into())
}

/// Combines everything that must be equal on all replicas into one number.
pub(crate) fn digest(numbers: [u64; 6], sessions: u64) -> u64 {
    let mut bytes = [0; 48];
    for (slot, number) in bytes.as_chunks_mut().0.iter_mut().zip(numbers) {
        *slot = number.to_le_bytes();
    }
    xxh3::xxh3_64_with_seed(&bytes, sessions)
}

/// Extends the hash of a sequence of byte strings. `before` is the hash of the preceding strings.
pub(crate) fn chained(bytes: &[u8], before: u64) -> u64 {
    xxh3::xxh3_64_with_seed(bytes, before)
}
