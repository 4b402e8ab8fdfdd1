//! Tests database 0 when it is spread over the shards.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use support::memcached::Connection;
use support::resp::{Redis, ask_all, command, pipeline};

use super::super::CROSS_SLOT;
use super::{LOGIN, client, grown, spread, work_during};

/// Moves that take `foo` and `bar` to both shards, together with many other slots.
const MOVES: [&str; 4] = [
    "shards move --slots 4000-6000 --to 2",
    "shards move --slots 11000-13000 --to 1",
    "shards move --slots 0-16383 --to 2",
    "shards balance",
];

/// Returns the strings in the text of an array, at any depth.
fn words(reply: &str) -> impl Iterator<Item = &str> {
    reply.split([',', ' ', '[', ']']).filter(|word| !word.is_empty())
}

fn scan(redis: &mut Redis, options: &str) -> BTreeSet<String> {
    scan_from(redis, "0", options)
}

fn scan_from(redis: &mut Redis, cursor: &str, options: &str) -> BTreeSet<String> {
    let (mut cursor, mut keys) = (cursor.to_owned(), BTreeSet::new());
    loop {
        let reply = redis.ask(&format!("SCAN {cursor} {options}"));
        let mut words = words(&reply).map(str::to_owned);
        cursor = words.next().unwrap();
        keys.extend(words);
        // Some libraries keep the cursor in a double.
        assert!(cursor.parse::<u64>().is_ok_and(|it| it < 1 << 53), "{reply}");
        if cursor == "0" {
            return keys;
        }
    }
}

fn fill(redis: &mut Redis, count: usize) -> BTreeSet<String> {
    let keys = BTreeSet::from_iter((0..count).map(|number| format!("key:{number}")));
    let pairs = keys.iter().flat_map(|key| [key.as_str(); 2]);
    assert_eq!(redis.call(&Vec::from_iter(["MSET"].into_iter().chain(pairs))), "+OK");
    keys
}

#[test]
fn commands_for_several_keys_or_for_all_keys_cover_all_shards() {
    let deployment = spread();
    for shard in [1, 2] {
        let mut redis = client(&deployment, shard, 0);
        redis.expect(&[
            ("MSET foo 1 bar 2 foo 3", "+OK"),
            ("MGET foo none bar foo", "[3, nil, 2, 3]"),
            ("EXISTS foo bar foo none", ":3"),
            ("TOUCH foo bar", ":2"),
            ("MSET foo 4 bar", "-ERR wrong number of arguments for 'mset' command"),
            ("DEL foo bar foo", ":2"),
            ("RANDOMKEY", "nil"),
        ]);
        let keys = fill(&mut redis, 300);
        assert_eq!(scan(&mut redis, "COUNT 7"), keys);
        assert_eq!(scan(&mut redis, "MATCH key:2?").len(), 10);
        assert!(scan(&mut redis, "TYPE list").is_empty());
        assert_eq!(BTreeSet::from_iter(words(&redis.ask("KEYS *")).map(str::to_owned)), keys);
        assert!(keys.contains(&redis.ask("RANDOMKEY")));
        assert!(redis.ask("INFO keyspace").contains("db0:keys=300,"));
        redis.expect(&[("DBSIZE", ":300"), ("FLUSHDB", "+OK"), ("DBSIZE", ":0")]);
    }
}

#[test]
fn memcached_requests_cover_all_shards() {
    let deployment = spread();
    for shard in [1, 2] {
        let mut memcached = Connection::open_as(deployment.address(shard), LOGIN).unwrap();
        let sets = "set foo 1 0 1 noreply\r\na\r\nset bar 2 0 1 noreply\r\nb\r\n";
        memcached.send(sets).unwrap();
        for request in ["get bar none foo bar\r\n", "gat 100 bar none foo bar\r\n"] {
            let lines = memcached.ask_until(request, "END").unwrap().join(" ");
            assert_eq!(lines, "VALUE bar 2 1 b VALUE foo 1 1 a VALUE bar 2 1 b");
        }
        let lines = memcached.ask_until("mg foo v q\r\nmg no v q\r\nmg bar v q\r\nmn\r\n", "MN");
        assert_eq!(lines.unwrap(), ["VA 1", "a", "VA 1", "b"]);
        assert_eq!(memcached.ask("flush_all\r\n").unwrap(), "OK");
        client(&deployment, shard, 0).expect(&[("DBSIZE", ":0")]);
    }
}

