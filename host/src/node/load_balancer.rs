//! Runs a load balancer.
//!
//! A load balancer that is added to a running cluster must be *introduced*: an existing load
//! balancer tells its servers to register with the new one as well.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use base::os::dns::Remote;
use base::os::sockets::Sockets;
use config::options::*;
use config::{Config, NodeKind, Record};
use lb::config::LbConfig;
use tracing::{info, warn};

use super::announce::{Announcement, LbAddresses};
use super::placement::Placement;
use super::sockets::{self, LB_PORTS, ListenAddresses};
use super::{configs, extra_sockets, lifecycle};
use crate::data_dir::command_lock::CommandLock;
use crate::data_dir::{DataDir, LbSettings, Node, Settings};
use crate::operator::orders;
use crate::output::{CommandResult, Failure};
use crate::process::{reexec, spawn_without_signals};

/// The pause before a failed introduction is retried.
const INTRODUCTION_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The settings with which a load balancer will start.
#[derive(Debug)]
pub struct Plan {
    /// The addresses at which the load balancer will listen.
    pub addresses: ListenAddresses,
    /// The effective options.
    pub options: Config,
    /// Whether the load balancer has never run before.
    pub is_new: bool,
}

/// Chooses the settings of a load balancer that is `given` these options now.
pub fn plan(given: &Config, data_dir: &DataDir, node: &Node) -> CommandResult<Plan> {
    let recorded = match node.settings_or_warn() {
        None => None,
        Some(Settings::LoadBalancer(lb)) => Some(lb),
        Some(Settings::Server(_) | Settings::Fixed(_)) => {
            return Err(Failure::usage(format!(
                "{} is the directory of a server: choose another --name",
                node.dir.display()
            )));
        }
    };
    let options =
        configs::resolve(given, recorded.as_ref().map(|it| &it.options), NodeKind::LoadBalancer)?;
    let addresses = recorded.map(|lb| [lb.client, lb.server]);
    let is_new = addresses.is_none();
    let mut addresses = ListenAddresses::choose(&options, addresses, data_dir, LB_PORTS);
    if options.is_standalone {
        addresses.peer.1 = addresses.peer.1.with_fallback(options.given(SPORT));
    }
    Ok(Plan { addresses, options, is_new })
}

/// Runs the load balancer in this process.
pub fn run(given: &Config, data_dir: &DataDir, node: &Node) -> CommandResult {
    lifecycle::run(node, given.get(LOG_FORMAT), given.get(ANNOUNCE), || {
        let lock = match given.get(ANNOUNCE) {
            true => CommandLock::inherit(data_dir),
            // Do not wait for the lock, because after a reboot, servers may hold it for a long time
            // while they read their files.
            false => CommandLock::try_acquire(data_dir)?,
        };
        if let Some(lock) = &lock {
            lock.refuse_unfinished()?;
        }
        lifecycle::claim_dir(node)?;
        serve(given, data_dir, node, &Placement::OwnProcess, lock)
    })
}

/// Runs the load balancer in a directory that this process has locked. Releases `lock` once the
/// ports are bound.
pub(super) fn serve(
    given: &Config,
    data_dir: &DataDir,
    node: &Node,
    placement: &Placement,
    lock: Option<CommandLock>,
) -> CommandResult {
    let Plan { addresses, options, is_new: _ } = plan(given, data_dir, node)?;
    let (sockets, key_file) = placement.bind_sockets(
        (data_dir, node),
        &addresses,
        options.given(LISTEN),
        sockets::another_port_advice,
    )?;
    let sockets = bind_extra_sockets(sockets, &options)?;
    let http = sockets.http_address;
    let settings = LbSettings {
        client: sockets.client_address,
        server: sockets.peer_address,
        options: Record::for_node(&options, NodeKind::LoadBalancer),
    };
    let mut config = LbConfig {
        is_key_new: options.get(NEW_KEY) && !reexec::has_served(),
        key_in_memory: placement.memory().map(|it| it.key.clone()),
        direct: placement.direct(),
        ..configs::load_balancer(&options, &node.name, &node.dir, key_file)
    };
    let is_hosted = matches!(placement, Placement::Hosted(_));
    // Where the store replaces Redis, init scripts and test fixtures rely on `SHUTDOWN`.
    config.clients.allow_shutdown |= is_hosted && !options.is_set(ENABLE_SHUTDOWN);
    // In all other cases, the command that started this node introduces it to the servers.
    let introduces_itself = !(is_hosted || options.get(ANNOUNCE)) || options.is_set(JOIN);
    let join = options.join();
    let own = addresses.peer.0;
    let data_dir = data_dir.clone();
    let node = node.clone();
    let placed = placement.clone();

    // The load balancer calls this once it serves.
    let ready = move || {
        info!(client = %settings.client, server = %settings.server, expect = options.get(EXPECT), "serving");
        let LbSettings { client, server, .. } = settings;
        let announcement = Announcement::LoadBalancer(LbAddresses { client, server, http });
        placed.record(&node, &Settings::LoadBalancer(settings));
        drop(lock);
        placed.mark_serving(&node);
        placed.announce(announcement);
        if introduces_itself {
            spawn_without_signals("introduction", move || {
                introduce(&join, &node, &data_dir, server, own);
            });
        }
    };
    let udp = sockets.peer.local_addr().ok();
    let run = |shutdown| lb::run(config, sockets, Box::new(ready), shutdown);
    Ok(placement.block_on(udp, run)?)
}

