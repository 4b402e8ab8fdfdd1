//! Connects the [`Balancer`] to links, a clock, a disk and the client port.
//!
//! Everything runs as tasks on a single runtime. One event loop owns the links and feeds inputs to
//! the balancer. Between inputs, the client port's connection tasks read the balancer's state.

mod client_port;
mod master_watch;
mod sentinel;
mod server_link;
mod shard_links;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use base::os::folder_lock::FolderLock;
use base::os::handover;
use base::os::sockets::Sockets;
use base::os::sync::locked;
use base::os::time::unix_ms;
use base::telemetry::audit;
use bytes::Bytes;
use cluster::control::{Hello, LbState, OrderOutcome, Party, ToLb, ToServer};
use cluster::forward::{self, ForwardFrame};
use cluster::ids::{ClusterId, FolderId};
use cluster::json::Json;
use cluster::status::NodeKind;
use frontend::channels::Channels;
use frontend::tracking::Tracker;
use frontend::{Access, DRAIN_TIMEOUT, LATE_REPLY_TIMEOUT, Listener, PortConfig, usage};
use model::limits::PROBE_TIMEOUT;
use model::limits::REPORT_INTERVAL;
use model::settings::Options;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use transport::{ClusterKey, Endpoint, Lane, Link, Receive, key_rotation};
use web::{Administrator, HttpPort, Node};

use self::master_watch::MasterWatch;
use self::server_link::ServerLink;
use self::shard_links::ShardLinks;
use crate::balancer::{Balancer, Input, Output, Settings};
use crate::cluster::events::{Event, Severity};
use crate::cluster::registry::LinkId;
use crate::cluster::saved_state::{self, SavedState};
use crate::config::LbConfig;
use client_port::{ClientPort, IsolationWatch};
use sentinel::Sentinel;

/// The interval between the balancer's ticks. It is well below the one second after which a server
/// counts as silent.
const TICK: Duration = Duration::from_millis(50);

/// The tick interval while `ClientPort::may_slow_ticks` returns `true`, that is, while the
/// only server runs in this process and no request is parked.
///
/// The balancer then ticks whenever the server reports, and this timer fires only if a report is
/// late. The idle process thus wakes up once for both nodes, instead of once for each.
const IDLE_TICK: Duration = REPORT_INTERVAL.saturating_add(TICK);

/// The capacity of the balancer's input queue. Messages that do not fit are dropped, which is safe
/// because their senders retry.
const MAX_INPUTS: usize = 1024;

/// The maximum number of administrators from the HTTP port that may be queued for the balancer.
const MAX_ADMINISTRATORS: usize = 16;

/// The maximum time that a stopping load balancer waits for the leader to learn that it has
/// stopped.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a load balancer until `shutdown` is cancelled, calling `ready` once it is serving. Must be
/// called within a runtime that has IO and time enabled.
///
/// # Errors
/// Fails if the load balancer cannot start. The error gives the cause (another process using its
/// directory, the key, the saved state or a socket) and the remedy.
pub fn run<'a>(
    config: LbConfig,
    sockets: Sockets,
    ready: Box<dyn FnOnce() + Send + 'a>,
    shutdown: CancellationToken,
) -> Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send + 'a>> {
    // Boxing causes the future to be compiled in this crate, which is built with more optimization
    // than the caller.
    Box::pin(serve(config, sockets, ready, shutdown))
}

