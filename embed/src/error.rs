//! The error types of embedded replicas.

use std::io;
use std::net::SocketAddr;

use raft::NodeId;
use server::ExitReason;

/// The reason why a replica cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The id is not a member of the network.
    #[error(
        "{0} is not a member of the network: use one of the ids that the network was created \
         with"
    )]
    NotAMember(NodeId),
    /// A replica with this id is already running in this process.
    #[error("{0} is running already: stop it, and wait until it has stopped")]
    Running(NodeId),
    /// The replica's address cannot be used.
    #[error("cannot use UDP address {address}: {source}; is it taken, or not of this host?")]
    Socket {
        /// The address, as it was configured.
        address: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// The replica's thread or runtime could not be created.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    /// The directory cannot be used: another process holds it, it belongs to another replica, the
    /// disk has failed, or the state machine rejected the stored state.
    #[error("{0}")]
    Folder(String),
    /// The state machine panicked while restoring its snapshot.
    #[error("the state machine panicked while restoring its snapshot: see the panic message")]
    Panicked,
}

/// The reason why a proposed command produced no reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProposeError {
    /// The command was not executed, because it is longer than
    /// [`MAX_COMMAND_BYTES`](crate::MAX_COMMAND_BYTES).
    #[error("not executed, because the command has {0} bytes: split it")]
    TooLarge(
        /// The length of the command in bytes.
        usize,
    ),
    /// The command was not executed, because no leader accepted it in time.
    #[error("not executed, because no leader accepted the command in time: propose it again")]
    NotExecuted,
    /// The command may or may not be executed, now or later.
    #[error(
        "the outcome is unknown: the deadline passed, or the replica skipped ahead by \
             installing a snapshot; check whether the command took effect before proposing it \
             again"
    )]
    OutcomeUnknown,
    /// The replica has stopped. If it had accepted the command, the outcome is unknown.
    #[error("the replica has stopped, the outcome is unknown: ask another one")]
    Stopped,
}

/// The reason why a read failed. Reads change nothing, so they are safe to retry.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadError {
    /// No leader answered before the deadline.
    #[error("no leader answered: try again in a moment")]
    NoLeader,
    /// The replica has stopped.
    #[error("the replica has stopped: ask another one")]
    Stopped,
}

/// The reason why a replica stopped by itself.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Failure {
    /// The replica's disk failed, or its data differed from that of the other replicas. When
    /// restarted, the replica recovers from its disk and from the other replicas.
    #[error("{0}")]
    Disk(String),
    /// The replica must not continue until an operator has investigated. For example, the state
    /// machine rejected a snapshot from the leader, or the directory is an outdated copy.
    #[error("{0}")]
    Refused(String),
    /// The state machine panicked.
    #[error(
        "the replica's thread panicked, most likely in its state machine: see the panic message"
    )]
    Panicked,
}

impl Failure {
    pub(crate) fn of(ending: ExitReason) -> Result<(), Self> {
        match ending {
            ExitReason::Stopped | ExitReason::Rejoins(_) => Ok(()),
            ExitReason::Restart(reason) => Err(Failure::Disk(reason.to_string())),
            ExitReason::Superseded { by, .. } => {
                Err(Failure::Refused(format!("cluster {by} has taken its place")))
            }
            ExitReason::Removed(reason) | ExitReason::Refused(reason) => {
                Err(Failure::Refused(reason))
            }
        }
    }
}
