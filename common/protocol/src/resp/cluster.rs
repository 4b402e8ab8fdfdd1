//! The `CLUSTER` command, which tells Redis Cluster clients where to connect.
//!
//! A cluster without a [`Layout`] presents itself as a single shard that owns all slots. Within a
//! shard, every node serves all of the shard's keys, so the roles `master` and `replica` only tell
//! clients which node to prefer. They are unrelated to the Raft roles.

use std::net::SocketAddr;

use model::commands::{error_quoting, help};
use model::shards::{Layout, Member, SLOTS, ShardId, SlotRange, slot_of};
use model::transaction::Reply;

use super::shard::{Shard, node_id};

/// The error by which programs recognize a standalone Redis server.
pub const CLUSTER_DISABLED: Reply =
    Reply::static_error("ERR This instance has cluster support disabled");

const DOWN: Reply =
    Reply::static_error("CLUSTERDOWN this load balancer reaches no leader: ask another one");

/// One node's view of all shards, as reported by `CLUSTER`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topology {
    /// This node's address for clients.
    own: SocketAddr,
    own_shard: ShardId,
    /// Whether this node cannot reach a leader, so that its view may be outdated and clients should
    /// ask another node instead.
    is_down: bool,
    shards: Vec<ShardNodes>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct ShardNodes {
    id: ShardId,
    slots: Vec<SlotRange>,
    /// The client addresses, starting with the master.
    nodes: Vec<SocketAddr>,
    /// The configuration epoch that `CLUSTER NODES` and `CLUSTER INFO` report. It is unrelated to
    /// the epochs of the slots in a [`Layout`].
    epoch: u64,
}

impl ShardNodes {
    /// Describes one shard of `layout`. Its id serves as its epoch, because Redis's tools expect
    /// each shard to have a different epoch.
    fn of(member: &Member, layout: &Layout) -> ShardNodes {
        let nodes = member.hosts.iter().map(|host| host.client).collect();
        let slots = layout.slots.slots_of(member.id).ranges().to_vec();
        ShardNodes { id: member.id, slots, nodes, epoch: member.id.into() }
    }
}

impl Topology {
    /// Returns the topology of a cluster that is not part of a sharded deployment.
    pub fn unsharded(shard: &Shard) -> Topology {
        let nodes = [shard.master].into_iter().chain(shard.replicas.iter().copied()).collect();
        let only = ShardNodes { id: 1, slots: vec![SlotRange::ALL], nodes, epoch: shard.epoch };
        Topology { own: shard.own, own_shard: 1, is_down: shard.is_down, shards: vec![only] }
    }

    /// Returns the topology that `layout` describes. `shard` supplies this node's address, and
    /// whether it is down.
    pub fn sharded(shard: &Shard, layout: &Layout) -> Topology {
        // Keep listing a removed shard until the new owners of its slots are known, so that clients
        // never see a slot without an owner.
        let shards = layout.members.iter().filter_map(|member| {
            let nodes = ShardNodes::of(member, layout);
            (!member.is_removed || !nodes.slots.is_empty() || member.id == layout.own)
                .then_some(nodes)
        });
        let shards = shards.collect();
        Topology { own: shard.own, own_shard: layout.own, is_down: shard.is_down, shards }
    }

