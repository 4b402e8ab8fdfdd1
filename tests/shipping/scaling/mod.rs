//! Tests the guarantees in `docs/reference/proxies.md` for several clusters behind a proxy and for
//! `store rebalance`.

mod commands;
mod envoy;
mod memcached_commands;
mod rebalance;
mod twemproxy;

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use serde_json::Value;

use support::cluster::{PATIENCE, TestCluster};
use support::process::Finished;
use support::resp::Redis;
use support::{Stop, eventually, has};
use twemproxy::{Twemproxy, config};

/// Three clusters of so many servers. `None` without twemproxy.
fn clusters(servers: usize) -> Option<[TestCluster; 3]> {
    start_clusters(servers)
}

fn start_clusters<const COUNT: usize>(servers: usize) -> Option<[TestCluster; COUNT]> {
    if !has(&["nutcracker"], "clusters behind twemproxy") {
        return None;
    }
    let mut clusters = TestCluster::several_empty(servers);
    for cluster in &mut clusters {
        cluster.start_lb();
        (1..=servers).for_each(|number| cluster.start_server(&format!("srv-{number}")));
    }
    for cluster in &clusters {
        cluster.wait_for_servers(servers);
        // That has stored an item.
        assert_eq!(direct(cluster).ask("FLUSHALL"), "+OK");
    }
    Some(clusters)
}

fn direct(cluster: &TestCluster) -> Redis {
    Redis::open(cluster.lb_client()).unwrap()
}

fn size(cluster: &TestCluster) -> u64 {
    direct(cluster).ask("DBSIZE")[1..].parse().unwrap()
}

/// Runs `store rebalance` in the folder of a cluster.
fn rebalance(at: &TestCluster, config: &str, options: &str) -> Finished {
    fs::write(at.cwd().join("new.yml"), config).unwrap();
    at.store(&format!("rebalance new.yml {options}"))
}

fn json(finished: &Finished) -> Value {
    serde_json::from_str(&finished.out).unwrap()
}

/// The counters of each protocol. Every cluster has some of them.
const COUNTERS: usize = 12;

#[test]
fn killed_leaders_cause_no_error_and_counters_stay_exact() {
    let Some(mut clusters) = clusters(3) else { return };
    let proxy = Twemproxy::start(&config(&clusters));
    let keys = |protocol| (0..COUNTERS).map(move |number| format!("{protocol}/{number}"));
    let mut memcached = proxy.memcached();
    let mut redis = proxy.redis();
    for protocol in ["memcached", "redis"] {
        let before = clusters.each_ref().map(size);
        keys(protocol).for_each(|key| assert_eq!(memcached.set(&key, "0").unwrap(), "STORED"));
        assert!(clusters.iter().zip(before).all(|(cluster, before)| size(cluster) > before));
    }

    let stop = AtomicBool::new(false);
    let rounds = [(); 2].map(|()| AtomicU64::new(0));
    let count = |rounds: &AtomicU64, protocol, incr: &mut dyn FnMut(&str) -> String| {
        while !stop.load(Ordering::Relaxed) {
            let next = (rounds.load(Ordering::Relaxed) + 1).to_string();
            keys(protocol).for_each(|key| assert_eq!(incr(&key), next, "{key}"));
            rounds.fetch_add(1, Ordering::Relaxed);
        }
    };
    let mut by_memcached = |key: &str| memcached.ask(format!("incr {key} 1\r\n")).unwrap();
    let mut by_redis = |key: &str| redis.call(&["INCR", key]).replace(':', "");
    thread::scope(|scope| {
        let _stop = Stop(&stop);
        let clients = [
            scope.spawn(|| count(&rounds[0], "memcached", &mut by_memcached)),
            scope.spawn(|| count(&rounds[1], "redis", &mut by_redis)),
        ];
        let wait_for_load = || {
            for (rounds, client) in rounds.iter().zip(&clients) {
                let wanted = rounds.load(Ordering::Relaxed) + 2;
                eventually("the clients count", PATIENCE, || {
                    assert!(!client.is_finished(), "a client has failed");
                    let done = rounds.load(Ordering::Relaxed);
                    if done >= wanted { Ok(()) } else { Err(format!("{done} of {wanted} rounds")) }
                });
            }
        };
        for cluster in &mut clusters {
            wait_for_load();
            let leader = cluster.wait_for_leader(PATIENCE);
            cluster.kill9(&leader);
        }
        wait_for_load();
    });
    // Each protocol reads the counters of the other one, in a request that the proxy splits.
    let [first, second] = rounds.map(|rounds| rounds.into_inner().to_string());
    let all = |protocol| keys(protocol).collect::<Vec<_>>().join(" ");
    let values = redis.ask(&format!("MGET {}", all("memcached")));
    assert_eq!(values, format!("[{}]", [&*first; COUNTERS].join(", ")));
    let lines = memcached.ask_until(&format!("get {}\r\n", all("redis")), "END").unwrap();
    assert_eq!(lines.iter().skip(1).step_by(2).collect::<Vec<_>>(), [&second; COUNTERS]);
}
