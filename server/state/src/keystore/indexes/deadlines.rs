//! An index of items by deadline, which allows each expiry event to be emitted on time.
//!
//! **Invariant.** The index contains exactly the items in the table that have a deadline, including
//! dead items, which have expired or been flushed but are not freed yet.
//!
//! Deadlines are packed into sorted leaves, so each takes about 14 bytes regardless of their
//! distribution.

use std::collections::BTreeMap;

use crate::keystore::items::Due;

/// The number of deadlines at which a leaf is split. A full leaf takes 1.5 KiB.
const LEAF_LEN: usize = if cfg!(test) { 8 } else { 128 };

/// A leaf grows by this many deadlines at a time.
const LEAF_GROWTH: usize = if cfg!(test) { 2 } else { LEAF_LEN / 8 };

/// A [`Due`] without the upper 32 bits of its time. Packed values sort like the original ones as
/// long as those bits are equal (see `era_of`).
type Packed = [u32; 3];

fn pack(Due { ms, hash }: Due) -> Packed {
    [ms as u32, (hash >> 32) as u32, hash as u32]
}

/// Unpacks a deadline, taking the upper 32 bits of the time from `bound`, the lower bound of its
/// leaf.
fn unpack(bound: Due, [ms, high, low]: Packed) -> Due {
    Due { ms: era_of(bound).ms | u64::from(ms), hash: u64::from(high) << 32 | u64::from(low) }
}

/// Returns the start of the *era* that contains `due`. An era consists of the times with the same
/// upper 32 bits, and lasts 49 days.
fn era_of(due: Due) -> Due {
    Due { ms: due.ms >> 32 << 32, hash: 0 }
}

pub(crate) struct Deadlines {
    /// The leaves, keyed by lower bound. Each leaf holds the deadlines up to the next bound, all
    /// within one era, and is never empty.
    leaves: BTreeMap<Due, Vec<Packed>>,
    /// The clock's time at the last update. All deadlines up to this time have passed.
    passed_ms: u64,
    /// The first deadline after `passed_ms`, or `u64::MAX` if there is none.
    next_ms: u64,
}

impl Default for Deadlines {
    fn default() -> Self {
        Deadlines { leaves: BTreeMap::new(), passed_ms: 0, next_ms: u64::MAX }
    }
}

impl Deadlines {
    /// Returns the first deadline that the clock has not passed.
    #[inline]
    pub(crate) fn next_ms(&self) -> Option<u64> {
        Some(self.next_ms).filter(|ms| *ms != u64::MAX)
    }

    /// Iterates over the deadlines after `ms`, in order.
    pub(crate) fn after(&self, ms: u64) -> impl Iterator<Item = Due> {
        self.starting_at(Due::first_after(ms))
    }

    /// Iterates over the deadlines starting at `due`, which need not be in the index.
    pub(crate) fn starting_at(&self, due: Due) -> impl Iterator<Item = Due> {
        self.leaves_from(due)
            .flat_map(|(bound, leaf)| leaf.iter().map(move |packed| unpack(bound, *packed)))
    }

    /// Like `after(ms).nth(n)`, but skips whole leaves without reading them.
    pub(crate) fn nth_after(&self, ms: u64, n: usize) -> Option<Due> {
        self.nth_from(Due::first_after(ms), n)
    }

    /// Like `starting_at(due).nth(n)`, but skips whole leaves without reading them.
    pub(crate) fn nth_from(&self, due: Due, mut n: usize) -> Option<Due> {
        for (bound, leaf) in self.leaves_from(due) {
            match leaf.get(n) {
                Some(packed) => return Some(unpack(bound, *packed)),
                None => n -= leaf.len(),
            }
        }
        None
    }

    /// Iterates over the leaves and their bounds, omitting the deadlines before `due`.
    fn leaves_from(&self, due: Due) -> impl Iterator<Item = (Due, &[Packed])> {
        let first = self.leaves.range(..=due).next_back().map_or(due, |(bound, _)| *bound);
        self.leaves.range(first..).map(move |(&bound, leaf)| {
            let start =
                if bound < due { leaf.partition_point(|it| unpack(bound, *it) < due) } else { 0 };
            (bound, &leaf[start..])
        })
    }

    /// Notes that the clock has reached `clock_ms`, and finds the next deadline.
    pub(crate) fn advance_to(&mut self, clock_ms: u64) {
        let next_ms = self.after(clock_ms).next().map_or(u64::MAX, |due| due.ms);
        (self.passed_ms, self.next_ms) = (clock_ms, next_ms);
    }

    /// Like [`Deadlines::advance_to`], for a time before the next deadline.
    #[inline]
    pub(crate) fn skip_to(&mut self, clock_ms: u64) {
        self.passed_ms = clock_ms;
    }

