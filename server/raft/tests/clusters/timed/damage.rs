//! Tests replicas that have lost durable entries but know where their log ended. That position is
//! called the *floor*.

use raft::{Entry, Event, HardState, Message, Node, NodeId, Position, RestoredState, RoleKind};

use super::support::{Cmd, Dice, Weather, World, alone, append, command, id, message, output};

/// Replica 1 of three, with two entries of term 1, now in term 4 and below a floor.
fn below(floor: Position) -> Node<Cmd> {
    let entries = || vec![command(1, 1, 1), command(2, 1, 2)];
    let hard_state = HardState { term: 4, vote: None };
    let mut whole = alone(3, 1, hard_state, entries());
    let restored = RestoredState {
        hard_state,
        snapshot: whole.snapshot_meta(0).expect("the first membership"),
        spans: vec![(1, 1)],
        memberships: Vec::new(),
        entries: entries(),
        commit: 0,
        floor: Some(floor),
    };
    output(&mut whole);
    Node::new(0, raft::Config::new(id(1), 1), restored)
}

/// The answer to a request for a vote, once the disk has recorded it.
fn asked(node: &mut Node<Cmd>, term: u64, last: (u64, u64)) -> bool {
    let vote = Message::Vote { last_index: last.0, last_term: last.1, transfer: false };
    node.step(0, message(2, term, vote));
    let mut out = output(node);
    if let Some(persist) = out.persist.take() {
        node.synced(0, persist.mark);
        out.send.extend(output(node).send);
    }
    out.send.iter().any(|sent| matches!(sent.message, Message::VoteReply { granted: true, .. }))
}

#[test]
fn damaged_replica_votes_only_for_logs_that_reach_its_floor() {
    let floor = Position { index: 7, term: 3 };
    for (last, granted) in
        [((2, 1), false), ((9, 2), false), ((6, 3), false), ((7, 3), true), ((3, 4), true)]
    {
        assert_eq!(asked(&mut below(floor), 5, last), granted, "a log that ends at {last:?}");
    }
}

#[test]
fn floor_is_ignored_if_the_log_already_reaches_it() {
    let mut node = below(Position { index: 2, term: 1 });
    assert_eq!((node.floor(), node.status().floor), (None, None));
    assert!(asked(&mut node, 5, (2, 1)));
    node.campaign(0);
    assert_eq!(node.role(), RoleKind::Candidate);
}

#[test]
fn replica_below_its_floor_never_campaigns() {
    let mut node = below(Position { index: 7, term: 3 });
    node.campaign(0);
    assert_eq!((node.role(), node.term()), (RoleKind::Follower, 4));
    for _ in 0..5 {
        node.tick(node.next_deadline());
    }
    let now = node.next_deadline();
    assert_eq!((node.role(), node.term()), (RoleKind::Follower, 4));
    // The leader that it follows cannot make it campaign, either.
    node.step(now, message(2, 4, append(4, (2, 1), Vec::new())));
    node.step(now, message(2, 4, Message::TimeoutNow));
    assert_eq!((node.role(), node.leader()), (RoleKind::Follower, Some(id(2))));
}

#[test]
fn restart_raises_the_term_to_the_floor_term() {
    let node = below(Position { index: 7, term: 6 });
    assert_eq!(node.term(), 6);
}

#[test]
fn floor_clears_when_the_log_reaches_it_by_index_or_term() {
    let in_term = |term, count: u64| (3..3 + count).map(move |at| command(at, term, at));
    let reached = |entries: Vec<Entry<Cmd>>| {
        let mut node = below(Position { index: 7, term: 3 });
        node.step(0, message(2, 4, append(4, (2, 1), entries)));
        let told = output(&mut node).events;
        let told = told.iter().any(|event| matches!(event, Event::FloorReached { .. }));
        assert_eq!(told, node.floor().is_none());
        told
    };
    assert!(!reached(in_term(2, 9).collect()));
    assert!(!reached(in_term(3, 4).collect()));
    assert!(reached(in_term(3, 5).collect()));
    assert!(reached(in_term(4, 1).collect()));
}

