//! The messages between servers and load balancers, sent over UDP as JSON frames on
//! `Lane::Control`. They are few and small, and easy to read in a
//! trace.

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
    /// The versions that the sender speaks. If they share none, there is no link.
    pub versions: Versions,
    /// The sender.
    pub from: Party,
}

impl Hello {
    /// The hello of this program as `from`.
    pub fn new(from: Party) -> Hello {
        Hello { versions: Versions::own(), from }
    }
}

/// One end of a link.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Party {
    /// A load balancer.
    LoadBalancer {
        /// Its name, for logs.
        name: String,
        /// Its TCP address for clients.
        client: SocketAddr,
        /// Drawn at random by its process. Its addresses do not identify it: several that only serve
        /// their own hosts have the same.
        process: u64,
        /// Its TCP address for Sentinel's protocol, if it has one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        sentinel: Option<SocketAddr>,
    },
    /// A server that is a member of a cluster.
    Member {
        /// The cluster.
        cluster: ClusterId,
        /// Its id in the cluster.
        id: ServerId,
        /// Its folder.
        folder: FolderId,
        /// Its UDP address.
        peer: SocketAddr,
        /// The incarnations of its folder, oldest first, the sender's own last.
        incarnations: Vec<Incarnation>,
        /// How far its disk had come when its process started. Earlier releases may send `None`
        /// before they have read it, which servers refuse.
        disk: Option<Reached>,
    },
    /// A server that is not a member yet, and talks only to load balancers.
    Fresh {
        /// Its folder.
        folder: FolderId,
    },
    /// An operator's command. It asks one thing of one server, and is not part of the cluster.
    Operator {
        /// Who runs the command, as it says itself: `alice@host-1`.
        name: String,
    },
}

/// One start of a server's process on a folder.
///
/// The folder records its past incarnations ([`Incarnations`](super::incarnations::Incarnations)).
/// The membership records the newest one that the cluster has noted. So the cluster can tell two
/// copies of a folder apart: only one of them can have run last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Incarnation {
    /// One more than the count of the folder's previous incarnation. The first one has 1.
    pub count: u64,
    /// Drawn at random, because incarnations of two copies of a folder have the same counts.
    pub nonce: u64,
}

/// How far a server has come. The higher term counts, and in the same term the end of the log, as
/// in elections. Its index alone says little: a log often gets shorter when a new leader replaces
/// its last entries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Reached {
    /// The highest term on its disk.
    pub term: u64,
    /// The term of the last entry of its log.
    pub log_term: u64,
    /// The index of that entry.
    pub index: u64,
}

/// How to find a server. This is the `info` of a Raft member, as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberInfo {
    /// Its folder.
    pub folder: FolderId,
    /// Its name, e.g. `srv-1`.
    pub name: String,
    /// Its UDP address for servers and load balancers.
    pub peer: SocketAddr,
    /// Its TCP address for clients.
    pub client: SocketAddr,
    /// In the membership: the newest incarnation that the cluster has noted. In a report: the
    /// incarnation that reports. Format 0 calls it `run`.
    #[serde(alias = "run")]
    pub incarnation: Option<Incarnation>,
    /// In the membership: it is a learner that is neither promoted, nor removed for its silence. In a
    /// report: it was started with `--standby`. Since version 6.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
}

impl MemberInfo {
    /// Whether `other` has the same folder, name and addresses.
    pub fn is_found_like(&self, other: &MemberInfo) -> bool {
        let MemberInfo { folder, name, peer, client, incarnation: _, standby: _ } = self;
        (folder, name, peer, client) == (&other.folder, &other.name, &other.peer, &other.client)
    }
}

/// A member in the replicated configuration.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberRecord {
    /// Its id.
    pub id: ServerId,
    /// Whether it votes. Otherwise it is a learner.
    pub voter: bool,
    /// How to find it.
    pub info: MemberInfo,
}

impl MemberRecord {
    /// Whether this removed member was the process that reports `process`.
    ///
    /// It was if the folder is the same and the incarnation is not later than the removed one. A
    /// later incarnation was started on purpose after the removal.
    pub fn was(&self, process: &MemberInfo) -> bool {
        let count = |info: &MemberInfo| info.incarnation.map_or(0, |incarnation| incarnation.count);
        self.info.folder == process.folder && count(process) <= count(&self.info)
    }
}

