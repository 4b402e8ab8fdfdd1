//! Tests adding and removing shards and moving slots, in deployments that run on one machine.

pub(super) mod losses;

use std::net::SocketAddr;

use support::cluster::PATIENCE;
use support::eventually;
use support::memcached::Connection;
use support::reliable_queue::ReliableQueue;
use support::resp::{Redis, ask_all, command, pipeline, subscriber};

use super::Deployment;

const MOVE_FOO: &str = "shards move --key foo --to";

/// Sends a command, and follows redirections as a cluster client does.
fn routed(deployment: &Deployment, line: &str) -> String {
    let mut reply = deployment.connect(1).ask(line);
    for _ in 0..2 {
        let Some((_, owner)) = reply.strip_prefix("-MOVED ").and_then(|it| it.split_once(' '))
        else {
            break;
        };
        reply = Redis::open(owner.parse::<SocketAddr>().unwrap()).unwrap().ask(line);
    }
    reply
}

fn fill(client: &mut Redis, count: usize, command: &str) {
    let script = format!("for i = 1, {count} do redis.call({command}) end");
    assert_eq!(client.call(&["EVAL", &script, "0"]), "nil");
}

fn sizes<const N: usize>(deployment: &Deployment, shards: [u16; N]) -> [usize; N] {
    shards.map(|shard| deployment.connect(shard).ask("DBSIZE")[1..].parse().unwrap())
}

#[test]
fn a_cluster_grows_into_shards_and_shrinks_again_without_losing_keys() {
    let deployment = Deployment::start("");
    let home = &deployment.0;
    fill(&mut deployment.connect(1), 3000, "'SET', 'key:' .. i, i");
    home.store("config set cluster-clients true").expect(0);
    let check_keys = || {
        for number in (1..=3000).step_by(97) {
            assert_eq!(routed(&deployment, &format!("GET key:{number}")), number.to_string());
        }
    };

    home.store("up --servers 1 --shards 3")
        .expect(0)
        .says("Moving 5461 slots from shard 1 to shard 3");
    let grown = sizes(&deployment, [1, 2, 3]);
    assert!(
        grown.iter().sum::<usize>() == 3000 && grown.iter().all(|size| *size > 900),
        "{grown:?}"
    );
    check_keys();
    home.store("shards balance").expect(0).says("Nothing needs to move");

    home.store("shards remove 2 --dry-run").expect(0).says("Would move");
    assert_eq!(sizes(&deployment, [1, 2, 3]), grown);
    home.store("shards remove 1").expect(1).complains("which the other shards need");
    home.store("shards remove 2").expect(0).says("Shard 2 is removed");
    home.store("shards remove 2").expect(1).complains("the shards are 1, 3");
    assert_eq!(sizes(&deployment, [2]), [0]);
    assert!(deployment.connect(2).ask("PUBLISH news 1").starts_with("-MOVED"));
    assert!(
        !deployment.connect(1).ask("CLUSTER NODES").contains(&deployment.address(2).to_string())
    );
    check_keys();

    home.store("down").expect(0);
    home.store("up --servers 1").expect(0);
    assert!(Redis::open(deployment.address(2)).is_err());
    home.store("up --servers 1 --shards 3").expect(0).says("to shard 2");
    assert_eq!(sizes(&deployment, [1, 2, 3]).iter().sum::<usize>(), 3000);
    check_keys();
}

#[test]
fn an_added_cluster_gets_slots_and_the_first_shard_can_be_removed() {
    let deployment = Deployment::start("");
    deployment.add_cluster("second", 2);
    ask_all(&mut deployment.connect(1), "SET foo 1; SET bar 2");
    deployment.0.store("config set cluster-clients true").expect(0);
    let add = format!("shards add {}", deployment.address(2));
    deployment.0.store(&format!("{add} --dry-run")).expect(0).says("Would move 8192 slots");
    deployment.connect(2).expect(&[("GET bar", "nil")]);
    let finished = (1..).find_map(|step| deployment.0.killed_at(step, &add));
    finished.unwrap().expect(0).says("8192-16383");
    deployment.connect(2).expect(&[("GET foo", "1")]);

    deployment.0.store("shards remove 1 2").expect(1).complains("at least one shard must stay");
    deployment.0.store("shards remove 1").expect(0).says("0-16383");
    deployment.connect(2).expect(&[("GET foo", "1"), ("GET bar", "2")]);
}

