//! Tests of the hub, in which the test plays the leader.

use bytes::BytesMut;
use model::item::EventId;
use model::limits::MAX_UNREAD_MESSAGE_BYTES;
use model::message::{Audience, Message, Omission, TopicKind};
use model::request::poll::{MessagesPoll, MessagesReply, Poll, PollReply};
use model::response::Refusal;
use model::transaction::Reply;

use super::*;
use crate::tests::calls::finish;

mod shards;

const PORT: &str = "0000000000000007";

struct World {
    channels: Channels,
    now: Duration,
    index: u64,
    poll: Option<(Call, MessagesPoll)>,
    /// The pending registration, with its arguments starting at the sequence number.
    registration: Option<(Call, String)>,
}

impl World {
    fn new() -> World {
        World {
            channels: Channels::new(7),
            now: Duration::ZERO,
            index: 1,
            poll: None,
            registration: None,
        }
    }

    fn run(&mut self) {
        self.now += Duration::from_secs(1);
        while let Some((_, call)) = self.channels.poll(self.now) {
            let transaction = call
                .request
                .transaction()
                .cloned()
                .unwrap_or_else(|| call.request.poll().unwrap().transaction().unwrap());
            if let Some(words) = transaction.single_command("channels.register") {
                let words = Vec::from_iter(words.skip(2).map(String::from_utf8_lossy));
                self.registration = Some((call, words.join(" ")));
            } else {
                let Some(Ok(Poll::Messages(poll))) = Poll::from_transaction(&transaction) else {
                    panic!("{transaction:?}")
                };
                self.poll = Some((call, poll));
            }
        }
    }

    fn subscribe(&self, prefix: &'static str, channels: &[impl ToString]) -> Subscriber {
        let subscriber = self.channels.join(prefix.into(), Waker::noop().clone());
        let topic = |name: String| (Topic { kind: TopicKind::Channel, name: name.into() }, true);
        let topics = channels.iter().map(ToString::to_string).map(topic).collect();
        subscriber.change(Change {
            topics,
            replies: BytesMut::from("ack\r\n"),
            ..Change::default()
        });
        subscriber
    }

    fn answer_registration(&mut self, answer: Result<Reply, Refusal>) -> String {
        self.run();
        let (call, words) = self.registration.take().expect("a registration");
        self.channels.handle_reply(
            self.now,
            HubRequest::Registration(OWN_FEED),
            finish(call, answer),
        );
        words
    }

    fn register(&mut self) -> String {
        self.answer_registration(Ok(Reply::count(self.index)))
    }

    fn answer_poll(&mut self, answer: Result<Reply, Refusal>) -> u64 {
        self.run();
        let (call, poll) = self.poll.take().expect("a poll");
        self.channels.handle_reply(self.now, HubRequest::Poll(OWN_FEED), finish(call, answer));
        self.run();
        poll.after.revision
    }

    /// Answers the pending poll with `messages`. Those sent to [`PORT`] are markers, and those
    /// without a channel are omissions.
    fn deliver(&mut self, messages: &[(&str, &str)]) {
        let before = self.index;
        let mut encoded = Vec::new();
        for (channel, payload) in messages {
            self.index += 1;
            let id = EventId { revision: self.index, number: 0 };
            let audience =
                if [PORT, ""].contains(channel) { Audience::Port } else { Audience::Channel };
            Message { id, audience, channel: channel.as_bytes(), payload: payload.as_bytes() }
                .encode(&mut encoded);
        }
        let polled = MessagesReply { encoded: encoded.into(), cluster: "one".into() };
        assert_eq!(self.answer_poll(Ok(PollReply::Messages(polled).into_reply())), before);
    }
}

/// Takes the subscriber's mail and returns it as space-separated words.
fn read(subscriber: &Subscriber) -> String {
    let text = String::from_utf8(subscriber.take().unwrap().pieces.concat()).unwrap();
    let words = text.lines().filter(|line| !line.starts_with(['*', '$']) && *line != "message");
    Vec::from_iter(words).join(" ")
}

