//! The handle of a running replica.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::os::sync::locked;
use bytes::Bytes;
use storage::files;
use tokio::sync::{broadcast, watch};

use super::{
    Applied, Failure, Index, NodeId, ProposeError, ReadError, ReplicaConfig, RestoreError,
    StartError, State, StateMachine, Status, Timings,
};
use crate::config::ServerConfig;
use crate::embedding::{self, Hooks};

/// A running replica of the state machine `M`. It stops when this is dropped.
pub struct Replica<M: StateMachine> {
    replica: embedding::Replica<Watched<M>>,
    seen: Arc<Seen>,
}

/// What the replica's thread has seen.
struct Seen {
    status: Mutex<Status>,
    applied_index: AtomicU64,
    applied: broadcast::Sender<Applied>,
}

/// A state machine that announces the commands that it applies.
struct Watched<M> {
    machine: M,
    seen: Arc<Seen>,
}

impl<M: StateMachine> StateMachine for Watched<M> {
    type Reply = M::Reply;

    fn apply(&mut self, index: Index, command: &[u8]) -> M::Reply {
        let reply = self.machine.apply(index, command);
        self.seen.applied_index.fetch_max(index, Ordering::AcqRel);
        if self.seen.applied.receiver_count() > 0 {
            let (term, command) = (locked(&self.seen.status).term, Bytes::copy_from_slice(command));
            // Fails if the last reader has gone just now.
            let _ = self.seen.applied.send(Applied { index, term, command });
        }
        reply
    }

    fn snapshot(&self) -> Vec<u8> {
        self.machine.snapshot()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.machine.restore(snapshot)
    }
}

impl<M: StateMachine> Replica<M> {
    /// Starts the member `id` of the network.
    ///
    /// # Errors
    /// [`StartError`]. Then nothing is running.
    pub fn start(id: NodeId, config: ReplicaConfig, machine: M) -> Result<Self, StartError> {
        let ReplicaConfig { network, dir, timings, snapshot_entries, applied_buffer, observer } =
            config;
        let Timings { heartbeat, election_timeout: (shortest, longest), deadline } = timings;
        if heartbeat.is_zero() || shortest <= heartbeat || longest < shortest {
            return Err(StartError::Timings);
        }
        if network.forgotten().contains(&id) {
            return Err(StartError::Forgotten(id));
        }
        let name = format!("store-replica-{:032x}", rand::random::<u128>());
        let temporary = dir.is_none().then(|| std::env::temp_dir().join(name));
        let dir = dir.or(temporary.clone()).unwrap_or_default();
        let config = embedding::ReplicaConfig {
            network: embedding::Network::clone(&network),
            dir,
            election_timeout: shortest,
            deadline,
            snapshot_entries,
        };
        let seen = Arc::new(Seen {
            status: Mutex::new(Status { state: State::Follower, term: 0, leader: None }),
            applied_index: AtomicU64::new(0),
            applied: broadcast::Sender::new(applied_buffer.max(1)),
        });
        let (shared, is_temporary) = (Arc::clone(&seen), temporary.is_some());
        let observe = move |status: Status, applied| {
            shared.applied_index.fetch_max(applied, Ordering::AcqRel);
            if let (State::Stopped, Some(dir)) = (status.state, &temporary) {
                network.forgotten().insert(id);
                remove(dir);
            }
            let before = std::mem::replace(&mut *locked(&shared.status), status);
            if let Some(observer) = observer.as_ref().filter(|_| before != status) {
                observer(id, status);
            }
        };
        let tune = Box::new(move |server: &mut ServerConfig| set_timings(server, timings));
        let hooks = Hooks { tune, observe: Arc::new(observe) };
        let machine = Watched { machine, seen: Arc::clone(&seen) };
        match embedding::Replica::start_with(id, &config, machine, hooks) {
            Ok(replica) => Ok(Replica { replica, seen }),
            Err(error) => {
                if is_temporary {
                    remove(&config.dir);
                }
                Err(StartError::of(error, &config.dir))
            }
        }
    }

    /// Its id.
    pub fn id(&self) -> NodeId {
        self.replica.id()
    }

    /// Its role.
    pub fn state(&self) -> State {
        self.status().state
    }

    /// The leader, if it knows one.
    pub fn leader(&self) -> Option<NodeId> {
        self.status().leader
    }

    /// Its role, its term and the leader.
    pub fn status(&self) -> Status {
        self.replica.status()
    }

    /// Lets the caller wait for changes of the status.
    pub fn changes(&self) -> watch::Receiver<Status> {
        self.replica.changes()
    }

    /// The index of the last entry that was applied here.
    pub fn applied_index(&self) -> Index {
        self.seen.applied_index.load(Ordering::Acquire)
    }

    /// The commands that are applied here from now on. A slow reader loses the oldest, and is told
    /// how many. A snapshot of the leader shows as a gap in the indexes.
    pub fn applied(&self) -> broadcast::Receiver<Applied> {
        self.seen.applied.subscribe()
    }

    /// Has a command replicated, if this replica leads. It is never passed on to a later leader.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] names the leader.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<M::Reply, ProposeError> {
        let Status { state, leader, .. } = self.status();
        match state {
            State::Leader => Ok(self.replica.send(command.into(), true).await?),
            State::Follower | State::Candidate => Err(ProposeError::NotLeader { leader }),
            State::Stopped => Err(ProposeError::Stopped),
        }
    }

    /// Has a command replicated, through any replica.
    ///
    /// # Errors
    /// [`ProposeError`] says whether the command may have been executed.
    pub async fn propose_anywhere(
        &self,
        command: impl Into<Bytes>,
    ) -> Result<M::Reply, ProposeError> {
        Ok(self.replica.propose(command).await?)
    }

    /// Asks the state machine something. The answer reflects every acknowledged command.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn read<R: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        self.replica.read(|watched| query(&watched.machine)).await
    }

    /// Asks the state as it is here, which may be old.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn read_local<R: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        self.replica.read_local(|watched| query(&watched.machine)).await
    }

    /// Asks the replica to stop.
    pub fn stop(&self) {
        self.replica.stop();
    }

    /// Waits until the replica has stopped.
    ///
    /// # Errors
    /// [`Failure`], if it stopped by itself.
    pub async fn stopped(&self) -> Result<(), Failure> {
        Ok(self.replica.stopped().await?)
    }
}

impl<M: StateMachine> fmt::Debug for Replica<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.replica.fmt(f)
    }
}

/// Applies the heartbeat and the end of the range, within the bounds that the server has been given.
fn set_timings(server: &mut ServerConfig, timings: Timings) {
    let (shortest, limit) = (server.election_timeout.0, server.election_timeout_limit);
    let longest = timings.election_timeout.1.clamp(shortest + Duration::from_millis(1), limit);
    server.election_timeout = (shortest, longest);
    server.heartbeat = timings.heartbeat.min(server.heartbeat);
}

fn remove(dir: &std::path::Path) {
    if let Err(error) = files::remove_all(dir) {
        tracing::warn!(dir = %dir.display(), %error, "a temporary folder cannot be removed");
    }
}
