//! Tests `store migrate` with a Redis Cluster as the source, and with shards as the destination.

use std::net::SocketAddr;

use support::background::Background;
use support::live_source::ask_owner;
use support::places;
use support::resp::Redis;
use support::valkey_cluster::ValkeyCluster;

use super::{Original, play};

const KEYS: usize = 600;

/// Writes strings, hashes and sorted sets, and one list that is too large for a single request.
fn fill(node: SocketAddr) {
    let commands = ["SET key:N N EXAT 4102444800", "HSET key:N field N", "ZADD key:N N member"];
    for number in 0..KEYS {
        let line = commands[number % 3].replace('N', &number.to_string());
        assert!(!ask_owner(node, &line).starts_with('-'));
    }
    let push = format!("RPUSH large{}", format!(" {:0100}", 1).repeat(10_000));
    for _ in 0..30 {
        assert!(ask_owner(node, &push).starts_with(':'));
    }
}

fn assert_filled(node: SocketAddr) {
    let commands = ["GET key:N", "HGET key:N field", "ZSCORE key:N member"];
    for number in 0..KEYS {
        let line = commands[number % 3].replace('N', &number.to_string());
        assert_eq!(ask_owner(node, &line), number.to_string());
    }
    assert_eq!(ask_owner(node, "EXPIRETIME key:0"), ":4102444800");
    assert_eq!(ask_owner(node, "LLEN large"), ":300000");
}

fn start(options: &str) -> Background {
    let home = Background::with(places::several(2));
    home.store(&format!("up --servers 1 --ip {} {options}", home.lb.ip())).expect(0);
    home
}

#[test]
fn migrate_copies_all_primaries_of_a_redis_cluster() {
    let Some(valkey) = ValkeyCluster::start(&[]) else { return };
    fill(valkey.addresses[0]);
    for options in ["--shards 2 --requirepass secret", ""] {
        let home = start(options);
        let migrate = format!("migrate --from redis://{}", valkey.addresses[1]);
        home.store(&format!("{migrate} --check")).expect(0);
        home.store(&migrate).expect(0);
        for port in [5002, 5012].into_iter().filter(|_| !options.is_empty()) {
            let mut shard = Redis::open(SocketAddr::new(home.lb.ip(), port)).unwrap();
            play(&mut shard, "AUTH secret; ACL SETUSER default nopass");
        }
        assert_filled(home.lb);
    }
}

#[test]
fn migrate_divides_the_keys_of_a_server_or_file_among_the_shards() {
    let Some(mut original) = Original::start("redis-server", "") else { return };
    fill(original.address());
    play(&mut original.redis, "SAVE");
    let file = original.folder.path().join("dump.rdb").display().to_string();
    for source in [original.url(), file] {
        let home = start("--shards 2");
        home.store(&format!("migrate --from {source}")).expect(0);
        assert_filled(home.lb);
    }

    let home = start("--shards 2");
    let migrate = format!("migrate --from {}", original.url());
    play(&mut original.redis, "SELECT 1; SET elsewhere 1");
    home.store(&migrate).expect(0);
    assert_filled(home.lb);
    Redis::open(home.lb).unwrap().expect(&[("SELECT 1", "+OK"), ("GET elsewhere", "1")]);
}
