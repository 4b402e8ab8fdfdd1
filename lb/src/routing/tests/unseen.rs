//! The load balancer cannot reach the leader, but can reach its followers.

use super::*;

/// The interval of the ticks.
const TICK: Duration = Duration::from_millis(50);

/// Sets routes on which only `servers`, which follow the leader, are reachable.
fn unseen(world: &mut World, servers: &[u64]) {
    let servers = servers.iter().copied().map(LinkId).collect();
    world.router.handle_routes(world.now, Routes { servers, ..Routes::default() });
    world.settle();
}

/// Restores the link to the leader.
fn is_back(world: &mut World) {
    world.links[0].closed.set(false);
    world.router.handle_link_opened(LinkId(0), world.links[0].clone());
    world.leads(0);
    world.settle();
}

fn frames(world: &World) -> usize {
    (0..3).map(|server| world.seen(server).len()).sum()
}

#[test]
fn writes_use_a_follower_until_the_leader_is_reachable() {
    let mut world = World::new(Policy::Leader);
    let client = world.ask(SET);
    let first = world.only(0);
    world.lose(0);
    unseen(&mut world, &[1, 2]);
    let again = world.only(1);
    assert_eq!(again.ids, WriteIds { is_retry: true, ..first.ids });
    world.reply(1, again.number, done("STORED\r\n"));
    assert_eq!(client.answer().unwrap(), "STORED\r\n");

    let write = world.ask(SET);
    let read = world.ask("get k\r\n");
    let seen = world.seen(1);
    assert_eq!(seen.len(), 2);

    is_back(&mut world);
    assert_eq!(frames(&world), 0, "what is on its way that way is answered that way");
    world.reply(1, seen[0].number, done("STORED\r\n"));
    world.reply(1, seen[1].number, done("END\r\n"));
    assert_eq!(write.answer().unwrap(), "STORED\r\n");
    assert_eq!(read.answer().unwrap(), "END\r\n");
    world.ask(SET);
    assert_eq!(world.only(0).ids.first_sequence, 3);
}

#[test]
fn refusing_follower_is_skipped_after_a_pause() {
    let mut world = World::new(Policy::Leader);
    world.lose(0);
    unseen(&mut world, &[1, 2]);
    let client = world.ask(SET);
    let seen = world.only(1);
    world.reply(1, seen.number, NOT_LEADER);
    assert_eq!(frames(&world), 0);
    world.pass(TICK);
    let seen = world.only(2);
    assert!(!seen.ids.is_retry);
    world.reply(2, seen.number, LOST);
    assert_eq!(frames(&world), 0);
    world.pass(TICK);
    let seen = world.only(1);
    assert!(seen.ids.is_retry);
    world.reply(1, seen.number, done("STORED\r\n"));
    assert_eq!(client.answer().unwrap(), "STORED\r\n");

    // All followers refuse until the client's deadline.
    let client = world.ask(SET);
    let mut sent = 0;
    while client.answer().is_none() {
        for server in [1, 2] {
            for seen in world.seen(server) {
                sent += 1;
                world.reply(server, seen.number, NOT_LEADER);
            }
        }
        world.pass(TICK);
    }
    assert!((10..=47).contains(&sent), "{sent} frames in 2.3 s");
    world.assert_empty();
}

#[test]
fn write_moves_to_the_next_follower_when_one_is_lost() {
    let mut world = World::new(Policy::Leader);
    world.lose(0);
    unseen(&mut world, &[1, 2]);
    let client = world.ask("incr n 1\r\n");
    let first = world.only(1);
    world.lose(1);
    let again = world.only(2);
    assert_eq!(again.ids, WriteIds { is_retry: true, ..first.ids });
    world.reply(2, again.number, done("1\r\n"));
    assert_eq!(client.answer().unwrap(), "1\r\n");
    world.assert_empty();
}

#[test]
fn a_new_leader_is_sent_what_a_follower_of_the_old_one_has_lost() {
    let mut world = World::new(Policy::Leader);
    world.lose(0);
    unseen(&mut world, &[1, 2]);
    world.ask("incr n 1\r\n");
    let first = world.only(1);
    world.leads(2);
    assert_eq!(frames(&world), 0, "it follows the new one, and will say what it knows");
    world.reply(1, first.number, LOST);
    assert_eq!(world.only(2).ids, WriteIds { is_retry: true, ..first.ids });
}

#[test]
fn a_server_that_does_not_follow_the_new_leader_is_not_waited_for() {
    let mut world = World::new(Policy::Leader);
    let client = world.ask("incr n 1\r\n");
    let first = world.only(0);
    unseen(&mut world, &[2]);
    let again = world.only(2);
    assert_eq!(again.ids, WriteIds { is_retry: true, ..first.ids });
    world.reply(0, first.number, done("late\r\n"));
    world.reply(2, again.number, done("1\r\n"));
    assert_eq!(client.answer().unwrap(), "1\r\n");
}

#[test]
fn session_opened_through_a_follower_works_at_the_leader() {
    let mut world = World::new(Policy::Leader);
    world.router.session = Session::new(78);
    world.lose(0);
    unseen(&mut world, &[1, 2]);
    let client = world.ask(SET);
    world.open(1, NOT_LEADER);
    world.pass(TICK);
    world.open(2, OPENED);
    world.only(2);
    is_back(&mut world);
    world.lose(2);
    let seen = world.only(0);
    assert_eq!(seen.ids.session, world.session);
    world.reply(0, seen.number, done("STORED\r\n"));
    assert_eq!(client.answer().unwrap(), "STORED\r\n");
}

#[test]
fn refused_write_goes_to_the_newly_reachable_leader() {
    let mut world = World::new(Policy::Leader);
    world.lose(0);
    unseen(&mut world, &[1, 2]);
    let client = world.ask(SET);
    let first = world.only(1);
    is_back(&mut world);
    world.reply(1, first.number, NOT_LEADER);
    let again = world.only(0);
    assert_eq!(again.ids, first.ids, "nobody has executed it");
    world.reply(0, again.number, done("STORED\r\n"));
    assert_eq!(client.answer().unwrap(), "STORED\r\n");
}

#[test]
fn session_request_is_resent_when_the_route_changes() {
    let mut world = World::new(Policy::Leader);
    world.router.session = Session::new(78);
    let client = world.ask(SET);
    assert_eq!(world.links[0].frames.borrow().len(), 1, "it is asked for and not answered");
    unseen(&mut world, &[1]);
    world.open(1, OPENED);
    let seen = world.only(1);
    world.reply(1, seen.number, done("STORED\r\n"));
    assert_eq!(client.answer().unwrap(), "STORED\r\n");
}
