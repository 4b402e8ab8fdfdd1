//! Replicates a state machine of your own.
//!
//! You write a [`StateMachine`], which applies one command after the other. Each server of a
//! cluster runs a [`Replica`] of it. The replicas agree on the order of the commands, so all of
//! them go through the same states. The cluster continues as long as a majority of the replicas
//! runs and can talk.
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
//! #   // As a test, it shares the machine with others.
//! #   let [election_timeout, deadline] = [5, 60].map(std::time::Duration::from_secs);
//! #   let config = ReplicaConfig { election_timeout, deadline, ..config };
//!     Replica::start(id, config, Counter::default())
//! };
//! let replicas = [start(NodeId(1))?, start(NodeId(2))?, start(NodeId(3))?];
//!
//! // Any replica takes commands, and finds the leader.
//! assert_eq!(replicas[0].propose("three").await?, 5);
//! assert_eq!(replicas[1].propose("ab").await?, 7);
//! // A read needs no command.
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
//! # What is promised
//!
//! - When [`Replica::propose`] returns a reply, a majority has the command on disk. Every later
//!   [`Replica::read`], on any replica, sees its effect.
//! - [`ProposeError`] says whether the command was certainly not executed, or may have been. If a
//!   command must not take effect twice, the state machine has to recognise a repetition: see
//!   `examples/scenarios/records.rs`.
//! - All replicas apply the same commands in the same order. So `apply` must depend on the state
//!   and the command alone, not on a clock, a random number or the order of a hash table.
//!
//! # Where replicas live
//!
//! [`Network::udp`] connects replicas on any hosts, by authenticated QUIC links. All need the same
//! [`ClusterKey`]. [`Network::in_process`] does the same for replicas of one process, on free ports.
//! Tests can [cut](Network::cut) any link, in both directions or in [one](Network::cut_one_way).
//!
//! A replica keeps its log and its newest snapshot in a folder. So it can crash at any moment, and
//! start again. If the disk has damaged something, the other replicas send it again. If the folder
//! is lost, or replaced by an older copy, the others turn the replica away: it has forgotten what it
//! promised them.
//!
//! Each replica has a thread, which also runs the state machine. The futures of [`Replica`] need a
//! tokio runtime with a timer.
//!
//! # Limits
//!
//! The members are fixed. A snapshot is a `Vec<u8>`, so it must fit into memory beside the state.
//!
//! # Inside
//!
//! A replica is a whole store server ([`server::Embedded`]) without ports for clients. A command is
//! a `set` that the replica asks of its server. The server gives the value of each `set` to the state
//! machine, in the order of the log ([`server::Program`]). The code is in
//! [`server::embedding`].

pub use base::auth::cluster_key::ClusterKey;
pub use raft::{Index, NodeId, Term};
pub use server::embedding::{
    Failure, MAX_COMMAND_BYTES, Network, ProposeError, ReadError, Replica, ReplicaConfig,
    RestoreError, StartError, State, StateMachine, Status,
};

/// The example of the manual is a test.
#[cfg(doctest)]
#[doc = include_str!("../../docs/reference/embed.md")]
struct Manual;
