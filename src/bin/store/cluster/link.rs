//! Links to the nodes of a cluster, as its operator. They need the cluster key.

use std::net::SocketAddr;

use cluster::control::Party;
use transport::{ClusterKey, ConnectError, Endpoint, Link};

/// A connection to a load balancer.
pub(crate) struct LbLink {
    /// Its own socket.
    pub(crate) endpoint: Endpoint,
    /// The link to the load balancer.
    pub(crate) link: Link,
    /// The load balancer's address for clients.
    pub(crate) client: SocketAddr,
}

/// Dials the load balancer whose address for servers is `lb`.
pub(crate) async fn dial(lb: SocketAddr, key: &ClusterKey) -> Result<LbLink, String> {
    match greet(lb, key).await.map_err(|error| error.to_string())? {
        (endpoint, link, Party::LoadBalancer { client, .. }) => {
            Ok(LbLink { endpoint, link, client })
        }
        _ => Err(format!("{lb} is not a load balancer")),
    }
}

/// Dials the node whose address for servers is `peer`. Returns the link, and who answers.
pub(crate) async fn greet(
    peer: SocketAddr,
    key: &ClusterKey,
) -> Result<(Endpoint, Link, Party), ConnectError> {
    let endpoint = Endpoint::of_operator(peer, key)
        .map_err(|error| ConnectError::Unusable { addr: peer, why: error.to_string() })?;
    let (link, hello) = endpoint.connect(peer).await?;
    Ok((endpoint, link, hello.from))
}
