//! A real Valkey Cluster or Redis Cluster of three primaries, with the same slots as three shards of
//! the store.

use std::net::SocketAddr;

use tempfile::TempDir;

use super::cluster::PATIENCE;
use super::eventually;
use super::ports::free_port;
use super::resp::Redis;
use super::stock::{Stock, VALKEY};

/// The nodes are killed when this is dropped.
#[derive(Debug)]
pub struct ValkeyCluster {
    /// The addresses of the original primaries, ordered by slot.
    pub addresses: Vec<SocketAddr>,
    nodes: Vec<Stock>,
    program: String,
    options: Vec<String>,
    dir: TempDir,
}

impl ValkeyCluster {
    /// Starts the nodes with the given further options. Returns `None` if Valkey is not installed.
    pub fn start(options: &[&str]) -> Option<ValkeyCluster> {
        ValkeyCluster::start_like(VALKEY, options)
    }

    /// Like [`ValkeyCluster::start`], but with another program, such as Redis 7 or later.
    pub fn start_like(program: &str, options: &[&str]) -> Option<ValkeyCluster> {
        let mut cluster = ValkeyCluster {
            addresses: Vec::new(),
            nodes: Vec::new(),
            program: program.to_owned(),
            options: options.iter().map(|option| (*option).to_owned()).collect(),
            dir: TempDir::new().unwrap(),
        };
        for slots in ["0 5460", "5461 10922", "10923 16383"] {
            let node = cluster.add_node()?;
            cluster.connect(node).expect(&[(&format!("CLUSTER ADDSLOTSRANGE {slots}"), "+OK")]);
            cluster.addresses.push(node);
        }
        for node in &cluster.addresses {
            cluster.await_reply(*node, "CLUSTER INFO", "cluster_state:ok");
        }
        Some(cluster)
    }

    /// Starts a node without slots, and introduces it to the others.
    fn add_node(&mut self) -> Option<SocketAddr> {
        let bus = free_port();
        let line = format!(
            "--dir {} --cluster-enabled yes --cluster-port {bus} --cluster-config-file {bus}.conf \
             --dbfilename {bus}.rdb --repl-diskless-sync-delay 0",
            self.dir.path().display()
        );
        let line = Vec::from_iter(line.split(' ').chain(self.options.iter().map(String::as_str)));
        let node = Stock::start_like_redis(&self.program, &line)?;
        let address = node.address;
        let meet = format!("CLUSTER MEET 127.0.0.1 {} {bus}", address.port());
        for earlier in &self.nodes {
            self.connect(earlier.address).expect(&[(&meet, "+OK")]);
        }
        self.nodes.push(node);
        Some(address)
    }

    /// Connects to a node, and logs in if the options include `--requirepass`.
    pub fn connect(&self, node: SocketAddr) -> Redis {
        let mut redis = Redis::open(node).unwrap();
        if let Some(at) = self.options.iter().position(|option| option == "--requirepass") {
            assert_eq!(redis.call(&["AUTH", &self.options[at + 1]]), "+OK");
        }
        redis
    }

    /// Waits until the reply of `node` to `line` contains `text`.
    pub fn await_reply(&self, node: SocketAddr, line: &str, text: &str) {
        eventually(&format!("{node} replies to {line} with {text}"), PATIENCE, || {
            let reply = self.connect(node).ask(line);
            reply.contains(text).ok_or(reply)
        });
    }

    pub fn id_of(&self, node: SocketAddr) -> String {
        self.connect(node).ask("CLUSTER MYID")
    }

    /// Starts a replica of `primary`, and waits until it is in sync and known to all nodes.
    pub fn add_replica(&mut self, primary: SocketAddr) -> SocketAddr {
        let replica = self.add_node().expect("the program has started before");
        let id = self.id_of(primary);
        self.await_reply(replica, &format!("CLUSTER REPLICATE {id}"), "+OK");
        self.await_reply(replica, "INFO replication", "master_link_status:up");
        for node in &self.nodes {
            self.await_reply(node.address, &format!("CLUSTER REPLICAS {id}"), &self.id_of(replica));
        }
        replica
    }

    pub fn kill(&mut self, node: SocketAddr) {
        self.nodes.retain(|other| other.address != node);
    }
}
