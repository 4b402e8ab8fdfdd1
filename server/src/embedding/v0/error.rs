//! The errors of release b67f1a9, and how today's become them.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use base::os::folder_lock::FolderLockError;
use storage::log_file::LogError;

use super::NodeId;
use crate::embedding;

/// The reason why a replica cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The id is not one of the cluster's.
    #[error("{}", embedding::StartError::NotAMember(*.0))]
    NotAMember(NodeId),
    /// A replica with this id runs in this process.
    #[error("{}", embedding::StartError::Running(*.0))]
    Running(NodeId),
    /// The replica ran without a folder before.
    #[error("{0} had no folder and has forgotten its votes: give replicas that restart a folder")]
    Forgotten(NodeId),
    /// The timings do not fit together.
    #[error("the election timeout must be a range that begins above the heartbeat")]
    Timings,
    /// No longer returned: a replica has a runtime of its own.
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
    /// Another process has the folder.
    #[error(transparent)]
    Folder(#[from] FolderLockError),
    /// The folder, or what is in it, cannot be used.
    #[error("cannot use {}: {source}", path.display())]
    Io {
        /// The folder.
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
        /// What is wrong with it.
        what: String,
    },
    /// No longer returned: see [`StartError::Io`].
    #[error("{} was written by a cluster of other members", .0.display())]
    OtherMembers(PathBuf),
}

impl StartError {
    pub(super) fn of(error: embedding::StartError, dir: &Path) -> Self {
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

/// The reason why a command has no reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProposeError {
    /// Not executed: this replica does not lead.
    #[error("not executed: {}", leader.map_or_else(
        || "no leader is known, try again in a moment".to_owned(),
        |leader| format!("this replica does not lead, ask {leader}"),
    ))]
    NotLeader {
        /// The leader, if the replica knows one.
        leader: Option<NodeId>,
    },
    /// No longer returned: a command waits for room until its deadline.
    #[error("not executed: too many bytes wait to be committed")]
    Busy,
    /// Not executed: no leader took the command in time, or it is too long for a message.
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
    /// Its disk failed.
    #[error("{0}")]
    Disk(String),
    /// The state machine refused a snapshot, or the cluster refused the replica's folder.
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