async fn serve(
    config: LbConfig,
    sockets: Sockets,
    ready: Box<dyn FnOnce() + Send + '_>,
    shutdown: CancellationToken,
) -> anyhow::Result<()> {
    // Lock the directory, then load the key and the saved state.
    let dir = config.data_dir().map(PathBuf::from);
    let _lock = dir.as_deref().map(FolderLock::acquire).transpose()?;
    let key =
        config.key_in_memory.clone().map_or_else(|| ClusterKey::load(&config.key_file), Ok)?;
    let saved = dir.as_deref().map(saved_state::load).transpose()?.unwrap_or_default();
    match saved.cluster {
        Some(cluster) => tracing::info!(%cluster, "remembers its cluster"),
        None => tracing::info!(expect = config.expect, "knows no cluster yet"),
    }

    let listener =
        TcpListener::from_std(sockets.client).context("cannot listen on the client socket")?;
    let client = sockets.client_address;
    let peer = sockets.peer_address;
    let mut port_config = port_config(&config, &key)?;
    for socket in sockets.extra_clients {
        let socket = socket.set_nonblocking(true).and_then(|()| TcpListener::from_std(socket));
        port_config.extra_listeners.push(Arc::new(socket.context("cannot listen for clients")?));
    }
    let access = port_config.access.clone();
    // Serve no data until a server has supplied the cluster's settings.
    access.set_settings(&Arc::default(), false);
    let sentinel = sockets.sentinel.map(|socket| Sentinel::start(socket, client, &port_config));
    let sentinel = sentinel.transpose().context("cannot serve Sentinel's protocol")?;

    // Open the endpoint at which servers register.
    let process = rand::random();
    config.direct.iter().for_each(|direct| direct.set_load_balancer(process));
    let from = Party::LoadBalancer {
        name: config.name.clone(),
        client,
        process,
        sentinel: sentinel.as_ref().map(Sentinel::address),
    };
    let endpoint = Endpoint::with_advertised_addr(peer, sockets.peer, &key, Hello::new(from))
        .context("cannot use the UDP socket for servers")?;
    if config.direct.is_some() {
        endpoint.set_quiet_host(peer.ip());
    }

    let settings = Settings {
        name: config.name,
        pid: std::process::id(),
        client,
        peer,
        http: sockets.http_address,
        expect: config.expect,
        cluster_to_form: ClusterId(rand::random()),
        // Start from the Unix time in seconds, so that the version does not decrease across
        // restarts. This holds unless the list of servers changed more than once per second on
        // average during an earlier run.
        config_version: unix_ms() / 1000,
    };
    let extra_ports = port_config.extra_listeners.iter().filter_map(|it| it.local_addr().ok());
    let extra_ports = Vec::from_iter(extra_ports.map(|address| address.port()));
    let balancer = Balancer::new(settings, saved)
        .with_new_key(config.is_key_new)
        .with_announcement(access.announcement(client.port(), &extra_ports));
    let balancer = Arc::new(Mutex::new(balancer));
    let started = Instant::now();

    // Create the client port's service. The HTTP port uses it too.
    let counters = port_config.counters.clone();
    let (policy, direct) = (config.policy, config.direct);
    let port = ClientPort::new(balancer.clone(), policy, started, counters, client.port(), direct);
    let _timer = AbortOnDropHandle::new(tokio::spawn(port.clone().run_timer()));
    access.set_servers(client_port::KnownServers(Arc::downgrade(&port), endpoint.clone()));
    port_config.rdb_source = Some(port.clone().rdb_source(endpoint.clone()));
    port_config.shard_source = Some(port.clone());
    let shard_links = ShardLinks::new(port.clone(), endpoint.clone(), port_config.channels.clone());
    port_config.other_shards = Some(shard_links.other_shards());
    usage::watch(Vec::from_iter(dir.clone()), &port_config.counters);
    let node = || Node::new(NodeKind::LoadBalancer, port.clone(), port_config.counters.clone());
    let (orders, administrators) = mpsc::channel(MAX_ADMINISTRATORS);
    let open =
        || node().with_access(config.http, Some(orders)).with_shards(shard_links.other_shards());
    let http = sockets.http.map(|socket| HttpPort::start(socket, open()));
    let _http = http.transpose().context("cannot serve HTTP")?;
    // A process that hosts two nodes notifies systemd itself.
    let reporting = port.direct.is_none().then(|| tokio::spawn(web::report_start(node())));
    let _reporting = reporting.map(AbortOnDropHandle::new);

    // Apply changes of the key file to the endpoint and to client logins.
    let logins = access.clone();
    let rotating =
        key_rotation::watch_key_file(config.key_file, key, endpoint.clone(), move |key| {
            logins.set_key(key);
        });
    let _rotating = dir.is_some().then(|| AbortOnDropHandle::new(tokio::spawn(rotating)));

    let reach = IsolationWatch::new(&port_config);
    let (channels, tracker) = (port_config.channels.clone(), port_config.tracker.clone());
    let listening = Listener::serve(listener, port_config, port.clone(), shutdown.clone());
    ready();

    let (sender, mut inputs) = mpsc::channel(MAX_INPUTS);
    let mut event_loop = EventLoop {
        sentinel,
        master_watch: None,
        shard_links,
        channels,
        tracker,
        state: LbState::Live,
        process,
        balancer,
        port,
        reach,
        started,
        dir,
        access,
        options: config.options,
        options_task: None,
        saving: None,
        links: HashMap::new(),
        administrators: HashMap::new(),
        last_link_id: 0,
        endpoint: endpoint.clone(),
        inputs: sender,
    };
    // Spawn the loop so that it runs on the runtime's thread. The caller may be on another thread,
    // so that startup can block on file IO.
    let serving = tokio::spawn(async move {
        let listening = tokio::spawn(listening);
        let ended = event_loop.serve(&mut inputs, administrators, &shutdown, listening).await;
        event_loop.leave(inputs).await;
        ended
    });
    let ended = AbortOnDropHandle::new(serving).await.flatten();
    endpoint.close().await;
    ended.context("the client port failed")
}

