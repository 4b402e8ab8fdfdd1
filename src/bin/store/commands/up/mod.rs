//! `store up`: starts a complete cluster on this machine with one command.
//!
//! A cluster's *nodes* are its servers and load balancers. Normally this command starts each
//! missing node as a background process, waits for a leader, tests a write, and exits. With
//! `--foreground` or `--memory-only`, one long-lived process runs or supervises the nodes instead
//! (see [`Mode`]).

mod demo;
mod next_steps;
mod nodes;
pub(super) mod shards;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use config::HostConfig;
use config::options::MEMORY_ONLY;
use host::data_dir::DataDir;
use host::data_dir::launcher::Launcher;
use host::launch::{self, Launch};
use host::operator::{Cluster, access, query};
use host::output::{self, CommandResult, Failure, say};
use host::process::lifeline;
use host::run::{self, Mode};
use host::supervisor::{Background, Supervisor};
use nodes::NodeReport;

use crate::command_line::UpArgs;

/// How long to wait for the cluster to elect a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);

/// How long to wait for a leader if there is a user file. Each new server first hashes the
/// passwords, which is deliberately slow.
const LEADER_TIMEOUT_WITH_USERS: Duration = Duration::from_secs(120);

/// The minimum interval between checks for a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs `store up`.
pub(crate) fn run(args: &UpArgs, mut config: HostConfig) -> CommandResult {
    let began = Instant::now();
    check_demo(args, &config)?;
    shards::check_mode(args, &config)?;
    let data_dir = run::prepare(&mut config)?;
    match Mode::choose(&config, &data_dir)? {
        Mode::Serve => run::serve(config, &data_dir, Launcher::UpInForeground),
        // `store up` daemonizes only with `--memory-only`, whose nodes must share a process.
        Mode::Daemonize(lock) => run::daemonize(lock),
        Mode::NodesOnly => start_cluster(args, config, began),
    }
}

/// Rejects `--demo` together with `--memory-only`, because the demo needs several servers.
pub(super) fn check_demo(args: &UpArgs, config: &HostConfig) -> CommandResult {
    if args.demo && config.options.get(MEMORY_ONLY) {
        return Err(Failure::usage(
            "with --memory-only, one server runs alone: leave out either --memory-only or --demo",
        ));
    }
    Ok(())
}

/// Starts the nodes that are not running, waits until the cluster serves, and runs the demo if it
/// was requested. The printed times count from `began`.
pub(super) fn start_cluster(
    args: &UpArgs,
    mut config: HostConfig,
    began: Instant,
) -> CommandResult {
    let data_dir = &DataDir::at(&config.options.dir())?;
    let shard_count = shards::count(args, data_dir)?;
    launch::prepare(&mut config, data_dir)?;
    if let Some(count) = shard_count {
        return shards::start(args, &config, data_dir, count, began);
    }
    if data_dir.first_shard().is_some() {
        shards::require_shard_if_new(&mut config.options, data_dir)?;
    }
    let Serving { lb, dashboard } = start_and_wait(&config, data_dir, began, LEADER_TIMEOUT)?;

    // Prove that the cluster accepts writes. If it does not, prefer the load balancer's own
    // explanation of why it serves no clients. A shard skips this, because the key may belong to
    // another shard, which need not be running yet.
    let is_shard = || {
        query::patient_status(&[lb])
            .is_ok_and(|it| it.is_vacant || it.is_shard || !it.shards.is_empty())
    };
    let written = if is_shard() { Ok(()) } else { query::block_on(demonstrate(lb, began))? };
    written.or_else(|error| {
        // A new cluster becomes vacant only once it has adopted its servers' options.
        if is_shard() {
            return Ok(());
        }
        let closed = query::status(&[lb]).ok().and_then(|status| status.lb?.closed);
        let why = closed.unwrap_or_else(|| error.to_string());
        Err(Failure::unreachable(format!("the cluster has a leader but cannot store a key: {why}")))
    })?;
    if let Ok(status) = query::patient_status(&[lb]) {
        super::config::warn_of_conflicts(&status);
        if status.is_vacant {
            say!("This cluster serves keys only as a shard: join it with `store shards form`.");
            return Ok(());
        }
        if !status.shards.is_empty() {
            say!("{}", output::shards::render(&status.shards));
            next_steps::print_for_shard(data_dir, lb);
            return Ok(());
        }
    }
    if let Some(dashboard) = dashboard {
        say!("The dashboard is at http://{dashboard}\n");
    }
    if args.demo {
        // The demo kills a server, and calls this closure to restart it. The argument `true`
        // (`is_partial_host`) keeps the plan from adding servers that `--servers` did not ask for.
        demo::run(data_dir, lb, |killed| {
            let supervisor = Supervisor::lock(data_dir)?;
            let started = Launch::plan(&config, &supervisor, true)?
                .start_servers(&[killed.to_owned()], &[])?;
            started.into_iter().try_for_each(|it| it.process.map(drop))
        })?;
    }
    next_steps::print(data_dir, lb);
    Ok(())
}

