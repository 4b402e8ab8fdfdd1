//! `store addsrv`: runs a server, as a background process or in the foreground.

use std::net::{Ipv6Addr, SocketAddr, UdpSocket};

use base::os::dns::Remote;
use serde_json::json;

use host::data_dir::command_lock::CommandLock;
use host::data_dir::{DataDir, Node};
use host::node::lifecycle;
use host::node::server::{self, Plan};
use host::node::sockets::{self, ListenAddresses, Port};
use host::operator::{Cluster, hosts};
use host::options::Origin;
use host::options::command_line::{AddSrvArgs, ServerArgs};
use host::output::{self, CommandResult, Failure, complain};
use host::process::reexec;
use host::supervisor::{Reporter, Startup, Supervisor};

/// Runs the command.
pub(crate) fn run(args: &AddSrvArgs) -> CommandResult {
    if let Some(name) = args.name.as_ref().filter(|_| args.existing) {
        hosts::find_node(&DataDir::at(args.node.data_dir.dir())?, name)?;
    }
    let data_dir = DataDir::create(args.node.data_dir.dir())?;
    if args.node.foreground {
        let lock = match () {
            () if args.node.announce => CommandLock::inherit(&data_dir),
            // It takes the place of a process that served, and waits for no command.
            () if reexec::has_served() => CommandLock::try_take(&data_dir)?,
            () => Some(CommandLock::to_start(&data_dir)?),
        };
        return server::run(args, &data_dir, &choose_node(args, &data_dir)?, lock);
    }
    let supervisor = Supervisor::lock(&data_dir)?;
    let node = choose_node(args, &data_dir)?;
    let name = &node.name;
    lifecycle::expect_stopped(&node)?;
    let plan = server::plan(&args.server, &data_dir, &node)?;
    if !plan.registered {
        expect_route(&plan)?;
        expect_key(&data_dir, &plan.lbs)?;
        check_host(args, &data_dir, name, &plan)?;
    }
    let stopped = if plan.registered { Vec::new() } else { stopped(&data_dir)? };
    if args.name.is_some() && !args.json {
        confirm_new(name, &stopped)?;
    }
    let reporter = if args.json { Reporter::Json } else { Reporter::Text };
    let (client, peer) = (sockets::shown(plan.place.client), sockets::shown(plan.place.peer));
    reporter.tell("Distributed Key Value Store.");
    reporter.tell(&format!("Adding Server @ clients {client}, servers {peer}"));
    let process = supervisor.start_server(name, &args.server.raw, args.node.log_format)?;
    reporter.own_step(name, "started", json!({ "pid": process.pid() }));
    reporter.tell(&format!("Starting Server with pid[{}]", process.pid()));
    let startup = Startup::wait_serving(process, &data_dir, &plan, reporter)?;
    let Startup { client, peer, .. } = startup;
    reporter.tell(&format!("{name} serves clients at {client} and servers at {peer}."));
    if let Some(meant) = stopped.first() {
        complain!(
            "store: {name} is a new server, but there are stopped ones: {}. If you meant one of \
             these: `store removesrv {name}`, then `store start {meant}`",
            stopped.join(", ")
        );
    }
    drop(supervisor);
    reporter.warn_of_access(&plan.options.port, plan.options.listen, client);
    startup.follow(args.wait, true)
}

/// The server that the command line names, or else a new one.
fn choose_node(args: &AddSrvArgs, data_dir: &DataDir) -> CommandResult<Node> {
    // A restarted command line without a name would choose the next free one.
    let before = || reexec::last_restart().map(|(_, name)| name);
    let name = match args.name.clone().or_else(before) {
        Some(name) => name,
        None => data_dir.next_server_name(&taken_names(&args.server.values, data_dir)?)?,
    };
    Ok(data_dir.node(&name))
}

/// The names that the cluster's other servers have, as far as a load balancer tells. A server that
/// is gone, and had the IP address of the new one, may have lost its folder: its name is free.
fn taken_names(args: &ServerArgs, data_dir: &DataDir) -> CommandResult<Vec<String>> {
    let lbs = server::load_balancers(args, data_dir, None)?;
    let lbs = lbs.iter().flat_map(Remote::addresses).collect();
    let Ok(status) = Cluster::registering(data_dir, lbs).status() else { return Ok(Vec::new()) };
    let (ip, _) = ListenAddresses::choose(&args.place, None, data_dir, Port::of_server("")).peer;
    let others = status.servers.into_iter();
    let others = others.filter(|(_, server)| server.state.is_live() || server.peer.ip() != ip);
    // A namesake is shown as `srv-1#7`.
    let name = |shown: String| shown.split('#').next().unwrap_or_default().to_owned();
    Ok(others.map(|(shown, _)| name(shown)).collect())
}