/// Owns the links, feeds inputs to the balancer, and carries out its outputs.
struct EventLoop {
    sentinel: Option<Sentinel>,
    /// Watches the master load balancer. Used only without a sentinel, which has its own watch.
    master_watch: Option<MasterWatch>,
    shard_links: ShardLinks,
    channels: Channels,
    tracker: Tracker,
    state: LbState,
    /// The random id of this process, as sent in its `Hello`.
    process: u64,
    balancer: Arc<Mutex<Balancer>>,
    port: Arc<ClientPort>,
    reach: IsolationWatch,
    started: Instant,
    dir: Option<PathBuf>,
    access: Arc<Access>,
    options: Options,
    /// The task that passes option changes to the balancer. It is started once the cluster is
    /// known.
    options_task: Option<AbortOnDropHandle<()>>,
    /// The most recent write of the saved state. The balancer requests only one write at a time.
    saving: Option<JoinHandle<()>>,
    links: HashMap<LinkId, Link>,
    /// The administrators connected through the HTTP port. The balancer treats each as the link of
    /// an operator's command.
    administrators: HashMap<LinkId, mpsc::Sender<OrderOutcome>>,
    last_link_id: u64,
    endpoint: Endpoint,
    inputs: mpsc::Sender<Input>,
}

impl EventLoop {
    /// Runs the event loop until the client port has closed. The loop continues after a shutdown
    /// signal, because replies to pending requests still arrive over the links.
    async fn serve(
        &mut self,
        inputs: &mut mpsc::Receiver<Input>,
        mut administrators: mpsc::Receiver<Administrator>,
        shutdown: &CancellationToken,
        mut client_port: JoinHandle<()>,
    ) -> Result<(), JoinError> {
        let endpoint = self.endpoint.clone();
        let mut stopping = false;
        let mut drains_since = None;
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                // Poll messages before the timer, so that after a stall of this process the queued
                // reports are handled before any server is marked as silent.
                biased;
                ended = &mut client_port => return ended,
                () = shutdown.cancelled(), if !stopping => {
                    stopping = true;
                    drains_since = Some(Instant::now());
                    self.sentinel.iter_mut().for_each(Sentinel::handle_drain);
                    self.announce_shutdown(LbState::Draining);
                }
                Some(input) = inputs.recv() => {
                    self.handle(input);
                    if !stopping && self.port.may_slow_ticks() {
                        self.tick();
                        ticks.reset_after(IDLE_TICK);
                    }
                }
                Some(administrator) = administrators.recv() => self.administer(administrator),
                accepted = endpoint.accept() => match accepted {
                    Some((link, hello)) => self.open(&link, hello),
                    // The endpoint is broken, so no request can be routed.
                    None => {
                        shutdown.cancel();
                        return client_port.await;
                    }
                },
                _ = ticks.tick() => {
                    // Stop the router on the last tick before the drain time ends.
                    if drains_since.take_if(|it| it.elapsed() + TICK >= self.drain_time()).is_some() {
                        self.port.with_router(|now, router| router.handle_stop(now));
                        self.port.shard_routers.stop(&self.port);
                    }
                    self.tick();
                }
            }
        }
    }

    /// Returns how long the router keeps working normally after a shutdown signal. On a restart, it
    /// waits longer if a server has announced delayed replies.
    fn drain_time(&self) -> Duration {
        let waits = handover::has_successor() && self.port.expects_late_replies();
        if waits { LATE_REPLY_TIMEOUT } else { DRAIN_TIMEOUT }
    }

    fn tick(&mut self) {
        self.handle(Input::Tick);
        self.port.with_router(|now, router| router.handle_tick(now));
        self.shard_links.tick();
    }

    /// Reports the shutdown `state` to the servers, or `Restarting` if another process will take
    /// over the port.
    fn announce_shutdown(&mut self, state: LbState) {
        let port = locked(&self.balancer).settings().client.port();
        self.state = if handover::stays_open(port) { LbState::Restarting } else { state };
        self.handle(Input::Tick);
    }

    /// Leaves the cluster after the client port has closed. Waits for the leader to choose the next
    /// master, so that the sentinel can tell its clients.
    async fn leave(mut self, mut inputs: mpsc::Receiver<Input>) {
        self.announce_shutdown(LbState::Stopped);
        let listed = async {
            while locked(&self.balancer).awaits_listing()
                && let Some(input) = inputs.recv().await
            {
                self.handle(input);
            }
        };
        // After a timeout, the leader infers the stop from this load balancer's silence.
        let _ = tokio::time::timeout(LEAVE_TIMEOUT, listed).await;
        if let Some(sentinel) = self.sentinel.take() {
            sentinel.shut_down().await;
        }
        // A write of the saved state must finish while this node holds its directory's lock.
        drop(inputs);
        if let Some(saving) = self.saving.take() {
            let _ = saving.await;
        }
    }

    fn open(&mut self, link: &Link, hello: Hello) {
        if matches!(hello.from, Party::LoadBalancer { .. }) {
            return self.shard_links.accept(link);
        }
        self.last_link_id += 1;
        let id = LinkId(self.last_link_id);
        let remote = link.remote();
        tracing::debug!(%remote, link = id.0, "a link is open");
        self.links.insert(id, link.clone());
        let to_server = ServerLink::new(id, link, &hello.from, &self.port);
        self.handle(Input::Opened { link: id, remote, hello });
        // The balancer may have closed the link already.
        if self.links.contains_key(&id) {
            self.port.with_router(|_, router| router.handle_link_opened(id, to_server));
            let port = self.port.clone();
            let inputs = self.inputs.clone();
            link.start(Arc::new(Receiver { id, link: link.clone(), inputs, port }));
        }
    }

    /// Registers an HTTP administrator as an operator and forwards their orders to the balancer.
    fn administer(&mut self, Administrator { from, mut orders, outcomes }: Administrator) {
        self.last_link_id += 1;
        let link = LinkId(self.last_link_id);
        self.administrators.insert(link, outcomes);
        let party = Party::Operator { name: "http".to_owned() };
        let hello = Hello::new(party);
        self.handle(Input::Opened { link, remote: from, hello });
        let inputs = self.inputs.clone();
        // The sends fail only when the load balancer stops.
        tokio::spawn(async move {
            while let Some(order) = orders.recv().await {
                let message = Box::new(ToLb::Operate(order));
                let _ = inputs.send(Input::Message { link, message }).await;
            }
            let _ = inputs.send(Input::Closed { link, reason: "no more orders".to_owned() }).await;
        });
    }

    /// Passes an input to the balancer and carries out its outputs.
    fn handle(&mut self, input: Input) {
        if let Input::Closed { link, .. } = &input {
            self.remove_link(*link);
        }

        // Give the balancer the current state of the client port along with the input.
        let mut balancer = locked(&self.balancer);
        let is_open = self.port.is_open();
        let ip = balancer.settings().client.ip();
        let gap = self.access.certificate_mismatch(ip, self.sentinel.is_some());
        balancer.handle_port(is_open, gap);
        balancer.handle_counters(self.port.read_counters(self.process));
        balancer.handle_state(self.state, self.sentinel.is_some() && is_open);
        balancer.handle_input(self.started.elapsed(), input);
        let outputs: Vec<_> = std::iter::from_fn(|| balancer.poll_output()).collect();

        // Propagate the balancer's new state to everything that depends on it.
        let routes = balancer.routes();
        if let Some(sentinel) = &mut self.sentinel {
            sentinel.update(&balancer, &self.inputs);
        }
        let master = balancer.master_to_watch().filter(|_| balancer.needs_non_sentinel_master());
        if self.master_watch.as_ref().map(|watch| watch.client) != master {
            self.master_watch =
                master.map(|at| MasterWatch::at_client_port(at, self.inputs.clone()));
        }
        self.reach.update(self.started.elapsed(), &routes, &balancer, self.sentinel.as_ref());
        // Update the links first, because that adds the other shards to the Pub/Sub hub. The hub
        // must know all of them before the new settings allow it to serve subscribers.
        self.shard_links.update(&balancer);
        self.channels.set_replica(balancer.is_shard_replica());
        let (settings, are_newest) = balancer.cluster_settings();
        let settings = Arc::clone(settings);
        self.channels.set_cluster_clients(settings.serves_cluster_clients());
        self.tracker.set_layout(
            balancer.established_layout().map(|it| &**it),
            settings.serves_cluster_clients(),
        );
        self.port.set_holds_clients(balancer.holds_clients());
        if balancer.update_directory() {
            self.port.forwarder.set_directory(self.started.elapsed(), balancer.directory());
        }
        let cluster = balancer.cluster();
        drop(balancer);

        // The balancer must be unlocked from here on, because advancing the router's jobs can lock
        // it again.
        if let (Some(cluster), None) = (cluster, &self.options_task) {
            self.options_task = Some(self.follow_options(cluster));
        }
        self.port.with_router(|now, router| router.handle_routes(now, routes));
        // Confirmed settings release the clients' requests, so the router must already know whether
        // to hold them.
        self.access.set_settings(&settings, are_newest);
        for output in outputs {
            match output {
                Output::Send { link, message } => self.send(link, &message),
                Output::Close { link, reason } => {
                    if let Some(link) = self.remove_link(link) {
                        link.close(&reason);
                    }
                }
                Output::Persist(saved) => self.persist(saved),
                Output::Probe { dir_id, peer } => self.probe(dir_id, peer),
                Output::Log(event) => log(&event),
                Output::Audit { who, from, act } => audit::record(&who, from, &act),
            }
        }
    }

    /// Writes the saved state on a blocking thread, then sends [`Input::Persisted`].
    fn persist(&mut self, saved: SavedState) {
        let dir = self.dir.clone();
        let inputs = self.inputs.clone();
        self.saving = Some(tokio::task::spawn_blocking(move || {
            let result = dir.iter().try_for_each(|dir| saved_state::save(dir, &saved));
            // The send fails only when the load balancer stops.
            let _ = inputs
                .blocking_send(Input::Persisted(result.map_err(|error| format!("{error:#}"))));
        }));
    }

    fn follow_options(&self, cluster: ClusterId) -> AbortOnDropHandle<()> {
        let balancer = Arc::clone(&self.balancer);
        let take = move |options| {
            locked(&balancer).handle_options(options);
        };
        let access = Arc::clone(&self.access);
        let following = access.follow_options(cluster, self.options.clone(), take);
        AbortOnDropHandle::new(tokio::spawn(following))
    }

    /// Checks that a server is reachable at its advertised address, then sends the result to the
    /// balancer.
    fn probe(&self, dir_id: FolderId, peer: SocketAddr) {
        let endpoint = self.endpoint.clone();
        let inputs = self.inputs.clone();
        tokio::spawn(async move {
            let result = match endpoint.connect_with_timeout(peer, PROBE_TIMEOUT).await {
                Err(error) => Err(error.to_string()),
                Ok((link, hello)) => {
                    link.close("it answers");
                    match hello.from {
                        Party::Member { folder: found, .. } | Party::Fresh { folder: found }
                            if found == dir_id =>
                        {
                            Ok(())
                        }
                        _ => Err("somebody else answered".to_owned()),
                    }
                }
            };
            // The send fails only when the load balancer stops.
            let _ = inputs.send(Input::Probed { dir_id, peer, result }).await;
        });
    }

    fn remove_link(&mut self, link: LinkId) -> Option<Link> {
        self.port.with_router(|now, router| router.handle_link_closed(now, link));
        self.administrators.remove(&link);
        self.links.remove(&link)
    }

    fn send(&self, link: LinkId, message: &ToServer) {
        if let Some(administrator) = self.administrators.get(&link)
            && let ToServer::Operated(outcome) = message
        {
            // The send fails if the administrator has stopped waiting.
            let _ = administrator.try_send(outcome.clone());
        }
        let Some(link) = self.links.get(&link) else { return };
        // A failed send is harmless: messages are retried as long as they are needed.
        if let Err(error) = link.send(Lane::Control, message.to_json().as_bytes()) {
            tracing::debug!(remote = %link.remote(), %error, "a message was not sent");
        }
    }
}

