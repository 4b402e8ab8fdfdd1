//! `store up --shards`: runs all shards of a deployment on this machine.
//!
//! The first shard uses the data directory itself, so an existing cluster can become that shard.
//! Each of the others, called *further shards*, has its own data directory inside it, such as
//! `shard-2`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use config::options::{
    BACKUP_TO, CLUSTER_ANNOUNCE_PORT, CLUSTER_ANNOUNCE_TLS_PORT, CLUSTER_ENABLED, CPORT, DIR,
    FOREGROUND, HTTP, IP, JOIN, MEMORY_ONLY, PLAIN_PORT, SERVERS, SPORT,
};
use config::{Config, HostConfig, Origin};
use host::data_dir::DataDir;
use host::operator::shards::{self, Deployment, Goal};
use host::output::{CommandResult, Failure, say};
use model::shards::setup::Request;

use super::{next_steps, start_and_wait};
use crate::command_line::UpArgs;
use crate::commands::shards::{local_targets, print_deployment, use_new_shards};

/// The distance between the ports of consecutive shards.
const PORT_STEP: u16 = 10;

/// How long to wait for a shard's leader, and for its links to the other shards. This is longer than
/// for a single cluster, because the nodes of all shards compete for the machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Rejects `--shards`, or a data directory that already has several shards, in the modes that run
/// exactly one cluster.
pub(crate) fn check_mode(args: &UpArgs, config: &HostConfig) -> CommandResult {
    let options = &config.options;
    // In these modes, one long-lived process runs or supervises the nodes of a single cluster.
    let is_host = options.get(FOREGROUND)
        || options.is_set(JOIN)
        || options.get(MEMORY_ONLY)
        || config.redis.is_one_process
        || config.redis.detaches;
    let has_shards =
        || Ok::<_, Failure>(DataDir::at(&options.dir())?.further_shards().next().is_some());
    if is_host && (args.shards.is_some() || has_shards()?) {
        return Err(Failure::usage(
            "only a plain `store up` runs several shards. With `store redis-server`, --foreground, \
             --memory-only or --join, start each shard in a data directory of its own, and join \
             them with `store shards form`",
        ));
    }
    Ok(())
}

/// Returns the number of shards to run, or `None` for a cluster without shards.
pub(super) fn count(args: &UpArgs, data_dir: &DataDir) -> CommandResult<Option<u16>> {
    let existing = 1 + data_dir.further_shards().count() as u16;
    match args.shards {
        Some(wanted) if wanted < existing => Err(Failure::refused(format!(
            "{} already has {existing} shards, and --shards cannot reduce their number: leave out \
             --shards, or first run `store shards remove`",
            data_dir.dir().display()
        ))),
        None if existing > 1 && args.demo => {
            Err(Failure::usage("the demo needs a cluster without shards: choose another --dir"))
        }
        wanted => Ok(wanted.or((existing > 1).then_some(existing))),
    }
}

/// Starts the nodes of `count` shards, and forms a deployment from them if necessary. With
/// `--shards`, also evens out the slots if a shard has none or an earlier move is unfinished,
/// unless database 0 stays whole.
pub(super) fn start(
    args: &UpArgs,
    config: &HostConfig,
    data_dir: &DataDir,
    count: u16,
    began: Instant,
) -> CommandResult {
    say!("Shard 1:");
    let request = Request { grows: !data_dir.servers()?.is_empty(), ..Request::default() };
    let mut first_config = config.clone();
    require_shard_if_new(&mut first_config.options, data_dir)?;
    let first = start_and_wait(&first_config, data_dir, began, TIMEOUT)?;

    // If a further shard fails to start, still start the remaining ones.
    let mut failures = Vec::new();
    // Start the existing further shards, and add new ones with the lowest unused numbers until
    // there are `count` shards. The `+ 1` counts the first shard.
    let mut numbers =
        BTreeSet::from_iter(data_dir.further_shards().filter_map(|it| it.shard_number()));
    for number in 2.. {
        if numbers.len() + 1 >= usize::from(count) {
            break;
        }
        numbers.insert(number);
    }
    for number in numbers {
        say!("Shard {number}:");
        let dir = data_dir.create_shard(number)?;
        let config = config_of_shard(config, data_dir, &dir, number)?;
        let start = || start_and_wait(&config, &dir, began, TIMEOUT);
        failures.extend(host::output::suggestions::about_dir(dir.dir(), start).err());
    }
    Failure::combine(failures)?;

    let targets = local_targets(data_dir)?;
    let status = shards::form(data_dir, &targets, request, TIMEOUT)?;
    let deployment = Deployment::of(&status, &targets[0].clients);
    match args.shards {
        Some(_) => use_new_shards(&deployment, &Goal::NoEmptyShard)?,
        None => print_deployment(&deployment, false)?,
    }
    say!("");
    if let Some(dashboard) = first.dashboard {
        say!("The dashboard is at http://{dashboard}\n");
    }
    next_steps::print_for_shard(data_dir, first.lb);
    Ok(())
}

