//! Tests deadlines while a server is busy with long-running work.

use super::*;

impl World {
    /// Has `server` report progress for twice the request deadline.
    fn works(&mut self, server: u64) {
        for _ in 0..40 {
            self.router.handle_progress(self.now, LinkId(server));
            self.pass(REQUEST_DEADLINE / 20);
        }
    }
}

#[test]
fn write_survives_long_work_followed_by_a_failover() {
    let mut world = World::new(Policy::Leader);
    let client = world.ask(SET);
    world.works(0);
    world.nobody_leads();
    world.lose(0);
    world.pass(REQUEST_DEADLINE / 2);
    world.leads(1);
    world.reply(1, world.only(1).number, done("STORED\r\n"));
    assert_eq!(client.answer().unwrap(), "STORED\r\n");
}

#[test]
fn only_the_progress_of_its_own_server_keeps_a_write_waiting() {
    let mut world = World::new(Policy::Leader);
    let client = world.ask(SET);
    world.works(0);
    assert_eq!(client.answer(), None);
    world.works(1);
    assert_eq!(client.answer().unwrap(), UNKNOWN_LINE);
}

#[test]
fn opening_a_session_waits_for_long_work() {
    let mut world = World::new(Policy::Leader);
    let client = world.ask(SET);
    world.reply(0, world.only(0).number, SESSION_UNKNOWN);
    world.works(0);
    world.open(0, OPENED);
    world.reply(0, world.only(0).number, done("STORED\r\n"));
    assert_eq!(client.answer().unwrap(), "STORED\r\n");
}

#[test]
fn progress_does_not_delay_a_stop() {
    let mut world = World::new(Policy::Leader);
    let client = world.ask(SET);
    world.router.handle_stop(world.now);
    world.works(0);
    assert_eq!(client.answer().unwrap(), UNKNOWN_LINE);
}