/// The current role of a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// It has registered, and waits for the cluster to be formed or for its admission.
    Fresh,
    /// It receives the log without voting.
    Learner,
    /// It follows a leader, or waits for one.
    Follower,
    /// It campaigns.
    Candidate,
    /// It leads.
    Leader,
}

impl Role {
    /// The role as one word.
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

/// A problem of a running server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trouble {
    /// Its data differ from those of the others. It serves nothing, and fetches the data again.
    DataDiffer,
    /// Its disk has no room for the log. With this and the next six problems, a leader refuses
    /// writes.
    DiskFull,
    /// The quota of its user is used up.
    OverQuota,
    /// Its file system is read-only.
    ReadOnly,
    /// It cannot open more files.
    TooManyFiles,
    /// The system has no memory for its files.
    NoMemory,
    /// It has no permission to write to its folder.
    NoPermission,
    /// Its disk refuses for another reason, which the server's log names.
    DiskFails,
    /// No checkpoint can be written, so the log-file grows.
    NoCheckpoint,
    /// It has lost a part of its data, and is receiving it again.
    Repairing,
    /// Its disk has been slow for a while.
    SlowDisk,
    /// Its process has often stood still for a while, for want of CPU.
    SlowCpu,
    /// Its links have been slow for a while, or have lost packets.
    SlowNetwork,
}

impl Trouble {
    /// Whether a leader with this problem could not execute writes.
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

    /// Whether a server with this problem is alive and well, but slow.
    pub fn is_slowness(self) -> bool {
        matches!(self, Trouble::SlowDisk | Trouble::SlowCpu | Trouble::SlowNetwork)
    }

    /// The problem as one word.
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
    /// The sender stops on purpose.
    Goodbye,
    /// A leader's answer to [`ToServer::Admit`].
    Admitted {
        /// The folder of the server to admit.
        folder: FolderId,
        /// The id of the admitted server, or the reason for the refusal.
        result: Result<ServerId, String>,
    },
    /// An operator's order for the leader.
    Operate(Order),
    /// From `store recover`, since version 7. A server answers with [`ToServer::Claim`], a load
    /// balancer with [`ToServer::Meet`].
    Survey,
    /// From another node, since version 7. A server answers with [`ToServer::Operated`].
    Save(Box<Save>),
    /// The answer to [`ToServer::AskSettings`].
    Settings {
        /// The cluster's settings, as the sender has them.
        settings: Box<ClusterSettings>,
    },
    /// A leader's answer to [`ToServer::Operate`].
    Operated {
        /// The load balancer's number of the order.
        number: u64,
        /// The outcome of the order.
        outcome: OrderOutcome,
    },
}

/// An operator's order. All orders are idempotent, so they are repeated until they are carried out.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "what")]
pub enum Order {
    /// Remove a server from the membership.
    Remove {
        /// The server's name or id. `#5` is always an id.
        server: String,
        /// Remove it even if few voters are left.
        force: bool,
        /// Only say which server is meant ([`OrderOutcome::Removes`]), and change nothing. The
        /// operator's command then repeats its order with `#ID`, which never means another server.
        only_look: bool,
    },
    /// Forget a silent load balancer. Since version 5.
    RemoveLb {
        /// Its name.
        name: String,
    },
    /// Hand leadership over to another server.
    Transfer {
        /// The new leader's name or id. The default is the voter that is furthest along.
        to: Option<String>,
    },
    /// Make these members the voters, and all others standbys. Since version 6.
    Switchover {
        /// Their names or ids.
        to: Vec<String>,
        /// Do it even if a single voter is left.
        force: bool,
    },
    /// Have a server write the next scheduled backup now.
    BackUp,
    /// Set the cluster's time back to that of the servers' clocks.
    ResetTime,
    /// Change the cluster's settings.
    Configure {
        /// The change.
        change: Change,
    },
    /// Tell the cluster's settings, as JSON.
    ReadSettings,
    /// Have all servers register with this load balancer, too. The load balancer that gets the order
    /// carries it out.
    Introduce {
        /// The new load balancer's address for servers.
        lb: SocketAddr,
    },
}

