//! The links between the load balancers of different [shards](model::shards).
//!
//! A load balancer dials one load balancer of each other shard, and tries the next one if that
//! fails. The cluster key authenticates the link, but the peer does not become a member of the
//! cluster. A link carries three kinds of traffic:
//!
//! | lane | from the side that dialed | from the other side |
//! | --- | --- | --- |
//! | `Control` | a [`Greeting`], periodically | a greeting in reply, and whenever its hosts or slots change |
//! | `Request` | a request of the Pub/Sub hub, the courier or the [`dashboard`]: `number:u64 transaction` | `number:u64 reply` |
//! | `Bulk`, `Large` | the [`forwarded`] requests of clients | their replies |
//!
//! The `number` matches a reply to its request. An empty reply means that the request has failed.
//! The sender then retries the request, which is always safe.
//!
//! A *greeting* describes the sender's shard, including its hosts and slots, and also serves as a
//! heartbeat. The side that dialed greets first, and sends requests only after the expected shard
//! has replied. The *hub* serves the Pub/Sub subscribers of this load balancer's client port, and
//! polls the other shards for their messages. The [`courier`] relays the messages of slot moves.

mod courier;
mod dashboard;
mod forwarded;
mod local;
mod silence;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use base::os::sync::locked;
use bytes::{Buf, Bytes};
use cluster::control::Party;
use cluster::json::Json;
use cluster::shards::Greeting;
use frontend::channels::{Channels, OtherShards};
use frontend::{Batch, Service};
use model::commands::RECEIVE_MESSAGE;
use model::request::poll::Poll;
use model::shards::{Layout, ShardId};
use model::version::SHARD_OVERVIEWS;
use protocol::Replies;
use protocol::resp::Shard;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use transport::{Endpoint, Lane, Link, Receive};

use super::client_port::ClientPort;
use crate::balancer::{Balancer, GREETING_INTERVAL, GREETING_TIMEOUT};
use crate::cluster::registry::LinkId;
pub(super) use forwarded::ShardRouters;
use forwarded::{Relay, is_forwarded};
use local::{decode_transaction, record_layout, submit, track_problems};

/// How long to wait for one host of a shard before dialing the next, during [`FAST_DIAL_PERIOD`].
const DIAL_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a shard without a link is dialed at the full rate, to find another of its hosts soon.
///
/// After that, handshakes get more time and become less frequent. Every shard dials every other, so
/// without this backoff, a load balancer that is too busy to finish its handshakes in time would be
/// kept busy forever by their repetitions.
const FAST_DIAL_PERIOD: Duration = Duration::from_secs(2);

/// How long a shard must have been without a link before its hosts are suspected of being too busy
/// for a normal handshake. It is also the time that such a host then gets for the handshake, and
/// again for its first greeting.
const BUSY_PEER_TIMEOUT: Duration = Duration::from_secs(4);

/// The delay before the next attempt to link to a shard.
const REDIAL_DELAY: Duration = Duration::from_millis(100);

/// Owns the links to the other shards. Until the cluster is a shard, it only passes incoming
/// greetings to the balancer, because they may show that the cluster is in a lost shard's place.
pub(super) struct ShardLinks {
    port: Arc<ClientPort>,
    endpoint: Endpoint,
    channels: Channels,
    outgoing: Arc<Outgoing>,
    incoming: Vec<Arc<IncomingLink>>,
    /// This shard's topology, the layout's revision and whether there was a leader, when the incoming
    /// links were last greeted.
    announced: Option<(Shard, u64, bool)>,
    /// This shard's id and the layout's revision when `tasks` were last updated.
    revision: Option<(ShardId, u64)>,
    /// One task for each shard. The task for another shard maintains the link to it. The task for
    /// this shard runs the courier, records layout changes and tracks problems.
    tasks: BTreeMap<ShardId, AbortOnDropHandle<()>>,
}

impl ShardLinks {
    pub(super) fn new(port: Arc<ClientPort>, endpoint: Endpoint, channels: Channels) -> Self {
        ShardLinks {
            port,
            endpoint,
            channels,
            outgoing: Arc::default(),
            incoming: Vec::new(),
            announced: None,
            revision: None,
            tasks: BTreeMap::new(),
        }
    }

