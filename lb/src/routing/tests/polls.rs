//! Tests the polls of watches, which servers hold on purpose.

use model::request::poll::EventsPoll;

use super::*;

#[test]
fn polls_do_not_count_as_load_or_as_waiting() {
    let mut world = World::new(Policy::LeastLoaded);
    let requests = vec![Request::Transaction(EventsPoll::default().transaction().unwrap())];
    let batch = Batch::new(requests, BytesMut::new(), 0, Arc::new(Client::default()));
    world.proceed(Some(Job::new(batch, world.now + REQUEST_DEADLINE)));
    let poll = world.only(1);
    assert_eq!((world.router.waiting().0, world.router.routing().waiting_sent), (1, 0));
    for server in [2, 0, 1] {
        world.ask("get a\r\n");
        let read = world.only(server);
        assert_eq!(world.router.routing().waiting_sent, 1);
        world.reply(server, read.number, done("END\r\n"));
    }
    world.reply(1, poll.number, done("TXN 0\r\n\r\n"));
    assert_eq!(world.router.routing().waiting_sent, 0);
    world.assert_empty();
}
