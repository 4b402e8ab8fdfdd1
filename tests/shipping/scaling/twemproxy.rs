//! Runs a real twemproxy with the configuration that we ship.

use std::fs;
use std::net::{SocketAddr, TcpStream};

use tempfile::TempDir;

use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::ports::free_port;
use support::process::{client_program, command, finish};
use support::resp::Redis;
use support::{Running, eventually, root};

use super::commands::{self, Connect, Rig};
use super::{direct, start_clusters};

const SHIPPED: &str = include_str!("../../../packaging/kubernetes-sharded/nutcracker.yml");

/// The ACL rules that the manual tells operators to apply to each cluster.
pub(super) fn refusals() -> String {
    fs::read_to_string(root().join("packaging/kubernetes-sharded/refusals.txt")).unwrap()
}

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

/// Runs the lines of `rules` at a cluster with `client shell`, as the manual does.
pub(super) fn apply(cluster: &TestCluster, rules: &str) {
    let path = cluster.cwd().join("refusals.txt");
    fs::write(&path, rules).unwrap();
    let line = format!("{} --lb {} shell < refusals.txt", client_program(), cluster.lb_client());
    finish(&mut command("sh", cluster.cwd(), &["-c", &line])).expect(0);
}

const REDIS_PY_TRANSACTION: &str = r#"
import sys, pytest, redis
client = redis.Redis("127.0.0.1", int(sys.argv[1]), protocol=2, driver_info=None)
pipeline = client.pipeline()
for number in range(30):
    pipeline.set(f"untagged:{number}", "x")
with pytest.raises(redis.ConnectionError):
    pipeline.execute()
assert client.mget(f"untagged:{number}" for number in range(30)) == [None] * 30
"#;

#[test]
fn every_command_matches_a_direct_connection_or_is_refused_without_effect() {
    let Some(clusters) = start_clusters::<4>(1) else { return };
    for cluster in &clusters {
        direct(cluster).expect(&[("ACL SETUSER admin on >secret ~* &* +@all", "+OK")]);
    }
    let admin = |index: usize| {
        let mut admin = direct(&clusters[index]);
        admin.expect(&[("AUTH admin secret", "+OK")]);
        admin
    };
    let proxy = Twemproxy::start(&config(&clusters[..3]));
    let connect: [Connect<'_>; 2] = [&|| proxy.redis(), &|| direct(&clusters[3])];

    let refusals = refusals();
    clusters[..3].iter().for_each(|cluster| apply(cluster, &refusals));
    let mut verdicts = commands::play_all(&mut Rig::new(&admin, connect));
    let python = root().join("target/clients/python/bin/python").display().to_string();
    let arguments = ["-c", REDIS_PY_TRANSACTION, &proxy.redis.port().to_string()];
    finish(&mut command(&python, clusters[0].cwd(), &arguments)).expect(0);

    let (_, several_keys) = refusals.split_once("# BEGIN several keys").unwrap();
    clusters[..3].iter().for_each(|cluster| apply(cluster, &several_keys.replace(" -", " +")));
    commands::play_with_hash_tags(&mut Rig::new(&admin, connect), &mut verdicts);
    commands::assert_listed("twemproxy for Redis clients", &commands::rows(&verdicts));
}
