//! Tests that a blocked client's pop has no deadline once it has been sent.

use frontend::{Waiter, WaiterStep};
use model::limits::SESSION_RENEWED_AFTER;
use model::request::poll::{KeysPoll, QueueTicket};
use model::request::waiter::BlockingCommand;
use model::transaction::{Builder, ReplyEncoding, ReplyShape, Transaction};

use super::*;

fn blocking() -> BlockingCommand {
    let mut builder = Builder::default();
    builder.then(&["brpoplpush", "a", "b", "1"]);
    let pop =
        Transaction::new(builder.body(ReplyShape::Single, 0), ReplyEncoding::Resp2, 100).unwrap();
    BlockingCommand::from_transaction(&pop).unwrap().unwrap()
}

/// Sends a pop to the first server, lets a minute pass without a leader, and then loses that
/// server.
fn stranded(world: &mut World) -> (Waiter, Client, Seen) {
    let mut waiter = Waiter::new(world.now, blocking(), true, REQUEST_DEADLINE);
    let WaiterStep::Call(call) = waiter.poll(world.now) else { panic!("it is eager") };
    let client = Client::default();
    let batch = call.into_batch(Arc::new(client.clone()));
    world.proceed(Some(Job::new(batch, world.now + REQUEST_DEADLINE)));
    let sent = world.only(0);
    world.nobody_leads();
    (0..60).for_each(|_| world.pass(Duration::from_secs(1)));
    world.lose(0);
    assert_eq!(client.answer(), None);
    (waiter, client, sent)
}

#[test]
fn pop_is_retried_with_its_id_after_a_long_outage() {
    let mut world = World::new(Policy::Leader);
    let (_waiter, client, first) = stranded(&mut world);
    world.leads(1);
    world.pass(REQUEST_DEADLINE / 2);
    let second = world.only(1);
    assert_eq!(second.ids, WriteIds { is_retry: true, ..first.ids });
    world.reply(1, second.number, done("$3\r\njob\r\n"));
    assert_eq!(client.answer().unwrap(), "$3\r\njob\r\n");
    world.assert_empty();
}

#[test]
fn pop_is_not_retried_for_a_disconnected_client() {
    let mut world = World::new(Policy::Leader);
    let (mut waiter, client, _) = stranded(&mut world);
    waiter.handle_close();
    world.leads(1);
    world.pass(Duration::ZERO);
    assert!(world.links[1].frames.borrow().is_empty());
    assert!(client.answer().unwrap().starts_with("-UNKNOWN"));
    world.assert_empty();
}

#[test]
fn leaving_poll_does_not_overtake_a_parked_pop() {
    let mut world = World::new(Policy::Leader);
    world.now += SESSION_RENEWED_AFTER;
    let leaving = KeysPoll::leaving(&blocking(), QueueTicket { term: 1, number: 7 });
    for request in
        [Request::from(blocking().transaction), model::request::poll::Poll::Keys(leaving).into()]
    {
        let requests = vec![request];
        let batch = Batch::new(requests, BytesMut::new(), 0, Arc::new(Client::default()));
        world.proceed(Some(Job::new(batch, world.now + REQUEST_DEADLINE)));
    }
    world.open(0, OPENED);
    let is_write = |it: &_| matches!(it, ForwardFrame::Requests { ids, .. } if ids.session != 0);
    let sent: Vec<_> = world.links[0].frames.borrow().iter().map(is_write).collect();
    assert_eq!(sent, [true, false]);
}

#[test]
fn writes_are_retried_while_their_client_waits() {
    for (outage_s, has_left, is_repeated) in
        [(45, false, true), (45, true, false), (55, false, false)]
    {
        let mut world = World::new(Policy::Leader);
        let client = Client::default();
        let presence = Arc::new(());
        let requests = vec![Request::Transaction(blocking().transaction)];
        let mut batch = Batch::new(requests, BytesMut::new(), 0, Arc::new(client.clone()));
        batch.set_outage_wait(&presence, frontend::MAX_PAUSE);
        world.proceed(Some(Job::new(batch, world.now + REQUEST_DEADLINE)));
        let first = world.only(0);
        world.nobody_leads();
        (0..outage_s).for_each(|_| world.pass(Duration::from_secs(1)));
        let _presence = (!has_left).then_some(presence);
        world.leads(1);
        world.settle();
        let repeated = Vec::from_iter(world.seen(1).iter().map(|it| it.ids));
        assert_eq!(
            repeated,
            Vec::from_iter(is_repeated.then_some(WriteIds { is_retry: true, ..first.ids }))
        );
        assert_eq!(
            client.answer().map(|it| it.starts_with("-UNKNOWN")),
            (!is_repeated).then_some(true)
        );
    }
}
