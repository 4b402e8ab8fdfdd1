//! Downloads a backup or an RDB file from a server. Operators' commands use this, as does the relay
//! that implements `SYNC`.
//!
//! The transfer uses credit-based flow control: the server sends only as many bytes as this side
//! has granted. [`link`](super::link) defines the messages.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use base::auth::cluster_key::ClusterKey;
use bytes::Bytes;
use cluster::control::{Party, Role};
use cluster::status::{self, Status};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::link::{DATA, FetchKind, MESSAGE, RdbInfo, ToMember, ToOperator, WINDOW_BYTES};
use crate::endpoint::Endpoint;
use crate::lanes::Lane;
use crate::link::Link;
use crate::read::Receive;

/// A backup fails after this long without data from the server.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to keep retrying while the server has no leader.
const NO_LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The server sends only as many bytes as this side has allowed. Each time this many bytes have
/// been written to the output, the server is allowed to send as many again.
const CREDIT_STEP_BYTES: u64 = (WINDOW_BYTES / 4) as u64;

/// An error from fetching a backup.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The server is unreachable, or the connection was lost.
    #[error("{peer}: {why}")]
    Lost {
        /// The server's peer address.
        peer: SocketAddr,
        /// Why the connection failed.
        why: String,
    },
    /// The server refused the request.
    #[error("{peer} gives no backup: {why}")]
    Refused {
        /// The server's peer address.
        peer: SocketAddr,
        /// The reason that the server gave.
        why: String,
    },
    /// The received data is incomplete or damaged.
    #[error("what {peer} sent is not complete: {why}; try again")]
    Incomplete {
        /// The server's peer address.
        peer: SocketAddr,
        /// What is wrong with the data.
        why: String,
    },
    /// Writing to the output failed.
    #[error("cannot write the backup: {0}")]
    Output(#[from] io::Error),
}

/// The metadata and progress of a backup that is being fetched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FetchProgress<About> {
    /// The backup's header, which describes its origin.
    pub header: About,
    /// The details of the RDB file, if the backup is one.
    pub rdb: Option<RdbInfo>,
    /// The number of bytes written so far.
    pub bytes: u64,
}

enum FromServer {
    Frame(Bytes),
    Closed(String),
}

/// Fetches a backup from the server at `peer` and writes it to `out`, blocking until it is
/// complete. The backup contains every write that was acknowledged before this call. `progress` is
/// called before the first write and after each one.
///
/// # Errors
/// Returns a [`FetchError`] if the transfer fails. The bytes written so far are then unusable.
pub fn fetch<About: DeserializeOwned>(
    peer: SocketAddr,
    key: &ClusterKey,
    wanted: FetchKind,
    out: &mut dyn Write,
    mut progress: impl FnMut(&FetchProgress<About>),
) -> Result<FetchProgress<About>, FetchError> {
    let lost = |why: String| FetchError::Lost { peer, why };
    let (events_in, events) = channel();
    let (asks, asks_out) = unbounded_channel();
    let key = key.clone();
    // Run the link on its own thread, so that a slow disk does not make this side look dead to the
    // server.
    let thread = std::thread::spawn(move || run_link(peer, &key, &events_in, asks_out));
    let until = Instant::now() + NO_LEADER_TIMEOUT;

    // Repeat the request while the refusal is temporary. Only the first request grants credit.
    let mut room = WINDOW_BYTES as u64;
    let result = loop {
        let room = std::mem::take(&mut room);
        // If the link is gone, the next event reports that.
        let _ = asks.send(match wanted {
            FetchKind::Backup => ToMember::Backup { room },
            FetchKind::Functions => ToMember::Functions { room },
            FetchKind::Rdb(format) => {
                ToMember::Rdb { room, format: format.map(|it| it.to_string()) }
            }
        });
        match receive(peer, &events, &asks, out, &mut progress) {
            Ok(FetchOutcome::Complete(fetched)) => break Ok(fetched),
            Ok(FetchOutcome::RetryLater(why)) if Instant::now() > until => {
                break Err(FetchError::Refused { peer, why });
            }
            Ok(FetchOutcome::RetryLater(_)) => std::thread::sleep(Duration::from_millis(100)),
            Err(error) => break Err(error),
        }
    };

    // Dropping the sender makes the thread close the link. If the thread failed, its error explains
    // a failed transfer better than the closed channel does.
    drop(asks);
    drop(events);
    match thread.join() {
        Ok(Err(why)) if !matches!(result, Ok(_) | Err(FetchError::Output(_))) => Err(lost(why)),
        _ => result,
    }
}

