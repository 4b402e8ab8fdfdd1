//! Tests the size and memory limits through the Redis protocol.

use std::net::SocketAddr;

use model::limits::{DEFAULT_MAX_VALUE_BYTES, MAX_ELEMENT_BYTES};

use support::cluster::TestCluster;
use support::resp::{Redis, ask_all, command, pipeline};

pub(super) fn large_requests_and_replies(node: SocketAddr) {
    let mut client = Redis::open(node).unwrap();
    let value = "v".repeat(DEFAULT_MAX_VALUE_BYTES + 1);
    assert_eq!(client.call(&["SET", "large", &value]), "+OK");

    // A node that forwards this batch gets its replies in parts.
    client.send(pipeline("GET large; GET large; GET large; WATCH large; PING")).unwrap();
    (0..3).for_each(|_| assert!(client.reply() == value));
    assert_eq!([client.reply(), client.reply()], ["+OK", "+PONG"]);
    assert_eq!(ask_all(&mut client, "MULTI; DEL large; EXEC"), "+OK; +QUEUED; [:1]");

    let too_large = "v".repeat(MAX_ELEMENT_BYTES + 1);
    let bytes = command(&["RPUSH", "large", &too_large]);
    client.send(&bytes[..100]).unwrap();
    assert!(client.reply().starts_with("-STORELIMIT the element"), "it is refused at once");
    client.send(&bytes[100..]).unwrap();
    client.expect(&[("EXISTS large", ":0")]);
}

#[test]
fn memory_limit_accepts_or_rejects_a_transaction_atomically() {
    let cluster = TestCluster::start_with(1, "-m 2");
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    let value = "v".repeat(800_000);
    assert_eq!(client.call(&["SET", "a", &value]), "+OK");
    let script =
        "redis.call('SET', 'n', 1) redis.call('COPY', 'a', 'b') redis.call('COPY', 'a', 'c')";
    let refusals = [
        client.call(&["MSET", "n", "1", "b", &value, "c", &value]),
        client.call(&["EVAL", script, "0"]),
        ask_all(&mut client, "MULTI; INCR n; COPY a b; COPY a c; EXEC"),
    ];
    for refusal in refusals {
        let wanted = "OOM command not allowed when used memory > 'maxmemory'.";
        assert!(refusal.ends_with(wanted), "{refusal}");
    }
    client.expect(&[("EXISTS n b c", ":0")]);
    let replies = ask_all(&mut client, "MULTI; COPY a b; COPY a c; DEL a; EXEC");
    assert!(replies.ends_with("[:1, :1, :1]"), "what it frees counts: {replies}");
}

#[test]
fn clients_notice_that_a_limit_has_dropped_their_transaction() {
    const ERROR: &str = "STORELIMIT string exceeds maximum allowed size (max-item-size, 2048)";
    let cluster = TestCluster::start_with(1, "--max-item-size 2k");
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    let script = "redis.call('INCR', 'n') pcall(redis.pcall, 'SETRANGE', 'a', 2048, 'x') return 1";
    assert_eq!(client.call(&["EVAL", script, "0"]), format!("-{ERROR}"));

    let multi = "MULTI; INCR n; SETRANGE a 2048 x; EXEC; PING";
    let aborted = format!("-EXECABORT Transaction discarded because of: {ERROR}");
    assert_eq!(ask_all(&mut client, multi), format!("+OK; -{ERROR}; -{ERROR}; {aborted}; +PONG"));
    ask_all(&mut client, "MULTI; INCR n; SELECT 1; SETRANGE a 2048 x");
    assert_eq!(client.ask("EXEC"), format!("[-{ERROR}, -{ERROR}, -{ERROR}]"));
    assert!(client.ask("CLIENT INFO").contains(" db=0 "));

    client.expect(&[("CLIENT SETINFO lib-name ioredis", "+OK")]);
    assert_eq!(ask_all(&mut client, multi), format!("+OK; +QUEUED; +QUEUED; -{ERROR}; +PONG"));
    client.expect(&[("EXISTS n a", ":0")]);
}
