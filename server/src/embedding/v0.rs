//! The embedding API of release b67f1a9, implemented as a thin wrapper around the current replicas.
//! New programs should use the `store-embed` crate.
//!
//! The behavior differs from that release as follows:
//!
//! - A replica without a directory gets a temporary one. Replicas in the same process use UDP on
//!   the loopback interface.
//! - Rapid changes may reach the observer as one. `Applied::term` is the replica's term, which may
//!   be newer than the entry's.
//! - `propose_anywhere` fails with `NotExecuted` if there is no leader, or if the command is longer
//!   than `store_embed::MAX_COMMAND_BYTES`.
//! - An unusable directory is reported as `StartError::Io`, unless another process holds it.

#![allow(deprecated, reason = "this module provides them")]

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{fmt, io};

use base::os::folder_lock::FolderLockError;
use base::os::sync::locked;
use bytes::Bytes;
use storage::files;
use storage::log_file::LogError;
use tokio::sync::{broadcast, watch};
use transport::ClusterKey;

use crate::config::ServerConfig;
use crate::embedding::{self, Hooks};

pub use super::{ReadError, RestoreError, State, StateMachine, Status};
pub use raft::{Index, NodeId, Term};

/// A command that was applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// The index of the command's log entry.
    pub index: Index,
    /// The replica's term when it applied the command.
    pub term: Term,
    /// The command.
    pub command: Bytes,
}

/// A running replica of the state machine `M`. Dropping this handle stops the replica.
pub struct Replica<M: StateMachine> {
    replica: embedding::Replica<Watched<M>>,
    seen: Arc<Observations>,
}

/// State that the replica's thread publishes to the handle.
struct Observations {
    status: Mutex<Status>,
    applied_index: AtomicU64,
    applied: broadcast::Sender<Applied>,
}

/// Wraps a state machine and broadcasts the commands that it applies.
struct Watched<M> {
    machine: M,
    seen: Arc<Observations>,
}

impl<M: StateMachine> StateMachine for Watched<M> {
    type Reply = M::Reply;

    fn apply(&mut self, index: Index, command: &[u8]) -> M::Reply {
        let reply = self.machine.apply(index, command);
        self.seen.applied_index.fetch_max(index, Ordering::AcqRel);
        if self.seen.applied.receiver_count() > 0 {
            let term = locked(&self.seen.status).term;
            let command = Bytes::copy_from_slice(command);
            // This only fails if the last receiver was just dropped.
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
    /// Starts member `id` of the network.
    ///
    /// # Errors
    /// Returns a [`StartError`] if the replica cannot be started. Nothing is left running in that
    /// case.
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
        let seen = Arc::new(Observations {
            status: Mutex::new(Status { state: State::Follower, term: 0, leader: None }),
            applied_index: AtomicU64::new(0),
            applied: broadcast::Sender::new(applied_buffer.max(1)),
        });
        let shared = Arc::clone(&seen);
        let is_temporary = temporary.is_some();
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

    /// Returns the id of this replica.
    pub fn id(&self) -> NodeId {
        self.replica.id()
    }

    /// Returns the replica's role.
    pub fn state(&self) -> State {
        self.status().state
    }

    /// Returns the leader, if the replica knows of one.
    pub fn leader(&self) -> Option<NodeId> {
        self.status().leader
    }

    /// Returns the replica's role, term and leader.
    pub fn status(&self) -> Status {
        self.replica.status()
    }

    /// Returns a receiver that is notified when the status changes.
    pub fn changes(&self) -> watch::Receiver<Status> {
        self.replica.changes()
    }

    /// Returns the index of the last entry that this replica has applied.
    pub fn applied_index(&self) -> Index {
        self.seen.applied_index.load(Ordering::Acquire)
    }

    /// Subscribes to the commands that this replica applies from now on. A slow receiver loses the
    /// oldest commands, and is told how many. Installing a snapshot from the leader shows up as a
    /// gap in the indexes.
    pub fn applied(&self) -> broadcast::Receiver<Applied> {
        self.seen.applied.subscribe()
    }

    /// Proposes a command if this replica is the leader. The command is never forwarded to a later
    /// leader.
    ///
    /// # Errors
    /// Returns [`ProposeError::NotLeader`], with the leader if known, if this replica is not the
    /// leader.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<M::Reply, ProposeError> {
        let Status { state, leader, .. } = self.status();
        match state {
            State::Leader => Ok(self.replica.send(command.into(), true).await?),
            State::Follower | State::Candidate => Err(ProposeError::NotLeader { leader }),
            State::Stopped => Err(ProposeError::Stopped),
        }
    }

    /// Proposes a command through any replica, which forwards it to the leader.
    ///
    /// # Errors
    /// The [`ProposeError`] indicates whether the command may have been executed.
    pub async fn propose_anywhere(
        &self,
        command: impl Into<Bytes>,
    ) -> Result<M::Reply, ProposeError> {
        Ok(self.replica.propose(command).await?)
    }

    /// Runs a linearizable query, whose result reflects every acknowledged command.
    ///
    /// # Errors
    /// Returns a [`ReadError`] if no leader confirms the read in time, or the replica has stopped.
    pub async fn read<R: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        self.replica.read(|watched| query(&watched.machine)).await
    }

