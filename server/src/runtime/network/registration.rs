//! Registers this server with its load balancers and sends them reports.
//!
//! Each load balancer has its own task, so an unreachable one delays nothing else. The task
//! connects, sends a report immediately, and sends another after each change and at least every
//! [`REPORT_INTERVAL`]. If the link is lost, it reconnects, resolving the load balancer's name
//! again in case the address has changed. Messages from the load balancer go to the server's inbox.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base::os::dns::Remote;
use base::os::sync::locked;
use bytes::Bytes;
use cluster::control::{Hello, Party, Report, SentinelInfo, ToLb, ToServer};
use cluster::forward::{PROGRESS_FRAME, attempt_number};
use cluster::ids::FolderId;
use cluster::json::Json;
use frontend::{Batch, Direct, DirectServer, Service};
use model::limits::REPORT_INTERVAL;
use model::request::WriteIds;
use replica::control::Input;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use transport::{ConnectError, Endpoint, Lane, Link, Receive};

use super::dns::Lookups;
use super::lone_read::LoneReadAction;
use crate::config::{ProgressFn, StartupStep};
use crate::runtime::inbox::{Inbox, InboxEvent, LbLink};

/// The delay before reconnecting after a lost link or a failed attempt.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(50);

/// The delay before reconnecting if the node is not a load balancer, or refuses this server. It is
/// short enough that a load balancer starting at that address hears from the members within its
/// first second.
const REFUSED_PAUSE: Duration = Duration::from_millis(400);

/// The delay before reconnecting to a load balancer that is already connected under another
/// address.
const DUPLICATE_PAUSE: Duration = Duration::from_secs(5);

/// The delay between dialing successive addresses of one name. Without it, a load balancer with two
/// addresses would get two links.
const HEAD_START: Duration = Duration::from_millis(250);

/// How long a load balancer may be unreachable before this is reported to the command that started
/// the server. This is slightly less than the five seconds after which `addsrv` gives up.
const REPORT_FAILURE_AFTER: Duration = Duration::from_millis(4000);

/// How late the replica's periodic report may be before the previous report is resent.
const REPORT_GRACE: Duration = Duration::from_millis(10);

/// The counter from which links to load balancers get their numbers.
static NEXT_LINK_NUMBER: AtomicU64 = AtomicU64::new(0);

/// Receives the frames of one link to a load balancer, and passes them to the inbox.
struct LbReceiver {
    inbox: Arc<Inbox>,
    lb: SocketAddr,
    link: Arc<LbLink>,
    /// The id of this server's data directory when the link was opened.
    dir_id: FolderId,
}

impl Service for LbReceiver {
    fn call(&self, batch: Box<Batch>) {
        self.inbox.call(batch);
    }
}

impl DirectServer for LbReceiver {
    fn dir_id(&self) -> FolderId {
        self.dir_id
    }

    fn forward(&self, number: u64, ids: WriteIds, batch: Box<Batch>) {
        self.inbox.push(InboxEvent::Direct { link: Arc::clone(&self.link), number, ids, batch });
    }
}

impl LbReceiver {
    fn route(&self, frame: Bytes) {
        self.inbox.push(InboxEvent::Routed { link: Arc::clone(&self.link), frame });
    }

    /// Handles a frame that a load balancer may send as a datagram. This is either a question about
    /// who the leader is, or a *lone read*: a read sent while nothing else was in flight. A lone
    /// read is executed only once, even if it is retransmitted.
    fn route_once(&self, frame: Bytes, is_repetition: bool) {
        let Some(number) = attempt_number(&frame) else { return self.route(frame) };
        let treatment = locked(&self.link.lone_read).receive(number, is_repetition);
        match treatment {
            LoneReadAction::Execute => self.route(frame),
            // The reply is short enough for this lane, so the send fails only if the link has
            // failed.
            LoneReadAction::Resend(reply) => _ = self.link.link.send(Lane::Urgent, &reply),
            LoneReadAction::Ignore => {}
        }
    }
}

