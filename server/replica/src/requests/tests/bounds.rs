//! Tests for the limits on batches that are parked while there is no leader.

use model::limits::{MAX_PARKED_BATCHES, MAX_PARKED_BYTES};

use super::*;

#[test]
fn parking_refuses_batches_beyond_count_limit() {
    let mut cluster = Cluster::new(1);
    let write = set("k", "v");
    let parked: Vec<_> = (0..MAX_PARKED_BATCHES).map(|_| cluster.ask(1, &write)).collect();
    cluster.ask(1, &[&write, "get k\r\n"].concat()).expect(&[BUSY, BUSY].concat());
    parked[0].expect_none();
    cluster.elect(1);
    assert!(parked.iter().all(|answer| answer.text().as_deref() == Some("STORED\r\n")));
}

#[test]
fn parking_refuses_batches_beyond_byte_limit() {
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
fn parking_capacity_is_freed_by_deadline_and_by_new_leader() {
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
fn parking_limit_applies_to_failed_reads() {
    let mut cluster = Cluster::new(1);
    let parked = cluster.ask_sized(1, &set("k", "v"), MAX_PARKED_BYTES);
    let read = cluster.play(1, "get k\r\n");
    read.expect(BUSY);
    parked.expect_none();
}
