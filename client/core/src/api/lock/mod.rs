//! A distributed lock that expires if its holder dies.
//!
//! ```no_run
//! # async fn example(cluster: store_client::Cluster) -> Result<(), store_client::Error> {
//! use store_client::{Lock, LockOptions};
//!
//! let mut lock = Lock::acquire(&cluster, "nightly", LockOptions::default()).await?;
//! tokio::select! {
//!     () = work(lock.token()) => drop(lock.release().await?),
//!     () = lock.lost() => eprintln!("somebody else may hold it now"),
//! }
//! # Ok(())
//! # }
//! # async fn work(_token: u64) {}
//! ```
//!
//! The lock `nightly` is stored as the item `nightly.lock`, whose value identifies the holder. The
//! item is created with `add`, so only one client can succeed. It expires after the lock's TTL
//! unless it is renewed, which the holder does every third of the TTL. To renew or release the
//! lock, the holder first checks that the item still has its own value and then writes with `cas`,
//! so a client never modifies another client's lock. Servers recognize locks by their format and
//! neither evict nor flush them (see `common/model/src/item/lock.rs`).
//!
//! # Fencing tokens
//!
//! A lock's token is the cas token that `add` assigned to the item. All tokens come from one
//! monotonic counter, so each holder has a larger token than every earlier holder. A holder that is
//! paused for longer than the TTL does not know that it has lost the lock, but the system that
//! receives its writes can detect this from the token. See `docs/reference/locks.md`.
//!
//! When the item moves to another shard, it gets a new cas token there, and that shard's counter
//! continues above the old shard's. The holder keeps its fencing token, and is still recognized by
//! the item's value.
//!
//! # Waiting
//!
//! `queue.rs` describes how clients wait for a lock and in which order they get it.

mod queue;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use model::item::{LOCK_SUFFIX, lock_holder, lock_value};
use model::operation::StoreVerb;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::cluster::{Cluster, Outcome};
use crate::connection::Value;
use crate::error::Error;
use queue::{LockWatcher, Queue, QueueSnapshot};

/// The pause between attempts to renew a lock.
const RENEW_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The timeout for each final step of a client that stops waiting: its last check of the lock, and
/// leaving the queue.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of seconds by which the item's expiry exceeds the lock's TTL. Items expire in whole
/// seconds, and memcached may expire them up to a second early.
const EXPIRY_MARGIN_S: i64 = 1;

/// The maximum TTL. The protocol interprets an expiry of more than 30 days as a Unix timestamp,
/// which would lie far in the past.
const MAX_TTL_S: u64 = 29 * 24 * 3600;

/// Options for acquiring a lock.
#[derive(Clone, Debug)]
pub struct LockOptions {
    /// How long the lock survives after its holder dies. The value is rounded down to whole seconds
    /// and clamped to between 1 second and 29 days.
    pub ttl: Duration,
    /// The maximum time to wait for the lock. Zero does not wait, and `None` waits forever.
    pub wait: Option<Duration>,
    /// A human-readable description of this client. It is stored in the lock's item and appears in
    /// the errors of other clients that fail to get the lock.
    pub holder: String,
}

impl Default for LockOptions {
    fn default() -> Self {
        let holder = format!("pid {}", std::process::id());
        LockOptions { ttl: Duration::from_secs(10), wait: None, holder }
    }
}

/// A held lock, which is renewed in the background. If it is dropped without calling
/// [`release`](Lock::release), the lock expires after its TTL.
#[derive(Debug)]
pub struct Lock {
    item: Arc<Item>,
    token: u64,
    /// The time until which the lock is guaranteed to be held. The sender is dropped when the lock
    /// is lost.
    held_until: watch::Receiver<Instant>,
    renewal: JoinHandle<()>,
}

/// The item that represents a lock in the store.
#[derive(Debug)]
struct Item {
    cluster: Cluster,
    name: String,
    key: String,
    /// A value that is unique to this holder.
    value: Vec<u8>,
    ttl: Duration,
}

impl Lock {
    /// Waits until this client holds the lock `name`.
    ///
    /// # Errors
    /// Returns [`Error::Locked`] if another client still holds the lock when the wait ends. It can
    /// also fail like any other request. However, once this client has found that it must wait, it
    /// keeps waiting if the store becomes unreachable.
    pub async fn acquire(
        cluster: &Cluster,
        name: &str,
        options: LockOptions,
    ) -> Result<Lock, Error> {
        let never = std::future::pending();
        Self::acquire_until(cluster, name, options, never).await
    }

