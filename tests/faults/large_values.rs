//! Tests strings, elements and messages that are larger than a frame, with default settings.

use model::limits::MAX_FRAME_BYTES;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::resp::{Redis, command, subscriber};

/// No two pieces of it are equal.
fn value() -> String {
    (0..MAX_FRAME_BYTES / 1000 + 99).map(|number| format!("{number:x<1000}")).collect()
}

/// `V` stands for the value, in the command and in its reply.
#[track_caller]
fn expect(client: &mut Redis, value: &str, (line, wanted): (&str, &str)) {
    let words = Vec::from_iter(line.split(' ').map(|word| if word == "V" { value } else { word }));
    let reply = client.call(&words);
    assert!(reply == wanted.replace('V', value), "{line}: {reply:.200}");
}

#[test]
fn large_values_survive_a_failover_and_reach_a_new_server() {
    let mut cluster = TestCluster::start(3);
    let value = value();
    let mut clients = cluster.nodes().map(|node| Redis::open(node).unwrap());
    let writes = [
        ("SET string V", "+OK"),
        ("RPUSH list a V b", ":3"),
        ("HSET hash small 1 large V", ":2"),
        ("SADD set V", ":1"),
        ("ZADD zset 1 V", ":1"),
        ("XADD stream 1-1 field V", "1-1"),
        ("SETBIT users 10000000 1", ":0"),
    ];
    for (number, write) in writes.into_iter().enumerate() {
        expect(&mut clients[number % 3], &value, write);
    }
    cluster.fail_over();
    cluster.start_server("new");
    cluster.wait_for_servers(4);
    cluster.wait_until_level();
    let mut client = Redis::open(cluster.client_address("new")).unwrap();
    for read in [
        ("GET string", "V"),
        ("LRANGE list 0 -1", "[a, V, b]"),
        ("HMGET hash small large", "[1, V]"),
        ("SMEMBERS set", "[V]"),
        ("ZRANGE zset 0 -1", "[V]"),
        ("XRANGE stream - +", "[[1-1, [field, V]]]"),
        ("BITPOS users 1", ":10000000"),
    ] {
        expect(&mut client, &value, read);
    }
}

#[test]
fn a_job_is_pushed_and_popped_once_while_leaders_die() {
    let mut cluster = TestCluster::start(3);
    let value = value();
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    std::thread::scope(|scope| {
        let faults = scope.spawn(|| (0..2).for_each(|_| cluster.fail_over()));
        while !faults.is_finished() {
            for step in [
                ("RPUSH jobs V", ":1"),
                ("RPOPLPUSH jobs active", "V"),
                ("BRPOP active 0", "[active, V]"),
                ("EXISTS jobs active", ":0"),
            ] {
                expect(&mut client, &value, step);
            }
        }
    });
}

#[test]
fn subscribers_receive_messages_that_exceed_the_usual_ring_size() {
    let cluster = TestCluster::start(3);
    let value = value();
    let subscribers = cluster.nodes().map(|node| subscriber(node, "news"));
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    let messages = ["first", &value, &value, &value, "last"];
    for message in messages {
        assert_eq!(client.call(&["PUBLISH", "news", message]), ":3");
    }
    for mut subscriber in subscribers {
        for message in messages {
            let reply = subscriber.reply();
            assert!(reply == format!("[message, news, {message}]"), "{reply:.200}");
        }
    }
}

#[test]
fn explicit_default_item_size_limits_redis_clients() {
    let cluster = TestCluster::start_nodes(1, "", "--max-item-size 1m");
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    eventually("the cluster has adopted the option", PATIENCE, || {
        let reply = client.ask("CONFIG GET proto-max-bulk-len");
        reply.contains("1048576").ok_or(reply)
    });
    let request = command(&["SET", "k", &"v".repeat(2 << 20)]);
    let (head, rest) = request.split_at(100);
    client.send(head).unwrap();
    assert!(client.reply().contains("max-item-size, 1048576"));
    client.send(rest).unwrap();
    client.expect(&[("EXISTS k", ":0")]);
}
