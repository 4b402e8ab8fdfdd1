//! `store up`: starts a whole cluster on this machine with one command.

mod demo;
mod next_steps;

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use client::lbs::LbNames;
use common::cluster::ids::split_number;

use super::addlb::{self, Addresses};
use super::addsrv;
use crate::cluster::{self, Cluster, access, diagnosis, query};
use crate::data_dir::command_lock::CommandLock;
use crate::data_dir::{DataDir, LbSettings, Node, ServerSettings};
use crate::node::server;
use crate::options::command_line::{ClusterArgs, ServerArgs, UpArgs};
use crate::options::{LbOptions, OF_ONE_NODE, Parsed, RawOptions, ServerOptions};
use crate::output::{CommandResult, Failure, say, table};
use crate::supervisor::background::Background;
use crate::supervisor::registrations::{self, Registrations};
use crate::supervisor::reporter::Reporter;
use crate::supervisor::startup;

/// The default number of servers in a new cluster.
const DEFAULT_SERVERS: usize = 3;

/// The whole cluster must have a leader within this time.
const LEADER: Duration = Duration::from_secs(20);

/// The time between two questions for the leader.
const POLL: Duration = Duration::from_millis(10);

/// The nodes, and whether they run.
#[derive(Default)]
struct Nodes {
    rows: Vec<Vec<String>>,
    /// The processes that were started and accepted.
    processes: Vec<Background>,
    /// The servers that an operator has removed.
    removed: Vec<Node>,
    /// The servers that run with other options than the typed ones.
    otherwise: Vec<String>,
    /// The failures of nodes that were refused, or do not answer.
    failures: Vec<Failure>,
}

/// Runs the command.
pub(crate) fn run(args: &UpArgs) -> CommandResult {
    let began = Instant::now();
    let data_dir = DataDir::create(args.data_dir.dir())?;
    let lock = CommandLock::to_start(&data_dir)?;
    let mut nodes = Nodes::default();
    // One host of several has only a part of the cluster. Nodes that it lacks run elsewhere.
    let is_part = args.servers.is_none() && args.ip.is_none() && cluster::is_spread(&data_dir)?;
    let names = server_names(args, &data_dir, is_part, &mut nodes)?;
    let lb = match is_part && data_dir.load_balancers()?.is_empty() {
        true => None,
        false => Some(load_balancers(args, &data_dir, names.len(), &lock, &mut nodes)?),
    };
    servers(args, &data_dir, &names, &lock, &mut nodes)?;
    nodes.list(args, &names);
    access::warn_of(&access::files(&data_dir));
    drop(lock);
    nodes.check()?;
    nodes.check_options()?;
    let lb = lb.map_or_else(|| load_balancer_elsewhere(args), Ok)?;
    let (name, leader, dashboard) = wait_for_leader(lb, &mut nodes.processes)?;
    let after = began.elapsed().as_secs_f64();
    say!("{name} ({leader}) leads: the cluster serves after {after:.2} s.\n");
    query::wait_for(demonstrate(lb, began))?.map_err(|error| {
        Failure::unreachable(format!("the cluster has a leader but does not store: {error}"))
    })?;
    if let Ok(status) = query::status(&[lb]) {
        super::config::warn_of_conflicts(&status);
    }
    if let Some(dashboard) = dashboard {
        say!("The dashboard is at http://{dashboard}\n");
    }
    if args.demo {
        demo::run(&data_dir, lb, |name| bring_back(args, &data_dir, name))?;
    }
    next_steps::print(&data_dir, lb);
    Ok(())
}

/// Starts a server that has ended, and waits until it is accepted.
fn bring_back(args: &UpArgs, data_dir: &DataDir, name: &str) -> CommandResult {
    let lock = CommandLock::to_start(data_dir)?;
    let mut nodes = Nodes::default();
    servers(args, data_dir, &[name.to_owned()], &lock, &mut nodes)?;
    nodes.check()
}

/// The address for clients of a load balancer that the folder's servers register with.
fn load_balancer_elsewhere(args: &UpArgs) -> CommandResult<SocketAddr> {
    let cluster = ClusterArgs { lbs: LbNames::default(), data_dir: args.data_dir.clone() };
    let lbs = Cluster::find(&cluster)?.clients().map_err(Failure::unreachable)?;
    lbs.first().copied().ok_or_else(|| Failure::unreachable("no load balancer is known"))
}

