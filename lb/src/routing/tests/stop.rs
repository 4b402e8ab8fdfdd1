//! Tests requests while the load balancer is stopping.

use super::*;

#[test]
fn stopping_router_answers_all_pending_requests() {
    let mut world = World::new(Policy::Leader);
    let sent = world.ask(SET);
    let late = world.ask(SET);
    world.nobody_leads();
    let parked = world.ask(SET);
    world.router.handle_stop(world.now);
    world.settle();
    assert_eq!(parked.answer().unwrap(), "SERVER_ERROR shutting down, not executed\r\n");
    let seen = world.seen(0);
    world.reply(0, seen[0].number, done("STORED\r\n"));
    assert_eq!(sent.answer().unwrap(), "STORED\r\n");
    world.pass(STOP_REPLY_TIMEOUT);
    assert_eq!(late.answer().unwrap(), UNKNOWN_LINE);
    world.assert_empty();
}

#[test]
fn losing_a_server_does_not_extend_the_stop_deadline() {
    let mut world = World::new(Policy::Leader);
    let sent = world.ask(SET);
    let second_run_is_late = world.ask("get a\r\nstats\r\nget b\r\n");
    world.router.handle_stop(world.now);
    world.pass(STOP_REPLY_TIMEOUT / 2);
    let read = world.seen(0)[1].number;
    world.reply(0, read, done("A\r\n"));
    world.nobody_leads();
    world.lose(0);
    assert_eq!(sent.answer(), None, "another leader may know");
    world.pass(STOP_REPLY_TIMEOUT / 2);
    assert_eq!(sent.answer().unwrap(), UNKNOWN_LINE);
    assert_eq!(
        second_run_is_late.answer().unwrap().lines().last(),
        Some("SERVER_ERROR shutting down, not executed")
    );
    world.assert_empty();
}
