//! Sends pipelines from a subscriber, with another client publishing between them. The output must
//! match Redis byte for byte.

use std::net::SocketAddr;

use support::resp::{Redis, command};

/// Each is sent at once. Redis unsubscribes from all channels in no fixed order, so those commands
/// find at most one.
const PIPELINES: &[&str] = &[
    "unsubscribe; punsubscribe; sunsubscribe; unsubscribe a b; subscribe; ping",
    "set k 1; publish a early; subscribe a a b; subscribe; ping; get k; psubscribe a*",
    "ping x; ping x y; echo x; exec; client getname; pubsub numpat; get",
    "ssubscribe a; ssubscribe b; sunsubscribe b c; publish a own; spublish a own; ping",
    "unsubscribe b; unsubscribe; get k; punsubscribe",
    "sunsubscribe; get k; subscribe a; unsubscribe a; get k",
    "multi; get k; subscribe a b; ssubscribe a; unsubscribe b; psubscribe [ab]; get k; exec; ping",
    "unsubscribe; punsubscribe; multi; subscribe a; discard; multi; unsubscribe; exec",
    "watch k; set k 2; multi; subscribe a; exec; get k",
    "subscribe a; psubscribe *; ssubscribe a",
    "reset; get k; subscribe b",
];

const PUBLISHER: &str = "publish a 1; publish b 2; publish ab 3; spublish a 4; publish  empty; \
    multi; publish a 5; pubsub numsub a; exec; eval return(redis.call('publish','b',6)) 0; \
    pubsub numsub a b a; pubsub numsub; pubsub shardnumsub a b; pubsub numpat; pubsub channels a*; \
    pubsub shardchannels; pubsub channels a b; pubsub numpat a; pubsub other; pubsub; publish a";

/// Its reply comes behind all earlier messages.
const END: &str = "unsubscribe end";

pub(super) fn assert_alike(addresses: [SocketAddr; 2]) {
    for protocol in ["2", "3"] {
        let [ours, redis] = addresses.map(|address| play(address, protocol));
        ours.iter().zip(&redis).for_each(|(ours, redis)| assert_eq!(ours, redis));
    }
}

fn play(address: SocketAddr, protocol: &str) -> Vec<String> {
    let [mut subscriber, mut publisher] = [(); 2].map(|()| Redis::open(address).unwrap());
    subscriber.call(&["hello", protocol]);
    publisher.call(&["hello", protocol]);
    let mut record = Vec::new();
    for pipeline in PIPELINES {
        record.push(exchange(&mut subscriber, pipeline));
        record.push(exchange(&mut publisher, PUBLISHER));
        record.push(exchange(&mut subscriber, "unsubscribe none"));
    }
    // `RESET` has brought back RESP2.
    subscriber.expect(&[("unsubscribe", "[unsubscribe, b, :0]")]);
    subscriber.expect(&[("subscribe last", "[subscribe, last, :1]"), ("quit", "+OK")]);
    assert!(subscriber.is_closed());
    record
}

fn exchange(client: &mut Redis, pipeline: &str) -> String {
    let lines = pipeline.split("; ").chain([END]);
    let commands = lines.flat_map(|line| command(&Vec::from_iter(line.split(' '))));
    client.send(Vec::from_iter(commands)).unwrap();
    let mut record = format!("{pipeline}: ");
    loop {
        let (text, bytes) = client.reply_with_bytes().expect(&record);
        record += &String::from_utf8_lossy(&bytes);
        if text.contains("[unsubscribe, end,") {
            return record;
        }
    }
}
