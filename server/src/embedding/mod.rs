//! Replicates the state machine of another program. The `store-embed` crate re-exports and
//! documents this API. The code lives here because this crate still exports [`v0`], the API of
//! release b67f1a9, as `embed`.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `replica` | the handle that programs use, and the thread that runs its server |
//! | `network` | the members of a cluster, and simulated partitions between them |

mod config;
mod error;
mod network;
mod replica;

use raft::Index;

pub use config::{ReplicaConfig, State, Status};
pub use error::{Failure, ProposeError, ReadError, StartError};
pub use network::Network;
pub use replica::Replica;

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
