//! Channels across the nodes of a cluster. `redis_differential` compares the replies.

use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use nix::sys::signal::Signal;

use support::background::Background;
use support::certificates::{with_tls, write_certificates};
use support::cluster::{PATIENCE, TestCluster};
use support::ports::free_port;
use support::process::signal;
use support::resp::{Redis, ask_all, command, pipeline};
use support::{Stop, eventually};

fn subscriber(node: SocketAddr, channel: &str) -> Redis {
    let mut client = Redis::open(node).unwrap();
    assert_eq!(client.call(&["SUBSCRIBE", channel]), format!("[subscribe, {channel}, :1]"));
    client
}

fn await_count(client: &mut Redis, channel: &str, count: usize) {
    eventually("the count of subscribers", PATIENCE, || {
        let reply = client.call(&["PUBSUB", "NUMSUB", channel]);
        (reply == format!("[{channel}, :{count}]")).then_some(()).ok_or(reply)
    });
}

/// An election takes longer on a busy machine.
fn patient_cluster(options: &str) -> TestCluster {
    let mut cluster = TestCluster::empty(3);
    cluster.start_lb_with("--answer-within 10s");
    for name in ["srv-1", "srv-2", "srv-3"] {
        let ports = format!("--cport {} --sport {}", free_port(), free_port());
        cluster.start_server_with(name, &format!("{ports} {options}"));
    }
    cluster.wait_for_servers(3);
    cluster
}

#[test]
fn each_message_comes_once_and_in_order_while_leaders_are_killed() {
    let mut cluster = patient_cluster("");
    let lb = cluster.lb_client();
    let mut listener = subscriber(lb, "n");
    let stop = AtomicBool::new(false);
    let mut received = 0;
    let mut receive = |count| {
        for _ in 0..count {
            received += 1;
            assert_eq!(listener.reply(), format!("[message, n, {received}]"));
        }
    };
    let sent = thread::scope(|scope| {
        let publisher = scope.spawn(|| {
            let mut client = Redis::open(lb).unwrap();
            let mut sent = 0;
            while !stop.load(Ordering::Relaxed) {
                let lines =
                    format!("PUBLISH n {}; PUBSUB NUMSUB n; PUBLISH n {}", sent + 1, sent + 2);
                assert_eq!(ask_all(&mut client, &lines), ":1; [n, :1]; :1");
                sent += 2;
            }
            sent
        });
        let stopping = Stop(&stop);
        for _ in 0..2 {
            receive(20);
            cluster.fail_over();
        }
        drop(stopping);
        publisher.join().unwrap()
    });
    receive(sent - 40);
    assert_eq!(listener.ask("UNSUBSCRIBE"), "[unsubscribe, n, :0]");
}

#[test]
fn a_silent_node_stops_counting_and_catches_up_from_restarted_servers() {
    let mut cluster = patient_cluster("--checkpoint-after 1m");
    let [leader, _, lb] = cluster.nodes();
    let mut listener = subscriber(lb, "n");
    let mut publisher = Redis::open(leader).unwrap();
    signal(cluster.lb_pid(), Signal::SIGSTOP);
    await_count(&mut publisher, "n", 0);
    let messages = Vec::from_iter((0..8).map(|number| number.to_string().repeat(300_000)));
    for message in &messages {
        assert_eq!(publisher.call(&["PUBLISH", "n", message]), ":0");
    }
    let names = cluster.running();
    for name in &names {
        let file = cluster.home().join(name).join("keystore-file");
        eventually("a checkpoint has messages", PATIENCE, || {
            let bytes = fs::metadata(&file).map_or(0, |it| it.len());
            (bytes > 300_000).then_some(()).ok_or(format!("{bytes} bytes"))
        });
    }
    names.iter().for_each(|name| cluster.kill9(name));
    signal(cluster.lb_pid(), Signal::SIGCONT);
    names.iter().for_each(|name| cluster.start_server(name));
    for message in &messages {
        assert!(listener.reply() == format!("[message, n, {message}]"));
    }
    await_count(&mut Redis::open(lb).unwrap(), "n", 1);
}

#[test]
fn messages_reach_the_subscribers_of_all_nodes() {
    let cluster = patient_cluster("--answer-within 10s");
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
fn a_full_store_has_channels_and_disconnects_a_subscriber_that_does_not_read() {
    let cluster = TestCluster::start_with(1, "--memory-limit 2m --answer-within 10s");
    let server = cluster.client_address(&cluster.wait_for_leader(PATIENCE));
    let mut client = Redis::open(server).unwrap();
    let padding = "x".repeat(1_000_000);
    assert!((0..4).any(|n| client.call(&["SET", &n.to_string(), &padding]).starts_with("-OOM")));
    let [mut slow, mut quick] = [(); 2].map(|()| subscriber(server, "n"));
    let message = |number| format!("[message, n, {number}{padding}]");
    let sent = (0..80).position(|number| {
        let count = client.call(&["PUBLISH", "n", &format!("{number}{padding}")]);
        assert!(quick.reply() == message(number));
        count == ":1"
    });
    assert!(sent > Some(32), "{sent:?}");
    for (number, (text, _)) in std::iter::from_fn(|| slow.reply_with_bytes().ok()).enumerate() {
        assert!(text == message(number));
    }
    assert!(slow.is_closed());
}

#[test]
fn users_hear_only_their_prefix_and_are_never_idle() {
    let home = Background::new();
    write_certificates(&home);
    let users = home.cwd().join("users");
    fs::write(&users, "default:pw\nshop:pw:shop/:rw\n").unwrap();
    let options = "--auth-file users --tls-cert cert.pem --tls-key key.pem --threads 3";
    home.store(&format!("up --servers 1 --ip {} {options} --idle-timeout 2s", home.lb.ip()))
        .expect(0);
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
    assert!(log_in("default").is_closed(), "it is idle");
    let mut admin = log_in("default");
    admin.send(pipeline("PUBLISH other 1; PUBLISH shop/a 2; SUBSCRIBE other")).unwrap();
    assert_eq!([(); 3].map(|()| admin.reply()), [":0", ":1", "[subscribe, other, :1]"]);
    assert_eq!(shop.reply(), "[pmessage, *, shop/a, 2]");

    fs::write(&users, "default:pw\nshop:pw:shop/own/:rw\n").unwrap();
    assert!(shop.is_closed());
    admin.expect(&[("PING", "[pong, ]"), ("RESET", "+RESET")]);
}