/// Refuses a new server with the name of one on another host: the command was meant for that host.
/// With typed addresses, it is meant as a replacement. Also warns of a second voter on this host.
fn check_host(args: &AddSrvArgs, data_dir: &DataDir, name: &str, plan: &Plan) -> CommandResult {
    let own = plan.place.peer.0;
    let lbs: Vec<_> = plan.lbs.iter().flat_map(Remote::addresses).collect();
    let Some(status) = hosts::status_at(data_dir, &lbs) else { return Ok(()) };
    if let Some(namesake) = status.servers.get(name).filter(|it| it.peer.ip() != own) {
        let fact = format!("the cluster has a server {name} on the host {}", namesake.peer.ip());
        let raw = &args.server.raw;
        let is_typed = |option: &&str| raw.has(option) && raw.origin(option) == Origin::Typed;
        if !["cip", "sip"].iter().any(is_typed) {
            return Err(Failure::refused(format!(
                "{fact}, so nothing was changed: `store start {name}` starts it there. For a new \
                 server here, choose another --name, or add --sip {own}"
            )));
        }
        complain!("store: warning: {fact}; this is another one of that name");
    }
    let mut live = status.servers.iter().filter(|(_, server)| server.state.is_live());
    if let Some((other, _)) = live.find(|(_, server)| server.peer.ip() == own)
        && status.servers.values().any(|server| server.peer.ip() != own)
    {
        complain!("store: warning: {other} is on this host, too: if it fails, two votes are lost");
    }
    Ok(())
}

/// Checks that a new server can reach a load balancer. A socket for IPv4 sends nothing to IPv6
/// addresses, and only one for all addresses does the reverse.
fn expect_route(plan: &Plan) -> CommandResult {
    let own = plan.options.listen.unwrap_or(plan.place.peer.0);
    let lbs: Vec<_> = plan.lbs.iter().flat_map(Remote::addresses).collect();
    let is_alike = |lb: &SocketAddr| lb.ip().to_canonical().is_ipv4() == own.is_ipv4();
    if own == Ipv6Addr::UNSPECIFIED || lbs.iter().any(is_alike) {
        return Ok(());
    }
    let lbs: Vec<_> = lbs.iter().map(SocketAddr::to_string).collect();
    Err(Failure::usage(format!(
        "a server at {own} cannot reach a load balancer at {}, as one is IPv4 and the other IPv6: \
         choose another address with --sip",
        lbs.join(" or ")
    )))
}

/// Checks that a new server has the key of its cluster. It would make one if there is none, and
/// could then not join load balancers on other hosts.
fn expect_key(data_dir: &DataDir, lbs: &[Remote]) -> CommandResult {
    let is_here = |lb: SocketAddr| UdpSocket::bind((lb.ip(), 0)).is_ok();
    if data_dir.key_file().exists() || lbs.iter().flat_map(Remote::addresses).any(is_here) {
        return Ok(());
    }
    let lbs: Vec<_> = lbs.iter().map(Remote::to_string).collect();
    Err(Failure::usage(format!(
        "this host has no cluster key: copy cluster.key from the data folder of the load balancer at \
         {} to {}",
        lbs.join(" or "),
        data_dir.key_file().display()
    )))
}

/// The stopped servers. If there are some, the name of a new server may be a typing error.
fn stopped(data_dir: &DataDir) -> CommandResult<Vec<String>> {
    let servers = data_dir.servers()?.into_iter();
    let stopped = servers.filter(|(node, settings)| {
        settings.registered && !settings.removed && node.running().is_none()
    });
    Ok(stopped.map(|(node, _)| node.name).collect())
}

/// Asks at a terminal whether a new server is meant, and not one of the `stopped` ones.
fn confirm_new(name: &str, stopped: &[String]) -> CommandResult {
    let Some(meant) = stopped.first().filter(|_| output::can_prompt()) else { return Ok(()) };
    let question = format!(
        "{name} would be a new server, but there are stopped ones: {}. Type `yes` to add {name}: ",
        stopped.join(", ")
    );
    match output::is_answered_yes(&question)? {
        true => Ok(()),
        false => Err(Failure::refused(format!(
            "nothing was changed: `store start {meant}` starts a stopped server"
        ))),
    }
}
