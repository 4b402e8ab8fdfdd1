//! The items in the order of their deadlines, so that each expiry becomes an event in time.
//!
//! **Invariant.** It has exactly the items of the table that have a deadline, dead ones included.
//!
//! An item takes one number here, and about 15 bytes of memory:
//!
//! ```text
//! deadline  = bucket * 512 + ms
//! number    = ms:9 bits, then the hash of the key without 9 bits that the table does not use
//! ```

use std::collections::{BTreeMap, BTreeSet};

use crate::keystore::items::{Item, Table};

const MS_BITS: u32 = 9;
const HASH_BITS: u32 = u64::BITS - MS_BITS;

/// This turns bits 32 to 40 of a hash to the top.
const ROTATION: u32 = 23;

pub(crate) struct Deadlines {
    buckets: BTreeMap<u64, BTreeSet<u64>>,
    /// The clock has passed the deadlines up to this one.
    passed_ms: u64,
    /// The first deadline after it; `u64::MAX` for none.
    next_ms: u64,
}

/// The deadline of one item.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Due {
    pub(crate) ms: u64,
    short_hash: u64,
}

impl Due {
    /// The place before all deadlines after `ms`.
    pub(crate) fn first_after(ms: u64) -> Due {
        Due { ms: ms.saturating_add(1), short_hash: 0 }
    }

    pub(crate) fn item_in(self, table: &Table) -> Option<&Item> {
        let hash = self.short_hash.rotate_right(ROTATION);
        table.shard_at(hash).find(hash, |item| {
            item.deadline_ms() == self.ms && shorten(table.hash_of(item)) == self.short_hash
        })
    }
}

fn shorten(hash: u64) -> u64 {
    hash.rotate_left(ROTATION) & (u64::MAX >> MS_BITS)
}

/// The bucket and the number.
fn locate(hash: u64, deadline_ms: u64) -> (u64, u64) {
    (deadline_ms >> MS_BITS, deadline_ms << HASH_BITS | shorten(hash))
}

impl Default for Deadlines {
    fn default() -> Self {
        Deadlines { buckets: BTreeMap::new(), passed_ms: 0, next_ms: u64::MAX }
    }
}

impl Deadlines {
    /// The first deadline that the clock has not passed.
    #[inline]
    pub(crate) fn next_ms(&self) -> Option<u64> {
        Some(self.next_ms).filter(|ms| *ms != u64::MAX)
    }

    /// The deadlines after `ms`, in their order.
    pub(crate) fn after(&self, ms: u64) -> impl Iterator<Item = Due> {
        self.starting_at(Due::first_after(ms))
    }

    /// The deadlines from this one on, which need not be there any more.
    pub(crate) fn starting_at(&self, due: Due) -> impl Iterator<Item = Due> {
        let (first, least) = locate(due.short_hash.rotate_right(ROTATION), due.ms);
        self.buckets.range(first..).flat_map(move |(&bucket, numbers)| {
            numbers.range(if bucket == first { least } else { 0 }..).map(move |number| Due {
                ms: bucket << MS_BITS | number >> HASH_BITS,
                short_hash: number & (u64::MAX >> MS_BITS),
            })
        })
    }

    /// The clock shows this time now.
    pub(crate) fn pass(&mut self, clock_ms: u64) {
        let next_ms = self.after(clock_ms).next().map_or(u64::MAX, |due| due.ms);
        (self.passed_ms, self.next_ms) = (clock_ms, next_ms);
    }

    /// Like [`Deadlines::pass`], for a time before the next deadline.
    #[inline]
    pub(crate) fn skip_to(&mut self, clock_ms: u64) {
        self.passed_ms = clock_ms;
    }

    /// The item with this hash has another deadline. 0 stands for none, and for no item.
    #[inline]
    pub(crate) fn change(&mut self, hash: u64, old_ms: u64, new_ms: u64) {
        if old_ms != new_ms {
            self.remove(hash, old_ms);
            self.insert(hash, new_ms);
        }
    }

    fn insert(&mut self, hash: u64, deadline_ms: u64) {
        if deadline_ms != 0 {
            let (bucket, number) = locate(hash, deadline_ms);
            self.buckets.entry(bucket).or_default().insert(number);
        }
        if deadline_ms > self.passed_ms {
            self.next_ms = self.next_ms.min(deadline_ms);
        }
    }

    fn remove(&mut self, hash: u64, deadline_ms: u64) {
        let (bucket, number) = locate(hash, deadline_ms);
        let Some(numbers) = self.buckets.get_mut(&bucket).filter(|_| deadline_ms != 0) else {
            return;
        };
        numbers.remove(&number);
        if numbers.is_empty() {
            self.buckets.remove(&bucket);
        }
        if deadline_ms == self.next_ms {
            self.pass(self.passed_ms);
        }
    }

    /// Adds the deadlines of other items. Call [`Deadlines::pass`] afterwards.
    pub(crate) fn merge(&mut self, other: Deadlines) {
        for (bucket, mut numbers) in other.buckets {
            self.buckets.entry(bucket).or_default().append(&mut numbers);
        }
    }
}
