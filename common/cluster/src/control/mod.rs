//! The control messages between servers and load balancers.
//!
//! They are sent over UDP as JSON frames on `Lane::Control`. The messages are few and small, and
//! JSON is easy to read in a trace. A *fresh* server is one that has registered with a load
//! balancer but is not a member of a cluster yet.

mod balancers;
mod peer;
mod report;
mod save;

use std::net::SocketAddr;

use model::settings::{Change, ClusterSettings};
use model::version::Versions;
use serde::{Deserialize, Serialize};

use super::ids::{ClusterId, FolderId, ServerId};
use super::rivals::Claim;

pub use balancers::{CertificateGap, LbList, LbPort, LbReport, LbState, ListedLb};
pub use peer::ToPeer;
pub use report::{
    Backups, Cause, DriverCounts, HandOver, Queue, Report, SentinelInfo, Shipped, StandbyLag,
    Waiting, WatchCounts, WrittenBackup, WrittenToDisk,
};
pub use save::{FileChange, Save};

/// The first frame on every link, in both directions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The protocol versions that the sender supports. The link is refused if the two ends have
    /// none in common.
    pub versions: Versions,
    /// The identity of the sender.
    pub from: Party,
}

impl Hello {
    /// Creates a greeting from `from` that advertises this build's protocol versions.
    pub fn new(from: Party) -> Hello {
        Hello { versions: Versions::own(), from }
    }
}

/// The identity of one end of a link.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Party {
    /// A load balancer.
    LoadBalancer {
        /// The name of the load balancer, used in logs.
        name: String,
        /// The TCP address for clients.
        client: SocketAddr,
        /// A random id of the load balancer's process. Addresses are not unique enough, because
        /// load balancers that serve only their own hosts can have the same addresses.
        process: u64,
        /// The TCP address for the Sentinel protocol, if enabled.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        sentinel: Option<SocketAddr>,
    },
    /// A server that is a member of a cluster.
    Member {
        /// The id of the server's cluster.
        cluster: ClusterId,
        /// The server's id within the cluster.
        id: ServerId,
        /// The id of the server's data directory.
        folder: FolderId,
        /// The server's UDP address.
        peer: SocketAddr,
        /// The incarnations of the server's data directory, oldest first and ending with the
        /// current one.
        incarnations: Vec<Incarnation>,
        /// The state of the server's disk when its process started. Servers reject a caller that
        /// sends `None`.
        disk: Option<Reached>,
    },
    /// A server that is not a member yet, and talks only to load balancers.
    Fresh {
        /// The id of the server's data directory.
        folder: FolderId,
    },
    /// An operator's command, which sends one request to one server and is not part of the cluster.
    Operator {
        /// The self-reported identity of the operator, such as `alice@host-1`.
        name: String,
    },
}

/// One start of a server process on a data directory.
///
/// The directory records its past incarnations
/// ([`Incarnations`](super::incarnations::Incarnations)), and the membership records the newest one
/// known to the cluster. This lets the cluster tell two copies of a directory apart, because an
/// incarnation that began after the copy was made is recorded in only one of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Incarnation {
    /// The sequence number of this incarnation in its directory, starting at 1.
    pub count: u64,
    /// A random number that distinguishes copies of a directory, whose counts would otherwise be
    /// equal.
    pub nonce: u64,
}

/// How far a server's persistent state has progressed.
///
/// Values are ordered by term, and then by the end of the log as in elections. The index alone is
/// not meaningful, because a log often gets shorter when a new leader replaces its last entries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Reached {
    /// The highest term on the server's disk.
    pub term: u64,
    /// The term of the last log entry.
    pub log_term: u64,
    /// The index of the last log entry.
    pub index: u64,
}

/// The identity and addresses of a server. Encoded as JSON, this is the `info` of a Raft member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberInfo {
    /// The id of the server's data directory.
    pub folder: FolderId,
    /// The server's name, such as `srv-1`.
    pub name: String,
    /// The UDP address for other servers and load balancers.
    pub peer: SocketAddr,
    /// The TCP address for clients.
    pub client: SocketAddr,
    /// In the membership, the newest incarnation that the cluster has recorded. In a report, the
    /// incarnation of the reporting process. Format 0 calls this field `run`.
    #[serde(alias = "run")]
    pub incarnation: Option<Incarnation>,
    /// In the membership, whether the server is a standby: a learner that is never promoted, and
    /// never removed for being silent. In a report, whether the server was started with
    /// `--standby`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
}

