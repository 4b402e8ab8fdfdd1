//! The state shared between a [`Follower`](super::Follower) and its tasks, and the steps that cover
//! all of its feeds or destinations.

use std::ops::RangeInclusive;

use base::os::sync::locked;
use client_core::api::cluster::Cluster;
use client_core::connection::access::Access;
use futures_util::future::{join_all, try_join_all};
use model::item::FIRST_HIGH_DB;
use tokio::sync::{RwLock, mpsc, watch};

use super::deployment::Deployment;
use super::destination::Destination;
use super::feed::{Feed, FeedState, check_primary, offset_in};
use super::hold::{release, renew_during};
use crate::transfer::redis::cluster::{Primary, Topology};
use crate::transfer::redis::info::Info;
use crate::transfer::redis::link::{Link, SourceError, Url};
use crate::transfer::redis::report::{CopyError, Report};
use crate::transfer::redis::target::{TargetLimits, databases};

/// An event that a follower reports while it runs.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Event {
    /// A snapshot has been loaded. The first snapshots of a Redis Cluster's primaries share one
    /// report. If a snapshot was not copied completely, following fails.
    Copied(Report),
    /// The link to Redis has broken. The follower keeps trying to reconnect.
    LinkLost(SourceError),
    /// Replication has resumed from where the link broke.
    Resumed,
    /// Redis no longer has the missed writes, so everything is being copied again. In a Redis
    /// Cluster, this concerns the keys of one primary.
    Restarted,
    /// A node of a Redis Cluster has taken over the slots of a primary, and is followed from now on.
    FailedOver(Url),
}

#[derive(Debug)]
pub(super) struct Shared {
    /// At least one feed. Each slot belongs to exactly one.
    pub(super) feeds: Vec<Feed>,
    /// The addresses of the source's nodes at the start, including the replicas in a Redis Cluster.
    names: Vec<String>,
    pub(super) only_db: Option<u8>,
    pub(super) deployment: Deployment,
    /// At least one destination. Each slot belongs to exactly one.
    pub(super) destinations: Vec<Destination>,
    /// The lowest limits of all destinations.
    pub(super) limit: TargetLimits,
    /// Locked for reading while transactions that apply Redis's commands are in flight, and for
    /// writing to keep the destinations unchanged.
    pub(super) writing: RwLock<()>,
    /// The reports that have not been emitted yet, and the number of feeds that are still loading
    /// their first snapshot.
    pending_report: std::sync::Mutex<(Option<Report>, usize)>,
    failure: watch::Sender<Option<CopyError>>,
    events: mpsc::UnboundedSender<Event>,
}

impl Shared {
    pub(super) async fn new(
        url: &Url,
        access: Access,
        to: &[Cluster],
    ) -> Result<(Shared, mpsc::UnboundedReceiver<Event>), CopyError> {
        let mut link = Link::open(url, access.clone()).await?;
        // If Redis refuses `INFO`, that is reported together with the other obstacles.
        let is_cluster = Info::fetch(&mut link, &[]).await.is_ok_and(|it| it.is_cluster_node());
        let Topology { primaries, names } = match is_cluster {
            true => Topology::of(url, &access).await.map_err(|error| {
                CopyError::Unfit(format!("cannot follow the whole Redis Cluster of {url}: {error}"))
            })?,
            false => Topology {
                primaries: vec![Primary::standalone(url.clone())],
                names: vec![url.to_string()],
            },
        };
        let feeds = primaries.into_iter().map(|it| Feed::new(it, access.clone(), is_cluster));
        let feeds = Vec::from_iter(feeds);

        let deployment = Deployment::read(to).await?;
        let mut limit = TargetLimits { string_bytes: usize::MAX, last_db: u8::MAX };
        for own in try_join_all(to.iter().map(TargetLimits::of)).await? {
            limit.string_bytes = limit.string_bytes.min(own.string_bytes);
            limit.last_db = limit.last_db.min(own.last_db);
        }
        // Every transaction renews the hold on the expiry times (see `hold.rs`) and lists all
        // followed databases to do so. Keep that list short by leaving out the databases that Redis
        // does not have.
        let setting = if is_cluster { link.parameter("cluster-databases").await? } else { None };
        let setting = setting.or(link.parameter("databases").await?);
        if let Some(Ok(count)) = setting.map(|it| it.parse::<u8>()) {
            limit.last_db = limit.last_db.min(count.max(FIRST_HIGH_DB) - 1);
        }
        let destinations = deployment.members().map(|(cluster, shard)| {
            Destination::new(cluster, shard, databases(url.db, limit.last_db))
        });
        let (events, receiver) = mpsc::unbounded_channel();
        let shared = Shared {
            pending_report: (None, feeds.len()).into(),
            feeds,
            names,
            only_db: url.db,
            destinations: destinations.collect(),
            deployment,
            limit,
            writing: RwLock::default(),
            failure: watch::Sender::default(),
            events,
        };
        Ok((shared, receiver))
    }