fn log(event: &Event) {
    match event.severity {
        Severity::Info => tracing::info!("{}", event.text),
        Severity::Warning => tracing::warn!("{}", event.text),
    }
}

/// Passes the frames of one link to the balancer and the router.
struct Receiver {
    id: LinkId,
    link: Link,
    inputs: mpsc::Sender<Input>,
    port: Arc<ClientPort>,
}

impl Receiver {
    /// Passes a server's reply straight to the router, bypassing the balancer.
    fn handle_forward_frame(&self, frame: &Bytes) {
        let why = match forward::decode_forward(frame) {
            Ok(ForwardFrame::Reply { number, reply }) => {
                let id = self.id;
                return self
                    .port
                    .with_router(|now, router| router.handle_reply(now, id, number, reply));
            }
            Ok(ForwardFrame::Confirmation(answer)) => {
                return self
                    .port
                    .with_router(|now, it| it.handle_confirmation(now, self.id, answer));
            }
            Ok(ForwardFrame::Progress) => return self.piece(),
            Ok(ForwardFrame::Syncing) => {
                return self.port.with_router(|now, router| router.handle_syncing(now, self.id));
            }
            Ok(_) => "a load balancer does not execute requests".to_owned(),
            Err(error) => error.to_string(),
        };
        tracing::warn!(remote = %self.link.remote(), why, "closed a link");
        self.link.close(&why);
    }
}