#[test]
fn items_of_every_type_move_with_their_expiry_times_and_scripts() {
    let deployment = Deployment::start("--shards 2");
    let mut source = deployment.connect(2);
    for command in [
        "'RPUSH', '{foo}:list', string.rep(i, 50)",
        "'HSET', '{foo}:hash', i, string.rep(i, 50)",
        "'ZADD', '{foo}:scores', i, i",
        "'SADD', '{foo}:set', 'member' .. i",
        "'XADD', '{foo}:stream', i .. '-1', 'field', i",
    ] {
        fill(&mut source, 3000, command);
    }
    let long = "x".repeat(600_000);
    source.call(&["SET", "{foo}:long", &long]);
    source.call(&["RPUSH", "{foo}:list", &long]);
    ask_all(
        &mut source,
        "SET foo 1 EX 1000; SETRANGE {foo}:chunks 2000000 x; PEXPIRE {foo}:list 900000; \
         HEXPIRE {foo}:hash 800 FIELDS 1 7; XGROUP CREATE {foo}:stream workers 0; \
         XREADGROUP GROUP workers one COUNT 5 STREAMS {foo}:stream >; SADD {foo}:small 1 2",
    );
    let sha = source.call(&["SCRIPT", "LOAD", "return redis.call('GET', KEYS[1])"]);
    let reads = format!(
        "PEXPIRETIME foo; PEXPIRETIME {{foo}}:list; HPEXPIRETIME {{foo}}:hash FIELDS 2 7 8; \
         LRANGE {{foo}}:list 0 -1; HGETALL {{foo}}:hash; ZRANGE {{foo}}:scores 0 -1 WITHSCORES; \
         SMEMBERS {{foo}}:set; SMEMBERS {{foo}}:small; XRANGE {{foo}}:stream - +; \
         XPENDING {{foo}}:stream workers; GET {{foo}}:long; BITPOS {{foo}}:chunks 1; EVALSHA {sha} 1 foo"
    );
    let before = ask_all(&mut source, &reads);

    deployment
        .0
        .store(&format!("{MOVE_FOO} 1"))
        .expect(0)
        .says("1 slot from shard 2 to shard 1: 12182");
    assert!(ask_all(&mut deployment.connect(1), &reads) == before);
    source.expect(&[("GET foo", &deployment.moved_foo(1)), ("DBSIZE", ":0")]);
    assert!(source.ask("CLUSTER SLOTS").contains("[:12182, :12182"));
}

#[test]
fn a_move_notifies_blocked_subscribed_caching_and_watching_clients() {
    let deployment = Deployment::start("--shards 2");
    let [mut worker, mut subscriber, mut caching, mut watcher] =
        [2; 4].map(|it| deployment.connect(it));
    worker.send(pipeline("BLPOP {foo}:jobs 0")).unwrap();
    subscriber.expect(&[
        ("SSUBSCRIBE foo", "[ssubscribe, foo, :1]"),
        ("SSUBSCRIBE a", "[ssubscribe, a, :2]"),
    ]);
    ask_all(&mut caching, "HELLO 3; CLIENT TRACKING ON; GET foo");
    watcher.expect(&[("WATCH foo", "+OK")]);
    eventually("the worker waits", PATIENCE, || {
        let clients = watcher.ask("INFO clients");
        clients.contains("blocked_clients:1").ok_or(clients)
    });

    deployment.0.store(&format!("{MOVE_FOO} 1")).expect(0);
    assert_eq!(worker.reply(), deployment.moved_foo(1));
    assert_eq!(subscriber.reply(), "[sunsubscribe, foo, :1]");
    assert!(caching.reply().contains("invalidate"));

    // The key has changed while it was away, although it is missing both before and after.
    ask_all(&mut deployment.connect(1), "SET foo 1; DEL foo");
    deployment.0.store(&format!("{MOVE_FOO} 2")).expect(0);
    ask_all(&mut watcher, "MULTI; SET foo 2; EXEC");
    watcher.expect(&[("GET foo", "nil")]);
}