    /// Runs a query against the local state, which may be stale.
    ///
    /// # Errors
    /// Returns a [`ReadError`] if the replica has stopped, or is busy until the deadline.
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
    /// Returns the [`Failure`] if the replica stopped by itself.
    pub async fn stopped(&self) -> Result<(), Failure> {
        Ok(self.replica.stopped().await?)
    }
}

impl<M: StateMachine> fmt::Debug for Replica<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.replica.fmt(f)
    }
}

/// Applies the heartbeat interval and the maximum election timeout from `timings`, clamped to the
/// bounds already set in `server`.
fn set_timings(server: &mut ServerConfig, timings: Timings) {
    let shortest = server.election_timeout.0;
    let limit = server.election_timeout_limit;
    let longest = timings.election_timeout.1.clamp(shortest + Duration::from_millis(1), limit);
    server.election_timeout = (shortest, longest);
    server.heartbeat = timings.heartbeat.min(server.heartbeat);
}

fn remove(dir: &std::path::Path) {
    if let Err(error) = files::remove_all(dir) {
        tracing::warn!(dir = %dir.display(), %error, "a temporary directory cannot be removed");
    }
}

/// Settings of one replica.
#[derive(Clone)]
pub struct ReplicaConfig {
    /// The members of the cluster.
    pub network: Network,
    /// The replica's directory. With `None`, it uses a temporary directory that is removed when it
    /// stops. The replica then has no record of its votes, and cannot be restarted under the same
    /// id.
    pub dir: Option<PathBuf>,
    /// Heartbeats and time limits.
    pub timings: Timings,
    /// A snapshot is taken after this many entries.
    pub snapshot_entries: u64,
    /// The maximum number of commands buffered for a slow receiver of
    /// [`Replica::applied`](Replica::applied).
    pub applied_buffer: usize,
    /// A callback for changes of the role, term or leader. Rapid changes may be coalesced.
    pub observer: Option<Observer>,
}

/// A callback for status changes. It runs on the replica's thread, so it must not block.
pub type Observer = Arc<dyn Fn(NodeId, Status) + Send + Sync>;

impl ReplicaConfig {
    /// Creates settings with no directory and the default timings.
    pub fn new(network: Network) -> Self {
        ReplicaConfig {
            network,
            dir: None,
            timings: Timings::default(),
            snapshot_entries: 10_000,
            applied_buffer: 1024,
            observer: None,
        }
    }
}

impl fmt::Debug for ReplicaConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaConfig")
            .field("network", &self.network)
            .field("dir", &self.dir)
            .field("timings", &self.timings)
            .finish_non_exhaustive()
    }
}

/// The timeouts of a replica, which should be the same on all replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timings {
    /// The interval of the leader's heartbeats.
    pub heartbeat: Duration,
    /// A replica without a leader starts an election after a random time in this range.
    pub election_timeout: (Duration, Duration),
    /// The time limit for a proposal or a read.
    pub deadline: Duration,
}

impl Default for Timings {
    fn default() -> Self {
        Timings {
            heartbeat: Duration::from_millis(50),
            election_timeout: (Duration::from_millis(200), Duration::from_millis(400)),
            deadline: Duration::from_secs(5),
        }
    }
}

/// The members of a cluster. This dereferences to [`embedding::Network`], which provides the
/// methods to cut and heal links.
#[derive(Clone, Debug)]
pub struct Network {
    links: embedding::Network,
    /// The members that ran without a directory and have stopped.
    forgotten: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl Network {
    /// Creates a network for replicas in a single process, using free loopback ports.
    ///
    /// # Panics
    /// Panics if a UDP port cannot be bound.
    pub fn in_process(members: impl IntoIterator<Item = NodeId>) -> Self {
        let links = embedding::Network::in_process(members);
        Network { links: links.expect("replicas need UDP ports"), forgotten: Arc::default() }
    }

    /// Creates a network of replicas at the given UDP addresses.
    pub fn udp(key: ClusterKey, members: impl IntoIterator<Item = (NodeId, SocketAddr)>) -> Self {
        Network { links: embedding::Network::udp(key, members), forgotten: Arc::default() }
    }

    fn forgotten(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        locked(&self.forgotten)
    }
}

impl Deref for Network {
    type Target = embedding::Network;

