//! The `CLUSTER` command, which presents the store as a Redis Cluster with a single shard.
//!
//! Its only purpose is to tell cluster clients where to connect. Every node serves all keys, so
//! requests are never redirected and an outdated view of the cluster is harmless.

use std::net::SocketAddr;

use model::commands::help;
use model::transaction::Reply;

use super::shard::{Shard, node_id};

/// The error by which programs recognize a standalone Redis server.
pub const CLUSTER_DISABLED: Reply =
    Reply::static_error("ERR This instance has cluster support disabled");

const DOWN: Reply =
    Reply::static_error("CLUSTERDOWN this load balancer reaches no leader: ask another one");

const SLOTS: u16 = 16384;

/// The id of the only shard. It is the same on every node, regardless of which node is the master.
const SHARD_ID: &str = "0000000000000000000000000000000000000001";

impl Shard {
    /// Returns the reply to the subcommand `name`, whose arguments have already been validated.
    pub fn cluster_reply(&self, name: &str, arguments: &[&[u8]], has_tls: bool) -> Reply {
        match (name, arguments) {
            ("cluster|keyslot", [key]) => Reply::count(slot_of(key)),
            ("cluster|myid", _) => Reply::bulk(node_id(self.own)),
            ("cluster|myshardid", _) => Reply::bulk(SHARD_ID),
            ("cluster|info", _) => Reply::Text(self.info().into()),
            ("cluster|nodes" | "cluster|shards" | "cluster|slots", _) if self.is_down => DOWN,
            ("cluster|nodes", _) => Reply::Text(
                self.nodes().map(|node| self.node_line(node)).collect::<String>().into(),
            ),
            ("cluster|shards", _) => self.shards(has_tls),
            ("cluster|slots", _) => self.slots(),
            _ => help("cluster"),
        }
    }

    /// Iterates over all nodes, starting with the master.
    fn nodes(&self) -> impl Iterator<Item = SocketAddr> {
        [self.master].into_iter().chain(self.replicas.iter().copied())
    }

    fn info(&self) -> String {
        let (state, failed) = if self.is_down { ("fail", SLOTS) } else { ("ok", 0) };
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{served}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:{failed}\r\ncluster_known_nodes:{nodes}\r\n\
             cluster_size:1\r\ncluster_current_epoch:{epoch}\r\ncluster_my_epoch:{epoch}\r\n",
            served = SLOTS - failed,
            nodes = self.nodes().count(),
            epoch = self.epoch,
        )
    }

    /// Formats one line of `CLUSTER NODES`. There is no cluster bus, so the bus port and the ping
    /// times are 0.
    fn node_line(&self, node: SocketAddr) -> String {
        let myself = if node == self.own { "myself," } else { "" };
        let (role, slots) = match node == self.master {
            true => ("master -".to_owned(), format!(" 0-{}", SLOTS - 1)),
            false => (format!("slave {}", node_id(self.master)), String::new()),
        };
        let address = format!("{}:{}@0", node.ip(), node.port());
        format!("{} {address} {myself}{role} 0 0 {} connected{slots}\n", node_id(node), self.epoch)
    }

    fn slots(&self) -> Reply {
        let nodes = self.nodes().map(|node| {
            let ip = Reply::bulk(node.ip().to_string());
            Reply::Array(vec![ip, Reply::count(node.port()), Reply::bulk(node_id(node)), map([])])
        });
        Reply::Array(vec![Reply::Array(all_slots().into_iter().chain(nodes).collect())])
    }

    fn shards(&self, has_tls: bool) -> Reply {
        let nodes = self.nodes().map(|node| {
            map([
                ("id", Reply::bulk(node_id(node))),
                (if has_tls { "tls-port" } else { "port" }, Reply::count(node.port())),
                ("ip", Reply::bulk(node.ip().to_string())),
                ("endpoint", Reply::bulk(node.ip().to_string())),
                ("role", Reply::bulk(if node == self.master { "master" } else { "replica" })),
                ("replication-offset", Reply::Integer(0)),
                ("health", Reply::bulk("online")),
            ])
        });
        let slots = Reply::Array(all_slots().into());
        Reply::Array(vec![map([("slots", slots), ("nodes", Reply::Array(nodes.collect()))])])
    }
}

fn all_slots() -> [Reply; 2] {
    [0, SLOTS - 1].map(Reply::count)
}

fn map<const N: usize>(fields: [(&str, Reply); N]) -> Reply {
    Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).into())
}

/// Returns the key's hash slot, based on the CRC-16 (XMODEM) of the key, or of the text within its
/// first braces if that is not empty.
fn slot_of(key: &[u8]) -> u16 {
    let after_brace = memchr::memchr(b'{', key).map(|at| &key[at + 1..]);
    let tag = after_brace.and_then(|rest| Some(&rest[..memchr::memchr(b'}', rest)?]));
    let mut crc = 0_u16;
    for byte in tag.filter(|tag| !tag.is_empty()).unwrap_or(key) {
        crc ^= u16::from(*byte) << 8;
        for _ in 0..8 {
            crc = (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 };
        }
    }
    crc % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_slots_match_redis() {
        let keys = ["123456789", "", "foo", "a{foo}{b}", "}{foo}"];
        assert_eq!(keys.map(|key| slot_of(key.as_bytes())), [0x31c3, 0, 12182, 12182, 12182]);
        assert!(![0, 12182].contains(&slot_of(b"{}{foo}")));
    }

    #[test]
    fn replica_reports_the_master_unless_it_is_down() {
        let [master, own] = ["10.0.0.2:5002", "[fd00::1]:5012"].map(|it| it.parse().unwrap());
        let mut shard = Shard { own, master, replicas: [own].into(), epoch: 3, is_down: false };
        let [first, second] = [master, own].map(node_id);
        let lines = format!(
            "{first} 10.0.0.2:5002@0 master - 0 0 3 connected 0-16383\n\
             {second} fd00::1:5012@0 myself,slave {first} 0 0 3 connected\n"
        );
        assert_eq!(shard.cluster_reply("cluster|nodes", &[], false), Reply::Text(lines.into()));
        shard.is_down = true;
        assert_eq!(shard.cluster_reply("cluster|slots", &[], false), DOWN);
        assert!(shard.info().starts_with("cluster_state:fail\r\n"));
    }
}
