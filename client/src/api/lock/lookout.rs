//! Lets a client that waits for a lock sleep until it has something to do.
//!
//! It watches the lock and its queue, and keeps what it knows of both up to date from the events.
//! While another client holds the lock and this one is in the queue, nothing else is sent. In every
//! other case the client looks at intervals, as it does without a watch.
//!
//! A watch only decides when the client looks, so it cannot cause two holders. It begins before the
//! look that a client sleeps after, so no change is missed. Events from before that look may set
//! the knowledge back, but only until the later ones arrive.

use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until};

use super::queue::Queue;
use crate::api::cluster::Cluster;
use crate::api::watch::{Event, EventKind, Update, Watch};
use crate::connection::Value;

/// How long a server may keep a poll. If it hangs, the waiting clients notice that at most so long
/// after each other. So none of them is passed over: the first one may take a second, too.
const WAIT: Duration = Duration::from_secs(1);

/// The lock and its queue at one moment.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) held: Option<Value>,
    pub(super) queue: Option<Value>,
}

/// See the top of this file.
#[derive(Debug)]
pub(super) struct Lookout {
    cluster: Cluster,
    lock_key: String,
    /// The value of the lock if this client holds it.
    own_value: Vec<u8>,
    state: State,
    /// `None` if the last look has failed.
    pub(super) seen: Option<Seen>,
}

#[derive(Debug)]
enum State {
    /// There is no watch so far.
    Unused,
    /// `is_live` says whether the watch has begun, and its last request was answered.
    Watching { watch: Watch, is_live: bool, _place: OwnedSemaphorePermit },
    /// The cluster has no watches, or this one has ended.
    Without,
}

impl Lookout {
    pub(super) fn new(cluster: Cluster, lock_key: String, own_value: Vec<u8>) -> Self {
        Lookout { cluster, lock_key, own_value, state: State::Unused, seen: None }
    }

    /// Ends the watch, and lets its task return the connection, which has this client's session.
    pub(super) async fn stop(&mut self) {
        self.state = State::Without;
        tokio::task::yield_now().await;
    }

    /// Waits until it is time for the next look.
    pub(super) async fn wait(&mut self, queue: &mut Queue) {
        if let State::Unused = self.state
            && let Some(place) = self.cluster.place_to_wait()
        {
            let watch = Watch::of_keys(self.cluster.clone(), &[&self.lock_key, queue.key()], WAIT);
            self.state = State::Watching { watch, is_live: false, _place: place };
        }
        let mut look_at = Instant::now() + queue.next_look();
        loop {
            let is_settled = self.is_settled(queue);
            let State::Watching { watch, is_live, .. } = &mut self.state else {
                return sleep_until(look_at).await;
            };
            let may_sleep = is_settled && *is_live;
            let update = tokio::select! {
                () = sleep_until(look_at), if !may_sleep => return,
                update = watch.next() => update,
            };
            if may_sleep {
                look_at = Instant::now() + queue.next_look();
            }
            match update {
                Some(Ok(Update::Stalled(_))) => *is_live = false,
                Some(Ok(_)) if !*is_live => {
                    *is_live = true;
                    return;
                }
                Some(Ok(Update::Events(events))) => {
                    if self.calls_for_look(events, queue) {
                        return;
                    }
                }
                Some(Ok(Update::Bookmark(_) | Update::Items(_))) => {}
                Some(Err(_)) | None => self.state = State::Without,
            }
        }
    }

    /// Whether another client holds the lock, and this one is in the queue.
    fn is_settled(&self, queue: &Queue) -> bool {
        self.seen.as_ref().is_some_and(|seen| {
            let is_taken = seen.held.as_ref().is_some_and(|held| held.value != self.own_value);
            is_taken && queue.is_among(seen.queue.as_ref())
        })
    }

    /// Notes the events of a revision. Returns whether it may be this client's turn.
    fn calls_for_look(&mut self, events: Vec<Event>, queue: &mut Queue) -> bool {
        let Some(seen) = &mut self.seen else { return false };
        for event in events {
            let item = match event.kind {
                EventKind::Flush | EventKind::DeletePrefix => return true,
                EventKind::Deadline => continue,
                _ if event.key == self.lock_key.as_bytes() => &mut seen.held,
                _ if event.key == queue.key().as_bytes() => &mut seen.queue,
                _ => continue,
            };
            let value = event.value().map(<[u8]>::to_vec);
            *item = value.map(|value| Value { key: event.key, flags: 0, cas: None, value });
        }
        queue.is_my_turn(seen.held.is_none(), seen.queue.as_ref())
    }
}
