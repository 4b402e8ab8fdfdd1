//! The cluster's list of load balancers, and the reports from which it is built.
//!
//! Only the leader changes the list, and it is not stored in the Raft log. Every server and load
//! balancer keeps the newest version that it has seen and passes it on, so the list survives as
//! long as any node is running. The *master* is the load balancer to which Redis Sentinel clients
//! are directed.

use std::net::SocketAddr;

use base::telemetry::histogram::Durations;
use model::shards::Announcement;
use serde::{Deserialize, Serialize};

/// The load balancers that are running or unexpectedly absent, and which of them is the master.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LbList {
    /// The term of the last change and the total number of changes. A higher version is newer.
    pub version: (u64, u64),
    /// The number of times that a master has been chosen.
    pub epoch: u64,
    /// The load balancers, sorted by name. A load balancer that stopped deliberately is not listed.
    pub balancers: Vec<ListedLb>,
}

/// A load balancer in the list.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListedLb {
    /// The name of the load balancer.
    pub name: String,
    /// The TCP address for clients.
    pub client: SocketAddr,
    /// The current state of the load balancer.
    pub state: LbState,
    /// Whether this load balancer can become the master.
    ///
    /// In a cluster on several hosts, a load balancer that listens only on loopback cannot.
    /// Normally, the master must also be a sentinel, which means that it speaks the Sentinel
    /// protocol. If no sentinel can be the master, a load balancer that serves Redis Cluster
    /// clients qualifies too, because those clients still need a master.
    pub may_be_master: bool,
    /// Whether sentinels report this load balancer as the master.
    pub is_master: bool,
    /// Whether all servers on this load balancer's host are standbys. If so, it becomes the master
    /// only if no other load balancer is serving.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_standby: bool,
    /// Whether another load balancer with the same name or address was added since this one last
    /// reported. If this one stays silent, the other is treated as its replacement.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_have_moved: bool,
    /// Set if the load balancer's client-facing certificate does not include the IP address of
    /// `client`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_gap: Option<CertificateGap>,
    /// The load balancer's UDP address for other nodes. Set only if the cluster has a shard layout,
    /// because only other shards need it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<SocketAddr>,
    /// The other shards to which the load balancer has no link. Another load balancer then relays
    /// the messages for those shards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreached_shards: Vec<model::shards::ShardId>,
    /// Whether the load balancer can forward requests to other shards. Set only if the cluster has a
    /// shard layout.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forwards: bool,
    /// How clients reach the load balancer, if not at `client`.
    #[serde(default, skip_serializing_if = "Announcement::is_empty")]
    pub announcement: Announcement,
}

/// Describes what a certificate lists instead of its node's IP address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CertificateGap {
    /// The certificate lists the addresses of other hosts, which suggests that clients verify
    /// addresses.
    OtherAddresses,
    /// The certificate lists only names or loopback addresses. Clients may be verifying a fixed
    /// name, as on Kubernetes.
    OnlyNames,
}

/// The lifecycle state of a load balancer.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LbState {
    /// The load balancer is serving clients.
    #[default]
    Live,
    /// The process is exiting, and its clients are waiting for the replacement process.
    Restarting,
    /// The load balancer refuses new clients and is closing its existing connections.
    Draining,
    /// The load balancer has closed all connections and is exiting.
    Stopped,
    /// The leader is not receiving reports from the load balancer.
    Silent,
}

/// A load balancer's report to the servers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LbReport {
    /// The sender's own list entry. The sender never marks itself as the master.
    pub own: ListedLb,
    /// The newest list that the sender has seen.
    pub list: LbList,
    /// The master's client address, if the sender has seen the master's process exit.
    pub gone: Option<SocketAddr>,
    /// Whether the receiver should relay this report to the leader, which the sender cannot reach.
    pub needs_relay: bool,
    /// Whether the sender cannot confirm yet that no other cluster has replaced this one as a shard.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub holds_clients: bool,
    /// The counters of the sender's client port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<LbPort>,
}

/// The counters of a load balancer's client port.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LbPort {
    /// The random id of the load balancer's process. The counters start at zero in each process.
    pub process: u64,
    /// The uptime of the process when it read the counters, in milliseconds.
    pub uptime_ms: u64,
    /// The number of open client connections.
    pub connections: u64,
    /// A histogram of the durations of all requests.
    pub request_times: Durations,
    /// The number of requests that failed with a server error.
    pub errors: u64,
}

impl LbList {
    /// Replaces this list with `other` if `other` is newer. Returns whether it was replaced.
    pub fn merge(&mut self, other: &LbList) -> bool {
        let is_newer = other.version > self.version;
        if is_newer {
            self.clone_from(other);
        }
        is_newer
    }

    /// Returns the load balancer that sentinels report as the master.
    pub fn master(&self) -> Option<&ListedLb> {
        self.balancers.iter().find(|lb| lb.is_master)
    }
}

impl ListedLb {
    /// Returns whether both entries describe the same load balancer. Both the name and the address
    /// must match, because load balancers on different hosts may share a name or a loopback
    /// address.
    pub fn is(&self, other: &ListedLb) -> bool {
        (&self.name, self.client) == (&other.name, other.client)
    }
}
