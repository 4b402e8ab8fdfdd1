//! Measurements that each node takes of its own process.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The size to which a log segment grows.
const SEGMENT_BYTES: u64 = 16 << 20;

/// The resource limits, certificate expiry times and waiting clients of a server or load balancer.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Vitals {
    /// The memory used by the node's cgroup in bytes, excluding the page cache. `None` if the
    /// cgroup has no limit.
    pub cgroup_used_bytes: Option<u64>,
    /// The memory limit of the node's cgroup in bytes.
    pub cgroup_limit_bytes: Option<u64>,
    /// The free space in bytes on the fullest disk that holds the node's files.
    pub disk_free_bytes: Option<u64>,
    /// The maximum number of client connections, or 0 if it is unknown.
    pub max_connections: u64,
    /// The number of clients that are waiting in a blocking command.
    pub waiters: u64,
    /// The number of clients that are subscribed to a channel or a pattern.
    pub subscribers: u64,
    /// The expiry time of the client port's certificate, in Unix milliseconds.
    pub tls_cert_expires_ms: Option<u64>,
    /// The expiry time of the certificate that the node presents to other nodes, in Unix
    /// milliseconds.
    pub host_cert_expires_ms: Option<u64>,
    /// An expired or soon-to-expire certificate that a client presented within the last hour.
    pub expiring_client_cert: Option<ClientCertificate>,
    /// A port that admits any client even though the TLS port requires client certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_plain_port: Option<u16>,
    /// The address of a Redis replica that tried to replicate from this node within the last
    /// minute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused_replica: Option<IpAddr>,
}

/// A certificate that a client presented.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClientCertificate {
    /// The client's address.
    pub from: IpAddr,
    /// The certificate's expiry time in Unix milliseconds.
    pub expires_ms: u64,
}

impl Vitals {
    /// Returns the free space on a server's disk if it is too little for another log segment. This
    /// is an early warning: the server can still write to its existing segments, so it does not
    /// report a disk problem yet.
    pub fn last_disk_bytes(&self) -> Option<u64> {
        self.disk_free_bytes.filter(|free| *free < SEGMENT_BYTES)
    }
}
