//! Replicates your own state machine with Raft.
//!
//! You implement [`StateMachine`], which applies commands one at a time, and run a [`Replica`] of
//! it on each server of a cluster. The replicas agree on the order of the commands, so they all go
//! through the same states. The cluster stays available as long as a majority of the replicas are
//! running and can reach each other.
//!
//! ```
//! use store_embed::{Network, NodeId, Replica, ReplicaConfig, RestoreError, StateMachine};
//!
//! /// Adds up the lengths of its commands.
//! #[derive(Default)]
//! struct Counter(u64);
//!
//! impl StateMachine for Counter {
//!     type Reply = u64;
//!
//!     fn apply(&mut self, _index: u64, command: &[u8]) -> u64 {
//!         self.0 += command.len() as u64;
//!         self.0
//!     }
//!
//!     fn snapshot(&self) -> Vec<u8> {
//!         self.0.to_le_bytes().to_vec()
//!     }
//!
//!     fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
//!         self.0 = u64::from_le_bytes(snapshot.try_into().map_err(|_| "not eight bytes")?);
//!         Ok(())
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let network = Network::in_process([NodeId(1), NodeId(2), NodeId(3)])?;
//! let dir = tempfile::tempdir()?;
//! let start = |id: NodeId| {
//!     let config = ReplicaConfig::new(network.clone(), dir.path().join(id.to_string()));
//! #   // Use long timeouts, because doctests share the machine with other tests.
//! #   let [election_timeout, deadline] = [5, 60].map(std::time::Duration::from_secs);
//! #   let config = ReplicaConfig { election_timeout, deadline, ..config };
//!     Replica::start(id, config, Counter::default())
//! };
//! let replicas = [start(NodeId(1))?, start(NodeId(2))?, start(NodeId(3))?];
//!
//! // Any replica accepts a command and forwards it to the leader.
//! assert_eq!(replicas[0].propose("three").await?, 5);
//! assert_eq!(replicas[1].propose("ab").await?, 7);
//! // A read does not add a command to the log.
//! assert_eq!(replicas[2].read(|counter| counter.0).await?, 7);
//!
//! for replica in &replicas {
//!     replica.stop();
//!     replica.stopped().await?;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//!
//! - When [`Replica::propose`] returns a reply, a majority of the replicas have the command on
//!   disk. Every later [`Replica::read`], on any replica, sees its effect.
//! - A [`ProposeError`] indicates whether the command was definitely not executed or may have been
//!   executed. If a retried command must not take effect twice, the state machine has to detect
//!   duplicates. `examples/scenarios/records.rs` shows how.
//! - All replicas apply the same commands in the same order. `apply` must therefore be
//!   deterministic: it may depend only on the state and the command, and not on a clock, a random
//!   number or the iteration order of a hash table.
//!
//! # Running replicas
//!
//! [`Network::udp`] connects replicas on any hosts over authenticated QUIC links. All replicas need
//! the same [`ClusterKey`]. [`Network::in_process`] connects replicas within one process in the
//! same way, using free ports. Tests can [cut](Network::cut) any link, either in both directions or
//! in [one direction](Network::cut_one_way).
//!
//! A replica stores its log and its latest snapshot in a directory, so it can crash at any moment
//! and restart. If data on its disk is damaged, the other replicas send that data again. If the
//! directory is lost or replaced by an older copy, the other replicas reject the replica, because
//! it has forgotten the promises that it made to them.
//!
//! Each replica has its own thread, which also runs the state machine. The futures returned by
//! [`Replica`] need a tokio runtime with the timer enabled.
//!
//! # Limits
//!
//! The cluster's membership is fixed. A snapshot is a `Vec<u8>`, so it must fit in memory alongside
//! the state.
//!
//! # Implementation
//!
//! A replica is a complete store server ([`server::Embedded`]) without client ports. The replica
//! submits each command to its server as a `set`, and the server passes the value of each `set` to
//! the state machine in log order ([`server::Program`]).

mod config;
mod error;
mod network;
mod replica;

pub use base::auth::cluster_key::ClusterKey;
pub use raft::{Index, NodeId, Term};

pub use crate::config::{ReplicaConfig, State, Status};
pub use crate::error::{Failure, ProposeError, ReadError, StartError};
pub use crate::network::Network;
pub use crate::replica::Replica;

/// The maximum size of a command in bytes. A larger command would not fit into a message between
/// replicas.
pub const MAX_COMMAND_BYTES: usize = model::limits::MAX_FRAME_BYTES - 64 * 1024;

/// The application state that a cluster of replicas keeps in sync.
pub trait StateMachine: Send + 'static {
    /// The result of applying a command.
    type Reply: Send + 'static;

    /// Applies the command of the log entry at `index`.
    ///
    /// This is called once for each command, in order. Indexes increase, but may have gaps. The
    /// implementation must be deterministic, so that all replicas reach the same state. It must
    /// handle an invalid command by returning a reply, not by panicking.
    fn apply(&mut self, index: Index, command: &[u8]) -> Self::Reply;

    /// Serializes the whole state.
    ///
    /// This is called about every [`ReplicaConfig::snapshot_entries`] entries. It runs on the
    /// replica's thread, so the replica is unresponsive until it returns.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the whole state with the contents of a snapshot.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid snapshot. The replica then stops.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError>;
}

/// The reason why a state machine could not restore a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct RestoreError(String);

impl<T: Into<String>> From<T> for RestoreError {
    fn from(why: T) -> Self {
        RestoreError(why.into())
    }
}

/// Runs the example in the manual as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../docs/reference/embed.md")]
struct Manual;