#[test]
fn a_target_that_cannot_take_the_slots_refuses_them() {
    let deployment = Deployment::start("--shards 2");
    let (home, line) = (&deployment.0, format!("{MOVE_FOO} 1"));
    let [mut target, mut source] = [1, 2].map(|shard| deployment.connect(shard));
    fill(&mut source, 3000, "'SET', '{foo}' .. i, string.rep('x', 1000)");
    target.expect(&[("SET bar 1", "+OK"), ("CONFIG SET maxmemory 2mb", "+OK")]);
    home.store(&line).expect(1).complains("free under its memory limit");
    assert!(
        deployment.await_finding("slot-move-failed").contains("12182 could not move to shard 1")
    );
    assert_eq!(sizes(&deployment, [1, 2]), [1, 3000]);

    target.expect(&[("CONFIG SET maxmemory 0", "+OK")]);
    let library = "#!lua name=jobs\nredis.register_function('one', function() return 1 end)";
    source.call(&["FUNCTION", "LOAD", library]);
    source.ask("ACL SETUSER app on >secret ~* +@read");
    home.store(&line).expect(1).complains("differ in functions and users");

    target.call(&["FUNCTION", "LOAD", library]);
    target.ask("ACL SETUSER app on >secret ~* +@read");
    home.store(&line).expect(0);
    assert_eq!(sizes(&deployment, [1, 2]), [3001, 0]);
    assert!(!home.store("status --json").out.contains("slot-move-failed"));

    home.store(&format!("{MOVE_FOO} 7")).expect(1).complains("there is no shard 7");
    home.store("shards move --slots 9-3 --to 1").expect(2).complains("0 to 16383");
}

#[test]
fn a_target_that_evicts_refuses_a_move_before_evicting_or_completes_it() {
    let deployment = Deployment::start("--shards 2");
    let (home, line) = (&deployment.0, format!("{MOVE_FOO} 1"));
    let [mut target, mut source] = [1, 2].map(|shard| deployment.connect(shard));
    fill(&mut target, 3000, "'SET', '{bar}' .. i, string.rep('x', 1000)");
    target.expect(&[("CONFIG SET maxmemory 4mb", "+OK")]);
    for (policy, count) in [("volatile-lru", 2000), ("allkeys-lru", 6000)] {
        target.expect(&[(&format!("CONFIG SET maxmemory-policy {policy}"), "+OK")]);
        fill(&mut source, count, "'SET', '{foo}' .. i, string.rep('x', 1000)");
        home.store(&line).expect(1).complains("free under its memory limit");
        assert_eq!(sizes(&deployment, [1, 2]), [3000, count]);
    }

    // The source estimates the size from a sample, which misses most of these large values.
    source.expect(&[("FLUSHALL", "+OK")]);
    fill(&mut source, 30_000, "'SET', '{a}' .. i, i");
    fill(&mut source, 60, "'SET', '{foo}' .. i, string.rep('x', 100000)");
    home.store(&line).expect(0);
    eventually("the target is within its limit again", PATIENCE, || {
        let kept = target.call(&["EVAL", "return #redis.call('KEYS', '{foo}*')", "0"]);
        (1..=42).contains(&kept[1..].parse::<u32>().unwrap()).ok_or(kept)
    });
}

#[test]
fn each_key_that_expires_while_its_slot_moves_causes_one_event() {
    const KEYS: usize = 2000;
    let deployment = Deployment::start("--shards 2");
    let mut subscribers = [1, 2].map(|shard| {
        deployment.connect(shard).expect(&[("CONFIG SET notify-keyspace-events Ex", "+OK")]);
        subscriber(deployment.address(shard), "__keyevent@0__:expired")
    });
    fill(&mut deployment.connect(2), KEYS, "'SET', '{foo}' .. i, i, 'PX', 2 * i");
    while routed(&deployment, &format!("EXISTS {{foo}}{KEYS}")) == ":1" {
        for shard in [1, 2] {
            deployment.0.store(&format!("{MOVE_FOO} {shard}")).expect(0);
        }
    }

    // On each shard, one more key marks the end of the events.
    let mut counts = vec![0; KEYS];
    for ((shard, last), subscriber) in [(1, "bar"), (2, "a")].into_iter().zip(&mut subscribers) {
        deployment.connect(shard).expect(&[(&format!("SET {last} 1 PX 50"), "+OK")]);
        let replies = std::iter::repeat_with(|| subscriber.reply());
        for event in replies.take_while(|event| !event.ends_with(&format!(", {last}]"))) {
            let (_, number) = event.trim_end_matches(']').split_once("{foo}").expect(&event);
            counts[number.parse::<usize>().unwrap() - 1] += 1;
        }
    }
    let wrong = Vec::from_iter((1..).zip(counts).filter(|(_, count)| *count != 1));
    assert!(wrong.is_empty(), "keys and their numbers of events: {wrong:?}");
}

