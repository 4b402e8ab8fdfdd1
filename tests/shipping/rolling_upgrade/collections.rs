//! Checks that collections and channels are kept away from nodes of format 3.

use std::net::SocketAddr;

use model::transaction::{Builder, ReplyShape};

use support::cluster::PATIENCE;
use support::eventually;
use support::memcached::Connection;
use support::resp::{Redis, is_of_outage};

/// The first reply that is not one of a failover. The command must be harmless if it is repeated.
pub(super) fn answer(node: SocketAddr, words: &[&str]) -> String {
    eventually("a leader answers", PATIENCE, || match Redis::open(node).unwrap().try_call(words) {
        Ok(reply) if is_of_outage(&reply) => Err(reply),
        reply => reply.map_err(|error| error.to_string()),
    })
}

/// At a new server, while a server of format 3 is left. That one may lead.
pub(super) fn are_refused(server: SocketAddr) {
    for words in [&["LPUSH", "early", "a"][..], &["EVAL", "redis.call('SADD', 'early', 1)", "0"]] {
        let reply = answer(server, words);
        assert!(reply.contains("finish the upgrade") || reply.contains("lacks"), "{reply}");
    }
    for words in [&["SUBSCRIBE", "news"][..], &["PUBLISH", "news", "early"]] {
        let reply = answer(server, words);
        assert!(reply.contains("finish the upgrade") || reply.contains("lacks"), "{reply}");
    }
    // In format 4, this hash would be a tree.
    assert!(answer(server, &["HSET", "long", "a", &"v".repeat(5000)]).starts_with(':'));
}

/// All servers are new, but the load balancer is not.
pub(super) fn pass_no_old_load_balancer(lb: SocketAddr, server: SocketAddr) {
    eventually("the cluster has collections", PATIENCE, || {
        let reply = answer(server, &["SADD", "new/set", "a"]);
        reply.starts_with(':').then_some(()).ok_or(reply)
    });
    let mut builder = Builder::default();
    builder.then(&["lpush", "early", "a"]);
    let body = builder.body(ReplyShape::Single, 0);
    eventually("the load balancer's command is refused", PATIENCE, || {
        let mut client = Connection::open(lb).unwrap();
        let head =
            client.ask([format!("txn {}\r\n", body.len()).as_bytes(), &body, b"\r\n"].concat());
        if !head.as_ref().is_ok_and(|head| head.starts_with("TXN")) {
            return Err(format!("{head:?}"));
        }
        let reply = client.line().unwrap();
        assert!(reply.contains("upgrade that node"), "{reply}");
        Ok(())
    });
    assert!(answer(lb, &["HSET", "long", "b", "1"]).starts_with(':'));
    assert_eq!(answer(lb, &["HSTRLEN", "long", "a"]), ":5000");
    assert!(answer(lb, &["HSET", "new/hash", "a", "1"]).starts_with(':'));
    for (node, event) in [(lb, "event, delete, key, new/set"), (server, "type, set")] {
        let events = answer(node, &["XREAD", "STREAMS", "changes:new/", "0"]);
        assert!(events.contains(event) && events.contains("field:a, 1"), "{events}");
    }
}
