//! The hashes of the keystore: of keys, and of contents.

use xxhash_rust::xxh3;

/// A fast hash (XXH3-64) with a secret seed, so that clients cannot choose keys that collide. Each
/// data set has one seed, which is also in its checkpoints. So a checkpoint can be loaded group by
/// group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct KeyHasher {
    seed: u64,
}

impl KeyHasher {
    pub(crate) fn random() -> Self {
        KeyHasher { seed: rand::random() }
    }

    /// A hasher that places keys as any other one with this seed.
    pub const fn with_seed(seed: u64) -> Self {
        KeyHasher { seed }
    }

    /// Its seed, which a checkpoint records.
    pub fn seed(self) -> u64 {
        self.seed
    }

    #[inline]
    pub(crate) fn hash(self, key: &[u8]) -> u64 {
        xxh3::xxh3_64_with_seed(key, self.seed)
    }
}

/// The part of one item in the hash of the contents: XXH3-64 of its bytes in the format of
/// [`header`](super::header), hashed again with its deadline. The hash of the contents is the wrapping
/// sum of these, so the order does not matter.
#[inline]
pub(crate) fn contents_of(deadline: u32, item: &[u8]) -> u64 {
    // The seed of a long input costs more than all of its bytes, that of eight bytes is free.
    xxh3::xxh3_64_with_seed(&xxh3::xxh3_64(item).to_le_bytes(), deadline.into())
}

/// Combines everything that must be equal on all replicas into one number.
pub(crate) fn digest(numbers: [u64; 6], sessions: u64) -> u64 {
    let mut bytes = [0; 48];
    for (slot, number) in bytes.chunks_exact_mut(8).zip(numbers) {
        slot.copy_from_slice(&number.to_le_bytes());
    }
    xxh3::xxh3_64_with_seed(&bytes, sessions)
}

/// A hash of a sequence of byte strings. `before` is the hash of the previous ones.
pub(crate) fn chained(bytes: &[u8], before: u64) -> u64 {
    xxh3::xxh3_64_with_seed(bytes, before)
}
