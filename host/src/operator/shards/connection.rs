//! Connects to one shard, and reads its layout.

use std::net::SocketAddr;
use std::time::Duration;

use client::transaction::{Reply, TransactionError};
use model::commands::GET_LAYOUT;
use model::shards::Layout;

use crate::operator::access;

/// The time limit for one request, which is long enough for a failover.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The time limit for connecting to one load balancer. It includes a TLS handshake, which takes
/// seconds on a busy machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A cluster that the operator has listed as a current or future shard.
#[derive(Clone, Debug)]
pub struct Target {
    /// The name of the cluster in error messages.
    pub label: String,
    /// The client addresses of some of its load balancers.
    pub clients: Vec<SocketAddr>,
    /// The DNS name from which `clients` were resolved, if any.
    pub host_name: Option<String>,
    /// Whether the cluster was found as a shard of the deployment, instead of being named.
    pub is_shard: bool,
}

/// Returns a client for the cluster with these load balancers. Its requests fail after `deadline`.
pub(super) fn connect(clients: &[SocketAddr], deadline: Duration) -> client::Cluster {
    let (connect_timeout, access) = (CONNECT_TIMEOUT, access::access());
    let options = client::Options { deadline, connect_timeout, access, ..Default::default() };
    client::Cluster::new(clients.to_vec(), options)
}

/// Reads the cluster's layout, if it has one, and a summary of its data.
pub(super) async fn read_layout(
    client: &client::Cluster,
) -> Result<(Option<Layout>, model::shards::Contents), TransactionError> {
    let parse = |reply: Reply| {
        let Reply::Array(parts) = reply else { return None };
        let [Reply::Bytes(layout), Reply::Bytes(contents)] = &parts[..] else { return None };
        let layout = str::from_utf8(layout).ok()?;
        let layout = (!layout.is_empty()).then(|| layout.parse()).transpose().ok()?;
        Some((layout, serde_json::from_slice(contents).ok()?))
    };
    parse(client.command([GET_LAYOUT]).await?).ok_or_else(TransactionError::misfit)
}
