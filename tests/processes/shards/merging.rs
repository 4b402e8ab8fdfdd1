//! Tests the changelog's steps for merging independent clusters that were behind a sharding proxy.

use support::memcached::Connection;
use support::resp::Redis;

use super::Deployment;

/// The commands that create a key of each type, and a command that reads it back.
const TYPES: [(&str, &str); 6] = [
    ("SET KEY text", "GET KEY"),
    ("HSET KEY field value", "HGETALL KEY"),
    ("RPUSH KEY first second", "LRANGE KEY 0 -1"),
    ("SADD KEY member", "SMEMBERS KEY"),
    ("ZADD KEY 1.5 member", "ZRANGE KEY 0 -1 WITHSCORES"),
    ("XADD KEY 1-1 field value", "XRANGE KEY - +"),
];

/// The numbers that determine the ports of the two old clusters.
const OLD_CLUSTERS: [u16; 2] = [3, 4];

/// Hash tags that belong to the first and the second shard.
const TAGS: [(u16, &str); 2] = [(1, "{bar}"), (2, "{foo}")];

fn start_old_cluster(deployment: &Deployment, number: u16) -> Redis {
    deployment.add_cluster(&format!("old-{number}"), number);
    let mut old = deployment.connect(number);
    // Clusters behind twemproxy had to deny commands with several keys.
    old.expect(&[("ACL SETUSER default -exists -eval -evalsha -copy", "+OK")]);
    old
}

#[test]
fn redis_keys_of_two_clusters_are_copied_into_one_deployment() {
    let deployment = Deployment::start("--shards 2");
    let mut expected = Vec::new();
    for number in OLD_CLUSTERS {
        let mut old = start_old_cluster(&deployment, number);
        for (shard, tag) in TAGS {
            for (index, (write, read)) in TYPES.into_iter().enumerate() {
                let key = format!("{tag}:{number}:{index}");
                let [write, read] = [write, read].map(|line| line.replace("KEY", &key));
                assert!(!old.ask(&write).starts_with('-'), "{write}");
                old.expect(&[(&format!("EXPIRE {key} 100000"), ":1")]);
                expected.push((shard, key, old.ask(&read), read));
            }
        }
    }

    // The first copy is repeated, as it would be after an interruption.
    for number in [OLD_CLUSTERS[0], OLD_CLUSTERS[0], OLD_CLUSTERS[1]] {
        let line = format!("migrate --from redis://{}", deployment.address(number));
        deployment.0.store(&line).expect(0);
    }

    for (shard, key, value, read) in expected {
        let mut client = deployment.connect(shard);
        client.expect(&[(&read, &value), ("DBSIZE", ":12")]);
        let ttl: i64 = client.ask(&format!("TTL {key}"))[1..].parse().unwrap();
        assert!((90_000..=100_005).contains(&ttl), "{key} has the TTL {ttl}");
    }
}

#[test]
fn memcached_items_of_two_clusters_are_copied_into_one_with_their_flags() {
    let target = Deployment::start("");
    for number in OLD_CLUSTERS {
        start_old_cluster(&target, number);
        let mut old = Connection::open(target.address(number)).unwrap();
        assert_eq!(old.ask(format!("set item-{number} 7 0 1\r\nx\r\n")).unwrap(), "STORED");
        target.0.store(&format!("migrate --from {}", target.address(number))).expect(0);
    }
    let mut client = Connection::open(target.address(1)).unwrap();
    let lines = client.ask_until("get item-3 item-4\r\n", "END").unwrap();
    assert_eq!(lines, ["VALUE item-3 7 1", "x", "VALUE item-4 7 1", "x"]);
}
