//! Queries a running cluster, and sends it *orders*: requests from an operator that the leader
//! carries out.
//!
//! | module | contents |
//! | --- | --- |
//! | `target` | the options that identify a cluster |
//! | `query` | queries to load balancers and servers |
//! | `access` | authentication at client ports |
//! | `orders` | orders for the leader, and the links that carry them |
//! | `settings` | reading and changing a cluster's settings |
//! | `hosts` | the nodes on other hosts |
//! | `shards` | joining clusters into a sharded deployment, and moving its slots |
//! | `diagnosis` | why a load balancer does not reply |
//!
//! This module finds the cluster that a command operates on. Its load balancers are given on the
//! command line, or are known from the data directory. `store --help` lists the order of
//! precedence.

pub mod access;
pub mod diagnosis;
pub mod hosts;
pub mod orders;
pub mod query;
pub mod settings;
pub mod shards;
mod target;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use base::os::dns::Remote;
use client::race;
use client_tools::lbs;
use cluster::control::Report;
use cluster::status::{State, Status};
use query::LbLink;
pub use target::{ClusterArgs, DataDirArgs};
use transport::ClusterKey;

use crate::data_dir::{DataDir, LbSettings, Node, ServerSettings, Settings, is_dir};
use crate::output::{CommandResult, Failure, complain};

/// The reason why a fixed cluster has no status from a load balancer.
const FIXED_CLUSTER_REASON: &str = "its servers are a fixed cluster, without a load balancer";

/// A cluster, identified by its load balancers.
pub struct Cluster {
    data_dir: DataDir,
    lbs: Lbs,
}

/// The source from which a cluster's load balancers are known.
enum Lbs {
    /// Client addresses from the command line, the environment variable, or the default.
    Named(Vec<SocketAddr>),
    /// The load balancers in the data directory. Those on other hosts are tried after them.
    Own(Vec<(Node, LbSettings)>),
    /// The peer addresses that the directory's servers register with, used if the directory has no
    /// load balancer. The list is empty for a restored server that has not started yet.
    OfServers(Vec<SocketAddr>),
    /// There are no load balancers, because the directory's servers belong to a fixed cluster.
    None,
}

impl Cluster {
    /// Finds the cluster that `args` identify.
    ///
    /// # Errors
    /// Fails if the given directory does not exist, or contains neither a node nor a cluster key.
    pub fn find(args: &ClusterArgs) -> CommandResult<Cluster> {
        let data_dir = DataDir::at(args.data_dir.dir())?;
        let bad_dir = |why: &str| {
            let dir = data_dir.dir().display();
            Err(Failure::usage(format!("{dir} {why}: choose another directory with --dir")))
        };
        if args.data_dir.is_given() && !is_dir(data_dir.dir())? {
            return bad_dir("is not a directory");
        }

        // `--lb` takes precedence over the nodes in the data directory.
        if let Some(named) = args.lbs.addresses().map_err(Failure::usage)? {
            access::url()?;
            return Ok(Cluster { data_dir, lbs: Lbs::Named(named) });
        }
        if let Some(lbs) = lbs_from_data_dir(&data_dir)? {
            return Ok(Cluster { data_dir, lbs });
        }
        if args.data_dir.is_given() && !data_dir.key_file().exists() {
            return bad_dir("holds neither a node nor a cluster key");
        }

        // Fall back to the environment variable, and then to the default address.
        let lbs = match lbs::of_environment().map_err(Failure::usage)? {
            Some(named) => named,
            None => {
                let local = lbs::find(false).map_err(Failure::usage)?;
                complain!(
                    "store: no load balancer is recorded in {}, so this command tries {}; name \
                     others with --lb or {}",
                    data_dir.dir().display(),
                    local,
                    lbs::VARIABLE
                );
                vec![local]
            }
        };
        access::url()?;
        Ok(Cluster { data_dir, lbs: Lbs::Named(lbs) })
    }

    /// Like [`find`](Self::find), for a command that takes no `--lb`.
    pub fn from_data_dir(data_dir: &DataDir) -> CommandResult<Cluster> {
        Cluster::find(&ClusterArgs::in_dir(data_dir))
    }

