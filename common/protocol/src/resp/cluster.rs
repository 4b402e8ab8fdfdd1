//! The `CLUSTER` command, which tells Redis Cluster clients where to connect.
//!
//! A cluster without a [`Layout`] presents itself as a single shard that owns all slots. Within a
//! shard, every node serves all of the shard's keys, so the roles `master` and `replica` only tell
//! clients which node to prefer. They are unrelated to the Raft roles.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use model::commands::{error_quoting, help};
use model::shards::{EndpointType, Layout, SLOTS, ShardId, SlotRange, count_slots, slot_of};
use model::transaction::Reply;

use super::naming::{Naming, NodeName};
use super::shard::{Shard, node_id};

const DOWN: Reply =
    Reply::static_error("CLUSTERDOWN this load balancer reaches no leader: ask another one");

/// One node's view of all shards, as `CLUSTER` reports it to one client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topology {
    /// This node's client address.
    own: SocketAddr,
    own_shard: ShardId,
    /// Whether this node cannot reach a leader, so that its view may be outdated and clients should
    /// ask another node instead.
    is_down: bool,
    shards: Vec<ShardNodes>,
}

/// Whether a shard serves its slots, as far as one node can tell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShardHealth {
    /// The shard serves its slots.
    Serving {
        /// The number of hash slots that it refuses, because it [lacks their
        /// keys](model::shards::Moves::missing).
        missing_slots: usize,
    },
    /// The shard's nodes reply, but have served no slot for longer than a failover takes.
    Failed,
    /// The shard's nodes have not replied for longer than a failover takes.
    Disconnected,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct ShardNodes {
    id: ShardId,
    slots: Vec<SlotRange>,
    /// The nodes, starting with the master.
    nodes: Vec<NodeName>,
    /// The configuration epoch that `CLUSTER NODES` and `CLUSTER INFO` report.
    epoch: u64,
    health: ShardHealth,
}

const HEALTHY: ShardHealth = ShardHealth::Serving { missing_slots: 0 };

impl ShardNodes {
    fn has_failed(&self) -> bool {
        !matches!(self.health, ShardHealth::Serving { .. })
    }

    fn unserved_slots(&self) -> usize {
        match self.health {
            ShardHealth::Serving { missing_slots } => missing_slots.min(count_slots(&self.slots)),
            ShardHealth::Failed | ShardHealth::Disconnected => count_slots(&self.slots),
        }
    }

    fn is_master(&self, node: &NodeName) -> bool {
        node.address == self.nodes[0].address
    }
}

impl Topology {
    /// Returns the topology of a cluster that is not part of a sharded deployment.
    pub fn unsharded(shard: &Shard, naming: Naming<'_>) -> Topology {
        let addresses = [&shard.master].into_iter().chain(&shard.replicas);
        let only = ShardNodes {
            id: 1,
            slots: vec![SlotRange::ALL],
            nodes: addresses.map(|address| naming.name(*address)).collect(),
            epoch: shard.epoch,
            health: HEALTHY,
        };
        Topology { own: shard.own, own_shard: 1, is_down: shard.is_down, shards: vec![only] }
    }

    /// Returns the topology that `layout` describes. `shard` supplies this node's address, and
    /// whether it is down. A shard without an entry in `health` counts as healthy.
    pub fn sharded(
        shard: &Shard,
        layout: &Layout,
        health: &BTreeMap<ShardId, ShardHealth>,
        naming: Naming<'_>,
    ) -> Topology {
        let shards = layout.members.iter().filter_map(|member| {
            // Keep listing a removed shard until the new owners of its slots are known, so that
            // clients never see a slot without an owner.
            let slots = layout.slots.slots_of(member.id).hash_slots().ranges().to_vec();
            (!member.is_removed || !slots.is_empty() || member.id == layout.own).then(|| {
                ShardNodes {
                    id: member.id,
                    slots,
                    nodes: member.hosts.iter().map(|host| naming.name(host.client)).collect(),
                    epoch: layout.config_epoch(member),
                    health: health.get(&member.id).copied().unwrap_or(HEALTHY),
                }
            })
        });
        let shards = shards.collect();
        Topology { own: shard.own, own_shard: layout.own, is_down: shard.is_down, shards }
    }