    /// Returns the services through which the port's Pub/Sub hub reaches the other shards.
    pub(super) fn other_shards(&self) -> Arc<dyn OtherShards> {
        self.outgoing.clone()
    }

    /// Updates the links to match the layout's list of shards. If this shard's hosts or layout have
    /// changed, also sends a greeting over each incoming link.
    pub(super) fn update(&mut self, balancer: &Balancer) {
        let Some(layout) = balancer.established_layout() else { return };
        if self.revision != Some((layout.own, layout.revision)) {
            self.follow_members(layout);
        }
        let shard = balancer.shard();
        let state = (shard, layout.revision, balancer.routes().leader.is_some());
        if self.announced.as_ref() != Some(&state) {
            self.announced = Some(state);
            for incoming in &self.incoming {
                incoming
                    .shard
                    .get()
                    .into_iter()
                    .for_each(|id| greet(balancer, &incoming.link, *id));
            }
        }
    }

    /// Handles overdue requests for other shards, and reports the progress of their requests.
    pub(super) fn tick(&self) {
        self.port.shard_routers.tick(&self.port);
        if !self.incoming.is_empty() && self.port.expects_late_replies() {
            self.incoming.iter().for_each(|it| it.relay.report_progress(self.port.now()));
        }
    }

    /// Starts a task for each new shard in `layout`, and stops the tasks of removed shards.
    fn follow_members(&mut self, layout: &Layout) {
        // If this cluster was removed and has rejoined under another number, restart all tasks.
        let earlier = self.revision.replace((layout.own, layout.revision));
        let is_renumbered = earlier.is_some_and(|(own, _)| own != layout.own);
        let is_listed = |id| id == layout.own || layout.member(id).is_some_and(|it| !it.is_removed);
        for (id, _) in self.tasks.extract_if(.., |id, _| is_renumbered || !is_listed(*id)) {
            self.channels.remove_shard(id);
            let route = locked(&self.outgoing.0).remove(&id);
            let in_use = route.and_then(|route| locked(&route.current).take());
            in_use.iter().for_each(|it| it.link.close("the shard has been removed"));
        }
        for id in layout.members.iter().map(|member| member.id).filter(|id| is_listed(*id)) {
            let (port, outgoing) = (self.port.clone(), self.outgoing.clone());
            self.tasks.entry(id).or_insert_with(|| {
                AbortOnDropHandle::new(if id == layout.own {
                    tokio::spawn(async move {
                        let courier = courier::run(&port, |id| outgoing.to(id));
                        tokio::join!(record_layout(&port), track_problems(&port), courier);
                    })
                } else {
                    self.channels.add_shard(id);
                    tokio::spawn(keep_linked(outgoing.to(id), port, self.endpoint.clone()))
                })
            });
        }
    }

    /// Serves a link that a load balancer of another shard has opened.
    pub(super) fn accept(&mut self, link: &Link) {
        let port = self.port.clone();
        let (shard, relay) = (OnceLock::new(), Relay::new(link));
        let incoming = Arc::new(IncomingLink { link: link.clone(), port, shard, relay });
        self.incoming.retain(|it| !it.link.is_closed());
        self.incoming.push(incoming.clone());
        link.start(incoming);
    }
}

/// Sends a greeting to the shard `to`.
fn greet(balancer: &Balancer, link: &Link, to: ShardId) {
    if let Some(greeting) = balancer.greeting(to) {
        send_greeting(link, &greeting);
    }
}

/// Sends `greeting`. A failure is harmless, because greetings are repeated.
fn send_greeting(link: &Link, greeting: &Greeting) {
    let _ = link.send(Lane::Control, greeting.to_json().as_bytes());
}

/// A link that a load balancer of another shard has opened.
struct IncomingLink {
    link: Link,
    port: Arc<ClientPort>,
    /// The id of that shard, once it has sent a greeting of this deployment.
    shard: OnceLock<ShardId>,
    relay: Relay,
}

