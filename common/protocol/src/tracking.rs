//! Types that a codec and its port exchange for client-side caching (`CLIENT TRACKING`).

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The options of `CLIENT TRACKING`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrackingOptions {
    /// Which keys the client receives invalidations for.
    pub mode: TrackingMode,
    /// The prefixes for [`TrackingMode::Broadcast`]. No prefix starts with another one.
    pub prefixes: BTreeSet<Vec<u8>>,
    /// Whether to skip invalidations for the client's own changes (`NOLOOP`).
    pub skips_own: bool,
    /// The id of the connection that receives the invalidations instead of this client.
    pub redirect: Option<u64>,
}

impl TrackingOptions {
    /// Returns the tracked prefix that `key` starts with, if any.
    pub fn prefix_of(&self, key: &[u8]) -> Option<&[u8]> {
        let before = self.prefixes.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        key.starts_with(before).then_some(&before[..])
    }

    /// Returns a tracked prefix that matches some of the same keys as `prefix`, if any.
    pub fn overlap(&self, prefix: &[u8]) -> Option<&[u8]> {
        let after = self.prefixes.range::<[u8], _>((Included(prefix), Unbounded)).next();
        after.map(Vec::as_slice).filter(|it| it.starts_with(prefix)).or(self.prefix_of(prefix))
    }

    /// Estimates the memory used by the prefixes, in bytes.
    pub fn bytes(&self) -> usize {
        self.prefixes.iter().map(|prefix| 2 * prefix.len() + 256).sum()
    }
}

/// Selects the keys for which a client receives invalidations.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum TrackingMode {
    /// All keys that the client has read.
    #[default]
    Reads,
    /// The keys that the client read immediately after `CLIENT CACHING YES`.
    OptIn,
    /// All keys that the client has read, except immediately after `CLIENT CACHING NO`.
    OptOut,
    /// All keys that start with one of the client's prefixes.
    Broadcast,
}

/// An invalidation message for a client that caches keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Invalidation {
    /// These keys have changed.
    Keys(Vec<Bytes>),
    /// Any key may have changed.
    Everything,
    /// A message could not be delivered, because the connection with this id has closed.
    Undeliverable(u64),
}

impl Invalidation {
    /// The memory overhead of each key that is queued for a client, in addition to the key's own
    /// bytes.
    pub const KEY_OVERHEAD_BYTES: usize = 64;

    /// The maximum number of bytes queued for one client. Beyond this, the queue is replaced by
    /// [`Invalidation::Everything`].
    pub const MAX_QUEUED_BYTES: usize = 4 * 1024 * 1024;
}
