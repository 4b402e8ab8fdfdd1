//! Follows a Redis server or a Redis Cluster as a replica, until its applications switch to a
//! cluster or to the shards of a deployment.
//!
//! Each primary of the source is a *feed*, and each cluster that receives keys is a *destination*.
//! One server is a feed with all hash slots, and an unsharded cluster is a destination with all of
//! them. Feeds share no keys, so they need no order among each other.
//!
//! | module | purpose |
//! | --- | --- |
//! | `shared`, `feed`, `destination` | the state of the follower and of its two sides |
//! | `obstacles` | finds what would make following fail |
//! | `receive`, `backlog` | reads a feed's replication stream, and queues the translated commands |
//! | `apply`, `routing` | runs the queued commands at the destinations that own their keys |
//! | `topology` | follows failovers in a Redis Cluster, and detects resharding |
//! | `deployment` | detects slot moves between the destinations |
//! | `hold` | suspends and restores expiry at the destinations |
//! | `switch` | compares both sides once no client writes any more |
//!
//! The switch requires that no client is writing to Redis. It compares both sides and then releases
//! the expiry times, which are held back in the cluster while it follows. The Redis servers
//! themselves are never modified or paused.

mod apply;
mod backlog;
mod deployment;
mod destination;
mod feed;
mod hold;
mod obstacles;
mod receive;
mod routing;
mod shared;
mod switch;
mod topology;

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use base::os::sync::locked;
use client_core::api::cluster::Cluster;
use client_core::connection::access::Access;
use futures_util::future::try_join_all;
use model::commands::acl::Renames;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::check::Forecast;
use super::compare::Comparison;
use super::info::Info;
use super::link::Url;
use super::report::CopyError;
use feed::{Feed, keys_in, offset_in};
use obstacles::find_obstacles;
use shared::Shared;

pub use hold::{repair, repair_shards};
pub use shared::Event;

/// The cluster counts as caught up if it receives a Redis write within this time.
const MAX_CAUGHT_UP_LAG: Duration = Duration::from_secs(1);

/// How far the cluster lags behind the Redis server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Lag {
    /// The cluster has not loaded the snapshot yet.
    Snapshot,
    /// The cluster is more than a second behind, by this many bytes of commands.
    Bytes(u64),
    /// The cluster is behind by this time, which is short enough for a switch.
    InStep(Duration),
}

/// Keeps a cluster's databases in sync with those of a Redis server, or of the whole Redis Cluster
/// that the server belongs to.
#[derive(Debug)]
pub struct Follower {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    keys: u64,
    /// The arguments of the Redis server's `rename-command` directives.
    renames: Vec<String>,
    skips_unsupported: bool,
}

impl Follower {
    /// Checks that the Redis server can be followed into this cluster, without changing anything.
    /// Returns the follower and a receiver for its events.
    ///
    /// # Errors
    /// See [`CopyError`].
    pub async fn prepare(
        url: &Url,
        access: Access,
        to: &Cluster,
    ) -> Result<(Self, mpsc::UnboundedReceiver<Event>), CopyError> {
        Follower::prepare_for_shards(url, access, slice::from_ref(to)).await
    }

    /// Like [`Follower::prepare`], but `to` may also be all shards of a deployment.
    #[doc(hidden)]
    pub async fn prepare_for_shards(
        url: &Url,
        access: Access,
        to: &[Cluster],
    ) -> Result<(Self, mpsc::UnboundedReceiver<Event>), CopyError> {
        let (shared, receiver) = Shared::new(url, access, to).await?;
        if let Some(obstacle) = find_obstacles(&shared, 0).await?.into_iter().next() {
            return Err(obstacle);
        }
        let mut keys = 0;
        for feed in &shared.feeds {
            let info = feed.info(b"keyspace").await?;
            keys = shared.databases().map(|db| keys_in(&info, db)).fold(keys, u64::saturating_add);
        }
        let follower = Follower {
            shared: Arc::new(shared),
            tasks: JoinSet::new(),
            keys,
            renames: Vec::new(),
            skips_unsupported: false,
        };
        Ok((follower, receiver))
    }