impl IncomingLink {
    /// Records the peer's greeting and replies to it. Returns `None`, which closes the link, if the
    /// greeting is malformed or this cluster is not a shard of the peer's deployment.
    fn handle_greeting(&self, frame: &[u8]) -> Option<()> {
        let greeting = Greeting::from_json(frame).ok()?;
        let sender = greeting.report.member.id;
        let reply = locked(&self.port.balancer).reply_to_greeting(greeting)?;
        self.port.update_directory();
        self.shard.get_or_init(|| sender);
        send_greeting(&self.link, &reply);
        Some(())
    }

    /// Runs a request from another shard. Returns `None` if the peer has not sent a greeting yet,
    /// or if the request is not a poll for messages or changed keys, a Pub/Sub registration, a
    /// message of a slot move or a request of the dashboard.
    fn handle_request(&self, mut frame: Bytes) -> Option<()> {
        self.shard.get()?;
        let number = frame.try_get_u64().ok()?;
        let transaction = decode_transaction(frame)?;
        let is_poll = matches!(
            Poll::from_transaction(&transaction),
            Some(Ok(Poll::Messages(_) | Poll::Changes(_)))
        );
        let is_command = |name| transaction.single_command(name).is_some();
        let is_known = is_poll || dashboard::is_request(&transaction);
        if !is_known && !is_command("channels.register") && !is_command(RECEIVE_MESSAGE) {
            return None;
        }
        let (link, port) = (self.link.clone(), self.port.clone());
        tokio::spawn(async move {
            let finished = submit(&dashboard::WithOverview(port), transaction).await;
            let reply = if finished.complete { finished.out } else { Replies::default() };
            let frame = Bytes::copy_from_slice(&number.to_be_bytes()).chain(reply);
            if let Err(error) = link.send_long(Lane::Request, frame) {
                link.close(&error.to_string());
            }
        });
        Some(())
    }
}

impl Receive for IncomingLink {
    fn frame(&self, lane: Lane, frame: Bytes) {
        let handled = match lane {
            Lane::Control => self.handle_greeting(&frame),
            Lane::Request | Lane::Bulk if is_forwarded(&frame) => {
                self.shard.get().and_then(|_| self.relay.handle_frame(&self.port, &frame))
            }
            Lane::Request => self.handle_request(frame),
            Lane::Urgent | Lane::Bulk | Lane::Large | Lane::Snapshot => None,
        };
        if handled.is_none() {
            self.link.close("only other shards of this deployment may link to a load balancer");
        }
    }

    fn piece(&self) {
        self.relay.report_progress(self.port.now());
    }

    fn closed(&self, _: String) {
        self.relay.close();
    }
}

/// The routes to all other shards.
#[derive(Default)]
struct Outgoing(Mutex<BTreeMap<ShardId, Arc<Route>>>);

impl Outgoing {
    fn to(&self, shard: ShardId) -> Arc<Route> {
        let new = || Arc::new(Route { shard, current: Mutex::default() });
        locked(&self.0).entry(shard).or_insert_with(new).clone()
    }
}

impl OtherShards for Outgoing {
    fn service(&self, shard: ShardId) -> Arc<dyn Service> {
        self.to(shard)
    }
}

impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outgoing").finish_non_exhaustive()
    }
}

/// Sends requests to one other shard over the current link. While there is no link, requests fail
/// immediately.
struct Route {
    shard: ShardId,
    current: Mutex<Option<ActiveLink>>,
}

/// A link whose peer has identified itself as the expected shard, and the batches that await
/// replies on it. Dropping a batch reports a failure to its sender.
struct ActiveLink {
    link: Link,
    /// The newest format that the peer supports.
    format: u32,
    /// The `number` of the last request sent on this link.
    last_number: u64,
    sent: BTreeMap<u64, Box<Batch>>,
}

impl Service for Route {
    fn call(&self, batch: Box<Batch>) {
        let transaction = batch.requests.first().and_then(|request| match request.poll() {
            Some(poll) => poll.transaction().ok(),
            None => request.transaction().cloned(),
        });
        let mut current = locked(&self.current);
        let Some((in_use, transaction)) = current.as_mut().zip(transaction) else { return };
        // A peer closes the link if it receives a request that it does not know.
        if in_use.format < SHARD_OVERVIEWS && dashboard::is_request(&transaction) {
            return;
        }
        in_use.last_number += 1;
        let number = Bytes::copy_from_slice(&in_use.last_number.to_be_bytes());
        let sent = in_use.link.send_long(Lane::Request, number.chain(transaction.body().clone()));
        if sent.is_ok() {
            in_use.sent.insert(in_use.last_number, batch);
        }
    }
}