#[test]
fn a_subscription_begins_at_its_marker_and_the_last_one_leaves_the_hub_idle() {
    let mut world = World::new();
    let first = world.subscribe("", &["a"]);
    assert_eq!(world.register(), "1 all channels a 1");
    world.deliver(&[(PORT, "1")]);
    let second = world.subscribe("", &["a"]);
    assert_eq!(world.register(), "2 changes channels a 2");
    world.deliver(&[("a", "x"), (PORT, "2"), ("b", "y"), ("a", "z")]);
    assert_eq!([read(&first), read(&second)], ["ack a x a z", "ack a z"]);
    drop((first, second));
    assert_eq!(world.register(), "3 changes channels a 0");
    world.deliver(&[(PORT, "3")]);
    assert!(world.poll.is_none() && world.registration.is_none());
    assert_eq!(world.channels.timeout(), None);
}

#[test]
fn hub_retries_failed_requests_and_reregisters_after_being_dropped() {
    let mut world = World::new();
    let first = world.subscribe("", &["a"]);
    assert_eq!(world.answer_registration(Err(Refusal::OutcomeUnknown)), world.register());
    world.answer_poll(Err(Refusal::NoLeader));
    world.deliver(&[(PORT, "1")]);
    let second = world.subscribe("", &["b"]);
    world.deliver(&[(PORT, ""), ("a", "x")]);
    assert_eq!(world.register(), "3 all channels a 1 channels b 1");
    world.deliver(&[(PORT, "3"), ("b", "y")]);
    assert_eq!([read(&first), read(&second)], ["ack a x", "ack b y"]);
}

#[test]
fn a_large_change_is_confirmed_with_its_last_registration() {
    let mut world = World::new();
    let subscriber = world.subscribe("", &Vec::from_iter(0..300));
    for (number, mail) in [("1", ""), ("2", "ack")] {
        world.register();
        world.deliver(&[(PORT, number)]);
        assert_eq!(read(&subscriber), mail);
    }
}

#[test]
fn hub_reports_its_progress_until_a_subscriber_is_handed_over() {
    let mut world = World::new();
    let [early, late] = [(); 2].map(|()| world.subscribe("", &["a"]));
    world.register();
    let half = "x".repeat(feed::REPORT_AFTER_BYTES / 2);
    world.deliver(&[(PORT, "1"), ("b", &half)]);
    assert!(world.registration.is_none());
    world.deliver(&[("b", &half)]);
    assert_eq!(world.register(), format!("2 changes delivered  {}", world.index - 1));
    world.deliver(&[(PORT, "2")]);
    let _other = world.subscribe("", &["c"]);
    let expected = format!("3 changes channels c 1 delivered  {}", world.index - 2);
    assert_eq!(world.register(), expected);
    world.deliver(&[(PORT, "3")]);

    early.depart().unwrap();
    world.deliver(&[("b", &half), ("b", &half), ("a", "x")]);
    assert!(world.registration.is_none(), "the next process needs these messages");
    assert_eq!(read(&late), "ack a x");
}

#[test]
fn a_message_for_many_patterns_takes_several_steps() {
    let mut world = World::new();
    let subscriber = world.channels.join(Bytes::new(), Waker::noop().clone());
    let patterns = ["?", "?*", "[a]", "a", "a*"];
    let topics = patterns.map(|name| (Topic { kind: TopicKind::Pattern, name: name.into() }, true));
    subscriber.change(Change { topics: topics.into(), ..Change::default() });
    world.register();
    let long = "x".repeat(3 << 20);
    world.deliver(&[(PORT, "1"), ("a", &long), ("a", "y")]);
    assert!(world.poll.is_none());
    while world.channels.timeout().is_some() {
        world.run();
    }
    let expected =
        [&long[..], "y"].map(|text| patterns.map(|it| format!("pmessage {it} a {text}")));
    assert!(read(&subscriber) == expected.concat().join(" "));
}

