//! Tests `config get cluster` the way auto-discovery clients use it: they poll the nodes in turn,
//! and accept a list only if its version is higher than any they have seen.

use std::net::SocketAddr;

use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::memcached::Connection;
use support::ports::free_port;

/// What such a client knows.
#[derive(Default)]
struct Poller {
    version: i32,
    list: String,
}

impl Poller {
    /// Returns the version that a node tells.
    fn poll(&mut self, node: SocketAddr) -> Result<i32, String> {
        let answer = Connection::open(node).and_then(|mut node| node.config());
        let answer = answer.map_err(|error| error.to_string())?;
        let (version, list) = answer.split_once('\n').unwrap();
        let version = version.parse().unwrap();
        let list = list.trim_end();
        assert!(version != self.version || list == self.list, "{list} and {}", self.list);
        if version > self.version {
            (self.version, self.list) = (version, list.to_owned());
        }
        Ok(version)
    }

    /// Polls until it uses these servers, and all nodes tell its version.
    fn follow(&mut self, cluster: &TestCluster, servers: &[SocketAddr]) -> i32 {
        let list = servers.iter().map(|at| format!("{0}|{0}|{1}", at.ip(), at.port()));
        let list = list.collect::<Vec<_>>().join(" ");
        let nodes = [servers, &[cluster.lb_client()]].concat();
        eventually("one list at all nodes", PATIENCE, || {
            let told: Vec<_> = nodes.iter().map(|node| self.poll(*node)).collect();
            match self.list == list && told.iter().all(|told| *told == Ok(self.version)) {
                true => Ok(self.version),
                false => Err(format!("{told:?}, and {} instead of {list}", self.list)),
            }
        })
    }
}

#[test]
fn discovery_tracks_voters_through_joins_moves_restarts_and_removals() {
    let mut cluster = TestCluster::start_with(1, "--dead-after 0");
    let mut poller = Poller::default();
    let mut servers = vec![cluster.client_address("srv-1")];
    let first = poller.follow(&cluster, &servers);
    assert!(first >= 2_000_000_000, "clients may know a Unix time from an earlier release");
    for name in ["srv-2", "srv-3"] {
        let ports = format!("--cport {} --sport {}", free_port(), free_port());
        cluster.start_server_with(name, &format!("{ports} --dead-after 0"));
        servers.push(cluster.client_address(name));
        poller.follow(&cluster, &servers);
    }
    for _ in 0..2 {
        cluster.stop("srv-3");
        servers[2].set_port(free_port());
        cluster.start_server_with("srv-3", &format!("--cport {}", servers[2].port()));
        poller.follow(&cluster, &servers);
    }

    // Nothing of this changes the list, by which clients spread their keys.
    let before = poller.version;
    cluster.store("transfer").expect(0);
    assert_eq!(poller.follow(&cluster, &servers), before);
    cluster.kill_lb();
    for file in ["lb-memory", "lb-memory.copy"] {
        std::fs::remove_file(cluster.home().join("lb-1").join(file)).unwrap();
    }
    for name in cluster.running() {
        cluster.stop(&name);
    }
    cluster.start_lb();
    for (number, server) in (1..).zip(&servers) {
        cluster.start_server_with(&format!("srv-{number}"), &format!("--cport {}", server.port()));
    }
    cluster.wait_for_servers(3);
    assert_eq!(poller.follow(&cluster, &servers), before);

    // Its moves go with it.
    cluster.store("transfer srv-1").expect(0);
    cluster.store("removesrv srv-3").expect(0);
    cluster.forget("srv-3");
    assert!(poller.follow(&cluster, &servers[..2]) > before);
}
