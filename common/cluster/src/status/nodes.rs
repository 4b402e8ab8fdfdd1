//! The parts of a status that its health is judged by.

use std::net::IpAddr;

use base::telemetry::vitals::Vitals;
use model::settings::Conflict;
use serde::{Deserialize, Serialize};

use super::{Said, Server, Status, Vote};
use crate::control::{ListedLb, Report};

/// What a server knows of its items, its clock and its place in the log.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Condition {
    /// The limit for the memory of the items; 0 for none.
    pub limit_bytes: u64,
    /// Whether items are evicted at that limit.
    pub evicts: bool,
    /// Seconds since it last refused a write at that limit, unless room was made since.
    pub refused_ago_secs: Option<u64>,
    /// The cluster's time at the report, in Unix milliseconds.
    pub time_ms: Option<u64>,
    /// How many milliseconds its clock is behind the cluster's time.
    pub clock_behind_ms: u64,
    /// How many milliseconds its clock is ahead of the cluster's time.
    pub clock_ahead_ms: u64,
    /// Its commit index of five to ten seconds ago.
    pub earlier_commit_index: Option<u64>,
    /// For how many seconds it has committed nothing as the leader, although entries wait.
    pub commit_stalled_secs: u64,
    /// Whether no majority had the same data in the last check that it knows of.
    pub data_disagree: bool,
    /// The blocking pops that no node has acknowledged in time.
    pub pops_in_doubt: u64,
    /// The databases in which a move has ended without releasing the expiries, as bits.
    pub unfinished_moves: u16,
    /// Whether Redis's folder has files that the store has neither loaded nor written.
    pub foreign_redis_files: bool,
}

impl Condition {
    pub(super) fn of(report: &Report) -> Condition {
        let driver = &report.driver;
        Condition {
            limit_bytes: report.limit_bytes,
            evicts: report.evicts,
            refused_ago_secs: driver.refused_ago_secs,
            time_ms: driver.time_ms,
            clock_behind_ms: driver.clock_behind_ms,
            clock_ahead_ms: driver.clock_ahead_ms,
            earlier_commit_index: driver.earlier_commit_index,
            commit_stalled_secs: driver.commit_stalled_secs,
            data_disagree: driver.data_disagree,
            pops_in_doubt: driver.pops_in_doubt,
            unfinished_moves: driver.unfinished_moves,
            foreign_redis_files: driver.foreign_redis_files,
        }
    }
}

/// The load balancers in the newest list that these servers report.
pub(super) fn load_balancers(reports: &[Report]) -> Vec<ListedLb> {
    let lists = reports.iter().filter_map(|report| report.lb_list.as_ref());
    lists.max_by_key(|list| list.version).map_or_else(Vec::new, |list| list.balancers.clone())
}

/// What servers and load balancers report alike.
pub(crate) struct Node<'a> {
    pub(crate) name: &'a str,
    pub(crate) version: &'a str,
    pub(crate) connections: u64,
    pub(crate) vitals: &'a Vitals,
    pub(crate) conflicts: &'a [Conflict],
    pub(crate) closed: Option<&'a str>,
}

impl Status {
    /// Whether its nodes have different IP addresses.
    pub fn is_on_several_hosts(&self) -> bool {
        let servers = self.servers.values().map(|server| server.peer.ip());
        let mut hosts = servers.chain(self.lb.iter().map(|lb| lb.peer.ip()));
        hosts.next().is_some_and(|first| hosts.any(|host| host != first))
    }

    /// The host of a node. `None` also if the whole cluster is at one loopback address.
    pub fn host_of(&self, node: &str) -> Option<IpAddr> {
        let lb = self.lb.as_ref().filter(|lb| lb.name == node).map(|lb| lb.peer);
        let host = self.servers.get(node).map(|server| server.peer).or(lb)?.ip();
        (!host.is_loopback() || self.is_on_several_hosts()).then_some(host)
    }

    /// The servers that are in contact and not removed, with their names and reports.
    pub(crate) fn live(&self) -> impl Iterator<Item = (&str, &Server, &Said)> {
        let live = self.servers.iter();
        let live = live.filter(|(_, it)| it.state.is_live() && it.vote != Some(Vote::Removed));
        live.filter_map(|(name, server)| Some((name.as_str(), server, server.said.as_ref()?)))
    }

    /// The load balancer, and the [live](Status::live) servers.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = Node<'_>> {
        let lb = self.lb.iter().map(|lb| Node {
            name: &lb.name,
            version: &lb.version,
            connections: lb.connections,
            vitals: &lb.vitals,
            conflicts: &lb.conflicts,
            closed: lb.closed.as_deref(),
        });
        lb.chain(self.live().map(|(name, _, said)| Node {
            name,
            version: &said.version,
            connections: said.connections,
            vitals: &said.vitals,
            conflicts: &said.conflicts,
            closed: said.closed.as_deref(),
        }))
    }

    /// False for the [status of one server](crate::health::status_of_server) among several.
    pub(crate) fn has_all_reports(&self) -> bool {
        self.servers.values().all(|server| server.said.is_some() || !server.state.is_live())
    }
}