    /// Adds to `forecast` every problem that would prevent following the Redis server.
    ///
    /// # Errors
    /// Fails if either side cannot be reached.
    pub async fn check(
        url: &Url,
        access: Access,
        to: &Cluster,
        forecast: &mut Forecast,
    ) -> Result<(), CopyError> {
        Follower::check_for_shards(url, access, slice::from_ref(to), slice::from_mut(forecast))
            .await
    }

    /// Like [`Follower::check`], but `to` may also be all shards of a deployment, each of which has
    /// a forecast. The problems are added to the first one.
    #[doc(hidden)]
    pub async fn check_for_shards(
        url: &Url,
        access: Access,
        to: &[Cluster],
        forecasts: &mut [Forecast],
    ) -> Result<(), CopyError> {
        let (shared, _) = Shared::new(url, access, to).await?;
        let mut all_bytes = Some(0_u64);
        let mut replicates_scripts = false;
        for feed in &shared.feeds {
            let mut link = feed.connect().await?;
            let bytes = Info::fetch(&mut link, &[]).await?.number("used_memory_dataset");
            all_bytes = all_bytes.zip(bytes).map(|(sum, bytes)| sum.saturating_add(bytes));
            replicates_scripts |=
                link.parameter("lua-replicate-commands").await?.as_deref() == Some("no");
        }
        // A snapshot contains all databases, even if only one is followed.
        let followed_bytes = forecasts.iter().map(|forecast| forecast.bytes).sum();
        let bytes = all_bytes.filter(|_| url.db.is_some()).unwrap_or(followed_bytes);
        let mut found =
            Vec::from_iter(find_obstacles(&shared, bytes).await?.iter().map(ToString::to_string));
        if replicates_scripts {
            found.push(
                "it replicates scripts instead of their writes: set lua-replicate-commands"
                    .to_owned(),
            );
        }
        for problem in found {
            if !forecasts.iter().any(|forecast| forecast.problems.contains(&problem))
                && let Some(first) = forecasts.first_mut()
            {
                first.problems.push(problem);
            }
        }
        Ok(())
    }

    /// Returns the addresses of the primaries that are being followed.
    pub fn primaries(&self) -> Vec<Url> {
        self.shared.feeds.iter().map(Feed::primary).collect()
    }

    /// Returns the number of keys that the Redis server had when the follower was prepared.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Declares that the Redis server has a `rename-command` directive with these arguments, and
    /// therefore replicates `command` as `name`.
    ///
    /// Call this once for each directive, in order, before [`Follower::start`].
    pub fn rename_command(&mut self, command: &str, name: &str) {
        self.renames.push(format!("{command} {name}").to_ascii_lowercase());
    }

    /// Sets whether to leave out the data that the store cannot hold, such as keys of module types,
    /// instead of failing. Keys that the Redis server derives from such keys are left out too.
    ///
    /// Call this before [`Follower::start`].
    pub fn skip_unsupported(&mut self, skips_unsupported: bool) {
        self.skips_unsupported = skips_unsupported;
    }

    /// Returns one line for each reason why keys or writes are currently left out.
    pub fn skipped(&self) -> Vec<String> {
        self.shared.feeds.iter().flat_map(|feed| locked(&feed.skipped).lines()).collect()
    }

    /// Starts following, unless already started. `progress` is called with the number of newly
    /// loaded items while a snapshot is loading.
    ///
    /// Nothing expires in the cluster until a switch or [`Follower::abandon`].
    pub fn start(&mut self, progress: impl Fn(u64) + Clone + Send + 'static) {
        if !self.tasks.is_empty() {
            return;
        }
        for at in 0..self.shared.feeds.len() {
            let shared = Arc::clone(&self.shared);
            let renames = Renames::parse(self.renames.iter().map(String::as_str));
            self.tasks.spawn(async move {
                let feed = &shared.feeds[at];
                let Err(error) = receive::receive(&shared, feed, renames).await;
                shared.fail(match error {
                    CopyError::Source(error) => feed.named(error).into(),
                    error => error,
                });
            });
        }
        let shared = Arc::clone(&self.shared);
        let skips_unsupported = self.skips_unsupported;
        self.tasks.spawn(async move {
            if let Err(error) = apply::apply(&shared, skips_unsupported, progress).await {
                shared.fail(error);
            }
        });
        let shared = Arc::clone(&self.shared);
        self.tasks.spawn(async move { shared.fail(shared.deployment.watch().await) });
    }