    /// Returns the reply to the subcommand `name`, whose arguments have already been validated.
    pub fn reply(&self, name: &str, arguments: &[&[u8]]) -> Reply {
        match (name, arguments) {
            ("cluster|keyslot", [key]) => Reply::count(slot_of(key)),
            ("cluster|myid", _) => Reply::bulk(node_id(self.own)),
            ("cluster|myshardid", _) => Reply::bulk(format!("{:040x}", self.own_shard)),
            ("cluster|info", _) => Reply::Text(self.info().into()),
            ("cluster|nodes" | "cluster|shards" | "cluster|slots", _) if self.is_down => DOWN,
            ("cluster|nodes", _) => {
                let lines = self.nodes().map(|(shard, node)| self.node_line(shard, node) + "\n");
                Reply::Text(lines.collect::<String>().into())
            }
            ("cluster|replicas", [id]) => self.replicas(id),
            ("cluster|shards", _) => Reply::Array(self.shards.iter().map(describe).collect()),
            ("cluster|slots", _) => self.slots(),
            _ => help("cluster"),
        }
    }

    fn nodes(&self) -> impl Iterator<Item = (&ShardNodes, &NodeName)> {
        self.shards.iter().flat_map(|shard| shard.nodes.iter().map(move |node| (shard, node)))
    }

    /// Formats `CLUSTER INFO`. As in Valkey with `cluster-require-full-coverage no`, the state is
    /// `ok` while only other shards have failed, because this shard still serves its slots. Clients
    /// such as ioredis would not connect at all if the state were `fail`.
    fn info(&self) -> String {
        let own = self.shards.iter().find(|shard| shard.id == self.own_shard);
        let failed = || self.shards.iter().filter(|shard| shard.has_failed());
        let has_slots = |shard: &&ShardNodes| !shard.slots.is_empty();
        let unserved = match self.is_down {
            true => SLOTS.into(),
            false => self.shards.iter().map(ShardNodes::unserved_slots).sum::<usize>(),
        };
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{served}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:{unserved}\r\ncluster_nodes_pfail:0\r\n\
             cluster_nodes_fail:{failed_nodes}\r\ncluster_voting_nodes_pfail:0\r\n\
             cluster_voting_nodes_fail:{failed_masters}\r\ncluster_known_nodes:{nodes}\r\n\
             cluster_size:{size}\r\ncluster_current_epoch:{current_epoch}\r\n\
             cluster_my_epoch:{own_epoch}\r\n",
            state =
                if self.is_down || own.is_some_and(ShardNodes::has_failed) { "fail" } else { "ok" },
            served = usize::from(SLOTS) - unserved,
            failed_nodes = failed().map(|shard| shard.nodes.len()).sum::<usize>(),
            failed_masters = failed().filter(has_slots).count(),
            nodes = self.nodes().count(),
            size = self.shards.iter().filter(has_slots).count(),
            current_epoch = self.shards.iter().map(|shard| shard.epoch).max().unwrap_or(0),
            own_epoch = own.map_or(0, |shard| shard.epoch),
        )
    }

    /// Formats one line of `CLUSTER NODES`. There is no cluster bus, so the bus port and the ping
    /// times are 0.
    fn node_line(&self, shard: &ShardNodes, node: &NodeName) -> String {
        let NodeName { address, ip, port, .. } = node;
        let hostname = node.hostname.as_ref().map_or_default(|name| format!(",{name}"));
        let myself = if *address == self.own { "myself," } else { "" };
        let (role, master, slots) = match shard.is_master(node) {
            true => ("master", "-".to_owned(), &shard.slots[..]),
            false => ("slave", node_id(shard.nodes[0].address), &[][..]),
        };
        let fail = if shard.has_failed() { ",fail" } else { "" };
        let link =
            if shard.health == ShardHealth::Disconnected { "disconnected" } else { "connected" };
        let head = format!(
            "{} {ip}:{port}@0{hostname} {myself}{role}{fail} {master} 0 0 {} {link}",
            node_id(*address),
            shard.epoch
        );
        slots.iter().fold(head, |line, range| line + " " + &range.to_string())
    }

    fn replicas(&self, id: &[u8]) -> Reply {
        match self.nodes().find(|(_, node)| node_id(node.address).as_bytes() == id) {
            None => error_quoting("ERR Unknown node ", id, ""),
            Some((shard, node)) if !shard.is_master(node) => {
                Reply::static_error("ERR The specified node is not a master")
            }
            Some((shard, _)) => {
                let lines = shard.nodes[1..].iter().map(|node| self.node_line(shard, node));
                Reply::Array(lines.map(Reply::bulk).collect())
            }
        }
    }

    /// Builds `CLUSTER SLOTS`. As in Valkey, a failed shard is listed without its replicas.
    fn slots(&self) -> Reply {
        let owned = self.shards.iter().flat_map(|it| it.slots.iter().map(move |range| (range, it)));
        let mut owned = Vec::from_iter(owned);
        owned.sort_by_key(|(range, _)| **range);
        let rows = owned.into_iter().map(|(range, shard)| {
            let nodes = if shard.has_failed() { &shard.nodes[..1] } else { &shard.nodes[..] };
            Reply::Array(bounds(range).into_iter().chain(nodes.iter().map(slot_node)).collect())
        });
        Reply::Array(rows.collect())
    }
}