impl Receive for Receiver {
    fn piece(&self) {
        self.port.with_router(|now, router| router.handle_progress(now, self.id));
    }

    fn frame(&self, lane: Lane, frame: Bytes) {
        match lane {
            Lane::Control => {}
            Lane::Urgent | Lane::Request | Lane::Large => return self.handle_forward_frame(&frame),
            Lane::Bulk | Lane::Snapshot => {
                return self.link.close("a load balancer does not accept Raft messages");
            }
        }
        match ToLb::from_json(&frame) {
            Ok(message) => {
                let input = Input::Message { link: self.id, message: Box::new(message) };
                if self.inputs.try_send(input).is_err() {
                    tracing::debug!(remote = %self.link.remote(), "a message was dropped");
                }
            }
            Err(error) => {
                let remote = self.link.remote();
                tracing::warn!(%remote, %error, "closed a link because of an unreadable message");
                self.link.close(&format!("unreadable message to a load balancer: {error}"));
            }
        }
    }

    fn closed(&self, reason: String) {
        // `Closed` is the only input that is never retried, so it waits for space in the queue.
        let input = Input::Closed { link: self.id, reason };
        if let Err(mpsc::error::TrySendError::Full(input)) = self.inputs.try_send(input) {
            let inputs = self.inputs.clone();
            tokio::spawn(async move { inputs.send(input).await });
        }
    }
}

fn port_config(config: &LbConfig, key: &ClusterKey) -> anyhow::Result<PortConfig> {
    let port = PortConfig::new(&config.clients, key, (config.max_value_bytes, &config.options))?;
    Ok(PortConfig { drains: true, dir: config.data_dir().map(Into::into), ..port })
}