/// Keeps `route` linked to some load balancer of its shard.
async fn keep_linked(route: Arc<Route>, port: Arc<ClientPort>, endpoint: Endpoint) {
    let mut unlinked_at = Instant::now();
    let mut last_linked = None;
    for round in 0..=usize::MAX {
        let (mut addresses, names) = locked(&port.balancer).shard_addresses(route.shard);
        // The host of the previous link has probably failed, so it comes last.
        let lost = addresses.iter().position(|address| Some(*address) == last_linked);
        addresses.rotate_left(lost.map_or(0, |index| index + 1));
        last_linked = None;
        for (index, address) in addresses.iter().enumerate() {
            // Only one host of each round gets extra time, so that a round over dead hosts is short.
            let may_be_busy = index == round % addresses.len();
            if run_link(&route, &port, &endpoint, *address, may_be_busy, &mut unlinked_at).await {
                last_linked = Some(*address);
                break;
            }
        }
        if last_linked.is_some() {
            continue;
        }
        for name in names {
            let found = tokio::net::lookup_host(name).await.into_iter().flatten();
            for address in Vec::from_iter(found) {
                run_link(&route, &port, &endpoint, address, false, &mut unlinked_at).await;
            }
        }
        sleep(REDIAL_DELAY).await;
    }
}

/// Dials the load balancer at `at`, and sends it periodic greetings until the link closes or times
/// out, or the peer falls [silent](silence). Once the peer has replied, `route` sends its requests
/// over this link. Returns whether the link was in use in that way.
///
/// `unlinked_at` is the time since which `route` has had no link. It determines the backoff, and is
/// updated when a link that was in use ends. If `may_be_busy` is set and that time is long, the
/// host gets [`BUSY_PEER_TIMEOUT`] to reply.
async fn run_link(
    route: &Arc<Route>,
    port: &Arc<ClientPort>,
    endpoint: &Endpoint,
    at: SocketAddr,
    may_be_busy: bool,
    unlinked_at: &mut Instant,
) -> bool {
    let unlinked_for = unlinked_at.elapsed();
    let is_patient = may_be_busy && unlinked_for >= BUSY_PEER_TIMEOUT;
    let dialed = if unlinked_for < FAST_DIAL_PERIOD {
        endpoint.connect_with_timeout(at, DIAL_TIMEOUT).await
    } else if is_patient {
        endpoint.connect_to_busy_peer(at, BUSY_PEER_TIMEOUT).await
    } else {
        endpoint.reconnect(at, unlinked_for).await
    };
    let (link, format) = match dialed {
        Ok((link, hello)) if matches!(hello.from, Party::LoadBalancer { .. }) => {
            (link, hello.versions.newest)
        }
        Ok((link, _)) => {
            link.close("the peer is not a load balancer");
            return false;
        }
        Err(error) => {
            tracing::debug!(route.shard, %error, "cannot reach another shard");
            return false;
        }
    };
    let opened_at = Instant::now();
    let outgoing = OutgoingLink {
        link: link.clone(),
        format,
        route: route.clone(),
        port: port.clone(),
        opened_at,
        first_delay: OnceLock::new(),
        id: OnceLock::new(),
        heard_at: Mutex::new(opened_at),
    };
    let outgoing = Arc::new(outgoing);
    link.start(outgoing.clone());
    let watched = outgoing.clone();
    let _watch = AbortOnDropHandle::new(tokio::spawn(async move {
        silence::leave_if_silent(&watched.port, watched.route.shard, &watched.link).await;
    }));
    let reason = loop {
        greet(&locked(&port.balancer), &link, route.shard);
        if let Ok(reason) = timeout(GREETING_INTERVAL, link.closed()).await {
            break reason;
        }
        let limit = match outgoing.first_delay.get() {
            Some(delay) => GREETING_TIMEOUT + 2 * *delay,
            None if is_patient => BUSY_PEER_TIMEOUT,
            None => GREETING_TIMEOUT,
        };
        if locked(&outgoing.heard_at).elapsed() >= limit {
            link.close("the peer does not reply to greetings");
        }
    };
    let active = locked(&route.current).take();
    let was_in_use = active.is_some();
    if was_in_use {
        *unlinked_at = Instant::now();
        tracing::info!(route.shard, %at, reason, "lost the link to another shard");
    }
    drop(active);
    sleep(REDIAL_DELAY).await;
    was_in_use
}

