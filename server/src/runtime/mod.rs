//! Runs a [`Replica`](replica::control::Replica) on real sockets, timers, threads and files. All
//! decisions are left to the replica.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`startup`] | reads and repairs the server's directory |
//! | [`outdated`] | the refusal to start among members of an old release |
//! | [`adoption`] | the event loop until a cluster adopts the server |
//! | [`balancers`] | the registrations with load balancers |
//! | [`member`] | the event loop of a member |
//! | [`growth`] | the refusal of voters by a host without `--join` |
//! | [`memory_only`] | the startup of a server without files |
//! | [`devices`] | the replica's storage and network interfaces |
//! | [`network`] | links to peers, load balancers and operators |
//!
//! | Thread | Work |
//! | --- | --- |
//! | main | a current-thread runtime: client connections, the QUIC endpoint, the replica |
//! | log-file | log writes (see [`devices::log_writer`]) |
//! | checkpoint (on demand) | checkpoint writes (see [`devices::checkpoint_writer`]) |
//! | others (on demand) | other slow file operations |
//!
//! The event loop waits for events in its [`inbox`], passes all of them to the replica, and then
//! lets the replica produce its output. One such pass is called a *turn*.

mod adoption;
mod balancers;
mod devices;
mod embedded;
mod growth;
mod inbox;
mod member;
mod memory_only;
mod network;
mod outdated;
mod startup;

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use anyhow::Context as _;
use base::os::sockets::Sockets;
use base::os::time::unix_ms;
use cluster::control::{MemberInfo, Party, Report, ToLb};
use cluster::ids::{ClusterId, ServerId};
use cluster::status::NodeKind;
use frontend::Direct;
use frontend::{Access, Counters, Listener, PortConfig, RdbSource, Service, usage};
use model::limits::PROBE_TIMEOUT;
use replica::control::{ExitReason, Input, NeedsRestart};
use storage::files::errors::{Reaction, diagnose};
use storage::identity::ServerDir;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use transport::backups::RdbRelay;
use transport::{ClusterKey, Endpoint, Link, key_rotation};
use web::{HttpPort, Node};

use crate::config::{BackupPlan, ProgressFn, ServerConfig, StartupStep};
use devices::clock::Clock;
use inbox::{Inbox, InboxEvent};
use network::registration::LinkedLbs;
use startup::OpenedDir;
use startup::identity::{
    fresh_hello, fresh_report, identify, member_of, open_server_dir, quarantine_server_dir,
};

pub use embedded::{Embedded, Embedding, NO_CLIENTS};
pub use memory_only::run_in_memory;

/// The parts of a server that exist before it is a member of a cluster.
struct Resources {
    config: ServerConfig,
    /// The server's directory, with the identity that is recorded in it.
    server_dir: ServerDir,
    info: MemberInfo,
    endpoint: Endpoint,
    inbox: Arc<Inbox>,
    counters: Arc<Counters>,
    /// The access rules of the client port.
    access: Arc<Access>,
    /// The backup schedule currently in effect.
    backups: Option<BackupPlan>,
    /// The server's latest status report, which is sent to the load balancers.
    reports: tokio::sync::watch::Sender<Report>,
    registrations: Vec<balancers::Registration>,
    is_registering: bool,
    linked: LinkedLbs,
    progress: ProgressFn,
    clock: Clock,
    started_ms: u64,
    /// Cancelling this closes the client port.
    close_port: CancellationToken,
    /// The task that serves the client port.
    port: Option<AbortOnDropHandle<()>>,
    /// Background tasks, which are aborted on drop.
    tasks: Vec<AbortOnDropHandle<()>>,
    /// Serves metrics until this is dropped.
    _http: Option<HttpPort>,
}

/// Runs a server until it is asked to stop or cannot continue.
///
/// # Errors
/// Fails if the directory, the key or the sockets cannot be used, a load balancer refuses the
/// server, or the disk fails.
pub fn run(
    config: ServerConfig,
    sockets: Sockets,
    progress: ProgressFn,
    shutdown: CancellationToken,
) -> Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>> {
    // Box the future, so that it is compiled in this crate, which is optimized more than its
    // caller.
    Box::pin(serve(config, sockets, progress, shutdown))
}