    /// Returns the cluster whose load balancers listen for servers at `peers`.
    pub fn from_lb_peers(data_dir: &DataDir, peers: Vec<SocketAddr>) -> Cluster {
        Cluster { data_dir: data_dir.clone(), lbs: Lbs::OfServers(peers) }
    }

    /// Returns whether this is a fixed cluster, which has no load balancers.
    pub fn is_fixed(&self) -> bool {
        matches!(self.lbs, Lbs::None)
    }

    /// Returns the local data directory.
    pub fn data_dir(&self) -> &DataDir {
        &self.data_dir
    }

    /// Returns whether the cluster was found through the data directory, rather than by address.
    pub fn is_from_data_dir(&self) -> bool {
        !matches!(self.lbs, Lbs::Named(_))
    }

    /// Returns the client addresses of the cluster's load balancers, except for those of the data
    /// directory that are stopped.
    ///
    /// # Errors
    /// Fails if no address can be determined.
    pub fn clients(&self) -> Result<Vec<SocketAddr>, String> {
        let all = |peers: &[_]| hosts::client_addresses(&self.data_dir, peers, peers.len());
        match &self.lbs {
            Lbs::Named(addresses) => Ok(addresses.clone()),
            Lbs::Own(lbs) => {
                let mut addresses = Self::running(lbs);
                addresses.extend(all(&self.remote_lbs()));
                match addresses.is_empty() {
                    true => Err(self.explain_no_reply(lbs, &[], &[])),
                    false => Ok(addresses),
                }
            }
            Lbs::OfServers(peers) => match all(peers) {
                // Try again with a longer timeout, which also yields a reason for the failure.
                none if none.is_empty() => Ok(vec![self.discover_client_address(peers)?]),
                found => Ok(found),
            },
            Lbs::None => Err(FIXED_CLUSTER_REASON.to_owned()),
        }
    }

    /// Queries the load balancers, and returns the status from the first that replies.
    ///
    /// # Errors
    /// Fails if none replies. The error gives the reason for each, and what to do.
    pub fn status(&self) -> Result<Status, String> {
        match &self.lbs {
            Lbs::Named(addresses) => query::status(addresses).map_err(|why| {
                diagnosis::explain_wrong_port(&self.data_dir, addresses).unwrap_or(why)
            }),
            Lbs::Own(lbs) => {
                let addresses = Self::running(lbs);
                let elsewhere =
                    |errors| hosts::status_at(&self.data_dir, &self.remote_lbs()).ok_or(errors);
                query::status_or_errors(&addresses)
                    .or_else(elsewhere)
                    .map_err(|errors| self.explain_no_reply(lbs, &addresses, &errors))
            }
            Lbs::OfServers(peers) => query::status(&[self.discover_client_address(peers)?]),
            Lbs::None => Err(FIXED_CLUSTER_REASON.to_owned()),
        }
    }

    /// Returns the client addresses of those `lbs` of the data directory that are running. Another
    /// cluster may have taken the port of a stopped one, and would accept any command unless it has
    /// a password.
    fn running(lbs: &[(Node, LbSettings)]) -> Vec<SocketAddr> {
        let running = lbs.iter().filter(|(node, _)| node.running_pid().is_some());
        running.map(|(_, lb)| lb.client).collect()
    }

    /// Explains why none of the data directory's `lbs` replies. The requests to `asked` have failed
    /// with `errors`.
    fn explain_no_reply(
        &self,
        lbs: &[(Node, LbSettings)],
        asked: &[SocketAddr],
        errors: &[String],
    ) -> String {
        // The state of their directories explains more than a refused connection does.
        let each = lbs.iter().map(|(_, lb)| {
            let error = asked.iter().zip(errors).find(|(address, _)| **address == lb.client);
            let error = error.map_or("it was not running", |(_, error)| error);
            diagnosis::explain_no_reply(&self.data_dir, lb.client, error)
        });
        let mut each: Vec<_> = each.collect();
        each.dedup();
        format!("no load balancer answers: {}", each.join("; "))
    }

