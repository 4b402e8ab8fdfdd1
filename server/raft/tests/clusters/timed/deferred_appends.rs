//! Tests that a busy leader defers appends to the voters that it does not need for a quorum.

use std::cell::RefCell;
use std::rc::Rc;

use raft::{Index, Time};

use super::support::{World, carries_entries, id};

const HEARTBEAT_US: Time = 50_000;

/// Two messages and a sync.
const ROUND_US: Time = 500;

/// A cluster whose leader, server 1, has a client that writes without a pause.
struct Busy {
    world: World,
    /// The appends that each server was sent, from server 1 on.
    appends: Rc<RefCell<Vec<u64>>>,
}

impl Busy {
    fn new(voters: u64) -> Self {
        let mut world = World::new(1, voters, |_| {});
        (world.weather.delay_us, world.weather.sync_us) = ((100, 100), (300, 300));
        world.campaign(1);
        world.settle_leader();
        world.run_for(HEARTBEAT_US);
        let appends = Rc::new(RefCell::new(vec![0; voters as usize]));
        let counted = Rc::clone(&appends);
        world.filter = Some(Box::new(move |envelope| {
            counted.borrow_mut()[envelope.to.0 as usize - 1] +=
                u64::from(carries_entries(envelope));
            true
        }));
        let mut busy = Busy { world, appends };
        busy.write(100);
        busy
    }

    /// Writes one entry after the other. Returns how long each has taken.
    fn write(&mut self, count: u64) -> Vec<Time> {
        self.appends.borrow_mut().fill(0);
        let write = |number| {
            let began = self.world.now;
            let index = self.world.propose(1, number).unwrap();
            assert!(self.world.run_until(HEARTBEAT_US, |world| world.node(1).commit() >= index));
            self.world.now - began
        };
        (0..count).map(write).collect()
    }

    /// The followers that were sent an append for each of the last `count` writes.
    fn quick(&self, count: u64) -> Vec<u64> {
        let appends = self.appends.borrow();
        (1..).zip(appends.iter()).filter(|(_, sent)| **sent >= count).map(|(to, _)| to).collect()
    }

    fn lag(&self, server: u64) -> Index {
        self.world.node(1).last_index() - self.world.node(server).last_index()
    }
}

#[test]
fn busy_leader_sends_entries_immediately_only_to_a_quorum() {
    for voters in [3, 5] {
        let mut busy = Busy::new(voters);
        assert_eq!(busy.write(200), [ROUND_US; 200], "nobody waits for the others");
        let needed = voters / 2;
        let all: u64 = busy.appends.borrow().iter().sum();
        assert!((200 * needed..=210 * needed).contains(&all), "{:?}", busy.appends);
        assert!((2..=voters).all(|server| busy.lag(server) <= HEARTBEAT_US / 2 / ROUND_US + 1));
        assert!(busy.world.run_until(2 * HEARTBEAT_US, World::has_converged));
    }
}

#[test]
fn lightly_loaded_leader_sends_entries_immediately_to_all() {
    let mut busy = Busy::new(3);
    for _ in 0..20 {
        busy.world.run_for(HEARTBEAT_US / 5);
        busy.write(1);
    }
    busy.write(3);
    assert_eq!(busy.quick(3), [2, 3]);
}

#[test]
fn stalled_disk_briefly_delays_at_most_one_write() {
    for stalls in 1..=3 {
        let mut busy = Busy::new(3);
        busy.world.stuck_disks.insert(id(stalls));
        let times = busy.write(100);
        let late: Vec<_> = times.into_iter().filter(|time| *time > ROUND_US).collect();
        assert!(late.len() <= 1 && late.iter().all(|time| *time <= 5 * ROUND_US), "{late:?}");
    }
}

#[test]
fn appends_are_not_deferred_for_a_follower_serving_reads() {
    let mut busy = Busy::new(3);
    busy.write(10);
    let spared = if busy.lag(2) > busy.lag(3) { 2 } else { 3 };
    assert!(busy.lag(spared) > 0);
    let index = busy.world.node(1).commit();
    busy.world.read(spared);
    assert!(busy.world.run_until(ROUND_US, |world| world.node(spared).last_index() >= index));
    busy.write(5);
    busy.write(20);
    assert_eq!(busy.quick(20), [2, 3]);
}

#[test]
fn transfer_target_receives_deferred_entries_immediately() {
    for successor in [2, 3] {
        let mut busy = Busy::new(3);
        busy.write(10);
        busy.world.with(1, |node, now| node.transfer(now, Some(id(successor)))).unwrap();
        assert!(busy.world.run_until(3 * ROUND_US, |world| !world.node(1).is_leader()));
        assert_eq!(busy.world.settle_leader(), successor);
    }
}

#[test]
fn a_leader_syncs_once_for_each_append() {
    let mut busy = Busy::new(3);
    let first = busy.world.propose(1, 0).unwrap();
    busy.world.run_for(ROUND_US - 100);
    assert_eq!(busy.world.node(1).status().durable, first, "its disk is free again");
    busy.world.propose(1, 1);
    busy.world.run_for(50);
    let last = busy.world.propose(1, 2).unwrap();
    assert!(busy.world.run_until(2 * ROUND_US, |world| world.node(1).status().durable > first));
    assert_eq!(busy.world.node(1).status().durable, last);
}