async fn serve(
    config: ServerConfig,
    sockets: Sockets,
    progress: ProgressFn,
    shutdown: CancellationToken,
) -> anyhow::Result<()> {
    let key = ClusterKey::load_or_create(&config.key_file)?;
    let Sockets { client, peer, http, client_address, peer_address, .. } = sockets;
    let addresses = Addresses { client: client_address, peer: peer_address };
    let mut resources = Resources::start(config, &key, peer, addresses, progress)?;
    resources.serve_clients(client, http, key)?;
    let endpoint = resources.endpoint.clone();
    let direct = resources.config.direct.clone();
    resources.tasks.push(spawn(stop_on(shutdown, Arc::clone(&resources.inbox), direct.clone())));
    let ended = join_and_serve(resources).await;
    if let Some(direct) = direct {
        // The shared runtime keeps running, so the links would otherwise outlive a failed start.
        direct.set_server(None);
        endpoint.close().await;
    }
    ended
}

/// Joins a cluster and serves in it, rejoining under a new id whenever the server is readmitted.
async fn join_and_serve(mut resources: Resources) -> anyhow::Result<()> {
    loop {
        // Determine the cluster and load the data. If the directory cannot be trusted, start over
        // as a new server.
        let (cluster, id, disk) = loop {
            let (cluster, id) = match resources.membership()? {
                Some(member) => member,
                None => {
                    resources.register();
                    match adoption::wait_for_adoption(&mut resources).await? {
                        Some(member) => member,
                        None => return resources.end().await,
                    }
                }
            };
            resources.access.prepare_options(cluster).await;
            match startup::open(&resources, id, storage::replay::NEWEST_BYTES)? {
                OpenedDir::Loaded(disk) => break (cluster, id, *disk),
                OpenedDir::Amnesia(why) => resources.restart_as_new_server(&why)?,
            }
        };
        outdated::check_members(&resources, &disk).await?;
        let member = member::Member::start(resources, cluster, id, disk)?;
        let (member, ending) = member.serve_on_runtime().await?;
        resources = match ending {
            ExitReason::Rejoins(id) => member.rejoin(id)?,
            ending => return member.end(ending).await,
        };
    }
}

/// The addresses at which a server is reachable.
#[derive(Clone, Copy)]
struct Addresses {
    client: SocketAddr,
    peer: SocketAddr,
}

impl Resources {
    /// Opens the server's directory, and starts accepting links from other nodes on `socket`.
    fn start(
        config: ServerConfig,
        key: &ClusterKey,
        socket: UdpSocket,
        addresses: Addresses,
        progress: ProgressFn,
    ) -> anyhow::Result<Self> {
        let folder = open_server_dir(&config, &progress)?;
        Self::with_server_dir(folder, config, key, socket, addresses, progress)
    }

    fn with_server_dir(
        mut server_dir: ServerDir,
        config: ServerConfig,
        key: &ClusterKey,
        socket: UdpSocket,
        addresses: Addresses,
        progress: ProgressFn,
    ) -> anyhow::Result<Self> {
        let Addresses { client, peer } = addresses;
        let info = identify(&mut server_dir, &config, peer, client)?;
        let endpoint =
            Endpoint::with_advertised_addr(peer, socket, key, fresh_hello(&server_dir, &info))
                .with_context(|| format!("cannot serve UDP on {peer}"))?;
        if config.direct.is_some() {
            endpoint.set_quiet_host(peer.ip());
        }
        let inbox = Arc::new(Inbox::default());
        let accepting = accept(endpoint.clone(), Arc::clone(&inbox));
        let report = fresh_report(&config, &server_dir, &info);
        Ok(Resources {
            config,
            server_dir,
            info,
            endpoint,
            inbox,
            counters: Arc::default(),
            access: Arc::default(),
            backups: None,
            reports: tokio::sync::watch::channel(report).0,
            registrations: Vec::new(),
            is_registering: false,
            linked: LinkedLbs::default(),
            progress,
            clock: Clock::start(),
            started_ms: unix_ms(),
            close_port: CancellationToken::new(),
            port: None,
            tasks: vec![spawn(accepting)],
            _http: None,
        })
    }

