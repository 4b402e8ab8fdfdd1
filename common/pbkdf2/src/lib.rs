//! Verifies several PBKDF2-HMAC-SHA256 hashes (RFC 8018) at once, each in one lane of the vector
//! registers.
//!
//! Without SHA instructions, one hash takes most of a second, and all users log in at once after a
//! restart. With AVX2, eight hashes take only slightly longer than one. `ring` cannot batch hashes,
//! but it is still used to create all stored hashes and to verify single ones.
//!
//! This is a separate crate so that it is optimized in debug builds too.

mod sha256;

use std::array::from_fn;
use std::num::NonZeroU32;

use ring::{digest, hmac, pbkdf2};

use sha256::{INITIAL_STATE, Words, compress};

const LANES: usize = 8;
const BLOCK_BYTES: usize = 64;
const HASH_BYTES: usize = 32;

/// A password to verify against a stored hash.
#[derive(Clone, Copy)]
pub struct Candidate<'a> {
    /// The password that the client has sent.
    pub password: &'a [u8],
    /// The hash's number of iterations.
    pub iterations: NonZeroU32,
    /// The salt of the hash.
    pub salt: &'a [u8],
    /// The stored hash.
    pub hash: &'a [u8],
}

/// Returns the number of candidates that are worth verifying together on this CPU.
pub fn batch_size() -> usize {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") && !is_x86_feature_detected!("sha") {
        return LANES;
    }
    1
}

/// Returns, for each candidate, whether its password matches its hash.
pub fn verify(candidates: &[Candidate<'_>]) -> Vec<bool> {
    let are_alike = |one: &Candidate<'_>, other: &Candidate<'_>| {
        one.iterations == other.iterations && [one.hash.len(), other.hash.len()] == [HASH_BYTES; 2]
    };
    let groups = candidates.chunk_by(are_alike).flat_map(|alike| alike.chunks(LANES));
    groups.flat_map(verify_group).collect()
}

/// Verifies up to [`LANES`] candidates that have the same number of iterations.
fn verify_group(group: &[Candidate<'_>]) -> Vec<bool> {
    if let [Candidate { password, iterations, salt, hash }] = *group {
        return vec![
            pbkdf2::verify(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, password, hash).is_ok(),
        ];
    }
    // Spare lanes repeat the first candidates.
    let lanes: [_; LANES] = from_fn(|lane| group[lane % group.len()]);
    let derived = derive(&lanes);
    let stored: [Words; 8] = transpose(&lanes.map(|it| it.hash));
    // Compare all words without an early exit, so that timing does not reveal where they differ.
    let difference = |lane: usize| {
        derived.iter().zip(&stored).fold(0, |bits, (one, other)| bits | (one[lane] ^ other[lane]))
    };
    (0..group.len()).map(|lane| difference(lane) == 0).collect()
}

/// Computes the PBKDF2 hash of each lane's password and salt.
fn derive(lanes: &[Candidate<'_>; LANES]) -> [Words; 8] {
    // The states of HMAC's inner and outer hashes after absorbing the key.
    let keyed = [0x36, 0x5c].map(|pad| {
        let keys = lanes.map(|it| key_block(it.password).map(|byte| byte ^ pad));
        compress(&INITIAL_STATE.map(|word| [word; LANES]), &transpose(&keys))
    });
    // The first iteration hashes the salt, whose length varies, so `ring` computes it per lane.
    let mut sum: [Words; 8] = transpose(&lanes.map(|it| {
        let key = hmac::Key::new(hmac::HMAC_SHA256, it.password);
        hmac::sign(&key, &[it.salt, &1_u32.to_be_bytes()].concat())
    }));
    // Each later message is the previous hash, followed by SHA-256's padding and the length in
    // bits.
    let mut block = [[0; LANES]; 16];
    block[..8].copy_from_slice(&sum);
    block[8] = [1 << 31; LANES];
    block[15] = [8 * (BLOCK_BYTES + HASH_BYTES) as u32; LANES];
    for _ in 1..lanes[0].iterations.get() {
        for state in &keyed {
            let hash = compress(state, &block);
            block[..8].copy_from_slice(&hash);
        }
        for (total, word) in sum.as_flattened_mut().iter_mut().zip(block.as_flattened()) {
            *total ^= word;
        }
    }
    sum
}

/// Converts a password to an HMAC key block (RFC 2104).
fn key_block(password: &[u8]) -> [u8; BLOCK_BYTES] {
    let hashed = digest::digest(&digest::SHA256, password);
    let key = if password.len() > BLOCK_BYTES { hashed.as_ref() } else { password };
    from_fn(|at| key.get(at).copied().unwrap_or(0))
}

/// Reads the first `N` big-endian words of each lane's bytes, grouped by word position.
fn transpose<const N: usize>(lanes: &[impl AsRef<[u8]>; LANES]) -> [Words; N] {
    from_fn(|at| from_fn(|lane| u32::from_be_bytes(lanes[lane].as_ref().as_chunks().0[at])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agrees_with_ring_for_all_lengths_lanes_and_flipped_bits() {
        let bytes = Vec::from_iter((0..1000_u32).map(|it| (it * it / 7) as u8));
        let cases = Vec::from_iter((0..800).map(|case| {
            let iterations = NonZeroU32::new([1, 2, 3, 100][case / 37 % 4]).unwrap();
            let password = &bytes[case..][..case % 131];
            let salt = &bytes[case / 2..][..case % 71];
            let mut hash = vec![0; if case % 99 == 1 { 40 } else { HASH_BYTES }];
            pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, password, &mut hash);
            hash[case / 8 % HASH_BYTES] ^= u8::from(case % 3 == 0) << (case % 8);
            (Candidate { password, iterations, salt, hash: &[] }, hash)
        }));
        let candidates = Vec::from_iter(cases.iter().map(|(it, hash)| Candidate { hash, ..*it }));
        let expected = Vec::from_iter((0..cases.len()).map(|case| case % 3 != 0));
        for size in 1..=2 * LANES + 1 {
            assert_eq!(Vec::from_iter(candidates.chunks(size).flat_map(verify)), expected);
        }
    }
}