impl Receive for LbReceiver {
    fn frame(&self, lane: Lane, frame: Bytes) {
        match lane {
            Lane::Control => {}
            Lane::Request => return self.route(frame),
            Lane::Urgent | Lane::Large => return self.route_once(frame, lane == Lane::Large),
            Lane::Bulk | Lane::Snapshot => {
                return self
                    .link
                    .link
                    .close("unexpected message from a load balancer on this lane");
            }
        }
        match ToServer::from_json(&frame) {
            Ok(ToServer::RegisterWith { lb }) => self.inbox.push(InboxEvent::Introduced(lb)),
            // Ignore an answer on a closed link: this server may have registered again since.
            Ok(ToServer::Registered { .. }) if self.link.link.is_closed() => {}
            Ok(message) => self.inbox.push(Input::FromLb { lb: self.lb, message }),
            Err(error) => {
                tracing::warn!(lb = %self.lb, %error, "rejected a message from a load balancer");
            }
        }
    }

    fn piece(&self) {
        self.frame(Lane::Request, Bytes::from_static(PROGRESS_FRAME));
    }

    fn closed(&self, reason: String) {
        tracing::info!(lb = %self.lb, reason, "load balancer lost");
        self.inbox.push(InboxEvent::LbLost(self.link.number));
    }
}

/// A load balancer that this server registers with.
pub(crate) struct Lb {
    /// Identifies the load balancer within this server.
    pub(crate) id: SocketAddr,
    pub(crate) remote: Remote,
    /// The load balancer's current addresses, in the order in which they are dialled.
    pub(crate) addresses: watch::Sender<Vec<SocketAddr>>,
    /// The current addresses of the load balancers in the server's own list. Only set if this load
    /// balancer is not in that list, but was introduced by another load balancer.
    pub(crate) listed: Vec<watch::Receiver<Vec<SocketAddr>>>,
    /// Whether this is the one load balancer in the server's list that may found a cluster. See
    /// [`crate::config::founder`].
    pub(crate) may_found: bool,
    /// The file with this server's cluster key, which the load balancer must have as well.
    pub(crate) key_file: PathBuf,
    /// The load balancers that this server has links to.
    pub(crate) linked: LinkedLbs,
    /// Whether the server's list contains other load balancers.
    pub(crate) has_others: bool,
    /// Set if this process has a load balancer, which may be this one.
    pub(crate) direct: Option<Arc<Direct>>,
}

/// The load balancer processes to which this server has a link, used to detect duplicates. A load
/// balancer that is listed by name may also be introduced by its address, and two links to it would
/// keep replacing each other.
#[derive(Clone, Default)]
pub(crate) struct LinkedLbs(Arc<Mutex<Vec<LinkedLb>>>);

struct LinkedLb {
    process: u64,
    link: Link,
    sentinel: Option<SentinelInfo>,
}

impl LinkedLbs {
    fn with<T>(&self, act: impl FnOnce(&mut Vec<LinkedLb>) -> T) -> T {
        act(&mut locked(&self.0))
    }

    fn contains(&self, process: u64) -> bool {
        self.with(|linked| linked.iter().any(|it| it.process == process))
    }

    fn remove_closed(&self) {
        self.with(|linked| linked.retain(|it| !it.link.is_closed()));
    }

    pub(crate) fn close_all(&self, why: &str) {
        for lb in self.with(std::mem::take) {
            lb.link.close(why);
        }
    }
}

