//! The conditions under which a host of `store redis-server` may add a voter to a cluster.
//!
//! - Every host of the cluster runs with `--join`. A host without it asks nobody before it creates
//!   a cluster, so it would serve an empty store after losing its disk. That host's server refuses
//!   to admit voters, and the checks here end the waiting hosts with the reason.
//! - A new host is in its own `--join` list, or has `--voter`. Otherwise, a copy of another host's
//!   command line would add a voter by accident. A fourth voter raises the majority to three.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use base::os::dns::Remote;
use cluster::status::{Status, Vote};
use config::Config;
use config::options::{HOST_NAME, JOIN, STANDBY, VOTER};
use tracing::warn;

use super::location::{self, Location};
use crate::data_dir::DataDir;
use crate::operator::{Cluster, hosts};
use crate::output::{CommandResult, Failure};

/// How long a new host waits for one of the names in `--join` to resolve to its address. DNS caches
/// may still have the address of the host that it replaces.
const OWN_NAME_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between two lookups during that wait.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(250);

/// Returns whether this host is about to join a cluster for the first time, and would vote there.
fn is_new_voter(options: &Config, data_dir: &DataDir) -> CommandResult<bool> {
    Ok(options.is_set(JOIN)
        && !options.get(STANDBY)
        && location::local_cluster_id(data_dir)?.is_none()
        && data_dir.servers()?.iter().all(|(_, server)| !server.removed))
}

/// Waits until a new voter finds itself in `listed`, the complete value of `--join`. Updates the
/// hosts in `options`, which lack the names that did not resolve so far.
///
/// # Errors
/// Fails if the host is not listed and has no `--voter`.
pub(crate) fn wait_until_listed(
    listed: &[Remote],
    options: &mut Config,
    data_dir: &DataDir,
) -> CommandResult {
    if options.get(VOTER) && options.get(STANDBY) {
        return Err(Failure::usage("a standby does not vote: give either --voter or --standby"));
    }
    // A pod knows its name, so it does not have to wait for DNS.
    let is_named = options
        .given(HOST_NAME)
        .is_some_and(|own| listed.iter().any(|host| host.host().split('.').next() == Some(&own)));
    if is_named || options.get(VOTER) || !is_new_voter(options, data_dir)? {
        return Ok(());
    }
    let has_names = listed.iter().any(|host| !host.host().is_empty());
    let mut waits_since = None;
    loop {
        let located = Location::find(options, data_dir)?.apply(options, &[]);
        let Some(own) = location::unlisted_address(&located) else { return Ok(()) };
        let why = format!(
            "this host, at {}, is not in --join. To make it a voter, add it to the list on all \
             hosts, or pass --voter. To keep a copy of the data without a vote, pass --standby",
            own.ip()
        );
        if !has_names || waits_since.is_some_and(|it: Instant| it.elapsed() > OWN_NAME_TIMEOUT) {
            return Err(Failure::usage(why));
        }
        waits_since.get_or_insert_with(|| {
            warn!("{why}. Waiting up to a minute for one of the names to resolve to this host");
            Instant::now()
        });
        std::thread::sleep(LOOKUP_INTERVAL);
        let found = listed.iter().cloned().map(Remote::resolved).filter(Remote::is_resolved);
        let found = Vec::from_iter(found);
        if !found.is_empty() {
            options.set_list(JOIN, found);
        }
    }
}

/// Fails if this host is a new voter, and the first host of `--join` runs without that option.
/// Called before any node starts, so that the other host does not record this one.
pub(crate) fn check_first_host(options: &Config, data_dir: &DataDir) -> CommandResult {
    let first = options.join().first().map(Remote::address);
    match first.filter(|first| Some(*first) != location::own_join_address(options)) {
        Some(first) if is_new_voter(options, data_dir)? => {
            refuse_growth(hosts::status_at(data_dir, &[first]), options)
        }
        _ => Ok(()),
    }
}

/// Like [`check_first_host`], for a host whose nodes are running. This finds a host without
/// `--join` that has started later, or is not the first in the list.
pub(crate) fn check_joined_cluster(options: &Config, data_dir: &DataDir) -> CommandResult {
    match is_new_voter(options, data_dir)? {
        true => refuse_growth(own_status(data_dir), options),
        false => Ok(()),
    }
}

fn refuse_growth(status: Option<Status>, options: &Config) -> CommandResult {
    let Some(status) = status else { return Ok(()) };
    let mut live = status.servers.values().filter(|it| it.state.is_live());
    let single = live.find(|it| it.said.as_ref().is_some_and(|said| said.condition.lacks_join));
    match single.map(|it| it.peer.ip()).filter(|ip| voters_elsewhere(&status, *ip).is_empty()) {
        None => Ok(()),
        Some(ip) => {
            let own = location::unlisted_address(options).map(Remote::from);
            let all = Vec::from_iter(options.join().into_iter().chain(own));
            Err(Failure::refused(format!(
                "the host at {ip} runs without --join, so the cluster cannot grow: if that host \
                 lost its disk, it would serve an empty store. Restart it with --join {}, and \
                 then start this host again",
                location::format_hosts(&all).unwrap_or_default()
            )))
        }
    }
}

/// Fails if this host, at `own`, runs without `--join` although other hosts vote in its cluster.
pub(crate) fn check_join_is_kept(
    options: &Config,
    data_dir: &DataDir,
    own: IpAddr,
) -> CommandResult {
    if options.is_set(JOIN) || hosts::other_lbs(data_dir).is_empty() {
        return Ok(());
    }
    let others = own_status(data_dir).map_or_default(|it| voters_elsewhere(&it, own));
    if others.is_empty() {
        return Ok(());
    }
    let all = Vec::from_iter([own].iter().chain(&others).map(IpAddr::to_string)).join(",");
    Err(Failure::usage(format!(
        "this host's cluster has voters on other hosts, so it needs --join: without that option, \
         it would serve an empty store after losing its disk. Start it again with --join {all}"
    )))
}

fn own_status(data_dir: &DataDir) -> Option<Status> {
    Cluster::from_data_dir(data_dir).ok()?.status().ok()
}

/// Returns the addresses, other than `own`, at which the cluster has voters.
fn voters_elsewhere(status: &Status, own: IpAddr) -> Vec<IpAddr> {
    let voters = status.servers.values().filter(|it| it.vote == Some(Vote::Voter));
    let mut ips = Vec::from_iter(voters.map(|it| it.peer.ip()).filter(|ip| *ip != own));
    ips.sort_unstable();
    ips.dedup();
    ips
}