impl Nodes {
    /// Prints all nodes, and what the user may not expect about them.
    fn list(&self, args: &UpArgs, names: &[String]) {
        let header = ["NODE", "PID", "CLIENTS", "SERVERS", ""];
        let table = table::render(&header, &[false, true, false, false, false], &self.rows);
        say!("{table}");
        for node in &self.removed {
            let name = &node.name;
            say!(
                "{name} was removed from the cluster, so it stays down: `store addsrv --name {name}` \
                 brings it back."
            );
        }
        if let Some(last) =
            names.last().filter(|_| args.servers.is_some_and(|n| usize::from(n) < names.len()))
        {
            say!(
                "The folder holds {} servers, and all of them run: `store removesrv {last}` takes one \
                 out of the cluster.",
                names.len()
            );
        }
    }

    /// Fails if nodes run with other options than the typed ones.
    fn check_options(&self) -> CommandResult {
        let which = match self.otherwise.as_slice() {
            [] => return Ok(()),
            [one] => format!("{one} runs"),
            several => format!("{} run", several.join(", ")),
        };
        Err(Failure::refused(format!(
            "{which} with other options than these: `store down`, then this command again, changes \
             them. While the cluster runs, `store config set NAME VALUE` changes its settings"
        )))
    }

    /// Fails if a node that should run does not.
    fn check(&self) -> CommandResult {
        let Some(first) = self.failures.first() else { return Ok(()) };
        let mut each: Vec<_> = self.failures.iter().map(|failure| &*failure.message).collect();
        each.push("The others go on: `store status` shows them.");
        Err(Failure { message: each.join("\n"), ..first.clone() })
    }
}

/// The servers that should run: those in the folder, and new ones up to the requested number, unless
/// the folder `is_part` of a cluster on several hosts. Removed servers are not part of the cluster.
fn server_names(
    args: &UpArgs,
    data_dir: &DataDir,
    is_part: bool,
    nodes: &mut Nodes,
) -> CommandResult<Vec<String>> {
    let mut names: Vec<String> = Vec::new();
    for (node, settings) in data_dir.servers()? {
        if settings.removed && node.running().is_none() {
            let (client, peer) = (settings.client.to_string(), settings.peer.to_string());
            nodes.rows.push(vec![node.name.clone(), "-".into(), client, peer, "removed".into()]);
            nodes.removed.push(node);
        } else if settings.registered || node.running().is_some() {
            let is_other = with_options(args, &settings)?;
            if is_other && node.running().is_some() {
                nodes.otherwise.push(node.name.clone());
            }
            names.push(node.name);
        }
    }
    // A server with a damaged record counts too.
    let unreadable = data_dir.unreadable()?;
    let left_out = unreadable.iter().filter(|node| split_number(&node.name).0 == "srv-").count();
    // Removed servers are replaced only on request.
    let default = if is_part { 0 } else { DEFAULT_SERVERS.saturating_sub(nodes.removed.len()) };
    let wanted = args.servers.map_or(default, usize::from);
    if names.len() + left_out < wanted {
        args.server.values.check()?;
    }
    while names.len() + left_out < wanted {
        names.push(data_dir.next_server_name(&names)?);
    }
    Ok(names)
}

/// Whether the typed options differ from those of a server.
///
/// # Errors
/// The server could not run with them.
fn with_options(args: &UpArgs, settings: &ServerSettings) -> CommandResult<bool> {
    let raw = args.server.raw.for_further_nodes();
    let options: ServerOptions = raw.or(&settings.options).read()?;
    options.check()?;
    Ok(options != settings.options.read()?)
}

fn row(name: &str, pid: u32, client: SocketAddr, peer: SocketAddr, what: &str) -> Vec<String> {
    vec![name.into(), pid.to_string(), client.to_string(), peer.to_string(), what.into()]
}

