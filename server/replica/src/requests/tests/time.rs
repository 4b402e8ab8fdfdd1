//! Tests that the cluster time follows the clocks of a majority, and keeps running when they go
//! backward or disagree.

use cluster::control::OrderOutcome;

use super::expiry::lives;
use super::{Cluster, Kind, hit, set};

const DAY_MS: i64 = 86_400_000;

/// Asserts that a TTL of one second expires on time.
fn expect_a_ttl_to_run(cluster: &mut Cluster) {
    cluster.play(2, &lives("brief", 1)).expect("STORED\r\n");
    cluster.advance_ms(990);
    cluster.play(3, "get brief\r\n").expect(&hit("brief", "x"));
    cluster.advance_ms(20);
    cluster.play(3, "get brief\r\n").expect("END\r\n");
}

/// Asserts that an item expires at the Unix time that it was given.
fn expect_unix_time(cluster: &mut Cluster) {
    let at_s = cluster.now().wall_ms / 1000 + 2;
    cluster.play(2, &lives("dated", at_s.cast_signed())).expect("STORED\r\n");
    cluster.advance_ms(at_s * 1000 - cluster.now().wall_ms - 20);
    cluster.play(3, "get dated\r\n").expect(&hit("dated", "x"));
    cluster.advance_ms(40);
    cluster.play(3, "get dated\r\n").expect("END\r\n");
}

fn reset(cluster: &mut Cluster) -> OrderOutcome {
    let now = cluster.now_at(1);
    cluster.driver(1).local.reset_time(now);
    cluster.run();
    cluster.driver(1).local.reset_time(now)
}

#[test]
fn one_wrong_clock_does_no_harm() {
    for (server, ahead_ms) in [(1, DAY_MS), (1, -DAY_MS), (2, DAY_MS), (2, -DAY_MS), (1, 5_000)] {
        let mut cluster = Cluster::led(3);
        cluster.play(1, &lives("k", 60));
        for ahead_ms in [ahead_ms, 0] {
            cluster.set_ahead(server, ahead_ms);
            cluster.play(1, &set("j", "1")).expect("STORED\r\n");
            expect_a_ttl_to_run(&mut cluster);
            expect_unix_time(&mut cluster);
            cluster.play(server, "get k\r\n").expect(&hit("k", "x"));
        }
    }
}

#[test]
fn a_wrong_clock_does_no_harm_after_a_failover_either() {
    for (server, ahead_ms) in [(2, DAY_MS), (2, -DAY_MS), (3, DAY_MS), (3, -DAY_MS)] {
        let mut cluster = Cluster::led(3);
        cluster.set_ahead(server, ahead_ms);
        cluster.play(1, &lives("k", 60));
        cluster.advance_ms(500);
        cluster.isolate(1);
        cluster.advance_ms(2_000);
        expect_a_ttl_to_run(&mut cluster);
        expect_unix_time(&mut cluster);
        cluster.play(server, "get k\r\n").expect(&hit("k", "x"));
    }
}

#[test]
fn a_new_leader_stamps_nothing_before_a_majority_has_told_its_clocks() {
    let mut cluster = Cluster::new(3);
    cluster.set_ahead(1, DAY_MS);
    cluster.hold(Kind::Time);
    cluster.elect(1);
    let write = cluster.play(1, &set("k", "1"));
    write.expect_none();
    cluster.release(1);
    write.expect("STORED\r\n");
    assert!(cluster.driver(1).local.keystore.clock_ms().abs_diff(cluster.now().wall_ms) < 5);
}

#[test]
fn cluster_time_follows_majority_forward_and_can_be_reset() {
    let mut cluster = Cluster::led(3);
    (1..=3).for_each(|server| cluster.set_ahead(server, DAY_MS));
    cluster.advance_ms(300);
    cluster.play(1, &lives("k", 10));
    assert!(cluster.driver(1).local.keystore.clock_ms() > cluster.now().wall_ms + 86_000_000);
    (1..=3).for_each(|server| cluster.set_ahead(server, 0));
    expect_a_ttl_to_run(&mut cluster);
    assert!(cluster.driver(2).local.clock.behind_ms().abs_diff(86_400_000) < 100);

    assert!(matches!(reset(&mut cluster), OrderOutcome::Done(_)));
    expect_a_ttl_to_run(&mut cluster);
    cluster.play(3, "mg k t\r\n").expect("HD t8\r\n");
    assert!(cluster.driver(2).local.clock.behind_ms() < 100);
    // The next leader continues from the reset time.
    cluster.isolate(1);
    cluster.advance_ms(2_000);
    expect_unix_time(&mut cluster);
    cluster.play(3, "get k\r\n").expect(&hit("k", "x"));
}

#[test]
fn a_reset_needs_clocks_that_agree_and_changes_nothing_without_need() {
    let mut cluster = Cluster::led(3);
    let before = cluster.last_index(1);
    assert!(matches!(reset(&mut cluster), OrderOutcome::Done(_)));
    (1..=3).for_each(|server| cluster.set_ahead(server, -DAY_MS * server.cast_signed()));
    cluster.advance_ms(300);
    assert!(matches!(reset(&mut cluster), OrderOutcome::Refused(_)));
    assert_eq!(cluster.last_index(1), before);
}

#[test]
fn unix_times_follow_corrected_clocks_without_a_reset() {
    let mut cluster = Cluster::led(3);
    // In the second round, all clocks are set back by mistake and then corrected.
    for ahead_ms in [DAY_MS, -DAY_MS] {
        (1..=3).for_each(|server| cluster.set_ahead(server, ahead_ms));
        cluster.advance_ms(500);
        cluster.play(1, &lives("k", 60));
        (1..=3).for_each(|server| cluster.set_ahead(server, 0));
        cluster.advance_ms(500);
        expect_unix_time(&mut cluster);
        expect_a_ttl_to_run(&mut cluster);
        cluster.play(3, "get k\r\n").expect(&hit("k", "x"));
    }
    cluster.isolate(1);
    cluster.advance_ms(2_000);
    expect_unix_time(&mut cluster);
}
