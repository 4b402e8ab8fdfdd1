//! Tests elections and leadership transfers, including the cases in which no election may take
//! place.

use raft::{Message, ProposeError, RoleKind, TransferError};

use super::support::{World, id, role};

const HEARTBEAT_US: u64 = 50_000;
const TIMEOUT_MAX_US: u64 = 400_000;

/// Three voters, led by 1.
fn led() -> World {
    let mut world = World::new(1, 3, |_| {});
    world.campaign(1);
    assert_eq!(world.settle_leader(), 1);
    world
}

#[test]
fn explicit_campaign_elects_a_leader_immediately() {
    let mut world = World::new(1, 3, |_| {});
    world.campaign(2);
    world.run_for(2_000);
    assert_eq!(world.leader(), Some(2));
    assert_eq!(world.node(1).leader(), Some(id(2)));
    assert_eq!(world.node(3).leader(), Some(id(2)));
}

#[test]
fn election_timeouts_elect_a_leader() {
    for seed in 0..20 {
        let mut world = World::new(seed, 5, |_| {});
        assert!(world.run_until(5 * TIMEOUT_MAX_US, |world| world.leader().is_some()));
    }
}

/// A candidate needs its own vote and another one, one after the other: up to 1.2 s.
#[test]
fn election_succeeds_when_syncs_exceed_the_timeout() {
    for seed in 0..100 {
        let mut world = World::new(seed, 3 + seed % 2 * 2, |_| {});
        world.weather.sync_us = (300_000, 600_000);
        let is_led = |world: &World| world.leader().is_some();
        assert!(world.run_until(20 * TIMEOUT_MAX_US, is_led), "seed {seed}");
        assert!(world.node(1).term() <= 12, "seed {seed}: term {}", world.node(1).term());
    }
}

#[test]
fn election_timeout_grows_after_repeated_leader_silences() {
    let mut world = led();
    for _ in 0..2 {
        assert!(world.node(3).election_timeouts().1 == TIMEOUT_MAX_US, "once is not usual");
        world.cut_off(3);
        world.run_for(1_000_000);
        world.heal();
        world.run_for(2 * HEARTBEAT_US);
    }
    assert_eq!(world.node(3).election_timeouts(), (1_000_000, 2_000_000));
    assert_eq!(world.leader(), Some(1));
}

#[test]
fn one_voter_elects_itself_and_commits() {
    let mut world = World::new(1, 1, |_| {});
    world.run_for(2 * TIMEOUT_MAX_US);
    assert_eq!(world.leader(), Some(1));
    let index = world.propose(1, 5).unwrap();
    world.run_for(1_000);
    assert_eq!(world.acknowledged, index);
}

#[test]
fn seven_voters_tolerate_three_crashes() {
    let mut world = World::new(1, 7, |_| {});
    world.campaign(1);
    world.settle_leader();
    for node in [1, 2, 3] {
        world.crash(id(node));
    }
    let leader = world.settle_leader();
    let index = world.propose(leader, 5).unwrap();
    world.run_for(HEARTBEAT_US);
    assert_eq!(world.acknowledged, index);
}

#[test]
fn vote_is_not_sent_before_it_is_durable() {
    let mut world = World::new(1, 3, |_| {});
    world.stuck_disks.extend([id(2), id(3)]);
    world.campaign(1);
    // The checker fails if a vote leaves too early.
    world.run_for(100_000);
    assert_eq!(role(&world, 1), RoleKind::Candidate);
    assert_eq!(world.node(2).status().vote, Some(id(1)));
    world.heal();
    world.run_for(HEARTBEAT_US);
    assert_eq!(world.leader(), Some(1));
}

#[test]
fn candidate_requests_votes_only_after_its_own_is_durable() {
    let mut world = World::new(1, 3, |_| {});
    world.stuck_disks.insert(id(1));
    world.campaign(1);
    world.run_for(150_000);
    assert_eq!(world.node(2).term(), 0, "nobody was asked");
    world.heal();
    world.run_for(20_000);
    assert_eq!(world.leader(), Some(1));
}

