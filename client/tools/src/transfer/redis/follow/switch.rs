//! The switch: waits for the last writes, compares both sides, and releases the expiry times.
//!
//! The comparison is valid only if no client writes to any primary while it runs. It is therefore
//! enclosed by two *sync points* of each feed, between which there must be no write.

use std::collections::BTreeMap;
use std::time::Duration;

use base::os::sync::locked;
use futures_util::future::{select_all, try_join_all};
use model::commands::held_ms;
use model::commands::replication::Skipped;
use tokio::time::sleep;

use super::destination::Destination;
use super::feed::{Feed, FeedState, keys_in, offset_in};
use super::shared::Shared;
use super::topology::confirm_primaries;
use crate::transfer::redis::compare::{Comparer, Comparison};
use crate::transfer::redis::info::Info;
use crate::transfer::redis::link::{Reply, SourceError};
use crate::transfer::redis::reader::Reader;
use crate::transfer::redis::report::CopyError;

/// The minimum time without writes before a switch.
const QUIET_PERIOD: Duration = Duration::from_millis(250);

/// The number of `EXISTS` commands in one pipeline.
const KEYS_PER_COUNT: usize = 500;

/// A point at which the destinations had applied all writes of one feed.
struct SyncPoint<'a> {
    feed: &'a Feed,
    info: Info,
    offset: u64,
    state: FeedState,
    skipped: Skipped,
    /// The total number of calls of deletion commands such as `DEL`, according to `INFO`. In the
    /// replication stream, these look like the deletions of expired keys. Only this count reveals
    /// that a client has deleted something.
    deletions: u64,
}

impl<'a> SyncPoint<'a> {
    /// Waits until the destinations have applied all writes that the feed's primary has now.
    async fn reach(shared: &Shared, feed: &'a Feed) -> Result<Self, CopyError> {
        let (info, state) = loop {
            let primary = shared.wait_until(feed, |state| state.applied().is_some()).await?.primary;
            match shared.info_of(feed, &primary, b"all").await? {
                Some(Ok(info)) => {
                    if let Some(state) = shared.catch_up_to(feed, &primary, &info).await? {
                        break (info, state);
                    }
                }
                // Retrying cannot loop forever, because a lasting outage also fails the replication
                // link.
                None | Some(Err(SourceError::Connection(_))) => {}
                Some(Err(error)) => return Err(feed.named(error).into()),
            }
            sleep(QUIET_PERIOD).await;
        };
        // These counts cover all databases, so they are ignored when following only one.
        let names = "del unlink hdel getdel hgetdel delex delifeq".split(' ');
        let calls = names.map(|name| info.count(&format!("cmdstat_{name}"), "calls"));
        let deletions = calls.filter(|_| shared.only_db.is_none()).fold(0, u64::wrapping_add);
        let skipped = locked(&feed.skipped).clone();
        Ok(SyncPoint { feed, offset: offset_in(&info)?, info, state, skipped, deletions })
    }

    /// Returns whether the feed's `later` state shows a write after this point. A failover counts as
    /// one, because the counts of deletions on two nodes are not comparable.
    fn is_outdated_by(&self, later: &FeedState) -> bool {
        later.last_write > self.offset || later.primary != self.state.primary
    }
}

async fn sync_points(shared: &Shared) -> Result<Vec<SyncPoint<'_>>, CopyError> {
    try_join_all(shared.feeds.iter().map(|feed| SyncPoint::reach(shared, feed))).await
}

fn has_writes_between(earlier: &[SyncPoint<'_>], later: &[SyncPoint<'_>]) -> bool {
    let mut pairs = earlier.iter().zip(later);
    pairs.any(|(one, other)| one.is_outdated_by(&other.state) || one.deletions != other.deletions)
}