    /// Measures the lag, which takes up to a second. Returns `None` if the Redis server is not
    /// currently responding.
    ///
    /// # Errors
    /// Fails if following has failed.
    pub async fn lag(&mut self) -> Result<Option<Lag>, CopyError> {
        let shared = &*self.shared;
        let lags = try_join_all(shared.feeds.iter().map(|feed| lag_of(shared, feed))).await?;
        Ok(lags.into_iter().fold(Some(Lag::InStep(Duration::ZERO)), combine_lags))
    }

    /// Waits for the last writes and compares both sides, checking either all values or as many as
    /// `time_limit` allows.
    ///
    /// If the sides are equal, following ends and the cluster is ready for the applications. If
    /// clients are still writing to Redis, this returns `None` and following continues.
    ///
    /// # Errors
    /// Fails if following has failed.
    pub async fn switch(
        &mut self,
        time_limit: Option<Duration>,
    ) -> Result<Option<Comparison>, CopyError> {
        let attempt = switch::attempt(&self.shared, self.skips_unsupported, time_limit).await;
        let comparison = match attempt {
            Ok(comparison) => comparison,
            Err(error) => return Err(self.shared.deployment.explain(error).await),
        };
        if comparison.as_ref().is_some_and(|it| it.differences == 0) {
            self.stop().await;
            self.shared.end(true).await?;
        }
        Ok(comparison)
    }

    /// Stops following without switching. The copied items remain and start to expire again.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached, or if slots have moved between its shards.
    pub async fn abandon(mut self) -> Result<(), CopyError> {
        self.stop().await;
        // Take the marks that record the held expiry times again (see `hold.rs`). A repair may have
        // removed them, and this follower may have loaded a snapshot with held times after that.
        self.shared.acquire_holds().await?;
        self.shared.renew_holds_during(self.shared.release(true)).await?;
        self.shared.end(false).await
    }

    /// Stops the tasks after all in-flight transactions have finished, so that none can land after
    /// the applications' writes.
    async fn stop(&mut self) {
        let _writing = self.shared.writing.write().await;
        self.tasks.shutdown().await;
    }
}

/// Measures the lag of one feed. Returns `None` if its primary is not responding, or has changed.
async fn lag_of(shared: &Shared, feed: &Feed) -> Result<Option<Lag>, CopyError> {
    let copying = shared.wait_until(feed, |state| state.applied().is_some());
    let Ok(copied) = timeout(MAX_CAUGHT_UP_LAG, copying).await else {
        return Ok(Some(Lag::Snapshot));
    };
    let primary = copied?.primary;
    let Some(Ok(info)) = shared.info_of(feed, &primary, b"replication").await? else {
        return Ok(None);
    };
    let asked = Instant::now();
    let catching_up = shared.catch_up_to(feed, &primary, &info);
    if let Ok(reached) = timeout(MAX_CAUGHT_UP_LAG, catching_up).await {
        return Ok(reached?.map(|_| Lag::InStep(asked.elapsed())));
    }
    let offset = offset_in(&info)?;
    let applied = feed.state.borrow().applied();
    Ok(Some(applied.map_or(Lag::Snapshot, |it| Lag::Bytes(offset.saturating_sub(it)))))
}

/// Returns the lag of two feeds together.
fn combine_lags(one: Option<Lag>, other: Option<Lag>) -> Option<Lag> {
    match (one, other) {
        (Some(Lag::Snapshot), _) | (_, Some(Lag::Snapshot)) => Some(Lag::Snapshot),
        (None, _) | (_, None) => None,
        (Some(Lag::Bytes(one)), Some(Lag::Bytes(other))) => {
            Some(Lag::Bytes(one.saturating_add(other)))
        }
        (behind @ Some(Lag::Bytes(_)), _) | (_, behind @ Some(Lag::Bytes(_))) => behind,
        (Some(Lag::InStep(one)), Some(Lag::InStep(other))) => Some(Lag::InStep(one.max(other))),
    }
}