/// Derives the configuration of the further shard in `dir` from the command's `config`. A new shard
/// also inherits the options that the nodes in `first`, the first shard's data directory, have
/// recorded, so that it cannot start without the first shard's password.
fn config_of_shard(
    config: &HostConfig,
    first: &DataDir,
    dir: &DataDir,
    number: u16,
) -> CommandResult<HostConfig> {
    // Drop the options whose values only one node of a host can use, such as ports.
    let mut options = config.options.without_exclusive();
    options.parse(&DIR, dir.dir(), Origin::CommandLine)?;
    let lbs = first.load_balancers()?;
    // A shard is new if its directory has no load balancer yet. An existing shard keeps the
    // addresses and options that its own nodes have recorded.
    if let Some((_, lb)) =
        lbs.first().filter(|_| dir.load_balancers().is_ok_and(|it| it.is_empty()))
    {
        let servers = first.servers()?;
        for record in servers.iter().map(|(_, server)| &server.options).chain([&lb.options]) {
            options.inherit(&record.config()?);
        }
        options.set(IP, lb.client.ip());
        if !options.is_set(SERVERS) {
            options.set(SERVERS, servers.iter().filter(|(_, it)| !it.removed).count().max(1));
        }
        let shift = |port: u16| {
            port.checked_add(PORT_STEP * (number - 1)).ok_or_else(|| {
                Failure::usage(format!("shard {number} needs a port above 65535: use lower ports"))
            })
        };
        for (option, address) in [(CPORT, lb.client), (SPORT, lb.server)] {
            options.set(option, shift(address.port())?);
        }
        // Cluster clients must be able to reach every shard in the same ways as the first.
        let recorded = lb.options.config()?;
        for option in [CLUSTER_ANNOUNCE_PORT, CLUSTER_ANNOUNCE_TLS_PORT] {
            if let Some(port) = recorded.given(option).filter(|port| *port != 0) {
                options.set(option, shift(port)?);
            }
        }
        if let Some(plain) = recorded.get(PLAIN_PORT) {
            let dash = if plain.is_optional { "-" } else { "" };
            let port = format!("{dash}{}", shift(plain.value)?);
            options.parse(&PLAIN_PORT, port, Origin::CommandLine)?;
        }
        // The first shard's dashboard and metrics cover all shards.
        options.parse(&HTTP, "off", Origin::CommandLine)?;
    }
    require_shard_if_new(&mut options, dir)?;
    separate_backups(&mut options, dir)?;
    Ok(HostConfig { options, ..HostConfig::default() })
}

/// Makes a cluster that is about to be created in `dir` serve only as a shard. Its directory may be
/// empty because a shard has lost its data. An existing cluster keeps serving while it becomes a
/// shard.
pub(super) fn require_shard_if_new(options: &mut Config, dir: &DataDir) -> CommandResult {
    if dir.servers()?.is_empty() && !options.is_set(CLUSTER_ENABLED) {
        options.set(CLUSTER_ENABLED, true);
    }
    Ok(())
}

/// Appends the name of the shard's directory to `--backup-to`, so that each shard writes its
/// scheduled backups to a separate location.
pub(crate) fn separate_backups(options: &mut Config, shard: &DataDir) -> CommandResult {
    if let Some(place) = options.text(BACKUP_TO).filter(|place| !place.is_empty()) {
        let name = shard.dir().file_name().unwrap_or_default().display();
        let place = format!("{}/{name}", place.trim_end_matches('/'));
        options.parse(&BACKUP_TO, place, Origin::CommandLine)?;
    }
    Ok(())
}
