//! `store addlb`: runs a load balancer, as a background process or in the foreground.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::cluster::orders;
use crate::data_dir::command_lock::CommandLock;
use crate::data_dir::{DataDir, Node, ServerSettings};
use crate::node::announce::Announcement;
use crate::node::load_balancer::{Plan, cluster_key, foreground, others, plan};
use crate::node::{lifecycle, sockets};
use crate::options::RawOptions;
use crate::options::command_line::AddLbArgs;
use crate::output::{CommandResult, complain, say, suggestions};
use crate::process::logging::writer::LogFormat;
use crate::supervisor::background::{Background, Launch};

/// A load balancer must serve within this time. It has next to nothing to do.
const START: Duration = Duration::from_secs(10);

/// Runs the command.
pub(crate) fn run(args: &AddLbArgs) -> CommandResult {
    let data_dir = DataDir::create(args.node.data_dir.dir())?;
    let node = data_dir.node(&args.name);
    if args.node.foreground {
        return lifecycle::node(&node, args.node.log_format, args.node.announce, |announcer| {
            foreground(args, &data_dir, &node, announcer)
        });
    }
    let lock = CommandLock::to_start(&data_dir)?;
    if let Some(pid) = node.running() {
        return Err(lifecycle::already_running(&node, pid));
    }
    let plan = plan(&args.lb, &data_dir, &node)?;
    let mut others = others(&args.join, &node, &data_dir, plan.place.peer.0)?;
    say!("Distributed Key Value Store.");
    say!(
        "Adding Load Balancer at [clients {}, servers {}]",
        sockets::shown(plan.place.client),
        sockets::shown(plan.place.peer)
    );
    let mut process = start(&data_dir, &args.name, &args.lb.raw, args.node.log_format, &lock)?;
    say!("Starting Load Balancer with pid[{}]", process.pid());
    let Addresses { client, server, http } = wait(&mut process)?;
    say!("{} serves clients at {client} and servers at {server}.", args.name);
    if let Some(http) = http {
        say!("Its dashboard is at http://{http}");
    }
    crate::cluster::access::warn_of(&[plan.options.port.read().access]);
    if lifecycle::is_open(plan.options.listen.unwrap_or(client.ip()), &plan.options.port.read()) {
        say!(
            "Warning: anyone who reaches {client} can read and write everything, unless the cluster has users."
        );
    }
    others.retain(|other| *other != server);
    match others.is_empty() {
        true => advise(&data_dir, server, &plan)?,
        false => match orders::introduce(&data_dir, server, &others) {
            Ok(names) if !names.is_empty() => {
                say!("It is introduced to the cluster's servers: {names}.");
            }
            // The others introduce it to all servers that come.
            Ok(_) => say!("Add a server with `store addsrv`, see the cluster with `store status`."),
            Err(failure) => {
                complain!("store: no server was told of it: {failure}");
                advise(&data_dir, server, &plan)?;
            }
        },
    }
    Ok(())
}

/// Says what comes next if nobody has introduced the load balancer at `lb`.
fn advise(data_dir: &DataDir, lb: SocketAddr, plan: &Plan) -> CommandResult {
    let knows = |settings: &ServerSettings| settings.lbs.iter().any(|known| known.address() == lb);
    let unaware = data_dir.servers()?.into_iter();
    let mut unaware =
        unaware.filter(|(node, settings)| !knows(settings) && node.running().is_some()).peekable();
    if unaware.peek().is_some() {
        say!("The servers that run do not know it yet: restart them, one after the other:");
        for (Node { name, .. }, _) in unaware {
            let stop = suggestions::line(&format!("store stop {name}"));
            say!("  {stop} && {}", suggestions::line(&format!("store addsrv --name {name}")));
        }
        return Ok(());
    }
    if plan.is_new {
        say!("A new cluster begins with {} servers (--expect).", plan.options.expect);
    }
    say!("Add a server with `store addsrv`, see the cluster with `store status`.");
    Ok(())
}

/// Starts the background process.
pub(crate) fn start(
    data_dir: &DataDir,
    name: &str,
    raw: &RawOptions,
    log_format: LogFormat,
    lock: &CommandLock,
) -> CommandResult<Background> {
    // The command creates the key, so it exists before the first server needs it.
    cluster_key(data_dir)?;
    Launch { data_dir, command: "addlb", name, raw, log_format }.start(lock)
}

/// The addresses of a load balancer that serves.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Addresses {
    pub(crate) client: SocketAddr,
    pub(crate) server: SocketAddr,
    /// That of the dashboard, if it is served.
    pub(crate) http: Option<SocketAddr>,
}

/// Waits until the load balancer serves.
pub(crate) fn wait(process: &mut Background) -> CommandResult<Addresses> {
    let until = Instant::now() + START;
    loop {
        match process.next(until)? {
            Some(Announcement::LoadBalancer { client, server, http }) => {
                return Ok(Addresses { client, server, http });
            }
            Some(_) => {}
            None => return Err(process.too_slow(START)),
        }
    }
}