    /// Changes the deadline of the item with this hash. A value of 0 means no deadline or no item.
    #[inline]
    pub(crate) fn change(&mut self, hash: u64, old_ms: u64, new_ms: u64) {
        if old_ms != new_ms && old_ms != 0 {
            self.remove(Due { ms: old_ms, hash });
        }
        if old_ms != new_ms && new_ms != 0 {
            self.insert(Due { ms: new_ms, hash });
        }
    }

    /// Returns the leaf in which `due` belongs, with its lower bound.
    fn leaf_of(&mut self, due: Due) -> Option<(Due, &mut Vec<Packed>)> {
        let (bound, leaf) = self.leaves.range_mut(..=due).next_back()?;
        (era_of(*bound) == era_of(due)).then_some((*bound, leaf))
    }

    fn insert(&mut self, due: Due) {
        if due.ms > self.passed_ms {
            self.next_ms = self.next_ms.min(due.ms);
        }
        let Some((bound, leaf)) = self.leaf_of(due) else {
            self.leaves.insert(era_of(due), vec![pack(due)]);
            return;
        };
        if leaf.len() == leaf.capacity() {
            leaf.reserve_exact(LEAF_GROWTH - leaf.len() % LEAF_GROWTH);
        }
        leaf.insert(leaf.partition_point(|it| *it < pack(due)), pack(due));
        if leaf.len() >= LEAF_LEN {
            let (lower, upper) = leaf.split_at(LEAF_LEN / 2);
            let upper = upper.to_vec();
            *leaf = lower.to_vec();
            self.leaves.insert(unpack(bound, upper[0]), upper);
        }
    }

    fn remove(&mut self, due: Due) {
        let Some((bound, leaf)) = self.leaf_of(due) else { return };
        let Ok(at) = leaf.binary_search(&pack(due)) else { return };
        leaf.remove(at);
        if leaf.capacity() - leaf.len() > LEAF_GROWTH + LEAF_GROWTH / 2 {
            *leaf = leaf.as_slice().to_vec();
        }
        if leaf.len() <= LEAF_LEN / 4 {
            self.merge_into_previous(bound);
        }
        if due.ms == self.next_ms {
            self.advance_to(self.passed_ms);
        }
    }

    /// Merges a short leaf into the one before it, if that has space. An empty leaf is always
    /// removed.
    fn merge_into_previous(&mut self, bound: Due) {
        let mut leaves = self.leaves.range_mut(era_of(bound)..=bound).rev().map(|(_, leaf)| leaf);
        let Some(leaf) = leaves.next() else { return };
        if let Some(earlier) = leaves.next().filter(|it| it.len() + leaf.len() <= LEAF_LEN / 4 * 3)
        {
            earlier.reserve_exact(leaf.len());
            earlier.append(leaf);
        }
        if leaf.is_empty() {
            self.leaves.remove(&bound);
        }
    }

    /// Merges in the index of a disjoint set of items. Call [`Deadlines::advance_to`] afterwards.
    pub(crate) fn merge(&mut self, other: Deadlines) {
        if self.leaves.is_empty() {
            self.leaves = other.leaves;
            return;
        }
        for (bound, leaf) in other.leaves {
            leaf.into_iter().for_each(|packed| self.insert(unpack(bound, packed)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn deadlines_behave_like_an_ordered_set(changes in vec((0..3_u64, 0..12_u64, 0..6_u64), 0..400)) {
            let mut halves = <[Deadlines; 2]>::default();
            let mut twin = BTreeSet::new();
            for (era, ms, key) in changes {
                // Generate times on both sides of era boundaries.
                let due = Due { ms: ((era + 1) << 32) + ms - 6, hash: key << 61 | key };
                let half = &mut halves[key as usize % 2];
                match twin.insert(due) {
                    true => half.change(due.hash, 0, due.ms),
                    false => half.change(twin.take(&due).unwrap().hash, due.ms, 0),
                }
                let own = twin.iter().copied().filter(|it| it.hash % 2 == key % 2);
                prop_assert_eq!(half.next_ms(), own.clone().next().map(|it| it.ms));
                prop_assert!(half.starting_at(due).eq(own.filter(|it| *it >= due)));
                for n in [0, 1, LEAF_LEN] {
                    prop_assert_eq!(half.nth_from(due, n), half.starting_at(due).nth(n));
                }
                prop_assert!(half.leaves.values().all(|leaf| (1..LEAF_LEN).contains(&leaf.len())));
            }
            let [mut all, other] = halves;
            all.merge(other);
            prop_assert!(all.after(0).eq(twin));
        }
    }
}
