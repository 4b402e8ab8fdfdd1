//! `store shards`: manages a sharded deployment.

use std::time::Duration;

use base::input::Address;
use client::lbs;
use cluster::status::Status;
use host::data_dir::DataDir;
use host::operator::Cluster;
use host::operator::shards::{self, Target};
use host::output::{self, CommandResult, Failure, say};
use model::shards::setup::Request;

use crate::command_line::{FormArgs, ShardsAction, ShardsArgs};

/// Runs `store shards`.
pub(crate) fn run(args: &ShardsArgs) -> CommandResult {
    let ShardsAction::Form(FormArgs { hosts, readmit, replace, wait }) = &args.action;
    let data_dir = DataDir::at(args.data_dir.dir())?;
    let targets = match &hosts[..] {
        [] => local_targets(&data_dir)?,
        hosts => hosts.iter().map(|host| named_target(host, *wait)).collect::<Result<_, _>>()?,
    };
    let request = Request { readmits: *readmit, replaces: *replace, ..Request::default() };
    print_deployment(&shards::form(&data_dir, &targets, request, *wait)?);
    Ok(())
}

/// Resolves a host from the command line. A name may take up to `wait` to appear in DNS, as it does
/// on Kubernetes while the pods start.
fn named_target(host: &str, wait: Duration) -> CommandResult<Target> {
    let address = Address::parse_client_address(host).map_err(Failure::usage)?;
    let began = std::time::Instant::now();
    let clients = loop {
        match lbs::resolve(host, lbs::CLIENT_PORT) {
            Err(_) if address.is_hostname() && began.elapsed() < wait => {
                std::thread::sleep(Duration::from_millis(500));
            }
            resolved => break resolved.map_err(Failure::usage)?,
        }
    };
    let host_name = address.is_hostname().then(|| address.host.clone());
    Ok(Target { label: address.to_string(), clients, host_name })
}

/// Returns the shards that `store up --shards` has created in a data directory.
pub(super) fn local_targets(data_dir: &DataDir) -> CommandResult<Vec<Target>> {
    if data_dir.load_balancers()?.is_empty() {
        return Err(Failure::usage(format!(
            "{} has no load balancer: name one host of each shard",
            data_dir.dir().display()
        )));
    }
    let dirs = std::iter::once(data_dir.clone()).chain(data_dir.further_shards());
    let targets = dirs.map(|dir| {
        let clients = Cluster::from_data_dir(&dir)?.clients().map_err(Failure::unreachable)?;
        Ok(Target { label: dir.dir().display().to_string(), clients, host_name: None })
    });
    targets.collect()
}

/// Prints the shards of a deployment that has just been formed.
pub(super) fn print_deployment(status: &Status) {
    say!("{}", output::shards::render(&status.shards).trim_end());
    if status.shards.iter().any(|shard| shard.slots.is_empty()) {
        say!("A shard that joins an existing cluster or deployment gets no slots.");
    }
}
