//! Tests the fast election that follows when replicas detect that the leader's process has exited.

use raft::RoleKind;

use super::support::{World, id, role};

const HEARTBEAT_US: u64 = 50_000;
const TIMEOUT_MAX_US: u64 = 400_000;

/// A cluster of `voters`, led by 1, with an entry that all have.
fn led(seed: u64, voters: u64) -> World {
    let mut world = World::new(seed, voters, |_| {});
    world.campaign(1);
    world.settle_leader();
    world.propose(1, 5).unwrap();
    world.run_for(2 * HEARTBEAT_US);
    world
}

/// The time until another replica leads. The first election must succeed.
fn gap_us(world: &mut World) -> u64 {
    let from = world.now;
    let term = world.node(2).term();
    assert!(world.run_until(TIMEOUT_MAX_US, |world| world.leader().is_some()));
    assert_eq!(world.node(world.leader().unwrap()).term(), term + 1);
    world.now - from
}

#[test]
fn followers_elect_immediately_after_detecting_leader_exit() {
    for seed in 0..20 {
        for voters in [3, 5, 7] {
            let mut world = led(seed, voters);
            world.crash(id(1));
            for node in 2..=voters {
                assert!(world.sees_end_of(node, 1));
                world.run_for(150);
            }
            // Two round trips of 200 us and two syncs, and one repetition for replicas that had not
            // noticed in time.
            let gap = gap_us(&mut world);
            assert!(gap < 1_500 + HEARTBEAT_US / 16, "{gap} us with {voters} voters");
            assert_eq!(world.leader(), Some(2));
        }
    }
}

#[test]
fn follower_with_the_longer_log_is_elected_quickly() {
    let mut world = led(1, 3);
    world.cut_off(2);
    world.propose(1, 6).unwrap();
    world.run_for(1_000);
    world.crash(id(1));
    world.heal();
    assert!(world.sees_end_of(2, 1));
    assert!(world.sees_end_of(3, 1));
    let gap = gap_us(&mut world);
    assert!(gap < HEARTBEAT_US / 2, "{gap} us");
    assert_eq!(world.leader(), Some(3));
}

#[test]
fn election_is_quick_when_the_first_candidate_is_also_down() {
    let mut world = led(1, 5);
    world.crash(id(1));
    world.crash(id(2));
    for node in 3..=5 {
        assert!(world.sees_end_of(node, 1));
    }
    let from = world.now;
    let term = world.node(3).term();
    assert!(world.run_until(TIMEOUT_MAX_US, |world| world.leader().is_some()));
    let gap = world.now - from;
    assert!(gap < HEARTBEAT_US / 2, "{gap} us");
    assert_eq!((world.leader(), world.node(3).term()), (Some(3), term + 1));
}

#[test]
fn sole_detector_waits_until_the_others_stop_trusting_the_leader() {
    let mut world = led(1, 3);
    world.crash(id(1));
    assert!(world.sees_end_of(3, 1));
    // The other replica refuses as long as it must, in case the leader is alive, but no longer.
    let gap = gap_us(&mut world);
    assert!(gap < TIMEOUT_MAX_US / 2 + HEARTBEAT_US / 4, "{gap} us");
}

#[test]
fn false_exit_report_at_one_follower_keeps_the_leader() {
    let mut world = led(1, 3);
    let term = world.node(1).term();
    for node in [2, 3] {
        assert!(world.sees_end_of(node, 1));
        assert_eq!(world.node(node).leader(), None);
        world.run_for(2 * HEARTBEAT_US);
        assert_eq!(world.node(node).leader(), Some(id(1)));
        assert_eq!(world.node(node).exited_leader(), None);
    }
    world.run_for(2 * TIMEOUT_MAX_US);
    assert_eq!((world.leader(), world.node(1).term()), (Some(1), term));
}

#[test]
fn false_exit_report_at_all_followers_causes_one_election() {
    let mut world = led(1, 3);
    let term = world.node(1).term();
    assert!(world.sees_end_of(2, 1));
    assert!(world.sees_end_of(3, 1));
    world.run_for(HEARTBEAT_US);
    assert_eq!((world.leader(), world.node(1).term()), (Some(2), term + 1));
    assert_eq!(role(&world, 1), RoleKind::Follower);
    world.run_for(2 * TIMEOUT_MAX_US);
    assert_eq!((world.leader(), world.node(1).term()), (Some(2), term + 1));
}

#[test]
fn exit_report_is_ignored_unless_it_names_the_current_leader() {
    let mut world = led(1, 3);
    let term = world.node(2).term();
    assert!(!world.sees_end_of(2, 3), "does not lead");
    assert!(!world.sees_end_of(1, 1), "leads itself");
    assert!(!world.with(2, |node, now| node.leader_gone(now, id(1), term - 1)), "another term");
    assert!(!world.with(2, |node, now| node.leader_gone(now, id(1), term + 1)), "another term");
    assert_eq!(world.node(2).leader(), Some(id(1)));
}

#[test]
fn high_latency_does_not_split_the_vote() {
    // The second replica begins before it hears from the first one.
    for seed in 0..20 {
        let mut world = led(seed, 3);
        world.weather.delay_us = (14_000, 16_000);
        world.crash(id(1));
        assert!(world.sees_end_of(2, 1));
        assert!(world.sees_end_of(3, 1));
        let gap = gap_us(&mut world);
        assert!(gap < 4 * 16_000 + 1_000, "{gap} us for two round trips");
        assert_eq!(world.leader(), Some(2));
    }
}

#[test]
fn candidate_that_cannot_win_does_not_block_the_election() {
    // Replica 2 receives no answers.
    let mut world = led(1, 5);
    world.crash(id(1));
    world.cut.extend((3..=5).map(|node| (id(node), id(2))));
    for node in 2..=5 {
        assert!(world.sees_end_of(node, 1));
    }
    let from = world.now;
    assert!(world.run_until(2 * TIMEOUT_MAX_US, |world| world.leader().is_some()));
    assert!(world.now - from < TIMEOUT_MAX_US + HEARTBEAT_US, "{} us", world.now - from);
    assert_ne!(world.leader(), Some(2));
}

#[test]
fn campaigns_slow_to_the_normal_rate_without_a_majority() {
    let mut world = led(1, 5);
    for node in [1, 2, 3] {
        world.crash(id(node));
    }
    for node in [4, 5] {
        assert!(world.sees_end_of(node, 1));
    }
    world.run_for(TIMEOUT_MAX_US);
    let before = world.messages;
    world.run_for(10 * TIMEOUT_MAX_US);
    // Two candidates that each ask four others in every heartbeat.
    let most = 2 * 4 * 2 * 10 * TIMEOUT_MAX_US / HEARTBEAT_US;
    assert!(world.messages - before < most, "{}", world.messages - before);
    assert_eq!(world.leader(), None);
}