    fn deref(&self) -> &embedding::Network {
        &self.links
    }
}

/// The reason why a replica cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The id is not a member of the network.
    #[error("{}", embedding::StartError::NotAMember(*.0))]
    NotAMember(NodeId),
    /// A replica with this id is already running in this process.
    #[error("{}", embedding::StartError::Running(*.0))]
    Running(NodeId),
    /// The replica previously ran without a directory, and has lost its votes.
    #[error(
        "{0} had no directory and has forgotten its votes: give replicas that restart a directory"
    )]
    Forgotten(NodeId),
    /// The heartbeat interval and the election timeout are inconsistent.
    #[error("the election timeout must be a range that begins above the heartbeat")]
    Timings,
    /// No longer returned, because each replica has its own runtime.
    #[error("there is no tokio runtime")]
    NoRuntime,
    /// The replica's address cannot be used.
    #[error("cannot use UDP address {address}: {source}; is it taken, or not of this host?")]
    Socket {
        /// The address, as it was configured.
        address: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// Another process holds the directory.
    #[error(transparent)]
    Folder(#[from] FolderLockError),
    /// The directory or its contents cannot be used.
    #[error("cannot use {}: {source}", path.display())]
    Io {
        /// The replica's directory.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// No longer returned: see [`StartError::Io`].
    #[error(transparent)]
    Log(#[from] LogError),
    /// No longer returned: see [`StartError::Io`].
    #[error("{}: {what}", path.display())]
    Snapshot {
        /// The file.
        path: PathBuf,
        /// A description of the problem.
        what: String,
    },
    /// No longer returned: see [`StartError::Io`].
    #[error("{} was written by a cluster of other members", .0.display())]
    OtherMembers(PathBuf),
}

impl StartError {
    fn of(error: embedding::StartError, dir: &Path) -> Self {
        match error {
            embedding::StartError::NotAMember(id) => StartError::NotAMember(id),
            embedding::StartError::Running(id) => StartError::Running(id),
            embedding::StartError::Socket { address, source } => {
                StartError::Socket { address, source }
            }
            embedding::StartError::Folder(_)
            | embedding::StartError::Thread(_)
            | embedding::StartError::Panicked => match base::os::folder_lock::holder(dir) {
                None => StartError::Io { path: dir.to_owned(), source: io::Error::other(error) },
                pid => FolderLockError::Held { dir: dir.to_owned(), pid }.into(),
            },
        }
    }
}

/// The reason why a proposed command produced no reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProposeError {
    /// The command was not executed, because this replica is not the leader.
    #[error("not executed: {}", leader.map_or_else(
        || "no leader is known, try again in a moment".to_owned(),
        |leader| format!("this replica does not lead, ask {leader}"),
    ))]
    NotLeader {
        /// The leader, if the replica knows one.
        leader: Option<NodeId>,
    },
    /// No longer returned, because a command now waits for capacity until its deadline.
    #[error("not executed: too many bytes wait to be committed")]
    Busy,
    /// The command was not executed, because no leader accepted it in time or it is too large.
    #[error("not executed: no leader took the command in time, or it is too long")]
    NotExecuted,
    /// The command may or may not be executed, now or later.
    #[error("{}", embedding::ProposeError::OutcomeUnknown)]
    OutcomeUnknown,
    /// The replica has stopped. The outcome is unknown.
    #[error("{}", embedding::ProposeError::Stopped)]
    Stopped,
}

impl From<embedding::ProposeError> for ProposeError {
    fn from(error: embedding::ProposeError) -> Self {
        match error {
            embedding::ProposeError::TooLarge(_) | embedding::ProposeError::NotExecuted => {
                ProposeError::NotExecuted
            }
            embedding::ProposeError::OutcomeUnknown => ProposeError::OutcomeUnknown,
            embedding::ProposeError::Stopped => ProposeError::Stopped,
        }
    }
}

/// The reason why a replica stopped by itself.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Failure {
    /// The replica's disk failed.
    #[error("{0}")]
    Disk(String),
    /// The state machine rejected a snapshot, or the cluster rejected the replica's directory.
    #[error("{0}")]
    Restore(String),
    /// The state machine panicked.
    #[error("{}", embedding::Failure::Panicked)]
    Panicked,
}

impl From<embedding::Failure> for Failure {
    fn from(failure: embedding::Failure) -> Self {
        match failure {
            embedding::Failure::Disk(why) => Failure::Disk(why),
            embedding::Failure::Refused(why) => Failure::Restore(why),
            embedding::Failure::Panicked => Failure::Panicked,
        }
    }
}
