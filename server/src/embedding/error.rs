//! Errors, and what to do about them.

use std::io;
use std::net::SocketAddr;

use raft::NodeId;
use replica::control::Ending;

/// The reason why a replica cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The id is not one of the cluster's.
    #[error("{0} is not a member of the network: give one of the ids that it was made with")]
    NotAMember(NodeId),
    /// A replica with this id runs in this process.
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
    /// There is no thread for the replica.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    /// The folder cannot be used: another process has it, it belongs to another replica, the disk
    /// fails, or the state machine cannot take what is in it.
    #[error("{0}")]
    Folder(String),
    /// The state machine panicked when it was given its snapshot.
    #[error("the state machine panicked while it took its snapshot: see its message")]
    Panicked,
}

/// The reason why a command has no reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProposeError {
    /// Not executed: the command is longer than [`MAX_COMMAND_BYTES`](super::MAX_COMMAND_BYTES).
    #[error("not executed, because the command has {0} bytes: split it")]
    TooLarge(
        /// Its length in bytes.
        usize,
    ),
    /// Not executed: no leader has taken the command.
    #[error("not executed, because no leader took the command in time: propose it again")]
    NotExecuted,
    /// The command may or may not be executed, now or later.
    #[error(
        "the outcome is unknown: the deadline passed, or the replica skipped ahead by a snapshot; \
         look whether the command took effect before it is proposed again"
    )]
    OutcomeUnknown,
    /// The replica has stopped. If it had taken the command, the outcome is unknown.
    #[error("the replica has stopped, the outcome is unknown: ask another one")]
    Stopped,
}

/// The reason why a read has no answer. Reads change nothing, so they can be repeated.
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
    /// Its disk failed, or held something else than those of the others. Started again, the replica
    /// recovers from what is on its disk and from the others.
    #[error("{0}")]
    Disk(String),
    /// It must not go on until somebody has looked at it. For example, the state machine refused a
    /// snapshot of the leader, or the folder is an older copy.
    #[error("{0}")]
    Refused(String),
    /// The state machine panicked.
    #[error("the replica's thread panicked, most likely in its state machine: see its message")]
    Panicked,
}

impl Failure {
    pub(super) fn of(ending: Ending) -> Result<(), Self> {
        match ending {
            Ending::Stopped | Ending::Rejoins(_) => Ok(()),
            Ending::Restart(why) => Err(Failure::Disk(why.to_string())),
            Ending::Superseded { by, .. } => {
                Err(Failure::Refused(format!("cluster {by} has taken its place")))
            }
            Ending::Removed(why) | Ending::Refused(why) => Err(Failure::Refused(why)),
        }
    }
}