#[test]
fn leader_resends_entries_that_a_follower_lost() {
    for (count, all) in [(1, false), (5, false), (100, false), (0, true)] {
        let mut world = World::new(1, 3, |_| {});
        world.campaign(1);
        world.settle_leader();
        for number in 0..20 {
            world.propose(1, number);
        }
        world.run_for(500_000);
        world.checkpoint(1, 3);
        world.damage(id(3), count, all);
        world.restart(id(3));
        let term = world.node(1).term();
        assert!(world.node(3).floor().is_some());
        assert!(world.run_until(2_000_000, World::has_converged), "after {count} entries");
        assert_eq!((world.node(3).floor(), world.node(1).term()), (None, term));
    }
}

/// A cluster whose voters lose data, a minority at a time. It always recovers.
fn live(seed: u64) {
    let mut dice = Dice::new(seed);
    let voters = *[3, 3, 4, 5].get(dice.below(4) as usize).expect("one of four");
    let mut world = World::new(seed, voters, |config| config.max_append_bytes = 500);
    world.weather = Weather {
        loss_permille: dice.below(100),
        duplicate_permille: dice.below(100),
        delay_us: (50, dice.between(60, 20_000)),
        append_us_per_byte: dice.below(3) * 50,
        sync_us: (50, dice.between(60, 30_000)),
        chunk_us: (500, 500),
        batches: dice.between(1, 3) as usize,
    };
    for number in 0..120 {
        world.run_for(dice.between(100, 30_000));
        let node = dice.between(1, voters);
        let up = world.is_up(id(node));
        match dice.below(12) {
            0..6 => {
                if let Some(leader) = world.leader() {
                    world.propose(leader, number);
                }
            }
            6 if up => world.crash(id(node)),
            6..9 if !up => world.restart(id(node)),
            9 if up => world.checkpoint(node, dice.below(10)),
            10 => world.cut_off(node),
            11 => world.heal(),
            // Entries on a majority stay on a majority.
            _ if up && world.below_floor() < (voters as usize - 1) / 2 => {
                world.damage(id(node), dice.between(1, 20), dice.chance(200));
            }
            _ => {}
        }
    }
    world.heal();
    world.weather = Weather::calm();
    for node in (1..=voters).map(NodeId).filter(|node| !world.is_up(*node)).collect::<Vec<_>>() {
        world.restart(node);
    }
    if !world.run_until(10_000_000, |world| world.leader().is_some()) {
        world.dump();
        panic!("nobody leads");
    }
    world.run_for(1_000_000);
    let leader = world.leader().expect("a leader stays");
    world.propose(leader, 9).expect("the leader accepts");
    if !world.run_until(5_000_000, World::has_converged) {
        world.dump();
        panic!("no convergence");
    }
    assert!((1..=voters).all(|node| world.node(node).floor().is_none()));
}

#[test]
fn invariants_hold_when_a_minority_loses_entries() {
    for seed in 0..300 {
        let outcome = std::panic::catch_unwind(|| live(seed));
        assert!(outcome.is_ok(), "seed {seed} failed: see above");
    }
}

/// The disk is slow. While a new term waits to be written, the log's end is replaced and committed.
/// The stream on disk still has the old entries, which must not be marked as committed.
#[test]
fn pending_batch_does_not_record_a_later_commit_index() {
    let hard_state = HardState { term: 1, vote: None };
    let old = (1..=3).map(|index| command(index, 1, index)).collect();
    let mut node = alone(3, 1, hard_state, old);
    node.step(0, message(2, 2, append(2, (1, 1), Vec::new())));
    let mut out = output(&mut node);
    assert!(out.persist.as_ref().is_some_and(|batch| batch.entries.is_empty()));
    let entries = vec![command(2, 2, 7), command(3, 2, 8)];
    let prev_index = 1;
    let prev_term = 1;
    let commit = 3;
    let read_round = 0;
    let replaces = Message::Append { prev_index, prev_term, commit, read_round, entries };
    node.step(0, message(2, 2, replaces));
    node.take_output(0, &mut out);
    assert_eq!(node.commit(), 3);
    let waits = out.persist.take().expect("it stays until the disk takes it");
    assert!(waits.commit < 2, "{}", waits.commit);
    node.take_output(0, &mut out);
    let next = out.persist.take().expect("the new entries");
    assert_eq!((next.entries.len(), next.commit), (2, 3));
}
