//! Tests databases that are whole on one shard.

use std::net::SocketAddr;

use client::transaction::{Op, Transaction};
use support::memcached::Connection;
use support::resp::{Redis, ask_all, pipeline};

use super::super::Deployment;
use super::{LOGIN, client, grown, work_during};

#[test]
fn a_whole_database_keeps_all_semantics_at_every_host() {
    let deployment = grown(2);
    for shard in [1, 2] {
        let mut redis = client(&deployment, shard, 0);
        redis.expect(&[
            ("FLUSHALL", "+OK"),
            ("MSETNX foo 1 bar 2", ":1"),
            ("RENAME foo baz", "+OK"),
            ("MOVE baz 3", ":1"),
            ("SWAPDB 3 4", "+OK"),
            ("SCAN 0", "[0, [bar]]"),
        ]);
        let replies =
            ask_all(&mut redis, "WATCH foo bar; MULTI; INCR foo; SELECT 4; INCR baz; DBSIZE; EXEC");
        assert!(replies.ends_with("[:1, +OK, :2, :1]"), "{replies}");
        assert_eq!(redis.call(&["EVAL", "return redis.call('GET', 'baz')", "0"]), "2");
        assert!(redis.ask("INFO cluster").contains("cluster_enabled:0"));

        redis.expect(&[("WATCH baz", "+OK")]);
        client(&deployment, 3 - shard, 4).expect(&[("INCR baz", ":3")]);
        assert_eq!(ask_all(&mut redis, "MULTI; INCR baz; EXEC"), "+OK; +QUEUED; nil");

        let mut memcached = Connection::open_as(deployment.address(shard), LOGIN).unwrap();
        assert_eq!(memcached.ask("incr foo 4\r\n").unwrap(), "5");
    }
}

#[test]
fn requests_for_databases_on_two_shards_are_refused_whole() {
    let deployment = grown(2);
    client(&deployment, 1, 3).expect(&[("SET foo 3", "+OK")]);
    deployment.0.store("shards move --database 3 --to 2").expect(0);
    for shard in [1, 2] {
        let mut redis = client(&deployment, shard, 3);
        for lines in [
            "MOVE foo 4",
            "COPY foo bar DB 4",
            "SWAPDB 3 4",
            "MULTI; FLUSHALL; EXEC",
            "MULTI; DEL foo; SELECT 4; SET foo 4; SELECT 3; EXEC",
        ] {
            let replies = ask_all(&mut redis, lines);
            assert!(replies.contains("-CROSSSLOT"), "{lines}: {replies}");
        }
        let script = "redis.call('DEL', 'foo') redis.call('SELECT', 4) redis.call('SET', 'foo', 4)";
        assert!(redis.call(&["EVAL", script, "0"]).starts_with("-CROSSSLOT"));
        assert_eq!(ask_all(&mut redis, "GET foo; SELECT 4; DBSIZE"), "3; +OK; :0");
        assert!(redis.ask("INFO keyspace").contains("db3:keys=1,"));
    }

    let mut server = Redis::open(SocketAddr::new(deployment.0.lb.ip(), 7001)).unwrap();
    let replies = ask_all(&mut server, "AUTH secret; GET foo; SELECT 3; DEL foo");
    assert!(replies.starts_with("+OK; nil; +OK; -ERR the data are on another shard"), "{replies}");

    client(&deployment, 1, 0).expect(&[("SET foo 0", "+OK"), ("FLUSHALL", "+OK")]);
    assert!(!client(&deployment, 2, 0).ask("INFO keyspace").contains("keys="));
}

#[test]
fn pipelines_take_effect_once_and_in_order_while_their_database_moves() {
    let deployment = grown(3);
    let moves = [2, 3, 1, 2].map(|to| format!("shards move --database 5 --to {to}"));
    let clients = [1, 2, 3].map(|shard| client(&deployment, shard, 5));
    let moves = moves.each_ref().map(String::as_str);
    let rounds = work_during(&deployment, &moves, clients, |id, redis, round| {
        let lines = format!(
            "INCR n{id}; RPUSH list{id} {round}; GET n{id}; MULTI; LLEN list{id}; INCR all; EXEC"
        );
        let replies = ask_all(redis, &lines);
        let expected = format!(":{round}; :{round}; {round}; +OK; +QUEUED; +QUEUED; [:{round}, :");
        assert!(replies.starts_with(&expected), "{replies}");
    });
    let total = rounds.iter().sum::<usize>().to_string();
    client(&deployment, 3, 5).expect(&[("GET all", &total), ("DBSIZE", ":7")]);
}

