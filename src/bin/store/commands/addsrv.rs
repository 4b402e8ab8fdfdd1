//! `store addsrv`: runs a server, as a background process or in the foreground.

use std::net::{Ipv6Addr, SocketAddr, UdpSocket};

use base::os::dns::Remote;
use config::options::{ANNOUNCE, CIP, FOREGROUND, LISTEN, NAME, SIP};
use config::{Config, NodeKind, Origin};
use host::data_dir::command_lock::CommandLock;
use host::data_dir::{DataDir, Node};
use host::node::lifecycle;
use host::node::server::{self, Plan};
use host::node::sockets::{self, ListenAddresses, Port};
use host::operator::{Cluster, hosts};
use host::output::{self, CommandResult, Failure, complain};
use host::process::reexec;
use host::supervisor::{Reporter, Startup, Supervisor};
use serde_json::json;

use crate::command_line::AddSrvArgs;

/// Runs `store addsrv`.
pub(crate) fn run(args: &AddSrvArgs, options: &Config) -> CommandResult {
    if let Some(name) = options.given(NAME).as_ref().filter(|_| args.existing) {
        hosts::find_node(&DataDir::at(&options.dir())?, name)?;
    }
    let data_dir = DataDir::create(&options.dir())?;
    if options.get(FOREGROUND) {
        // `--announce` means that another `store` command started this process. That command
        // already holds the data directory's command lock.
        let lock = match () {
            () if options.get(ANNOUNCE) => CommandLock::inherit(&data_dir),
            // This process replaces one that was already serving, so it must not wait for another
            // command to release the lock.
            () if reexec::has_served() => CommandLock::try_acquire(&data_dir)?,
            () => Some(CommandLock::acquire_for_start(&data_dir)?),
        };
        return server::run(options, &data_dir, &choose_node(options, &data_dir)?, lock);
    }
    let supervisor = Supervisor::lock(&data_dir)?;
    let node = choose_node(options, &data_dir)?;
    let name = &node.name;
    lifecycle::ensure_stopped(&node)?;
    let plan = server::plan(options, &data_dir, &node)?;

    // A server that has never registered with a load balancer is new. Catch common mistakes before
    // starting it.
    if !plan.registered {
        ensure_compatible_address_family(&plan)?;
        ensure_cluster_key(&data_dir, &plan.lbs)?;
        check_host_conflicts(options, &data_dir, name, &plan)?;
    }
    let stopped = if plan.registered { Vec::new() } else { stopped_servers(&data_dir)? };
    if options.is_set(NAME) && !args.json {
        confirm_new_server(name, &stopped)?;
    }

    // Start the background process, and wait until it serves.
    let reporter = if args.json { Reporter::Json } else { Reporter::Text };
    let client = sockets::format_address(plan.addresses.client);
    let peer = sockets::format_address(plan.addresses.peer);
    reporter.print_text("Distributed Key Value Store.");
    reporter.print_text(&format!("Adding Server @ clients {client}, servers {peer}"));
    let process =
        supervisor.start(NodeKind::Server, name, &options.for_node(NodeKind::Server, true))?;
    reporter.report_command_step(name, "started", json!({ "pid": process.pid() }));
    reporter.print_text(&format!("Starting Server with pid[{}]", process.pid()));
    let startup = Startup::wait_serving(process, &data_dir, &plan, reporter)?;
    let Startup { client, peer, .. } = startup;
    reporter.print_text(&format!("{name} serves clients at {client} and servers at {peer}."));
    if let Some(meant) = stopped.first() {
        complain!(
            "store: {name} is a new server, but there are stopped ones: {}. If you meant one of \
             these: `store removesrv {name}`, then `store start {meant}`",
            stopped.join(", ")
        );
    }

    // Release the command lock before the long wait for the server to become a voter.
    drop(supervisor);
    reporter.warn_about_access(&plan.options, client);
    startup.follow(args.wait, true)
}

/// Returns the server named on the command line, or else a new one with the next free name.
fn choose_node(options: &Config, data_dir: &DataDir) -> CommandResult<Node> {
    // After a re-exec, reuse the previous name. The same command line would otherwise choose the
    // next free one.
    let before = || reexec::last_restart().map(|(_, name)| name);
    let name = match options.given(NAME).or_else(before) {
        Some(name) => name,
        None => data_dir.next_server_name(&taken_names(options, data_dir)?)?,
    };
    Ok(data_dir.node(&name))
}

/// Returns the names of the cluster's other servers, or an empty list if no load balancer replies.
/// The name of a dead server with the new server's IP address counts as free, because that server
/// may have lost its directory.
fn taken_names(options: &Config, data_dir: &DataDir) -> CommandResult<Vec<String>> {
    let lbs = server::load_balancers(options, data_dir, None)?;
    let lbs = lbs.iter().flat_map(Remote::addresses).collect();
    let Ok(status) = Cluster::from_lb_peers(data_dir, lbs).status() else { return Ok(Vec::new()) };
    let (ip, _) = ListenAddresses::choose(options, None, data_dir, Port::server_defaults("")).peer;
    let others = status.servers.into_iter();
    let others = others.filter(|(_, server)| server.state.is_live() || server.peer.ip() != ip);
    // Servers that share a name are shown with their id, as in `srv-1#7`.
    let name = |shown: String| shown.split('#').next().unwrap_or_default().to_owned();
    Ok(others.map(|(shown, _)| name(shown)).collect())
}