    /// Returns the databases being followed.
    pub(super) fn databases(&self) -> RangeInclusive<u8> {
        databases(self.only_db, self.limit.last_db)
    }

    /// Records the start of the migration at all destinations, before any item is written.
    pub(super) async fn begin(&self) -> Result<(), CopyError> {
        let _writing = self.writing.read().await;
        self.acquire_holds().await?;
        for to in &self.destinations {
            to.begin_journal(&self.names, self.only_db).await?;
        }
        Ok(())
    }

    /// Takes the holds in the order of the shards, so that one of two competing followers gets all.
    pub(super) async fn acquire_holds(&self) -> Result<(), CopyError> {
        for to in &self.destinations {
            to.hold.acquire().await?;
        }
        Ok(())
    }

    /// Runs `work` while renewing the holds of all destinations, and fails if one is lost.
    pub(super) async fn renew_holds_during<T>(
        &self,
        work: impl Future<Output = Result<T, CopyError>>,
    ) -> Result<T, CopyError> {
        let holds = Vec::from_iter(self.destinations.iter().map(|to| &to.hold));
        renew_during(&holds, work).await
    }

    /// Releases the held expiry times at all destinations. See [`release`] for `includes_fields`.
    /// Fails if slots have moved, because the keys of a moving slot may be missed on both shards.
    pub(super) async fn release(&self, includes_fields: bool) -> Result<(), CopyError> {
        let all = self.destinations.iter();
        let all = all.map(|to| release(&to.cluster, self.databases(), includes_fields));
        join_all(all).await.into_iter().collect::<Result<(), _>>()?;
        self.deployment.check_unchanged().await
    }

    /// Records the end of the migration at all destinations, after the expiry times have been
    /// released.
    pub(super) async fn end(&self, is_switched: bool) -> Result<(), CopyError> {
        let all = self.destinations.iter().map(|to| to.end(is_switched));
        join_all(all).await.into_iter().collect()
    }

    pub(super) fn emit(&self, event: Event) {
        // The receiver may have been dropped, which is fine.
        let _ = self.events.send(event);
    }

    /// Emits the report of a snapshot, merged with those of the other feeds if the snapshot
    /// `is_first` of its feed. An incomplete copy is reported at once.
    pub(super) fn report_snapshot(&self, mut report: Report, is_first: bool) {
        let (pending, loading) = &mut *locked(&self.pending_report);
        if is_first {
            *loading -= 1;
            if let Some(earlier) = pending.take() {
                report.merge(earlier);
            }
        }
        match is_first && *loading > 0 && report.is_whole() {
            true => *pending = Some(report),
            false => self.emit(Event::Copied(report)),
        }
    }

    /// Marks following as failed. Only the first error is kept.
    pub(super) fn fail(&self, error: CopyError) {
        self.failure.send_modify(|failure| _ = failure.get_or_insert(error));
    }

    /// Waits until `is_reached` is true of the state of `feed`, and returns that state. Fails if
    /// following has failed, also because of another feed.
    pub(super) async fn wait_until(
        &self,
        feed: &Feed,
        is_reached: impl Fn(&FeedState) -> bool,
    ) -> Result<FeedState, CopyError> {
        let mut failures = self.failure.subscribe();
        let mut states = feed.state.subscribe();
        loop {
            failures.borrow_and_update().clone().map_or(Ok(()), Err)?;
            let state = states.borrow_and_update().clone();
            if is_reached(&state) {
                return Ok(state);
            }
            // Both channels stay open, because `self` and `feed` own their senders.
            tokio::select! {
                _ = failures.changed() => {}
                _ = states.changed() => {}
            }
        }
    }

    /// Requests a section of `INFO` from `primary`. Returns `None` if the feed changes to another
    /// primary first, which happens if this one has frozen.
    pub(super) async fn info_of(
        &self,
        feed: &Feed,
        primary: &Url,
        section: &[u8],
    ) -> Result<Option<Result<Info, SourceError>>, CopyError> {
        tokio::select! {
            biased;
            changed = self.wait_until(feed, |state| state.primary != *primary) => changed.map(|_| None),
            info = feed.info(section) => Ok(Some(info)),
        }
    }

    /// Waits until the destinations have applied everything that `primary` had when it reported
    /// `info`. Returns `None` if another node of the Redis Cluster has taken over in the meantime.
    pub(super) async fn catch_up_to(
        &self,
        feed: &Feed,
        primary: &Url,
        info: &Info,
    ) -> Result<Option<FeedState>, CopyError> {
        if feed.is_in_cluster && info.is_replica() {
            return Ok(None);
        }
        check_primary(info)?;
        let offset = offset_in(info)?;
        let history = info.field("master_replid");
        let is_reached = |state: &FeedState| {
            state.primary != *primary
                || state.applied() >= Some(offset) && state.replication_id.as_deref() == history
        };
        Ok(Some(self.wait_until(feed, is_reached).await?).filter(|it| it.primary == *primary))
    }
}