/// Keeps the server registered with `lb` for as long as the server runs. For an introduced load
/// balancer, the task ends when a name in the server's own list resolves to it.
pub(crate) async fn keep_registered(
    lb: Lb,
    endpoint: Endpoint,
    inbox: Arc<Inbox>,
    mut reports: watch::Receiver<Report>,
    mut messages: mpsc::UnboundedReceiver<ToLb>,
    progress: ProgressFn,
) {
    let Lb {
        id: lb,
        mut remote,
        addresses,
        listed,
        may_found,
        key_file,
        linked,
        has_others,
        direct,
    } = lb;
    let listed_at = remote.address();
    let started = Instant::now();
    let mut last_connected = started;
    let mut is_reported = false;
    let mut lookups = Lookups::default();
    // Since when this name has resolved to a load balancer that already has another link.
    let mut duplicate_since = None;
    // The task for an introduced load balancer stops once a name in the server's own list resolves
    // to the same address. The task for that name takes over, and can also follow the load balancer
    // to a new address.
    while !listed.iter().any(|addresses| addresses.borrow().first() == Some(&listed_at)) {
        if let Some(mut found) = lookups.poll(&remote).await {
            found.sort_by_key(|at| *at != listed_at);
            remote.set_resolved_address(found[0]);
            addresses.send_replace(found);
        }
        let to_dial = addresses.borrow().clone();
        let mut pause = RECONNECT_INTERVAL;
        match dial(&endpoint, &to_dial, last_connected.elapsed()).await {
            // The name now resolves to another address, which may change which load balancer may
            // found a cluster. A server without a cluster therefore restarts all registrations.
            Ok((at, link, Hello { from: Party::LoadBalancer { .. }, .. }))
                if at != listed_at && has_others && knows_no_cluster(&reports.borrow()) =>
            {
                link.close("this server registers again");
                remote.set_resolved_address(at);
                inbox.push(InboxEvent::LbMoved(Box::new(remote.clone())));
            }
            // This load balancer already has a link under another name or address. If this
            // registration is for a bare address, keep the existing link. If it is for a name,
            // replace the existing link after a while: that link may belong to a stale name, which
            // is only resolved again once its link has closed.
            Ok((_, link, Hello { from: Party::LoadBalancer { process, .. }, .. }))
                if linked.contains(process)
                    && (remote.host().is_empty()
                        || duplicate_since
                            .is_none_or(|at: Instant| at.elapsed() < DUPLICATE_PAUSE)) =>
            {
                link.close("this server knows the load balancer by another address");
                is_reported = true;
                duplicate_since.get_or_insert_with(Instant::now);
                pause = if remote.host().is_empty() { DUPLICATE_PAUSE } else { REFUSED_PAUSE };
            }
            // The normal case: receive from the link and send reports until it closes.
            Ok((
                _,
                link,
                Hello { from: Party::LoadBalancer { process, client, sentinel, .. }, .. },
            )) => {
                is_reported = true;
                duplicate_since = None;
                let sentinel = sentinel.map(|sentinel| SentinelInfo { client, sentinel });
                linked
                    .with(|linked| linked.push(LinkedLb { process, link: link.clone(), sentinel }));
                tracing::info!(lb = %link.remote(), "load balancer reached");
                let number = NEXT_LINK_NUMBER.fetch_add(1, Ordering::Relaxed);
                let known =
                    Arc::new(LbLink { number, link: link.clone(), lone_read: Mutex::default() });
                let dir_id = reports.borrow().info.folder;
                let receiver =
                    Arc::new(LbReceiver { inbox: Arc::clone(&inbox), lb, link: known, dir_id });
                link.start(receiver.clone());
                let direct = direct.as_ref().filter(|it| it.is_load_balancer(process));
                direct.inspect(|it| it.set_server(Some(receiver)));
                report_while_open(&link, may_found, &linked, &mut reports, &mut messages).await;
                link.close("this server cannot report");
                linked.remove_closed();
                // Do not clear the receiver if a newer link to the same process has set its own.
                direct.filter(|_| !linked.contains(process)).inspect(|it| it.set_server(None));
                last_connected = Instant::now();
            }
            Ok((_, link, _)) => {
                pause = REFUSED_PAUSE;
                link.close("a load balancer was expected at this address");
                report_failure_once(
                    &progress,
                    &mut is_reported,
                    lb,
                    true,
                    format!("{lb} is not a load balancer"),
                );
            }
            // Report a permanent refusal immediately, and other failures only after a while.
            Err(errors) => {
                tracing::debug!(%lb, ?errors, "load balancer not reached");
                let soonest = errors.iter().map(ConnectError::retry_after).min();
                pause = soonest.unwrap_or_default().clamp(RECONNECT_INTERVAL, REFUSED_PAUSE);
                if let Some(why) = errors.iter().find_map(|error| refusal(error, &key_file)) {
                    report_failure_once(&progress, &mut is_reported, lb, true, why);
                } else if started.elapsed() > REPORT_FAILURE_AFTER {
                    let errors: Vec<_> = errors.iter().map(ToString::to_string).collect();
                    let why =
                        format!("load balancer {remote} did not answer: {}", errors.join("; "));
                    report_failure_once(&progress, &mut is_reported, lb, false, why);
                }
            }
        }
        tokio::time::sleep(pause).await;
    }
}