enum FetchOutcome<About> {
    Complete(FetchProgress<About>),
    /// A refusal that may be temporary.
    RetryLater(String),
}

/// Receives the server's reply to one request, writes the data to `out`, and verifies its length
/// and checksum. Grants more credit through `asks` as the data is written.
fn receive<About: DeserializeOwned>(
    peer: SocketAddr,
    events: &Receiver<FromServer>,
    asks: &UnboundedSender<ToMember>,
    out: &mut dyn Write,
    progress: &mut impl FnMut(&FetchProgress<About>),
) -> Result<FetchOutcome<About>, FetchError> {
    let incomplete = |why: &str| FetchError::Incomplete { peer, why: why.to_owned() };
    let mut fetched: Option<FetchProgress<About>> = None;
    let mut crc = 0;
    let mut credit = 0;
    loop {
        let frame = match events.recv_timeout(IDLE_TIMEOUT) {
            Ok(FromServer::Frame(frame)) => frame,
            Ok(FromServer::Closed(why)) => return Err(FetchError::Lost { peer, why }),
            Err(RecvTimeoutError::Timeout) => {
                let why = format!("nothing was heard for {} s", IDLE_TIMEOUT.as_secs());
                return Err(FetchError::Lost { peer, why });
            }
            Err(RecvTimeoutError::Disconnected) => {
                return Err(FetchError::Lost { peer, why: "the link ended".to_owned() });
            }
        };
        match (frame.first(), &mut fetched) {
            (Some(&DATA), Some(fetched)) => {
                let data = &frame[1..];
                out.write_all(data)?;
                crc = crc32c::crc32c_append(crc, data);
                fetched.bytes += data.len() as u64;
                credit += data.len() as u64;
                progress(fetched);
                if credit >= CREDIT_STEP_BYTES {
                    // If the link is gone, the next event reports that.
                    let _ = asks.send(ToMember::More { bytes: std::mem::take(&mut credit) });
                }
            }
            (Some(&MESSAGE), _) => {
                match serde_json::from_slice(&frame[1..]) {
                    Ok(ToOperator::Measuring) => {}
                    Ok(ToOperator::Begins { about, rdb }) => {
                        progress(fetched.insert(FetchProgress { header: about, rdb, bytes: 0 }));
                    }
                    Ok(ToOperator::Refused { why, again: true }) => {
                        return Ok(FetchOutcome::RetryLater(why));
                    }
                    Ok(ToOperator::Refused { why, again: false }) => {
                        return Err(FetchError::Refused { peer, why });
                    }
                    Ok(ToOperator::Done { bytes: sent, crc32c }) => {
                        let fetched = fetched.ok_or_else(|| incomplete("it has no beginning"))?;
                        if (sent, crc32c) != (fetched.bytes, crc) {
                            return Err(incomplete("its checksum does not match"));
                        }
                        return Ok(FetchOutcome::Complete(fetched));
                    }
                    Err(error) => return Err(incomplete(&error.to_string())),
                };
            }
            _ => return Err(incomplete("a frame of unknown kind")),
        }
    }
}

/// Runs the link on the calling thread. Forwards messages from `asks` to the server, and frames
/// from the server to `events`.
fn run_link(
    peer: SocketAddr,
    key: &ClusterKey,
    events: &Sender<FromServer>,
    asks: UnboundedReceiver<ToMember>,
) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start the runtime: {error}"))?;
    runtime.block_on(async {
        let endpoint = Endpoint::for_operator(peer, key);
        let endpoint = endpoint.map_err(|error| format!("no UDP socket: {error}"))?;
        endpoint.use_long_idle_timeout();
        let (link, hello) = endpoint.connect(peer).await.map_err(|error| error.to_string())?;
        let outcome = match hello.from {
            Party::Member { .. } => {
                send_requests(&link, events.clone(), asks).await;
                Ok(())
            }
            Party::Fresh { .. } => Err("it is no member of a cluster yet".to_owned()),
            _ => Err("it is no server".to_owned()),
        };
        endpoint.close().await;
        outcome
    })
}

