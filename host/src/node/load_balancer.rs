//! The process of a load balancer.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use base::os::dns::Remote;
use base::os::sockets::Sockets;
use lb::config::LbConfig;
use tracing::{info, warn};

use super::announce::{Announcement, LbAddresses};
use super::placement::Placement;
use super::sockets::{self, LB_PORTS, ListenAddresses, Reserved};
use super::{further_sockets, lifecycle};
use crate::data_dir::command_lock::CommandLock;
use crate::data_dir::settings::keep_private;
use crate::data_dir::{DataDir, LbSettings, Node, Settings};
use crate::operator::orders;
use crate::options::command_line::{AddLbArgs, LbArgs};
use crate::options::sources::{self, Table};
use crate::options::{LbOptions, Parsed, RawOptions};
use crate::output::{CommandResult, Failure};
use crate::process::{reexec, spawn_without_signals};

/// The pause before a failed introduction is repeated.
const INTRODUCE_EVERY: Duration = Duration::from_secs(10);

/// The settings for the start of a load balancer.
#[derive(Debug)]
pub struct Plan {
    pub place: ListenAddresses,
    pub options: LbOptions,
    /// The options in the form in which they are recorded.
    pub(super) raw: RawOptions,
    /// Whether it has never run before.
    pub is_new: bool,
}

pub fn plan(parsed: &Parsed<LbArgs>, data_dir: &DataDir, node: &Node) -> CommandResult<Plan> {
    let recorded = match node.readable_settings() {
        None => None,
        Some(Settings::LoadBalancer(lb)) => Some(lb),
        Some(Settings::Server(_) | Settings::Fixed(_)) => {
            return Err(Failure::usage(format!(
                "{} is the folder of a server: choose another --name",
                node.dir.display()
            )));
        }
    };
    let before = recorded.as_ref().map_or_else(RawOptions::default, |lb| lb.options.clone());
    let parsed = sources::combine(parsed, &before, Table::Lb)?;
    let raw = parsed.raw.only::<LbOptions>().without_alone();
    let place = recorded.map(|lb| [lb.client, lb.server]);
    let is_new = place.is_none();
    let mut place = ListenAddresses::choose(&parsed.values.place, place, data_dir, LB_PORTS);
    if parsed.raw.is_alone() {
        place.peer.1 = place.peer.1.giving_way(parsed.values.place.sport);
    }
    Ok(Plan { place, options: raw.read()?, raw, is_new })
}

/// Runs the load balancer in this process.
pub fn run(args: &AddLbArgs, data_dir: &DataDir, node: &Node) -> CommandResult {
    lifecycle::run(node, args.node.log_format, args.node.announce, || {
        let lock = match args.node.announce {
            true => CommandLock::inherit(data_dir),
            // It does not wait for the lock. After a boot of the machine, servers may read their files
            // for a long time.
            false => CommandLock::try_take(data_dir)?,
        };
        if let Some(lock) = &lock {
            lock.refuse_unfinished()?;
        }
        lifecycle::claim(node)?;
        serve(args, data_dir, node, &Placement::OwnProcess, lock)
    })
}

/// Serves on a folder that this process has locked. It releases `lock` once it has taken its ports.
pub(super) fn serve(
    args: &AddLbArgs,
    data_dir: &DataDir,
    node: &Node,
    placement: &Placement,
    lock: Option<CommandLock>,
) -> CommandResult {
    keep_private(&node.dir);
    let Plan { place, options, raw, is_new: _ } = plan(&args.lb, data_dir, node)?;
    let raw = raw.with_log_format(args.node.log_format);
    let key_file = data_dir.ensure_key()?;
    let reserved = Reserved::others(data_dir, node)?;
    let sockets = place.bind(options.listen, sockets::choose_another, &reserved)?;
    let sockets = bind_others(sockets, &options)?;
    let http = sockets.http_address;
    let settings =
        LbSettings { client: sockets.client_address, server: sockets.peer_address, options: raw };
    let mut config = options.config(&node.name, &node.dir, key_file);
    // In Redis's place, init scripts and test fixtures rely on it.
    config.clients.allow_shutdown |=
        matches!(placement, Placement::Hosted(_)) && !settings.options.has("enable_shutdown");
    let is_key_new = args.new_key == Some(true) && !reexec::has_served();
    let config = LbConfig {
        options: settings.options.settings()?,
        is_key_new,
        direct: placement.direct(),
        ..config
    };
    // Otherwise, the command that started this process has it introduced.
    let introduces_itself = !args.node.announce || !args.join.is_empty();
    let (join, own) = (args.join.clone(), place.peer.0);
    let (data_dir, node) = (data_dir.clone(), node.clone());
    let placed = placement.clone();
    let ready = move || {
        info!(client = %settings.client, server = %settings.server, expect = options.expect, "serving");
        let LbSettings { client, server, .. } = settings;
        let announcement = Announcement::LoadBalancer(LbAddresses { client, server, http });
        if let Err(error) = node.record(&Settings::LoadBalancer(settings)) {
            warn!("a restart will need its addresses on the command line: {error:#}");
        }
        drop(lock);
        placed.serves(&node);
        placed.announce(&announcement);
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

/// Adds the further sockets for clients, and those for Sentinel and HTTP.
pub(super) fn bind_others(mut sockets: Sockets, options: &LbOptions) -> CommandResult<Sockets> {
    let listen = options.listen.unwrap_or(sockets.client_address.ip());
    let first = SocketAddr::new(listen, sockets.client_address.port());
    sockets.further = further_sockets::bind(&options.further, first)?;
    sockets.sentinel = sockets::bind_sentinel(options.sentinel.sentinel_port, listen)?;
    let http = match options.http {
        Some(http) => sockets::bind_http(http, listen)?,
        None if options.port.read().entrances.is_unix_only => None,
        None => sockets::bind_default_http(listen, &options.port.read()),
    };
    Ok(sockets.with_http(http))
}

/// The load balancers that can introduce this one, `node`, to the servers of a running cluster, by
/// their addresses for servers. They are those named by `join`. `own` is the address of this one.
pub fn others(
    join: &[Remote],
    node: &Node,
    data_dir: &DataDir,
    own: IpAddr,
) -> CommandResult<Vec<SocketAddr>> {
    if join.is_empty() {
        let here = data_dir.load_balancers()?.into_iter();
        let others = here.filter(|(other, _)| other.name != node.name && other.running().is_some());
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

/// Has this load balancer introduced to the servers of a running cluster. The others may be away for
/// now, and their names with them.
fn introduce(join: &[Remote], node: &Node, data_dir: &DataDir, server: SocketAddr, own: IpAddr) {
    loop {
        let told = others(join, node, data_dir, own).and_then(|mut others| {
            // Hosts may share one configuration, which names them all.
            others.retain(|other| *other != server);
            if others.is_empty() {
                return Ok(None);
            }
            let servers = orders::introduce(data_dir, server, &others)?;
            // A later server may have another list, as after a switchover. It learns of the rest from
            // those that it knows, so each of them must know all.
            if join.len() > 1 {
                for other in others {
                    let _ = orders::introduce(data_dir, server, &[other])
                        .and_then(|_| orders::introduce(data_dir, other, &[server]));
                }
            }
            Ok(Some(servers))
        });
        match told {
            Ok(None) => return,
            Ok(Some(servers)) => return info!(servers, "introduced to the servers"),
            Err(failure) => warn!("no server was told of this load balancer: {failure}"),
        }
        std::thread::sleep(INTRODUCE_EVERY);
    }
}
