//! The links between the load balancers of different [shards](model::shards).
//!
//! A load balancer dials one load balancer of each other shard, and tries the next one if that
//! fails. The cluster key authenticates the link, which grants no membership. It carries only two
//! kinds of traffic:
//!
//! | lane | from the side that dialed | from the other side |
//! | --- | --- | --- |
//! | `Control` | a [`Greeting`], periodically | a greeting in reply, and whenever its hosts change |
//! | `Request` | a request of the Pub/Sub hub: `number:u64 transaction` | `number:u64 reply` |
//!
//! An empty reply means that the request has failed. The hub retries it, which is always safe.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use base::os::sync::locked;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use cluster::control::Party;
use cluster::health;
use cluster::json::Json;
use cluster::shards::{Greeting, ShardState};
use frontend::channels::{Channels, OtherShards};
use frontend::{Batch, Service, return_channel};
use model::commands::SET_LAYOUT;
use model::limits::DEFAULT_MAX_VALUE_BYTES;
use model::request::Request;
use model::request::poll::Poll;
use model::shards::{Layout, ShardId};
use model::transaction::{ReplyEncoding, Transaction, put_single};
use protocol::Replies;
use protocol::resp::Shard;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use transport::{Endpoint, Lane, Link, Receive};

use super::client_port::ClientPort;
use crate::balancer::{Balancer, GREETING_INTERVAL, GREETING_TIMEOUT};

/// How long to wait for one host of a shard before dialing the next.
const DIAL_TIMEOUT: Duration = Duration::from_millis(500);

/// The pause before each further attempt to link to a shard.
const REDIAL_DELAY: Duration = Duration::from_millis(100);

/// How often the master checks whether the log should record a change of the layout.
const RECORD_INTERVAL: Duration = Duration::from_millis(100);

/// How often a load balancer checks its shard's health for the other shards.
const HEALTH_INTERVAL: Duration = Duration::from_secs(2);

/// Owns the links to the other shards. It does nothing until the cluster is a shard.
pub(super) struct ShardLinks {
    port: Arc<ClientPort>,
    endpoint: Endpoint,
    channels: Channels,
    outgoing: Arc<Outgoing>,
    incoming: Vec<Arc<IncomingLink>>,
    /// This shard's topology when the incoming links were last told about it.
    announced: Option<Shard>,
    /// The task that dials each other shard, and under this shard's id the task that records the
    /// layout and tracks this shard's problems.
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
            tasks: BTreeMap::new(),
        }
    }

    /// Returns the services through which the port's Pub/Sub hub reaches the other shards.
    pub(super) fn other_shards(&self) -> Arc<dyn OtherShards> {
        self.outgoing.clone()
    }

    /// Starts to link to new shards, and tells the linked ones if this shard's hosts have changed.
    pub(super) fn update(&mut self, balancer: &Balancer) {
        let Some(layout) = balancer.established_layout() else { return };
        for id in layout.members.iter().skip(self.tasks.len()).map(|member| member.id) {
            let port = self.port.clone();
            let task = if id == layout.own {
                tokio::spawn(async move {
                    tokio::join!(record_layout(&port), track_problems(&port));
                })
            } else {
                self.channels.add_shard(id);
                tokio::spawn(keep_linked(self.outgoing.to(id), port, self.endpoint.clone()))
            };
            self.tasks.insert(id, AbortOnDropHandle::new(task));
        }
        let shard = balancer.shard();
        if self.announced.as_ref() != Some(&shard) {
            self.announced = Some(shard);
            for incoming in &self.incoming {
                incoming
                    .shard
                    .get()
                    .into_iter()
                    .for_each(|id| greet(balancer, &incoming.link, *id));
            }
        }
    }

    /// Returns whether a link from `party` is meant for [`ShardLinks::accept`].
    pub(super) fn expects(&self, party: &Party) -> bool {
        !self.tasks.is_empty() && matches!(party, Party::LoadBalancer { .. })
    }

    /// Serves a link that a load balancer of another shard has opened.
    pub(super) fn accept(&mut self, link: &Link) {
        let port = self.port.clone();
        let incoming = Arc::new(IncomingLink { link: link.clone(), port, shard: OnceLock::new() });
        self.incoming.retain(|it| !it.link.is_closed());
        self.incoming.push(incoming.clone());
        link.start(incoming);
    }
}

