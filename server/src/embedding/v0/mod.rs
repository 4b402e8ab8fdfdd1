//! The interface for embedding programs as it was in release b67f1a9, as a thin wrapper around
//! today's replicas. New programs use the crate `store-embed`.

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
