//! Tests that replicas send a bounded number of messages while they make no progress.
//!
//! Messages have no latency in these tests. An endless exchange of replies is therefore detected,
//! because it keeps the clock from advancing.

use std::cell::Cell;
use std::rc::Rc;

use raft::{Envelope, Message};

use super::support::{Cmd, World, id};

const HEARTBEAT_US: u64 = 50_000;

/// Most messages of three replicas between two heartbeats if nothing happens: a heartbeat and an
/// append or a nudge to each, and the answers, times two.
const MESSAGES_IN_A_HEARTBEAT: u64 = 16;

/// Three replicas on a network without latency, led by 1.
fn instant() -> World {
    let mut world = World::new(1, 3, |_| {});
    world.weather.delay_us = (0, 0);
    world.campaign(1);
    world.settle_leader();
    world.run_for(HEARTBEAT_US);
    world
}

/// Counts the messages for which `counts` is true, from now on.
fn count(world: &mut World, counts: impl Fn(&Envelope<Cmd>) -> bool + 'static) -> Rc<Cell<u64>> {
    let counted = Rc::new(Cell::new(0));
    let counter = Rc::clone(&counted);
    world.filter = Some(Box::new(move |envelope| {
        counter.set(counter.get() + u64::from(counts(envelope)));
        true
    }));
    counted
}

#[test]
fn campaign_of_a_deposed_leader_with_a_slow_disk_causes_no_flood() {
    let mut world = instant();
    world.cut_off(1);
    for number in 0..6 {
        world.propose(1, number);
    }
    world.campaign(2);
    world.run_for(1_000);
    let last = world.node(2).status().last_index;
    assert!(world.node(2).is_leader() && world.node(1).status().last_index > last);
    world.heal();
    world.weather.sync_us = (20_000, 20_000);
    let caught_up = move |world: &World| world.node(1).status().last_index == last;
    assert!(world.run_until(10 * HEARTBEAT_US, caught_up));
    world.stuck_disks.insert(id(1));
    world.campaign(1);
    for number in 0..20 {
        let before = world.messages;
        world.run_for(HEARTBEAT_US);
        let said = world.messages - before;
        assert!(said <= MESSAGES_IN_A_HEARTBEAT, "{said} messages, heartbeat {number}");
    }
    world.heal();
    world.run_for(10 * HEARTBEAT_US);
    let leader = world.settle_leader();
    world.propose(leader, 7).unwrap();
    assert!(world.run_until(1_000_000, World::has_converged));
}

#[test]
fn leader_with_a_stuck_disk_sends_only_at_the_heartbeat_rate() {
    let mut world = instant();
    world.stuck_disks.insert(id(1));
    for number in 0..6 {
        world.propose(1, number);
    }
    world.run_for(HEARTBEAT_US);
    let before = world.messages;
    world.run_for(10 * HEARTBEAT_US);
    assert!(world.messages - before <= 10 * MESSAGES_IN_A_HEARTBEAT);
}

#[test]
fn reads_do_not_trigger_extra_appends_to_a_slow_follower() {
    let mut world = instant();
    world.stuck_disks.insert(id(3));
    world.propose(1, 1).unwrap();
    world.run_for(2 * HEARTBEAT_US);
    let to_3 = |envelope: &Envelope<Cmd>| {
        envelope.to == id(3) && matches!(envelope.message, Message::Append { .. })
    };
    let appends = count(&mut world, to_3);
    for _ in 0..1_000 {
        let read = world.read(1);
        world.run_for(100);
        assert!(world.is_answered(read));
    }
    assert!(appends.get() <= 4, "{} appends in two heartbeats", appends.get());
}

#[test]
fn failing_snapshot_transfer_is_rate_limited() {
    let mut world = instant();
    world.cut_off(3);
    for number in 0..100 {
        world.propose(1, number);
    }
    world.run_for(2 * HEARTBEAT_US);
    world.checkpoint(1, 5);
    world.checkpoint(2, 5);
    world.heal();
    world.full_disks.insert(id(3));
    let begins = |envelope: &Envelope<Cmd>| {
        matches!(envelope.message, Message::SnapshotChunk { offset: 0, .. })
    };
    let begun = count(&mut world, begins);
    world.run_for(20 * HEARTBEAT_US);
    assert!((2..=12).contains(&begun.get()), "began {} times in a second", begun.get());
    world.heal();
    assert!(world.run_until(1_000_000, World::has_converged));
}
