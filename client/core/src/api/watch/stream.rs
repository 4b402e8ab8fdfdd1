//! The `Watch` stream.
//!
//! The stream drives a [`Follower`], the state machine that tracks the watch's position. It does so
//! in steps, each of which sends requests and yields a batch of updates.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_core::{FusedStream, Stream};
use tokio::task::JoinError;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::error::WatchError;
use super::event::EventId;
use super::follower::{Follower, Source};
use super::options::{Start, WatchOptions};
use super::update::Update;
use crate::api::cluster::Cluster;
use crate::error::Error;
use crate::routing::router::Options;

/// The maximum time for which a server may wait for new events before it replies to a poll. A hung
/// server is detected after this time plus [`Options::attempt_timeout`].
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(3);

/// The delay before retrying after [`Update::Stalled`].
const STALL_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The result of a step: the follower and the updates that the step produced.
type StepResult = Result<(Follower, Vec<Update>), WatchError>;

/// A step in progress. It owns the follower, so nothing is lost if the caller stops waiting.
type Step = Pin<Box<dyn Future<Output = StepResult> + Send + Sync>>;

/// A stream of the changes under a prefix, created by [`Cluster::watch`]. The stream ends only
/// after an error.
///
/// The watch requests more events only while it is polled, so a slow reader does not cause events
/// to pile up in memory. A reader that falls behind by more than the cluster's event history gets
/// [`WatchError::TooOld`].
#[must_use = "it does nothing unless it is polled"]
pub struct Watch {
    ready: VecDeque<Update>,
    /// The next step, or `None` after an error.
    step: Option<Step>,
    cluster_id: String,
    began_at: EventId,
}

impl Watch {
    pub(super) async fn begin(
        cluster: &Cluster,
        prefix: &[u8],
        options: WatchOptions,
    ) -> Result<Self, WatchError> {
        let own = cluster.another(Options { connections: 1, ..cluster.options().clone() });
        let source = Source::new(own, options.db, prefix)?;
        let (follower, present) = Follower::begin(source, options.start, LONG_POLL_TIMEOUT).await?;
        let cluster_id = follower.cluster_id();
        if options.cluster_id.is_some_and(|wanted| wanted != cluster_id) {
            return Err(WatchError::OtherCluster);
        }
        let step = Some(next_step(follower, Duration::ZERO));
        Ok(Watch { ready: VecDeque::new(), step, cluster_id, began_at: present.id })
    }

    /// Creates a watch on several prefixes in database 0 that uses the connections of `cluster`.
    ///
    /// The watch starts when it is first polled and begins by delivering a bookmark. An event that
    /// deletes several of the prefixes names only the first.
    pub(crate) fn for_prefixes(cluster: Cluster, keys: &[&str], wait: Duration) -> Self {
        let prefixes = keys.iter().map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
        let step = spawn_on_first_poll(async move {
            let source = Source { cluster, db: 0, prefixes };
            let (follower, present) = Follower::begin(source, Start::Now, wait).await?;
            Ok((follower, vec![Update::Bookmark(present)]))
        });
        let cluster_id = String::new();
        let began_at = EventId::end_of(0);
        Watch { ready: VecDeque::new(), step: Some(step), cluster_id, began_at }
    }

    /// Waits for the next update. Returns `None` once the stream has yielded an error.
    ///
    /// This method is cancel safe. If the future is dropped, the next call returns the update
    /// instead.
    pub async fn next(&mut self) -> Option<Result<Update, WatchError>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns the end of the cluster's latest revision at the time when the watch started. With
    /// [`WatchOptions::now`], the watch delivers the events after this position.
    pub fn began_at(&self) -> EventId {
        self.began_at
    }

    /// Returns the id of the cluster that the event ids belong to. A restored cluster has a
    /// different id.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }
}

/// Wraps a step so that it is spawned as a task when first polled, and then runs to completion.
///
/// A step may take the server discovery lock, which all of the client's requests share. Without its
/// own task, the step would keep that lock whenever the caller stopped polling the watch.
fn spawn_on_first_poll(step: impl Future<Output = StepResult> + Send + Sync + 'static) -> Step {
    Box::pin(async move {
        match AbortOnDropHandle::new(tokio::spawn(step)).await.map_err(JoinError::try_into_panic) {
            Ok(stepped) => stepped,
            Err(Ok(panic)) => resume_unwind(panic),
            Err(Err(_)) => {
                Err(Error::ClientError("the runtime of the watch has ended".into()).into())
            }
        }
    })
}

/// Returns the step that waits for `pause` and then fetches the next updates. A temporary outage is
/// reported as [`Update::Stalled`] instead of ending the stream.
fn next_step(mut follower: Follower, pause: Duration) -> Step {
    spawn_on_first_poll(async move {
        if !pause.is_zero() {
            sleep(pause).await;
        }
        let updates = follower.step().await.or_else(|error| match error.as_outage() {
            Some(outage) => Ok(vec![Update::Stalled(outage.clone())]),
            None => Err(error),
        });
        Ok((follower, updates?))
    })
}

impl Stream for Watch {
    type Item = Result<Update, WatchError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(update) = self.ready.pop_front() {
                return Poll::Ready(Some(Ok(update)));
            }
            let Some(step) = &mut self.step else { return Poll::Ready(None) };
            match ready!(step.as_mut().poll(context)) {
                Ok((follower, updates)) => {
                    let is_stalled = matches!(updates[..], [Update::Stalled(_)]);
                    let pause = if is_stalled { STALL_RETRY_DELAY } else { Duration::ZERO };
                    (self.step, self.ready) = (Some(next_step(follower, pause)), updates.into());
                }
                Err(error) => {
                    self.step = None;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }
}

impl FusedStream for Watch {
    fn is_terminated(&self) -> bool {
        self.step.is_none()
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Watch");
        shown.field("cluster_id", &self.cluster_id).field("began_at", &self.began_at);
        shown.finish_non_exhaustive()
    }
}