#[test]
fn a_user_gets_only_the_notifications_of_its_keys() {
    const DELETED: &str = "__keyevent@0__:del";
    let mut world = World::new();
    let shop = world.subscribe("shop/", &[DELETED]);
    world.register();
    world.deliver(&[(PORT, "1"), (DELETED, "shop/a"), (DELETED, "b"), (DELETED, "shop/c")]);
    assert_eq!(read(&shop), format!("ack {DELETED} shop/a {DELETED} shop/c"));
}

#[test]
fn subscriber_that_would_miss_a_message_is_dismissed() {
    let mut world = World::new();
    let [slow, quick] = [(); 2].map(|()| world.subscribe("", &["a"]));
    assert_eq!(world.register(), "1 all channels a 2");
    world.deliver(&[(PORT, "1")]);
    for _ in 0..8 {
        world.deliver(&[("a", &"x".repeat(MAX_UNREAD_MESSAGE_BYTES / 8))]);
        quick.take().unwrap();
    }
    world.deliver(&[("a", "y")]);
    assert_eq!(slow.take().unwrap_err(), DropReason::Behind);
    assert_eq!(read(&quick), "a y");

    world.answer_poll(Ok(PollReply::Missed.into_reply()));
    assert_eq!(quick.take().unwrap_err(), DropReason::PortBehind);
}

#[test]
fn first_registration_restarts_if_ring_has_moved_on() {
    let mut world = World::new();
    let subscriber = world.subscribe("", &["a"]);
    world.register();
    world.answer_poll(Ok(PollReply::Missed.into_reply()));
    world.index += 9;
    assert_eq!(world.register(), "2 all channels a 1");
    world.deliver(&[("a", "x"), (PORT, "2"), ("a", "y")]);
    assert_eq!(read(&subscriber), "ack a y");
}

#[test]
fn omission_dismisses_only_affected_subscribers() {
    let mut world = World::new();
    let [flooded, other] = ["a", "b"].map(|channel| world.subscribe("", &[channel]));
    world.register();
    let payload = Omission::flooded(&[(TopicKind::Channel, b"a".into())]);
    world.deliver(&[(PORT, "1"), ("", ""), ("", str::from_utf8(&payload).unwrap()), ("b", "x")]);
    assert_eq!(flooded.take().unwrap_err(), DropReason::Flooded);
    assert_eq!(read(&other), "ack b x");

    world.deliver(&[(PORT, "")]);
    world.register();
    world.deliver(&[(PORT, "2"), ("", ""), ("b", "y")]);
    assert_eq!(read(&other), "b y");
    world.deliver(&[(PORT, ""), ("", "")]);
    assert_eq!(other.take().unwrap_err(), DropReason::PortBehind);
}

#[test]
fn inherited_subscribers_resume_from_their_own_positions() {
    let mut old = World::new();
    let [early, late] = [(); 2].map(|()| old.subscribe("", &["a"]));
    old.register();
    assert!(early.depart().is_none(), "its change is under way");
    old.deliver(&[(PORT, "1"), ("a", "x")]);
    let mut next = World { channels: Channels::new(8), index: old.index, ..World::new() };
    let (mail, first) = early.depart().unwrap();
    assert!(mail.pieces.concat().ends_with(b"x\r\n"));
    drop(early);
    old.deliver(&[("a", "y")]);
    assert_eq!(read(&late), "ack a x a y");
    let (_, second) = late.depart().unwrap();
    drop(late);
    old.run();
    assert!(old.registration.is_none() && old.channels.hub().is_done(), "they still count");

    let [late, early] = [second, first].map(|departure| {
        let json = serde_json::to_vec(&departure).unwrap();
        next.channels.adopt(&mut serde_json::from_slice(&json).unwrap())
    });
    assert_eq!(next.register(), "16777218 all channels a 2");
    assert_eq!(next.poll.as_ref().unwrap().1.port, PORT);
    next.deliver(&[("a", "y"), ("a", "z"), (PORT, "16777218"), ("a", "w")]);
    assert_eq!([read(&early), read(&late)], ["a y a z a w", "a z a w"]);
}
