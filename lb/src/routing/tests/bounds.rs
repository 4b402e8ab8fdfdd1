//! Tests the router's behavior when it runs out of capacity.

use model::limits::{MAX_PARKED_BATCHES, MAX_UNANSWERED_WRITES};

use super::*;

#[test]
fn requests_wait_while_the_link_is_full() {
    let mut world = World::new(Policy::Leader);
    world.links[0].full.set(true);
    let clients = [world.ask(SET), world.ask("get k\r\n")];
    assert_eq!(clients.each_ref().map(Client::answer), [None, None]);
    world.links[0].full.set(false);
    world.pass(Duration::from_millis(50));
    let seen = world.seen(0);
    world.reply(0, seen[0].number, done("STORED\r\n"));
    world.reply(0, seen[1].number, done("END\r\n"));
    assert_eq!(clients.map(|client| client.answer().unwrap()), ["STORED\r\n", "END\r\n"]);
    world.assert_empty();
}

#[test]
fn timeout_on_a_full_link_reports_busy() {
    let mut world = World::new(Policy::Leader);
    world.links[0].full.set(true);
    let client = world.ask(SET);
    world.pass(Duration::from_secs(60));
    assert_eq!(client.answer().unwrap(), "SERVER_ERROR busy, not executed\r\n");

    let client = world.ask(SET);
    world.nobody_leads();
    world.pass(Duration::from_secs(60));
    assert_eq!(client.answer().unwrap(), NO_LEADER_LINE);
}

#[test]
fn parked_batches_are_bounded() {
    let mut world = World::new(Policy::Leader);
    world.nobody_leads();
    for _ in 0..MAX_PARKED_BATCHES {
        assert_eq!(world.ask(SET).answer(), None);
    }
    assert_eq!(world.ask(SET).answer().unwrap(), "SERVER_ERROR busy, not executed\r\n");
    world.leads(0);
    assert_eq!(world.router.waiting(), (MAX_PARKED_BATCHES, 0));
}

/// The replicated state keeps a limited number of outcomes for a session.
#[test]
fn writes_wait_while_too_many_are_unanswered() {
    let mut world = World::new(Policy::Leader);
    let first = world.ask(SET);
    let incr = "incr n 1\r\n".repeat(64);
    for _ in 0..MAX_UNANSWERED_WRITES / 64 {
        assert_eq!(world.ask(&incr).answer(), None);
    }
    assert_eq!(world.router.waiting().1, 1, "there is no name for the last one");
    let seen = world.seen(0);
    world.reply(0, seen[0].number, done("STORED\r\n"));
    assert!(first.answer().is_some());
    world.pass(Duration::from_millis(50));
    assert_eq!(world.router.waiting().1, 0);
}

#[test]
fn writes_without_a_session_learn_that_the_disk_is_full() {
    const FULL: &str = "SERVER_ERROR disk full, not executed\r\n";
    let mut world = World::new(Policy::Leader);
    world.now += model::limits::SESSION_RENEWED_AFTER;
    let client = world.ask("incr n 1\r\n");
    world.open(0, done(FULL));
    assert_eq!(client.answer().as_deref(), Some(FULL));
}
