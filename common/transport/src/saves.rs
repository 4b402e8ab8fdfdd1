//! Asks a server to write its host's redis.conf or ACL file, over an operator's link.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base::auth::cluster_key::ClusterKey;
use bytes::Bytes;
use cluster::control::{OrderOutcome, Save, ToLb, ToServer};
use cluster::json::Json;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::endpoint::Endpoint;
use crate::lanes::Lane;
use crate::read::Receive;

/// How long to wait for the reply. The server syncs two files before it replies.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

type SaveResult = Result<OrderOutcome, String>;

/// Asks the server at `peer` to save a file, and blocks until it replies.
///
/// # Errors
/// Returns the reason if no reply was received.
pub fn request_save(peer: SocketAddr, key: &ClusterKey, save: &Save) -> SaveResult {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| error.to_string())?.block_on(async {
        let endpoint = Endpoint::for_operator(peer, key).map_err(|error| error.to_string())?;
        let answer = tokio::time::timeout(REPLY_TIMEOUT, send_request(&endpoint, peer, save)).await;
        endpoint.close().await;
        answer.map_err(|_| "it has not answered in time")?
    })
}

async fn send_request(endpoint: &Endpoint, peer: SocketAddr, save: &Save) -> SaveResult {
    let (link, _) = endpoint.connect(peer).await.map_err(|error| error.to_string())?;
    let (sender, mut answers) = unbounded_channel();
    link.start(Arc::new(ReplyReceiver(sender)));
    // The type names describe the link between a server and a load balancer. An operator's link
    // reuses the types, and the operator sends `ToLb` and receives `ToServer` even if its peer is a
    // server.
    let json = ToLb::Save(Box::new(save.clone())).to_json().into_bytes();
    link.send(Lane::Control, &json).map_err(|error| error.to_string())?;
    answers.recv().await.ok_or("the link has ended")?
}

/// Passes the server's reply to the caller. Send errors are ignored, because the caller may have
/// given up.
struct ReplyReceiver(UnboundedSender<SaveResult>);

impl Receive for ReplyReceiver {
    fn frame(&self, _: Lane, frame: Bytes) {
        if let Ok(ToServer::Operated(outcome)) = ToServer::from_json(&frame) {
            let _ = self.0.send(Ok(outcome));
        }
    }

    fn closed(&self, reason: String) {
        let _ = self.0.send(Err(reason));
    }
}
