//! The progress reports of a server's start.

use std::net::SocketAddr;
use std::path::PathBuf;

use cluster::control::{Role, Waiting};
use cluster::ids::{ClusterId, ServerId};

/// A snapshot on its way to this server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct Arriving {
    /// Bytes that have arrived.
    pub bytes: u64,
    /// The arrived part in thousandths. It is an estimate, since the total size is only known at
    /// the end.
    pub permille: u16,
}

/// Steps of a start, in the order in which they happen.
#[derive(Clone, PartialEq, Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case", tag = "step")]
pub enum Progress {
    /// The server has read its disk and serves on its sockets.
    Serving {
        /// For clients.
        client: SocketAddr,
        /// For servers and load balancers.
        peer: SocketAddr,
        /// Entries that were replayed from the log-file.
        replayed: u64,
        /// The format of the replayed data. Releases before format 8 do not report it.
        #[serde(default)]
        format: u32,
    },
    /// A load balancer has accepted the registration.
    Registered {
        /// The load balancer.
        lb: SocketAddr,
        /// The reason why a fresh server has no cluster yet.
        waiting_for: Option<Waiting>,
    },
    /// The server is a member of a cluster and knows its role.
    Member {
        /// The cluster.
        cluster: ClusterId,
        /// The server's id.
        id: ServerId,
        /// The server's role.
        role: Role,
    },
    /// The cluster had removed the server and has admitted it again under another id. The server
    /// keeps its data.
    Rejoins {
        /// The id before.
        before: ServerId,
        /// The id from now on.
        id: ServerId,
    },
    /// The server receives the data that it lacks. This step repeats, less often the longer it
    /// takes.
    Syncing {
        /// The last applied entry.
        applied: u64,
        /// The highest commit index that the leader has told.
        commit: u64,
        /// The arriving snapshot, if there is one.
        snapshot: Option<Arriving>,
    },
    /// The server votes, and has everything that the leader had committed. The start is over.
    Voter {
        /// The server's id.
        id: ServerId,
        /// The server's role.
        role: Role,
        /// Members with this server's addresses, which it replaces. They can no longer be reached
        /// there.
        replaces: Vec<ServerId>,
        /// The cluster's format. Releases before format 8 do not report it.
        #[serde(default)]
        format: u32,
    },
    /// The server is a standby, and has everything that the leader had committed. The start is over.
    Standby {
        /// The server's id.
        id: ServerId,
        /// The cluster's format. Releases before format 8 do not report it.
        #[serde(default)]
        format: u32,
    },
    /// The disk is damaged. The other servers send what is missing.
    Repairing {
        /// The damage, and its consequences.
        what: String,
    },
    /// The disk is so damaged that the server must not return under its old id. Its data were set
    /// aside, and it joins as a new server.
    SetAside {
        /// The damage.
        why: String,
        /// The folder that has the data now.
        aside: PathBuf,
    },
    /// An operator has removed the server from the cluster, and it ends.
    Removed,
    /// The server cannot reach a load balancer for a long time, or cannot register with it. It
    /// keeps trying.
    NotRegistered {
        /// The load balancer.
        lb: SocketAddr,
        /// Whether it answered and does not fit: it has another key or version, or is no load
        /// balancer.
        refuses: bool,
        /// The reason, and what to do about it.
        why: String,
    },
}
