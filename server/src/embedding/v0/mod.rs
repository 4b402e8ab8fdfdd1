//! The interface for embedding programs as it was in release b67f1a9, as a thin wrapper around
//! today's replicas. New programs use the crate `store-embed`.
//!
//! Today's replicas differ in these points:
//!
//! - A replica without a folder gets a temporary one. Replicas of one process use UDP on loopback.
//! - The observer may see quick changes as one. `Applied::term` is the replica's term, which may be
//!   newer than the entry's.
//! - `propose_anywhere` fails with `NotExecuted` if there is no leader, or if the command is longer
//!   than `store_embed::MAX_COMMAND_BYTES`.
//! - A folder that cannot be used is a `StartError::Io`, unless another process has it.

#![allow(deprecated, reason = "this module provides them")]

mod config;
mod error;
mod replica;

use bytes::Bytes;

pub use super::{ReadError, RestoreError, State, StateMachine, Status};
pub use config::{Network, Observer, ReplicaConfig, Timings};
pub use error::{Failure, ProposeError, StartError};
pub use raft::{Index, NodeId, Term};
pub use replica::Replica;

/// A command that was applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// The index of its entry.
    pub index: Index,
    /// The replica's term when it applied the command.
    pub term: Term,
    /// The command.
    pub command: Bytes,
}
