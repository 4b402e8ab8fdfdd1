//! Turns an authenticated QUIC connection into a [`Link`] by exchanging [`Hello`] messages, which
//! identify each side and its protocol versions. The dialling and the accepting side both run this.

use std::pin::pin;

use cluster::control::Hello;
use model::version::{OLDEST_PEER, Versions};
use quinn::{Connection, ConnectionError, RecvStream};
use serde::{Deserialize, Serialize};

use super::lanes::Lane;
use super::link::{CODE_PROTOCOL_VIOLATION, CODE_VERSION, Link};
use super::read::{self, LaneError};
use super::shared::Shared;

/// The maximum size of a hello, in bytes.
const MAX_HELLO_BYTES: usize = 16 * 1024;

/// The reason why the exchange of hellos failed between two authenticated peers.
pub(crate) enum HandshakeError {
    /// The connection ended before the exchange was complete.
    Lost(ConnectionError),
    /// This side closed the connection, for this reason.
    Refused(String),
}

/// The advice for a peer whose release is too old to run beside this one. Both sides log it.
const UPGRADE_ADVICE: &str = "upgrade all nodes to release 1.1.0 first, or stop all nodes, then \
    start all with the newer program; their data is kept (docs/reference/upgrades.md)";

/// The part of a hello that can be parsed regardless of the sender's version.
#[derive(Deserialize)]
struct AnyHello {
    versions: Option<Versions>,
}

/// A hello as it is sent.
#[derive(Serialize)]
struct Greeting<'a> {
    #[serde(flatten)]
    hello: &'a Hello,
    /// Always `true`. A peer of format 8 sends no datagrams without it.
    probes: bool,
}

/// Sends a hello and waits for the peer's. Neither side waits for the other before it sends.
pub(crate) async fn exchange(
    connection: Connection,
    shared: &Shared,
) -> Result<(Link, Hello), HandshakeError> {
    let ours = &*shared.hello().await;
    let open = || async { connection.open_uni().await.map_err(HandshakeError::Lost) };
    // Open the streams in the order of `Lane::ALL`, because the peer treats the first as the
    // control lane.
    let mut opening = pin!(async {
        let streams = [
            open().await?,
            open().await?,
            open().await?,
            open().await?,
            open().await?,
            open().await?,
        ];
        let text = serde_json::to_vec(&Greeting { hello: ours, probes: true })
            .expect("a hello always serializes to JSON");
        Ok(Link::new(connection.clone(), shared.socket.clone(), streams, &text))
    });
    let mut listening = pin!(read_peer_hello(&connection, ours));
    // Read the peer's hello while opening the streams. A peer of another version may allow fewer
    // streams, so that opening them never completes. Its hello then reveals the version mismatch.
    let (link, peer_hello) = tokio::select! {
        biased;
        link = &mut opening => (Some(link?), listening.await),
        peer_hello = &mut listening => (None, peer_hello),
    };

    // Return the link if the hello is valid. Otherwise, close the connection with the reason.
    let (code, reason) = match peer_hello {
        Ok((theirs, control)) => {
            let link = match link {
                Some(link) => link,
                None => opening.await?,
            };
            link.inner().keep_control(control);
            return Ok((link, theirs));
        }
        Err(BadHello::Version(reason)) => (CODE_VERSION, reason),
        Err(BadHello::Fault(LaneError::ProtocolViolation(reason))) => {
            (CODE_PROTOCOL_VIOLATION, reason)
        }
        Err(BadHello::Fault(LaneError::Lost)) => {
            return Err(HandshakeError::Lost(connection.closed().await));
        }
    };
    match link {
        Some(link) => link.inner().close(code, &reason),
        None => connection.close(code, reason.as_bytes()),
    }
    Err(HandshakeError::Refused(reason))
}

enum BadHello {
    Version(String),
    Fault(LaneError),
}

impl From<LaneError> for BadHello {
    fn from(fault: LaneError) -> Self {
        Self::Fault(fault)
    }
}

/// Reads the peer's hello, and returns it with the stream that it arrived on.
async fn read_peer_hello(
    connection: &Connection,
    ours: &Hello,
) -> Result<(Hello, RecvStream), BadHello> {
    let mut control = connection.accept_uni().await.map_err(|_| LaneError::Lost)?;
    let lane = read::lane(&mut control).await?;
    if lane != Lane::Control {
        return Err(LaneError::ProtocolViolation(format!(
            "the first stream is lane {lane:?}, not Control"
        ))
        .into());
    }
    let text = read::frame(&mut control, MAX_HELLO_BYTES).await?;
    let unreadable = |error: serde_json::Error| {
        BadHello::Fault(LaneError::ProtocolViolation(format!("the hello is unreadable: {error}")))
    };
    // Check the versions first, because the hello of another version may have a different format.
    let AnyHello { versions } = serde_json::from_slice(&text).map_err(unreadable)?;
    let Some(versions) = versions else {
        return Err(BadHello::Version(format!("one side names no versions: {UPGRADE_ADVICE}")));
    };
    if versions.shared(ours.versions).is_none() {
        let is_outdated = versions.newest < OLDEST_PEER;
        return Err(BadHello::Version(format!(
            "one side speaks protocol {versions}, the other {}: {}",
            ours.versions,
            if is_outdated { UPGRADE_ADVICE } else { "update the older one" }
        )));
    }
    Ok((serde_json::from_slice(&text).map_err(unreadable)?, control))
}