#[test]
fn scattered_slots_move_and_return() {
    let deployment = Deployment::start("--shards 2");
    let slots = Vec::from_iter((3000..3512).step_by(2).map(|slot| slot.to_string())).join(",");
    // The slot of `b` is 3300.
    deployment.connect(1).expect(&[("SET b 1", "+OK"), ("SET bar 2", "+OK")]);
    for (to, expected) in [(2, [1, 1]), (1, [2, 0])] {
        let line = format!("shards move --slots {slots} --to {to}");
        deployment.0.store(&line).expect(0).says("Moving 256 slots");
        assert_eq!(sizes(&deployment, [1, 2]), expected);
    }
}

#[test]
fn a_target_with_a_delayed_flush_refuses_slots() {
    let deployment = Deployment::start("");
    deployment.add_cluster("second", 2);
    deployment.connect(1).expect(&[("SET foo 1", "+OK")]);
    deployment.0.store("config set cluster-clients true").expect(0);
    let mut memcached = Connection::open(deployment.address(2)).unwrap();
    assert_eq!(memcached.ask("flush_all 3600\r\n").unwrap(), "OK");

    let add = format!("shards add {}", deployment.address(2));
    deployment.0.store(&add).expect(1).complains("it has a delayed `flush_all` pending");
    assert_eq!(sizes(&deployment, [1, 2]), [1, 0]);

    deployment.connect(2).expect(&[("FLUSHALL", "+OK")]);
    deployment.0.store(&add).expect(0);
    deployment.connect(2).expect(&[("GET foo", "1")]);
}

#[test]
fn a_loaded_script_stays_loaded_on_a_target_that_had_only_cached_it() {
    let deployment = Deployment::start("--shards 2");
    let [mut target, mut source] = [1, 2].map(|shard| deployment.connect(shard));
    let loaded = source.call(&["SCRIPT", "LOAD", "return -1"]);
    let evicted = source.call(&["EVAL", "return redis.sha1hex('return 0')", "0"]);
    assert_eq!(target.call(&["EVAL", "return -1", "0"]), ":-1");
    deployment.0.store(&format!("{MOVE_FOO} 1")).expect(0);

    // The cache holds 500 scripts, and evicts those that were used longest ago.
    for number in 0..600 {
        target.call(&["EVAL", &format!("return {number}"), "0"]);
    }
    deployment.await_reply(1, &format!("SCRIPT EXISTS {evicted}"), "[:0]");
    target.expect(&[(&format!("EVALSHA {loaded} 0"), ":-1")]);
}

#[test]
fn a_move_waits_for_its_target_and_can_be_cancelled() {
    let deployment = Deployment::start("--shards 2");
    let [mut target, mut source] = [1, 2].map(|shard| deployment.connect(shard));
    source.expect(&[("SET foo 1", "+OK")]);

    // A running script keeps the target from logging anything.
    deployment.0.store("config set script-time 60s").expect(0);
    target.send(command(&["EVAL", "while true do end", "0"])).unwrap();
    std::thread::scope(|scope| {
        let moving = scope.spawn(|| deployment.0.store(&format!("{MOVE_FOO} 1")));
        eventually("the move shows", PATIENCE, || {
            let status = deployment.0.store("status").out;
            let line = "moving the slots 12182 to shard 1: 0%, waiting for shard 1";
            status.contains(line).ok_or(status)
        });
        assert!(source.ask("FLUSHALL").contains("slots are moving"));
        source.expect(&[("INCR foo", ":2")]);

        let cancelling = scope.spawn(|| deployment.0.store("shards cancel"));
        eventually("the plan is gone", PATIENCE, || {
            let status = deployment.0.store("status").out;
            (!status.contains("is moving")).ok_or(status)
        });
        deployment.connect(1).expect(&[("SCRIPT KILL", "+OK")]);
        cancelling.join().unwrap().expect(0).says("The moves are cancelled");
        moving.join().unwrap().expect(1).complains("was cancelled");
    });
    source.expect(&[("GET foo", "2"), ("FLUSHALL", "+OK")]);
}

