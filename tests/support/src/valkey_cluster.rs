//! A real Valkey Cluster of three primaries, with the same slots as three shards of the store.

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
    pub addresses: Vec<SocketAddr>,
    _nodes: Vec<Stock>,
    _dir: TempDir,
}

impl ValkeyCluster {
    /// Starts the nodes with the given further options. Returns `None` if Valkey is not installed.
    pub fn start(options: &[&str]) -> Option<ValkeyCluster> {
        let dir = TempDir::new().unwrap();
        let mut nodes: Vec<Stock> = Vec::new();
        for slots in ["0 5460", "5461 10922", "10923 16383"] {
            let bus = free_port();
            let line = format!(
                "--dir {} --cluster-enabled yes --cluster-port {bus} --cluster-config-file {bus}.conf",
                dir.path().display()
            );
            let line = Vec::from_iter(line.split(' ').chain(options.iter().copied()));
            let node = Stock::start_like_redis(VALKEY, &line)?;
            let add = format!("CLUSTER ADDSLOTSRANGE {slots}");
            Redis::open(node.address).unwrap().expect(&[(&add, "+OK")]);
            let meet = format!("CLUSTER MEET 127.0.0.1 {} {bus}", node.address.port());
            for earlier in &nodes {
                Redis::open(earlier.address).unwrap().expect(&[(&meet, "+OK")]);
            }
            nodes.push(node);
        }
        for node in &nodes {
            eventually("the Valkey Cluster is complete", PATIENCE, || {
                let info = Redis::open(node.address).unwrap().ask("CLUSTER INFO");
                info.contains("cluster_state:ok").then_some(()).ok_or(info)
            });
        }
        let addresses = nodes.iter().map(|node| node.address).collect();
        Some(ValkeyCluster { addresses, _nodes: nodes, _dir: dir })
    }
}
