//! Copies the items of a Redis or Valkey server into a cluster, for `store migrate`.
//!
//! | module | purpose |
//! | --- | --- |
//! | `link` | the connection to the source server |
//! | `reader` | lists the source's keys and reads their items |
//! | `pages` | reads a single item |
//! | `replies` | converts the source's replies to elements |
//! | `queue` | uses the same connection type for the job queue of `store up --demo` |
//! | `libraries` | copies function libraries |
//! | `info` | parses what the source reports about itself |
//! | `cluster` | finds the primaries of a Redis Cluster, and selects keys by slot |
//! | `snapshot` | reads an RDB file |
//! | `follow` | follows the source's writes as a replica |
//! | `check`, `compare` | predict what would not work, and find what differs afterward |
//! | `extra_keys`, `journal` | find keys that only the cluster has, such as those of earlier copies |
//! | `target` | the cluster's limits |
//! | `report` | the result of a copy |

mod check;
mod cluster;
mod compare;
mod extra_keys;
mod follow;
mod info;
mod journal;
mod libraries;
mod link;
mod pages;
mod queue;
mod reader;
mod replies;
mod report;
mod snapshot;
mod target;
#[cfg(test)]
mod tests;

use std::time::Instant;

use client_core::api::cluster::Cluster;
use client_core::connection::access::Access;
use model::shards::SlotRange;

use super::assemble::{ItemSender, Purpose};
use check::Survey;
use cluster::SlotFilter;
use compare::Comparer;
use extra_keys::Sweeper;
use info::Info;
use libraries::Libraries;
use reader::Reader;
use target::TargetLimits;

pub use check::Forecast;
#[doc(hidden)]
pub use cluster::{Primary, primaries};
pub use compare::Comparison;
pub use extra_keys::ExtraKeys;
pub use follow::{Event, Follower, Lag, repair};
pub use link::{SourceError, Url};
pub use report::{CopyError, Left, Report};
pub use snapshot::RdbFile;

#[doc(hidden)]
pub use queue::Queue;

/// An open, logged-in connection to a Redis server to copy from.
#[derive(Debug)]
pub struct Source {
    reader: Reader,
    opened: Instant,
    name: String,
    extra_keys: ExtraKeys,
}

impl Source {
    /// Connects, logs in and finds the databases that have keys. Credentials in the URL take
    /// precedence over those in `access`.
    ///
    /// # Errors
    /// Fails if the server cannot be reached, refuses access, or may have outdated data.
    pub async fn open(url: &Url, access: Access) -> Result<Self, SourceError> {
        let link = link::Link::open(url, access).await?;
        let reader = Reader::new(link, url.db).await?;
        let extra_keys = ExtraKeys::default();
        Ok(Source { reader, opened: Instant::now(), name: url.to_string(), extra_keys })
    }

    /// Sets how a copy handles keys that exist only in the cluster.
    ///
    /// Such keys are always ignored if the copy keeps existing items or the source is a node of a
    /// Redis Cluster.
    #[must_use]
    pub fn with_extra_keys(self, extra_keys: ExtraKeys) -> Self {
        Source { extra_keys, ..self }
    }

    /// Restricts a copy or a check to the keys in `slots`, for a destination that is a shard.
    #[doc(hidden)]
    #[must_use]
    pub fn with_slots(mut self, slots: Option<&[SlotRange]>) -> Self {
        self.reader.filter = SlotFilter(slots.map(Into::into));
        self
    }

    /// Returns the number of keys of all types, if the server reports it.
    pub fn keys(&self) -> Option<u64> {
        self.reader.keys
    }

    /// Returns whether the server is a node of a Redis Cluster, and therefore has only some of the
    /// keys.
    pub fn is_cluster_node(&self) -> bool {
        self.reader.info.is_cluster_node()
    }

