//! Asks a load balancer or a server for its status.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::control::Report;
use cluster::json::Json;
use cluster::readiness;
use cluster::spread_audit::{AUDIT, AuditReport, AuditRequest};
use cluster::status::{CURRENT, ClusterEvent, Status};
use protocol::memcached::NOT_PERMITTED;
use tokio::time::Instant;

use crate::connection::access::Access;
use crate::connection::{Answer, Connection, Expect};
use crate::error::{is_about_access, is_client_error_text};

/// The kind of node found at an address, with the status that it reported.
#[derive(Clone, PartialEq, Debug)]
pub enum Peer {
    /// A load balancer, with its view of the cluster.
    LoadBalancer(Box<Status>),
    /// A server, with its own report.
    Server(Box<Report>),
    /// A memcached server, with its version.
    Memcached(String),
}

/// Asks the node at `address` for its status, without retrying.
///
/// # Errors
/// Returns a human-readable message if no reply arrives in the time `within`, or if the peer is
/// neither a store node nor a memcached server.
pub async fn ask(address: SocketAddr, within: Duration, access: &Access) -> Result<Peer, String> {
    let until = Instant::now() + within;
    let mut connection =
        Connection::open(address, within, access).await.map_err(|error| error.to_string())?;
    let asked = connection.call(b"stats json\r\n", Expect::Json, until).await;
    match asked.map_err(|failure| failure.cause)? {
        Answer::Stats(stats) => {
            let (name, text) = stats.into_iter().next().unwrap_or_default();
            let unreadable = |error| format!("it runs another version: {error}");
            match name.as_str() {
                "status" => {
                    let status = Status::from_json(text.as_bytes()).map_err(unreadable)?;
                    return Ok(Peer::LoadBalancer(Box::new(status)));
                }
                "report" => {
                    let report = Report::from_json(text.as_bytes()).map_err(unreadable)?;
                    return Ok(Peer::Server(Box::new(report)));
                }
                _ => {}
            }
        }
        Answer::ClientError(why) if is_about_access(&why) => return Err(why),
        Answer::ClientError(why) if is_client_error_text(&why, NOT_PERMITTED) => {
            return Err("this user may not run INFO: use the cluster key, or log in as another \
                        user"
                .to_owned());
        }
        _ => {}
    }

    // The peer did not reply with a store node's status, so check whether it is a memcached.
    match connection.call(b"version\r\n", Expect::Version, until).await {
        Ok(Answer::Version(version)) => Ok(Peer::Memcached(version)),
        Ok(answer) => Err(format!("unexpected answer to version: {answer:?}")),
        Err(failure) => Err(failure.cause),
    }
}

/// Returns the most recent events that the load balancer at `address` has seen, oldest first.
///
/// # Errors
/// Returns a human-readable message if no reply arrives in the time `within`, or if the peer is not
/// a load balancer.
pub async fn events(
    address: SocketAddr,
    within: Duration,
    access: &Access,
) -> Result<Vec<ClusterEvent>, String> {
    fetch_json_stat(address, "json events", "events", within, access).await
}

/// Sends a request about an [audit](cluster::spread_audit) to the load balancer at `address`.
///
/// # Errors
/// Returns a human-readable message if no reply arrives in the time `within`, or if the peer is not
/// a load balancer.
#[doc(hidden)]
pub async fn audit(
    address: SocketAddr,
    request: AuditRequest,
    within: Duration,
    access: &Access,
) -> Result<Option<AuditReport>, String> {
    fetch_json_stat(address, &request.to_string(), AUDIT, within, access).await
}

/// Returns the report of the server at `address` once it has applied every write that was
/// acknowledged before this call.
///
/// # Errors
/// Returns a human-readable message if the server cannot confirm this in the time `within`, or if
/// the peer is not a server.
pub async fn current(
    address: SocketAddr,
    within: Duration,
    access: &Access,
) -> Result<Report, String> {
    fetch_json_stat(address, CURRENT, "report", within, access).await
}