/// Sends the messages from `asks` until that channel or the link is closed.
async fn send_requests(
    link: &Link,
    events: Sender<FromServer>,
    mut asks: UnboundedReceiver<ToMember>,
) {
    link.start(Arc::new(Events(events)));
    loop {
        let message = tokio::select! {
            message = asks.recv() => message,
            _ = link.closed() => return,
        };
        let Some(message) = message else { return link.close("the operator is done") };
        let json = serde_json::to_vec(&message).unwrap_or_default();
        if link.send(Lane::Control, &json).is_err() {
            return;
        }
    }
}

struct Events(Sender<FromServer>);

impl Receive for Events {
    fn frame(&self, lane: Lane, frame: Bytes) {
        if lane == Lane::Bulk {
            // The receiver may have given up.
            let _ = self.0.send(FromServer::Frame(frame));
        }
    }

    fn closed(&self, reason: String) {
        let _ = self.0.send(FromServer::Closed(reason));
    }
}

/// Returns the address of the server `name` or, without a name, of all live servers in order of
/// preference. The most up-to-date followers come first, because the leader is the busiest.
///
/// # Errors
/// Fails if the named server is unknown or not live, or if no server is live.
pub fn choose_servers(status: &Status, name: Option<&str>) -> Result<Vec<SocketAddr>, String> {
    if let Some(name) = name {
        return match status.servers.get(name) {
            None => Err(format!("there is no server {name}")),
            Some(server) if server.state != status::State::Live => {
                Err(format!("{name} is not live"))
            }
            Some(server) => Ok(vec![server.peer]),
        };
    }
    let live = status.servers.values().filter(|server| server.state == status::State::Live);
    let mut found: Vec<_> = live
        .map(|server| {
            let rank = match server.role {
                Some(Role::Follower) => 0,
                Some(Role::Leader) => 1,
                _ => 2,
            };
            let lag = server.said.as_ref().and_then(|said| said.lag).unwrap_or(u64::MAX);
            (rank, lag, server.peer)
        })
        .collect();
    found.sort_unstable();
    match found.is_empty() {
        true => Err("no server is live".to_owned()),
        false => Ok(found.into_iter().map(|(_, _, peer)| peer).collect()),
    }
}

#[cfg(test)]
mod tests {
    use cluster::control::{MemberInfo, MemberRecord, Report};
    use cluster::ids::{ClusterId, FolderId, ServerId};

    use super::*;

    #[test]
    fn choose_prefers_most_up_to_date_followers() {
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let servers = [
            (1, Role::Leader, 9),
            (2, Role::Follower, 1),
            (3, Role::Follower, 7),
            (5, Role::Learner, 9),
        ];
        let info = |number: u16| MemberInfo {
            folder: FolderId(number.into()),
            name: format!("srv-{number}"),
            peer: at(number),
            client: at(number),
            incarnation: None,
            standby: false,
        };
        let member = |number: u16| MemberRecord {
            id: ServerId(number.into()),
            voter: true,
            info: info(number),
        };
        let reports = servers.map(|(number, role, last_index)| Report {
            member: Some((ClusterId(1), ServerId(number.into()))),
            role,
            leader: Some(ServerId(1)),
            last_index,
            members: (1..=5).map(member).collect(),
            ..Report::fresh(info(number), 1)
        });
        let status = Status::of_servers(&reports);
        let ports = |name| {
            choose_servers(&status, name)
                .map(|peers| peers.iter().map(SocketAddr::port).collect::<Vec<_>>())
        };
        assert_eq!(ports(None).unwrap(), [3, 2, 1, 5]);
        assert_eq!(ports(Some("srv-1")).unwrap(), [1]);
        assert!(ports(Some("srv-4")).unwrap_err().contains("srv-4 is not live"));
        assert!(ports(Some("x")).unwrap_err().contains("no server x"));
    }
}
