//! The queue of clients that are waiting for a lock.
//!
//! The queue of the lock `nightly` is the item `nightly.queue`, which has one line per client. A
//! client appends its line and tries to take the lock once the lock is free and its line is first.
//! Clients therefore get the lock in the order in which the store executed their `append`s.
//!
//! The queue only provides ordering; mutual exclusion depends on `add` alone. If the first client
//! does not take a free lock within a second, it may be dead. The next client then takes the lock
//! and removes the clients ahead of it from the queue. A removed client that was merely slow
//! rejoins at the end.

use std::time::Duration;

use model::operation::StoreVerb;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until};

use crate::api::cluster::{Cluster, Outcome};
use crate::api::watch::{Event, EventKind, Update, Watch};
use crate::connection::Value;
use crate::error::Error;

/// The interval at which the first client in the queue checks the lock.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The time added to the check interval for each position further back in the queue, up to a limit.
const CHECK_DELAY_PER_POSITION: Duration = Duration::from_millis(10);
const MAX_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The time that the first client has to take a free lock before others may skip it.
const FIRST_WAITER_GRACE: Duration = Duration::from_secs(1);

/// The additional time, per position in the queue, that a client waits before skipping those ahead
/// of it. It spans several checks so that the clients keep their order.
const GRACE_PER_POSITION: Duration = Duration::from_millis(200);

/// The time after which an unused queue expires. Clients that are still waiting then rejoin.
const TTL_S: i64 = 7 * 24 * 3600;

/// A client's place in a queue.
#[derive(Debug)]
pub(super) struct Queue {
    cluster: Cluster,
    key: String,
    /// The line that represents this client in the queue's item.
    line: String,
    /// Whether this client has tried to join the queue and has not left it since.
    has_joined: bool,
    /// The number of clients ahead of this one at the last check.
    position: usize,
    /// The time since which this client has seen the lock free.
    free_since: Option<Instant>,
}

impl Queue {
    pub(super) fn new(cluster: Cluster, name: &str, id: u64) -> Self {
        let key = format!("{name}.queue");
        let line = format!("{id:016x}\n");
        Queue { cluster, key, line, has_joined: false, position: 0, free_since: None }
    }

    pub(super) fn key(&self) -> &str {
        &self.key
    }

    /// Returns whether this client should try to take the lock now. Both arguments must come from
    /// the same check.
    pub(super) fn is_my_turn(&mut self, is_free: bool, queue: Option<&Value>) -> bool {
        let lines = queue.map_or_default(lines);
        let place = lines.iter().position(|line| *line == self.line);
        self.position = place.unwrap_or(0);
        if !is_free {
            self.free_since = None;
            return false;
        }
        let free_for = self.free_since.get_or_insert_with(Instant::now).elapsed();
        match place {
            // A client that is not queued may proceed only if nobody else is waiting.
            None => lines.is_empty(),
            Some(0) => true,
            Some(place) => free_for >= FIRST_WAITER_GRACE + GRACE_PER_POSITION * place as u32,
        }
    }

    /// Returns the time until the next check. Clients at the front check often so that they take a
    /// free lock quickly. The others check less often to keep the load low when many are waiting.
    pub(super) fn check_interval(&self) -> Duration {
        (CHECK_INTERVAL + CHECK_DELAY_PER_POSITION * self.position as u32).min(MAX_CHECK_INTERVAL)
    }

    /// Returns whether `queue` contains this client.
    pub(super) fn is_listed_in(&self, queue: Option<&Value>) -> bool {
        queue.is_some_and(|queue| lines(queue).contains(&self.line))
    }

    /// Joins the queue, unless `seen` shows that this client is already in it.
    pub(super) async fn join(&mut self, seen: Option<&Value>) -> Result<(), Error> {
        if self.is_listed_in(seen) {
            return Ok(());
        }
        self.has_joined = true;
        let key = self.key.as_bytes();
        let line = self.line.as_bytes();

        // `append` fails if the queue's item does not exist yet, in which case `add` creates it.
        for verb in [StoreVerb::APPEND, StoreVerb::Add] {
            if self.cluster.store(verb, key, 0, TTL_S, line).await? == Outcome::Stored {
                break;
            }
            // If neither command stores the line, the client tries again at its next check.
        }
        Ok(())
    }

    /// Leaves the queue. If `remove_ahead` is set because this client has taken the lock,
    /// the clients ahead of it are removed as well.
    pub(super) async fn leave(&mut self, remove_ahead: bool) -> Result<(), Error> {
        if !self.has_joined {
            return Ok(());
        }
        loop {
            let found = self.cluster.gets(&[&self.key]).await?;
            let Some((queue, token)) = found.first().and_then(|found| Some((found, found.cas?)))
            else {
                break;
            };
            let mut remaining = lines(queue);
            let place = remaining.iter().position(|line| *line == self.line);
            remaining.drain(..place.filter(|_| remove_ahead).unwrap_or(0));
            remaining.retain(|line| *line != self.line);

            // An expiry of -1 deletes the empty queue. If another client has changed the queue in
            // the meantime, the `cas` returns `Exists` and the loop starts over.
            let exptime = if remaining.is_empty() { -1 } else { TTL_S };
            let verb = StoreVerb::Cas(token);
            let key = self.key.as_bytes();
            let text = remaining.concat();
            if self.cluster.store(verb, key, 0, exptime, text.as_bytes()).await? != Outcome::Exists
            {
                break;
            }
        }
        self.has_joined = false;
        Ok(())
    }
}

