//! Tests linearizable reads. The test cluster checks that every read sees all entries that were
//! acknowledged before the read began.

use raft::{Change, HardState, Message};

use super::support::{World, alone, append, id, info, message, output};

const HEARTBEAT_US: u64 = 50_000;
const TIMEOUT_MAX_US: u64 = 400_000;
const LEASE_US: u64 = 200_000;

fn led(lease: bool) -> World {
    let mut world = World::new(1, 3, move |config| {
        (config.lease_reads, config.lease_us) = (lease, LEASE_US);
    });
    world.campaign(1);
    world.settle_leader();
    world.run_for(HEARTBEAT_US + 5_000);
    world
}

#[test]
fn reads_in_one_turn_share_a_heartbeat_round() {
    let mut world = led(false);
    let before = world.messages;
    world.with(1, |node, now| (0..100).for_each(|request| node.read(now, 1_000 + request)));
    world.run_for(1_000);
    assert_eq!(world.reads_served, 100);
    assert_eq!(world.messages - before, 4, "a heartbeat and its answer for each peer");
}

#[test]
fn a_round_does_not_rely_on_a_follower_that_has_entries_to_sync() {
    let mut world = led(false);
    world.read(1);
    world.run_for(1_000);
    let messages_of_a_read = |world: &mut World| {
        let before = world.messages;
        let read = world.read(1);
        world.run_for(1_000);
        assert!(world.is_answered(read));
        world.messages - before
    };
    assert_eq!(messages_of_a_read(&mut world), 2);
    world.filter =
        Some(Box::new(|envelope| !matches!(envelope.message, Message::AppendReply { .. })));
    world.propose(1, 5).unwrap();
    world.run_for(2_000);
    assert_eq!(messages_of_a_read(&mut world), 4);
}

#[test]
fn reads_that_come_during_a_round_wait_for_the_next() {
    let mut world = led(false);
    let first = world.read(1);
    world.run_for(100);
    let second = world.read(1);
    world.run_for(150);
    assert!(world.is_answered(first) && !world.is_answered(second));
    world.run_for(200);
    assert!(world.is_answered(second));
}

#[test]
fn later_round_starts_without_waiting_and_confirms_earlier_reads() {
    for replica in [1, 2] {
        let mut world = led(false);
        world.filter =
            Some(Box::new(|envelope| !matches!(envelope.message, Message::HeartbeatReply { .. })));
        let first = world.read(replica);
        world.run_for(1_000);
        assert!(!world.is_answered(first));
        world.heal();
        world.read(replica);
        world.run_for(500);
        assert_eq!(world.reads_served, 2, "at replica {replica}");
    }
}

#[test]
fn read_index_reply_does_not_confirm_later_reads() {
    let mut world = led(false);
    let first = world.read(2);
    world.run_for(250);
    let second = world.read(2);
    world.run_for(200);
    assert!(world.is_answered(first) && !world.is_answered(second));
    world.run_for(250);
    assert!(world.is_answered(second), "it has taken no longer than the first");
}

#[test]
fn overlapping_rounds_have_a_bounded_rate() {
    let mut world = led(false);
    let before = world.messages;
    for _ in 0..100 {
        world.read(1);
        world.run_for(10);
    }
    world.run_for(500);
    assert_eq!(world.reads_served, 100);
    assert!(world.messages - before <= 7 * 4, "{} messages", world.messages - before);
}

#[test]
fn a_new_leader_reads_only_after_its_first_commit() {
    let mut world = led(false);
    world.propose(1, 5).unwrap();
    world.run_for(1_000);
    world.crash(id(1));
    world.filter =
        Some(Box::new(|envelope| !matches!(envelope.message, Message::AppendReply { .. })));
    world.campaign(2);
    world.run_for(5_000);
    assert_eq!(world.leader(), Some(2));
    let read = world.read(2);
    world.run_for(2 * HEARTBEAT_US);
    assert!(!world.is_answered(read), "it may not know of the last commit");
    assert_eq!(world.node(2).unconfirmed_read_index(), None);
    world.heal();
    world.run_for(2 * HEARTBEAT_US);
    assert!(world.is_answered(read) && world.reads_served == 1);
}

#[test]
fn deposed_leader_fails_reads() {
    for lease in [false, true] {
        let mut world = led(lease);
        world.cut_off(1);
        // After the lease has ended, and before the leader steps down.
        world.run_for(250_000);
        let read = world.read(1);
        world.run_for(2 * TIMEOUT_MAX_US);
        assert!(world.is_answered(read));
        assert_eq!((world.reads_served, world.reads_failed), (0, 1), "lease: {lease}");
    }
}

#[test]
fn lease_read_sends_no_messages() {
    let mut world = led(true);
    let before = world.messages;
    world.read(1);
    assert_eq!((world.reads_served, world.messages), (1, before));
}

#[test]
fn enabling_leases_takes_effect_only_after_a_heartbeat() {
    let mut world = led(false);
    world.with(1, |node, _| node.set_lease_reads(true));
    let read = world.read(1);
    assert!(!world.is_answered(read), "no follower has promised anything");
    world.run_for(2 * HEARTBEAT_US);
    let read = world.read(1);
    assert!(world.is_answered(read));
    world.with(1, |node, _| node.set_lease_reads(false));
    let read = world.read(1);
    assert!(!world.is_answered(read));
}

