//! Tests killing leaders. A new leader must be elected, with never two in one term. Nothing may be
//! acknowledged without a majority, and service must resume automatically.

use std::time::{Duration, Instant};

use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::terms::TermWatch;

/// Kills leaders and brings them back while terms are watched.
#[test]
fn five_servers_have_one_leader_per_term() {
    let servers = 5;
    let down_at_once = 2;
    let mut cluster = TestCluster::start(servers);
    let addresses: Vec<_> =
        cluster.running().iter().map(|name| cluster.client_address(name)).collect();
    let watch = TermWatch::start(&addresses);
    let mut kills = 0;
    for _ in 0..4 {
        let mut down = Vec::new();
        for _ in 0..down_at_once {
            let leader = cluster.wait_for_leader(PATIENCE);
            let killed = Instant::now();
            cluster.kill9(&leader);
            let next = cluster.wait_for_leader(PATIENCE);
            println!("{leader} killed, {next} stores after {:?}", killed.elapsed());
            kills += 1;
            down.push(leader);
        }
        for name in down {
            cluster.start_server(&name);
        }
        cluster.wait_for_servers(servers);
        // Long enough for every server to be sampled under this leader.
        std::thread::sleep(Duration::from_millis(500));
    }
    let samples = watch.finish();
    println!(
        "{servers} servers, {kills} kills: {} samples, leaders seen in {} terms",
        samples.count,
        samples.leaders.len()
    );
    assert!(samples.leaders.len() > kills / 2, "too few leaders were seen: {samples:?}");
    // Each server answers most of the samples; those that are down do not.
    assert!(samples.count > 50, "too few samples: {}", samples.count);
}

#[test]
fn without_a_majority_nothing_is_acknowledged_and_service_resumes_with_it() {
    let mut cluster = TestCluster::start(4);
    let leader = cluster.wait_for_leader(PATIENCE);
    let other = cluster.running().into_iter().find(|name| *name != leader).unwrap();
    let left: Vec<_> =
        cluster.running().into_iter().filter(|name| *name != leader && *name != other).collect();
    assert_eq!(cluster.connect(&leader).set("before", "1").unwrap(), "STORED");
    cluster.kill9(&leader);
    cluster.kill9(&other);
    for name in &left {
        let mut connection = cluster.connect(name);
        for round in 0..2 {
            let asked = Instant::now();
            let answer = connection.set(&format!("refused-{name}-{round}"), "x").unwrap();
            let took = asked.elapsed();
            assert!(
                answer == "SERVER_ERROR no leader, not executed"
                    || answer == "SERVER_ERROR timeout, outcome unknown",
                "{answer}"
            );
            println!("{name}: {answer} after {took:?}");
        }
        // A read is not answered from what may be old, either. After a `get`, some clients would take
        // an error for a miss, so the connection closes.
        let answer = connection.ask("mg before v\r\n").unwrap();
        assert!(answer.starts_with("SERVER_ERROR"), "{answer}");
        connection.send("get before\r\n").unwrap();
        assert!(connection.is_closed(), "{name}");
    }
    cluster.start_server(&other);
    cluster.wait_for_leader(PATIENCE);
    for name in left.iter().chain([&other]) {
        let mut connection = Connection::open(cluster.client_address(name)).unwrap();
        assert_eq!(connection.get("before").unwrap().as_deref(), Some("1"), "{name}");
        assert_eq!(connection.set("after", name).unwrap(), "STORED", "{name}");
    }
}
