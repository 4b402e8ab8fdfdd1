//! What a data folder knows of the nodes on other hosts.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use base::os::dns::Remote;
use cluster::status::Status;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tools::backup::redis_files::Ledger;
use transport::{ClusterKey, ConnectError};

use super::query::{self, LbLink};
use super::{Cluster, of_folder, reached};
use crate::data_dir::{DataDir, Node};
use crate::output::{CommandResult, Failure};

/// The addresses for servers of the load balancers that are not in the folder.
pub fn other_lbs(data_dir: &DataDir) -> Vec<SocketAddr> {
    let known = match has_joined_only_own_lb(data_dir) {
        true => Vec::new(),
        false => joined(data_dir, |_| true).unwrap_or_default(),
    };
    let own = data_dir.load_balancers().unwrap_or_default();
    let saved = own.iter().filter_map(|(node, _)| lb::cluster::saved_state::peek(&node.dir));
    let mut all: BTreeSet<_> = saved.flat_map(|saved| saved.introduced).collect();
    all.extend(known.iter().flat_map(Remote::addresses));
    all.into_iter().filter(|peer| own.iter().all(|(_, own)| own.server != *peer)).collect()
}

/// Whether the only load balancer that the server has recorded is this single host's own. That load
/// balancer may since have moved to another address, or lost its directory. The recorded address
/// must not then be taken for another host's.
fn has_joined_only_own_lb(data_dir: &DataDir) -> bool {
    let servers = data_dir.servers().unwrap_or_default();
    let [(_, server)] = &servers[..] else { return false };
    let Some(first) = server.lbs.first().map(Remote::address) else { return false };
    // `--join` may list the same load balancer once more, by its name.
    server.lbs.iter().all(|lb| lb.address() == first)
        && first.ip() == server.peer.ip()
        && has_started_single(data_dir)
}

/// Whether the last start was that of a single host in Redis's place.
pub(crate) fn has_started_single(data_dir: &DataDir) -> bool {
    Ledger::read(data_dir.dir()).ok().flatten().is_some_and(|it| it.is_single)
}

/// Whether the folder knows of at most one server, and of no other host.
pub(crate) fn is_single(data_dir: &DataDir) -> CommandResult<bool> {
    let lbs = data_dir.load_balancers()?;
    let mut saved = lbs.iter().filter_map(|(node, _)| lb::cluster::saved_state::peek(&node.dir));
    Ok(saved.all(|it| it.voters.len() <= 1)
        && data_dir.servers()?.len() <= 1
        && other_lbs(data_dir).is_empty())
}

/// The other load balancers that the folder's running servers use, if none runs in the folder. A new
/// node finds the cluster through them. Stopped servers may be of a cluster that was given up.
pub fn lbs_in_use(data_dir: &DataDir) -> CommandResult<Vec<Remote>> {
    let runs = |node: &Node| node.running().is_some();
    match data_dir.load_balancers()?.iter().any(|(node, _)| runs(node)) {
        true => Ok(Vec::new()),
        false => joined(data_dir, runs),
    }
}

/// The load balancers outside the folder with which the chosen servers have registered.
fn joined(data_dir: &DataDir, is_chosen: fn(&Node) -> bool) -> CommandResult<Vec<Remote>> {
    let own = data_dir.load_balancers()?;
    let servers = data_dir.servers()?.into_iter();
    let servers = servers.filter(|(node, server)| server.registered && is_chosen(node));
    let mut lbs: Vec<_> = servers.flat_map(|(_, server)| server.lbs).collect();
    lbs.retain(|lb| own.iter().all(|(_, own)| own.server != lb.address()));
    lbs.sort_by_key(Remote::address);
    lbs.dedup_by_key(|lb| lb.address());
    Ok(lbs)
}

/// Where load balancers serve clients: the first `most` that answer at these addresses for servers.
pub(super) fn client_addresses(
    data_dir: &DataDir,
    peers: &[SocketAddr],
    most: usize,
) -> Vec<SocketAddr> {
    dial_all(data_dir, peers, most).into_iter().filter_map(|(_, client)| client).collect()
}

/// Those of these addresses for servers at which a load balancer answers.
pub(crate) fn answering(data_dir: &DataDir, peers: &[SocketAddr]) -> Vec<SocketAddr> {
    dial_all(data_dir, peers, peers.len()).into_iter().map(|(peer, _)| peer).collect()
}

/// The `peers` that answer, each with its address for clients if this host can reach that. It ends
/// once it has `most` such addresses.
fn dial_all(
    data_dir: &DataDir,
    peers: &[SocketAddr],
    most: usize,
) -> Vec<(SocketAddr, Option<SocketAddr>)> {
    let Ok(key) = ClusterKey::read(&data_dir.key_file()) else { return Vec::new() };
    let ask = async |peer, key| {
        let dialled = timeout(query::ANSWER, query::dial(peer, &key)).await;
        let LbLink { endpoint, client, .. } = dialled.ok()?.ok()?;
        endpoint.close().await;
        Some((peer, reached(client, peer).ok()))
    };
    let found = query::wait_for(async {
        let mut asked: JoinSet<_> = peers.iter().map(|peer| ask(*peer, key.clone())).collect();
        let mut found: Vec<(_, Option<SocketAddr>)> = Vec::new();
        while found.iter().filter_map(|(_, client)| *client).count() < most
            && let Some(answer) = asked.join_next().await
        {
            found.extend(answer.ok().flatten());
        }
        found
    });
    found.unwrap_or_default()
}

/// The status from the first load balancer that answers at one of these addresses for servers.
pub fn status_at(data_dir: &DataDir, peers: &[SocketAddr]) -> Option<Status> {
    query::status(&[client_addresses(data_dir, peers, 1).pop()?]).ok()
}

/// Whether a node answers at this address for servers, and has another cluster key.
pub(crate) fn has_other_key(data_dir: &DataDir, peer: SocketAddr) -> bool {
    let Ok(key) = ClusterKey::read(&data_dir.key_file()) else { return false };
    let greeted = query::wait_for(async {
        timeout(query::ANSWER, query::greet(peer, &key)).await.ok()?.err()
    });
    matches!(greeted, Ok(Some(ConnectError::DifferentKey { .. })))
}

/// The status of the folder's own cluster, if a load balancer answers.
fn status(data_dir: &DataDir) -> Option<Status> {
    Cluster { data_dir: data_dir.clone(), lbs: of_folder(data_dir).ok()?? }.status().ok()
}

/// The names of the servers on other hosts, as far as a load balancer tells.
pub(crate) fn names_elsewhere(data_dir: &DataDir) -> CommandResult<Vec<String>> {
    let here: Vec<_> = data_dir.nodes()?.iter().filter_map(Node::readable_settings).collect();
    let mut servers = status(data_dir).map(|status| status.servers).unwrap_or_default();
    servers.retain(|_, server| here.iter().all(|node| node.peer().ip() != server.peer.ip()));
    Ok(servers.into_keys().collect())
}

/// The folder's node of that name. The error names its host, if the cluster knows it.
pub fn find_node(data_dir: &DataDir, name: &str) -> CommandResult<Node> {
    data_dir.find(name).map_err(|failure| {
        match status(data_dir).and_then(|status| status.host_of(name)) {
            Some(host) => Failure { message: format!("{}, {host}", failure.message), ..failure },
            None => failure,
        }
    })
}