/// Returns a node's element in a row of `CLUSTER SLOTS`. It ends with the names that are not the
/// preferred endpoint.
fn slot_node(node: &NodeName) -> Reply {
    let unless = |preferred, name: Option<&String>| {
        name.filter(|_| node.preferred != preferred).map(Reply::bulk)
    };
    Reply::Array(vec![
        node.endpoint().map_or(Reply::Nil, Reply::bulk),
        Reply::count(node.port),
        Reply::bulk(node_id(node.address)),
        map([
            ("ip", unless(EndpointType::Ip, Some(&node.ip))),
            ("hostname", unless(EndpointType::Hostname, node.hostname.as_ref())),
        ]),
    ])
}

/// Returns a shard's element of `CLUSTER SHARDS`.
fn describe(shard: &ShardNodes) -> Reply {
    let text = |text: &str| Some(Reply::bulk(text));
    let nodes = shard.nodes.iter().map(|node| {
        map([
            ("id", text(&node_id(node.address))),
            ("port", node.plain_port.map(Reply::count)),
            ("tls-port", node.tls_port.map(Reply::count)),
            ("ip", text(&node.ip)),
            ("endpoint", text(node.endpoint().unwrap_or_default())),
            ("hostname", node.hostname.as_deref().and_then(text)),
            ("role", text(if shard.is_master(node) { "master" } else { "replica" })),
            ("replication-offset", Some(Reply::Integer(0))),
            ("health", text(if shard.has_failed() { "fail" } else { "online" })),
        ])
    });
    let slots = Reply::Array(shard.slots.iter().flat_map(bounds).collect());
    map([("slots", Some(slots)), ("nodes", Some(Reply::Array(nodes.collect())))])
}

fn bounds(range: &SlotRange) -> [Reply; 2] {
    [range.first, range.last].map(Reply::count)
}

/// Builds a map of the fields that have a value.
fn map<const N: usize>(fields: [(&str, Option<Reply>); N]) -> Reply {
    let present = fields.into_iter().filter_map(|(name, value)| Some((Reply::bulk(name), value?)));
    Reply::Map(present.collect())
}

#[cfg(test)]
mod tests {
    use model::shards::Announcement;

    use super::*;

    #[test]
    fn replica_reports_the_master_unless_it_is_down() {
        let naming = Naming {
            is_tls: false,
            preferred: EndpointType::Ip,
            announcement_of: &|_| Announcement::default(),
        };
        let [master, own] = ["10.0.0.2:5002", "[fd00::1]:5012"].map(|it| it.parse().unwrap());
        let mut shard = Shard { own, master, replicas: [own].into(), epoch: 3, is_down: false };
        let [first, second] = [master, own].map(node_id);
        let lines = format!(
            "{first} 10.0.0.2:5002@0 master - 0 0 3 connected 0-16383\n\
             {second} fd00::1:5012@0 myself,slave {first} 0 0 3 connected\n"
        );
        let nodes = Topology::unsharded(&shard, naming).reply("cluster|nodes", &[]);
        assert_eq!(nodes, Reply::Text(lines.into()));
        shard.is_down = true;
        let topology = Topology::unsharded(&shard, naming);
        assert_eq!(topology.reply("cluster|slots", &[]), DOWN);
        assert!(topology.info().starts_with("cluster_state:fail\r\n"));
    }
}
