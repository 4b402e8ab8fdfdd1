//! Items and hashes' fields in the order of their deadlines, so that each expiry becomes an event in time.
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

use bytes::Bytes;
use collections::types::FieldDeadlines;
use model::operation::Db;

use crate::keystore::items::{DatabaseId, Item, Keyspace, Table};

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

// The hashes that have fields with deadlines, in the order of their first deadline.
//
// Commands hide a field once the replicated clock has reached its deadline. The keystore only
// tells which reads must wait for that clock, and which hashes the leader has to prune.
//
// **Invariant.** The index has all such hashes that are alive. It may have dead ones, too, so it
// is not part of the replicated state.

/// Items are named by the hashes of their keys.
#[derive(Default)]
pub(crate) struct ExpiringFields {
    by_deadline: BTreeSet<(u64, u64)>,
    /// An item gives up its tree before a change, so it cannot tell its old deadline.
    by_item: BTreeMap<u64, (u64, DatabaseId)>,
    /// The number of those in each database.
    counts: BTreeMap<DatabaseId, u64>,
}

impl ExpiringFields {
    /// Notes an item that has a tree, or takes the place of one with a tree.
    pub(crate) fn stored(&mut self, hash: u64, item: &Item) {
        let first_ms = item.field_deadlines().and_then(FieldDeadlines::first_ms);
        self.set(hash, first_ms.map(|first_ms| (first_ms, item.database())));
    }

    #[inline]
    pub(crate) fn removed(&mut self, hash: u64, item: &Item) {
        if item.totals().is_some() {
            self.set(hash, None);
        }
    }

    pub(crate) fn merge(&mut self, mut other: ExpiringFields) {
        self.by_deadline.append(&mut other.by_deadline);
        self.by_item.append(&mut other.by_item);
        for (database, count) in other.counts {
            *self.counts.entry(database).or_default() += count;
        }
    }

    fn set(&mut self, hash: u64, new: Option<(u64, DatabaseId)>) {
        let old = match new {
            Some(new) => self.by_item.insert(hash, new),
            None => self.by_item.remove(&hash),
        };
        if old == new {
            return;
        }
        if let Some((first_ms, database)) = old {
            self.by_deadline.remove(&(first_ms, hash));
            self.counts.entry(database).and_modify(|count| *count -= 1);
        }
        if let Some((first_ms, database)) = new {
            self.by_deadline.insert((first_ms, hash));
            *self.counts.entry(database).or_default() += 1;
        }
    }

    pub(crate) fn count(&self, database: DatabaseId) -> u64 {
        self.counts.get(&database).copied().unwrap_or(0)
    }

    #[inline]
    pub(crate) fn first_ms(&self) -> Option<u64> {
        self.by_deadline.first().map(|(first_ms, _)| *first_ms)
    }

    pub(crate) fn due(
        &mut self,
        keyspace: &Keyspace,
        until_ms: u64,
        most: usize,
    ) -> Vec<(Db, Bytes)> {
        let due = self.by_deadline.range(..=(until_ms, u64::MAX));
        let due: Vec<u64> = due.take(most).map(|(_, hash)| *hash).collect();
        let mut keys = Vec::new();
        for hash in due {
            match keyspace.table.get_by_hash(hash).filter(|item| keyspace.is_alive(item)) {
                Some(item) => {
                    keys.push((keyspace.table.db_of(item), Bytes::copy_from_slice(item.key())));
                }
                None => self.set(hash, None),
            }
        }
        keys
    }
}