/// Compares both sides, and releases the expiry times if they are equal. Returns `None` if clients
/// are still writing.
pub(super) async fn attempt(
    shared: &Shared,
    skips_unsupported: bool,
    time_limit: Option<Duration>,
) -> Result<Option<Comparison>, CopyError> {
    // Catch up first. The comparison is valid only if no client writes after this point.
    let first = sync_points(shared).await?;
    let mut sizes = BTreeMap::<u8, u64>::new();
    for to in &shared.destinations {
        for (db, items) in to.run_in_each_database("dbsize").await? {
            *sizes.entry(db).or_default() += items;
        }
    }

    // Compare the items, but give up as soon as a client's write arrives.
    let compared = async {
        // Hold back the deletions of keys that expire in the meantime, so that the destinations'
        // items do not change during the comparison.
        let _writing = shared.writing.write().await;
        let mut parts = Vec::new();
        for from in &first {
            for to in &shared.destinations {
                parts.push(compare(shared, from, to, skips_unsupported, time_limit));
            }
        }
        tokio::join!(try_join_all(parts), sleep(QUIET_PERIOD)).0
    };
    let written = Vec::from_iter(first.iter().map(|point| {
        Box::pin(shared.wait_until(point.feed, move |state| point.is_outdated_by(state)))
    }));
    let parts = tokio::select! {
        compared = compared => compared?,
        (written, ..) = select_all(written) => return written.map(|_| None),
    };
    confirm_primaries(&shared.feeds).await?;
    let second = sync_points(shared).await?;
    if has_writes_between(&first, &second) {
        return Ok(None);
    }
    shared.deployment.check_unchanged().await?;
    let has_expiring_fields = parts.iter().any(|(_, has_expiring_fields)| *has_expiring_fields);
    let mut comparison = Comparison::default();
    for (part, _) in parts {
        comparison.merge(part);
    }

    // The comparison visits only Redis's keys, so compare the key counts to find extra ones.
    for (db, items) in sizes {
        if let Some(keys) = differing_count(&first, &second, db, items).await? {
            comparison.add_difference(format!("database {db} has {items} keys instead of {keys}"));
        }
    }

    // Both sides are equal. Let items expire again, and check once more for writes.
    if comparison.differences == 0 {
        shared.release(has_expiring_fields).await?;
        if has_writes_between(&first, &sync_points(shared).await?) {
            let why = "a client has written to the Redis after the comparison";
            return Err(CopyError::Unfit(why.to_owned()));
        }
    }
    Ok(Some(comparison))
}

/// Compares the keys of one feed that belong to one destination. Also returns whether any of the
/// feed's hash fields may expire.
async fn compare(
    shared: &Shared,
    from: &SyncPoint<'_>,
    to: &Destination,
    skips_unsupported: bool,
    time_limit: Option<Duration>,
) -> Result<(Comparison, bool), CopyError> {
    let filter = from.feed.slots.intersection(&to.slots);
    if filter.selects_none() {
        return Ok((Comparison::default(), false));
    }
    let mut reader = Reader::new(from.feed.connect().await?, shared.only_db).await?;
    reader.filter = filter;
    reader.skips_unsupported = skips_unsupported;
    reader.ignored = from.skipped.clone();
    // Redis 6 replicates relative expiry times, which count from when they arrive.
    let is_relative = !from.info.is_at_least("redis", [7, 0]);
    let late_ms = if is_relative { from.state.longest_gap_ms } else { 0 };
    let comparer = Comparer {
        cluster: &to.cluster,
        limit: shared.limit,
        map_expiry: held_ms,
        slack_ms: from.info.skew_ms() + late_ms,
        time_limit,
    };
    Ok((comparer.run(&mut reader).await?, reader.has_expiring_fields()))
}

/// Checks the number of `items` that the destinations had in `db` between two sync points. If it is
/// wrong, returns the number that they should have.
async fn differing_count(
    first: &[SyncPoint<'_>],
    second: &[SyncPoint<'_>],
    db: u8,
    items: u64,
) -> Result<Option<u64>, SourceError> {
    let [mut min, mut max, mut expected] = [0_u64; 3];
    for (first, second) in first.iter().zip(second) {
        // Keys may have expired between the two points, so accept any count in that range. The same
        // goes for skipped keys, so count those that are left for the upper bound, and all of them
        // for the lower.
        let skipped = Vec::from_iter(first.skipped.keys_in(db));
        let existing = count_existing(first.feed, db, &skipped).await?;
        let keys = keys_in(&second.info, db);
        min = min.saturating_add(keys.saturating_sub(skipped.len() as u64));
        max = max.saturating_add(keys_in(&first.info, db).saturating_sub(existing));
        expected = expected.saturating_add(keys.saturating_sub(existing));
    }
    Ok((!(min..=max).contains(&items)).then_some(expected))
}

/// Returns how many of `keys` the feed's primary has in `db`.
async fn count_existing(feed: &Feed, db: u8, keys: &[&[u8]]) -> Result<u64, SourceError> {
    if keys.is_empty() {
        return Ok(0);
    }
    let mut link = feed.connect().await?;
    if let refusal @ Reply::Error(_) = link.request_line(&format!("SELECT {db}")).await? {
        return Err(refusal.unexpected("SELECT"));
    }
    let mut existing = 0;
    // Send one command for each key, because a Redis Cluster refuses keys of several slots in one.
    for page in keys.chunks(KEYS_PER_COUNT) {
        page.iter().for_each(|key| link.push(&[b"EXISTS", key]));
        link.send().await?;
        for _ in page {
            match link.receive(0).await? {
                Reply::Integer(count) => existing += count.unsigned_abs(),
                other => return Err(other.unexpected("EXISTS")),
            }
        }
    }
    Ok(existing)
}
