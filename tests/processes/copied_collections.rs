//! Tests collections of every type in `client dump`, `client load` and backups. The large
//! collections are slightly larger than one page.

use std::fs;
use std::io::Write;
use std::process::Stdio;

use support::cluster::{PATIENCE, TestCluster};
use support::collections::{FILLED, LATER_MS, assert_copied, assert_large, fill, fill_large};
use support::eventually;
use support::process::{Finished, client_program, command};
use support::reliable_queue::ReliableQueue;
use support::resp::Redis;

fn client(cluster: &TestCluster, line: &str) -> Finished {
    cluster.client(&format!("--timeout 60s {line}"))
}

fn load(cluster: &TestCluster, lines: &str, options: &str) -> Finished {
    fs::write(cluster.cwd().join("items"), lines).unwrap();
    client(cluster, &format!("load items {options}"))
}

/// A connection to an empty store.
fn emptied(cluster: &TestCluster) -> Redis {
    let mut redis = Redis::open(cluster.lb_client()).unwrap();
    redis.expect(&[("FLUSHALL", "+OK")]);
    redis
}

#[test]
fn dumps_and_backups_preserve_collections_of_any_size() {
    let cluster = TestCluster::start(1);
    let mut original = emptied(&cluster);
    fill(&mut original);
    let expiries = ["long-hash", "timed"].map(|key| {
        original.ask(&format!("HSET {key} 5 v 6 v"));
        original.ask(&format!("HPEXPIREAT {key} {LATER_MS} FIELDS 1 5"));
        format!("HPEXPIRETIME {key} FIELDS 2 5 6")
    });
    let dumped = client(&cluster, "dump").expect(0).out;
    for line in [
        &format!(r#"{{"key":"list","list":["b","a","b"],"expires_ms":{LATER_MS}}}"#),
        r#"{"key":"zset","zset":{"b":"-inf","a":"1.5"}}"#,
        r#"{"key_base64":"/wo=","list_base64":["/g==",""]}"#,
        r#"{"key":"long-list","part":3,"parts":3,"list":["#,
    ] {
        assert!(dumped.lines().any(|it| it.starts_with(line)), "{line}");
    }
    assert!(dumped.lines().all(|line| line.len() < 400_000));

    let in_db_9: String =
        dumped.lines().map(|line| format!("{{\"db\":9,{}\n", &line[1..])).collect();
    let all = FILLED + 1;
    for (options, said) in
        [("", "items stored\n"), ("", "items stored\n"), ("--keep", "were there")]
    {
        load(&cluster, &in_db_9, options).expect(0).says(&format!("{all} {said}"));
    }
    let mut copy = Redis::open(cluster.lb_client()).unwrap();
    copy.expect(&[("SELECT 9", "+OK")]);
    assert_copied(&mut original, &mut copy);
    let streams = ["stream", "long-stream"].map(|key| format!("XINFO STREAM {key} FULL COUNT 0"));
    for line in streams.iter().chain(&expiries) {
        let [wanted, found] = [original.ask(line), copy.ask(line)];
        let mut parts = wanted.split(", ").zip(found.split(", ")).enumerate();
        assert!(wanted == found, "{line}: {:?}", parts.find(|(_, (a, b))| a != b));
    }

    let lb = cluster.lb_client();
    let counted = format!(" {} items", 2 * all);
    cluster.store(&format!("backup a.backup --lb {lb}")).expect(0).complains(&counted);
    cluster.store("verify a.backup").expect(0).says(&counted);
    cluster.store("restore a.backup --dir restored").expect(0).says(&counted);
}

#[test]
fn dumps_include_values_larger_than_the_item_size_limit() {
    let cluster = TestCluster::start(1);
    fill_large(&mut emptied(&cluster));
    let dumped = client(&cluster, "dump").expect(0).out;
    for start in
        [r#"{"key":"medium-string","value":"#, r#"{"key":"large-bitmap","part":2,"parts":2,"#]
    {
        assert!(dumped.lines().any(|line| line.starts_with(start)), "{start}");
    }
    let mut redis = emptied(&cluster);
    load(&cluster, &dumped, "").expect(0).says("5 items stored");
    assert_large(&mut redis);
    assert!(
        client(&cluster, "get large-string --value-only").expect(0).out
            == redis.ask("GET large-string")
    );

    let value = "v".repeat(1_100_000);
    let line =
        format!("{{\"key\":\"k\",\"value\":\"{value}\",\"flags\":7,\"expires\":4102444800}}\n");
    let parts = [1, 2].map(|number| part("p", number, 2, r#""value":"ab","flags":7"#));
    load(&cluster, &(parts.concat() + &line), "").expect(0);
    assert_eq!(
        client(&cluster, "dump --prefix k").out.replace(&value, ""),
        line.replace(&value, "")
    );
    client(&cluster, "dump --prefix p").says(r#""value":"abab","flags":7}"#);
}

fn part(key: &str, number: u32, parts: u32, member: &str) -> String {
    format!("{{\"key\":\"{key}\",\"part\":{number},\"parts\":{parts},{member}}}\n")
}

#[test]
fn load_stores_a_collection_atomically() {
    let cluster = TestCluster::start_with(1, "-I 64k");
    let mut redis = emptied(&cluster);
    redis.expect(&[("SET k old", "+OK")]);
    let list = |number| part("k", number, 3, r#""list":["a"]"#);
    let large = part("k", 2, 3, &format!(r#""list":["{}"]"#, "x".repeat(70_000)));
    for (lines, code, why) in [
        (list(1) + &list(2), 1, "part 3 of 3 is missing"),
        (list(1) + &list(3), 1, "part 2 of 3 is missing"),
        (list(2) + &list(3), 1, "part 1 of 3 is missing"),
        (list(1) + &list(2) + &list(3)[..20], 2, "line 3: EOF"),
        (list(1) + &large + &list(3), 1, "max-item-size"),
        (list(1) + &part("k", 2, 3, r#""set":["a"]"#) + &list(3), 1, "WRONGTYPE"),
        (r#"{"key":"k","zset":{"a":"high"}}"#.to_owned(), 1, "not a valid float"),
    ] {
        load(&cluster, &lines, "").expect(code).says("0 items stored, 1 were ref").complains(why);
        redis.expect(&[("GET k", "old"), ("DBSIZE", ":1")]);
    }

    // As a person writes them, for a user with a prefix, and under the longest key.
    let key = "k".repeat(65536);
    let lines = [
        part(&key, 1, 2, r#""hash":{"a":"1"},"field_expires_ms":{"a":1}"#),
        part(&key, 2, 2, r#""hash":{"b":"2"}"#),
        r#"{"key":"kz","zset":{"a":2,"b":0.5}}
        {"key":"ks","stream":{"entries":[{"id":"*","fields":{"f":"v"}}]}}"#
            .to_owned(),
    ];
    fs::write(cluster.cwd().join("password"), "secret").unwrap();
    fs::write(cluster.cwd().join("login"), "shop:secret").unwrap();
    let lb = cluster.lb_client();
    cluster
        .store(&format!("user add shop --prefix k --password-file password --lb {lb}"))
        .expect(0);
    load(&cluster, &lines.concat(), "--login login").expect(0).says("3 items stored");
    let mut redis = Redis::open(lb).unwrap();
    redis.expect(&[
        ("AUTH shop secret", "+OK"),
        (&format!("HGETALL {key}"), "[b, 2]"),
        (&format!("TTL {key}"), ":-1"),
        ("ZRANGE kz 0 -1 WITHSCORES", "[b, 0.5, a, 2]"),
        ("XLEN ks", ":1"),
    ]);
}

#[test]
fn a_half_loaded_collection_is_hidden_and_survives_a_failover() {
    let mut cluster = TestCluster::start(3);
    let mut redis = emptied(&cluster);
    // Each line fills a batch, so it is sent at once.
    let members = format!(r#""list":["{0}","{0}"]"#, "x".repeat(600_000));
    let lb = format!("--lbport={}", cluster.lb_client().port());
    let mut load = command(client_program(), cluster.cwd(), &[&lb, "--timeout=60s", "load", "-"]);
    let mut load = load.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut input = load.stdin.take().unwrap();
    input.write_all(part("k", 1, 2, &members).as_bytes()).unwrap();
    eventually("the first part is stored", PATIENCE, || match &*redis.ask("DBSIZE") {
        ":1" => Ok(()),
        size => Err(size.to_owned()),
    });
    redis.expect(&[("EXISTS k", ":0")]);
    assert_eq!(client(&cluster, "dump").expect(0).out, "");

    let leader = cluster.wait_for_leader(PATIENCE);
    cluster.kill9(&leader);
    input.write_all(part("k", 2, 2, &members).as_bytes()).unwrap();
    drop(input);
    let ended = load.wait_with_output().unwrap();
    assert!(ended.status.success() && ended.stdout == b"1 items stored\n", "{ended:?}");
    redis.expect(&[("LLEN k", ":4"), ("TTL k", ":-1"), ("KEYS k*", "[k]")]);
}

#[test]
fn receipts_and_released_entries_survive_dumps_backups_and_restarts() {
    let mut cluster = TestCluster::start(1);
    let mut redis = emptied(&cluster);
    let queue = ReliableQueue::fill(&mut redis, "jobs");
    let dumped = client(&cluster, "dump").expect(0).out;
    let lb = cluster.lb_client();
    cluster.store(&format!("backup a.backup --lb {lb}")).expect(0);
    cluster.store("backup a.rdb --rdb redis --from a.backup").expect(0).complains("from 8.8 on");
    cluster.kill9("srv-1");
    cluster.start_server("srv-1");
    cluster.wait_for_leader(PATIENCE);
    queue.assert_copied(&mut redis);

    let mut redis = emptied(&cluster);
    load(&cluster, &dumped, "").expect(0);
    queue.assert_copied(&mut redis);

    let mut redis = emptied(&cluster);
    cluster.store(&format!("migrate --lb {lb} --from a.rdb")).expect(0);
    queue.assert_copied(&mut redis);
}
