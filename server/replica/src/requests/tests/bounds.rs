//! Tests for the limits on batches that are parked while there is no leader.

use model::limits::{MAX_PARKED_BATCHES, MAX_PARKED_BYTES};

use super::*;

#[test]
fn batches_beyond_the_bound_do_not_wait_for_a_leader() {
    let mut cluster = Cluster::new(1);
    let write = set("k", "v");
    let parked: Vec<_> = (0..MAX_PARKED_BATCHES).map(|_| cluster.ask(1, &write)).collect();
    cluster.ask(1, &[&write, "get k\r\n"].concat()).expect(&[BUSY, BUSY].concat());
    parked[0].expect_none();
    cluster.elect(1);
    assert!(parked.iter().all(|answer| answer.text().as_deref() == Some("STORED\r\n")));
}

#[test]
fn bytes_beyond_the_bound_do_not_wait_for_a_leader() {
    let mut cluster = Cluster::new(1);
    let parked = cluster.ask_sized(1, &set("k", "v"), MAX_PARKED_BYTES - 10);
    cluster.ask_sized(1, &set("k", "v"), 11).expect(BUSY);
    let small = cluster.ask_sized(1, &set("k", "v"), 10);
    parked.expect_none();
    small.expect_none();
    cluster.elect(1);
    parked.expect("STORED\r\n");
    small.expect("STORED\r\n");
}

#[test]
fn room_among_the_parked_comes_back_with_a_deadline_and_with_a_leader() {
    let mut cluster = Cluster::new(3);
    for id in [1, 2, 3] {
        cluster.isolate(id);
    }
    let first = cluster.ask_sized(1, &set("k", "v"), MAX_PARKED_BYTES);
    cluster.advance_ms(PAST_THE_DEADLINE_MS);
    first.expect(NO_LEADER);
    let second = cluster.ask_sized(1, &set("k", "v"), MAX_PARKED_BYTES);
    cluster.ask_sized(1, &set("k", "v"), 1).expect(BUSY);
    cluster.heal();
    cluster.advance_ms(1000);
    second.expect("STORED\r\n");
    assert!(cluster.driver(1).forwarding.parked.is_empty());
}

#[test]
fn reads_that_come_back_to_be_parked_are_bounded_too() {
    let mut cluster = Cluster::new(1);
    let parked = cluster.ask_sized(1, &set("k", "v"), MAX_PARKED_BYTES);
    let read = cluster.play(1, "get k\r\n");
    read.expect(BUSY);
    parked.expect_none();
}
