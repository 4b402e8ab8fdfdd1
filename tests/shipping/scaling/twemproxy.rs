//! A real twemproxy, with the configuration that we ship.

use std::fs;
use std::net::{SocketAddr, TcpStream};

use tempfile::TempDir;

use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::ports::free_port;
use support::process::command;
use support::resp::Redis;
use support::{Running, eventually};

const SHIPPED: &str = include_str!("../../../packaging/kubernetes-sharded/nutcracker.yml");

/// The shipped configuration for the first clusters of `a`, `b` and `c`.
pub(super) fn config(clusters: &[TestCluster]) -> String {
    let mut text = SHIPPED.to_owned();
    for (at, name) in ["a", "b", "c"].into_iter().enumerate() {
        let entry = clusters.get(at).map(|it| format!("    - {}:1 {name}\n", it.lb_client()));
        let shipped = format!("    - store-lb.store-{name}:5002:1 {name}\n");
        text = text.replace(&shipped, &entry.unwrap_or_default());
    }
    assert!(!text.contains("store-lb"), "{text}");
    text
}

/// It runs until it is dropped.
pub(super) struct Twemproxy {
    _child: Running,
    memcached: SocketAddr,
    redis: SocketAddr,
    _dir: TempDir,
}

impl Twemproxy {
    pub(super) fn start(config: &str) -> Twemproxy {
        let dir = TempDir::new().unwrap();
        let [memcached, redis] = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
        let config = config.replace("0.0.0.0:11211", &memcached.to_string());
        fs::write(dir.path().join("yml"), config.replace("0.0.0.0:6379", &redis.to_string()))
            .unwrap();
        let stats = format!("--stats-port={}", free_port());
        let args = ["--conf-file=yml", "--output=log", "--pid-file=pid", "-a127.0.0.1", &stats];
        let child = Running::start(&mut command("nutcracker", dir.path(), &args));
        let log = dir.path().join("log");
        let proxy = Twemproxy { _child: child, memcached, redis, _dir: dir };
        for address in [memcached, redis] {
            eventually("twemproxy listens", PATIENCE, || {
                let why = |error| format!("{error}: {:?}", fs::read_to_string(&log));
                TcpStream::connect(address).map_err(why)
            });
        }
        proxy
    }

    pub(super) fn memcached(&self) -> Connection {
        Connection::open(self.memcached).unwrap()
    }

    pub(super) fn redis(&self) -> Redis {
        Redis::open(self.redis).unwrap()
    }
}