    /// Like [`acquire`](Self::acquire), but stops waiting and leaves the queue when `stop`
    /// completes.
    ///
    /// If the future is dropped instead, this client stays in the queue, and the other clients skip
    /// it after a second.
    pub async fn acquire_until(
        cluster: &Cluster,
        name: &str,
        options: LockOptions,
        stop: impl Future<Output = ()>,
    ) -> Result<Lock, Error> {
        let LockOptions { ttl, wait, holder } = options;
        let ttl = Duration::from_secs(ttl.as_secs().clamp(1, MAX_TTL_S));
        let id: u64 = rand::random();
        let key = format!("{name}{LOCK_SUFFIX}");
        let value = lock_value(&holder, id).into_bytes();
        let item = Item { cluster: cluster.clone(), name: name.to_owned(), key, value, ttl };
        let mut contender = Contender {
            queue: Queue::new(cluster.clone(), name, id),
            watcher: LockWatcher::new(cluster.clone(), item.key.clone(), item.value.clone()),
            item: Arc::new(item),
            holder: "a client that is ahead in the queue".to_owned(),
            added_at: None,
            is_out_of_turn: false,
        };
        let may_wait = wait != Some(Duration::ZERO);
        let timed_out = async {
            match wait.filter(|_| may_wait) {
                Some(wait) => sleep(wait).await,
                None => std::future::pending().await,
            }
        };
        let result = tokio::select! {
            result = contender.acquire(may_wait) => result,
            () = timed_out => match timeout(LEAVE_TIMEOUT, contender.check_lock_once_more()).await {
                Ok(Ok(Some(lock))) => Ok(lock),
                _ => Err(contender.locked_error()),
            },
            () = stop => Err(contender.locked_error()),
        };
        if result.is_err() {
            let _ = timeout(LEAVE_TIMEOUT, contender.give_up()).await;
        }
        result
    }

    /// Returns the fencing token, which is larger than the token of every earlier holder.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the time until which this client is guaranteed to hold the lock. Each renewal
    /// extends this time.
    pub fn held_until(&self) -> Instant {
        *self.held_until.borrow()
    }

    /// Waits for the next renewal. Returns `false` if the lock is [lost](Self::lost) instead.
    #[doc(hidden)]
    pub async fn renewed(&mut self) -> bool {
        self.held_until.changed().await.is_ok()
    }

    /// Completes when the lock is lost or could not be renewed for two thirds of its TTL. The
    /// remaining third gives the caller time to stop the work that needs the lock.
    pub async fn lost(&mut self) {
        while self.renewed().await {}
    }

