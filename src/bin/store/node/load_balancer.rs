//! The process of a load balancer.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use common::remote::Remote;
use common::udp::ClusterKey;
use lb::config::LbConfig;
use tracing::{info, warn};

use super::announce::{Announcement, Announcer};
use super::sockets::{self, Away, LB_PORTS, Place};
use super::{auto_restart, lifecycle};
use crate::cluster::orders;
use crate::data_dir::command_lock::Turn;
use crate::data_dir::settings::keep_private;
use crate::data_dir::{Home, LbSettings, Node, Settings};
use crate::options::command_line::{AddLbArgs, LbArgs};
use crate::options::sources::precedence::{self, Table};
use crate::options::{LbOptions, Told, Typed};
use crate::output::{CommandResult, Failure};
use crate::process::{signals, spawn_aside};

/// The pause before a failed introduction is repeated.
const INTRODUCE_EVERY: Duration = Duration::from_secs(10);

/// The settings for the start of a load balancer.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) place: Place,
    pub(crate) options: LbOptions,
    /// The options in the form in which they are recorded.
    typed: Typed,
    /// Whether it has never run before.
    pub(crate) is_new: bool,
}

pub(crate) fn plan(told: &Told<LbArgs>, home: &Home, node: &Node) -> CommandResult<Plan> {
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
    let before = recorded.as_ref().map_or_else(Typed::default, |lb| lb.options.clone());
    let told = precedence::combine(told, &before, Table::Lb)?;
    let typed = told.typed.only::<LbOptions>();
    let place = recorded.map(|lb| [lb.client, lb.server]);
    let is_new = place.is_none();
    let place = Place::choose(&told.values.place, place, home, LB_PORTS);
    Ok(Plan { place, options: typed.read()?, typed, is_new })
}

pub(crate) fn foreground(
    args: &AddLbArgs,
    home: &Home,
    node: &Node,
    announcer: Announcer,
) -> CommandResult {
    let turn = match args.node.announce {
        true => Some(Turn::inherited()),
        // It does not wait for the turn. After a boot of the machine, servers may read their files
        // for a long time.
        false => Turn::try_take(home)?,
    };
    if let Some(turn) = &turn {
        turn.refuse_unfinished(home)?;
    }
    lifecycle::claim(node)?;
    keep_private(&node.dir);
    let Plan { place, options, typed, is_new: _ } = plan(&args.lb, home, node)?;
    let typed = typed.with_log_format(args.node.log_format);
    cluster_key(home)?;
    let away = Away::others(home, node)?;
    let sockets = place.bind(options.listen, sockets::choose_another, &away)?;
    let listen = options.listen.unwrap_or(place.client.0);
    let http = match options.http {
        Some(http) => sockets::bind_http(http, listen)?,
        None => sockets::bind_default_http(listen, &options.port.read()),
    };
    let sockets = sockets.with_http(http);
    let http = sockets.http_address;
    let settings =
        LbSettings { client: sockets.client_address, server: sockets.peer_address, options: typed };
    let config = LbConfig {
        name: args.name.clone(),
        dir: node.dir.clone(),
        key_file: home.key_file(),
        expect: usize::from(options.expect),
        policy: options.policy,
        clients: options.port.serve(),
        http: options.http_port.access(),
        max_value_bytes: options.max_item_size,
        options: settings.options.settings()?,
    };
    // Otherwise, the command that started this process has it introduced.
    let introduces_itself = !args.node.announce;
    let (join, own) = (args.join.clone(), place.peer.0);
    let (home, node) = (home.clone(), node.clone());
    let ready = move || {
        info!(client = %settings.client, server = %settings.server, expect = options.expect, "serving");
        let LbSettings { client, server, .. } = settings;
        let announcement = Announcement::LoadBalancer { client, server, http };
        if let Err(error) = node.record(&Settings::LoadBalancer(settings)) {
            warn!("a restart will need its addresses on the command line: {error:#}");
        }
        drop(turn);
        auto_restart::serves(&node);
        announcer.say(&announcement);
        if introduces_itself {
            spawn_aside("introduction", move || {
                introduce(&join, &node, &home, server, own);
            });
        }
    };
    let run = |shutdown| lb::run(config, sockets, ready, shutdown);
    Ok(signals::block_on(args.node.announce, run)?)
}

pub(crate) fn cluster_key(home: &Home) -> CommandResult {
    ClusterKey::load_or_create(&home.key_file()).map_err(Failure::usage_of)?;
    Ok(())
}

/// The load balancers that can introduce this one, `node`, to the servers of a running cluster, by
/// their addresses for servers. They are those named by `join`. `own` is the address of this one.
pub(crate) fn others(
    join: &[Remote],
    node: &Node,
    home: &Home,
    own: IpAddr,
) -> CommandResult<Vec<SocketAddr>> {
    if join.is_empty() {
        let here = home.load_balancers()?.into_iter();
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
fn introduce(join: &[Remote], node: &Node, home: &Home, server: SocketAddr, own: IpAddr) {
    loop {
        let told = others(join, node, home, own).and_then(|mut others| {
            // Hosts may share one configuration, which names them all.
            others.retain(|other| *other != server);
            if others.is_empty() {
                Ok(None)
            } else {
                orders::introduce(home, server, &others).map(Some)
            }
        });
        match told {
            Ok(None) => return,
            Ok(Some(servers)) => return info!(servers, "introduced to the servers"),
            Err(failure) => warn!("no server was told of this load balancer: {failure}"),
        }
        std::thread::sleep(INTRODUCE_EVERY);
    }
}
