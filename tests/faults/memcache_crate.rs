//! Tests the `memcache` crate with the text and binary protocols: at every node, while leaders die,
//! and without a majority.

use std::net::SocketAddr;
use std::sync::Arc;

use memcache::{Client, CommandError, MemcacheError};
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;

const PROTOCOLS: [&str; 2] = ["ascii", "binary"];

/// The client of the crate `memcache`.
fn third_party(address: SocketAddr, protocol: &str) -> Client {
    Client::connect(format!("memcache://{address}?protocol={protocol}&timeout=10")).unwrap()
}

/// Plays all commands of the crate for keys, and checks each answer. `stats` is missing: in text, the
/// crate reads only its first line.
fn play(client: &Client, key: &str) {
    let value = || client.get::<String>(key).unwrap();
    client.set(key, "b", 1000).unwrap();
    match client.add(key, "x", 0) {
        // In text, the crate does not tell whether it was stored.
        Ok(()) | Err(MemcacheError::CommandError(CommandError::KeyExists)) => {}
        other => panic!("{key}: {other:?}"),
    }
    client.append(key, "c").unwrap();
    client.prepend(key, "a").unwrap();
    assert_eq!(value().as_deref(), Some("abc"), "{key}");
    client.replace(key, "new", 0).unwrap();
    assert_eq!(value().as_deref(), Some("new"), "{key}");
    assert!(client.touch(key, 2000).unwrap(), "{key}");
    assert_eq!(client.gets::<String>(&[key, "nothing"]).unwrap().len(), 1, "{key}");
    let (_, _, token) = client.gets::<(Vec<u8>, u32, Option<u64>)>(&[key]).unwrap()[key];
    assert!(client.cas(key, 41, 0, token.unwrap()).unwrap(), "{key}");
    assert!(!client.cas(key, 3, 0, token.unwrap()).unwrap(), "{key}: an old token");
    assert_eq!(client.increment(key, 1).unwrap(), 42, "{key}");
    assert_eq!(client.decrement(key, 50).unwrap(), 0, "{key}");
    assert!(client.delete(key).unwrap(), "{key}");
    assert!(!client.delete(key).unwrap() && !client.touch(key, 1).unwrap(), "{key}");
    assert_eq!(value(), None, "{key}");
    client.add(key, 1, 0).unwrap();
    assert_eq!(value().as_deref(), Some("1"), "{key}");
    assert!(client.version().unwrap()[0].1.starts_with("1."), "{key}");
}

#[test]
fn a_third_party_client_works_with_every_node() {
    let cluster = TestCluster::start(3);
    let nodes = cluster.nodes().into_iter().zip(["leader", "follower", "lb"]);
    for ((address, name), protocol) in nodes.flat_map(|node| PROTOCOLS.map(|it| (node, it))) {
        let client = third_party(address, protocol);
        let key = format!("key-{name}");
        play(&client, &key);
        let is_gone = || match client.get::<String>(&key) {
            Ok(None) => Ok(()),
            other => Err(format!("{name}: {other:?}")),
        };
        client.set(&key, "short", 1).unwrap();
        eventually("the item expires", PATIENCE, is_gone);
        client.set(&key, "long", 1000).unwrap();
        client.flush_with_delay(1).unwrap();
        eventually("the item is flushed", PATIENCE, is_gone);
        client.set(&key, "long", 1000).unwrap();
        client.flush().unwrap();
        is_gone().unwrap();
    }
}

/// No write is lost or takes effect twice: each answer is the one that a single client expects.
#[test]
fn a_third_party_client_sees_no_error_while_leaders_die() {
    let mut cluster = TestCluster::start(3);
    let lb = cluster.lb_client();
    std::thread::scope(|scope| {
        // Also gone if this thread panics.
        let killing = Arc::new(());
        let players = PROTOCOLS.map(|protocol| {
            let killing = Arc::downgrade(&killing);
            scope.spawn(move || {
                let client = third_party(lb, protocol);
                let counter = format!("{protocol}-rounds");
                client.set(&counter, 0, 1000).unwrap();
                let mut count = 0;
                while killing.strong_count() > 0 {
                    count += 1;
                    play(&client, protocol);
                    assert_eq!(client.increment(&counter, 1).unwrap(), count, "{protocol}");
                }
                println!("{protocol}: {count} rounds");
            })
        });
        for _ in 0..5 {
            let leader = cluster.wait_for_leader(PATIENCE);
            cluster.kill9(&leader);
            cluster.start_server(&leader);
            cluster.wait_for_servers(3);
        }
        drop(killing);
        players.into_iter().for_each(|player| player.join().unwrap());
    });
}

#[test]
fn third_party_client_reports_a_failed_read_as_an_error_not_a_miss() {
    let mut cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    let clients = PROTOCOLS.map(|protocol| third_party(cluster.lb_client(), protocol));
    clients[0].set("k", "v", 0).unwrap();
    cluster.running().iter().filter(|name| **name != leader).for_each(|name| cluster.kill9(name));
    std::thread::scope(|scope| {
        for client in &clients {
            scope.spawn(|| assert!(client.get::<String>("k").is_err()));
            scope.spawn(|| assert!(client.gets::<String>(&["k", "j"]).is_err()));
        }
    });
}
