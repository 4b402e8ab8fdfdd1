//! Tests that the workload's check detects the faults it should, and that its writes exercise the
//! intended code paths.

use std::io::Write;
use std::net::{Shutdown, TcpListener};

use support::cluster::TestCluster;

use super::Workload;
use super::client::{Client, Failure, Request};
use super::kinds::collections::Size::{Large, Small};
use super::kinds::collections::{Hash, List, Set, SortedSet, Stream};
use super::kinds::strings::{MemcachedCounter, MemcachedText, RedisCounter, RedisText};
use super::kinds::transactions::{Multi, Script, Series};
use super::kinds::{KINDS, Kind, ROUNDS_FOR_ALL_COMMANDS};
use super::sequence::Sequence;

fn single_server() -> (TestCluster, Client) {
    let cluster = TestCluster::start(1);
    let client = Client::connect(cluster.lb_client()).unwrap();
    (cluster, client)
}

/// Executes the next write of a sequence, without telling the sequence.
fn execute(client: &mut Client, sequence: &Sequence) {
    let (request, reply) = sequence.next_write();
    assert_eq!(client.call(&request), Ok(reply), "{sequence:?}");
}

/// A sequence after so many acknowledged writes.
fn written(client: &mut Client, kind: &'static dyn Kind, writes: usize) -> Sequence {
    let mut sequence = Sequence::new(kind);
    for _ in 0..writes {
        execute(client, &sequence);
        sequence.advance();
    }
    sequence
}

/// The sequence, had it been told that its next write was acknowledged, refused or unknown.
fn outcomes(sequence: &Sequence) -> [Sequence; 3] {
    let [mut acknowledged, refused, mut unknown] = [(); 3].map(|()| sequence.clone());
    acknowledged.advance();
    unknown.is_in_doubt = true;
    [acknowledged, refused, unknown]
}

/// Which of the [`outcomes`] pass the check.
fn passes(client: &mut Client, sequence: &Sequence) -> [bool; 3] {
    outcomes(sequence).map(|mut sequence| sequence.check(client).is_ok())
}

#[test]
fn check_detects_lost_writes_and_applied_refused_writes() {
    let (_cluster, mut client) = single_server();
    for mut sequence in KINDS.map(Sequence::new) {
        for _ in 0..ROUNDS_FOR_ALL_COMMANDS {
            assert_eq!(passes(&mut client, &sequence), [false, true, true], "{sequence:?}");
            execute(&mut client, &sequence);
            assert_eq!(passes(&mut client, &sequence), [true, false, true], "{sequence:?}");
            sequence.advance();
        }
    }
}

/// The other kinds are idempotent. There, only the reply can show a second execution.
#[test]
fn a_doubled_write_fails_the_check() {
    let (_cluster, mut client) = single_server();
    let strings: [&dyn Kind; 4] = [&MemcachedText, &MemcachedCounter, &RedisText, &RedisCounter];
    let others: [&dyn Kind; 5] = [&List(Large), &Stream(Small), &Multi, &Script, &Series];
    for kind in strings.into_iter().chain(others) {
        let sequence = written(&mut client, kind, 1);
        execute(&mut client, &sequence);
        client.call(&sequence.next_write().0).unwrap();
        assert_eq!(passes(&mut client, &sequence), [false; 3], "{sequence:?}");
    }
}

#[test]
fn a_torn_write_fails_the_check() {
    let (_cluster, mut client) = single_server();
    for kind in [&Multi as &dyn Kind, &Script, &Series] {
        for writes in [0, 1] {
            let sequence = written(&mut client, kind, writes);
            execute(&mut client, &sequence);
            client.call(&Request::Command(format!("RPOP {}:list", sequence.key))).unwrap();
            assert_eq!(passes(&mut client, &sequence), [false; 3], "{sequence:?}");
        }
    }
}

#[test]
fn a_write_of_unknown_outcome_must_stay_once_it_was_seen() {
    let (_cluster, mut client) = single_server();
    let [_, _, mut unknown] = outcomes(&written(&mut client, &RedisCounter, 1));
    execute(&mut client, &unknown);
    unknown.check(&mut client).unwrap();
    client.call(&Request::Command(format!("DECR {}", unknown.key))).unwrap();
    unknown.check(&mut client).unwrap_err();
}

#[test]
fn a_workload_notices_lost_data_by_its_check_and_by_its_replies() {
    let (cluster, mut client) = single_server();
    let nodes = [cluster.lb_client()];
    let mut workload = Workload::start(&nodes);
    workload.check(&nodes).unwrap();
    client.call(&Request::Command("FLUSHALL".to_owned())).unwrap();
    workload.check(&nodes).unwrap_err();
    assert!(workload.write_round().unwrap_err().contains("a wrong reply"));
}

#[test]
fn series_take_several_entries_and_only_large_collections_are_trees() {
    let (cluster, mut client) = single_server();
    let small: [&dyn Kind; 5] =
        [&List(Small), &Set(Small), &SortedSet(Small), &Hash(Small), &Stream(Small)];
    let large: [&dyn Kind; 5] =
        [&List(Large), &Set(Large), &SortedSet(Large), &Hash(Large), &Stream(Large)];
    let mut write = |kind| written(&mut client, kind, ROUNDS_FOR_ALL_COMMANDS).key;
    let [small, large] = [small, large].map(|kinds| kinds.map(&mut write));
    write(&Series);
    cluster.wait_until_level();
    let log = cluster.store("log store-data/srv-1 --all").expect(0).out;
    // The last part is printed as the whole transaction, so these have at least three.
    assert_eq!(log.matches("(part 1 of a transaction)").count(), ROUNDS_FOR_ALL_COMMANDS);
    let is_tree =
        |key: String| log.lines().any(|line| line.contains(&key) && line.contains("(edit"));
    assert_eq!(small.map(is_tree), [false; 5]);
    assert_eq!(large.map(is_tree), [true; 5]);
}

/// The outcome of a `MULTI` at a node that sends these bytes, and closes the connection.
fn outcome_of_multi(sent: &str) -> Result<String, Failure> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = Client::connect(listener.local_addr().unwrap()).unwrap();
    let _connections = [(); 2].map(|()| {
        let (mut connection, _) = listener.accept().unwrap();
        connection.write_all(sent.as_bytes()).unwrap();
        connection.shutdown(Shutdown::Write).unwrap();
        connection
    });
    client.call(&Request::Multi(vec!["INCR a".to_owned()]))
}

#[test]
fn errors_and_closed_connections_are_classified_correctly() {
    let at_exec = |sent: &str| outcome_of_multi(&format!("+OK\r\n+QUEUED\r\n{sent}"));
    for sent in ["-TRYAGAIN no leader, not executed\r\n", "-LOADING no leader\r\n"] {
        assert!(matches!(at_exec(sent), Err(Failure::Refused(_))), "{sent}");
        assert!(matches!(outcome_of_multi(sent), Err(Failure::Refused(_))), "{sent}");
    }
    for sent in ["-UNKNOWN timeout, outcome unknown\r\n", "", "*1\r\n:"] {
        assert!(matches!(at_exec(sent), Err(Failure::Unknown(_))), "{sent}");
    }
    assert_eq!(at_exec("-ERR anything else\r\n").unwrap(), "-ERR anything else");
}
