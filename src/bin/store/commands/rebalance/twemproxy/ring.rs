//! Computes the owner of a key as twemproxy does with `distribution: ketama`.
//!
//! Each server has points on a ring of 32-bit numbers, derived from its name and its share of the
//! total weight. A key belongs to the first point at or after its hash. This module deliberately
//! reproduces twemproxy's quirks, and `tests/shipping/scaling` compares the result with twemproxy
//! itself.

use std::ffi::c_char;

use md5::{Digest, Md5};

use crate::commands::rebalance::sharding::hashed_part;

/// The number of points for a server of average weight.
const POINTS: f32 = 160.0;

/// The supported hash functions and their names in the configuration.
pub(super) const HASHES: [(&str, Hash); 6] = [
    ("md5", Hash::Md5),
    ("murmur", Hash::Murmur),
    ("fnv1_32", Hash::Fnv32),
    ("fnv1a_32", Hash::Fnv1a32),
    ("fnv1_64", Hash::Fnv64),
    ("fnv1a_64", Hash::Fnv1a64),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Hash {
    Md5,
    Murmur,
    Fnv32,
    Fnv1a32,
    Fnv64,
    Fnv1a64,
}

/// An entry of `servers`, which is one store cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Server {
    pub(super) name: String,
    pub(super) address: String,
    pub(super) weight: u32,
}

/// The settings that determine which server owns a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Placement {
    pub(super) hash: Hash,
    /// The hash tag delimiters. If a key has text between them, only that text is hashed.
    pub(super) tag: Option<[u8; 2]>,
    pub(super) servers: Vec<Server>,
}

pub(super) struct Ring {
    hash: Hash,
    tag: Option<[u8; 2]>,
    /// The points in ascending order, each with the index of its server.
    points: Vec<(u32, usize)>,
}

impl Ring {
    /// Builds the ring. `placement` must have at least one server.
    pub(super) fn new(placement: &Placement) -> Result<Self, String> {
        let servers = &placement.servers;
        let total = servers.iter().try_fold(0_i32, |sum, it| sum.checked_add_unsigned(it.weight));
        let total = total.ok_or("the weights are too large")?;
        let mut points = Vec::new();
        for (at, server) in servers.iter().enumerate() {
            // Use `f32` as twemproxy does, because its rounding decides whether a server gets 39
            // digests or 40.
            let share = server.weight as f32 / total as f32;
            for number in 0..(share * POINTS / 4.0 * servers.len() as f32) as u32 {
                let words = md5_words(format!("{}-{number}", server.name).as_bytes());
                points.extend(words.map(|point| (point, at)));
            }
        }
        points.sort_unstable();
        // If two servers share a point, twemproxy's choice depends on its C library's sort function
        // and cannot be predicted.
        if let Some(pair) = points.windows(2).find(|it| it[0].0 == it[1].0 && it[0].1 != it[1].1) {
            let [one, other] = [0, 1].map(|at| servers[pair[at].1].name.escape_debug());
            return Err(format!("`{one}` and `{other}` share a point of the ring: rename one"));
        }
        Ok(Ring { hash: placement.hash, tag: placement.tag, points })
    }

    /// Returns the index of the server that owns `key`.
    pub(super) fn owner(&self, key: &[u8]) -> usize {
        let key = hashed_part(key, self.tag);
        let hash = if key.is_empty() { 0 } else { self.hash.of(key) };
        let next = self.points.partition_point(|(point, _)| *point < hash);
        self.points[next % self.points.len()].1
    }
}

impl Hash {
    fn of(self, key: &[u8]) -> u32 {
        // The FNV offset basis and prime. Only the lower halves of the 64-bit constants affect the
        // 32-bit result.
        const FNV_32: (u32, u32) = (0x811c_9dc5, 0x0100_0193);
        const FNV_64: (u32, u32) = (0x8422_2325, 0x0000_01b3);
        // C's `char` is signed on x86-64 and unsigned on ARM. Assume that the proxy runs on the
        // same architecture as this program.
        let chars = || key.iter().map(|byte| c_char::from_ne_bytes([*byte]) as u32);
        let fnv1 = |(offset, prime)| chars().fold(offset, |h: u32, c| h.wrapping_mul(prime) ^ c);
        let fnv1a = |(offset, prime)| chars().fold(offset, |h: u32, c| (h ^ c).wrapping_mul(prime));
        match self {
            Hash::Md5 => md5_words(key)[0],
            Hash::Murmur => murmur2(key),
            Hash::Fnv32 => fnv1(FNV_32),
            Hash::Fnv1a32 => fnv1a(FNV_32),
            Hash::Fnv64 => fnv1(FNV_64),
            Hash::Fnv1a64 => fnv1a(FNV_64),
        }
    }
}

fn md5_words(bytes: &[u8]) -> [u32; 4] {
    let digest = Md5::digest(bytes);
    std::array::from_fn(|at| little_endian(&digest[4 * at..4 * at + 4]))
}

/// Computes MurmurHash2 with a seed derived from the key's length.
fn murmur2(key: &[u8]) -> u32 {
    let mix = |word: u32| word.wrapping_mul(0x5bd1_e995);
    let length = key.len() as u32;
    let mut hash = length.wrapping_mul(0xdead_beef) ^ length;
    for chunk in key.chunks(4) {
        let word = little_endian(chunk);
        hash = match chunk.len() {
            4 => mix(hash) ^ mix(mix(word) ^ (mix(word) >> 24)),
            _ => mix(hash ^ word),
        };
    }
    hash = mix(hash ^ (hash >> 13));
    hash ^ (hash >> 15)
}

fn little_endian(bytes: &[u8]) -> u32 {
    bytes.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte))
}
