//! Tests for the integrity checks with which replicas compare their data.

use raft::NodeId;

use super::*;
use crate::requests::{Actions, IntegrityOptions};

const INTERVAL_MS: u64 = 10_000;

/// Returns a cluster that holds some keys and has passed one integrity check.
fn agreed(count: u64) -> Cluster {
    let mut cluster = Cluster::led(count);
    for key in ["a", "b", "c"] {
        cluster.play(1, &set(key, "value")).expect("STORED\r\n");
    }
    cluster.advance_ms(INTERVAL_MS);
    for id in 1..=count {
        assert!(agreed_index(&mut cluster, id) > 0, "server {id} has heard the verdict");
    }
    cluster
}

fn stat(cluster: &mut Cluster, id: u64, name: &str) -> u64 {
    let stats = cluster.play(id, "stats raft\r\n").text().unwrap();
    let line = stats.lines().find_map(|line| line.strip_prefix(&format!("STAT {name} ")));
    line.unwrap().parse().unwrap()
}

fn agreed_index(cluster: &mut Cluster, id: u64) -> u64 {
    stat(cluster, id, "integrity_agreed_index")
}

/// Flips a bit of the item under `key` in one server's memory, and then overwrites the item. From
/// then on, that server's digest differs from the others'.
fn rot(cluster: &mut Cluster, id: u64, key: &str) {
    assert!(cluster.driver(id).keystore_mut().corrupt_item(key.as_bytes()));
    cluster.play(1, &set(key, "again")).expect("STORED\r\n");
}

#[test]
fn matching_replicas_pass_and_idle_cluster_runs_no_checks() {
    let mut cluster = agreed(3);
    let first = agreed_index(&mut cluster, 1);
    let last = cluster.last_index(1);
    cluster.advance_ms(5 * INTERVAL_MS);
    assert_eq!(cluster.last_index(1), last, "an idle cluster writes nothing");
    cluster.play(1, &set("d", "1")).expect("STORED\r\n");
    cluster.advance_ms(INTERVAL_MS);
    assert_eq!(cluster.last_index(1), last + 3, "a set, a check, a verdict");
    for id in 1..=3 {
        assert!(agreed_index(&mut cluster, id) > first);
        assert!(cluster.take_failures(id).is_empty());
    }
}

#[test]
fn command_count_triggers_early_check() {
    let mut cluster = agreed(3);
    let options = IntegrityOptions { commands: 5, ..IntegrityOptions::default() };
    cluster.driver(1).local.set_integrity(options);
    let before = agreed_index(&mut cluster, 2);
    for _ in 0..5 {
        cluster.play(1, &set("k", "1")).expect("STORED\r\n");
    }
    cluster.advance_ms(1500);
    assert!(agreed_index(&mut cluster, 2) > before);
}

#[test]
fn checks_go_on_while_prefixes_are_deleted_all_the_time() {
    let mut cluster = agreed(3);
    // Store so many items that a sweep takes longer than the interval between deletes.
    for hundred in 0..60 {
        let sets: String = (0..100).map(|key| set(&format!("kept/{hundred}/{key}"), "x")).collect();
        cluster.play(1, &sets).expect(&"STORED\r\n".repeat(100));
    }
    let before = agreed_index(&mut cluster, 3);
    for _ in 0..INTERVAL_MS / 5 {
        cluster.play(1, &set("user/1", "value")).expect("STORED\r\n");
        cluster.play(2, "mx user/\r\n").expect("HD\r\n");
        cluster.advance_ms(10);
        assert!(!cluster.driver(1).local.keystore.is_settled());
    }
    for id in 1..=3 {
        assert!(agreed_index(&mut cluster, id) > before, "server {id}");
        assert!(cluster.take_failures(id).is_empty(), "server {id}");
    }
}

#[test]
fn divergent_follower_detects_failure_from_verdict() {
    for culprit in [2, 3] {
        let mut cluster = agreed(3);
        rot(&mut cluster, culprit, "a");
        cluster.advance_ms(INTERVAL_MS);
        for id in 1..=3 {
            let failures = cluster.take_failures(id);
            assert_eq!(failures.len(), usize::from(id == culprit), "server {id}");
            assert!(failures.iter().all(|failure| failure.own != failure.agreed));
        }
        assert_eq!(stat(&mut cluster, culprit, "integrity_failures"), 1);
        assert!(cluster.driver(1).node().is_leader());
    }
}

#[test]
fn a_leader_that_differs_hands_over() {
    let mut cluster = agreed(3);
    rot(&mut cluster, 1, "b");
    cluster.advance_ms(INTERVAL_MS + 1000);
    assert!(!cluster.driver(1).node().is_leader());
    assert_eq!(cluster.take_failures(1).len(), 1);
    assert!(cluster.driver(2).node().is_leader() || cluster.driver(3).node().is_leader());
}

#[test]
fn a_server_that_is_away_does_not_keep_the_others_from_a_verdict() {
    let mut cluster = agreed(3);
    cluster.isolate(3);
    rot(&mut cluster, 2, "c");
    cluster.play(1, &set("d", "1")).expect("STORED\r\n");
    let before = agreed_index(&mut cluster, 1);
    cluster.advance_ms(INTERVAL_MS);
    assert_eq!(agreed_index(&mut cluster, 1), before, "one against one: nobody knows");
    assert!(cluster.take_failures(2).is_empty());
    cluster.heal();
    // Server 3 applies the check late, and its report breaks the tie.
    cluster.advance_ms(INTERVAL_MS);
    assert!(agreed_index(&mut cluster, 1) > before);
    assert!(!cluster.take_failures(2).is_empty());
    assert!(cluster.take_failures(3).is_empty());
}

#[test]
fn disagreement_without_majority_is_counted_and_fails_no_server() {
    let mut cluster = agreed(3);
    rot(&mut cluster, 1, "a");
    assert!(cluster.driver(2).keystore_mut().corrupt_item(b"b"));
    cluster.play(1, &set("b", "again")).expect("STORED\r\n");
    cluster.advance_ms(INTERVAL_MS);
    for id in 1..=3 {
        assert!(cluster.take_failures(id).is_empty(), "server {id}");
    }
    assert_eq!(stat(&mut cluster, 1, "integrity_disagreements"), 1);
    assert!(cluster.driver(1).node().is_leader());
}

#[test]
fn single_server_runs_no_checks() {
    let mut cluster = Cluster::led(1);
    cluster.play(1, &set("a", "1")).expect("STORED\r\n");
    let last = cluster.last_index(1);
    cluster.advance_ms(3 * INTERVAL_MS);
    assert_eq!(cluster.last_index(1), last);
}

#[test]
fn leader_contradicting_committed_entry_is_reported() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("a", "value")).expect("STORED\r\n");
    let now = cluster.now();
    let driver = cluster.driver(2);
    let mut append = |term: u64, index: u64| {
        let entries = vec![raft::Entry { index, term, body: raft::Body::Noop }];
        let prev_index = index - 1;
        let prev_term = 0;
        let commit = 0;
        let read_round = 0;
        let message = raft::Message::Append { prev_index, prev_term, commit, read_round, entries };
        let from = NodeId(3);
        let to = NodeId(2);
        driver.handle_message(now, raft::Envelope { from, to, term: 90, message });
        let mut actions = Actions::default();
        driver.poll_actions(now, &mut actions, |_, _| {});
        actions.contradicted_by
    };
    assert_eq!(append(1, 1), None, "the entry that is committed");
    assert_eq!(append(90, 1), Some(NodeId(3)), "another one");
}