/// Checks whether the server at `address` is ready, by the same criteria as its `/ready` endpoint:
/// it is a voter, has caught up and can write, so another server may safely stop. The check takes
/// less than a second.
///
/// # Errors
/// Returns a human-readable reason if the server is not ready.
pub async fn ready(address: SocketAddr, access: &Access) -> Result<(), String> {
    let ask = |what| fetch_json_stat(address, what, "report", readiness::CHECK_TIMEOUT, access);
    readiness::check_server(ask).await.map_err(|not| not.why)
}

/// Sends `stats WHAT` and decodes the single JSON value in the reply, which must be called `name`.
async fn fetch_json_stat<T: Json>(
    address: SocketAddr,
    what: &str,
    name: &str,
    within: Duration,
    access: &Access,
) -> Result<T, String> {
    let until = Instant::now() + within;
    let mut connection =
        Connection::open(address, within, access).await.map_err(|error| error.to_string())?;
    let asked = connection.call(format!("stats {what}\r\n").as_bytes(), Expect::Json, until).await;
    match asked.map_err(|failure| failure.cause)? {
        Answer::Stats(stats) => match stats.first() {
            Some((found, text)) if found == name => {
                T::from_json(text.as_bytes()).map_err(|error| format!("unreadable {name}: {error}"))
            }
            _ => Err(format!("it has no {name}")),
        },
        Answer::ServerError(why) => Err(String::from_utf8_lossy(&why).into_owned()),
        answer => Err(format!("unexpected answer to stats: {answer:?}")),
    }
}

impl Peer {
    /// Returns the load balancer's status.
    ///
    /// # Errors
    /// Fails if the peer is not a load balancer.
    pub fn load_balancer(self) -> Result<Status, String> {
        match self {
            Peer::LoadBalancer(status) => Ok(*status),
            other => Err(other.wrong_kind_message("a load balancer")),
        }
    }

    /// Returns the server's report.
    ///
    /// # Errors
    /// Fails if the peer is not a server.
    pub fn server(self) -> Result<Report, String> {
        match self {
            Peer::Server(report) => Ok(*report),
            other => Err(other.wrong_kind_message("a server")),
        }
    }

    /// Returns a message explaining that this peer is not the `wanted` kind of node.
    fn wrong_kind_message(&self, wanted: &str) -> String {
        format!("it is {self}, not {wanted}")
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Peer::LoadBalancer(status) => match &status.lb {
                Some(lb) => write!(f, "load balancer {} (pid {})", lb.name, lb.pid),
                None => f.write_str("a load balancer"),
            },
            Peer::Server(report) => write!(f, "server {} (pid {})", report.info.name, report.pid),
            Peer::Memcached(version) => write!(f, "a memcached {version}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use fake_server::{Act, Fake, clock, refusing_address, reply};

    use super::*;

    const WITHIN: Duration = Duration::from_millis(300);

    #[tokio::test]
    async fn ask_identifies_each_kind_of_peer() {
        clock::start();
        let status = Status { lb: None, ..Status::of_servers(&[]) };
        let text = serde_json::to_string(&status).unwrap();
        let lb = Fake::start(move |_, _| reply(format!("STAT status {text}\r\nEND\r\n")));
        assert_eq!(
            ask(lb.address, WITHIN, &Access::default()).await.unwrap().load_balancer(),
            Ok(status)
        );
        let memcached = Fake::start(|line, _| match line {
            "version" => reply("VERSION 1.6.31\r\n"),
            _ => reply("ERROR\r\n"),
        });
        let found = ask(memcached.address, WITHIN, &Access::default()).await.unwrap();
        let why = found.load_balancer().unwrap_err();
        assert_eq!(why, "it is a memcached 1.6.31, not a load balancer");
        let silent = Fake::start(|_, _| Act::Silence);
        assert_eq!(
            ask(silent.address, WITHIN, &Access::default()).await.unwrap_err(),
            "no answer in time"
        );
        assert!(
            ask(refusing_address(), WITHIN, &Access::default())
                .await
                .unwrap_err()
                .contains("refused")
        );
    }
}
