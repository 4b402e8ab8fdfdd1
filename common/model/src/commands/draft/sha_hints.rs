//! Remembers the SHA-1 of the scripts that clients send with `EVAL`, because computing it can take
//! longer than running the script.

use std::collections::BTreeMap;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum number of hints. Inserting into a full cache clears it. The limit is twice the
/// number of scripts that a cluster caches for `EVAL`.
const MAX_HINTS: usize = 1000;

/// Maps a fast hash of a script's text to the script's SHA-1.
///
/// A client can craft two scripts with the same fast hash, so an entry is only a hint. Before using
/// it, the caller must check that the script stored under that SHA-1 has the same text.
#[derive(Default, Debug)]
pub struct ShaHints(BTreeMap<u64, Bytes>);

impl ShaHints {
    pub(crate) fn get(&self, text: &[u8]) -> Option<&Bytes> {
        self.0.get(&xxh3_64(text))
    }

    pub(crate) fn insert(&mut self, text: &[u8], sha: Bytes) {
        if self.0.len() >= MAX_HINTS {
            self.0.clear();
        }
        self.0.insert(xxh3_64(text), sha);
    }
}
