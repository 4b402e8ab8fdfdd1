//! Tests three servers used as a cache, with `--evict lru` and a memory limit. A full cache must
//! accept writes and keep items that are in use, and all servers must evict the same items, even
//! after a leader change.

use std::collections::BTreeMap;

use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::resp::{Redis, ask_all};

/// MiB of memory for items. A tenth of what the test stores fits.
const LIMIT_MIB: usize = 4;
const VALUE_BYTES: usize = 10_000;
const ITEMS: usize = 4_000;

/// Items that are read all the time.
const IN_USE: usize = 10;

/// Stores the items `from..to` in groups, and reads those in use after each group.
fn store(connection: &mut Connection, from: usize, to: usize) {
    let value = "x".repeat(VALUE_BYTES);
    for first in (from..to).step_by(50) {
        let set = |n| format!("set item/{n} 0 0 {VALUE_BYTES}\r\n{value}\r\n");
        connection.send((first..first + 50).map(set).collect::<String>()).unwrap();
        for n in first..first + 50 {
            assert_eq!(connection.line().unwrap(), "STORED", "{n}");
        }
        for n in 0..IN_USE {
            let item = connection.get(&format!("item/{n}")).unwrap();
            assert!(item.is_some(), "item {n} is in use, and gone after {first}");
        }
    }
}

#[test]
fn full_cache_accepts_writes_and_keeps_recently_used_items() {
    let mut cluster = TestCluster::start_with(3, &format!("-m {LIMIT_MIB} --evict lru"));
    cluster.wait_for_servers(3);
    let mut lb = Connection::open(cluster.lb_client()).unwrap();
    store(&mut lb, 0, ITEMS);

    // A server counts what it evicts as the leader, and on a busy disk it hands that role over.
    let leader = cluster.wait_for_servers(3);
    let number = |server: &str, name: &str| {
        cluster.connect(server).stats().unwrap()[name].parse::<usize>().unwrap()
    };
    let evictions = ["srv-1", "srv-2", "srv-3"].map(|server| number(server, "evictions"));
    assert!((ITEMS / 2 + 1..ITEMS).contains(&evictions.iter().sum()), "{evictions:?}");
    assert!(number(&leader, "bytes") <= LIMIT_MIB << 20);
    // Tools that ask the load balancer show how full the cache is.
    assert_eq!(lb.stats().unwrap()["limit_maxbytes"], (LIMIT_MIB << 20).to_string());
    let list = |name: &str| {
        let mut server = cluster.connect(name);
        server.ask_until("ml item/ c s\r\n", "EN").unwrap()
    };
    let lists: BTreeMap<_, _> =
        ["srv-1", "srv-2", "srv-3"].map(|name| (name, list(name))).into_iter().collect();
    assert!(lists["srv-1"].len() > IN_USE);
    assert!(lists.values().all(|list| *list == lists["srv-1"]), "{lists:?}");

    // The next leader continues. It knows only the reads that it has answered itself.
    cluster.kill9(&leader);
    cluster.wait_for_leader(PATIENCE);
    let last = format!("item/{}", ITEMS - 1);
    assert!(lb.get(&last).unwrap().is_some(), "the newest item is not evicted");
    let value = "x".repeat(VALUE_BYTES);
    for n in ITEMS..ITEMS + 500 {
        assert_eq!(lb.set(&format!("item/{n}"), &value).unwrap(), "STORED", "{n}");
    }
}

#[test]
fn load_into_a_nearly_full_cache_reports_no_eviction_in_any_database() {
    let cluster = TestCluster::start_with(1, "-m 1 --evict lru");
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    for db in ["0", "1", "254", "255"] {
        // The value takes over half of the memory, so `client load` checks for evictions.
        assert_eq!(client.call(&["SELECT", db]), "+OK");
        assert_eq!(client.call(&["SET", "large", &"v".repeat(600_000)]), "+OK");
        let dump = cluster.client("dump").expect(0).out;
        std::fs::write(cluster.cwd().join("dump"), dump).unwrap();
        client.expect(&[("FLUSHALL", "+OK")]);
        cluster.client("load dump").expect(0);
        client.expect(&[("STRLEN large", ":600000"), ("FLUSHALL", "+OK")]);
    }
}

#[test]
fn only_the_listed_databases_are_evicted() {
    let mut cluster = TestCluster::start_with(3, "-m 2 --evict lru");
    let leader = cluster.wait_for_servers(3);
    let mut jobs = Redis::open(cluster.lb_client()).unwrap();
    assert!(jobs.ask("CONFIG SET evict-databases 256").contains("from 0 to 255"));
    jobs.expect(&[
        ("CONFIG GET evict-databases", "[evict-databases, all]"),
        ("CONFIG SET evict-databases 7,0", "+OK"),
        ("CONFIG GET evict-databases", "[evict-databases, 0,7]"),
    ]);
    assert!(jobs.ask("INFO memory").contains("maxmemory_policy:allkeys-lru"));
    assert!(ask_all(&mut jobs, "SELECT 1; INFO memory").contains("maxmemory_policy:noeviction"));
    let value = "x".repeat(VALUE_BYTES);
    let mut add = |number: usize| jobs.call(&["SET", &format!("job{number}"), &value]);
    (0..50).for_each(|number| assert_eq!(add(number), "+OK"));

    let mut cache = Connection::open(cluster.lb_client()).unwrap();
    store(&mut cache, 0, 500);
    cluster.kill9(&leader);
    cluster.wait_for_leader(PATIENCE);
    for number in 500..1000 {
        assert_eq!(cache.set(&format!("item/{number}"), &value).unwrap(), "STORED");
    }

    // The jobs leave no room for this value, so evicting the cache for it would be in vain.
    let mut other = Redis::open(cluster.lb_client()).unwrap();
    assert!(other.call(&["SET", "large", &"x".repeat(1_800_000)]).starts_with("-OOM"));
    assert!(other.ask("DBSIZE")[1..].parse::<u64>().unwrap() > 100);

    // Jobs take the place of the cache, until none of it is left.
    let mut replies = (50..400).map(|number| (number, add(number)));
    let (count, refusal) = replies.find(|(_, reply)| reply != "+OK").unwrap();
    assert!(refusal.starts_with("-OOM") && count > 190, "{count}: {refusal}");
    assert_eq!(ask_all(&mut jobs, "DBSIZE; SELECT 0; DBSIZE"), format!(":{count}; +OK; :0"));
}
