//! Tests of a hub that has feeds for its own shard and for one other. The tests simulate the
//! leaders of both shards.

use std::collections::BTreeMap;

use super::super::feed::LATE_AFTER;
use super::*;

const OTHER: u16 = 2;

/// Stands for the marker of the feed's latest registration.
const MARKER: &str = "marker";

struct Shards {
    world: World,
    /// The latest poll of each feed, and the number of its latest registration.
    polls: BTreeMap<u16, (Call, MessagesPoll)>,
    numbers: BTreeMap<u16, u64>,
    is_other_down: bool,
}

impl Shards {
    fn new() -> Shards {
        let world = World::new();
        world.channels.add_shard(OTHER);
        Shards { world, polls: BTreeMap::new(), numbers: BTreeMap::new(), is_other_down: false }
    }

    /// Accepts each registration at once, and keeps each poll for later.
    fn run(&mut self) {
        let World { channels, now, .. } = &self.world;
        while let Some((to, call)) = channels.poll(*now) {
            match (to, call.request.poll()) {
                (HubRequest::Poll(feed), Some(Poll::Messages(poll))) => {
                    let poll = poll.clone();
                    self.polls.insert(feed, (call, poll));
                }
                _ if to.feed() == OTHER && self.is_other_down => {}
                _ => {
                    *self.numbers.entry(to.feed()).or_default() += 1;
                    channels.handle_reply(*now, to, finish(call, Ok(Reply::count(1_u64))));
                }
            }
        }
    }

    /// Answers a feed's poll with messages to the channel `a`, and with markers.
    fn deliver(&mut self, feed: u16, payloads: &[&str]) {
        self.run();
        let (call, poll) = self.polls.remove(&feed).expect("the feed polls");
        let number = self.numbers[&feed].to_string();
        let mut encoded = Vec::new();
        for (payload, revision) in payloads.iter().zip(poll.after.revision + 1..) {
            let (audience, channel, payload) = match *payload {
                MARKER => (Audience::Port, &poll.port[..], number.as_bytes()),
                _ => (Audience::Channel, &b"a"[..], payload.as_bytes()),
            };
            let id = EventId { revision, number: 0 };
            Message { id, audience, channel, payload }.encode(&mut encoded);
        }
        let polled = MessagesReply { encoded: encoded.into(), cluster: feed.to_string().into() };
        let finished = finish(call, Ok(PollReply::Messages(polled).into_reply()));
        self.world.channels.handle_reply(self.world.now, HubRequest::Poll(feed), finished);
        self.run();
    }
}

#[test]
fn a_subscriber_gets_exactly_the_messages_after_the_marker_of_each_shard() {
    let mut shards = Shards::new();
    let subscriber = shards.world.subscribe("", &["a"]);
    shards.deliver(OWN_FEED, &["early", MARKER, "own"]);
    assert_eq!(read(&subscriber), "");
    shards.deliver(OTHER, &["early", MARKER, "other"]);
    assert_eq!(read(&subscriber), "ack a own a other");
}

#[test]
fn a_shard_that_is_down_delays_only_the_first_subscription() {
    let mut shards = Shards::new();
    shards.is_other_down = true;
    let first = shards.world.subscribe("", &["a"]);
    shards.deliver(OWN_FEED, &[MARKER, "one"]);
    assert_eq!(read(&first), "");
    assert_eq!(shards.world.channels.timeout(), Some(LATE_AFTER));
    shards.world.now = LATE_AFTER;
    shards.run();
    assert_eq!(read(&first), "ack a one");

    let second = shards.world.subscribe("", &["a"]);
    shards.deliver(OWN_FEED, &[MARKER, "two"]);
    assert_eq!([read(&first), read(&second)], ["a two", "ack a two"]);
}
