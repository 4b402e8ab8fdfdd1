//! Finds the nodes on other hosts, starting from what a data directory has recorded.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use base::os::dns::Remote;
use cluster::status::Status;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tools::backup::redis_files::Ledger;
use transport::{ClusterKey, ConnectError};

use super::query::{self, LbLink};
use super::{Cluster, check_reachable, lbs_from_data_dir};
use crate::data_dir::{DataDir, Node};
use crate::output::{CommandResult, Failure};

/// Returns the peer addresses of the known load balancers outside the data directory.
pub fn other_lbs(data_dir: &DataDir) -> Vec<SocketAddr> {
    let known = match has_joined_only_own_lb(data_dir) {
        true => Vec::new(),
        false => joined_remote_lbs(data_dir, |_| true).unwrap_or_default(),
    };
    let own = data_dir.load_balancers().unwrap_or_default();
    let saved = own.iter().filter_map(|(node, _)| lb::cluster::saved_state::peek(&node.dir));
    let mut all: BTreeSet<_> = saved.flat_map(|saved| saved.introduced).collect();
    all.extend(known.iter().flat_map(Remote::addresses));
    all.into_iter().filter(|peer| own.iter().all(|(_, own)| own.server != *peer)).collect()
}

/// Returns whether this is a single host whose server has recorded only the host's own load
/// balancer. That load balancer may since have moved to another address or lost its directory. The
/// recorded address would then match no local node, and would be mistaken for another host's.
fn has_joined_only_own_lb(data_dir: &DataDir) -> bool {
    let servers = data_dir.servers().unwrap_or_default();
    let [(_, server)] = &servers[..] else { return false };
    let Some(first) = server.lbs.first().map(Remote::address) else { return false };
    // `--join` may list the same load balancer a second time, by name.
    server.lbs.iter().all(|lb| lb.address() == first)
        && first.ip() == server.peer.ip()
        && has_started_single(data_dir)
}

/// Returns whether the last start was that of a single host replacing a Redis.
pub(crate) fn has_started_single(data_dir: &DataDir) -> bool {
    Ledger::read(data_dir.dir()).ok().flatten().is_some_and(|it| it.is_single)
}

/// Returns whether the data directory knows of at most one server, and of no other host.
pub(crate) fn is_single(data_dir: &DataDir) -> CommandResult<bool> {
    let lbs = data_dir.load_balancers()?;
    let mut saved = lbs.iter().filter_map(|(node, _)| lb::cluster::saved_state::peek(&node.dir));
    Ok(saved.all(|it| it.voters.len() <= 1)
        && data_dir.servers()?.len() <= 1
        && other_lbs(data_dir).is_empty())
}

/// Returns the load balancers on other hosts that the directory's running servers use, so that a
/// new node can find the cluster through them. Returns an empty list if a local load balancer is
/// running. Stopped servers are ignored, because they may belong to an abandoned cluster.
pub fn lbs_in_use(data_dir: &DataDir) -> CommandResult<Vec<Remote>> {
    let runs = |node: &Node| node.running_pid().is_some();
    match data_dir.load_balancers()?.iter().any(|(node, _)| runs(node)) {
        true => Ok(Vec::new()),
        false => joined_remote_lbs(data_dir, runs),
    }
}

/// Returns the load balancers outside the data directory with which the chosen servers have
/// registered.
fn joined_remote_lbs(
    data_dir: &DataDir,
    is_chosen: fn(&Node) -> bool,
) -> CommandResult<Vec<Remote>> {
    let own = data_dir.load_balancers()?;
    let servers = data_dir.servers()?.into_iter();
    let servers = servers.filter(|(node, server)| server.registered && is_chosen(node));
    let mut lbs: Vec<_> = servers.flat_map(|(_, server)| server.lbs).collect();
    lbs.retain(|lb| own.iter().all(|(_, own)| own.server != lb.address()));
    lbs.sort_by_key(Remote::address);
    lbs.dedup_by_key(|lb| lb.address());
    Ok(lbs)
}

