//! `store up --foreground`: starts the nodes of this host, and keeps them running.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use base::os::{container, systemd};
use cluster::readiness;
use cluster::status::{State, Status, Vote};
use serde_json::json;
use tracing::{error, info, warn};
use transport::ClusterKey;

use super::host::Location;
use super::nodes::Nodes;
use super::{POLL, host, join, redis};
use crate::commands::redis_files;
use ::host::data_dir::command_lock::CommandLock;
use ::host::data_dir::launcher::Launcher;
use ::host::data_dir::{DataDir, Settings};
use ::host::operator::{self, Cluster};
use ::host::options::RawOptions;
use ::host::options::command_line::UpArgs;
use ::host::output::{CommandResult, Failure, emit};
use ::host::process::logging::logfile;
use ::host::process::logging::writer::LogFormat;
use ::host::process::pid_file::PidFile;
use ::host::process::reexec;
use ::host::supervisor::one_process;
use ::host::supervisor::{Foreground, Watchdog};

/// The time between two looks at the nodes, once the first second is over.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The same while all nodes run in this process, and serve.
const LOOK_AT_HOSTED_EVERY: Duration = Duration::from_secs(1);

/// The time between two lookups of the names in `--join`, until this host is in a cluster.
const LOOK_UP_EVERY: Duration = Duration::from_secs(1);

/// Scripts and Testcontainers wait for these words of Redis on standard output.
pub(super) const READY: &str = "Ready to accept connections";

/// Runs the command.
pub(super) fn run(mut args: UpArgs, data_dir: &DataDir) -> CommandResult {
    let is_one_process = redis::is_one_process(&args);
    let foreground = Foreground::begin(data_dir, args.log_format, is_one_process)?;
    let _pid_file = open_own_files(&args);
    CommandLock::release_share(data_dir);
    foreground.run(move |foreground| {
        let data_dir = &foreground.data_dir;
        refuse_superseded(data_dir)?;
        redis::prepare(&mut args, data_dir)?;
        if !args.join.is_empty() {
            args.servers.get_or_insert(1);
            join::wait_for_names(&mut args.join, data_dir)?;
        }
        let given = args.ip;
        let hosts = args.join.clone();
        let is_part = args.servers.is_none() && given.is_none() && operator::is_spread(data_dir)?;
        let mut is_started_by_others = reexec::began_empty().is_some();
        while !foreground.is_ending() {
            let location = Location::find(given, &hosts, &args, data_dir)?;
            args.ip = location.ip;
            args.join = location.join;
            host::listen_on_ipv6(&mut args);
            if let Some(own) = host::own(&args)
                && args.join.iter().all(|host| host.address() != own)
            {
                info!("this host is not in --join, so it is a further one, at {}", own.ip());
            }
            if !std::mem::take(&mut is_started_by_others) {
                start(&args, data_dir, is_part)?;
            }
            let typed =
                if args.is_redis_server { Launcher::RedisServer } else { Launcher::UpInForeground };
            Launcher::record(data_dir.dir(), Some(&Launcher::of_process().unwrap_or(typed)));
            // Other hosts may join from now on.
            args.server.raw = args.server.raw.clone().without_alone();
            if is_one_process {
                one_process::restart_on_panic();
            }
            // An address that the command has chosen by itself may go away, as on a laptop.
            let chosen = args.ip.filter(|_| given.is_none() && args.join.is_empty());
            let has_names = hosts.iter().any(|host| !host.host().is_empty());
            let mut looked_up = has_names.then(Instant::now);
            watch(&args, foreground, || {
                if chosen.is_some_and(|ip| !host::has(ip)) {
                    return Some(
                        "this host has lost its address, so all nodes start again at another one",
                    );
                }
                looked_up.take_if(|at| at.elapsed() >= LOOK_UP_EVERY)?;
                let now = Location::find(given, &hosts, &args, data_dir);
                if matches!(host::cluster_of_folder(data_dir), Ok(Some(_))) {
                    return None;
                }
                looked_up = Some(Instant::now());
                now.is_ok_and(|now| now.contradicts(&args))
                    .then_some("names in --join have new addresses, so all nodes start again")
            });
            refuse_superseded(data_dir)?;
        }
        Ok(())
    })?;
    // A start that was interrupted still has the lock, and has served nobody.
    let Some(_lock) = CommandLock::try_take(data_dir)? else { return Ok(()) };
    redis_files::save_final(data_dir)
}

/// Starts Redis's `logfile`, and writes its `pidfile`.
pub(super) fn open_own_files(args: &UpArgs) -> Option<PidFile> {
    if let Some(path) = &args.redis_logfile
        && let Err(error) = logfile::start(path)
    {
        warn!("cannot write the logfile {}: {error}", path.display());
    }
    args.redis_pidfile.as_deref().map(PidFile::write)
}