    /// Opens the ports for clients and for HTTP.
    fn serve_clients(
        &mut self,
        client: TcpListener,
        http: Option<TcpListener>,
        key: ClusterKey,
    ) -> anyhow::Result<()> {
        let listener = tokio::net::TcpListener::from_std(client)?;
        let ServerConfig { clients, max_value_bytes, key_file, options, .. } = &self.config;
        let counters = Arc::clone(&self.counters);
        let port_config = PortConfig::new(clients, &key, (*max_value_bytes, options))?;
        let has_files = self.server_dir.is_on_disk();
        let dir = has_files.then(|| self.config.dir.as_path().into());
        let mut port_config = PortConfig { counters: Arc::clone(&counters), dir, ..port_config };
        let relay = RdbRelay::for_local_server(self.endpoint.clone())?;
        port_config.rdb_source = Some(RdbSource::new(move |request| relay.reply(request)));
        let access = Arc::clone(&port_config.access);
        access.set_settings(&Arc::default(), false);
        access.set_servers(network::operators::Members(
            self.reports.subscribe(),
            self.endpoint.clone(),
        ));
        self.access = Arc::clone(&access);
        let service: Arc<dyn Service> = Arc::clone(&self.inbox) as Arc<dyn Service>;
        let node = || Node::new(NodeKind::Server, service.clone(), Arc::clone(&counters));
        let open = || node().with_access(self.config.http.clone(), None);
        let http = http.map(|socket| HttpPort::start(socket, open()));
        // A process that also runs a load balancer reports its own startup.
        let reporting = self.config.direct.is_none().then(|| web::report_start(node()));
        self._http = http.transpose().context("cannot serve HTTP")?;
        usage::watch(if has_files { server_paths(&self.config) } else { Vec::new() }, &counters);
        let rotating = key_rotation::watch_key_file(
            key_file.clone(),
            key,
            self.endpoint.clone(),
            move |key| {
                access.set_key(key);
            },
        );
        let serving = Listener::serve(listener, port_config, service, self.close_port.clone());
        self.port = Some(spawn(serving));
        self.tasks.extend(reporting.map(spawn));
        self.tasks.extend(has_files.then(|| spawn(rotating)));
        Ok(())
    }

    /// Quarantines the directory's contents, which cannot be trusted, and continues as a new
    /// server.
    fn restart_as_new_server(&mut self, why: &str) -> anyhow::Result<()> {
        quarantine_server_dir(&self.config, &self.progress, why)?;
        self.server_dir.forget();
        let MemberInfo { peer, client, .. } = self.info;
        self.info = identify(&mut self.server_dir, &self.config, peer, client)?;
        self.endpoint.set_hello(fresh_hello(&self.server_dir, &self.info));
        self.reports.send_replace(fresh_report(&self.config, &self.server_dir, &self.info));
        Ok(())
    }

    /// Returns the cluster and id recorded in the directory or given by a fixed configuration. With
    /// a fixed configuration, this also initializes a new directory.
    fn membership(&mut self) -> anyhow::Result<Option<(ClusterId, ServerId)>> {
        let on_disk = member_of(&self.server_dir);
        let Some(fixed) = self.config.fixed.clone() else { return Ok(on_disk) };
        if let Some((cluster, id)) = on_disk {
            anyhow::ensure!(
                (cluster, id) == (fixed.cluster, fixed.id),
                "{} holds server {id} of cluster {cluster}, but the configuration names server {} \
                 of cluster {}: use another directory, or the configuration it was made with",
                self.config.dir.display(),
                fixed.id,
                fixed.cluster
            );
        } else {
            startup::adopt(self, fixed.cluster, fixed.id, &fixed.members)?;
        }
        Ok(Some((fixed.cluster, fixed.id)))
    }

    fn uptime_secs(&self) -> u64 {
        self.clock.uptime().as_secs()
    }