/// The addresses of a cluster that has a leader.
struct Serving {
    /// A load balancer's address for clients.
    lb: SocketAddr,
    dashboard: Option<SocketAddr>,
}

/// Starts the nodes of one cluster that are not running, and waits up to `timeout` for its leader.
/// The timeout is extended if the servers must hash passwords.
fn start_and_wait(
    config: &HostConfig,
    data_dir: &DataDir,
    began: Instant,
    timeout: Duration,
) -> CommandResult<Serving> {
    let (lb, mut processes) = start_nodes(config, data_dir)?;
    let has_users = access::files(data_dir).iter().any(|it| it.users.is_some());
    let timeout =
        if has_users && !processes.is_empty() { LEADER_TIMEOUT_WITH_USERS } else { timeout };
    let (name, leader, dashboard) = wait_for_leader(lb, &mut processes, timeout)?;
    let elapsed_secs = began.elapsed().as_secs_f64();
    say!("{name} ({leader}) leads: the cluster serves after {elapsed_secs:.2} s.\n");
    Ok(Serving { lb, dashboard })
}

/// Starts the nodes that are not running, and prints all nodes. Returns a load balancer's client
/// address and the newly started server processes.
fn start_nodes(
    config: &HostConfig,
    data_dir: &DataDir,
) -> CommandResult<(SocketAddr, Vec<Background>)> {
    let supervisor = Supervisor::lock(data_dir)?;

    // The data directory records its *launcher*, such as a systemd unit, so that messages can
    // suggest commands that suit it. Forget the launcher if nothing runs here any more: no node,
    // and no supervising process, which would listen on the *lifeline* socket.
    if data_dir.nodes()?.iter().all(|it| it.running_pid().is_none())
        && lifeline::listener_pid(data_dir.dir()).is_none()
    {
        Launcher::record(data_dir.dir(), None);
    }
    let mut nodes = NodeReport::find(&config.options, data_dir)?;
    let launch =
        Launch::plan(config, &supervisor, launch::is_partial_host(&config.options, data_dir)?)?;
    let processes = nodes.add_started(launch.start()?);
    nodes.print(&config.options, &launch.servers);
    access::print_warnings(&access::files(data_dir));
    let lb = nodes.lb;
    nodes.finish()?;
    Ok((lb.map_or_else(|| remote_lb_address(data_dir), Ok)?, processes))
}

/// Returns the client address of a load balancer that the data directory's servers register with.
/// This is the fallback for a host that has no load balancer of its own.
fn remote_lb_address(data_dir: &DataDir) -> CommandResult<SocketAddr> {
    let lbs = Cluster::from_data_dir(data_dir)?.clients().map_err(Failure::unreachable)?;
    lbs.first().copied().ok_or_else(|| Failure::unreachable("no load balancer is known"))
}

/// Polls the load balancer until it reports a leader. Returns the leader's name, its client
/// address, and the address of the dashboard.
fn wait_for_leader(
    lb: SocketAddr,
    processes: &mut [Background],
    timeout: Duration,
) -> CommandResult<(String, SocketAddr, Option<SocketAddr>)> {
    let began = Instant::now();
    let mut last_problem = "reports none".to_owned();
    while began.elapsed() < timeout {
        let reply = query::status_or_errors(&[lb]);
        processes.iter_mut().try_for_each(Background::check)?;
        match reply {
            Ok(status) => {
                if let (Some(name), Some(leader)) = (&status.leader, status.leader()) {
                    let dashboard = status.lb.as_ref().and_then(|lb| lb.http);
                    return Ok((name.clone(), leader.client, dashboard));
                }
                last_problem = "reports none".to_owned();
            }
            Err(reasons) => last_problem = format!("gave no status ({})", reasons.concat()),
        }
        query::pause_polling(began, POLL_INTERVAL);
    }
    Err(Failure::unreachable(format!(
        "no leader after {} s: the load balancer at {lb} {last_problem}. `store status` shows \
         what the servers are doing, and server.log in each server's directory shows why",
        timeout.as_secs()
    )))
}

/// Demonstrates a set and a get with a temporary key, and deletes the key afterwards.
async fn demonstrate(lb: SocketAddr, began: Instant) -> Result<(), client::Error> {
    let key = format!("store-up-check-{}", std::process::id());
    // Use a long deadline, because the leader may have only just been elected, or may change.
    let access = access::access();
    let options =
        client::Options { deadline: LEADER_TIMEOUT, access, ..client::Options::default() };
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