/// A link that this load balancer has opened to another shard.
struct OutgoingLink {
    link: Link,
    /// See [`ActiveLink::format`].
    format: u32,
    route: Arc<Route>,
    port: Arc<ClientPort>,
    opened_at: Instant,
    /// How long the peer took for its first greeting. A slow peer gets more time for later ones.
    first_delay: OnceLock<Duration>,
    /// The link's id at the shard's router, once the peer can take forwarded requests.
    id: OnceLock<LinkId>,
    /// When the last valid greeting arrived, or when the link was opened. The link is closed once
    /// this is [`GREETING_TIMEOUT`] plus twice the `first_delay` ago.
    heard_at: Mutex<Instant>,
}

impl OutgoingLink {
    /// Records the peer's greeting, and makes this the route's link if the route has none. An error
    /// closes the link, so that the next host is tried.
    fn handle_greeting(&self, frame: &[u8]) -> Result<(), String> {
        let greeting = Greeting::from_json(frame).map_err(|error| error.to_string())?;
        if greeting.report.member.id != self.route.shard {
            return Err("the peer belongs to a different shard than expected".to_owned());
        }
        let forwards = greeting.report.layout_version != 0;
        locked(&self.port.balancer).handle_greeting(greeting, true)?;
        self.port.update_directory();
        if forwards && self.id.get().is_none() {
            let id = self.port.shard_routers.link_opened(&self.port, self.route.shard, &self.link);
            self.id.get_or_init(|| id);
        }
        self.first_delay.get_or_init(|| self.opened_at.elapsed());
        *locked(&self.heard_at) = Instant::now();
        let mut current = locked(&self.route.current);
        if current.is_none() && !self.link.is_closed() {
            tracing::info!(self.route.shard, at = %self.link.remote(), "linked to another shard");
            *current = Some(ActiveLink {
                link: self.link.clone(),
                format: self.format,
                last_number: 0,
                sent: BTreeMap::new(),
            });
        }
        Ok(())
    }

    fn handle_reply(&self, mut frame: Bytes) -> Result<(), String> {
        let number = frame.try_get_u64().map_err(|error| error.to_string())?;
        let batch = locked(&self.route.current).as_mut().and_then(|it| it.sent.remove(&number));
        // An empty reply drops the batch, which reports the failure to its sender.
        if let Some(mut batch) = batch.filter(|_| !frame.is_empty()) {
            batch.out.append(frame);
            batch.finish();
        }
        Ok(())
    }
}

impl Receive for OutgoingLink {
    fn frame(&self, lane: Lane, frame: Bytes) {
        // Ignore late frames on a closed link. The route may already use a new link, whose requests
        // reuse the same numbers.
        if self.link.is_closed() {
            return;
        }
        let handled = match lane {
            Lane::Control => self.handle_greeting(&frame),
            _ if let Some(id) = self.id.get().filter(|_| is_forwarded(&frame)) => {
                self.port.shard_routers.handle_frame(&self.port, (self.route.shard, *id), &frame)
            }
            _ => self.handle_reply(frame),
        };
        if let Err(why) = handled {
            self.link.close(&why);
        }
    }

    fn piece(&self) {
        if let Some(id) = self.id.get() {
            let (routers, shard) = (&self.port.shard_routers, self.route.shard);
            routers.with_router(&self.port, shard, |now, it| it.handle_progress(now, *id));
        }
    }

    fn closed(&self, _: String) {
        if let Some(id) = self.id.get() {
            self.port.shard_routers.link_closed(&self.port, (self.route.shard, *id));
        }
    }
}
