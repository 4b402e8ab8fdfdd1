//! Tests that multi-threaded nodes serve many clients correctly, even when the leader dies.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::resp::Redis;
use support::{Stop, eventually};

#[test]
fn clients_on_worker_threads_get_each_counter_value_once() {
    let options = "--threads 3";
    let mut cluster = TestCluster::start_nodes(3, options, options);
    let leader = cluster.wait_for_servers(3);
    let lb = cluster.lb_client();
    let others = cluster.running().into_iter().filter(|name| *name != leader);
    let nodes: Vec<_> = others.map(|name| cluster.client_address(&name)).chain([lb]).collect();
    Redis::open(lb).unwrap().expect(&[("SET n 0", "+OK")]);
    let highest = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let count = |client: usize| {
        let node = nodes[client % nodes.len()];
        let mut incr: Box<dyn FnMut() -> String> = if client.is_multiple_of(2) {
            let mut redis = Redis::open(node).unwrap();
            Box::new(move || redis.ask("INCR n").replace(':', ""))
        } else {
            let mut memcached = Connection::open(node).unwrap();
            Box::new(move || memcached.ask("incr n 1\r\n").unwrap())
        };
        let next = || (!stop.load(Relaxed)).then(|| incr().parse::<u64>().unwrap());
        let note = |number: &u64| _ = highest.fetch_max(*number, Relaxed);
        std::iter::from_fn(next).inspect(note).collect::<Vec<_>>()
    };
    let mut numbers: Vec<_> = std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        let clients: Vec<_> = (0..30).map(|client| scope.spawn(move || count(client))).collect();
        let count_on = || {
            let goal = highest.load(Relaxed) + 1000;
            let is_reached = || (highest.load(Relaxed) >= goal).then_some(());
            eventually("further numbers", PATIENCE, || is_reached().ok_or(format!("below {goal}")));
        };
        count_on();
        cluster.kill9(&leader);
        count_on();
        stop.store(true, Relaxed);
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(1..=highest.into_inner()));
    for node in nodes {
        let stats = Connection::open(node).unwrap().ask_until("stats\r\n", "END").unwrap();
        assert!(stats.iter().any(|line| line == "STAT threads 3"), "{stats:?}");
    }
}
