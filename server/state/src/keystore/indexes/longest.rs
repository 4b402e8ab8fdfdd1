//! Finds the longest lists and streams, in constant memory and without a pass over all items.
//!
//! Each type has a small table of *candidates*. A list that is stored takes the place of the
//! shortest candidate in its bucket, if it is longer. Twice a second, the candidates are measured.
//!
//! A list that has lost its place may become one of the longest without a write, because others
//! shrink. So while any has lost its place, a slow walk over the items offers them again.
//!
//! Nothing here is replicated.

use bytes::Bytes;
use collections::types::{Stream, Type};
use collections::{Collection, Entries, Tree};
use model::operation::ItemType;
use model::transaction::Measured;

use crate::keystore::items::{Item, Keyspace, SHARDS};

/// So many of each type are reported.
const REPORTED: usize = 10;

const TYPES: [ItemType; 2] = [ItemType::List, ItemType::Stream];

const BUCKETS: usize = 16;
const CANDIDATES_PER_BUCKET: usize = 8;

const MEASURE_EVERY_MS: u64 = 500;

/// A step of the walk ends after so many items.
const ITEMS_PER_STEP: usize = 512;

#[derive(Default)]
pub(crate) struct Longest {
    /// For each of [`TYPES`].
    buckets: Box<[[Vec<Candidate>; BUCKETS]; TYPES.len()]>,
    /// The shards that the walk has to pass until it has offered all that have lost their place.
    shards_to_walk: usize,
    next_shard: usize,
    pub(crate) measured: Vec<Measured>,
    measured_at_ms: u64,
}

struct Candidate {
    hash: u64,
    /// Until a stream is measured, this includes the entries of its groups.
    length: usize,
}

impl Longest {
    /// Notes an item of any type.
    #[inline(always)]
    pub(crate) fn stored(&mut self, item_type: ItemType, hash: u64, item: &Item) {
        if matches!(item_type, ItemType::List | ItemType::Stream) {
            self.stored_sequence(item_type, hash, item);
        }
    }

    #[inline(never)]
    fn stored_sequence(&mut self, item_type: ItemType, hash: u64, item: &Item) {
        let of_tree = item.tree().map(Tree::len);
        // Packed entries must be counted, and a busy queue is a candidate already.
        if of_tree.is_some() || self.bucket(item_type, hash).iter().all(|it| it.hash != hash) {
            let length = of_tree.unwrap_or_else(|| Entries(item.view().value).count());
            self.offer(item_type, Candidate { hash, length });
        }
    }

    /// Adds the candidates among other items.
    pub(crate) fn merge(&mut self, other: Longest) {
        self.shards_to_walk = self.shards_to_walk.max(other.shards_to_walk);
        for (item_type, buckets) in TYPES.into_iter().zip(*other.buckets) {
            buckets.into_iter().flatten().for_each(|it| self.offer(item_type, it));
        }
    }

    fn bucket(&mut self, item_type: ItemType, hash: u64) -> &mut Vec<Candidate> {
        // These bits of a hash tell the databases apart, too.
        let place = (hash >> 47) as usize % BUCKETS;
        &mut self.buckets[usize::from(item_type == ItemType::Stream)][place]
    }

    fn offer(&mut self, item_type: ItemType, new: Candidate) {
        let bucket = self.bucket(item_type, new.hash);
        if let Some(known) = bucket.iter_mut().find(|it| it.hash == new.hash) {
            *known = new;
        } else if bucket.len() < CANDIDATES_PER_BUCKET {
            bucket.push(new);
        } else {
            let shortest = bucket.iter_mut().min_by_key(|it| it.length);
            if let Some(shortest) = shortest.filter(|it| it.length < new.length) {
                *shortest = new;
            }
            self.shards_to_walk = SHARDS;
        }
    }

    pub(crate) fn survey(&mut self, keyspace: &Keyspace) {
        self.walk_for_candidates(keyspace);
        if keyspace.now_ms().abs_diff(self.measured_at_ms) >= MEASURE_EVERY_MS {
            self.measured_at_ms = keyspace.now_ms();
            self.measure_candidates(keyspace);
        }
    }

    fn walk_for_candidates(&mut self, keyspace: &Keyspace) {
        let mut examined = 0;
        while self.shards_to_walk > 0 && examined < ITEMS_PER_STEP {
            let (passed, items) = keyspace.table.next_items(self.next_shard);
            self.next_shard = (self.next_shard + passed) % SHARDS;
            self.shards_to_walk = self.shards_to_walk.saturating_sub(passed);
            examined += 1;
            for item in items {
                examined += 1;
                if TYPES.contains(&item.item_type()) && keyspace.shows(item) {
                    let hash = keyspace.table.hash_of(item);
                    self.offer(item.item_type(), Candidate { hash, length: length_of(item) });
                }
            }
        }
    }

    fn measure_candidates(&mut self, keyspace: &Keyspace) {
        self.measured.clear();
        for (item_type, buckets) in TYPES.into_iter().zip(&mut *self.buckets) {
            let mut found = Vec::new();
            let mut is_there = |Candidate { hash, length }: &mut Candidate| {
                let item = keyspace.table.get_by_hash(*hash);
                let item = item.filter(|it| it.item_type() == item_type && keyspace.shows(it));
                *length = item.map_or(0, length_of);
                found.extend(item.map(|item| (*length, item)));
                item.is_some()
            };
            buckets.iter_mut().for_each(|bucket| bucket.retain_mut(&mut is_there));
            found.sort_by_key(|&(length, it)| (std::cmp::Reverse(length), it.db(), it.key()));
            self.measured.extend(found.into_iter().take(REPORTED).map(|(length, item)| {
                let key = Bytes::copy_from_slice(item.key());
                Measured { item_type, db: item.db(), key, length }
            }));
        }
    }
}

/// What `LLEN` or `XLEN` says.
fn length_of(item: &Item) -> usize {
    let entries = Collection::of_item(item.view().value, item.tree());
    if item.item_type() == ItemType::Stream { Stream::of(entries).len() } else { entries.len() }
}