    /// Copies each item into the cluster's database with the same number. If `keep` is set,
    /// existing items are not replaced. `progress` is called with the number of newly completed
    /// items.
    ///
    /// # Errors
    /// See [`CopyError`].
    pub async fn copy(
        mut self,
        to: &Cluster,
        keep: bool,
        progress: impl Fn(u64) + Clone + Send + 'static,
    ) -> Result<Report, CopyError> {
        let limit = TargetLimits::of(to).await?;
        let policy =
            if keep || self.is_cluster_node() { ExtraKeys::Ignore } else { self.extra_keys };
        let mut sweeper = Sweeper::begin(to, &self.name, self.reader.only_db, policy).await?;
        let (out, wholes) = ItemSender::new(Purpose::Copy);
        let copying = async {
            let libraries = Libraries::of_redis(&mut self.reader).await?;
            let reading = async { Ok(self.reader.read(limit, out).await?) };
            let mut report = Report::of_copy(
                reading,
                wholes,
                to,
                keep,
                |it| sweeper.record_copied(it),
                progress,
            )
            .await?;
            libraries.store(to, keep, &mut report).await?;
            if report.is_whole() {
                report.flaw = self.verify_copy(to, limit, keep).await?;
            }
            Ok(report)
        };
        let copied = copying.await;
        sweeper.end(to, copied).await
    }

    /// Reads all items and the server's command statistics, and reports what would not work in the
    /// cluster. Nothing is changed.
    ///
    /// # Errors
    /// See [`CopyError`].
    pub async fn check(
        mut self,
        to: &Cluster,
        progress: impl Fn(u64),
    ) -> Result<Forecast, CopyError> {
        let usage = Info::fetch(&mut self.reader.link, &[b"all"]).await?;
        let (out, batches) = ItemSender::new(Purpose::Measure);
        let read = self.reader.read(TargetLimits::of(to).await?, out);
        let (left, survey) = tokio::join!(read, Survey::of(batches, progress));
        let mut left = left?;
        Libraries::of_redis(&mut self.reader).await?.check(to, &mut left).await?;
        let mut forecast = survey.forecast(left, to).await?;
        forecast.add_usage(&usage);
        check::compare_settings(&mut self.reader.link, &usage, to, &mut forecast).await?;
        Ok(forecast)
    }

    /// Checks a copy in which all listed keys were copied. Returns a message if the copy is
    /// nevertheless outdated, because clients wrote during it, or incomplete, because the user
    /// cannot list all keys.
    ///
    /// If `keep` is set, the cluster's items take precedence and are therefore not compared.
    async fn verify_copy(
        self,
        cluster: &Cluster,
        limit: TargetLimits,
        keep: bool,
    ) -> Result<Option<String>, CopyError> {
        let before = self.reader.info.clone();
        let persistent_counted = self.reader.min_persistent_keys();
        let lifetimes = self.reader.lifetimes.clone();
        // `SCAN` also listed the keys of other shards, but their TTLs were not read. Count them as
        // keys without a TTL, so that the check below does not mistake them for hidden keys.
        let persistent_read = lifetimes.persistent + self.reader.filtered_out;

        // If Redis may have been written to since the copy began, compare both sides. That finds
        // new and changed keys. Deleted keys show up only as a lower number of items.
        let mut reader = self.reader.refreshed().await?;
        let is_unchanged = reader.info.is_unchanged_since(&before);
        if !keep && !is_unchanged {
            let slack_ms = before.skew_ms();
            let comparer =
                Comparer { cluster, limit, map_expiry: |at_ms| at_ms, slack_ms, time_limit: None };
            let Comparison { items, examples, .. } = comparer.run(&mut reader).await?;
            let min_items = lifetimes.outliving(self.opened.elapsed().as_millis());
            let deleted = (items < min_items).then(|| "keys were deleted".to_owned());
            if let Some(what) = examples.into_iter().next().or(deleted) {
                return Ok(Some(format!(
                    "clients have written during the copy, so the copy is not current: \
                         {what}. Stop them, or use --follow if the destination has no shards"
                )));
            }
        }

        // If Redis's count of keys without a TTL is stable but fewer were read, `SCAN` hid some.
        let is_steady = is_unchanged || !keep && persistent_counted == reader.min_persistent_keys();
        Ok((is_steady && persistent_read < persistent_counted).then(|| {
            format!(
                "the Redis lists only {persistent_read} of {persistent_counted} keys without a \
                 TTL: log in as a user who can see all keys"
            )
        }))
    }
}
