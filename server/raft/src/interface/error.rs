//! The reasons for which the Raft core refuses a request from its driver. These occur in normal
//! operation, and leave the state unchanged.

use core::fmt;

use super::types::NodeId;

/// The reason why a proposal was refused. Nothing was appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProposeError {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if this replica knows it.
        leader: Option<NodeId>,
    },
    /// A leadership transfer is in progress. It completes or is abandoned within an election
    /// timeout.
    Transferring,
    /// The uncommitted entries have reached `Config::max_uncommitted_bytes`.
    Full,
}

/// The reason why a membership change was refused. Nothing was appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeError {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if this replica knows it.
        leader: Option<NodeId>,
    },
    /// A leadership transfer is in progress.
    Transferring,
    /// The previous change is not committed yet.
    InFlight,
    /// The leader has not yet committed an entry of its own term, so the change could conflict with
    /// an uncommitted change by an earlier leader.
    NoCurrentTermCommit,
    /// No member has this id.
    Unknown(NodeId),
    /// The member is already a voter.
    AlreadyVoter(NodeId),
    /// The learner is too far behind the leader to be promoted.
    Lagging(NodeId),
    /// The last voter cannot be removed.
    LastVoter(NodeId),
}

/// The reason why a leadership transfer was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransferError {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if this replica knows it.
        leader: Option<NodeId>,
    },
    /// Another transfer is in progress.
    InProgress {
        /// The target of that transfer.
        to: NodeId,
    },
    /// The named replica is not a voter.
    NotVoter(NodeId),
    /// No other voter has replied recently.
    NoCandidate,
}

fn write_leader(f: &mut fmt::Formatter<'_>, leader: Option<NodeId>) -> fmt::Result {
    match leader {
        Some(leader) => write!(f, "not the leader: ask {leader}"),
        None => f.write_str("not the leader, and no leader is known: try again later"),
    }
}

impl fmt::Display for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ProposeError::NotLeader { leader } => write_leader(f, *leader),
            ProposeError::Transferring => {
                f.write_str("leadership is being handed over: try again in a moment")
            }
            ProposeError::Full => {
                f.write_str("too many bytes wait to be committed: try again later")
            }
        }
    }
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChangeError::NotLeader { leader } => write_leader(f, *leader),
            ChangeError::Transferring => {
                f.write_str("leadership is being handed over: try again in a moment")
            }
            ChangeError::InFlight => {
                f.write_str("the membership change before is not committed yet: try again later")
            }
            ChangeError::NoCurrentTermCommit => {
                f.write_str("the leader has not committed an entry yet: try again in a moment")
            }
            ChangeError::Unknown(id) => write!(f, "{id} is not a member"),
            ChangeError::AlreadyVoter(id) => write!(f, "{id} is a voter already"),
            ChangeError::Lagging(id) => {
                write!(f, "{id} is too far behind to be made a voter: wait until it has caught up")
            }
            ChangeError::LastVoter(id) => {
                write!(f, "{id} is the last voter: add another one before removing it")
            }
        }
    }
}

impl fmt::Display for TransferError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TransferError::NotLeader { leader } => write_leader(f, *leader),
            TransferError::InProgress { to } => {
                write!(f, "leadership is being handed to {to} already: wait for the outcome")
            }
            TransferError::NotVoter(id) => write!(f, "{id} is not a voter, so it cannot lead"),
            TransferError::NoCandidate => {
                f.write_str("no other voter has been heard lately: nobody could take over")
            }
        }
    }
}

impl core::error::Error for ProposeError {}
impl core::error::Error for ChangeError {}
impl core::error::Error for TransferError {}