/// Rejects a new server that has the name of a server on another host, since the command was
/// probably meant for that host. If `--cip` or `--sip` is given, the server is taken to be a
/// replacement, and only a warning is printed. Also warns about a second voter on this host.
fn check_host_conflicts(
    options: &Config,
    data_dir: &DataDir,
    name: &str,
    plan: &Plan,
) -> CommandResult {
    let own_ip = plan.addresses.peer.0;
    let lbs: Vec<_> = plan.lbs.iter().flat_map(Remote::addresses).collect();
    let Some(status) = hosts::status_at(data_dir, &lbs) else { return Ok(()) };
    if let Some(namesake) = status.servers.get(name).filter(|it| it.peer.ip() != own_ip) {
        let conflict =
            format!("the cluster has a server {name} on the host {}", namesake.peer.ip());
        if [CIP, SIP].into_iter().all(|it| options.origin(it) != Some(Origin::CommandLine)) {
            return Err(Failure::refused(format!(
                "{conflict}, so nothing was changed: `store start {name}` starts it there. For a new \
                 server here, choose another --name, or add --sip {own_ip}"
            )));
        }
        complain!("store: warning: {conflict}; this is a different server with the same name");
    }
    let mut live = status.servers.iter().filter(|(_, server)| server.state.is_live());
    if let Some((other, _)) = live.find(|(_, server)| server.peer.ip() == own_ip)
        && status.servers.values().any(|server| server.peer.ip() != own_ip)
    {
        complain!(
            "store: warning: {other} is on this host, too: if the host fails, two votes are \
             lost"
        );
    }
    Ok(())
}

/// Checks that a new server's address family lets it reach a load balancer. An IPv4 socket cannot
/// send to IPv6 addresses, and an IPv6 socket can send to IPv4 addresses only if it is bound to
/// `::`.
fn ensure_compatible_address_family(plan: &Plan) -> CommandResult {
    let own_ip = plan.options.given(LISTEN).unwrap_or(plan.addresses.peer.0);
    let lbs: Vec<_> = plan.lbs.iter().flat_map(Remote::addresses).collect();
    let is_same_family = |lb: &SocketAddr| lb.ip().to_canonical().is_ipv4() == own_ip.is_ipv4();
    if own_ip == Ipv6Addr::UNSPECIFIED || lbs.iter().any(is_same_family) {
        return Ok(());
    }
    let lbs: Vec<_> = lbs.iter().map(SocketAddr::to_string).collect();
    Err(Failure::usage(format!(
        "a server at {own_ip} cannot reach a load balancer at {}, because one is IPv4 and the other IPv6: \
         choose another address with --sip",
        lbs.join(" or ")
    )))
}

/// Checks that a new server has the cluster key if its load balancers are on other hosts. Without a
/// key, the server would generate its own and then be unable to join them.
fn ensure_cluster_key(data_dir: &DataDir, lbs: &[Remote]) -> CommandResult {
    let is_local = |lb: SocketAddr| UdpSocket::bind((lb.ip(), 0)).is_ok();
    if data_dir.key_file().exists() || lbs.iter().flat_map(Remote::addresses).any(is_local) {
        return Ok(());
    }
    let lbs: Vec<_> = lbs.iter().map(Remote::to_string).collect();
    Err(Failure::usage(format!(
        "this host has no cluster key: copy cluster.key from the data directory of the load balancer at \
         {} to {}",
        lbs.join(" or "),
        data_dir.key_file().display()
    )))
}

/// Returns the names of the stopped servers. If there are any, the name of a new server may be a
/// typo for one of them.
fn stopped_servers(data_dir: &DataDir) -> CommandResult<Vec<String>> {
    let servers = data_dir.servers()?.into_iter();
    let stopped = servers.filter(|(node, settings)| {
        settings.registered && !settings.removed && node.running_pid().is_none()
    });
    Ok(stopped.map(|(node, _)| node.name).collect())
}

/// Asks the user, if there is a terminal, to confirm that they want a new server rather than one of
/// the `stopped` ones.
fn confirm_new_server(name: &str, stopped: &[String]) -> CommandResult {
    let Some(meant) = stopped.first().filter(|_| output::can_prompt()) else { return Ok(()) };
    let question = format!(
        "{name} would be a new server, but there are stopped ones: {}. Type `yes` to add {name}: ",
        stopped.join(", ")
    );
    match output::confirm(&question)? {
        true => Ok(()),
        false => Err(Failure::refused(format!(
            "nothing was changed: `store start {meant}` starts a stopped server"
        ))),
    }
}