    /// Notifies the load balancers of the shutdown and closes the sockets.
    async fn end(mut self) -> anyhow::Result<()> {
        self.close_port.cancel();
        for registration in &self.registrations {
            let _ = registration.sender.send(ToLb::Goodbye);
        }
        self.refuse_routed().await;
        self.tasks.clear();
        self.registrations.clear();
        self.endpoint.close().await;
        // Wait for the client port to finish. Its last step is to save the delivery
        // acknowledgements that it could not send. It enforces its own timeouts.
        while self.port.as_ref().is_some_and(|port| !port.is_finished()) {
            self.refuse_routed().await;
        }
        Ok(())
    }
}

fn spawn(task: impl Future<Output = ()> + Send + 'static) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(task))
}

/// Returns the server's directory, and any of its files that are located elsewhere.
fn server_paths(config: &ServerConfig) -> Vec<PathBuf> {
    let others = [&config.log_file, &config.keystore_file].into_iter();
    let outside = others.filter(|path| !path.starts_with(&config.dir)).cloned();
    std::iter::once(config.dir.clone()).chain(outside).collect()
}

/// Accepts links from other nodes, and passes them to the event loop.
async fn accept(endpoint: Endpoint, inbox: Arc<Inbox>) {
    while let Some((link, hello)) = endpoint.accept().await {
        match hello.from {
            // A load balancer only dials a server to verify the address of one that is not a member
            // yet.
            Party::LoadBalancer { .. } => {
                tokio::spawn(close_after_hello(
                    link,
                    "servers dial load balancers, not the reverse",
                ));
            }
            _ => inbox.push(InboxEvent::Link { link, hello }),
        }
    }
}

/// Waits for a peer that only needs this server's greeting to close the link, and closes it after a
/// timeout. Closing immediately would discard a greeting that is still in flight.
async fn close_after_hello(link: Link, why: &'static str) {
    let _ = tokio::time::timeout(PROBE_TIMEOUT, link.closed()).await;
    link.close(why);
}

/// Tells the event loop to stop once `shutdown` is cancelled.
async fn stop_on(shutdown: CancellationToken, inbox: Arc<Inbox>, direct: Option<Arc<Direct>>) {
    shutdown.cancelled().await;
    // Disconnect the in-process load balancer first, so that its router keeps new batches and can
    // send them elsewhere.
    direct.inspect(|it| it.set_server(None));
    inbox.push(Input::Stop);
}

/// The error with which [`run`](crate::run) exits when an operator has removed this server from its
/// cluster. Restarting the server makes it rejoin, so it must not be restarted automatically.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Removed(String);

/// Returns whether a node should be restarted after `error`, because the cause may be transient.
///
/// A restart is worthwhile after [`NeedsRestart`] and after a transient OS error.
///
/// After an OS error that needs an operator, the node is restarted only if it `has_served`. If it
/// never got that far, the operator who started it is still present and should see the error.
///
/// Other errors never cause a restart.
pub fn may_heal(error: &anyhow::Error, has_served: bool) -> bool {
    error.chain().any(|cause| match cause.downcast_ref::<io::Error>() {
        Some(error) => has_served || diagnose(error).reaction != Reaction::Refuse,
        None => cause.is::<NeedsRestart>(),
    })
}

impl Resources {
    /// Records and reports that an operator has removed this incarnation. Must be called while this
    /// process still holds the directory.
    fn removed(&mut self, why: String) -> Removed {
        self.server_dir.confirm_last();
        (self.progress)(StartupStep::Removed);
        Removed(why)
    }

    /// Converts the reason why a member stopped into the result of [`run`](crate::run).
    fn result_for(&mut self, ending: ExitReason) -> anyhow::Result<()> {
        match ending {
            ExitReason::Stopped | ExitReason::Rejoins(_) => Ok(()),
            ExitReason::Removed(why) => Err(self.removed(why).into()),
            ExitReason::Superseded { by, .. } => {
                Err(storage::superseded::record(&self.config.dir, by).into())
            }
            ExitReason::Restart(why) => Err(why.into()),
            ExitReason::Refused(why) => Err(anyhow::anyhow!(why)),
        }
    }
}
