//! Tests the directives that limit client memory. Where possible, a test also runs against Valkey,
//! which must behave the same way.

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::SIGTERM;
use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::memcached::Connection;
use support::process::peak_resident_kib;
use support::resp::{Redis, await_count, command, pipeline, subscriber};
use support::stock::{Stock, VALKEY};

use super::acl::{play, start};

const MB: usize = 1 << 20;

const EVICTED: &str = "evicted_clients";
const OUTPUT: &str = "client_output_buffer_limit_disconnections";
const QUERY: &str = "client_query_buffer_limit_disconnections";

/// Runs `test` at a store and at Valkey, with a connection for administration.
fn at_both(test: impl Fn(SocketAddr, &mut Redis)) {
    if let Some(valkey) = Stock::start_like_redis(VALKEY, &[]) {
        println!("at Valkey");
        test(valkey.address, &mut administrator(valkey.address));
    }
    println!("at the store");
    let home = Background::new();
    let _store = start(&home, "");
    test(home.lb, &mut administrator(home.lb));
}

/// Stores the hash `big` of 11 MB, which is more than the buffers of a socket take.
fn administrator(node: SocketAddr) -> Redis {
    let mut admin = Redis::open(node).unwrap();
    play(&mut admin, "CLIENT NO-EVICT ON -> +OK");
    let value = "v".repeat(100_000);
    for field in 0..110 {
        admin.call(&["HSET", "big", &field.to_string(), &value]);
    }
    admin
}

fn set(admin: &mut Redis, name: &str, value: &str) {
    assert_eq!(admin.call(&["CONFIG", "SET", name, value]), "+OK");
}

fn info(admin: &mut Redis, field: &str) -> usize {
    let info = admin.ask("INFO");
    info.lines().find_map(|it| it.strip_prefix(field)?.strip_prefix(':')?.parse().ok()).unwrap()
}

#[track_caller]
fn await_info(admin: &mut Redis, field: &str, least: usize) {
    eventually(field, PATIENCE, || match info(admin, field) {
        count if count >= least => Ok(()),
        count => Err(format!("{count} of {least}")),
    });
}

/// A client that sends these commands, and reads nothing.
fn stalled(node: SocketAddr, commands: &str) -> Redis {
    let mut client = Redis::open(node).unwrap();
    client.send(pipeline(commands)).unwrap();
    client
}

/// Waits until so many clients have megabytes of unsent replies.
fn await_stalled(admin: &mut Redis, count: usize) {
    eventually("clients have unsent replies", PATIENCE, || {
        let list = admin.ask("CLIENT LIST");
        let sizes = list.split(' ').filter_map(|it| it.strip_prefix("omem=")?.parse().ok());
        let stalled = sizes.filter(|bytes: &usize| *bytes > MB).count();
        if stalled == count { Ok(()) } else { Err(list) }
    });
}

fn gets_reply(client: &mut Redis) -> bool {
    client.reply_with_bytes().is_ok()
}

#[test]
fn forty_clients_that_do_not_read_stay_within_the_limits() {
    for (conf, flags, counter) in [
        ("maxmemory-clients 16mb", "", EVICTED),
        ("maxmemory 160mb", " --maxmemory-clients 10%", EVICTED),
        ("client-output-buffer-limit normal 8mb 0 0", "", OUTPUT),
    ] {
        let home = Background::new();
        fs::write(home.cwd().join("redis.conf"), conf).unwrap();
        let line = format!("redis-server redis.conf --bind IP --port {}{flags}", home.lb.port());
        let store = support::foreground::start(&home, &line, &[]);
        let admin = &mut administrator(home.lb);
        let before_kib = peak_resident_kib(store.process.id());
        let _clients = Vec::from_iter((0..40).map(|_| stalled(home.lb, "HGETALL big")));
        await_info(admin, counter, 39);
        // Without a limit, the replies take 420 MiB.
        let growth_mib = (peak_resident_kib(store.process.id()) - before_kib) / 1024;
        assert!(growth_mib < 150, "{conf}: the peak grew by {growth_mib} MiB");
        assert!(info(admin, EVICTED) + info(admin, OUTPUT) <= 40);
    }
}

#[test]
fn maxmemory_clients_evicts_the_largest_client_unless_it_is_exempt() {
    at_both(|node, admin| {
        let mut idle = Redis::open(node).unwrap();
        let mut small = stalled(node, "HGETALL big");
        let mut large = stalled(node, "MULTI; HGETALL big; HGETALL big; EXEC");
        let mut exempt =
            stalled(node, "CLIENT NO-EVICT ON; MULTI; HVALS big; HVALS big; HVALS big; EXEC");
        await_stalled(admin, 3);
        // A percentage of no `maxmemory` is no limit.
        set(admin, "maxmemory-clients", "10%");
        assert_eq!(info(admin, EVICTED), 0);
        set(admin, "maxmemory", "500mb");
        await_info(admin, EVICTED, 1);
        assert!(!(0..4).all(|_| gets_reply(&mut large)));
        assert!((0..6).all(|_| gets_reply(&mut exempt)));
        assert!(gets_reply(&mut small));
        play(&mut idle, "PING -> +PONG");
        assert_eq!([EVICTED, OUTPUT].map(|it| info(admin, it)), [1, 0]);
    });
}