/// Sends a greeting to the shard `to`. A failure is harmless, because greetings are repeated.
fn greet(balancer: &Balancer, link: &Link, to: ShardId) {
    if let Some(greeting) = balancer.greeting(to) {
        let _ = link.send(Lane::Control, greeting.to_json().as_bytes());
    }
}

/// Records changes of the layout in the cluster's log. A write that fails or loses a race is
/// repeated at the next check.
async fn record_layout(port: &ClientPort) {
    loop {
        sleep(RECORD_INTERVAL).await;
        let change = {
            let balancer = locked(&port.balancer);
            let token = || Layout::token(balancer.established_layout().map(Arc::as_ref));
            balancer.layout_to_record().map(|layout| (token(), layout.to_string()))
        };
        let Some((token, layout)) = change else { continue };
        let mut body = BytesMut::new();
        put_single(0, [SET_LAYOUT, &token, &layout].map(str::as_bytes).into_iter(), &mut body);
        if let Some(transaction) = decode_transaction(body.freeze()) {
            submit(port, transaction).await;
        }
    }
}

/// Keeps the problems that this load balancer reports about its shard up to date.
async fn track_problems(port: &ClientPort) {
    loop {
        sleep(HEALTH_INTERVAL).await;
        let problems = health::problems_of_shard(port.status());
        locked(&port.balancer).set_shard_problems(problems);
    }
}

fn decode_transaction(body: Bytes) -> Option<Transaction> {
    Transaction::new(body, ReplyEncoding::Packed, DEFAULT_MAX_VALUE_BYTES).ok()
}

/// Runs a transaction in this load balancer's cluster. Returns its encoded reply, if it gets one.
async fn submit(port: &ClientPort, transaction: Transaction) -> Option<Replies> {
    let (origin, finished) = return_channel();
    let bytes = transaction.body().len();
    port.call(Batch::new(vec![Request::Transaction(transaction)], BytesMut::new(), bytes, origin));
    let finished = finished.await;
    finished.complete.then_some(finished.out)
}

/// A link that a load balancer of another shard has opened.
struct IncomingLink {
    link: Link,
    port: Arc<ClientPort>,
    /// The id of that shard, once it has sent a greeting of this deployment.
    shard: OnceLock<ShardId>,
}

impl IncomingLink {
    fn handle_greeting(&self, frame: &[u8]) -> Option<()> {
        let greeting = Greeting::from_json(frame).ok()?;
        let mut balancer = locked(&self.port.balancer);
        balancer.established_layout().filter(|it| it.deployment == greeting.deployment)?;
        let shard = *self.shard.get_or_init(|| greeting.report.member.id);
        // Reply even to a cluster that has been replaced, because that is how it finds out.
        let _ = balancer.handle_greeting(greeting, false);
        greet(&balancer, &self.link, shard);
        Some(())
    }

