//! Replicas of another program's state machine. The crate `store-embed` exports and explains them.
//! They are here because [`v0`], their interface in release b67f1a9, is `embed` of this crate.
//!
//! | module | contents |
//! | --- | --- |
//! | `replica` | the handle that programs use, and the thread of its server |
//! | `network` | the members, and cuts between them |

mod config;
mod error;
mod network;
mod replica;
#[deprecated(note = "use the crate `store-embed`: docs/reference/compatibility.md maps the names")]
pub mod v0;

use raft::Index;

pub use config::{ReplicaConfig, State, Status};
pub use error::{Failure, ProposeError, ReadError, StartError};
pub use network::Network;
pub(crate) use replica::Hooks;
pub use replica::Replica;

/// Longest command in bytes. A longer one would not fit into a message between replicas.
pub const MAX_COMMAND_BYTES: usize = model::limits::MAX_FRAME_BYTES - 64 * 1024;

/// The state that is replicated.
pub trait StateMachine: Send + 'static {
    /// The answer to a command.
    type Reply: Send + 'static;

    /// Applies the command of the entry at `index`. This is called once for each command, in order,
    /// with ascending indexes that have gaps. It must do the same on all replicas. It must not
    /// panic because of a senseless command, but answer it.
    fn apply(&mut self, index: Index, command: &[u8]) -> Self::Reply;

    /// Returns the whole state as bytes. This is called about every
    /// [`ReplicaConfig::snapshot_entries`] entries, on the replica's thread: while it runs, the
    /// replica answers nobody.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the whole state by that of a snapshot.
    ///
    /// # Errors
    /// When the bytes are no snapshot. The replica then stops.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError>;
}

/// The reason why bytes are no snapshot of a state machine.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct RestoreError(String);

impl<T: Into<String>> From<T> for RestoreError {
    fn from(why: T) -> Self {
        RestoreError(why.into())
    }
}