fn knows_no_cluster(report: &Report) -> bool {
    report.member.is_none() && report.heard_of.is_none()
}

/// Dials all `addresses` with staggered starts, and returns the first that connects, with its link.
async fn dial(
    endpoint: &Endpoint,
    addresses: &[SocketAddr],
    absent_for: Duration,
) -> Result<(SocketAddr, Link, Hello), Vec<ConnectError>> {
    let mut attempts = JoinSet::new();
    for (place, &address) in (0..).zip(addresses) {
        let endpoint = endpoint.clone();
        attempts.spawn(async move {
            tokio::time::sleep(HEAD_START * place).await;
            endpoint
                .reconnect(address, absent_for)
                .await
                .map(|(link, hello)| (address, link, hello))
        });
    }
    let mut errors = Vec::new();
    while let Some(Ok(attempt)) = attempts.join_next().await {
        match attempt {
            Ok(reached) => return Ok(reached),
            Err(error) => errors.push(error),
        }
    }
    Err(errors)
}

/// Returns an explanation if `error` means that the load balancer will never accept this server, or
/// `None` if a retry may succeed.
fn refusal(error: &ConnectError, key_file: &Path) -> Option<String> {
    match error {
        ConnectError::DifferentKey { addr, fingerprint } => Some(format!(
            "load balancer {addr} has another cluster key than {} (fingerprint {fingerprint}): copy \
             cluster.key from a host of the cluster",
            key_file.display()
        )),
        ConnectError::Refused { .. } | ConnectError::Incompatible { .. } => {
            Some(format!("load balancer {error}"))
        }
        _ => None,
    }
}

fn report_failure_once(
    progress: &ProgressFn,
    is_reported: &mut bool,
    lb: SocketAddr,
    refuses: bool,
    why: String,
) {
    if !*is_reported {
        *is_reported = true;
        tracing::warn!(why, "not registered");
        progress(StartupStep::NotRegistered { lb, refuses, why });
    }
}

/// Sends this server's reports and the queued `messages` until the link closes or a send fails.
async fn report_while_open(
    link: &Link,
    may_found: bool,
    linked: &LinkedLbs,
    reports: &mut watch::Receiver<Report>,
    messages: &mut mpsc::UnboundedReceiver<ToLb>,
) {
    let report = |report: &Report| {
        let sentinels = linked.with(|linked| linked.iter().filter_map(|it| it.sentinel).collect());
        ToLb::Report(Box::new(Report { may_found, sentinels, ..report.clone() }))
    };
    let mut message = report(&reports.borrow_and_update());
    loop {
        if let Err(error) = send(link, &message) {
            return tracing::warn!(lb = %link.remote(), %error, "report not sent");
        }
        message = tokio::select! {
            Some(message) = messages.recv() => message,
            Ok(()) = reports.changed() => report(&reports.borrow_and_update()),
            () = tokio::time::sleep(REPORT_INTERVAL + REPORT_GRACE) => report(&reports.borrow()),
            _ = link.closed() => return,
        };
    }
}

fn send(link: &Link, message: &ToLb) -> Result<(), transport::SendError> {
    link.send(Lane::Control, message.to_json().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_explains_a_wrong_key_and_ignores_timeouts() {
        let lb = SocketAddr::from(([127, 0, 0, 1], 5001));
        let key = Path::new("/data/cluster.key");
        let wrong = ConnectError::DifferentKey { addr: lb, fingerprint: "abcd".to_owned() };
        let why = refusal(&wrong, key).unwrap();
        for text in ["127.0.0.1:5001", "/data/cluster.key", "abcd", "another cluster key"] {
            assert!(why.contains(text), "no `{text}` in {why}");
        }
        let old = ConnectError::Refused { addr: lb, why: "update the older one".to_owned() };
        assert!(refusal(&old, key).unwrap().contains("update the older one"));
        let silent = ConnectError::Timeout { addr: lb, after: Duration::from_secs(1) };
        assert_eq!(refusal(&silent, key), None);
    }
}