#[test]
fn maxmemory_clients_counts_incomplete_requests_and_transactions() {
    at_both(|node, admin| {
        set(admin, "maxmemory-clients", "2mb");
        let queued = command(&["SET", "k", &"v".repeat(10_000)]).repeat(400);
        let half = command(&["SET", "k", &"v".repeat(8 * MB)])[..4 * MB].to_vec();
        for (number, bytes) in [[pipeline("MULTI"), queued].concat(), half].iter().enumerate() {
            let mut client = Redis::open(node).unwrap();
            // The connection may close before everything is sent.
            let _ = client.send(bytes);
            await_info(admin, EVICTED, number + 1);
        }
    });
}

#[test]
fn the_output_limit_applies_to_its_class_only() {
    at_both(|node, admin| {
        set(admin, "client-output-buffer-limit", "pubsub 1mb 0 0 replica 1mb 0 0");
        assert!(gets_reply(&mut stalled(node, "HGETALL big")));
        let _subscriber = subscriber(node, "news");
        // These 20 MB are below the default limit. Valkey 9.1 would not count much longer messages.
        let message = "m".repeat(10_000);
        for _ in 0..20 {
            admin.send(command(&["PUBLISH", "news", &message]).repeat(100)).unwrap();
            assert!((0..100).all(|_| gets_reply(admin)));
        }
        await_count(admin, "news", 0);

        set(admin, "client-output-buffer-limit", "normal 8mb 0 0");
        let mut client = Redis::open(node).unwrap();
        play(&mut client, "CLIENT NO-EVICT ON; HSTRLEN big 1 -> +OK; :100000");
        assert!(client.try_call(&["HGETALL", "big"]).is_err());
        assert_eq!([EVICTED, OUTPUT].map(|it| info(admin, it)), [0, 2]);

        set(admin, "client-output-buffer-limit", "normal 200kb 0 0");
        let mut monitor = Redis::open(node).unwrap();
        play(&mut monitor, "MONITOR -> +OK");
        for _ in 0..10 {
            let exists = command(&[&["EXISTS"][..], &[&message[..4000]; 7]].concat());
            admin.send(exists.repeat(60)).unwrap();
            assert!((0..60).all(|_| gets_reply(admin)));
        }
        await_info(admin, OUTPUT, 3);
    });
}

#[test]
fn the_limit_for_subscribers_can_be_raised() {
    at_both(|node, admin| {
        set(admin, "client-output-buffer-limit", "pubsub 0 0 0");
        let mut late = subscriber(node, "news");
        let message = "m".repeat(500_000);
        (0..100).for_each(|_| assert_eq!(admin.call(&["PUBLISH", "news", &message]), ":1"));
        assert!((0..100).all(|_| gets_reply(&mut late)));
    });
}

#[test]
fn soft_limit_disconnects_only_after_its_duration() {
    at_both(|node, admin| {
        set(admin, "client-output-buffer-limit", "normal 0 1mb 100000");
        let mut client = stalled(node, "HGETALL big");
        await_stalled(admin, 1);
        assert!(gets_reply(&mut client));

        set(admin, "client-output-buffer-limit", "normal 0 1mb 1");
        let began = Instant::now();
        client.send(pipeline("HGETALL big")).unwrap();
        await_info(admin, OUTPUT, 1);
        assert!(began.elapsed() > Duration::from_secs(1));
        assert!(!gets_reply(&mut client));
    });
}

#[test]
fn the_query_limit_applies_to_an_argument_and_to_a_transaction() {
    at_both(|node, admin| {
        set(admin, "client-query-buffer-limit", "1mb");
        let value = "v".repeat(600_000);
        let mut client = Redis::open(node).unwrap();
        assert_eq!(client.call(&["MSET", "a", &value, "b", &value, "c", &value]), "+OK");
        assert!(client.try_call(&["SET", "k", &value.repeat(3)]).is_err());

        let mut client = Redis::open(node).unwrap();
        play(&mut client, "MULTI -> +OK");
        assert!(!(0..3).all(|_| client.try_call(&["SET", "k", &value]).is_ok()));

        let mut blocked = stalled(node, "BLPOP empty 0");
        await_info(admin, "blocked_clients", 1);
        let _ = blocked.send(pipeline("PING").repeat(MB / 7));
        await_info(admin, QUERY, 3);
        play(admin, "EXISTS k -> :0");
        assert_eq!([EVICTED, OUTPUT, QUERY].map(|it| info(admin, it)), [0, 0, 3]);
    });
}

