//! Items as answers show them, and where they come from.

use bytes::Bytes;

use crate::operation::ItemView;

/// An item, and what this server knows about its use.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    /// The item.
    pub item: ItemView<'a>,
    /// Whether a client has read it on this server.
    pub was_read: bool,
    /// Seconds since it was last stored or read on this server.
    pub idle_s: u64,
    /// Seconds until it expires. `None` for never.
    pub ttl_s: Option<u64>,
}

/// Why there is no item under a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Missing {
    /// It was never stored, or it was deleted or evicted.
    Absent,
    /// It has expired.
    Expired,
    /// It was flushed.
    Flushed,
}

/// How many items a request has read, and how many of them were missing.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Lookups {
    /// The requested items.
    pub keys: u64,
    /// Those that were found.
    pub hits: u64,
    /// Those that had expired.
    pub expired: u64,
    /// Those that were flushed.
    pub flushed: u64,
}

impl Lookups {
    /// Counts the result of a lookup, and returns the item.
    #[inline]
    pub fn note<'a>(&mut self, found: Result<Found<'a>, Missing>) -> Option<Found<'a>> {
        self.keys += 1;
        match &found {
            Ok(_) => self.hits += 1,
            Err(Missing::Absent) => {}
            Err(Missing::Expired) => self.expired += 1,
            Err(Missing::Flushed) => self.flushed += 1,
        }
        found.ok()
    }
}

/// A source of items.
pub trait Items {
    /// The item under `key`. `reads` says whether a client reads it.
    ///
    /// # Errors
    /// There is no such item.
    fn look(&self, key: &[u8], reads: bool) -> Result<Found<'_>, Missing>;

    /// The [value](ItemView::value) under `key`, without a copy. It does not change when the item changes.
    fn share(&self, key: &[u8]) -> Bytes;

    /// Hears which keys will be looked up next, [`PREFETCH_KEYS`] at most. That may make it faster.
    fn prefetch<'k>(&self, _keys: impl Iterator<Item = &'k [u8]>) {}
}

/// So many keys are prefetched together.
pub const PREFETCH_KEYS: usize = 32;

/// Keys that will be looked up in this order. It [prefetches](Items::prefetch) them in time.
pub struct Prefetcher<I> {
    keys: I,
    looked_up: usize,
}

impl<'k, I: Iterator<Item = &'k [u8]>> Prefetcher<I> {
    /// Begins before the first key.
    pub fn new(keys: I) -> Self {
        Prefetcher { keys, looked_up: 0 }
    }

    /// Call this before each lookup.
    #[inline]
    pub fn step(&mut self, items: &impl Items) {
        if self.looked_up.is_multiple_of(PREFETCH_KEYS) {
            items.prefetch(self.keys.by_ref().take(PREFETCH_KEYS));
        }
        self.looked_up += 1;
    }
}