/// Finds or starts the load balancers. Returns the address for clients of the first that answers.
/// It will be asked for the leader.
fn load_balancers(
    args: &UpArgs,
    data_dir: &DataDir,
    servers: usize,
    lock: &CommandLock,
    nodes: &mut Nodes,
) -> CommandResult<SocketAddr> {
    // Load balancers must accept the same value sizes as the servers.
    let raw = args.server.raw.only::<LbOptions>();
    let common = at(args.ip, raw.for_further_nodes());
    let port = |port: Option<u16>| port.map(|port| port.to_string());
    let own = [("cport", port(args.cport)), ("sport", port(args.sport))];
    let first = own.into_iter().fold(at(args.ip, raw.clone()), |raw, (name, value)| match value {
        Some(value) => raw.with(name, value),
        None => raw,
    });
    let start = |nodes: &mut Nodes, name: &str, raw: &RawOptions, what: &str| {
        let mut process = addlb::start(data_dir, name, raw, args.log_format, lock)?;
        let Addresses { client, server, .. } = addlb::wait(&mut process)?;
        nodes.rows.push(row(name, process.pid(), client, server, what));
        Ok(client)
    };
    let known = data_dir.load_balancers()?;
    if known.is_empty() {
        return start(nodes, "lb-1", &first.with("expect", servers.to_string()), "started");
    }
    let mut answers = None;
    for (place, (node, settings)) in known.iter().enumerate() {
        let Some(pid) = node.running() else {
            // The requested ports are for the first load balancer only.
            let raw = if place == 0 { &first } else { &common };
            let started = start(nodes, &node.name, raw, "restarted")?;
            answers = answers.or(Some(started));
            continue;
        };
        if place == 0 {
            stays_where_it_is(args, &node.name, pid, settings)?;
            let differs = |name| raw.has(name) && raw.get(name) != settings.options.get(name);
            if OF_ONE_NODE.into_iter().any(differs) {
                nodes.otherwise.push(node.name.clone());
            }
        }
        let asked = query::status_or_errors(&[settings.client]);
        let what = if asked.is_ok() { "runs already" } else { "does not answer" };
        nodes.rows.push(row(&node.name, pid, settings.client, settings.server, what));
        match asked {
            Ok(_) => answers = answers.or(Some(settings.client)),
            Err(errors) => {
                let why = diagnosis::why(data_dir, settings.server, &errors.join(", "));
                nodes.failures.push(Failure::unreachable(why));
            }
        }
    }
    answers.ok_or_else(|| {
        let each: Vec<_> = nodes.failures.iter().map(|failure| &*failure.message).collect();
        Failure::unreachable(each.join("\n"))
    })
}

/// Adds the IP address for everything that listens.
fn at(ip: Option<IpAddr>, raw: RawOptions) -> RawOptions {
    match ip {
        Some(ip) => raw.with("cip", ip.to_string()).with("sip", ip.to_string()),
        None => raw,
    }
}

/// Fails if another address is requested for a running load balancer, because it cannot move.
fn stays_where_it_is(args: &UpArgs, name: &str, pid: u32, settings: &LbSettings) -> CommandResult {
    let port = |asked: Option<u16>| asked.filter(|port| *port != 0).map(|port| port.to_string());
    let (client, server) = (settings.client, settings.server);
    for (asked, is, option) in [
        (args.ip.map(|ip| ip.to_string()), client.ip().to_string(), "--ip"),
        (port(args.cport), client.port().to_string(), "--cport"),
        (port(args.sport), server.port().to_string(), "--sport"),
    ] {
        if asked.is_some_and(|asked| asked != is) {
            return Err(Failure::usage(format!(
                "{name} already runs with {option} {is} (pid {pid}): \
                 stop it first with `store stop {name}` to move it"
            )));
        }
    }
    Ok(())
}