/// Dials the load balancers at the peer addresses `peers`, and returns the client addresses of the
/// first `limit` that reply.
pub(super) fn client_addresses(
    data_dir: &DataDir,
    peers: &[SocketAddr],
    limit: usize,
) -> Vec<SocketAddr> {
    dial_all(data_dir, peers, limit).into_iter().filter_map(|(_, client)| client).collect()
}

/// Dials all `peers`, and returns the addresses at which a load balancer replies.
pub(crate) fn responsive_lbs(data_dir: &DataDir, peers: &[SocketAddr]) -> Vec<SocketAddr> {
    dial_all(data_dir, peers, peers.len()).into_iter().map(|(peer, _)| peer).collect()
}

/// Dials all `peers` concurrently, and returns those that reply, each with its client address if
/// this host can use it. Stops once it has `limit` client addresses.
fn dial_all(
    data_dir: &DataDir,
    peers: &[SocketAddr],
    limit: usize,
) -> Vec<(SocketAddr, Option<SocketAddr>)> {
    let Ok(key) = ClusterKey::read(&data_dir.key_file()) else { return Vec::new() };
    let ask = async |peer, key| {
        let dialled = timeout(query::REPLY_TIMEOUT, query::dial(peer, &key)).await;
        let LbLink { endpoint, client, .. } = dialled.ok()?.ok()?;
        endpoint.close().await;
        Some((peer, check_reachable(client, peer).ok()))
    };
    let found = query::block_on(async {
        let mut asked: JoinSet<_> = peers.iter().map(|peer| ask(*peer, key.clone())).collect();
        let mut found: Vec<(_, Option<SocketAddr>)> = Vec::new();
        while found.iter().filter_map(|(_, client)| *client).count() < limit
            && let Some(answer) = asked.join_next().await
        {
            found.extend(answer.ok().flatten());
        }
        found
    });
    found.unwrap_or_default()
}

/// Returns the status from the first load balancer that replies at one of the peer addresses
/// `peers`.
pub fn status_at(data_dir: &DataDir, peers: &[SocketAddr]) -> Option<Status> {
    query::status(&[client_addresses(data_dir, peers, 1).pop()?]).ok()
}

/// Returns whether a node replies at the peer address `peer`, but has a different cluster key.
pub(crate) fn has_other_key(data_dir: &DataDir, peer: SocketAddr) -> bool {
    let Ok(key) = ClusterKey::read(&data_dir.key_file()) else { return false };
    let greeted = query::block_on(async {
        timeout(query::REPLY_TIMEOUT, query::greet(peer, &key)).await.ok()?.err()
    });
    matches!(greeted, Ok(Some(ConnectError::DifferentKey { .. })))
}

/// Returns the status of the data directory's own cluster, if a load balancer replies.
fn status(data_dir: &DataDir) -> Option<Status> {
    Cluster { data_dir: data_dir.clone(), lbs: lbs_from_data_dir(data_dir).ok()?? }.status().ok()
}

/// Returns the names of the servers on other hosts, or an empty list if no load balancer replies.
pub(crate) fn remote_server_names(data_dir: &DataDir) -> CommandResult<Vec<String>> {
    let here: Vec<_> = data_dir.nodes()?.iter().filter_map(Node::settings_or_warn).collect();
    let mut servers = status(data_dir).map_or_default(|status| status.servers);
    servers.retain(|_, server| here.iter().all(|node| node.peer().ip() != server.peer.ip()));
    Ok(servers.into_keys().collect())
}

/// Returns the data directory's node called `name`. If there is none, the error names the node's
/// host, provided that the cluster knows it.
pub fn find_node(data_dir: &DataDir, name: &str) -> CommandResult<Node> {
    data_dir.find(name).map_err(|failure| {
        match status(data_dir).and_then(|status| status.host_of(name)) {
            Some(host) => Failure { message: format!("{}, {host}", failure.message), ..failure },
            None => failure,
        }
    })
}
