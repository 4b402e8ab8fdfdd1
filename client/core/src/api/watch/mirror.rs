//! A local copy of the items under a prefix, kept up to date by a background task.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch::{Receiver, Sender};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::error::WatchError;
use super::event::EventId;
use super::follower::Source;
use super::options::WatchOptions;
use super::snapshot::{Snapshot, apply};
use super::stream::Watch;
use super::update::Update;
use crate::api::cluster::Cluster;
use crate::api::transaction::Found;

/// The minimum time between listings, each of which makes a server scan all of its items.
const MIN_LIST_INTERVAL: Duration = Duration::from_secs(1);

/// A local copy of the items under a prefix, created by [`Cluster::mirror`].
///
/// The copy always reflects a single revision, so it never shows part of a transaction. While the
/// cluster is unreachable, the copy does not change and its keys do not expire. If the underlying
/// watch falls too far behind or the cluster is restored, the mirror lists the items again. Its
/// revision goes backward only after a restore.
///
/// Clones share the same copy. The background task stops when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Mirror {
    shared: Arc<Shared>,
    state: Receiver<MirrorState>,
    /// The value of [`MirrorState::changes`] when [`Mirror::changed`] last returned.
    seen: u64,
}

#[derive(Debug)]
struct Shared {
    /// Uses the caller's connection pool, for requests that do not wait for events.
    source: Source,
    state: Sender<MirrorState>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Debug)]
struct MirrorState {
    snapshot: Snapshot,
    cluster_id: String,
    /// The number of times that the items have changed.
    changes: u64,
    error: Option<WatchError>,
}

impl Mirror {
    pub(super) async fn begin(
        cluster: &Cluster,
        db: u8,
        prefix: &[u8],
    ) -> Result<Self, WatchError> {
        let source = Source::new(cluster.clone(), db, prefix)?;
        let (watch, snapshot) = list(&source).await?;
        let cluster_id = watch.cluster_id().to_owned();
        let state = Sender::new(MirrorState { snapshot, cluster_id, changes: 0, error: None });
        let task = AbortOnDropHandle::new(tokio::spawn(keep_updated(
            source.clone(),
            watch,
            state.clone(),
        )));
        let receiver = state.subscribe();
        Ok(Mirror {
            shared: Arc::new(Shared { source, state, _task: task }),
            state: receiver,
            seen: 0,
        })
    }

    /// Returns the item stored under `key`, which must include the prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<Found> {
        self.state.borrow().snapshot.get(key).cloned()
    }

    /// Returns all items, along with their revision and the time at which they were last known to
    /// be current.
    ///
    /// Taking a snapshot copies nothing. However, if the snapshot is still alive at the next
    /// change, the mirror has to copy all items once.
    pub fn snapshot(&self) -> Snapshot {
        self.state.borrow().snapshot.clone()
    }

    /// Returns the error that currently prevents the copy from being updated, if any. The mirror
    /// keeps retrying.
    pub fn error(&self) -> Option<WatchError> {
        self.state.borrow().error.clone()
    }

    /// Waits until the items have changed since the last call, or since the mirror was created.
    /// Several changes may be reported as one.
    ///
    /// This method is cancel safe.
    pub async fn changed(&mut self) -> Snapshot {
        let seen = self.seen;
        let state = self.state.wait_for(|state| state.changes != seen).await;
        let state = state.expect("the mirror keeps the sender alive");
        self.seen = state.changes;
        state.snapshot.clone()
    }

    /// Waits until the copy includes every write that was acknowledged before this call, which
    /// makes reads from the returned snapshot linearizable. If nothing has changed, this takes one
    /// request.
    ///
    /// # Errors
    /// Fails if the cluster cannot be queried or the copy cannot currently be brought up to date.
    pub async fn sync(&self) -> Result<Snapshot, WatchError> {
        let called_at = Instant::now();
        let mut states = self.state.clone();
        let mut may_relist = true;
        loop {
            let (position, cluster_id) = {
                let state = states.borrow_and_update();
                if state.snapshot.current_at >= called_at {
                    return Ok(state.snapshot.clone());
                }
                (state.snapshot.end(), state.cluster_id.clone())
            };
            // If there are no events, the background task's poll returns only after several
            // seconds, so ask the cluster directly.
            if self.has_no_events_after(position, &cluster_id).await? {
                self.shared.state.send_modify(|state| state.note_current(Some(called_at)));
                continue;
            }

            // The copy is out of date, so wait for the background task. Tolerate one error from
            // which the task recovers by listing the items again.
            states.changed().await.expect("the mirror keeps the sender alive");
            let error = states.borrow().error.clone();
            match error {
                Some(error) if may_relist && needs_new_listing(&error) => may_relist = false,
                Some(error) => return Err(error),
                None => {}
            }
        }
    }

    /// Returns whether the cluster is still `cluster_id` and has no event for the prefix after
    /// `place`.
    async fn has_no_events_after(
        &self,
        mut place: EventId,
        cluster_id: &str,
    ) -> Result<bool, WatchError> {
        loop {
            let polled = match self.shared.source.poll(place, 1, Duration::ZERO).await {
                Err(WatchError::TooOld { .. }) => return Ok(false),
                polled => polled?,
            };
            let is_quiet = polled.encoded.is_empty() && polled.cluster == cluster_id.as_bytes();
            if polled.is_current || !is_quiet {
                return Ok(is_quiet);
            }
            place = EventId(polled.through);
        }
    }
}