    fn handle_request(&self, mut frame: Bytes) -> Option<()> {
        self.shard.get()?;
        let number = frame.try_get_u64().ok()?;
        let transaction = decode_transaction(frame)?;
        let is_poll = matches!(Poll::from_transaction(&transaction), Some(Ok(Poll::Messages(_))));
        if !is_poll && transaction.single_command("channels.register").is_none() {
            return None;
        }
        let (link, port) = (self.link.clone(), self.port.clone());
        tokio::spawn(async move {
            let reply = submit(&port, transaction).await.unwrap_or_default();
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
            Lane::Request => self.handle_request(frame),
            Lane::Urgent | Lane::Bulk | Lane::Large | Lane::Snapshot => None,
        };
        if handled.is_none() {
            self.link.close("only other shards of this deployment may link to a load balancer");
        }
    }

    fn closed(&self, _: String) {}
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

/// The way to one other shard, over whichever link currently leads there.
struct Route {
    shard: ShardId,
    current: Mutex<Option<InUse>>,
}

/// A link whose other end has proved to be the right shard, and the batches sent over it. Dropping
/// a batch tells its sender that it has failed.
struct InUse {
    link: Link,
    last_number: u64,
    sent: BTreeMap<u64, Batch>,
}

impl Service for Route {
    fn call(&self, batch: Batch) {
        let transaction = batch.requests.first().and_then(|request| match request.poll() {
            Some(poll) => poll.transaction().ok(),
            None => request.transaction().cloned(),
        });
        let mut current = locked(&self.current);
        let Some((in_use, transaction)) = current.as_mut().zip(transaction) else { return };
        in_use.last_number += 1;
        let sent = in_use.link.send_with(Lane::Request, |out| {
            out.put_u64(in_use.last_number);
            out.put_slice(transaction.body());
        });
        if sent.is_ok() {
            in_use.sent.insert(in_use.last_number, batch);
        }
    }
}

/// Keeps `route` linked to some load balancer of its shard.
async fn keep_linked(route: Arc<Route>, port: Arc<ClientPort>, endpoint: Endpoint) {
    loop {
        let (addresses, names) = locked(&port.balancer).shard_addresses(route.shard);
        for address in addresses {
            use_host(&route, &port, &endpoint, address).await;
        }
        for name in names {
            let found = tokio::net::lookup_host(name).await.into_iter().flatten();
            for address in Vec::from_iter(found) {
                use_host(&route, &port, &endpoint, address).await;
            }
        }
        sleep(REDIAL_DELAY).await;
    }
}

/// Dials `address`, and uses the link for as long as it works.
async fn use_host(route: &Arc<Route>, port: &Arc<ClientPort>, endpoint: &Endpoint, at: SocketAddr) {
    let link = match endpoint.connect_with_timeout(at, DIAL_TIMEOUT).await {
        Ok((link, hello)) if matches!(hello.from, Party::LoadBalancer { .. }) => link,
        Ok((link, _)) => return link.close("it is not a load balancer"),
        Err(error) => return tracing::debug!(route.shard, %error, "cannot reach another shard"),
    };
    let heard_at = Mutex::new(Instant::now());
    let outgoing =
        OutgoingLink { link: link.clone(), route: route.clone(), port: port.clone(), heard_at };
    let outgoing = Arc::new(outgoing);
    link.start(outgoing.clone());
    let reason = loop {
        greet(&locked(&port.balancer), &link, route.shard);
        if let Ok(reason) = timeout(GREETING_INTERVAL, link.closed()).await {
            break reason;
        }
        if locked(&outgoing.heard_at).elapsed() >= GREETING_TIMEOUT {
            link.close("it does not reply");
        }
    };
    let was_in_use = locked(&route.current).take();
    if was_in_use.is_some() {
        tracing::info!(route.shard, %at, reason, "lost the link to another shard");
    }
    drop(was_in_use);
    sleep(REDIAL_DELAY).await;
}

/// A link that this load balancer has opened to another shard.
struct OutgoingLink {
    link: Link,
    route: Arc<Route>,
    port: Arc<ClientPort>,
    heard_at: Mutex<Instant>,
}

impl OutgoingLink {
    fn handle_greeting(&self, frame: &[u8]) -> Result<(), String> {
        let greeting = Greeting::from_json(frame).map_err(|error| error.to_string())?;
        if greeting.report.member.id != self.route.shard {
            return Err("it belongs to another shard".to_owned());
        }
        let is_suspended = greeting.report.state == ShardState::Suspended;
        locked(&self.port.balancer).handle_greeting(greeting, true)?;
        if is_suspended {
            return Err("it is suspended".to_owned());
        }
        *locked(&self.heard_at) = Instant::now();
        let mut current = locked(&self.route.current);
        if current.is_none() && !self.link.is_closed() {
            tracing::info!(self.route.shard, at = %self.link.remote(), "linked to another shard");
            *current =
                Some(InUse { link: self.link.clone(), last_number: 0, sent: BTreeMap::new() });
        }
        Ok(())
    }

    fn handle_reply(&self, mut frame: Bytes) -> Result<(), String> {
        let number = frame.try_get_u64().map_err(|error| error.to_string())?;
        let batch = locked(&self.route.current).as_mut().and_then(|it| it.sent.remove(&number));
        if let Some(mut batch) = batch.filter(|_| !frame.is_empty()) {
            batch.out.append(frame);
            batch.finish();
        }
        Ok(())
    }
}

impl Receive for OutgoingLink {
    fn frame(&self, lane: Lane, frame: Bytes) {
        // The route may already use another link, whose requests have the same numbers.
        if self.link.is_closed() {
            return;
        }
        let handled = match lane {
            Lane::Control => self.handle_greeting(&frame),
            _ => self.handle_reply(frame),
        };
        if let Err(why) = handled {
            self.link.close(&why);
        }
    }

    fn closed(&self, _: String) {}
}