fn start(args: &UpArgs, data_dir: &DataDir, is_part: bool) -> CommandResult {
    let mut nodes = Nodes::lock(args, data_dir)?;
    let files = nodes.first_start()?;
    host::check_first(args, data_dir)?;
    let mut for_lbs = for_lbs(args);
    if !data_dir.key_file().exists() {
        host::may_make_key(args, data_dir)?;
        ClusterKey::load_or_create(&data_dir.place_for_key()).map_err(Failure::usage_of)?;
        // The servers of this folder would get the new key, too.
        for_lbs = for_lbs.with("new_key", data_dir.nodes()?.is_empty().to_string());
    }
    let names = nodes.server_names(is_part)?;
    if !(is_part && data_dir.load_balancers()?.is_empty()) {
        let expected = names.len().max(1) * host::count(args);
        if !args.join.is_empty() {
            // The list may have been corrected since a start that formed no cluster.
            for_lbs = for_lbs.with("expect", expected.to_string());
        }
        nodes.start_lbs(expected, &for_lbs)?;
    }
    host::check_others(args, data_dir)?;
    nodes.load(files, &names)?;
    nodes.start_servers(&names)?;
    let failures = nodes.into_failures();
    let Some(first) = failures.first() else { return Ok(()) };
    let failure = Failure { message: Failure::messages(&failures), ..*first };
    // One damaged server does not keep the others from serving.
    let servers = || names.iter().map(|name| data_dir.node(name));
    let are_known = servers().all(
        |node| matches!(node.readable_settings(), Some(Settings::Server(it)) if it.registered),
    );
    if !are_known || servers().all(|node| node.running().is_none()) {
        return Err(failure);
    }
    error!("{failure}");
    Ok(())
}

/// With this, a load balancer introduces itself to the servers of the other hosts.
fn for_lbs(args: &UpArgs) -> RawOptions {
    let join = host::listed(&args.join).into_iter();
    join.fold(RawOptions::default(), |raw, join| raw.with("join", join))
}

/// Keeps the nodes running until the end, or stops them once there is a `reason_to_restart`.
fn watch(
    args: &UpArgs,
    foreground: &Foreground,
    mut reason_to_restart: impl FnMut() -> Option<&'static str>,
) {
    let mut watchdog = Watchdog::new(foreground, for_lbs(args));
    let began = Instant::now();
    let mut is_ready = false;
    let mut last = Ok(());
    while !foreground.is_ending() {
        if !foreground.hosts_all() && refuse_superseded(&foreground.data_dir).is_err() {
            return;
        }
        if let Some(reason) = reason_to_restart() {
            warn!("{reason}");
            return foreground.stop_nodes();
        }
        let looked = watchdog.look();
        if let Some(failure) = looked.as_ref().err().filter(|_| looked != last) {
            error!("cannot start dead nodes: {failure}");
        }
        last = looked;
        let asked = Instant::now();
        is_ready = is_ready || announce_if_ready(args, &foreground.data_dir).is_some();
        std::thread::sleep(match () {
            () if began.elapsed().as_secs() == 0 => POLL,
            () if is_ready && foreground.hosts_all() => LOOK_AT_HOSTED_EVERY,
            // On a slow CPU, these questions must leave the nodes time for their handshakes.
            () => (asked.elapsed() * 4).clamp(LOOK_EVERY, LOOK_AT_HOSTED_EVERY),
        });
    }
}

/// Fails once all servers of this host have given way to a rival cluster. Its load balancer would
/// never serve again, but pass for alive.
fn refuse_superseded(data_dir: &DataDir) -> CommandResult {
    let servers = data_dir.servers().unwrap_or_default();
    let members = servers.iter().filter(|(_, settings)| !settings.removed);
    let marks = members.map(|(node, _)| {
        storage::superseded::check(&node.dir).err().filter(|_| node.running().is_none())
    });
    let mark = marks.collect::<Option<Vec<_>>>().and_then(|mut all| all.pop());
    mark.map_or(Ok(()), |mark| Err(Failure::refused(mark.to_string())))
}

/// Says so if the cluster serves.
fn announce_if_ready(args: &UpArgs, data_dir: &DataDir) -> Option<()> {
    let status = Cluster::of_folder(&args.data_dir).ok()?.status().ok()?;
    readiness::balancer(&status).ok()?;
    if !args.join.is_empty() && !servers_have_roles(data_dir, &status) {
        return None;
    }
    announce(args, status.lb.as_ref()?.client);
    Some(())
}

/// Whether this host's running servers vote or are standbys. Operators stop the next host once this
/// one is ready. If that came before a replacement has its vote, no majority would be left.
fn servers_have_roles(data_dir: &DataDir, status: &Status) -> bool {
    let has_role = |peer| {
        let mut live =
            status.servers.values().filter(|it| it.peer == peer && it.state == State::Live);
        live.any(|server| server.vote == Some(Vote::Voter) || server.standby)
    };
    let servers = data_dir.servers().unwrap_or_default();
    servers.iter().all(|(node, own)| own.removed || node.running().is_none() || has_role(own.peer))
}

/// Says that clients are served at this address.
pub(super) fn announce(args: &UpArgs, client: SocketAddr) {
    let at =
        SocketAddr::new(args.server.values.server.listen.unwrap_or(client.ip()), client.port());
    let port = args.server.values.server.port.read();
    let socket = port.unix_socket.filter(|_| port.entrances.is_unix_only);
    let at = socket.map_or(at.to_string(), |it| it.path.display().to_string());
    let message = format!("{READY} at {at}");
    container::publish(client);
    systemd::started(&message);
    let line = match args.log_format {
        LogFormat::Text => message,
        LogFormat::Json => {
            let now = jiff::Timestamp::now().to_string();
            json!({ "timestamp": now, "level": "INFO", "fields": { "message": message } })
                .to_string()
        }
    };
    logfile::copy(format!("{line}\n").as_bytes());
    emit!("{line}");
}