fn lines(queue: &Value) -> Vec<String> {
    let text = String::from_utf8_lossy(&queue.value);
    text.split_inclusive('\n').map(str::to_owned).collect()
}

/// The maximum time for which a server may delay its reply to a poll for watch events.
///
/// If the server hangs, the polls of all waiting clients time out within this time of each other. A
/// client further back may therefore notice a free lock up to a second before the first client
/// does. It still does not skip the first client, because it must wait for `FIRST_WAITER_GRACE`,
/// which is also a second.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of the lock and its queue at one point in time.
#[derive(Debug)]
pub(super) struct QueueSnapshot {
    /// The lock's item, or `None` if the lock is free.
    pub(super) held: Option<Value>,
    pub(super) queue: Option<Value>,
}

/// Lets a client that is waiting for a lock sleep until it has something to do.
///
/// The watcher follows the lock and its queue, and applies the events to its copy of both. While
/// another client holds the lock and this client is queued, it sends no other requests. In every
/// other case, the client checks at intervals, as it does without a watch.
///
/// The watch only decides when the client checks, so it cannot lead to two holders. The client
/// starts the watch, then checks the lock, and only then goes to sleep, so it misses no change. The
/// watch may deliver events that are older than that check. They make the copy stale, but only
/// until the later events arrive.
#[derive(Debug)]
pub(super) struct LockWatcher {
    cluster: Cluster,
    lock_key: String,
    /// The value that the lock's item has when this client holds the lock.
    own_value: Vec<u8>,
    state: WatcherState,
    /// The latest known state, or `None` if the last check failed.
    pub(super) seen: Option<QueueSnapshot>,
}

#[derive(Debug)]
enum WatcherState {
    /// No watch has been started yet.
    Unused,
    /// A watch is running. `is_live` is true if it has been established and its last request got a
    /// reply.
    Watching { watch: Watch, is_live: bool, _place: OwnedSemaphorePermit },
    /// The cluster does not support watches, database 0 is spread, or the watch has ended.
    Without,
}

impl LockWatcher {
    pub(super) fn new(cluster: Cluster, lock_key: String, own_value: Vec<u8>) -> Self {
        LockWatcher { cluster, lock_key, own_value, state: WatcherState::Unused, seen: None }
    }

    /// Stops the watch, and yields so that the watch's task can return its connection to the pool.
    /// That connection has this client's write session, so the next write can reuse the session.
    pub(super) async fn stop(&mut self) {
        self.state = WatcherState::Without;
        tokio::task::yield_now().await;
    }

    /// Waits until the next check is due.
    pub(super) async fn wait(&mut self, queue: &mut Queue) {
        // Start the watch on first use, provided that the pool can spare a connection for it.
        if let WatcherState::Unused = self.state
            && let Some(place) = self.cluster.try_reserve_long_poll()
        {
            let watch = Watch::for_prefixes(
                self.cluster.clone(),
                &[&self.lock_key, queue.key()],
                LONG_POLL_TIMEOUT,
            );
            self.state = WatcherState::Watching { watch, is_live: false, _place: place };
        }
        let mut check_at = Instant::now() + queue.check_interval();
        loop {
            let is_settled = self.is_queued_behind_holder(queue);
            let WatcherState::Watching { watch, is_live, .. } = &mut self.state else {
                return sleep_until(check_at).await;
            };

            // Skip the periodic check if only an event can change anything and the watch works.
            let may_sleep = is_settled && *is_live;
            let update = tokio::select! {
                () = sleep_until(check_at), if !may_sleep => return,
                update = watch.next() => update,
            };
            if may_sleep {
                check_at = Instant::now() + queue.check_interval();
            }
            match update {
                Some(Ok(Update::Stalled(_))) => *is_live = false,

                // The watch has just started or recovered. Check the lock now, so that no change
                // from before this point is missed.
                Some(Ok(_)) if !*is_live => {
                    *is_live = true;
                    return;
                }
                Some(Ok(Update::Events(events))) => {
                    if self.apply_events(events, queue) {
                        return;
                    }
                }
                Some(Ok(Update::Bookmark(_) | Update::Items(_))) => {}
                Some(Err(_)) | None => self.state = WatcherState::Without,
            }
        }
    }

    /// Returns whether another client holds the lock and this client is in the queue.
    fn is_queued_behind_holder(&self, queue: &Queue) -> bool {
        self.seen.as_ref().is_some_and(|seen| {
            let is_taken = seen.held.as_ref().is_some_and(|held| held.value != self.own_value);
            is_taken && queue.is_listed_in(seen.queue.as_ref())
        })
    }

    /// Applies the events of one revision to the known state. Returns whether it may now be this
    /// client's turn.
    fn apply_events(&mut self, events: Vec<Event>, queue: &mut Queue) -> bool {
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
