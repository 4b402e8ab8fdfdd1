//! The cluster's list of its load balancers, and what each one reports for it.
//!
//! Only the leader changes the list. It is in no log: every server and load balancer keeps the newest
//! version that it has seen, and passes it on. So it lasts while one node runs.

use std::net::SocketAddr;

use base::telemetry::histogram::Durations;
use serde::{Deserialize, Serialize};

/// The load balancers that run or are missed, and the one that sentinels name.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LbList {
    /// The term of the last change, and the number of changes. The higher version is the newer.
    pub version: (u64, u64),
    /// How often a master was named.
    pub epoch: u64,
    /// The load balancers, by name. One that has stopped on purpose is not among them.
    pub balancers: Vec<ListedLb>,
}

/// A load balancer in the list.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListedLb {
    /// Its name.
    pub name: String,
    /// Its TCP address for clients.
    pub client: SocketAddr,
    /// What it does.
    pub state: LbState,
    /// Whether it may be the master: it serves clients of all hosts, and is a sentinel. If there is no
    /// sentinel, cluster clients need any other one.
    pub may_be_master: bool,
    /// Whether sentinels name it.
    pub is_master: bool,
    /// Whether all servers on its host are standbys. Sentinels then name it only if no other serves.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_standby: bool,
    /// Whether another one with its name or its address was added since its last report. If it stays
    /// silent, that one is its successor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_have_moved: bool,
    /// Set if its certificate for clients lacks the IP address of `client`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_gap: Option<CertificateGap>,
}

/// What a certificate has in place of its node's IP address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CertificateGap {
    /// The addresses of other hosts. So clients probably check addresses.
    OtherAddresses,
    /// Only names, or loopback addresses. Clients may check a fixed name, as on Kubernetes.
    OnlyNames,
}

/// What a load balancer does.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LbState {
    /// It serves clients.
    #[default]
    Live,
    /// Its process ends, and its clients wait for the next one.
    Restarting,
    /// It refuses new clients, and closes the connections of the others.
    Draining,
    /// It has closed all connections, and ends.
    Stopped,
    /// The leader does not hear it.
    Silent,
}

/// A load balancer's report to the servers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LbReport {
    /// The sender. It does not name itself the master.
    pub own: ListedLb,
    /// The newest list that it has seen.
    pub list: LbList,
    /// The master's address for clients, if the sender has seen its process end.
    pub gone: Option<SocketAddr>,
    /// Whether the receiver should pass this on, because the sender cannot reach the leader.
    pub needs_relay: bool,
    /// The counters of the sender's client port. Releases before format 8 send none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<LbPort>,
}

/// The counters of a load balancer's client port.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LbPort {
    /// The random id of the load balancer's process. The counters start at zero in each process.
    pub process: u64,
    /// The age of that process when it read the counters, in milliseconds.
    pub uptime_ms: u64,
    /// The number of open client connections.
    pub connections: u64,
    /// A histogram of the durations of all requests.
    pub request_times: Durations,
    /// The number of requests that failed with a server error.
    pub errors: u64,
}

impl LbList {
    /// Becomes `other` if that is newer. Returns whether it was.
    pub fn merge(&mut self, other: &LbList) -> bool {
        let is_newer = other.version > self.version;
        if is_newer {
            self.clone_from(other);
        }
        is_newer
    }

    /// The load balancer that sentinels name.
    pub fn master(&self) -> Option<&ListedLb> {
        self.balancers.iter().find(|lb| lb.is_master)
    }
}

impl ListedLb {
    /// Whether both are the same load balancer. Those of different hosts may share a name, or a
    /// loopback address.
    pub fn is(&self, other: &ListedLb) -> bool {
        (&self.name, self.client) == (&other.name, other.client)
    }
}
