//! Turns an authenticated QUIC connection into a [`Link`] by exchanging [`Hello`] messages, which
//! identify each side and its protocol versions. The dialling and the accepting side both run this.

use std::pin::pin;

use cluster::control::Hello;
use model::version::Versions;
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

/// The reason given for rejecting a peer that runs the first release. Both sides log it.
const FORMAT_0_MESSAGE: &str = "one side is of the release b67f1a9, which cannot run in one cluster with \
    later ones: stop all nodes, then start all with the newer program; their data is kept \
    (docs/reference/upgrades.md)";

/// The part of a hello that can be parsed regardless of the sender's version.
#[derive(Deserialize)]
#[serde(untagged)]
enum AnyHello {
    Range {
        versions: Versions,
    },
    Format0 {
        #[serde(rename = "version")]
        _version: u32,
    },
}

/// A hello together with the fields that concern only the link.
#[derive(Serialize, Deserialize)]
struct Greeting {
    #[serde(flatten)]
    hello: Hello,
    /// Whether the sender accepts datagrams and answers probes. Release 1da5ec53 has no probes and
    /// sends a field named `datagrams` instead, so links to it use no datagrams in either
    /// direction.
    #[serde(default)]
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
        let text = serde_json::to_vec(&Greeting { hello: ours.clone(), probes: true })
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
            if !theirs.probes {
                link.inner().disable_datagrams();
            }
            return Ok((link, theirs.hello));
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
) -> Result<(Greeting, RecvStream), BadHello> {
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
    let AnyHello::Range { versions } = serde_json::from_slice(&text).map_err(unreadable)? else {
        return Err(BadHello::Version(FORMAT_0_MESSAGE.to_owned()));
    };
    if versions.shared(ours.versions).is_none() {
        return Err(BadHello::Version(format!(
            "one side speaks protocol {versions}, the other {}: update the older one",
            ours.versions
        )));
    }
    Ok((serde_json::from_slice(&text).map_err(unreadable)?, control))
}