#[test]
fn scripts_functions_users_and_settings_reach_all_shards() {
    let deployment = spread();
    let mut redis = client(&deployment, 1, 0);
    let increment = "return redis.call('INCR', KEYS[1])";
    let sha = redis.call(&["SCRIPT", "LOAD", increment]);
    let lines = format!("EVALSHA {sha} 1 foo; EVALSHA {sha} 1 bar; EVALSHA {sha} 1 foo");
    assert_eq!(ask_all(&mut redis, &lines), ":1; :1; :2");

    // ioredis sends a script once with `EVAL`, and then only its hash, in the same pipeline.
    let sha = "d3c21d0c2b9ca22f82737626a27bcaf5d288f99f";
    let eval = command(&["EVAL", "return redis.call('GET', KEYS[1])", "1", "bar"]);
    redis.send([eval, command(&["EVALSHA", sha, "1", "foo"])].concat()).unwrap();
    assert_eq!([redis.reply(), redis.reply()], ["1", "2"]);
    redis.expect(&[("SCRIPT FLUSH", "+OK")]);
    assert!(redis.ask(&format!("EVALSHA {sha} 1 foo")).starts_with("-NOSCRIPT"));

    let library = "#!lua name=lib\nredis.register_function('get', \
                   function(keys) return redis.call('GET', keys[1]) end)";
    assert_eq!(redis.call(&["FUNCTION", "LOAD", library]), "lib");
    assert_eq!(ask_all(&mut redis, "FCALL get 1 foo; FCALL get 1 bar"), "2; 1");
    redis.expect(&[
        ("CONFIG SET maxmemory 100mb", "+OK"),
        ("ACL SETUSER app on >pw ~bar +@all", "+OK"),
    ]);

    deployment.await_reply(2, "AUTH app pw", "+OK");
    let mut app = deployment.connect(2);
    app.expect(&[("AUTH app pw", "+OK"), ("CONFIG GET maxmemory", "[maxmemory, 104857600]")]);
    assert!(app.ask("MSET bar 9 foo 9").starts_with("-NOPERM"));
    let script = "return redis.pcall('GET', '{bar}secret')";
    assert!(app.call(&["EVAL", script, "1", "bar"]).starts_with('-'));
    app.expect(&[("GET bar", "1")]);
}

#[test]
fn a_request_for_several_slots_is_refused_whole_even_on_one_shard() {
    let deployment = spread();
    let mut redis = client(&deployment, 2, 0);
    // The slots of `bar` and `b` are both on the first shard.
    for other in ["foo", "b"] {
        let replies = ask_all(&mut redis, &format!("MULTI; SET bar 1; SET {other} 1; EXEC"));
        assert!(replies.ends_with(CROSS_SLOT), "{replies}");
        let script = "redis.call('SET', KEYS[1], 1) redis.pcall('SET', ARGV[1], 1)";
        assert_eq!(redis.call(&["EVAL", script, "1", "bar", other]), CROSS_SLOT);
        let script = "redis.call('SET', ARGV[1], 1)";
        assert!(redis.call(&["EVAL", script, "0", other]).contains("pass the script's keys"));
    }
    assert!(ask_all(&mut redis, "MULTI; SET bar 1; DBSIZE; EXEC").contains("-CROSSSLOT"));
    redis.expect(&[("DBSIZE", ":0")]);
    let replies = ask_all(&mut redis, "WATCH bar; MULTI; SET bar 1; RENAME bar {bar}2; EXEC");
    assert!(replies.ends_with("[+OK, +OK]"), "{replies}");
}

#[test]
fn the_manual_lists_the_commands_that_get_crossslot() {
    let deployment = spread();
    let mut redis = client(&deployment, 1, 0);
    let starts = [
        "bar foo",
        "2 bar foo",
        "0 2 bar foo",
        "AND bar foo",
        "bar 1 foo",
        "STREAMS bar foo",
        "GROUP g c STREAMS bar foo",
        "bar STORE foo",
        "bar m 1 m STORE foo",
        "bar 0 0 1 m STORE foo",
        "bar 1 foo 1",
        "2 bar 1 foo",
    ];
    let (mut refused, mut others) = (BTreeSet::new(), BTreeSet::new());
    let names = redis.ask("COMMAND LIST").to_uppercase();
    for name in words(&names).filter(|name| !name.contains('|')) {
        let mut calls = starts.iter().flat_map(|start| {
            (0..7).map(move |more| format!("{name} {start}{}", " 0".repeat(more)))
        });
        let has_both_keys = |call: &String| {
            let keys = redis.ask(&format!("COMMAND GETKEYS {call}"));
            keys.starts_with('[') && keys.contains("foo") && keys.contains("bar")
        };
        let call = calls.find(has_both_keys);
        match call.map(|call| client(&deployment, 1, 0).ask(&call)) {
            Some(reply) if reply == CROSS_SLOT => _ = refused.insert(name),
            Some(_) => _ = others.insert(name),
            // Make sure that the calls above have missed no command with several keys.
            None => {
                let info = redis.ask(&format!("COMMAND INFO {name}"));
                let numbers = Vec::from_iter(words(&info).filter(|it| it.starts_with(':')));
                let has_one_key = numbers[1] == numbers[2] && !info.contains("movablekeys");
                assert!(has_one_key || info.contains("not_key") || name == "SORT_RO", "{info}");
            }
        }
    }

    let manual = include_str!("../../../../docs/reference/databases.md");
    let listed = |start: &str| {
        let paragraph = manual.split("\n\n").find(|it| it.starts_with(start)).expect(start);
        BTreeSet::from_iter(paragraph.split('`').skip(1).step_by(2).filter(|it| *it != "CROSSSLOT"))
    };
    assert_eq!(listed("These commands get `CROSSSLOT`"), refused);
    assert_eq!(listed("These commands accept keys in any slots"), others);
}

