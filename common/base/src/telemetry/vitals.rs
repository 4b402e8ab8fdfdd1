//! What each node measures of its own process.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The size to which segments of the log grow.
const SEGMENT_BYTES: u64 = 16 << 20;

/// The limits, expiry dates and waiting clients of a server or a load balancer. Earlier releases
/// report none.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Vitals {
    /// Bytes of memory that its cgroup uses, without the cache of files. `None`: there is no limit.
    pub cgroup_used_bytes: Option<u64>,
    /// The limit for that.
    pub cgroup_limit_bytes: Option<u64>,
    /// Bytes that are free on the fullest disk with its files.
    pub disk_free_bytes: Option<u64>,
    /// The limit for connections of clients; 0 if it is unknown.
    pub max_connections: u64,
    /// Its clients that wait in a blocking command.
    pub waiters: u64,
    /// Its clients that have subscribed to a channel or a pattern.
    pub subscribers: u64,
    /// When the certificate of its port for clients expires, in Unix milliseconds.
    pub tls_cert_expires_ms: Option<u64>,
    /// When the certificate that it shows to other nodes expires, in Unix milliseconds.
    pub host_cert_expires_ms: Option<u64>,
    /// A certificate near or after its end that a client has shown within the last hour.
    pub expiring_client_cert: Option<ClientCertificate>,
    /// A port at which anybody gets in, although the one with TLS asks for certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_plain_port: Option<u16>,
    /// The address of a replica of Redis that has tried to follow it within the last minute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused_replica: Option<IpAddr>,
}

/// A certificate that a client has shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClientCertificate {
    /// The client's address.
    pub from: IpAddr,
    /// When it expires, in Unix milliseconds.
    pub expires_ms: u64,
}

impl Vitals {
    /// The free bytes of a server's disk, if they are too few for another segment of the log. The
    /// server still writes to the segments that it has, so it has no trouble yet.
    pub fn last_disk_bytes(&self) -> Option<u64> {
        self.disk_free_bytes.filter(|free| *free < SEGMENT_BYTES)
    }
}