#[test]
fn rejoining_follower_does_not_depose_the_leader() {
    let mut world = led();
    let term = world.node(1).term();
    world.cut_off(3);
    world.run_for(5 * TIMEOUT_MAX_US);
    assert_eq!(role(&world, 3), RoleKind::Candidate);
    assert_eq!(world.node(3).term(), term, "a pre-vote changes no term");
    world.heal();
    world.run_for(3 * TIMEOUT_MAX_US);
    assert_eq!((world.leader(), world.node(1).term()), (Some(1), term));
    assert_eq!(world.node(3).leader(), Some(id(1)));
}

#[test]
fn follower_with_a_live_leader_rejects_candidates() {
    let mut world = led();
    let term = world.node(1).term();
    world.cut.extend([(id(1), id(3)), (id(3), id(1))]);
    world.run_for(5 * TIMEOUT_MAX_US);
    assert_eq!((world.leader(), world.node(1).term()), (Some(1), term));
}

#[test]
fn follower_with_a_live_leader_ignores_a_candidates_term() {
    let mut world = led();
    let term = world.node(1).term();
    let last = world.node(1).status().last_index;
    let vote = Message::Vote { last_index: last + 5, last_term: term, transfer: false };
    let from_removed = raft::Envelope { from: id(9), to: id(2), term: term + 7, message: vote };
    world.with(2, |node, now| node.step(now, from_removed));
    assert_eq!(world.node(2).term(), term);
    assert_eq!(world.node(2).status().vote, Some(id(1)));
}

#[test]
fn a_leader_without_a_majority_steps_down() {
    let mut world = led();
    world.cut_off(1);
    world.run_for(TIMEOUT_MAX_US + 2 * HEARTBEAT_US);
    assert_ne!(role(&world, 1), RoleKind::Leader);
    world.run_for(3 * TIMEOUT_MAX_US);
    assert!(world.leader().is_some_and(|leader| leader != 1));
}

#[test]
fn candidate_with_a_shorter_log_cannot_win() {
    let mut world = led();
    world.cut_off(3);
    world.propose(1, 5).unwrap();
    world.run_for(HEARTBEAT_US);
    world.heal();
    world.crash(id(1));
    // The hint overrides stickiness, but not the comparison of the logs.
    world.campaign(3);
    world.run_for(5_000);
    assert_ne!(role(&world, 3), RoleKind::Leader);
    world.run_for(4 * TIMEOUT_MAX_US);
    assert_eq!(world.leader(), Some(2));
}

#[test]
fn lost_vote_requests_are_retried() {
    let mut world = World::new(1, 3, |_| {});
    let mut lost = 0;
    world.filter = Some(Box::new(move |envelope| {
        lost += u64::from(matches!(envelope.message, Message::Vote { .. }));
        lost == 0 || lost > 2
    }));
    world.campaign(1);
    world.run_for(HEARTBEAT_US + 5_000);
    assert_eq!(world.leader(), Some(1));
}

#[test]
fn transfer_blocks_proposals_and_moves_leadership() {
    let mut world = led();
    world.propose(1, 5).unwrap();
    world.with(1, |node, now| node.transfer(now, Some(id(3)))).unwrap();
    let refused = world.with(1, |node, now| node.propose(now, super::support::Cmd(6, 1)));
    assert_eq!(refused, Err(ProposeError::Transferring));
    let again = world.with(1, |node, now| node.transfer(now, Some(id(2))));
    assert_eq!(again, Err(TransferError::InProgress { to: id(3) }));
    world.run_for(10_000);
    assert_eq!(world.leader(), Some(3));
}

#[test]
fn transfer_picks_the_most_current_voter_and_survives_message_loss() {
    let mut world = led();
    world.cut_off(2);
    world.propose(1, 5).unwrap();
    world.run_for(HEARTBEAT_US);
    world.heal();
    let mut lost = false;
    world.filter = Some(Box::new(move |envelope| {
        let told = matches!(envelope.message, Message::TimeoutNow);
        !told || core::mem::replace(&mut lost, true)
    }));
    world.with(1, |node, now| node.transfer(now, None)).unwrap();
    world.run_for(HEARTBEAT_US + 10_000);
    assert_eq!(world.leader(), Some(3));
}

#[test]
fn failed_transfer_is_aborted_at_its_deadline() {
    let mut world = led();
    world.cut_off(3);
    world.with(1, |node, now| node.transfer(now, Some(id(3)))).unwrap();
    world.run_for(TIMEOUT_MAX_US - 10_000);
    assert!(world.propose(1, 5).is_none());
    world.run_for(20_000);
    assert!(world.propose(1, 5).is_some());
}
