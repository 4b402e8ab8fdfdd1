//! Forwards each request to the [shard](model::shards) that owns its keys, so that a client needs
//! one address and no cluster mode.
//!
//! The [`Directory`] lists the slots and the layout version that each shard has reported. A batch
//! goes to the shard that the directory names, together with that version. A shard whose layout has
//! changed since executes nothing, and *gives the batch back*. Only then is the batch sent to another
//! shard, with new write ids. A batch whose outcome is unknown is repeated only at the shard that
//! first received it, by that shard's [`Router`](crate::routing::Router).
//!
//! **Invariants**, which the simulator checks:
//!
//! - A write takes effect at most once, on at most one shard.
//! - The requests of a connection take effect in order within each slot and each whole database.
//!
//! The forwarder carries out one *step* of a batch, and leaves the remaining requests to the
//! connection, which submits them as the next batch. The usual step is a run of requests for one
//! shard, for which the client's own batch is passed on. Every other step runs as a [`Task`], which
//! sends *parts* of the batch and combines their replies. A step for one shard needs a task too if
//! its origin would not [resubmit](Batch::is_resubmitted) a batch that is given back, or if a
//! former owner of its slots may already have applied its writes.
//!
//! | module | contents |
//! | --- | --- |
//! | `directory` | the owner of each slot |
//! | `plan` | the choice of the next step |
//! | `task` | a task's parts and retries, and the step for one shard |
//! | `parallel` | a pipeline for several shards |
//! | `split` | a command whose keys are on several shards |
//! | `cover` | a command for all keys, or for all shards |
//! | `listing` | the pages of an ordered listing |
//! | `pops` | the settlements of blocking pops |
//! | `scripts` | the scripts that some shards have not seen |
//!
//! This module performs no IO. It reaches the shards and the clock through [`Shards`].

mod cover;
mod directory;
mod listing;
mod parallel;
mod plan;
mod pops;
mod scripts;
mod split;
mod task;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::os::sync::locked;
use bytes::Bytes;
use frontend::Batch;
use model::limits::SESSION_TTL;
use model::request::DeferredCount;
use model::shards::ShardId;

pub use directory::{Directory, DirectoryEntry};
use plan::{Step, plan};
use pops::PopShards;
use scripts::Scripts;
pub use task::Task;

/// A load balancer's access to the shards and to its clock.
pub trait Shards: Sync {
    /// Hands `batch` to the router for `shard`, which may be the load balancer's own shard.
    fn send(&self, shard: ShardId, batch: Box<Batch>);

    /// Returns the time, on the clock that [`Forwarder::set_directory`] is given.
    fn now(&self) -> Duration;

    /// Completes after `time`.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send;
}

/// What the caller must do with a batch that has arrived at the client port.
pub enum Forwarded {
    /// Hand the batch to the router of this load balancer's own cluster.
    Own(Box<Batch>),
    /// Hand the batch to the router for another shard.
    Other(ShardId, Box<Batch>),
    /// Run this task.
    Task(Task),
    /// Nothing. The batch was returned to its connection.
    Returned,
}

/// A load balancer's forwarding state. See the [module documentation](self).
#[derive(Debug)]
pub struct Forwarder {
    /// Whether there is a directory. A cluster without shards needs nothing but this check.
    is_on: AtomicBool,
    directory: Mutex<Option<Arc<Directory>>>,
    /// For each shard that has given away or received slots: the time that it has reported for
    /// that, and when this load balancer learned of it.
    moves: Mutex<BTreeMap<ShardId, (u64, Duration)>>,
    pops: Mutex<PopShards>,
    scripts: Mutex<Scripts>,
    /// The reply that stands in for other shards' requests in a part. It is random and never
    /// reaches a client, so no value contains it.
    placeholder: Bytes,
}

impl Forwarder {
    /// Creates a forwarder without a directory. `seed` must be random.
    pub fn new(seed: u128) -> Self {
        Forwarder {
            is_on: AtomicBool::new(false),
            directory: Mutex::default(),
            moves: Mutex::default(),
            pops: Mutex::default(),
            scripts: Mutex::default(),
            placeholder: format!("+{seed:032x}\r\n").into(),
        }
    }

    /// Returns the directory, or `None` if all requests go to this load balancer's own cluster.
    pub fn directory(&self) -> Option<Arc<Directory>> {
        self.is_on.load(Ordering::Acquire).then(|| locked(&self.directory).clone())?
    }

    /// Replaces the directory.
    pub fn set_directory(&self, now: Duration, directory: Option<Arc<Directory>>) {
        let mut moves = locked(&self.moves);
        for shard in directory.iter().flat_map(|it| it.shards()).filter(|it| it.moved_at_ms != 0) {
            let known = moves.entry(shard.id).or_insert((shard.moved_at_ms, now));
            if known.0 != shard.moved_at_ms {
                *known = (shard.moved_at_ms, now);
            }
        }
        let is_on = directory.is_some();
        *locked(&self.directory) = directory;
        self.is_on.store(is_on, Ordering::Release);
    }

    /// Decides where a client's batch goes.
    #[inline]
    pub fn route(self: &Arc<Self>, now: impl FnOnce() -> Duration, batch: Box<Batch>) -> Forwarded {
        match self.directory() {
            None => Forwarded::Own(batch),
            Some(directory) => self.route_on_shards(now, directory, batch),
        }
    }

    #[inline(never)]
    fn route_on_shards(
        self: &Arc<Self>,
        now: impl FnOnce() -> Duration,
        directory: Arc<Directory>,
        mut batch: Box<Batch>,
    ) -> Forwarded {
        if directory.is_spread() {
            scripts::supply_sources(&self.scripts, &directory, &mut batch);
        }
        let step = plan(&directory, &batch.requests);

        // A follow-up can be logged after its predecessor only by the same leader.
        let own = directory.own();
        if batch.follows.is_some() && !matches!(step, Step::One { shard, .. } if shard == own) {
            batch.defer_all();
            return Forwarded::Returned;
        }
        let Step::One { shard, version, end } = step else {
            return Forwarded::Task(Task::new(Arc::clone(self), batch, (directory, step)));
        };
        let may_have_run_elsewhere =
            batch.ids.session != 0 && !self.former_owners(now(), &directory).is_empty();
        if version != 0 && (!batch.is_resubmitted || may_have_run_elsewhere) {
            return Forwarded::Task(Task::new(Arc::clone(self), batch, (directory, step)));
        }
        if let requests @ 1.. = batch.requests.len() - end {
            batch.defer(DeferredCount { requests, keys: 0 });
        }
        batch.layout_version = version;
        if shard == own { Forwarded::Own(batch) } else { Forwarded::Other(shard, batch) }
    }

    /// Returns the shards that may have applied a write for a slot that they no longer own, so
    /// recently that its client may still retry it.
    fn former_owners(&self, now: Duration, directory: &Directory) -> Vec<ShardId> {
        let moves = locked(&self.moves);
        let is_recent = |id: &ShardId| moves.get(id).is_some_and(|it| now < it.1 + SESSION_TTL);
        let superseded = directory.shards().iter().filter(|it| it.is_superseded).map(|it| it.id);
        moves
            .keys()
            .copied()
            .filter(is_recent)
            .chain(superseded.filter(|id| !is_recent(id)))
            .collect()
    }
}