impl MirrorState {
    /// Advances the time at which the copy was known to be current, if `at` is later.
    fn note_current(&mut self, at: Option<Instant>) {
        self.snapshot.current_at =
            self.snapshot.current_at.max(at.unwrap_or(self.snapshot.current_at));
    }

    /// Applies one update from the watch to the copy.
    fn apply_update(&mut self, update: Update) {
        self.error = None;
        match update {
            Update::Items(snapshot) => {
                self.changes += u64::from(snapshot.items != self.snapshot.items);
                self.snapshot = snapshot;
            }
            Update::Events(events) => {
                let Snapshot { items, revision, .. } = &mut self.snapshot;
                let items = Arc::make_mut(items);
                for event in events {
                    *revision = event.id.revision();
                    apply(event, items);
                }
                self.changes += 1;
            }
            Update::Bookmark(bookmark) => {
                self.snapshot.revision = self.snapshot.revision.max(bookmark.id.0.whole_revision());
                self.note_current(bookmark.current_at);
            }
            Update::Stalled(error) => self.error = Some(error.into()),
        }
    }
}

/// Returns whether the error only ended the current watch, so that a new watch may succeed
/// immediately.
fn needs_new_listing(error: &WatchError) -> bool {
    matches!(error, WatchError::TooOld { .. } | WatchError::OtherCluster)
}

/// Starts a watch and waits for its initial listing.
async fn list(source: &Source) -> Result<(Watch, Snapshot), WatchError> {
    let options = WatchOptions::list().in_database(source.db);
    let mut watch = Watch::begin(&source.cluster, &source.prefixes[0], options).await?;
    match watch.next().await.transpose()? {
        Some(Update::Items(snapshot)) => Ok((watch, snapshot)),
        Some(Update::Stalled(error)) => Err(error.into()),
        _ => Err(WatchError::unexpected_reply()),
    }
}

/// Applies a watch's updates to `state`, and starts a new watch whenever the current one ends.
async fn keep_updated(source: Source, mut watch: Watch, state: Sender<MirrorState>) {
    let mut listed_at = Instant::now();
    loop {
        while let Some(update) = watch.next().await {
            state.send_modify(|state| match update {
                Ok(update) => state.apply_update(update),
                Err(error) => state.error = Some(error),
            });
        }
        sleep(MIN_LIST_INTERVAL.saturating_sub(listed_at.elapsed())).await;
        match list(&source).await {
            Ok((next, snapshot)) => {
                state.send_modify(|state| {
                    state.cluster_id = next.cluster_id().to_owned();
                    state.apply_update(Update::Items(snapshot));
                });
                watch = next;
            }
            Err(error) => state.send_modify(|state| state.error = Some(error)),
        }
        listed_at = Instant::now();
    }
}