#[test]
fn config_checks_and_shows_the_limits_as_valkey_does() {
    let Some(valkey) = Stock::start_like_redis(VALKEY, &[]) else { return };
    let home = Background::new();
    let (_store, ours) = start(&home, "");
    let mut both = [ours, Redis::open(valkey.address).unwrap()];
    for (name, values) in [
        ("maxmemory-clients", "16mb;1k;5%;100%;0%;101%;-1;1.5mb;%;much;0"),
        ("client-query-buffer-limit", "2mb;1048576;1048575;0;5%;much"),
        (
            "client-output-buffer-limit",
            "normal 1mb 1k 5;PUBSUB 0 0 0;replica 1 2 3 normal 4mb 0 0;slave 1gb 0 0;normal 1 2;\
             master 1 2 3;normal 1mb x 0;normal 1mb 0 -1;normal 1mb 0 1k;normal 0 0 0 other 0 0 0",
        ),
    ] {
        for value in values.split(';') {
            let [ours, theirs] = both.each_mut().map(|client| {
                [
                    client.call(&["CONFIG", "SET", name, value]),
                    client.call(&["CONFIG", "GET", name]),
                ]
            });
            assert_eq!(ours, theirs, "{name} {value}");
        }
    }
}

#[test]
fn output_limit_classes_survive_config_set_rewrite_and_restarts() {
    let home = Background::new();
    let conf = "client-output-buffer-limit normal 8mb 0 0 replica 1 1 1\n\
                client-output-buffer-limit pubsub 3 2 1";
    let (mut store, mut admin) = start(&home, conf);
    set(&mut admin, "client-output-buffer-limit", "pubsub 6 5 4");
    play(&mut admin, "CONFIG REWRITE -> +OK");
    set(&mut admin, "client-output-buffer-limit", "normal 9mb 0 0");
    for rewrites in [false, true, false] {
        let shown = "normal 9437184 0 0 slave 1 1 1 pubsub 6 5 4]";
        play(&mut admin, &format!("CONFIG GET client-output-buffer-limit -> {shown}"));
        if rewrites {
            play(&mut admin, "CONFIG REWRITE -> +OK");
        }
        store.stop(SIGTERM);
        (store, admin) = start(&home, &fs::read_to_string(home.cwd().join("redis.conf")).unwrap());
    }
    assert!(administrator(home.lb).try_call(&["HGETALL", "big"]).is_err());
}

#[test]
fn client_limits_never_drop_a_popped_element() {
    let cluster = TestCluster::start(3);
    let node = cluster.lb_client();
    let admin = &mut administrator(node);
    let job = "j".repeat(8 * MB);
    assert_eq!(admin.call(&["RPUSH", "jobs", &job]), ":1");
    for (name, limit, no_limit, counter) in [
        ("maxmemory-clients", "1mb", "0", EVICTED),
        ("client-output-buffer-limit", "normal 1mb 0 0", "normal 0 0 0", OUTPUT),
    ] {
        // The element of a blocking pop returns to its list.
        let mut worker = stalled(node, "BLPOP jobs 0");
        await_stalled(admin, 1);
        set(admin, name, limit);
        await_info(admin, counter, 1);
        assert!(!gets_reply(&mut worker));
        await_job(admin);

        // Any other pop cannot be undone, so its client stays until it has the reply.
        for pop in [
            "LPOP jobs",
            "MULTI; LRANGE jobs 0 -1; DEL jobs; EXEC",
            "EVAL return{redis.call('lpop',KEYS[1])} 1 jobs",
        ] {
            let mut worker = stalled(node, pop);
            await_stalled(admin, 1);
            let replies = Vec::from_iter(pop.split(';').map(|_| worker.reply()));
            assert!(replies.last().unwrap().contains(&job), "{name}: {pop}");
            assert_eq!(admin.call(&["RPUSH", "jobs", &job]), ":1");
            assert!(worker.try_call(&["HGETALL", "big"]).is_err());
        }
        set(admin, name, no_limit);
    }
}

fn await_job(admin: &mut Redis) {
    eventually("the job is back", PATIENCE, || match admin.ask("LLEN jobs") {
        length if length == ":1" => Ok(()),
        length => Err(length),
    });
}

#[test]
fn config_set_limits_the_clients_of_every_node_in_both_protocols() {
    let cluster = TestCluster::start(3);
    let mut admin = Redis::open(cluster.lb_client()).unwrap();
    assert_eq!(admin.call(&["SET", "k", &"v".repeat(MB / 2)]), "+OK");
    set(&mut admin, "client-output-buffer-limit", "normal 300kb 0 0");
    for node in cluster.nodes() {
        eventually("the node has the limit", PATIENCE, || {
            let reply = Redis::open(node).unwrap().try_call(&["GET", "k"]);
            if reply.is_err() { Ok(()) } else { Err("the reply arrived".to_owned()) }
        });
        assert!(Connection::open(node).unwrap().ask("get k\r\n").is_err());
        assert_eq!(info(&mut Redis::open(node).unwrap(), OUTPUT), 2);
    }
}
