//! Tests pub/sub across the nodes of a cluster. `redis_differential` compares the replies with
//! Redis.

use std::fs;

use support::background::Background;
use support::certificates::{with_tls, write_certificates};
use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::resp::{Redis, ask_all, await_count, command, pipeline, subscriber};

#[test]
fn messages_reach_the_subscribers_of_all_nodes() {
    let cluster = TestCluster::start(3);
    let nodes = cluster.nodes();
    let mut listeners = nodes.map(|node| subscriber(node, "news"));
    let mut client = Redis::open(nodes[2]).unwrap();
    let aborted = ask_all(&mut client, "WATCH a; SET a 1; MULTI; PUBLISH news never; EXEC");
    assert!(aborted.ends_with("nil"), "{aborted}");
    client.expect(&[("FLUSHALL", "+OK"), ("PUBLISH news first", ":3"), ("DBSIZE", ":0")]);
    listeners.iter_mut().for_each(|it| assert_eq!(it.reply(), "[message, news, first]"));
    let leader = cluster.wait_for_leader(PATIENCE);
    cluster
        .store(&format!("log {}", cluster.home().join(leader).display()))
        .expect(0)
        .says("(channels) news (publish \"first\")");

    // These effects take a series of entries.
    let script = "for n = 1, 5 do redis.call('PUBLISH', 'news', n .. ARGV[1]) end";
    let padding = "x".repeat(450_000);
    assert_eq!(client.call(&["EVAL", script, "0", &padding]), "nil");
    for listener in &mut listeners {
        assert!((1..=5).all(|n| listener.reply() == format!("[message, news, {n}{padding}]")));
    }

    let [_, _, many] = &mut listeners;
    let commands = (2..=1000).flat_map(|n| command(&["SUBSCRIBE", &format!("result-{n}")]));
    many.send(Vec::from_iter(commands)).unwrap();
    (2..=1000).for_each(|n| assert_eq!(many.reply(), format!("[subscribe, result-{n}, :{n}]")));
    client.expect(&[("PUBLISH result-999 done", ":1")]);
    assert_eq!(many.reply(), "[message, result-999, done]");
    drop(listeners);
    await_count(&mut client, "news", 0);
    await_count(&mut client, "result-999", 0);
}

#[test]
fn users_receive_only_messages_within_their_prefix() {
    let home = Background::new();
    write_certificates(&home);
    let users = home.cwd().join("users");
    fs::write(&users, "default:pw\nshop:pw:shop/:rw\n").unwrap();
    let options = "--auth-file users --tls-cert cert.pem --tls-key key.pem --threads 3";
    home.store(&format!("up --servers 1 --ip {} {options}", home.lb.ip())).expect(0);
    let log_in = |name| {
        let mut client = with_tls(&home, home.lb);
        assert_eq!(client.call(&["AUTH", name, "pw"]), "+OK");
        client
    };
    let mut shop = log_in("shop");
    for line in ["SUBSCRIBE other", "SUBSCRIBE __keyspace@0__:other", "PUBLISH other 1"] {
        assert!(shop.ask(line).starts_with("-NOPERM"), "{line}");
    }
    shop.expect(&[("PSUBSCRIBE *", "[psubscribe, *, :1]")]);
    let mut admin = log_in("default");
    admin.send(pipeline("PUBLISH other 1; PUBLISH shop/a 2; SUBSCRIBE other")).unwrap();
    assert_eq!([(); 3].map(|()| admin.reply()), [":0", ":1", "[subscribe, other, :1]"]);
    assert_eq!(shop.reply(), "[pmessage, *, shop/a, 2]");

    fs::write(&users, "default:pw\nshop:pw:shop/own/:rw\n").unwrap();
    assert!(shop.is_closed());
    admin.expect(&[("PING", "[pong, ]"), ("RESET", "+RESET")]);
}

#[test]
fn a_publish_does_not_overtake_a_subscribe_that_its_node_has_read() {
    let cluster = TestCluster::start(3);
    for (number, node) in cluster.nodes().repeat(5).into_iter().enumerate() {
        let [mut listener, mut client] = [(); 2].map(|()| Redis::open(node).unwrap());
        let channel = format!("result-{number}");
        // The second change begins only when the first has taken effect.
        listener.send(pipeline(&format!("PING; SUBSCRIBE a; PING; SUBSCRIBE {channel}"))).unwrap();
        assert_eq!(listener.reply(), "+PONG");
        assert_eq!(client.call(&["PUBLISH", &channel, "done"]), ":1");
        let [.., message] = [(); 4].map(|()| listener.reply());
        assert_eq!(message, format!("[message, {channel}, done]"));
    }
}