/// Binds the additional client sockets, and those for Sentinel and HTTP.
fn bind_extra_sockets(mut sockets: Sockets, options: &Config) -> CommandResult<Sockets> {
    let listen = options.given(LISTEN).unwrap_or(sockets.client_address.ip());
    let first = SocketAddr::new(listen, sockets.client_address.port());
    sockets.extra_clients = extra_sockets::bind(options, first)?;
    sockets.sentinel = sockets::bind_sentinel(options.get(SENTINEL_PORT), listen)?;
    let http = match options.given(HTTP) {
        Some(http) => sockets::bind_http(http, listen)?,
        None if options.get(UNIX_ONLY) => None,
        None => sockets::bind_default_http(listen, &options.client_port()),
    };
    Ok(sockets.with_http(http))
}

/// Returns the existing load balancers that can introduce `node` to the servers of a running
/// cluster. Each is given by the address at which it listens for servers. They come from `join` or,
/// if that is empty, are the other running load balancers in the data directory. `own` is the IP
/// address of `node`.
pub fn introducers(
    join: &[Remote],
    node: &Node,
    data_dir: &DataDir,
    own: IpAddr,
) -> CommandResult<Vec<SocketAddr>> {
    if join.is_empty() {
        let here = data_dir.load_balancers()?.into_iter();
        let others =
            here.filter(|(other, _)| other.name != node.name && other.running_pid().is_some());
        return Ok(others.map(|(_, settings)| settings.server).collect());
    }
    let others: Vec<_> = join.iter().flat_map(Remote::addresses).collect();
    if others.iter().all(|lb| lb.ip().is_unspecified()) {
        let names = join.iter().map(Remote::to_string).collect::<Vec<_>>().join(" and ");
        return Err(Failure::usage(format!("{names} cannot be looked up")));
    }
    if own.is_loopback() && others.iter().any(|lb| !lb.ip().is_loopback()) {
        return Err(Failure::usage(format!(
            "servers on other hosts cannot reach it at {own}: name an address of this host with --cip \
             and --sip"
        )));
    }
    Ok(others)
}

/// Introduces this load balancer to each of the `others`, and each of them to this one.
///
/// A server's own `--join` list may be incomplete, as on the first host of a cluster that has grown
/// since. Such a server learns about the remaining load balancers from the ones that it knows, so
/// every load balancer must know all the others.
fn introduce_to_each(
    mut others: Vec<SocketAddr>,
    node: &Node,
    data_dir: &DataDir,
    own: SocketAddr,
) {
    // Retry with backoff until all have succeeded, or until this load balancer has restarted at
    // another address.
    let has_moved =
        || matches!(node.settings_or_warn(), Some(Settings::LoadBalancer(it)) if it.server != own);
    let mut pause = INTRODUCTION_RETRY_INTERVAL / 8;
    while !others.is_empty() && !has_moved() {
        others.retain(|&other| {
            orders::introduce(data_dir, own, &[other])
                .and_then(|_| orders::introduce(data_dir, other, &[own]))
                .is_err()
        });
        std::thread::sleep(pause);
        pause = (pause * 2).min(INTRODUCTION_RETRY_INTERVAL * 3);
    }
}

/// Asks the other load balancers to introduce this one to the servers of a running cluster. Retries
/// until that succeeds: the others may be down for now, and their names may not resolve.
fn introduce(join: &[Remote], node: &Node, data_dir: &DataDir, server: SocketAddr, own: IpAddr) {
    loop {
        let introduction = introducers(join, node, data_dir, own).and_then(|mut others| {
            // Hosts may share one configuration, so the list may include this load balancer.
            others.retain(|other| *other != server);
            if others.is_empty() {
                return Ok(None);
            }
            let servers = orders::introduce(data_dir, server, &others)?;
            Ok(Some((servers, others)))
        });
        match introduction {
            Ok(None) => return,
            Ok(Some((servers, others))) => {
                info!(servers, "introduced to the servers");
                if join.len() > 1 {
                    introduce_to_each(others, node, data_dir, server);
                }
                return;
            }
            Err(failure) => {
                warn!("could not introduce this load balancer to any server: {failure}");
            }
        }
        std::thread::sleep(INTRODUCTION_RETRY_INTERVAL);
    }
}