impl MemberInfo {
    /// Returns whether `other` has the same data directory, name and addresses.
    pub fn is_found_like(&self, other: &MemberInfo) -> bool {
        let MemberInfo { folder, name, peer, client, incarnation: _, standby: _ } = self;
        (folder, name, peer, client) == (&other.folder, &other.name, &other.peer, &other.client)
    }
}

/// A member in the replicated configuration.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberRecord {
    /// The member's id.
    pub id: ServerId,
    /// Whether the member is a voter rather than a learner.
    pub voter: bool,
    /// The member's identity and addresses.
    pub info: MemberInfo,
}

impl MemberRecord {
    /// Returns whether `process` is the process that was removed, given that `self` is the record
    /// of a removed member.
    ///
    /// That is the case if it has the same data directory and its incarnation is not later than the
    /// removed one. A later incarnation was started deliberately after the removal.
    pub fn was(&self, process: &MemberInfo) -> bool {
        let count = |info: &MemberInfo| info.incarnation.map_or(0, |incarnation| incarnation.count);
        self.info.folder == process.folder && count(process) <= count(&self.info)
    }
}

/// The current role of a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The server has registered, and is waiting for a cluster to be formed or to be admitted to
    /// one.
    Fresh,
    /// The server receives the log but does not vote.
    Learner,
    /// The server follows a leader, or is waiting for one.
    Follower,
    /// The server is campaigning for leadership.
    Candidate,
    /// The server is the leader.
    Leader,
}

impl Role {
    /// Returns the lowercase name of the role.
    pub fn name(self) -> &'static str {
        match self {
            Role::Fresh => "fresh",
            Role::Learner => "learner",
            Role::Follower => "follower",
            Role::Candidate => "candidate",
            Role::Leader => "leader",
        }
    }
}

/// A problem that a running server reports about itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trouble {
    /// The server's data differs from that of the other servers. It serves nothing while it fetches
    /// the data again.
    DataDiffer,
    /// The disk has no space for the log. A leader refuses writes while it has this problem. The
    /// same applies to the following variants, up to and including `DiskFails`.
    DiskFull,
    /// The disk quota of the server's user is exhausted.
    OverQuota,
    /// The file system is read-only.
    ReadOnly,
    /// The server has reached the limit on open files.
    TooManyFiles,
    /// A file operation failed because the system is out of memory.
    NoMemory,
    /// The server lacks permission to write to its data directory.
    NoPermission,
    /// Disk writes fail for another reason, which is given in the server's log.
    DiskFails,
    /// Checkpoints cannot be written, so the log keeps growing.
    NoCheckpoint,
    /// The server has lost part of its data and is receiving it again.
    Repairing,
    /// The disk has been slow for a sustained period.
    SlowDisk,
    /// The process has stalled repeatedly for lack of CPU time.
    SlowCpu,
    /// The server's links have been slow or lossy for a sustained period.
    SlowNetwork,
}

impl Trouble {
    /// Returns whether a leader with this problem would be unable to execute writes.
    pub fn prevents_leading(self) -> bool {
        match self {
            Trouble::DataDiffer
            | Trouble::DiskFull
            | Trouble::OverQuota
            | Trouble::ReadOnly
            | Trouble::TooManyFiles
            | Trouble::NoMemory
            | Trouble::NoPermission
            | Trouble::DiskFails
            | Trouble::Repairing => true,
            Trouble::NoCheckpoint | Trouble::SlowDisk | Trouble::SlowCpu | Trouble::SlowNetwork => {
                false
            }
        }
    }

    /// Returns whether a server with this problem works correctly, but slowly.
    pub fn is_slowness(self) -> bool {
        matches!(self, Trouble::SlowDisk | Trouble::SlowCpu | Trouble::SlowNetwork)
    }

