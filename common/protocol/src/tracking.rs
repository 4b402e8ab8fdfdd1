//! What a codec and its port tell each other about a client with a cache.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The options of `CLIENT TRACKING`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrackingOptions {
    /// Of which keys the client hears.
    pub mode: TrackingMode,
    /// Those of [`TrackingMode::Broadcast`]. None of them begins with another.
    pub prefixes: BTreeSet<Vec<u8>>,
    /// `NOLOOP`: it does not hear of its own changes.
    pub skips_own: bool,
    /// The id of the connection that hears in its place.
    pub redirect: Option<u64>,
}

impl TrackingOptions {
    /// Its prefix with which `key` begins.
    pub fn prefix_of(&self, key: &[u8]) -> Option<&[u8]> {
        let before = self.prefixes.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        key.starts_with(before).then_some(&before[..])
    }

    /// One of its prefixes that has keys in common with `prefix`.
    pub fn overlap(&self, prefix: &[u8]) -> Option<&[u8]> {
        let after = self.prefixes.range::<[u8], _>((Included(prefix), Unbounded)).next();
        after.map(Vec::as_slice).filter(|it| it.starts_with(prefix)).or(self.prefix_of(prefix))
    }

    /// The memory for its prefixes.
    pub fn bytes(&self) -> usize {
        self.prefixes.iter().map(|prefix| 2 * prefix.len() + 256).sum()
    }
}

/// Of which keys a client hears.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum TrackingMode {
    /// Those that it has read.
    #[default]
    Reads,
    /// Those that it has read right after `CLIENT CACHING YES`.
    OptIn,
    /// Those that it has read, except right after `CLIENT CACHING NO`.
    OptOut,
    /// All that begin with one of its prefixes.
    Broadcast,
}

/// A message for a client with a cache.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Invalidation {
    /// These keys have changed.
    Keys(Vec<Bytes>),
    /// Any key may have changed.
    Everything,
    /// The connection with this id should have got a message, but is gone.
    Undeliverable(u64),
}

impl Invalidation {
    /// The memory for a key that waits for its client, besides its bytes.
    pub const KEY_BYTES: usize = 64;

    /// If more bytes wait for one client, [`Invalidation::Everything`] replaces them.
    pub const MOST_UNREAD_BYTES: usize = 4 * 1024 * 1024;
}
