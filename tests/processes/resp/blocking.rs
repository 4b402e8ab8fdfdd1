//! Tests blocking commands on real connections. The driver's tests cover their ordering and timers.

use std::net::SocketAddr;

use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::resp::{Redis, ask_all, pipeline};

fn wait_for_waiters(node: SocketAddr, count: usize) {
    let mut client = Redis::open(node).unwrap();
    eventually("the node counts its waiters", PATIENCE, || {
        let info = client.ask("INFO clients");
        if info.contains(&format!("\nblocked_clients:{count}\r")) { Ok(()) } else { Err(info) }
    });
}

/// A client that has sent these commands, and is now the only waiter of its node.
pub(super) fn blocked(node: SocketAddr, lines: &str) -> Redis {
    let mut client = Redis::open(node).unwrap();
    client.send(pipeline(lines)).unwrap();
    wait_for_waiters(node, 1);
    client
}

#[test]
fn blocked_clients_are_served_at_every_node_and_survive_quorum_loss() {
    let mut cluster = TestCluster::start(3);
    let mut producer = Redis::open(cluster.lb_client()).unwrap();
    for node in cluster.nodes() {
        each_command_waits(node, &mut producer);
        drop(blocked(node, "BLPOP left 0"));
        wait_for_waiters(node, 0);
        producer.expect(&[("RPUSH left a", ":1"), ("LPOP left", "a")]);
    }
    let many_keys = format!("BLPOP {} 0", "k ".repeat(10_001));
    assert!(
        producer
            .ask(&many_keys)
            .starts_with("-STORELIMIT a blocking command has at most 10000 keys")
    );

    let mut waiter = blocked(cluster.lb_client(), "BRPOP jobs 0");
    let names = cluster.running();
    names.iter().for_each(|name| cluster.kill9(name));
    producer.expect(&[("BRPOP jobs 0.1", "-LOADING no leader, not executed")]);
    names.iter().for_each(|name| cluster.start_server(name));
    cluster.wait_for_servers(3);
    producer.expect(&[("RPUSH jobs a", ":1")]);
    assert_eq!(waiter.reply(), "[jobs, a]");
}

#[test]
fn a_wait_takes_two_requests_to_the_leader() {
    let cluster = TestCluster::start(3);
    let routed = || {
        ["lb.routed_reads", "lb.routed_writes"].map(|it| cluster.stat(it).parse::<u64>().unwrap())
    };
    let node = cluster.lb_client();
    let mut producer = Redis::open(node).unwrap();
    let mut waiter = Redis::open(node).unwrap();
    // The writes include the push, and the ack of a pop whose reply has the only copy.
    for (command, fill, reply, expected) in [
        ("BLMOVE l m LEFT RIGHT 0", "RPUSH l a", "a", [1, 2]),
        ("XREAD BLOCK 0 STREAMS s $", "XADD s * f v", "[f, v]]]]]", [2, 1]),
        ("BRPOP l 0", "RPUSH l a", "[l, a]", [1, 3]),
    ] {
        // An election adds requests.
        eventually(command, PATIENCE, || {
            let before = routed();
            waiter.send(pipeline(command)).unwrap();
            // Unlike `INFO`, this is not routed.
            eventually("it waits", PATIENCE, || {
                let clients = producer.ask("CLIENT LIST");
                if clients.contains("flags=b") { Ok(()) } else { Err(clients) }
            });
            producer.ask(fill);
            assert!(waiter.reply().ends_with(reply), "{command}");
            let counts = eventually("all writes are sent", PATIENCE, || {
                let after = routed();
                let counts = [0, 1].map(|kind| after[kind] - before[kind]);
                if counts[1] >= expected[1] { Ok(counts) } else { Err(format!("{counts:?}")) }
            });
            if counts == expected { Ok(()) } else { Err(format!("{counts:?}")) }
        });
    }
}

fn each_command_waits(node: SocketAddr, producer: &mut Redis) {
    assert_eq!(ask_all(producer, "FLUSHALL; XGROUP CREATE s g $ MKSTREAM"), "+OK; +OK");
    for (command, fill, reply) in [
        ("BLPOP none l 0", "RPUSH l a", "[l, a]"),
        ("XREAD BLOCK 0 STREAMS s last $ +", "XADD last 1 a b", "[[last, [[1-0, [a, b]]]]]"),
        ("BRPOP l 600", "RPUSH l a", "[l, a]"),
        ("BLMOVE l m LEFT RIGHT 0", "RPUSH l a", "a"),
        ("BRPOPLPUSH l m 0", "EVAL return(redis.call('rpush','l','a')) 0", "a"),
        ("BLMPOP 0 1 l RIGHT COUNT 5", "RPUSH l a b", "[l, [b, a]]"),
        ("BZPOPMIN z 0", "ZADD z 1 a", "[z, a, 1]"),
        ("BZPOPMAX z 0", "ZADD z 1 a", "[z, a, 1]"),
        ("BZMPOP 0 1 z MIN", "ZADD z 1 a", "[z, [[a, 1]]]"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s 1 f v", "[[s, [[1-0, [f, v]]]]]"),
        ("XREAD BLOCK 0 STREAMS s $", "XADD s 2 f v", "[[s, [[2-0, [f, v]]]]]"),
    ] {
        let mut waiter = blocked(node, &format!("SET n 1; {command}; INCR n"));
        assert_eq!([waiter.reply(), producer.ask("GET n")], ["+OK", "1"]);
        producer.ask(fill);
        assert_eq!([waiter.reply(), waiter.reply()], [reply, ":2"], "{command}");
    }
}