    /// Returns the reply to the subcommand `name`, whose arguments have already been validated.
    pub fn reply(&self, name: &str, arguments: &[&[u8]], has_tls: bool) -> Reply {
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
            ("cluster|shards", _) => {
                Reply::Array(self.shards.iter().map(|shard| describe(shard, has_tls)).collect())
            }
            ("cluster|slots", _) => self.slots(),
            _ => help("cluster"),
        }
    }

    fn nodes(&self) -> impl Iterator<Item = (&ShardNodes, SocketAddr)> {
        self.shards.iter().flat_map(|shard| shard.nodes.iter().map(move |node| (shard, *node)))
    }

    /// Formats `CLUSTER INFO`. The state is `ok` even while another shard is down, because this
    /// shard still serves its slots.
    fn info(&self) -> String {
        let (state, failed) = if self.is_down { ("fail", SLOTS) } else { ("ok", 0) };
        let epochs = || self.shards.iter().map(|shard| (shard.epoch, shard.id));
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{served}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:{failed}\r\ncluster_known_nodes:{nodes}\r\n\
             cluster_size:{size}\r\ncluster_current_epoch:{current}\r\ncluster_my_epoch:{own}\r\n",
            served = SLOTS - failed,
            nodes = self.nodes().count(),
            size = self.shards.iter().filter(|shard| !shard.slots.is_empty()).count(),
            current = epochs().max().unwrap_or_default().0,
            own = epochs().find(|(_, id)| *id == self.own_shard).unwrap_or_default().0,
        )
    }

    /// Formats one line of `CLUSTER NODES`. There is no cluster bus, so the bus port and the ping
    /// times are 0.
    fn node_line(&self, shard: &ShardNodes, node: SocketAddr) -> String {
        let myself = if node == self.own { "myself," } else { "" };
        let master = shard.nodes[0];
        let (role, slots) = match node == master {
            true => ("master -".to_owned(), &shard.slots[..]),
            false => (format!("slave {}", node_id(master)), &[][..]),
        };
        let address = format!("{}:{}@0", node.ip(), node.port());
        let head =
            format!("{} {address} {myself}{role} 0 0 {} connected", node_id(node), shard.epoch);
        slots.iter().fold(head, |line, range| format!("{line} {range}"))
    }

    fn replicas(&self, id: &[u8]) -> Reply {
        match self.nodes().find(|(_, node)| node_id(*node).as_bytes() == id) {
            None => error_quoting("ERR Unknown node ", id, ""),
            Some((shard, node)) if node != shard.nodes[0] => {
                Reply::static_error("ERR The specified node is not a master")
            }
            Some((shard, _)) => {
                let lines = shard.nodes[1..].iter().map(|node| self.node_line(shard, *node));
                Reply::Array(lines.map(Reply::bulk).collect())
            }
        }
    }

    fn slots(&self) -> Reply {
        let owned = self.shards.iter().flat_map(|it| it.slots.iter().map(move |range| (range, it)));
        let mut owned = Vec::from_iter(owned);
        owned.sort_by_key(|(range, _)| **range);
        let rows = owned.into_iter().map(|(range, shard)| {
            let nodes = shard.nodes.iter().map(|node| {
                let [ip, id] = [node.ip().to_string(), node_id(*node)].map(Reply::bulk);
                Reply::Array(vec![ip, Reply::count(node.port()), id, map([])])
            });
            Reply::Array(bounds(range).into_iter().chain(nodes).collect())
        });
        Reply::Array(rows.collect())
    }
}

/// Returns a shard's element of `CLUSTER SHARDS`.
fn describe(shard: &ShardNodes, has_tls: bool) -> Reply {
    let nodes = shard.nodes.iter().map(|node| {
        map([
            ("id", Reply::bulk(node_id(*node))),
            (if has_tls { "tls-port" } else { "port" }, Reply::count(node.port())),
            ("ip", Reply::bulk(node.ip().to_string())),
            ("endpoint", Reply::bulk(node.ip().to_string())),
            ("role", Reply::bulk(if *node == shard.nodes[0] { "master" } else { "replica" })),
            ("replication-offset", Reply::Integer(0)),
            ("health", Reply::bulk("online")),
        ])
    });
    let slots = Reply::Array(shard.slots.iter().flat_map(bounds).collect());
    map([("slots", slots), ("nodes", Reply::Array(nodes.collect()))])
}

fn bounds(range: &SlotRange) -> [Reply; 2] {
    [range.first, range.last].map(Reply::count)
}

fn map<const N: usize>(fields: [(&str, Reply); N]) -> Reply {
    Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_reports_the_master_unless_it_is_down() {
        let [master, own] = ["10.0.0.2:5002", "[fd00::1]:5012"].map(|it| it.parse().unwrap());
        let mut shard = Shard { own, master, replicas: [own].into(), epoch: 3, is_down: false };
        let [first, second] = [master, own].map(node_id);
        let lines = format!(
            "{first} 10.0.0.2:5002@0 master - 0 0 3 connected 0-16383\n\
             {second} fd00::1:5012@0 myself,slave {first} 0 0 3 connected\n"
        );
        let nodes = Topology::unsharded(&shard).reply("cluster|nodes", &[], false);
        assert_eq!(nodes, Reply::Text(lines.into()));
        shard.is_down = true;
        let topology = Topology::unsharded(&shard);
        assert_eq!(topology.reply("cluster|slots", &[], false), DOWN);
        assert!(topology.info().starts_with("cluster_state:fail\r\n"));
    }
}