    /// Releases the lock. Returns `false` if the lock had already been lost, in which case another
    /// client may have held it.
    ///
    /// # Errors
    /// Fails like any other request. The lock then expires after its TTL.
    pub async fn release(mut self) -> Result<bool, Error> {
        self.renewal.abort();
        // Wait until the renewal task has stopped, so that it cannot start another renewal.
        let _ = (&mut self.renewal).await;
        self.item.rewrite_if_owned(-1).await
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

impl Item {
    /// Rewrites the item with the expiry `exptime` if the item still belongs to this holder.
    /// Returns `false` if it no longer does. An `exptime` of -1 deletes the item.
    async fn rewrite_if_owned(&self, exptime: i64) -> Result<bool, Error> {
        loop {
            let found = self.cluster.gets(&[&self.key]).await?;
            let Some(token) = self.token(found.first()) else { return Ok(false) };
            let verb = StoreVerb::Cas(token);
            match self.cluster.store(verb, self.key.as_bytes(), 0, exptime, &self.value).await? {
                Outcome::Stored => return Ok(true),
                // An earlier write whose reply was lost has changed the token, so read it again.
                Outcome::Exists => {}
                Outcome::NotFound | Outcome::NotStored => return Ok(false),
            }
        }
    }

    /// Returns the item's cas token if the item belongs to this holder.
    fn token(&self, found: Option<&Value>) -> Option<u64> {
        found.filter(|item| item.value == self.value)?.cas
    }

    fn exptime(&self) -> i64 {
        self.ttl.as_secs() as i64 + EXPIRY_MARGIN_S
    }

    /// Renews the lock until a renewal fails. `since` is the time at which the last successful
    /// write of the item was requested.
    async fn renew_until_lost(&self, mut since: Instant, held_until: watch::Sender<Instant>) {
        loop {
            sleep_until(since + self.ttl / 3).await;
            let renewed = async {
                loop {
                    let sent_at = Instant::now();
                    match self.rewrite_if_owned(self.exptime()).await {
                        Ok(is_held) => return is_held.then_some(sent_at),
                        Err(_) => sleep(RENEW_RETRY_DELAY).await,
                    }
                }
            };
            match timeout_at(since + self.ttl * 2 / 3, renewed).await {
                Ok(Some(sent_at)) => since = sent_at,
                Ok(None) | Err(_) => return,
            }
            held_until.send_replace(since + self.ttl);
        }
    }
}

/// A client that is trying to acquire the lock.
#[derive(Debug)]
struct Contender {
    item: Arc<Item>,
    queue: Queue,
    watcher: LockWatcher,
    /// The description of the holder seen at the last check.
    holder: String,
    /// The time at which the `add` that may have created the item was sent.
    added_at: Option<Instant>,
    /// Whether the last check found that it was not yet this client's turn.
    is_out_of_turn: bool,
}

impl Contender {
    /// Checks the lock repeatedly until this client holds it.
    async fn acquire(&mut self, may_wait: bool) -> Result<Lock, Error> {
        // An outage is an error until one check has succeeded.
        let mut has_reached_store = false;
        loop {
            match self.check_lock(may_wait).await {
                Ok(Some(lock)) => return Ok(lock),
                Ok(None) => has_reached_store = true,
                // The outage may be temporary, so keep waiting.
                Err(Error::Unreachable { .. } | Error::OutcomeUnknown { .. })
                    if has_reached_store => {}
                Err(error) => return Err(error),
            }
            self.watcher.wait(&mut self.queue).await;
        }
    }

    /// Checks the lock one last time when the wait has timed out.
    async fn check_lock_once_more(&mut self) -> Result<Option<Lock>, Error> {
        self.watcher.stop().await;
        self.check_lock(false).await
    }

    /// Checks the lock and its queue once, and takes the lock if it is this client's turn.
    async fn check_lock(&mut self, may_wait: bool) -> Result<Option<Lock>, Error> {
        let item = self.item.clone();

        // Read the lock and its queue from one snapshot. In a spread database, they may be on two
        // shards. That can only make this client try at the wrong time, which `add` makes safe.
        let keys = [item.key.as_str(), self.queue.key()];
        self.watcher.seen = None;
        let found = item.cluster.gets(&keys).await?;
        let find_item = |key: &str| found.iter().find(|found| found.key == key.as_bytes());
        let held = find_item(&item.key);
        let queue = find_item(self.queue.key());

        // The item may already belong to this client, if the reply to an earlier `add` was lost.
        if let Some(token) = item.token(held) {
            return self.start_holding(token).await;
        }
        if let Some(held) = held {
            self.holder = describe_holder(held);
        }

        // A client that will not wait any longer may take a free lock out of turn, because the
        // clients ahead of it may be dead.
        self.is_out_of_turn = !self.queue.is_my_turn(held.is_none(), queue);
        if !self.is_out_of_turn || (!may_wait && held.is_none()) {
            let sent_at = Instant::now();
            let key = item.key.as_bytes();
            let exptime = item.exptime();

            // Record the time before sending, because the `add` may succeed even if no reply
            // arrives.
            self.added_at.get_or_insert(sent_at);
            if let Outcome::Stored =
                item.cluster.store(StoreVerb::Add, key, 0, exptime, &item.value).await?
            {
                self.added_at = Some(sent_at);

                // The reply to `add` has no cas token, so read the item to get the fencing token.
                let found = item.cluster.gets(&[&item.key]).await?;
                if let Some(token) = item.token(found.first()) {
                    return self.start_holding(token).await;
                }
            }
        }
        if !may_wait {
            return Err(self.locked_error());
        }

        // Queue up, and give the watcher the state to which it applies later events.
        self.queue.join(queue).await?;
        self.watcher.seen = Some(QueueSnapshot { held: held.cloned(), queue: queue.cloned() });
        Ok(None)
    }

    /// Turns an item that belongs to this client into a `Lock` and starts renewing it. Returns
    /// `None` if the item has just expired.
    async fn start_holding(&mut self, token: u64) -> Result<Option<Lock>, Error> {
        let item = self.item.clone();
        let mut since = self.added_at.unwrap_or_else(Instant::now);
        if since.elapsed() > item.ttl / 3 {
            // The reply to the `add` arrived late, so renew the lock immediately.
            since = Instant::now();
            if !item.rewrite_if_owned(item.exptime()).await? {
                return Ok(None);
            }
        }
        // Failing to leave the queue is harmless, because the other clients will skip this one.
        let _ = self.queue.leave(!self.is_out_of_turn).await;
        let (sender, held_until) = watch::channel(since + item.ttl);
        let renewal = tokio::spawn({
            let item = item.clone();
            async move { item.renew_until_lost(since, sender).await }
        });
        Ok(Some(Lock { item, token, held_until, renewal }))
    }

    /// Leaves the queue. Also deletes the lock if an earlier `add` may have created it.
    async fn give_up(&mut self) {
        self.watcher.stop().await;
        let _ = self.queue.leave(false).await;
        if self.added_at.is_some() {
            let _ = self.item.rewrite_if_owned(-1).await;
        }
    }

    /// Returns the error for a failed acquisition, naming the most recently seen holder.
    fn locked_error(&self) -> Error {
        let watched = self.watcher.seen.as_ref().and_then(|seen| seen.held.as_ref());
        let holder = watched.map_or_else(|| self.holder.clone(), describe_holder);
        Error::Locked { name: self.item.name.clone(), holder }
    }
}

/// Describes the holder of a lock for an error message. The item may instead be ordinary user data
/// with an arbitrary value.
fn describe_holder(held: &Value) -> String {
    let Some(holder) = lock_holder(&held.value) else {
        return format!("the item `{}`, which is not a lock", held.key.escape_ascii());
    };
    let printable = |letter: char| if letter.is_control() { '?' } else { letter };
    String::from_utf8_lossy(holder).chars().map(printable).collect()
}
