//! Tests request routing through the load balancer. Commands must get the leader's replies in
//! order, and reads must be linearizable under every policy. Stopping a leader causes no error,
//! killing it causes only a pause, and no acknowledged `set` is lost. Requests wait while there is
//! no leader, and a stopping load balancer replies to those it has read.

use std::time::{Duration, Instant};

use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::load::Load;
use support::memcached::Connection;

/// Lines that a stock client sends in one go, and what must come back.
const DIALOGUE: &[(&str, &[&str])] = &[
    ("set a 7 0 1\r\n5\r\n", &["STORED"]),
    ("get a\r\n", &["VALUE a 7 1", "5", "END"]),
    ("add a 0 0 1\r\nx\r\n", &["NOT_STORED"]),
    ("append a 0 0 1\r\n0\r\n", &["STORED"]),
    ("incr a 5\r\n", &["55"]),
    ("set quiet 0 0 1 noreply\r\nq\r\n", &[]),
    ("get a quiet nobody\r\n", &["VALUE a 7 2", "55", "VALUE quiet 0 1", "q", "END"]),
    ("delete a\r\n", &["DELETED"]),
    ("delete a noreply\r\n", &[]),
    ("incr a 1\r\n", &["NOT_FOUND"]),
    ("no such command\r\n", &["ERROR"]),
    ("set a 0 0 nonsense\r\n", &["CLIENT_ERROR bad command line format"]),
    ("get a\r\n", &["END"]),
];

#[test]
fn a_stock_client_gets_the_same_answers_as_from_the_leader() {
    let cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    for address in [cluster.client_address(&leader), cluster.lb_client()] {
        let mut single = Connection::open(address).unwrap();
        for (request, answer) in DIALOGUE {
            single.send(request).unwrap();
            for line in *answer {
                assert_eq!(single.line().unwrap(), *line, "{request:?} at {address}");
            }
        }
        // All in one write: the answers come in order, with the load
        // balancer's own in their place.
        let mut piped = Connection::open(address).unwrap();
        let text: String = DIALOGUE.iter().map(|(request, _)| *request).collect();
        piped.send(text.clone() + "get-servers\r\n" + &text + "quit\r\n").unwrap();
        for round in 0..2 {
            for (request, answer) in DIALOGUE {
                for line in *answer {
                    assert_eq!(piped.line().unwrap(), *line, "{request:?} at {address}");
                }
            }
            if round == 0 {
                let leader = cluster.client_address(&leader).to_string();
                assert_eq!(piped.line().unwrap(), leader);
                while piped.line().unwrap() != "end" {}
            }
        }
        assert!(piped.is_closed());
    }
}

#[test]
fn reads_on_all_servers_see_every_write() {
    for policy in ["round-robin", "least-loaded"] {
        let mut cluster = TestCluster::start_nodes(3, &format!("--policy {policy}"), "");
        let mut writer = Connection::open(cluster.lb_client()).unwrap();
        let mut reader = Connection::open(cluster.lb_client()).unwrap();
        for round in 0..300 {
            assert_eq!(writer.set("k", &round.to_string()).unwrap(), "STORED");
            let read = reader.get("k").unwrap();
            assert_eq!(read, Some(round.to_string()), "{policy}");
        }
        for name in cluster.running() {
            let stats = cluster.connect(&name).stats().unwrap();
            let reads: u64 = stats["cmd_get"].parse().unwrap();
            assert!(reads >= 50, "{policy}: {name} answered {reads} of 300 reads");
        }
        whom_clients_are_sent_to(&cluster, policy);
        // The policy outlives the process.
        cluster.kill_lb();
        let settings = std::fs::read_to_string(cluster.home().join("lb-1/settings.json")).unwrap();
        assert!(settings.contains(policy), "{settings}");
    }
}