    /// Builds a status from the servers' own reports, for use when no load balancer replies.
    /// Queries the servers in the data directory, and the members that they know. Returns `None` if
    /// no server replies, or if the cluster was given by address.
    pub fn status_from_servers(&self) -> CommandResult<Option<Status>> {
        if !self.is_from_data_dir() {
            return Ok(None);
        }
        let nodes = self.data_dir.nodes()?.into_iter().filter_map(|node| {
            let settings = node.settings_or_warn()?;
            let is_server = !matches!(settings, Settings::LoadBalancer(_));
            is_server.then(|| (settings.client(), node.running_pid().is_some()))
        });
        let own: BTreeMap<SocketAddr, bool> = nodes.collect();
        let ask = |addresses: Vec<SocketAddr>| -> CommandResult<Vec<Report>> {
            let answers = query::query_all(&addresses)?.into_iter();
            Ok(answers.filter_map(|answer| answer.ok()?.server().ok()).collect())
        };
        let running = own.iter().filter_map(|(address, is_running)| is_running.then_some(*address));
        let mut reports = ask(running.collect())?;
        let members = reports.iter().flat_map(|report| &report.members);
        let others: BTreeSet<_> = members.map(|member| member.info.client).collect();
        let mut others = ask(others.into_iter().filter(|it| !own.contains_key(it)).collect())?;
        let cluster = |report: &Report| report.member.map(|(cluster, _)| cluster);
        others.retain(|other| reports.iter().any(|own| cluster(own) == cluster(other)));
        reports.extend(others);

        // A local server that is not live and has no process is known to be stopped.
        let mut status = Status::of_servers(&reports);
        for server in status.servers.values_mut().filter(|server| !server.state.is_live()) {
            if own.get(&server.client) == Some(&false) {
                server.state = State::Stopped;
            }
        }
        Ok((!reports.is_empty()).then_some(status))
    }

    /// Returns the addresses where the load balancers accept orders, which are their addresses for
    /// servers.
    ///
    /// # Errors
    /// Fails if the addresses are unknown, or if the cluster is fixed and accepts no orders.
    pub fn peers(&self) -> CommandResult<Vec<SocketAddr>> {
        match &self.lbs {
            Lbs::Own(lbs) if Self::running(lbs).is_empty() && self.remote_lbs().is_empty() => {
                Err(Failure::unreachable(self.explain_no_reply(lbs, &[], &[])))
            }
            Lbs::Own(lbs) => {
                Ok(lbs.iter().map(|(_, lb)| lb.server).chain(self.remote_lbs()).collect())
            }
            Lbs::None => Err(Failure::refused(
                "the servers of a fixed cluster do not accept operator commands: the \
                     cluster's configuration determines its members",
            )),
            Lbs::OfServers(peers) => Ok(peers.clone()),
            Lbs::Named(_) => {
                let peer = self.status().and_then(|status| lb_peer_address(&status));
                Ok(vec![peer.map_err(Failure::unreachable)?])
            }
        }
    }

    fn remote_lbs(&self) -> Vec<SocketAddr> {
        hosts::other_lbs(&self.data_dir)
    }

    /// Finds a load balancer's address for clients. `peers` are the load balancers' addresses for
    /// servers.
    fn discover_client_address(&self, peers: &[SocketAddr]) -> Result<SocketAddr, String> {
        if peers.is_empty() {
            return Err("its server was restored, and has not started yet: `store up` starts a \
                        whole cluster"
                .to_owned());
        }
        let key = ClusterKey::read(&self.data_dir.key_file()).map_err(|error| error.to_string())?;
        let found = query::block_on(async {
            match race::first_good(peers, |peer| query::dial(peer, &key)).await {
                Ok((peer, LbLink { endpoint, client, .. })) => {
                    endpoint.close().await;
                    check_reachable(client, peer)
                }
                Err(all) => {
                    let all: Vec<_> = all.into_iter().map(|(_, error)| error).collect();
                    Err(format!("no load balancer answers: {}", all.join("; ")))
                }
            }
        });
        found.unwrap_or_else(|failure| Err(failure.message))
    }
}

