//! Tests behavior that holds only while no process stalls, because a short timer in the product
//! would legitimately change the outcome. The other tests of these features are in the `processes`
//! suite.

// `processes` waits until the findings are right. Here the first ones count.
#[path = "../../processes/doctor.rs"]
mod doctor;

mod connections;
mod entries;

use std::time::Duration;

use client::{Cluster, Lock, LockOptions, Options};
use support::cluster::{PATIENCE, TestCluster};
use tokio::time::{sleep, timeout};

/// The commands wait a second for a server's answer, and another one for its disk.
#[test]
fn log_and_keystore_show_acknowledged_writes_on_every_server() {
    let cluster = TestCluster::start(3);
    let mut leader = cluster.connect(&cluster.wait_for_leader(PATIENCE));
    for round in 0..10 {
        let item = format!("key-{round} {round}\n");
        assert_eq!(leader.set(&format!("key-{round}"), &round.to_string()).unwrap(), "STORED");
        for name in cluster.running() {
            let dir = cluster.home().join(name).display().to_string();
            let log = cluster.store(&format!("log {dir}")).expect(0);
            assert!(log.out.ends_with(&format!(" {item}")) && log.err.is_empty(), "{log:#?}");
            assert!(cluster.store(&format!("keystore {dir}")).expect(0).out.contains(&item));
        }
    }
}

/// A waiter loses its turn if it does not take the free lock within a second.
#[test]
fn lock_waiters_take_turns_even_if_they_outnumber_connections() {
    let cluster = TestCluster::start(1);
    let options = Options { connections: 4, ..Options::default() };
    let store = Cluster::new(vec![cluster.lb_client()], Options::default()).another(options);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { timeout(PATIENCE, take_turns(store)).await }).expect("it ends");
}

/// The first two watch, and leave two connections for the others and for the program.
async fn take_turns(store: Cluster) {
    let for_long = || LockOptions { ttl: Duration::from_secs(3600), ..LockOptions::default() };
    let first = Lock::acquire(&store, "many", for_long()).await.unwrap();
    let mut waiters = Vec::new();
    let mut tokens = vec![first.token()];
    for count in 1..=6 {
        let theirs = store.clone();
        waiters.push(tokio::spawn(async move {
            let lock = Lock::acquire(&theirs, "many", for_long()).await.unwrap();
            (lock.token(), lock.release().await)
        }));
        let lines = |queue: &client::Value| queue.value.iter().filter(|it| **it == b'\n').count();
        while store.get(&["many.queue"]).await.unwrap().first().map(lines) != Some(count) {
            sleep(Duration::from_millis(5)).await;
        }
    }
    assert_eq!(first.release().await, Ok(true));
    for waiter in waiters {
        let (token, released) = waiter.await.unwrap();
        assert_eq!(released, Ok(true));
        tokens.push(token);
    }
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}
