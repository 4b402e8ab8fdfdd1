//! Compares the keyspace notifications that each command causes.

use std::net::SocketAddr;

use support::resp::Redis;

/// All but `expired`, which Redis publishes whenever it comes across the key.
const CLASSES: &str = "g$lshztnKE";

/// For each side, a subscriber and the connection that tells it when it has heard all.
pub(super) struct Listeners([(Redis, Redis); 2]);

impl Listeners {
    pub(super) fn open(addresses: [SocketAddr; 2]) -> Listeners {
        Listeners(addresses.map(|address| {
            let [mut subscriber, mut publisher] = [(); 2].map(|()| Redis::open(address).unwrap());
            assert_eq!(
                publisher.call(&["config", "set", "notify-keyspace-events", CLASSES]),
                "+OK"
            );
            subscriber.expect(&[("psubscribe *", "[psubscribe, *, :1]")]);
            (subscriber, publisher)
        }))
    }

    /// The messages of both sides since the last call.
    pub(super) fn heard(&mut self) -> [Vec<String>; 2] {
        self.0.each_mut().map(|(subscriber, publisher)| {
            publisher.expect(&[("publish the end", ":1")]);
            let messages = std::iter::repeat_with(|| subscriber.reply());
            messages.take_while(|message| message != "[pmessage, *, the, end]").collect()
        })
    }
}
