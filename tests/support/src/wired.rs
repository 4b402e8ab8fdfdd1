//! A cluster in which a test can cut each server's link to the load balancer without needing root.

use std::collections::BTreeMap;

use super::cluster::{PATIENCE, TestCluster};
use super::eventually;
use super::memcached::Connection;
use super::ports::free_port;
use super::process::Finished;
use super::proxy::Proxy;

/// Three servers, each of which registers over a wire of its own.
pub struct Wired {
    pub cluster: TestCluster,
    pub wires: BTreeMap<String, Proxy>,
    /// The words before the command of each node.
    prefix: Vec<String>,
    options: &'static str,
}

impl Wired {
    pub fn start() -> Wired {
        Wired::start_as(Vec::new(), "")
    }

    /// All nodes have these `options`, and a command before `store` that becomes it.
    pub fn start_as(prefix: Vec<String>, options: &'static str) -> Wired {
        let mut cluster = TestCluster::empty(3);
        cluster.start_lb_as(&prefix, options);
        let mut wired = Wired { cluster, wires: BTreeMap::new(), prefix, options };
        for number in 1..=3 {
            wired.start_server(&format!("srv-{number}"));
        }
        wired.cluster.wait_for_servers(3);
        wired
    }

    pub fn start_server(&mut self, name: &str) {
        let wire = Proxy::to(self.cluster.lb_server());
        let client = free_port();
        let server = free_port();
        let lb = wire.address();
        let options = format!("--cport {client} --sport {server} --join {lb} {}", self.options);
        self.cluster.start_server_as(&self.prefix, name, &options);
        self.wires.insert(name.to_owned(), wire);
    }

    pub fn lb_stat(&self, field: &str) -> String {
        let stats = Connection::open(self.cluster.lb_client()).unwrap().stats().unwrap();
        stats.get(&format!("lb.{field}")).cloned().unwrap_or_default()
    }

    /// Cuts the leader's wire, and waits until the load balancer has noticed.
    pub fn cut_leader(&self) -> String {
        let leader = self.cluster.wait_for_leader(PATIENCE);
        self.wires[&leader].cut(true);
        eventually("another server hands on", PATIENCE, || {
            match (self.lb_stat("leader_seen").as_str(), self.lb_stat("relay").as_str()) {
                ("0", relay) if relay != "-" && relay != leader => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        leader
    }

    /// An order of an operator, by way of the load balancer.
    pub fn order(&self, line: &str) -> Finished {
        let dir = self.cluster.home();
        let lb = self.cluster.lb_client();
        self.cluster.store(&format!("{line} --dir {} --lb {lb}", dir.display()))
    }
}
