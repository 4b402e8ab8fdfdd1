//! Compares the items of a Redis server with those of a cluster. Both are read with ordinary
//! commands, so the check is independent of snapshot parsing and replication.

use std::time::Duration;

use base::os::time::unix_ms;
use client_core::api::cluster::Cluster;
use tokio::time::Instant;

use super::libraries::Libraries;
use super::reader::Reader;
use super::report::{CopyError, describe_key};
use super::target::{Target, TargetLimits};
use crate::transfer::assemble::{CompleteItem, ItemReceiver, ItemSender, Purpose};
use crate::transfer::pages::{FoundItem, ItemReader};

/// Expiry times that differ by no more than this count as equal. A tolerance is needed because
/// Redis's expiry times are read as remaining durations.
pub(super) const TOLERANCE_MS: u64 = 5000;

const MAX_EXAMPLES: usize = 10;

/// The result of a comparison.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Comparison {
    /// The number of items that were compared.
    pub items: u64,
    /// Whether the time limit was reached before all items were compared.
    pub is_sample: bool,
    /// The number of differences.
    pub differences: u64,
    /// Descriptions of the first few differences.
    pub examples: Vec<String>,
}

impl Comparison {
    /// Adds the result of comparing other keys.
    pub(super) fn merge(&mut self, other: Comparison) {
        self.items += other.items;
        self.is_sample |= other.is_sample;
        self.differences += other.differences;
        self.examples.extend(other.examples);
        self.examples.truncate(MAX_EXAMPLES);
    }

    pub(super) fn add_difference(&mut self, difference: String) {
        self.differences += 1;
        if self.examples.len() < MAX_EXAMPLES {
            self.examples.push(difference);
        }
    }
}

pub(super) struct Comparer<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) limit: TargetLimits,
    /// Maps a Redis expiry time to the value that the cluster stores for it.
    pub(super) map_expiry: fn(u64) -> u64,
    /// Extra tolerance in addition to [`TOLERANCE_MS`].
    pub(super) slack_ms: u64,
    pub(super) time_limit: Option<Duration>,
}

impl<'a> Comparer<'a> {
    /// Returns a comparer for all items of a one-time copy.
    pub(super) fn for_copy(to: &'a Target, slack_ms: u64) -> Self {
        let (cluster, limit) = (&to.cluster, to.limit);
        Comparer { cluster, limit, map_expiry: |at_ms| at_ms, slack_ms, time_limit: None }
    }

    pub(super) async fn run(&self, reader: &mut Reader) -> Result<Comparison, CopyError> {
        let of_libraries = Libraries::of_redis(reader).await?.differences(self.cluster).await?;
        let (mut out, batches) = ItemSender::new(Purpose::Measure);
        let skips_unsupported = reader.skips_unsupported;
        let reading = async move { reader.read(self.limit, &mut out).await };
        let (left, comparison) = tokio::join!(reading, self.compare_batches(batches));
        let mut comparison = comparison?;
        let mut left = left?;
        if skips_unsupported {
            left.take_unsupported();
        }
        left.lines()
            .into_iter()
            .chain(of_libraries)
            .for_each(|line| comparison.add_difference(line));
        Ok(comparison)
    }

    async fn compare_batches(&self, mut batches: ItemReceiver) -> Result<Comparison, CopyError> {
        let began = Instant::now();
        let mut comparison = Comparison::default();
        while let Some(batch) = batches.recv().await {
            // All items in a batch belong to the same database.
            let Some(db) = batch.first().map(|it| it.last.db) else { continue };
            if self.time_limit.is_some_and(|limit| began.elapsed() >= limit) {
                return Ok(Comparison { is_sample: true, ..comparison });
            }
            let items = ItemReader { store: self.cluster, db, purpose: Purpose::Measure };
            let keys = Vec::from_iter(batch.iter().map(|it| it.last.key.clone()));
            for (wanted, seen) in batch.iter().zip(items.read_small(&keys).await?) {
                let key = &wanted.last.key;
                comparison.items += 1;
                if let Some(what) = self.difference(wanted, items.finish(key, seen).await?) {
                    comparison.add_difference(format!("{} {what}", describe_key(db, key)));
                }
            }
        }
        Ok(comparison)
    }

    /// Describes how the cluster's item differs from the Redis item, if it does. Keys and hash
    /// fields that are about to expire may be missing.
    pub(super) fn difference(
        &self,
        wanted: &CompleteItem,
        seen: FoundItem,
    ) -> Option<&'static str> {
        let to_stored = self.map_expiry;
        let tolerance_ms = TOLERANCE_MS + self.slack_ms;
        // Anything that expires before this time may already be gone on one side.
        let soon_ms = unix_ms() + tolerance_ms;
        let found = match seen {
            FoundItem::Item(found, _) => found,
            FoundItem::Unfinished(_) => return Some("keeps changing in the cluster"),
            FoundItem::Missing => {
                let mut ends = wanted.last.expires_ms.into_iter().chain(wanted.digest.end_ms());
                return ends.all(|at_ms| at_ms > soon_ms).then_some("is missing in the cluster");
            }
        };
        let [theirs, ours] = [&wanted.digest, &found.digest];
        if theirs.sum != ours.sum
            || theirs
                .fields_expiring_after(soon_ms)
                .any(|(field, _)| !ours.expiring.contains_key(field))
            || ours
                .fields_expiring_after(to_stored(soon_ms))
                .any(|(field, _)| !theirs.expiring.contains_key(field))
        {
            return Some("has a different value");
        }

        // Find the largest difference between expiry times, of the key or of any hash field.
        let key_gap_ms = wanted
            .last
            .expires_ms
            .map_or(0, to_stored)
            .abs_diff(found.last.expires_ms.unwrap_or(0));
        let gap =
            |(field, at_ms): (_, &u64)| Some(ours.expiring.get(field)?.abs_diff(to_stored(*at_ms)));
        let gap_ms = theirs.expiring.iter().filter_map(gap).fold(key_gap_ms, u64::max);
        (gap_ms > tolerance_ms).then_some("has another TTL")
    }
}