#[test]
fn a_move_ends_only_after_the_standby_of_its_target_has_caught_up() {
    let deployment = Deployment::start("--shards 2");
    let home = &deployment.0;
    deployment.connect(2).expect(&[("SET foo 1", "+OK")]);
    home.store("addsrv --name far --standby").expect(0).says("far is a standby");
    home.store("stop far").expect(0);

    std::thread::scope(|scope| {
        let moving = scope.spawn(|| home.store(&format!("{MOVE_FOO} 1")));
        eventually("the move waits", PATIENCE, || {
            let status = home.store("status").out;
            status.contains("its standbys are behind").ok_or(status)
        });
        // Clients do not wait for the standby.
        deployment.await_reply(1, "GET foo", "1");
        deployment.await_reply(2, "GET foo", &deployment.moved_foo(1));
        assert!(!moving.is_finished());

        home.store("start far").expect(0);
        moving.join().unwrap().expect(0);
    });
    assert_eq!(sizes(&deployment, [1, 2]), [1, 0]);
    home.store("down").expect(0);
    home.store("keystore store-data/far").expect(0).says("foo 1");
}

#[test]
fn a_restored_shard_redirects_slots_it_gave_away_and_reports_slots_it_lacks() {
    let deployment = Deployment::start("--shards 2");
    let home = &deployment.0;
    deployment.connect(1).expect(&[("SET bar old", "+OK")]);
    deployment.connect(2).expect(&[("SET foo old", "+OK")]);
    home.store("backup all").expect(0);
    home.store(&format!("{MOVE_FOO} 1")).expect(0);
    home.store("shards move --key bar --to 2").expect(0);
    deployment.connect(1).expect(&[("SET foo new", "+OK")]);

    home.store("down --dir store-data/shard-2").expect(0);
    deployment.share_key("copy");
    let ip = home.lb.ip();
    home.store(&format!("restore all/shard-2.backup --dir copy --cip {ip} --sip {ip}")).expect(0);
    deployment.add_cluster("copy", 3);
    let form = deployment.form(&[1, 3]);
    home.store(&format!("{form} --readmit")).expect(0).says("lacks the keys of the slots 5061");
    let mut restored = deployment.connect(3);
    restored.expect(&[("GET foo", &deployment.moved_foo(1)), ("KEYS *", "[]")]);
    assert!(restored.ask("GET bar").starts_with("-CLUSTERDOWN"));
    assert!(deployment.await_finding("slots-missing").contains("5061"));

    home.store(&format!("{form} --accept-loss")).expect(0);
    restored.expect(&[("GET bar", "nil")]);
    deployment.await_reply(3, "DBSIZE", ":0");
    home.store(&format!("{MOVE_FOO} 2")).expect(0);
    restored.expect(&[("GET foo", "new")]);
}

#[test]
fn receipts_and_released_entries_move_with_their_stream() {
    let deployment = Deployment::start("--shards 2");
    let queue = ReliableQueue::fill(&mut deployment.connect(2), "foo");
    deployment.0.store(&format!("{MOVE_FOO} 1")).expect(0);
    queue.assert_copied(&mut deployment.connect(1));
}

#[test]
fn slots_move_after_each_shard_has_given_a_salted_user_the_same_rules() {
    let deployment = Deployment::start("--shards 2 --requirepass secret");
    let [_, mut second] = [1, 2].map(|shard| {
        let mut client = deployment.connect(shard);
        client.expect(&[("AUTH secret", "+OK"), ("ACL SETUSER default -keys", "+OK")]);
        client
    });
    deployment.0.store(&format!("{MOVE_FOO} 1")).expect(0);
    second.expect(&[("GET foo", &deployment.moved_foo(1))]);
}
