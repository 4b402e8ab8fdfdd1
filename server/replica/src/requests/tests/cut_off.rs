//! Tests for leaders that are cut off from the other servers, but not from their clients.

use super::*;

/// The time until a leader is certain to be cut off: the maximum election timeout, one heartbeat
/// interval until it is checked, two more heartbeat intervals, and two clock steps.
const CERTAIN_MS: u64 = 400 + 50 + 100 + 20;

#[test]
fn cut_off_leader_fails_pending_and_new_requests() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("n", "0")).expect("STORED\r\n");
    cluster.isolate(1);
    let [write, read] = ["incr n 1\r\n", "get n\r\n"].map(|text| cluster.play(1, text));
    cluster.elect(2);
    cluster.advance_ms(350);
    write.expect_none();
    read.expect_none();
    cluster.advance_ms(CERTAIN_MS - 350);
    write.expect(UNKNOWN);
    read.expect(NO_LEADER);
    for text in ["incr n 1\r\n", "get n\r\n"] {
        cluster.play(1, text).expect(NO_LEADER);
    }
    cluster.heal();
    cluster.advance_ms(200);
    cluster.play(1, "incr n 10\r\n").expect("10\r\n");
    cluster.play(2, "get n\r\n").expect(&hit("n", "10"));
}

#[test]
fn proposed_write_is_reported_as_unknown_when_cut_off() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("n", "0")).expect("STORED\r\n");
    let answer = cluster.ask(1, "incr n 1\r\nget n\r\n");
    cluster.turn(1);
    // The followers receive the entry, but the leader never gets their acknowledgements.
    cluster.isolate(1);
    cluster.run();
    cluster.elect(2);
    cluster.advance_ms(CERTAIN_MS);
    answer.expect(&[UNKNOWN, NO_LEADER].concat());
    cluster.play(2, "get n\r\n").expect(&hit("n", "1"));
}

#[test]
fn write_of_client_waiting_through_outage_is_kept_until_decided() {
    // The client sends its write either to the leader or to a follower.
    for (asked, is_replaced) in [(1, false), (1, true), (2, false)] {
        let mut cluster = Cluster::led(3);
        cluster.play(asked, &set("n", "0")).expect("STORED\r\n");
        cluster.isolate(1);
        cluster.isolate(2);
        let presence = Arc::new(());
        let answer = cluster.hand_over(asked, requests("incr n 1\r\n"), |batch| {
            batch.set_outage_wait(&presence, frontend::MAX_PAUSE);
        });
        cluster.advance_ms(10_000);
        answer.expect_none();
        cluster.heal();
        if is_replaced {
            cluster.isolate(1);
            cluster.elect(2);
            cluster.heal();
        }
        cluster.advance_ms(3000);
        // If the write is refused as not executed, the client's connection would resend it.
        let count = if answer.text().as_deref() == Some(NO_LEADER) { "0" } else { "1" };
        answer.expect(if count == "0" { NO_LEADER } else { "1\r\n" });
        cluster.play(3, "get n\r\n").expect(&hit("n", count));
    }
}

#[test]
fn short_partition_fails_no_request() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("n", "0")).expect("STORED\r\n");
    cluster.isolate(1);
    let [write, read] = ["incr n 1\r\n", "get k\r\n"].map(|text| cluster.play(1, text));
    cluster.advance_ms(200);
    cluster.heal();
    cluster.advance_ms(200);
    write.expect("1\r\n");
    read.expect("END\r\n");
}

#[test]
fn deposed_leader_forwards_pending_requests_to_new_leader() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("n", "0")).expect("STORED\r\n");
    cluster.isolate(1);
    cluster.elect(2);
    while cluster.driver(1).node().is_leader() {
        cluster.advance_ms(10);
    }
    let answer = cluster.play(1, "incr n 1\r\n");
    answer.expect_none();
    cluster.heal();
    cluster.advance_ms(200);
    answer.expect("1\r\n");
}

#[test]
fn isolated_follower_keeps_requests_for_next_leader() {
    let mut cluster = Cluster::led(3);
    cluster.isolate(3);
    cluster.advance_ms(1000);
    let answer = cluster.play(3, &set("k", "v"));
    cluster.advance_ms(400);
    answer.expect_none();
    cluster.heal();
    cluster.advance_ms(400);
    answer.expect("STORED\r\n");
}
