//! Links between servers of [rival](cluster::rivals) clusters, which descend from the same cluster
//! through `store recover`.
//!
//! Over such a link, each server sends one *claim*, a description of its cluster. The claims
//! determine which of the two clusters yields, which means that it stops permanently.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::control::{Hello, Party, ToServer};
use cluster::ids::ClusterId;
use cluster::json::Json;
use cluster::rivals::Claim;
use model::limits::PROBE_TIMEOUT;
use replica::control::Input;
use tokio::time::timeout;
use transport::{Endpoint, Lane, Link, Receive};

use crate::runtime::inbox::{Inbox, InboxEvent};

/// How long a link is kept open, because closing it would discard a claim that is still in flight.
const OPEN_FOR: Duration = Duration::from_secs(1);

struct ClaimReceiver {
    inbox: Arc<Inbox>,
    link: Link,
}

impl Receive for ClaimReceiver {
    fn frame(&self, _lane: Lane, frame: Bytes) {
        let Ok(ToServer::Claim(claim)) = ToServer::from_json(&frame) else { return };
        if claim.has_stopped {
            self.link.close("the final claim has arrived");
        }
        self.inbox.push(Input::Rival(claim));
    }

    fn closed(&self, _reason: String) {}
}

/// Returns whether `hello` comes from a server whose cluster is a rival of `own`.
pub(crate) fn is_rival(hello: &Hello, own: ClusterId) -> bool {
    matches!(hello.from, Party::Member { cluster, .. } if cluster.is_rival_of(own))
}

/// Dials `address` once, and hands the link to the server if the peer belongs to a rival of `own`.
pub(crate) async fn seek(
    endpoint: Endpoint,
    inbox: Arc<Inbox>,
    own: ClusterId,
    address: SocketAddr,
) {
    if let Ok((link, hello)) = endpoint.connect(address).await
        && is_rival(&hello, own)
    {
        inbox.push(InboxEvent::Link { link, hello });
    }
}

/// Sends this server's claim, and passes the rival's to the replica.
pub(crate) async fn exchange(link: Link, own: Claim, inbox: Arc<Inbox>) {
    send(&link, own);
    link.start(Arc::new(ClaimReceiver { inbox, link: link.clone() }));
    let _ = timeout(OPEN_FOR, link.closed()).await;
    link.close("this server belongs to a rival cluster");
}

/// Sends this server's final claim to the surviving rival at `address`, after yielding to it.
pub(crate) async fn concede(endpoint: &Endpoint, address: SocketAddr, own: Claim) {
    match endpoint.connect_with_timeout(address, PROBE_TIMEOUT).await {
        Ok((link, _)) => {
            send(&link, Claim { has_stopped: true, ..own });
            let _ = timeout(PROBE_TIMEOUT, link.closed()).await;
        }
        Err(error) => {
            tracing::warn!(%error, "this server's last writes were not reported to the rival cluster");
        }
    }
}

/// Sends a claim to a rival or an operator.
pub(crate) fn send(link: &Link, claim: Claim) {
    let json = ToServer::Claim(Box::new(claim)).to_json().into_bytes();
    if let Err(error) = link.send(Lane::Control, &json) {
        tracing::debug!(%error, "a claim was not sent");
    }
}
