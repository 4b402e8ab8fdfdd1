//! Increments a counter with `incr` while leaders are killed: with a plain client through the load
//! balancer and through a follower, and with our client library at the leader. There must be no
//! errors, and every number must be returned exactly once.
//!
//! `STORE_INCRS=1000 cargo test --test faults once:: -- --nocapture` runs more increments.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;

/// Between two kills.
const KILL_EVERY: Duration = Duration::from_secs(2);

/// Between two requests.
const PAUSE: Duration = Duration::from_millis(10);

fn incrs() -> u64 {
    std::env::var("STORE_INCRS").map_or(200, |text| text.parse().expect("a number"))
}

/// Counts from `from` on; every answer has to be the next number.
fn count(address: SocketAddr, from: u64, times: u64) -> JoinHandle<()> {
    std::thread::spawn(move || {
        let mut connection = Connection::open(address).unwrap();
        for number in from + 1..=from + times {
            let asked = Instant::now();
            let answer = connection.ask("incr n 1\r\n").unwrap();
            assert_eq!(answer, number.to_string(), "after {:?}", asked.elapsed());
            std::thread::sleep(PAUSE);
        }
    })
}

/// The same with the client library, at the leader itself and without a pause, so a write is always
/// pending when a leader is killed. Returns the last number.
fn count_natively(lb: SocketAddr, stop: Arc<AtomicBool>) -> JoinHandle<u64> {
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let cluster = client::Cluster::new(vec![lb], client::Options::default());
        let mut number = 0;
        while !stop.load(Ordering::Relaxed) {
            number += 1;
            let asked = Instant::now();
            let answer = runtime.block_on(cluster.incr("n", 1));
            assert_eq!(answer, Ok(Some(number)), "after {:?}", asked.elapsed());
        }
        number
    })
}

fn expect(cluster: &mut TestCluster, number: u64) {
    cluster.wait_until_level();
    for name in cluster.running() {
        let found = cluster.connect(&name).get("n").unwrap();
        assert_eq!(found, Some(number.to_string()), "{name}");
    }
}

#[test]
fn incr_applies_once_through_the_load_balancer() {
    let mut cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    assert_eq!(cluster.connect(&leader).set("n", "0").unwrap(), "STORED");
    let counting = count(cluster.lb_client(), 0, incrs());
    let mut kills = 0;
    std::thread::sleep(Duration::from_millis(300));
    while !counting.is_finished() {
        let killed = Instant::now();
        cluster.fail_over();
        kills += 1;
        while killed.elapsed() < KILL_EVERY && !counting.is_finished() {
            std::thread::sleep(PAUSE);
        }
    }
    counting.join().unwrap();
    println!("{} incr, {kills} leaders killed", incrs());
    expect(&mut cluster, incrs());
}

#[test]
fn incr_applies_once_with_the_client_library() {
    let mut cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    assert_eq!(cluster.connect(&leader).set("n", "0").unwrap(), "STORED");
    let stop = Arc::new(AtomicBool::new(false));
    let counting = count_natively(cluster.lb_client(), Arc::clone(&stop));
    let kills = incrs() / 50;
    for _ in 0..kills {
        std::thread::sleep(Duration::from_millis(300));
        cluster.fail_over();
        assert!(!counting.is_finished(), "the client sees an error");
    }
    stop.store(true, Ordering::Relaxed);
    let number = counting.join().unwrap();
    println!("{number} incr, {kills} leaders killed");
    expect(&mut cluster, number);
}

#[test]
fn incr_applies_once_through_a_follower() {
    const ROUNDS: u64 = 4;
    let mut cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    assert_eq!(cluster.connect(&leader).set("n", "0").unwrap(), "STORED");
    let each = incrs() / ROUNDS;
    for round in 0..ROUNDS {
        let leader = cluster.wait_for_leader(PATIENCE);
        let other = cluster.running().into_iter().find(|name| *name != leader).unwrap();
        let counting = count(cluster.client_address(&other), round * each, each);
        std::thread::sleep(each as u32 * PAUSE / 4);
        cluster.kill9(&leader);
        counting.join().unwrap();
        println!("{each} incr through {other}, {leader} killed");
        cluster.start_server(&leader);
        cluster.wait_for_servers(3);
    }
    expect(&mut cluster, ROUNDS * each);
}
