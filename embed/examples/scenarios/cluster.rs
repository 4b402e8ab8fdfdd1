//! A cluster of in-process replicas that a scenario can kill, restart and isolate, along with a
//! record of their status changes.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

// `library` is an alias for `store_embed`. The `faults` test suite, which also uses this file,
// imports that API under a different name.
use super::library::{Network, NodeId, Replica, ReplicaConfig, State, StateMachine, Status, Term};

pub(crate) type Result<T> = std::result::Result<T, String>;

/// Converts any error to its message.
pub(crate) fn error_message(error: impl Display) -> String {
    error.to_string()
}

/// Prints the status changes of the replicas as they happen, and records the leader of each term.
pub(crate) struct Timeline {
    started: Instant,
    seen: Mutex<Seen>,
    changed: Notify,
}

#[derive(Default)]
struct Seen {
    leaders: BTreeMap<Term, NodeId>,
    /// Set if two replicas were leader in the same term, which must never happen.
    violation: Option<String>,
}

impl Timeline {
    pub(crate) fn print(&self, what: impl Display) {
        println!("{:7.3} s  {what}", self.started.elapsed().as_secs_f64());
    }

    fn note(&self, id: NodeId, status: Status) {
        let Status { state, term, .. } = status;
        match state {
            State::Leader => self.print(format_args!("term {term:<3} {id} leads")),
            State::Candidate => self.print(format_args!("term {term:<3} {id} asks for votes")),
            State::Stopped => self.print(format_args!("term {term:<3} {id} is dead")),
            State::Follower => {}
        }
        if state == State::Leader {
            let mut seen = self.lock();
            let first = *seen.leaders.entry(term).or_insert(id);
            if first != id {
                seen.violation = Some(format!("{first} and {id} both led in term {term}"));
            }
        }
        self.changed.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A set of replicas that run in this process.
pub(crate) struct Cluster<M: StateMachine> {
    pub(crate) network: Network,
    pub(crate) timeline: Arc<Timeline>,
    replicas: Mutex<BTreeMap<NodeId, Arc<Replica<M>>>>,
    dir: tempfile::TempDir,
    /// The maximum time that an election may take.
    elected_within: Duration,
    deadline: Duration,
}

impl<M: StateMachine + Default> Cluster<M> {
    /// Starts `size` replicas, each with its own directory. `deadline` is the timeout for a
    /// proposal.
    pub(crate) fn start(size: u64, elected_within: Duration, deadline: Duration) -> Result<Self> {
        let network = Network::in_process((1..=size).map(NodeId)).map_err(error_message)?;
        let timeline =
            Timeline { started: Instant::now(), seen: Mutex::default(), changed: Notify::new() };
        let cluster = Cluster {
            network,
            timeline: Arc::new(timeline),
            replicas: Mutex::default(),
            dir: tempfile::tempdir().map_err(error_message)?,
            elected_within,
            deadline,
        };
        for id in cluster.network.members() {
            cluster.revive(id)?;
        }
        Ok(cluster)
    }

    /// Starts a replica from the state saved in its directory.
    pub(crate) fn revive(&self, id: NodeId) -> Result<()> {
        let config = ReplicaConfig {
            deadline: self.deadline,
            snapshot_entries: 100,
            ..ReplicaConfig::new(self.network.clone(), self.dir.path().join(id.to_string()))
        };
        let replica = Replica::start(id, config, M::default()).map_err(error_message)?;
        let timeline = Arc::clone(&self.timeline);
        let mut changes = replica.changes();
        tokio::spawn(async move {
            loop {
                let status = *changes.borrow_and_update();
                timeline.note(id, status);
                if changes.changed().await.is_err() {
                    return;
                }
            }
        });
        self.lock().insert(id, Arc::new(replica));
        Ok(())
    }

    /// Stops a replica without notifying the others.
    pub(crate) async fn kill(&self, id: NodeId) -> Result<()> {
        let replica = self.lock().remove(&id).ok_or_else(|| format!("{id} does not run"))?;
        replica.stop();
        replica.stopped().await.map_err(error_message)
    }

    /// Returns the running replicas, ordered by id.
    pub(crate) fn alive(&self) -> Vec<Arc<Replica<M>>> {
        self.lock().values().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<Replica<M>>>> {
        self.replicas.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until all running replicas selected by `include` agree on a leader among them, and
    /// returns that leader.
    pub(crate) async fn wait_for_leader(
        &self,
        include: impl Fn(NodeId) -> bool,
    ) -> Result<Arc<Replica<M>>> {
        let until = Instant::now() + self.elected_within;
        loop {
            if let Some(violation) = &self.timeline.lock().violation {
                return Err(violation.clone());
            }
            let mut alive = self.alive();
            alive.retain(|replica| include(replica.id()));
            let leader = alive.iter().find(|replica| replica.status().state == State::Leader);
            if let Some(leader) = leader {
                let id = leader.id();
                let term = leader.status().term;
                let agrees = |status: Status| (status.leader, status.term) == (Some(id), term);
                if alive.iter().all(|replica| agrees(replica.status())) {
                    return Ok(Arc::clone(leader));
                }
            }
            if Instant::now() >= until {
                let seconds = self.elected_within.as_secs();
                let views = Vec::from_iter(alive.iter().map(|it| (it.id(), it.status())));
                return Err(format!("no leader for all within {seconds} s: {views:?}"));
            }
            // Also poll on a timer, because a follower learns of its leader shortly after the last
            // event.
            let changed = self.timeline.changed.notified();
            let _ = tokio::time::timeout(Duration::from_millis(10), changed).await;
        }
    }

    /// Stops all replicas and returns the number of terms that had a leader. Fails if any term had
    /// two leaders.
    pub(crate) async fn end(self) -> Result<usize> {
        for replica in self.alive() {
            self.kill(replica.id()).await?;
        }
        let seen = std::mem::take(&mut *self.timeline.lock());
        seen.violation.map_or(Ok(seen.leaders.len()), Err)
    }
}