#[test]
fn a_publish_does_not_overtake_a_subscribe_that_its_node_has_only_received() {
    let home = Background::new();
    home.store(&format!("up --servers 1 --ip {} --threads 3", home.lb.ip())).expect(0);
    // So many connections fill the loop's thread, and further ones go to workers.
    let mut publishers = [(); 6].map(|()| Redis::open(home.lb).unwrap());
    let script = "return redis.call('publish', 'result-' .. ARGV[1], 'done')";
    for number in 0..120 {
        let mut listener = Redis::open(home.lb).unwrap();
        if number % 5 == 0 {
            listener.expect(&[("PING", "+PONG")]);
        }
        let channel = format!("result-{number}");
        let [subscribe, publish] = match number % 4 {
            0 => ["SSUBSCRIBE", "SPUBLISH"],
            1 => ["PSUBSCRIBE", "PUBLISH"],
            _ => ["SUBSCRIBE", "PUBLISH"],
        };
        listener.send(command(&[subscribe, &channel])).unwrap();
        let publisher = &mut publishers[number / 20];
        let count = match number % 4 {
            2 => publisher.call(&["EVAL", script, "0", &number.to_string()]),
            _ => publisher.call(&[publish, &channel, "done"]),
        };
        assert_eq!(count, ":1", "{number}");
        let [_, message] = [(); 2].map(|()| listener.reply());
        assert!(message.ends_with(&format!("{channel}, done]")), "{message}");
    }
}

/// This is how Celery waits for one result after another.
#[test]
fn read_does_not_overtake_a_subscribe_that_follows_an_unsubscribe() {
    let home = Background::new();
    home.store(&format!("up --servers 1 --ip {} --threads 3", home.lb.ip())).expect(0);
    // The first connections stay on the loop's thread, and the listener goes to a worker.
    let mut all = [(); 6].map(|()| Redis::open(home.lb).unwrap());
    let [client, .., listener] = &mut all;
    listener.expect(&[("SUBSCRIBE result-0", "[subscribe, result-0, :1]")]);
    for number in 1..100 {
        let channel = format!("result-{number}");
        let read = pipeline(&format!("EXISTS {channel}; PUBSUB NUMSUB {channel}"));
        listener.send(command(&["UNSUBSCRIBE"])).unwrap();
        listener.send(command(&["SUBSCRIBE", &channel])).unwrap();
        client.send(read).unwrap();
        assert_eq!([(); 2].map(|()| client.reply()), [":0".to_owned(), format!("[{channel}, :1]")]);
        let [_, subscribed] = [(); 2].map(|()| listener.reply());
        assert_eq!(subscribed, format!("[subscribe, {channel}, :1]"));
    }
}

#[test]
fn prefixed_user_cannot_access_notifications_or_client_addresses() {
    let home = Background::new();
    fs::write(home.cwd().join("users"), "default:pw\nlow:pw:_:rw\n").unwrap();
    home.store(&format!("up --servers 1 --ip {} --auth-file users", home.lb.ip())).expect(0);
    let mut low = Redis::open(home.lb).unwrap();
    low.expect(&[("AUTH low pw", "+OK"), ("PUBLISH __keyspace@0__:_own del", ":0")]);
    for line in [
        "PUBLISH __keyspace@0__:other del",
        "PUBLISH __keyevent@0__:del other",
        "SPUBLISH __keyevent@0__:del other",
        "EVAL return(redis.call('publish','__keyevent@0__:del','other')) 0",
    ] {
        assert!(low.ask(line).starts_with('-'), "{line}");
    }
    for (login, sees) in [("default pw", true), ("low pw", false)] {
        let mut client = Connection::open(home.lb).unwrap();
        assert_eq!(client.set("login", login).unwrap(), "STORED");
        assert_eq!(client.ask("stats  conns\r\n").unwrap().contains(":addr"), sees);
    }
}