    /// Returns the kebab-case name of the problem.
    pub fn name(self) -> &'static str {
        match self {
            Trouble::DataDiffer => "data-differ",
            Trouble::DiskFull => "disk-full",
            Trouble::OverQuota => "over-quota",
            Trouble::ReadOnly => "read-only",
            Trouble::TooManyFiles => "too-many-files",
            Trouble::NoMemory => "no-memory",
            Trouble::NoPermission => "no-permission",
            Trouble::DiskFails => "disk-fails",
            Trouble::NoCheckpoint => "no-checkpoint",
            Trouble::Repairing => "repairing",
            Trouble::SlowDisk => "slow-disk",
            Trouble::SlowCpu => "slow-cpu",
            Trouble::SlowNetwork => "slow-network",
        }
    }
}

/// Messages from a server to a load balancer.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "operation")]
pub enum ToLb {
    /// The first report on a link registers the server. Further reports follow on every change, and
    /// at least every [`REPORT_INTERVAL`](model::limits::REPORT_INTERVAL).
    Report(Box<Report>),
    /// The sender is shutting down deliberately.
    Goodbye,
    /// The leader's reply to [`ToServer::Admit`].
    Admitted {
        /// The data directory id of the server that was to be admitted.
        folder: FolderId,
        /// The id of the admitted server, or the reason for the refusal.
        result: Result<ServerId, String>,
    },
    /// An operator's administrative request, for the leader to carry out.
    Operate(Order),
    /// Asks about the receiver's cluster on behalf of `store recover`. A server replies with
    /// [`ToServer::Claim`], and a load balancer with [`ToServer::Meet`].
    Survey,
    /// Asks the receiver to update its host's redis.conf or ACL file. A server replies with
    /// [`ToServer::Operated`].
    Save(Box<Save>),
    /// The reply to [`ToServer::AskSettings`].
    Settings {
        /// The sender's copy of the cluster's settings.
        settings: Box<ClusterSettings>,
    },
    /// The leader's reply to [`ToServer::Operate`].
    Operated {
        /// The number that the load balancer gave the order.
        number: u64,
        /// The outcome of the order.
        outcome: OrderOutcome,
    },
}

/// An administrative request from an operator. All orders are idempotent, and are resent until they
/// have been carried out.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "what")]
pub enum Order {
    /// Remove a server from the membership.
    Remove {
        /// The server's name or id. `#5` is always an id.
        server: String,
        /// Whether to remove the server even if few voters would remain.
        force: bool,
        /// Whether to only resolve the name ([`OrderOutcome::Removes`]) without changing anything.
        /// The operator's command then repeats the order with `#ID`, which can never refer to
        /// another server.
        only_look: bool,
    },
    /// Remove a silent load balancer from the list.
    RemoveLb {
        /// The name of the load balancer.
        name: String,
    },
    /// Transfer leadership to another server.
    Transfer {
        /// The new leader's name or id. Defaults to the most up-to-date voter.
        to: Option<String>,
    },
    /// Make these members the voters, and all others standbys.
    Switchover {
        /// The names or ids of the new voters.
        to: Vec<String>,
        /// Whether to proceed even if only one voter would remain.
        force: bool,
    },
    /// Have a server write the next scheduled backup now.
    BackUp,
    /// Set the cluster's time back to match the servers' clocks.
    ResetTime,
    /// Change the cluster's settings.
    Configure {
        /// The change to apply.
        change: Change,
    },
    /// Return the cluster's settings as JSON.
    ReadSettings,
    /// Have all servers register with an additional load balancer. This order is carried out by the
    /// load balancer that receives it.
    Introduce {
        /// The new load balancer's address for servers.
        lb: SocketAddr,
    },
}

/// The outcome of an [`Order`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "is", content = "text")]
pub enum OrderOutcome {
    /// The order has been carried out.
    Done(String),
    /// Leadership is being transferred to the named server. Repeat the order with this name until
    /// that server is the leader.
    HandsOver(String),
    /// Identifies the member that the order refers to. Unless `only_look` was set, its removal is
    /// in progress or complete.
    ///
    /// Repeat the order with `#ID` until the server is unknown, because its name may soon refer to
    /// another member.
    Removes {
        /// The member's id.
        id: ServerId,
        /// The id of the member's data directory.
        folder: FolderId,
        /// The member's name.
        name: String,
    },
    /// The server is no longer a member, and its process has been told to stop. Repeat the order
    /// until the process has exited.
    Stops(String),
    /// The order is in progress, or must be repeated.
    Pending(String),
    /// No member has that name or id.
    Unknown(String),
    /// The order is not allowed, or cannot be carried out.
    Refused(String),
}