/// Asks each load balancer for the address where servers register with it. Each element of `lbs`
/// lists the client addresses of one load balancer.
///
/// # Errors
/// Fails if any load balancer does not reply, because a server must know all of them.
pub(crate) fn registration_addresses(lbs: &[Vec<SocketAddr>]) -> CommandResult<Vec<SocketAddr>> {
    let peers = lbs.iter().map(|addresses| {
        let status = query::status_or_errors(addresses).map_err(|errors| errors.join("; "));
        status.and_then(|status| lb_peer_address(&status)).map_err(|why| {
            let shown: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
            Failure::unreachable(format!(
                "cannot get the address for servers from the load balancer at {}: {why}; \
                     give that address with --join",
                shown.join(" or ")
            ))
        })
    });
    peers.collect()
}

/// Returns the peer address of the load balancer that produced `status`.
fn lb_peer_address(status: &Status) -> Result<SocketAddr, String> {
    let lb = status.lb.as_ref().ok_or("it reports no address for servers")?;
    check_reachable(lb.peer, lb.client)
}

/// Returns whether this directory's cluster may have nodes on other hosts. That is assumed if a
/// local node serves clients at a non-loopback address, or if the nodes have recorded an IP address
/// that no local node has.
pub(crate) fn may_span_hosts(data_dir: &DataDir) -> CommandResult<bool> {
    let lbs = data_dir.load_balancers()?;
    // A restored server knows no load balancer before its first start, and is the entire cluster.
    let is_member = |server: &ServerSettings| server.registered && !server.lbs.is_empty();
    let servers: Vec<_> =
        data_dir.servers()?.into_iter().map(|(_, it)| it).filter(is_member).collect();
    let of_lbs = lbs.iter().map(|(_, lb)| [lb.client, lb.server]);
    let own: Vec<_> = of_lbs.chain(servers.iter().map(|it| [it.client, it.peer])).collect();
    if own.iter().any(|[client, _]| !client.ip().is_loopback()) {
        return Ok(true);
    }
    // Several hosts may also run on one machine for testing, each at its own address 127.0.0.x.
    let joined = servers.iter().flat_map(|server| &server.lbs).map(Remote::address);
    let saved_states = lbs.iter().filter_map(|(node, _)| lb::cluster::saved_state::peek(&node.dir));
    let founders = saved_states.flat_map(|saved| saved.voters).map(|voter| voter.info.peer);
    let is_here = |place: SocketAddr| own.iter().flatten().any(|own| own.ip() == place.ip());
    Ok(!joined.chain(founders).all(is_here))
}

/// Finds the load balancers from the nodes in a data directory. Returns `None` if it has no nodes
/// with readable settings.
fn lbs_from_data_dir(data_dir: &DataDir) -> CommandResult<Option<Lbs>> {
    let own = data_dir.load_balancers()?;
    if !own.is_empty() {
        return Ok(Some(Lbs::Own(own)));
    }
    let servers = data_dir.servers()?;
    if servers.is_empty() {
        let mut settings = data_dir.nodes()?.into_iter().filter_map(|node| node.settings_or_warn());
        let is_fixed = settings.any(|settings| matches!(settings, Settings::Fixed(_)));
        return Ok(is_fixed.then_some(Lbs::None));
    }
    let lbs = servers.iter().flat_map(|(_, server)| &server.lbs);
    let peers: BTreeSet<_> = lbs.flat_map(Remote::addresses).collect();
    Ok(Some(Lbs::OfServers(peers.into_iter().collect())))
}

/// Validates an address that the load balancer at `known` reports as its own. Fails for a loopback
/// address of another host, which is unreachable from here.
fn check_reachable(address: SocketAddr, known: SocketAddr) -> Result<SocketAddr, String> {
    match address.ip().is_loopback() && !known.ip().is_loopback() {
        true => Err(format!("the load balancer at {known} serves {address} on its own host only")),
        false => Ok(address),
    }
}