#[test]
fn blocked_clients_follow_their_database() {
    let deployment = grown(2);
    let mut producer = client(&deployment, 1, 0);
    producer.expect(&[("XGROUP CREATE events group $ MKSTREAM", "+OK")]);
    let mut workers = [
        (1, "BRPOP foo bar 0"),
        (2, "BLMOVE new taken LEFT LEFT 0"),
        (2, "XREADGROUP GROUP group me BLOCK 0 STREAMS events >"),
    ]
    .map(|(shard, line)| {
        let mut worker = client(&deployment, shard, 0);
        worker.send(pipeline(line)).unwrap();
        worker
    });
    deployment.0.store("shards move --database 0 --to 2").expect(0);
    ask_all(&mut producer, "LPUSH bar a; LPUSH new b; XADD events 1-1 c d");
    let replies = workers.each_mut().map(Redis::reply);
    assert_eq!(replies, ["[bar, a]", "b", "[[events, [[1-1, [c, d]]]]]"]);

    // The popped elements must not return to their queues when the database moves again.
    workers.iter_mut().for_each(|worker| worker.expect(&[("PING", "+PONG")]));
    deployment.0.store("shards move --database 0 --to 1").expect(0);
    drop(workers);
    producer.expect(&[("EXISTS bar new", ":0"), ("LLEN taken", ":1"), ("INDOUBT COUNT", ":0")]);
}

#[test]
fn a_shard_that_is_down_delays_only_its_own_databases() {
    let deployment = grown(2);
    deployment.0.store("shards move --database 3 --to 2").expect(0);
    let mut waiting = client(&deployment, 1, 3);
    waiting.expect(&[("INCR foo", ":1")]);
    deployment.0.store("down --dir store-data/shard-2").expect(0);

    waiting.send(pipeline("INCR foo")).unwrap();
    let mut other = client(&deployment, 1, 0);
    other.expect(&[("INCR foo", ":1"), ("DBSIZE", ":1")]);
    let info = other.ask("INFO");
    assert!(info.contains("db0:keys=1,") && info.contains("keyspace_missing_shards:1"), "{info}");
    deployment.0.store("up --servers 1").expect(0);
    assert_eq!(waiting.reply(), ":2");
}

#[test]
fn a_transaction_does_not_list_the_databases_of_only_one_shard() {
    let deployment = Deployment::start("");
    deployment.connect(1).expect(&[("SET foo 1", "+OK")]);
    deployment.0.store("up --servers 1 --shards 2").expect(0);
    deployment.0.store("shards move --database 3 --to 2").expect(0);
    let sizes = [Op::command(["dbsize"]), Op::command(["info", "keyspace"])];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let cluster = client::Cluster::new(vec![deployment.address(1)], client::Options::default());
    let error = runtime.block_on(cluster.transact(&Transaction::new().then(sizes))).unwrap_err();
    assert!(error.to_string().contains("CROSSSLOT"), "{error}");
}

#[test]
fn a_cache_is_evicted_around_a_protected_database_that_moves_in() {
    let deployment = grown(2);
    let (mut cache, mut jobs) = (client(&deployment, 1, 2), client(&deployment, 2, 1));
    cache.expect(&[(
        "CONFIG SET maxmemory 2mb maxmemory-policy allkeys-lru evict-databases 2",
        "+OK",
    )]);
    deployment.0.store("shards move --database 2 --to 2").expect(0);
    let value = "x".repeat(10_000);
    let fill = |redis: &mut Redis, count| {
        for number in 0..count {
            assert_eq!(redis.call(&["SET", &format!("key{number}"), &value]), "+OK");
        }
    };
    fill(&mut jobs, 100);
    fill(&mut cache, 300);
    deployment.0.store("shards move --database 1 --to 2").expect(0);
    fill(&mut cache, 600);
    jobs.expect(&[("DBSIZE", ":100")]);
    assert!(jobs.ask("INFO").contains("maxmemory_policy:noeviction"));
    assert!(cache.ask("DBSIZE")[1..].parse::<u64>().unwrap() < 120);
}
