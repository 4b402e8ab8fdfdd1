//! The progress reports that a starting server sends to the command that started it, so that the
//! command can show them and knows when startup is complete.

use std::net::SocketAddr;
use std::path::PathBuf;

use cluster::control::{Role, Waiting};
use cluster::ids::{ClusterId, ServerId};

/// The progress of a snapshot that this server is receiving.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct SnapshotProgress {
    /// The number of bytes received so far.
    pub bytes: u64,
    /// The fraction received, in thousandths. This is an estimate, because the total size is known
    /// only at the end.
    pub permille: u16,
}

/// The steps of a server's startup, in the order in which they happen.
#[derive(Clone, PartialEq, Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case", tag = "step")]
pub enum StartupStep {
    /// The server has read its disk and is listening on its sockets.
    Serving {
        /// The address for clients.
        client: SocketAddr,
        /// The address for other servers and load balancers.
        peer: SocketAddr,
        /// The number of entries replayed from the log-file.
        replayed: u64,
        /// The format of the replayed data.
        format: u32,
    },
    /// A load balancer has accepted the registration.
    Registered {
        /// The load balancer's address.
        lb: SocketAddr,
        /// The reason why a fresh server has no cluster yet.
        waiting_for: Option<Waiting>,
    },
    /// The server is a member of a cluster and knows its role.
    Member {
        /// The cluster's ID.
        cluster: ClusterId,
        /// The server's id.
        id: ServerId,
        /// The server's role.
        role: Role,
    },
    /// The cluster had removed the server and has readmitted it under a new ID. The server keeps
    /// its data.
    Rejoins {
        /// The previous ID.
        before: ServerId,
        /// The new ID.
        id: ServerId,
    },
    /// The server is receiving the data that it lacks. This step is reported repeatedly, at
    /// increasing intervals.
    Syncing {
        /// The index of the last applied entry.
        applied: u64,
        /// The highest commit index received from the leader.
        commit: u64,
        /// The snapshot being received, if any.
        snapshot: Option<SnapshotProgress>,
    },
    /// The server is a voter and has everything that the leader had committed. Startup is complete.
    Voter {
        /// The server's id.
        id: ServerId,
        /// The server's role.
        role: Role,
        /// The former members that this server has replaced. Each had this server's peer address or
        /// its name.
        replaces: Vec<ServerId>,
        /// The cluster's format.
        format: u32,
    },
    /// The server is a standby and has everything that the leader had committed. Startup is
    /// complete.
    Standby {
        /// The server's id.
        id: ServerId,
        /// The cluster's format.
        format: u32,
    },
    /// The data on disk is damaged, and the other servers will send what is missing.
    Repairing {
        /// A description of the damage and its consequences.
        what: String,
    },
    /// The data on disk is so damaged that the server must not return under its old ID. The data
    /// was moved aside, and the server joins as a new member.
    SetAside {
        /// A description of the damage.
        why: String,
        /// The directory that the data was moved to.
        aside: PathBuf,
    },
    /// An operator has removed the server from the cluster, and it is shutting down.
    Removed,
    /// The server has been unable to reach or register with a load balancer for a long time. It
    /// keeps trying.
    NotRegistered {
        /// The load balancer's address.
        lb: SocketAddr,
        /// Whether the other end responded but is incompatible: it has a different key or version,
        /// or is not a load balancer.
        refuses: bool,
        /// The reason, and what to do about it.
        why: String,
    },
}
