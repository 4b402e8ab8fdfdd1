//! `store up`: starts a whole cluster on this machine with one command.

mod demo;
mod foreground;
mod host;
mod join;
mod memory_only;
mod next_steps;
mod nodes;
mod redis;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ::host::data_dir::DataDir;
use ::host::data_dir::launcher::Launcher;
use ::host::operator::{self, Cluster, access, query};
use ::host::options::RawOptions;
use ::host::options::command_line::UpArgs;
use ::host::output::{CommandResult, Failure, say};
use ::host::process::lifeline::{self, Greeting};
use ::host::process::reexec;
use ::host::supervisor::Background;
use ::host::supervisor::one_process;
use nodes::Nodes;

/// The whole cluster must have a leader within this time.
const LEADER: Duration = Duration::from_secs(20);

/// The same with a file of users. Each new server first hashes their passwords, which is slow on purpose.
const LEADER_WITH_USERS: Duration = Duration::from_secs(120);

/// The time between two questions for the leader.
const POLL: Duration = Duration::from_millis(10);

/// Runs the command.
pub(crate) fn run(mut args: UpArgs) -> CommandResult {
    let began = Instant::now();
    if memory_only::is_chosen(&args)? {
        return memory_only::run(args);
    }
    let data_dir = DataDir::create(args.data_dir.dir())?;
    host::check_standby(&args, &data_dir)?;
    if args.foreground || reexec::began_empty().is_some() {
        return foreground::run(args, &data_dir);
    }
    redis::prepare(&mut args, &data_dir)?;
    let nodes = Nodes::lock(&args, &data_dir)?;
    let is_down = || data_dir.nodes().is_ok_and(|all| all.iter().all(|it| it.running().is_none()));
    let starts_host = is_down() && lifeline::listener(data_dir.dir()).is_none();
    let daemonizes = starts_host && redis::is_one_process(&args);
    if daemonizes {
        one_process::daemonize(&nodes.supervisor)?;
    } else if starts_host {
        Launcher::record(data_dir.dir(), None);
    }
    start(&args, &data_dir, nodes, began).inspect_err(|_| {
        if daemonizes && is_down() {
            lifeline::tell(data_dir.dir(), &Greeting::Down);
        }
    })
}

/// Starts what does not run, and shows that the cluster serves.
fn start(args: &UpArgs, data_dir: &DataDir, mut nodes: Nodes<'_>, began: Instant) -> CommandResult {
    // One host of several has only a part of the cluster. Nodes that it lacks run elsewhere.
    let is_part = args.servers.is_none() && args.ip.is_none() && operator::is_spread(data_dir)?;
    let names = nodes.server_names(is_part)?;
    let files = nodes.first_start()?;
    let lb = match is_part && data_dir.load_balancers()?.is_empty() {
        true => None,
        false => Some(nodes.start_lbs(names.len(), &RawOptions::default())?),
    };
    nodes.load(files, &names).inspect_err(|_| drop(::host::supervisor::stop::end_all(data_dir)))?;
    let mut processes = nodes.start_servers(&names)?;
    nodes.list(&names);
    access::warn_of(&access::files(data_dir));
    nodes.finish()?;
    let lb = lb.map_or_else(|| load_balancer_elsewhere(args), Ok)?;
    let has_users = access::files(data_dir).iter().any(|it| it.users.is_some());
    let within = if has_users && !processes.is_empty() { LEADER_WITH_USERS } else { LEADER };
    let (name, leader, dashboard) = wait_for_leader(lb, &mut processes, within)?;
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
        demo::run(data_dir, lb, |killed| {
            let mut nodes = Nodes::lock(args, data_dir)?;
            nodes.start_servers(&[killed.to_owned()])?;
            nodes.finish()
        })?;
    }
    next_steps::print(data_dir, lb);
    Ok(())
}

/// The address for clients of a load balancer that the folder's servers register with.
fn load_balancer_elsewhere(args: &UpArgs) -> CommandResult<SocketAddr> {
    let lbs = Cluster::of_folder(&args.data_dir)?.clients().map_err(Failure::unreachable)?;
    lbs.first().copied().ok_or_else(|| Failure::unreachable("no load balancer is known"))
}

/// Asks the load balancer until it names a leader. Returns the leader's name and its address for
/// clients, and the address of the dashboard.
fn wait_for_leader(
    lb: SocketAddr,
    processes: &mut [Background],
    within: Duration,
) -> CommandResult<(String, SocketAddr, Option<SocketAddr>)> {
    let until = Instant::now() + within;
    let mut trouble = "it names none".to_owned();
    while Instant::now() < until {
        let asked = query::status(&[lb]);
        processes.iter_mut().try_for_each(Background::check)?;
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
        within.as_secs()
    )))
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