/// Messages from a load balancer to a server.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "operation")]
pub enum ToServer {
    /// The reply to the first report on a link.
    Registered {
        /// The load balancer's name.
        lb: String,
        /// The load balancer's cluster, if it knows of one.
        cluster: Option<ClusterId>,
        /// What the server is waiting for, if it is not a member yet.
        waiting_for: Option<Waiting>,
    },
    /// The registration is refused. The server exits and reports the reason.
    Refused {
        /// The reason, and what to do about it.
        why: String,
        /// The load balancer's cluster, if any. A load balancer has no authority over the members
        /// of another cluster.
        cluster: Option<ClusterId>,
        /// Whether an operator has removed this process from the cluster. If so, the cluster has
        /// recorded the process's incarnation.
        dismissed: bool,
    },
    /// Tells the receiver to become a member of this cluster. Sent to the initial voters when a
    /// cluster is formed, and to a fresh server that the leader has admitted. The message is
    /// idempotent, and is refused by a server that holds another cluster's data.
    Adopt {
        /// The id of the cluster.
        cluster: ClusterId,
        /// The receiver's id.
        id: ServerId,
        /// The initial membership, if this message forms a cluster. Empty for a server that joins
        /// an existing cluster, which learns the membership from the log.
        voters: Vec<MemberRecord>,
        /// Whether to campaign immediately. Only set for the server that registered first.
        campaign: bool,
        /// The newest format that each of the `voters` has reported. This lets the first leader
        /// write in that format before it has been in contact with all of them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        formats: Vec<(ServerId, u32)>,
    },
    /// An operator's order, for the leader.
    Operate {
        /// The number that the sender gave the order, which is echoed in the reply.
        number: u64,
        /// The order to carry out.
        wanted: Order,
        /// The latest incarnations reported to the load balancer, which may not be in the
        /// membership yet.
        incarnations: Vec<(FolderId, Incarnation)>,
    },
    /// The outcome of an order, sent to the operator's command.
    Operated(OrderOutcome),
    /// A server's description of its cluster, sent to a rival cluster or to `store recover`. Two
    /// clusters are rivals if they descend from the same cluster through `store recover`.
    Claim(Box<Claim>),
    /// Sent instead of a refusal to a server of a rival cluster, so that it can contact this
    /// cluster's servers and decide with them which cluster keeps running.
    Meet {
        /// The UDP addresses of the servers that the sender knows.
        servers: Vec<SocketAddr>,
    },
    /// Asks for the settings whose version the server has reported.
    AskSettings,
    /// The load balancer's periodic report. Only sent to servers whose own reports include a list
    /// of load balancers.
    LbReport {
        /// The report.
        report: Box<LbReport>,
    },
    /// Tells the server to register with an additional load balancer.
    RegisterWith {
        /// The address at which that load balancer accepts servers.
        lb: SocketAddr,
    },
    /// Tells the receiver to start an election. Servers have reported that the leader of `term` has
    /// exited, and the receiver has the longest log among those servers. The receiver campaigns
    /// immediately if it still has no leader in that term.
    Campaign {
        /// The term of the leader that exited.
        term: u64,
    },
    /// Asks the leader to admit a fresh server as a learner, or to record a member's new addresses.
    /// Idempotent for each data directory.
    Admit {
        /// The server to admit.
        info: MemberInfo,
        /// The incarnations of the server's data directory as it reported them, oldest first. The
        /// leader may have recorded an incarnation that the sender does not know about.
        incarnations: Vec<Incarnation>,
    },
    /// Gives a member that has no leader the current addresses of the other servers that report to
    /// this load balancer, in case it only knows outdated ones.
    Whereabouts {
        /// The ids and UDP addresses of the other servers.
        members: Vec<(ServerId, SocketAddr)>,
    },
}
