//! The hosts of one `--join` form one cluster, or refuse to start.
//!
//! A host *brings* a cluster if it was restored, or has run alone. Three such hosts would each lead their
//! own, and all grant the same lock. So only the first host of the list may bring one. As the lists may
//! differ, each host with data also asks the others which cluster they have.

use std::net::SocketAddr;

use cluster::ids::ClusterId;
use storage::identity::Folder;

use super::host;
use crate::cluster::hosts;
use crate::data_dir::DataDir;
use crate::options::command_line::UpArgs;
use crate::output::{CommandResult, Failure};

const ADVICE: &str = "Keep the data on one host, and name that first in --join everywhere. On the \
                      others, move the data folder away, and copy only that host's cluster.key into a \
                      new one: they fetch the data by themselves";

/// The cluster of the folder's servers.
pub(super) fn of_folder(data_dir: &DataDir) -> CommandResult<Option<ClusterId>> {
    let servers = data_dir.servers()?;
    let mut members = servers.iter().filter(|(_, settings)| !settings.removed);
    Ok(members.find_map(|(node, _)| Folder::look(&node.dir).ok()??.cluster))
}

/// Whether the folder has a cluster that has never known a load balancer of another host.
fn brings_cluster(data_dir: &DataDir) -> CommandResult<bool> {
    Ok(of_folder(data_dir)?.is_some() && hosts::other_lbs(data_dir).is_empty())
}

/// Refuses a host that brings a cluster, unless it is the first of `--join`.
pub(super) fn check_first(args: &UpArgs, data_dir: &DataDir) -> CommandResult {
    match args.join.first().filter(|first| Some(first.address()) != host::own(args)) {
        Some(first) if brings_cluster(data_dir)? => Err(Failure::refused(format!(
            "{} has a cluster of its own, as it was restored or has run alone, but the first host of \
             --join is {first}. {ADVICE}",
            data_dir.dir().display()
        ))),
        _ => Ok(()),
    }
}

/// Refuses to start beside a host with another cluster. The own load balancer must run already, so that
/// two hosts which start at the same moment see each other.
pub(super) fn check_others(args: &UpArgs, data_dir: &DataDir) -> CommandResult {
    let Some(own) = of_folder(data_dir)? else { return Ok(()) };
    // Between the hosts of one cluster, keys differ during a rotation.
    let needs_key = brings_cluster(data_dir)?;
    let difference = |other: SocketAddr| {
        if needs_key && hosts::has_other_key(data_dir, other) {
            return Some(format!("{other} of --join has another cluster key than this host"));
        }
        let theirs = hosts::status_at(data_dir, &[other])?.cluster.filter(|it| *it != own)?;
        Some(format!("{other} of --join has the cluster {theirs}, and this host has {own}"))
    };
    let others = args.join.iter().map(|it| it.address()).filter(|it| Some(*it) != host::own(args));
    let found = std::thread::scope(|scope| {
        let asked = Vec::from_iter(others.map(|other| scope.spawn(move || difference(other))));
        asked.into_iter().find_map(|answer| answer.join().ok()?)
    });
    found.map_or(Ok(()), |what| Err(Failure::refused(format!("{what}. {ADVICE}"))))
}
