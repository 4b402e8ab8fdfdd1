//! Turns an authenticated QUIC connection into a link, by an exchange of hellos.

use quinn::{Connection, ConnectionError};
use serde::Deserialize;

use super::lanes::Lane;
use super::link::{CODE_RULES, CODE_VERSION, Link};
use super::read::{self, Fault};
use crate::control::Hello;
use crate::version::Versions;

/// Longest hello in bytes.
const MAX_HELLO_BYTES: usize = 16 * 1024;

/// The reason why two authenticated peers have no link.
pub(super) enum Setback {
    /// The connection ended before the exchange was complete.
    Lost(ConnectionError),
    /// This side closed the connection, for this reason.
    Refused(String),
}

/// The common part of the hellos of all versions.
#[derive(Deserialize)]
struct AnyHello {
    versions: Versions,
}

/// Sends a hello and waits for the peer's. Neither side waits for the other before it sends.
pub(super) async fn exchange(
    connection: Connection,
    ours: &Hello,
) -> Result<(Link, Hello), Setback> {
    let open = || async { connection.open_uni().await.map_err(Setback::Lost) };
    // The order is that of `Lane::ALL`, because the peer uses the first stream for control.
    let streams =
        [open().await?, open().await?, open().await?, open().await?, open().await?, open().await?];
    let text = serde_json::to_vec(ours).expect("a hello is plain data");
    let link = Link::new(connection.clone(), streams, &text);
    let (code, reason) = match listen(&connection, &link, ours).await {
        Ok(theirs) => return Ok((link, theirs)),
        Err(BadHello::Version(reason)) => (CODE_VERSION, reason),
        Err(BadHello::Fault(Fault::Rules(reason))) => (CODE_RULES, reason),
        Err(BadHello::Fault(Fault::Lost)) => {
            return Err(Setback::Lost(connection.closed().await));
        }
    };
    link.inner().close(code, &reason);
    Err(Setback::Refused(reason))
}

enum BadHello {
    Version(String),
    Fault(Fault),
}

impl From<Fault> for BadHello {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

async fn listen(connection: &Connection, link: &Link, ours: &Hello) -> Result<Hello, BadHello> {
    let mut control = connection.accept_uni().await.map_err(|_| Fault::Lost)?;
    let lane = read::lane(&mut control).await?;
    if lane != Lane::Control {
        return Err(Fault::Rules(format!("the first stream is lane {lane:?}, not Control")).into());
    }
    let text = read::frame(&mut control, MAX_HELLO_BYTES).await?;
    let unreadable = |error: serde_json::Error| {
        BadHello::Fault(Fault::Rules(format!("the hello is unreadable: {error}")))
    };
    // The versions are checked first, because another version's hello may have another form.
    let AnyHello { versions } = serde_json::from_slice(&text).map_err(unreadable)?;
    if versions.shared(ours.versions).is_none() {
        return Err(BadHello::Version(format!(
            "one side speaks protocol {versions}, the other {}: update the older one",
            ours.versions
        )));
    }
    let theirs = serde_json::from_slice(&text).map_err(unreadable)?;
    link.inner().keep_control(control);
    Ok(theirs)
}
