//! Tests reads for which the router confirms the leader.

use cluster::forward::{Confirmation, Mandate};
use cluster::ids::ServerId;

use super::super::reads::{ASK_ALL_AFTER, LONE_READ_RETRY_DELAY};
use super::*;

impl World {
    /// Creates a world in which server 0 leads in term 1 and needs `needed` of the two followers
    /// for a majority.
    fn with_quorum(needed: usize) -> World {
        let mut world = World::new(Policy::Leader);
        world.set_quorum(1, needed);
        world
    }

    fn set_quorum(&mut self, term: u64, needed: usize) {
        let [leader, followers @ ..] = [0, 1, 2].map(|id| (ServerId(id), LinkId(id)));
        let mandate = Mandate { term, voters: 7 };
        let quorum = Some(Quorum { mandate, leader, followers: followers.to_vec(), needed });
        self.router.handle_routes(self.now, Routes { quorum, ..self.router.routes.clone() });
    }

    /// Takes the only frame sent to the leader, which must hold reads under a mandate, and returns
    /// its number.
    fn mandated(&self) -> u64 {
        match &self.links[0].frames.take()[..] {
            [ForwardFrame::Reads { number, .. }] => *number,
            other => panic!("{other:?}"),
        }
    }

    /// Sends a read that the leader answers immediately.
    fn read(&mut self) -> (Client, u64) {
        let client = self.ask("get k\r\n");
        let number = self.mandated();
        self.reply(0, number, done("END\r\n"));
        (client, number)
    }

    fn ring_after(&mut self, time: Duration) {
        self.now += time;
        if self.router.poll_timeout().is_some_and(|at| at <= self.now) {
            self.router.handle_timeout(self.now);
        }
    }

    /// Advances time and returns the servers that were sent a question. Panics if a server was sent
    /// anything else.
    fn asked_after(&mut self, time: Duration) -> Vec<usize> {
        self.ring_after(time);
        let is_asked = |server: &usize| match &self.links[*server].frames.take()[..] {
            [] => false,
            [ForwardFrame::Question { .. }] => true,
            other => panic!("{other:?}"),
        };
        (0..3).filter(is_asked).collect()
    }

    fn end_turn(&mut self) -> Vec<usize> {
        self.asked_after(Duration::ZERO)
    }

    fn confirm(&mut self, server: u64, number: u64) {
        let answer = Confirmation { number, by: ServerId(server) };
        self.router.handle_confirmation(self.now, LinkId(server), answer);
        self.settle();
    }
}

#[test]
fn question_confirms_only_earlier_reads() {
    let mut world = World::with_quorum(1);
    let [(first, _), (second, question)] = [world.read(), world.read()];
    assert_eq!(world.end_turn(), [1, 2]);
    let (later, next) = world.read();
    world.confirm(2, next);
    assert_eq!(first.answer(), None, "that question has not left");
    world.confirm(2, question);
    assert_eq!([&first, &second, &later].map(|it| it.answer().is_some()), [true, true, false]);
    assert_eq!(world.end_turn(), [2], "the quick one is enough");
    world.confirm(2, next);
    assert_eq!(later.answer().unwrap(), "END\r\n");
    assert_eq!((world.router.routing().one_trip_reads, world.router.poll_timeout()), (3, None));
    world.assert_empty();
}

#[test]
fn each_follower_counts_once_and_only_under_its_own_id() {
    let mut world = World::with_quorum(2);
    let (client, number) = world.read();
    world.end_turn();
    world.confirm(1, number);
    world.confirm(1, number);
    for (link, id) in [(1, 2), (2, 9), (1, 0)] {
        let answer = Confirmation { number, by: ServerId(id) };
        world.router.handle_confirmation(world.now, LinkId(link), answer);
    }
    world.settle();
    assert_eq!(client.answer(), None);
    world.confirm(2, number);
    assert!(client.answer().is_some());
}

#[test]
fn silent_followers_delay_one_read_and_none_is_sent_twice() {
    let mut world = World::with_quorum(1);
    let (client, number) = world.read();
    world.end_turn();
    assert_eq!(world.asked_after(ASK_ALL_AFTER), [0, 1, 2]);
    assert_eq!(world.router.poll_timeout(), None);
    world.pass(Duration::from_millis(50));
    assert_eq!(world.end_turn(), [0, 1, 2], "each tick asks again");
    world.confirm(0, number);
    assert!(client.answer().is_some());
    assert_eq!(world.router.routing().one_trip_reads, 0);

    let (_, number) = world.read();
    assert_eq!(world.end_turn(), [0, 1, 2], "the leader is asked at once");
    world.confirm(1, number);
    world.read();
    assert_eq!(world.end_turn(), [1]);
}

#[test]
fn all_followers_are_asked_while_a_write_is_in_flight() {
    let mut world = World::with_quorum(1);
    let (_, number) = world.read();
    world.end_turn();
    world.confirm(1, number);
    world.ask(SET);
    world.only(0);
    world.read();
    assert_eq!(world.end_turn(), [1, 2]);
}

#[test]
fn the_end_of_a_mandate_drops_its_unconfirmed_replies() {
    let mut world = World::with_quorum(1);
    let slow = world.ask("get large\r\n");
    let confirmed = world.mandated();
    world.end_turn();
    world.confirm(1, confirmed);
    let (client, old) = world.read();
    world.end_turn();
    world.set_quorum(2, 1);
    let new = world.mandated();
    world.end_turn();
    world.reply(0, confirmed, done("large"));
    world.reply(0, new, done("new"));
    world.confirm(1, old);
    assert_eq!((slow.answer().unwrap().as_str(), client.answer()), ("large", None));
    world.confirm(1, new);
    assert_eq!(client.answer().unwrap(), "new");
    world.assert_empty();
}

#[test]
fn refusal_disables_the_mandate_until_the_next_tick() {
    let mut world = World::with_quorum(1);
    let client = world.ask("get k\r\n");
    world.reply(0, world.mandated(), NOT_LEADER);
    world.reply(0, world.only(0).number, done("END\r\n"));
    assert!(client.answer().is_some());
    world.pass(Duration::from_millis(50));
    world.read();
}

#[test]
fn mandate_is_not_used_if_followers_cannot_save_a_trip() {
    for needed in [0, 2] {
        let mut world = World::with_quorum(needed);
        world.lose(2);
        let client = world.ask("get k\r\n");
        world.reply(0, world.only(0).number, done("END\r\n"));
        assert!(client.answer().is_some() && world.end_turn().is_empty());
    }
}

#[test]
fn a_reply_that_nobody_confirms_is_dropped_at_its_deadline() {
    let mut world = World::with_quorum(1);
    let (client, _) = world.read();
    world.end_turn();
    world.pass(REQUEST_DEADLINE);
    assert_eq!(client.answer().unwrap(), NO_LEADER_LINE);
    assert_eq!(world.router.poll_timeout(), None);
    world.assert_empty();
}

#[test]
fn a_lone_read_is_repeated_once_under_its_number() {
    let mut world = World::with_quorum(0);
    world.ask("get k\r\n");
    world.reply(0, world.only(0).number, done("END\r\n"));
    world.ask("get lone\r\n");
    let lone = world.only(0);
    world.ask("get beside it\r\n");
    world.only(0);
    world.ring_after(LONE_READ_RETRY_DELAY);
    assert_eq!((world.only(0), world.router.poll_timeout()), (lone, None));
}