/// Starts the servers that do not run, all at once, and waits until each is accepted.
fn servers(
    args: &UpArgs,
    data_dir: &DataDir,
    names: &[String],
    lock: &CommandLock,
    nodes: &mut Nodes,
) -> CommandResult {
    let raw = at(args.ip, args.server.raw.for_further_nodes());
    let parsed = Parsed { values: raw.read::<ServerArgs>()?, raw };
    let mut starting = Vec::new();
    for name in names {
        let node = data_dir.node(name);
        if let Some(pid) = node.running()
            && let Some(settings) = node.settings()?
        {
            nodes.rows.push(row(name, pid, settings.client(), settings.peer(), "runs already"));
            continue;
        }
        let plan = server::plan(&parsed, data_dir, &node)?;
        let process = addsrv::start(data_dir, name, &parsed.raw, args.log_format, lock)?;
        starting.push((process, plan.lbs, plan.registered));
    }
    // All of them read their files at the same time, and then register.
    let mut serving = Vec::new();
    for (mut process, lbs, restarted) in starting {
        match startup::wait_serving(&mut process, Reporter::Text) {
            Ok(addresses) => {
                let registrations = Registrations::new(data_dir, &lbs, restarted);
                serving.push((process, addresses, registrations, restarted));
            }
            Err(failure) => nodes.is_refused(&process.node.name, None, failure),
        }
    }
    for (process, (client, peer), registrations, restarted) in serving {
        let name = process.node.name.clone();
        match registrations::wait_accepted(process, registrations) {
            Ok(process) => {
                let what = if restarted { "restarted" } else { "started" };
                nodes.rows.push(row(&name, process.pid(), client, peer, what));
                nodes.processes.push(process);
            }
            Err(failure) => nodes.is_refused(&name, Some((client, peer)), failure),
        }
    }
    Ok(())
}

impl Nodes {
    fn is_refused(
        &mut self,
        name: &str,
        addresses: Option<(SocketAddr, SocketAddr)>,
        failure: Failure,
    ) {
        let (client, peer) = match addresses {
            Some((client, peer)) => (client.to_string(), peer.to_string()),
            None => ("-".to_owned(), "-".to_owned()),
        };
        self.rows.push(vec![name.into(), "-".into(), client, peer, "is not admitted".into()]);
        self.failures.push(failure);
    }
}

/// Asks the load balancer until it names a leader. Returns the leader's name and its address for
/// clients, and the address of the dashboard.
fn wait_for_leader(
    lb: SocketAddr,
    processes: &mut [Background],
) -> CommandResult<(String, SocketAddr, Option<SocketAddr>)> {
    let until = Instant::now() + LEADER;
    let mut trouble = "it names none".to_owned();
    while Instant::now() < until {
        let asked = query::status(&[lb]);
        check(processes)?;
        match asked {
            Ok(status) => {
                if let (Some(name), Some(leader)) = (&status.leader, status.leader()) {
                    let dashboard = status.lb.as_ref().and_then(|lb| lb.http);
                    return Ok((name.clone(), leader.client, dashboard));
                }
                trouble = "it names none".to_owned();
            }
            Err(why) => trouble = why,
        }
        std::thread::sleep(POLL);
    }
    Err(Failure::unreachable(format!(
        "no leader after {} s: the load balancer at {lb} was asked, {trouble}; \
         `store status` shows what the servers do, server.log in each folder why",
        LEADER.as_secs()
    )))
}

/// Fails if a started process has ended.
fn check(processes: &mut [Background]) -> CommandResult {
    processes.iter_mut().try_for_each(Background::check)
}

/// Shows a set and a get, with a key that has no other use, and deletes the key again.
async fn demonstrate(lb: SocketAddr, began: Instant) -> Result<(), client::Error> {
    let key = format!("store-up-check-{}", std::process::id());
    // The leader may have been elected just now, or may change.
    let access = access::access();
    let options = client::Options { deadline: LEADER, access, ..client::Options::default() };
    let cluster = client::Cluster::new(vec![lb], options);
    cluster.delete(&key).await?;
    let asked = Instant::now();
    cluster.set(&key, "hello").await?;
    let took = asked.elapsed().as_secs_f64() * 1e3;
    let leader = cluster.connected_to().unwrap_or(lb);
    say!("A set and a get at the leader, {leader} (the key is deleted again):");
    let after = began.elapsed().as_secs_f64();
    say!("  set {key} hello  ->  STORED in {took:.1} ms, {after:.2} s after `up`");
    let asked = Instant::now();
    let found = cluster.get(&[&key]).await?;
    let value = found.first().map_or(&b"not found"[..], |found| &found.value);
    let took = asked.elapsed().as_secs_f64() * 1e3;
    say!("  get {key}        ->  {} in {took:.1} ms\n", value.escape_ascii());
    cluster.delete(&key).await.map(|_| ())
}
