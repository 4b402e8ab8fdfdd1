//! Tests memcached conformance at every node: exact replies, deduplication of numbered writes, and
//! libmemcached's own test program. Also runs our client against a real memcached, if installed.

use std::process::Command;

use support::cluster::{PATIENCE, TestCluster};
use support::has;
use support::memcached::Connection;
use support::stock::Stock;

#[test]
fn every_node_serves_memcached_clients() {
    let cluster = TestCluster::start(3);
    a_write_to_any_server_is_read_from_every_server(&cluster);
    answers_are_those_of_memcached_on_leader_and_follower(&cluster);
    a_named_write_takes_effect_once_wherever_it_is_sent(&cluster);
    libmemcached_finds_nothing_wrong(&cluster);
}

fn a_write_to_any_server_is_read_from_every_server(cluster: &TestCluster) {
    for writer in cluster.running() {
        assert_eq!(cluster.connect(&writer).set("shared", &writer).unwrap(), "STORED");
        for reader in cluster.running() {
            let found = cluster.connect(&reader).get("shared").unwrap();
            assert_eq!(found.as_ref(), Some(&writer), "written to {writer}, read from {reader}");
        }
    }
}

/// Requests and the answers that memcached gives to them.
const TRANSCRIPT: &[(&str, &str)] = &[
    ("set a 7 0 3\r\nabc\r\n", "STORED"),
    ("get a\r\n", "VALUE a 7 3\r\nabc\r\nEND"),
    ("add a 0 0 1\r\nx\r\n", "NOT_STORED"),
    ("add b 0 0 1\r\nx\r\n", "STORED"),
    ("get a b c\r\n", "VALUE a 7 3\r\nabc\r\nVALUE b 0 1\r\nx\r\nEND"),
    ("cas c 0 0 1 1\r\nx\r\n", "NOT_FOUND"),
    ("delete b\r\n", "DELETED"),
    ("delete b\r\n", "NOT_FOUND"),
    ("set n 0 0 2\r\n10\r\n", "STORED"),
    ("incr n 5\r\n", "15"),
    ("decr n 100\r\n", "0"),
    ("incr nothing 1\r\n", "NOT_FOUND"),
    ("incr a 1\r\n", "CLIENT_ERROR cannot increment or decrement non-numeric value"),
    ("set n 0 0 20\r\n18446744073709551615\r\n", "STORED"),
    ("incr n 1\r\n", "0"),
    ("set bin 0 0 6\r\n\r\nEND\0\r\n", "STORED"),
    ("get bin\r\n", "VALUE bin 0 6\r\n\r\nEND\0\r\nEND"),
    ("set empty 0 0 0\r\n\r\n", "STORED"),
    ("get empty\r\n", "VALUE empty 0 0\r\n\r\nEND"),
    ("set t 7 600 1\r\nx\r\n", "STORED"),
    ("touch t 60\r\n", "TOUCHED"),
    ("touch nobody 60\r\n", "NOT_FOUND"),
    ("touch t x\r\n", "CLIENT_ERROR invalid exptime argument"),
    ("gat 0 t nobody t\r\n", "VALUE t 7 1\r\nx\r\nVALUE t 7 1\r\nx\r\nEND"),
    ("gat 10\r\n", "END"),
    ("touch t 60 noreply\r\nget t\r\n", "VALUE t 7 1\r\nx\r\nEND"),
    ("touch t -1\r\n", "TOUCHED"),
    ("get t\r\n", "END"),
    ("set t 0 -1 1\r\nx\r\nget t\r\n", "STORED\r\nEND"),
    ("set t 0 0 1\r\nx\r\nset t 0 -1 1\r\ny\r\nget t\r\n", "STORED\r\nSTORED\r\nEND"),
    ("set t 0 0 1\r\nx\r\nflush_all noreply\r\nget t\r\n", "STORED\r\nEND"),
    ("flush_all x\r\n", "CLIENT_ERROR invalid exptime argument"),
    ("flush_all\r\n", "OK"),
    ("nonsense\r\n", "ERROR"),
    ("get\r\n", "ERROR"),
    // Nothing comes back from the first two; the third shows that nothing shifted.
    ("set q 0 0 1 noreply\r\n1\r\ndelete a noreply\r\nget q a\r\n", "VALUE q 0 1\r\n1\r\nEND"),
];