/// The outcome of an [`Order`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "is", content = "text")]
pub enum OrderOutcome {
    /// The order is carried out.
    Done(String),
    /// Leadership is going to this server. Repeat the order with this name until it leads.
    HandsOver(String),
    /// This member is meant. Its removal is under way or done, unless the order was only a look.
    ///
    /// Repeat the order with `#ID` until the server is unknown, because its name may soon mean
    /// another member.
    Removes {
        /// Its id.
        id: ServerId,
        /// Its folder.
        folder: FolderId,
        /// Its name.
        name: String,
    },
    /// The server is no longer a member, and its process is told to stop. Repeat the order until
    /// the process is gone.
    Stops(String),
    /// The order is under way, or has to be repeated.
    Pending(String),
    /// No member has that name or id.
    Unknown(String),
    /// The order must not be carried out, or cannot.
    Refused(String),
}

/// Messages from a load balancer to a server.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "operation")]
pub enum ToServer {
    /// The answer to the first report on a link.
    Registered {
        /// The load balancer's name.
        lb: String,
        /// Its cluster, if it knows one.
        cluster: Option<ClusterId>,
        /// What the server waits for, if it is fresh.
        waiting_for: Option<Waiting>,
    },
    /// The registration is refused. The server stops with this reason.
    Refused {
        /// The reason, and what to do about it.
        why: String,
        /// The load balancer's cluster, if it has one. It cannot judge who belongs to another
        /// cluster.
        cluster: Option<ClusterId>,
        /// Whether an operator has removed this process. The cluster has then noted its
        /// incarnation.
        dismissed: bool,
    },
    /// Become a member of this cluster. Sent to the first voters when a cluster is formed, and to a
    /// fresh server that the leader has admitted. Idempotent. A server with another cluster's data
    /// refuses.
    Adopt {
        /// The cluster.
        cluster: ClusterId,
        /// The receiver's id.
        id: ServerId,
        /// The first membership, if this forms a cluster. Empty for a server that joins one and
        /// learns the membership from its log.
        voters: Vec<MemberRecord>,
        /// Whether to campaign at once. Only the server that registered first is told to.
        campaign: bool,
        /// The newest format that each of the `voters` has reported. So the first leader need not meet
        /// them all before it writes in that format.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        formats: Vec<(ServerId, u32)>,
    },
    /// An operator's order, for the leader.
    Operate {
        /// The sender's number of the order.
        number: u64,
        /// The order.
        wanted: Order,
        /// The latest incarnations that the load balancer has heard of. The membership may not have
        /// the newest ones yet.
        incarnations: Vec<(FolderId, Incarnation)>,
    },
    /// For an operator's command: the outcome of its order.
    Operated(OrderOutcome),
    /// From a server, for a rival or for `store recover`. Since version 7.
    Claim(Box<Claim>),
    /// For a server of a rival cluster, in place of a refusal: the servers decide which cluster stays.
    /// Since version 7.
    Meet {
        /// The UDP addresses of the servers that the sender knows.
        servers: Vec<SocketAddr>,
    },
    /// Send the settings whose version was in the report.
    AskSettings,
    /// The sender's regular report, for a server that reports a list of load balancers.
    LbReport {
        /// The report.
        report: Box<LbReport>,
    },
    /// Register with this load balancer, too.
    RegisterWith {
        /// Its address for servers.
        lb: SocketAddr,
    },
    /// The leader of this term is gone, and the receiver has the longest log of the servers that
    /// say so. It campaigns at once if it still has no leader in that term.
    Campaign {
        /// The term of the gone leader.
        term: u64,
    },
    /// For the leader: admit a fresh server as a learner, or record the new addresses of a member.
    /// Idempotent for each folder.
    Admit {
        /// The server to admit.
        info: MemberInfo,
        /// The incarnations of its folder, oldest first, as the server has reported them. The
        /// leader may have noted one that the sender does not know of.
        incarnations: Vec<Incarnation>,
    },
    /// For a member without a leader: the current addresses of the other servers that report here.
    /// The member may only know their old addresses.
    Whereabouts {
        /// The ids and UDP addresses of the other servers.
        members: Vec<(ServerId, SocketAddr)>,
    },
}