#[test]
fn a_transfer_ends_the_lease() {
    let mut world = led(true);
    world.filter = Some(Box::new(|envelope| {
        !matches!(envelope.message, Message::TimeoutNow | Message::HeartbeatReply { .. })
    }));
    world.with(1, |node, now| node.transfer(now, Some(id(2)))).unwrap();
    let read = world.read(1);
    world.run_for(10_000);
    assert!(!world.is_answered(read), "somebody may be leading already");
}

/// Elects replica 2 while replica 1 is cut off, but has a lease. The test cluster checks that no
/// read of replica 1 is stale.
fn depose_and_read(world: &mut World) {
    world.campaign(2);
    world.run_for(5_000);
    assert_eq!(world.leader(), Some(2));
    world.propose(2, 5).unwrap();
    let before = world.acknowledged;
    for _ in 0..LEASE_US / 10_000 {
        world.read(1);
        world.run_for(10_000);
    }
    assert!(world.reads_served >= 10, "replica 1 had a lease");
    assert!(world.acknowledged > before, "replica 2 commits after it");
}

#[test]
fn new_leader_commits_only_after_the_old_lease_expires() {
    let mut world = led(true);
    world.cut_off(1);
    depose_and_read(&mut world);
}

#[test]
fn voters_that_restart_do_not_forget_a_lease() {
    let mut world = led(true);
    world.cut_off(1);
    for voter in [2, 3] {
        world.crash(id(voter));
        world.restart(id(voter));
    }
    depose_and_read(&mut world);
}

#[test]
fn transfer_target_does_not_wait_for_the_lease_to_expire() {
    let mut world = led(true);
    world.with(1, |node, now| node.transfer(now, Some(id(2)))).unwrap();
    world.run_for(5_000);
    assert_eq!(world.leader(), Some(2));
    let before = world.acknowledged;
    world.propose(2, 5).unwrap();
    world.run_for(5_000);
    assert!(world.acknowledged > before);
}

#[test]
fn followers_and_learners_read_through_the_leader() {
    let mut world = led(false);
    let next = world.node(1).membership().next_id;
    world.with(1, |node, now| node.change(now, Change::AddLearner { info: info("l") })).unwrap();
    world.add(id(next), raft::Membership::default());
    world.run_for(2 * HEARTBEAT_US);
    world.propose(1, 5).unwrap();
    world.run_for(1_000);
    let reads = [world.read(2), world.read(3), world.read(next)];
    world.run_for(1_000);
    assert!(reads.iter().all(|&read| world.is_answered(read)));
    assert_eq!(world.reads_served, 3);
    let status = world.node(2).status();
    assert_eq!(status.applied, world.node(1).commit(), "the answer also says what is committed");
}

#[test]
fn read_index_request_is_retried_after_a_lost_reply() {
    let mut world = led(false);
    let mut lost = false;
    world.filter = Some(Box::new(move |envelope| {
        let answer = matches!(envelope.message, Message::ReadIndexReply { .. });
        !answer || core::mem::replace(&mut lost, true)
    }));
    let read = world.read(2);
    world.run_for(2 * HEARTBEAT_US + 5_000);
    assert!(world.is_answered(read) && world.reads_served == 1);
}

#[test]
fn follower_read_completes_after_a_leader_change() {
    let mut world = led(false);
    world.crash(id(1));
    let read = world.read(2);
    world.campaign(3);
    world.run_for(10_000);
    assert_eq!(world.leader(), Some(3));
    world.run_for(HEARTBEAT_US);
    assert!(world.is_answered(read) && world.reads_served == 1);
}

#[test]
fn without_a_leader_reads_fail() {
    let mut world = led(false);
    world.cut_off(2);
    let read = world.read(2);
    world.run_for(2 * TIMEOUT_MAX_US);
    assert!(world.is_answered(read));
    world.read(2);
    assert_eq!((world.reads_served, world.reads_failed), (0, 2));
}

#[test]
fn read_request_ids_differ_across_restarts() {
    let requests: std::collections::BTreeSet<u64> = (0..100)
        .map(|seed| {
            let mut node = alone(3, seed, HardState::default(), Vec::new());
            node.step(0, message(2, 1, append(1, (0, 0), Vec::new())));
            let mark = output(&mut node).persist.unwrap().mark;
            node.synced(0, mark);
            node.read(0, 7);
            let asked =
                output(&mut node).send.into_iter().find_map(|envelope| match envelope.message {
                    Message::ReadIndex { request } => Some(request),
                    _ => None,
                });
            asked.unwrap()
        })
        .collect();
    assert_eq!(requests.len(), 100);
}

#[test]
fn a_follower_that_serves_reads_learns_of_a_commit_at_once() {
    let mut world = led(false);
    world.read(2);
    world.run_for(1_000);
    let index = world.propose(1, 5).unwrap();
    world.run_for(2_000);
    assert_eq!([1, 2, 3].map(|id| world.node(id).commit()), [index, index, index - 1]);
    let before = world.messages;
    world.run_for(10_000);
    assert_eq!(world.messages, before, "it is told once");
}