fn answers_are_those_of_memcached_on_leader_and_follower(cluster: &TestCluster) {
    for name in cluster.running() {
        let mut connection = cluster.connect(&name);
        for (request, answer) in TRANSCRIPT {
            connection.send(request).unwrap();
            for expected in answer.split("\r\n") {
                assert_eq!(connection.line().unwrap(), expected, "{name}: {request:?}");
            }
        }
        for key in ["a", "n", "bin", "empty", "q"] {
            connection.ask(format!("delete {key}\r\n")).unwrap();
        }
        // All at once: answered in order.
        let all: String = TRANSCRIPT.iter().map(|(request, _)| *request).collect();
        connection.send(all).unwrap();
        for (request, answer) in TRANSCRIPT {
            for expected in answer.split("\r\n") {
                assert_eq!(connection.line().unwrap(), expected, "{name}, pipelined: {request:?}");
            }
        }
        for key in ["a", "n", "bin", "empty", "q"] {
            connection.ask(format!("delete {key}\r\n")).unwrap();
        }
        connection.send("quit\r\n").unwrap();
        assert!(connection.is_closed(), "{name}");
    }
}

fn a_named_write_takes_effect_once_wherever_it_is_sent(cluster: &TestCluster) {
    let leader = cluster.wait_for_leader(PATIENCE);
    let mut addresses: Vec<_> =
        cluster.running().iter().map(|name| cluster.client_address(name)).collect();
    addresses.push(cluster.lb_client());
    assert_eq!(cluster.connect(&leader).set("n", "0").unwrap(), "STORED");
    for (round, opener) in (1..).zip(&addresses) {
        let session = format!("5e55{round}");
        let opened = Connection::open(*opener).unwrap().ask(format!("session {session}\r\n"));
        assert_eq!(opened.unwrap(), "OK");
        for mark in ["", "!"] {
            for address in &addresses {
                let mut connection = Connection::open(*address).unwrap();
                let mut ask = |line: String| connection.ask(line).unwrap();
                assert_eq!(ask(format!("incr n 1 @{session}.1.1{mark}\r\n")), round.to_string());
                assert_eq!(ask(format!("set k 0 0 1 @{session}.2.1\r\nx\r\n")), "STORED");
                assert_eq!(ask(format!("delete k @{session}.3.1{mark}\r\n")), "DELETED");
                let unknown = "SERVER_ERROR session unknown, not executed";
                assert_eq!(ask("incr n 1 @bad.1.1\r\n".to_owned()), unknown);
                let over = "SERVER_ERROR session unknown, outcome unknown";
                assert_eq!(ask("incr n 1 @bad.1.1!\r\n".to_owned()), over);
                let malformed = "set n 0 0 9 @1.2\r\nincr n 1\r\n\r\n";
                assert_eq!(ask(malformed.to_owned()), "CLIENT_ERROR bad write id");
            }
        }
    }
}

/// libmemcached's own test of servers: 27 requests of each protocol.
fn libmemcached_finds_nothing_wrong(cluster: &TestCluster) {
    // Of these two, only the second tells the version of their package.
    if !has(&["memccapable", "memcstat"], "the test of libmemcached-tools") {
        return;
    }
    for address in cluster.nodes() {
        let port = address.port().to_string();
        let options = ["-h", "127.0.0.1", "-p", &port, "-t", "60"];
        let run = Command::new("memccapable").args(options).output().unwrap();
        let said = String::from_utf8_lossy(&run.stdout);
        assert!(run.status.success() && said.contains("All tests passed"), "{address}: {said}");
    }
}

#[test]
fn client_library_works_with_real_memcached() {
    let Some(stock) = Stock::start() else { return };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let options = client::Options {
            deadline: PATIENCE,
            attempt_timeout: PATIENCE,
            connect_timeout: PATIENCE,
            ..client::Options::default()
        };
        let cluster = client::Cluster::with_servers(vec![stock.address], options);
        cluster.set("n", "41").await.unwrap();
        assert_eq!(cluster.incr("n", 1).await, Ok(Some(42)));
        assert_eq!(cluster.add("n", "1").await, Ok(false));
        let token = cluster.gets(&["n"]).await.unwrap()[0].cas.unwrap();
        assert_eq!(cluster.cas("n", "7", token).await, Ok(client::Outcome::Stored));
        assert_eq!(cluster.delete("n").await, Ok(true));
        assert!(cluster.get(&["n"]).await.unwrap().is_empty());
        assert!(cluster.connected_to().is_some(), "one connection has served for all");
    });
}

/// The answers that are asked of us are those of the original.
#[test]
fn expected_transcript_matches_real_memcached() {
    let Some(stock) = Stock::start() else { return };
    let mut connection = Connection::open(stock.address).unwrap();
    for (request, answer) in TRANSCRIPT {
        connection.send(request).unwrap();
        for expected in answer.split("\r\n") {
            assert_eq!(connection.line().unwrap(), expected, "{request:?}");
        }
    }
}