#[test]
fn pipelines_keep_their_order_within_each_slot_while_slots_move() {
    let deployment = spread();
    let clients = [1, 2].map(|shard| client(&deployment, shard, 0));
    work_during(&deployment, &MOVES, clients, |id, redis, round| {
        let [foo, bar] = ["foo", "bar"].map(|tag| format!("{{{tag}}}{id}"));
        let lines = format!(
            "INCR {foo}; INCR {bar}; GET {foo}; MULTI; INCR {bar}; EXEC; INCR {foo}; \
             MGET {bar} {foo}; MSET {foo}x {round} {bar}x {round}; GET {bar}x; DEL {foo}x {bar}x"
        );
        let (odd, even) = (2 * round - 1, 2 * round);
        let expected = format!(
            ":{odd}; :{odd}; {odd}; +OK; +QUEUED; [:{even}]; :{even}; [{even}, {even}]; +OK; \
             {round}; :2"
        );
        assert_eq!(ask_all(redis, &lines), expected);
    });
}

#[test]
fn scans_and_counts_miss_no_key_while_slots_move() {
    let deployment = spread();
    let keys = fill(&mut client(&deployment, 1, 0), 500);
    let clients = [1, 2].map(|shard| client(&deployment, shard, 0));
    work_during(&deployment, &MOVES, clients, |_, redis, _| {
        assert_eq!(scan(redis, "COUNT 20"), keys);
        redis.expect(&[("DBSIZE", ":500")]);
        assert_eq!(words(&redis.ask("KEYS *")).count(), 500);
    });
}

#[test]
fn a_scan_that_began_before_the_spread_misses_no_key() {
    let deployment = grown(2);
    let mut redis = client(&deployment, 1, 0);
    let keys = fill(&mut redis, 2000);
    let page = redis.ask("SCAN 0");
    deployment.0.store("shards spread --force").expect(0);
    assert_eq!(scan_from(&mut redis, words(&page).next().unwrap(), "COUNT 500"), keys);
}

#[test]
fn a_pipeline_of_hashes_of_a_large_script_is_answered() {
    let deployment = spread();
    let mut redis = client(&deployment, 1, 0);
    let script = format!("return redis.call('INCR', KEYS[1]) --{}", "x".repeat(100_000));
    assert_eq!(redis.call(&["EVAL", &script, "1", "foo"]), ":1");
    let sha = redis.call(&["SCRIPT", "LOAD", &script]);
    let replies = ask_all(&mut redis, &vec![format!("EVALSHA {sha} 1 foo"); 200].join(";"));
    assert!(replies.ends_with(":200; :201"), "{replies}");
}

#[test]
fn a_pipeline_waits_for_a_shard_that_is_down() {
    let deployment = spread();
    let [mut waiting, mut other] = [(); 2].map(|()| client(&deployment, 1, 0));
    deployment.0.store("down --dir store-data/shard-2").expect(0);
    waiting.send(pipeline("MULTI; INCR foo; EXEC; MULTI; INCR bar; EXEC")).unwrap();
    // The pipeline has been refused for a while once the first shard reports the outage.
    deployment.await_finding("shard-down");
    other.expect(&[("INCR b", ":1")]);
    deployment.0.store("up --servers 1").expect(0);
    let replies = [(); 6].map(|()| waiting.reply()).join(" ");
    assert_eq!(replies, "+OK +QUEUED [:1] +OK +QUEUED [:1]");
}

#[test]
fn a_server_refuses_requests_for_the_keys_of_all_shards() {
    let deployment = spread();
    fill(&mut client(&deployment, 1, 0), 100);
    let address = SocketAddr::new(deployment.0.lb.ip(), 7001);
    let mut server = Redis::open(address).unwrap();
    server.expect(&[("AUTH secret", "+OK"), ("GET bar", "nil")]);
    for line in ["DBSIZE", "KEYS *", "SCAN 0", "FLUSHDB", "FLUSHALL", "GET foo"] {
        assert!(server.ask(line).contains("on another shard"), "{line}");
    }
    let mut memcached = Connection::open_as(address, LOGIN).unwrap();
    assert!(memcached.ask("flush_all\r\n").unwrap().contains("another shard"));
    client(&deployment, 2, 0).expect(&[("DBSIZE", ":100")]);
}