/// Clients are sent to different servers, and each of these answers everything.
fn whom_clients_are_sent_to(cluster: &TestCluster, policy: &str) {
    let mut lb = Connection::open(cluster.lb_client()).unwrap();
    let config = lb.config().unwrap();
    let first: std::collections::BTreeSet<_> = (0..6).map(|_| lb.servers().unwrap()[0]).collect();
    if policy == "round-robin" {
        assert_eq!(first.len(), 3, "{first:?}");
    } else {
        assert!(first.len() > 1, "{first:?}");
    }
    for number in 0..3 {
        let key = format!("native-{number}");
        let value = number.to_string();
        cluster.client(&format!("set {key} {value}")).expect(0);
        cluster.client(&format!("get {key}")).expect(0).says(&value);
    }
    let again = lb.config().unwrap();
    assert_eq!(config, again, "the configuration does not change with each question");
}

#[test]
fn nothing_is_refused_while_a_leader_stops() {
    let mut cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    let load = Load::at(cluster.lb_client(), 4, "load");
    std::thread::sleep(Duration::from_millis(300));
    cluster.stop(&leader);
    let next = cluster.wait_for_leader(PATIENCE);
    assert_ne!(next, leader);
    std::thread::sleep(Duration::from_millis(300));
    let written = load.finish();
    println!("{} acknowledged, pause {:?}", written.acknowledged.len(), written.longest_pause());
    assert!(written.refused.is_empty(), "{:?}", written.refused);
    written.assert_all_there(&mut Connection::open(cluster.lb_client()).unwrap());
}

#[test]
fn killing_the_leader_loses_no_acknowledged_write() {
    let mut cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    let load = Load::at(cluster.lb_client(), 4, "load");
    std::thread::sleep(Duration::from_millis(300));
    cluster.kill9(&leader);
    cluster.wait_for_leader(PATIENCE);
    std::thread::sleep(Duration::from_millis(500));
    cluster.start_server(&leader);
    cluster.wait_for_servers(3);
    let written = load.finish();
    let pause = written.longest_pause();
    println!("{} acknowledged, pause {pause:?}", written.acknowledged.len());
    assert_eq!(written.refused, [""; 0]);
    cluster.wait_until_level();
    written.assert_all_there(&mut Connection::open(cluster.lb_client()).unwrap());
}

#[test]
fn requests_wait_and_then_fail_without_a_majority() {
    let mut cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    let mut client = Connection::open(cluster.lb_client()).unwrap();
    assert_eq!(client.set("k", "1").unwrap(), "STORED");
    let followers: Vec<_> = cluster.running().into_iter().filter(|name| *name != leader).collect();
    for name in &followers {
        cluster.kill9(name);
    }
    // The leader steps down after a while without contact to the others.
    eventually("a refusal", PATIENCE, || match client.set("k", "2") {
        Ok(answer) if answer == "SERVER_ERROR no leader, not executed" => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let asked = Instant::now();
    let answer = client.ask("mg k v\r\n").unwrap();
    assert_eq!(answer, "SERVER_ERROR no leader, not executed");
    let took = asked.elapsed();
    assert!(took >= Duration::from_millis(1000), "it was parked only {took:?}");

    // Each request of a deep pipeline is told so, too.
    for address in [cluster.lb_client(), cluster.client_address(&leader)] {
        let mut client = Connection::open(address).unwrap();
        client.send("mg k v\r\n".repeat(1024)).unwrap();
        for _ in 0..1024 {
            assert_eq!(client.line().unwrap(), "SERVER_ERROR no leader, not executed");
        }
    }

    // Waiting requests continue as soon as there is a leader.
    cluster.start_server(&followers[0]);
    eventually("service", PATIENCE, || match client.set("k", "3") {
        Ok(answer) if answer == "STORED" => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert_eq!(client.get("k").unwrap().as_deref(), Some("3"));
}

#[test]
fn stopping_load_balancer_replies_to_requests_in_flight() {
    let mut cluster = TestCluster::start(3);
    let load = Load::at(cluster.lb_client(), 4, "load");
    std::thread::sleep(Duration::from_millis(300));
    cluster.stop_lb();
    let written = load.finish();
    // Requests that were read have an answer. Others end with the closed connection, and so does the
    // next connection of a client if the load balancer has not accepted it yet.
    let errors = written.refused.iter().any(|why| why.contains("SERVER_ERROR"));
    assert!(!errors && written.refused.len() <= 2 * 4, "{:?}", written.refused);
    cluster.start_lb();
    cluster.wait_for_servers(3);
    written.assert_all_there(&mut Connection::open(cluster.lb_client()).unwrap());
}
