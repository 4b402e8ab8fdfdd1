//! Tests the Rust library, `client` and `store migrate` on shards, through the host of one shard.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use client::transaction::{Op, Reply, Transaction, TransactionError};
use client::watch::{Update, WatchError, WatchOptions};
use client::{Cluster, Error, Lock, LockOptions, Options};
use support::cluster::PATIENCE;
use support::process::{Finished, client_program, run};
use support::stock::Stock;
use support::{Stop, eventually};
use tokio::runtime::Runtime;

use super::Deployment;

impl Deployment {
    /// Starts two shards, of which the first has database 1 and the second has database 2.
    fn with_placed_databases() -> Deployment {
        let deployment = Deployment::start("--shards 2");
        deployment.move_database(1, 1);
        deployment.move_database(2, 2);
        deployment
    }

    fn move_database(&self, db: u8, shard: u16) {
        self.0.store(&format!("shards move --database {db} --to {shard}")).expect(0);
    }

    /// Runs `client` against the host of `shard`.
    fn client_at(&self, shard: u16, line: &str) -> Finished {
        let lb = self.address(shard).to_string();
        let args = Vec::from_iter(["--lb", &lb].into_iter().chain(line.split_whitespace()));
        run(client_program(), self.0.cwd(), &args)
    }

    /// Returns the keys of `db` that `shard` itself has.
    fn keys_at(&self, shard: u16, db: u8) -> String {
        self.0.client(&format!("list --shard {shard} --db {db}")).out
    }

    fn library(&self, shard: u16) -> Cluster {
        Cluster::new(
            vec![self.address(shard)],
            Options { deadline: PATIENCE, ..Options::default() },
        )
    }
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// Returns the lines of a dump with items of several types in the databases 0, 1, 2 and 200.
fn dump_lines() -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for number in 0..300 {
        lines.insert(format!(r#"{{"key":"s:{number}","value":"{number}"}}"#));
        lines.insert(format!(r#"{{"key":"h:{number}","hash":{{"a":"{number}"}}}}"#));
        for db in [1, 2, 200] {
            lines.insert(format!(r#"{{"db":{db},"key":"s:{number}","value":"{db}"}}"#));
        }
    }
    lines
}

#[track_caller]
fn assert_dump(dump: &str, expected: &BTreeSet<String>) {
    let mut lines = Vec::from_iter(dump.lines());
    lines.sort_unstable();
    let missing =
        Vec::from_iter(expected.iter().filter(|it| lines.binary_search(&&it[..]).is_err()));
    assert!(lines.iter().eq(expected), "{} lines, and these are missing: {missing:?}", lines.len());
}

#[test]
fn client_reaches_all_keys_and_databases_through_any_host() {
    let deployment = Deployment::with_placed_databases();
    for host in [1, 2] {
        let client = |line: &str| deployment.client_at(host, line);
        for line in ["set foo 1", "add bar 2", "redis rpush a x", "redis rpush b y"] {
            client(line).expect(0);
        }
        assert_eq!([deployment.keys_at(1, 0), deployment.keys_at(2, 0)], ["b\nbar\n", "a\nfoo\n"]);
        client("get foo a bar b").expect(0).says("foo 1").says("bar 2").says("x").says("y");
        client("gat 1h foo a b").expect(0).says("foo 1").says("x").says("y");
        client("get foo c d").expect(1).complains("not found: c").complains("not found: d");
        assert_eq!(client("list --types").out, "list a\nlist b\nstring bar\nstring foo\n");
        client("redis dbsize").expect(0).says("4");
        client("redis rename foo bar").expect(1).complains("CROSSSLOT");
        client("delete --prefix b").expect(0);
        assert_eq!(client("list").out, "a\nfoo\n");

        for db in [1, 2] {
            let client = |line: &str| client(&format!("--db {db} {line}"));
            client("redis mset foo 1 bar 2 baz 3").expect(0);
            client("redis rename foo a").expect(0);
            assert_eq!(client("get a bar").expect(0).out, "a 1\nbar 2\n");
            assert_eq!(deployment.keys_at(db.into(), db), "a\nbar\nbaz\n");
            client("delete --prefix ba").expect(0);
            assert_eq!(client("list").out, "a\n");
            client("flush --yes").expect(0);
            client("list").expect(1).complains("there are no keys");
        }
        client("flush --yes").expect(0);
        client("list").expect(1).complains("there are no keys");
    }
    for options in ["", "--redis --db 2 --workload multi"] {
        let bench = format!("--json bench --requests 200 --keys 50 --connections 2 {options}");
        let report = deployment.0.client(&bench).expect(0).out;
        let parsed: serde_json::Value = serde_json::from_str(&report).unwrap();
        assert_eq!(parsed["errors"], serde_json::json!({}), "{report}");
    }
}

#[test]
fn dump_has_each_loaded_key_once_while_slots_and_databases_move() {
    let deployment = Deployment::with_placed_databases();
    let lines = dump_lines();
    let text = String::from_iter(lines.iter().map(|line| format!("{line}\n")));
    fs::write(deployment.0.cwd().join("items"), text).unwrap();
    deployment.client_at(2, "load items").expect(0).says("1500 items stored");
    deployment.client_at(1, "load items --keep").expect(0).says("0 items stored");
    let parts =
        [1, 2].map(|shard| deployment.0.client(&format!("dump --shard {shard}")).expect(0).out);
    assert!(parts[0].contains(r#""db":1,"#) && parts[1].contains(r#""db":2,"#));
    assert_dump(&parts.concat(), &lines);

    let has_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let _stop = Stop(&has_ended);
            for shard in [2, 1] {
                deployment
                    .0
                    .store(&format!("shards move --slots 4000-12000 --to {shard}"))
                    .expect(0);
                deployment.move_database(1, shard);
            }
        });
        for host in [1, 2].into_iter().cycle() {
            let is_last = has_ended.load(Ordering::Relaxed);
            assert_dump(&deployment.client_at(host, "dump").expect(0).out, &lines);
            assert_eq!(deployment.client_at(host, "list").expect(0).out.lines().count(), 600);
            if is_last {
                break;
            }
        }
    });
}

#[test]
fn a_lock_stays_held_across_a_move_and_its_token_keeps_rising() {
    let deployment = Deployment::start("--shards 2");
    let (runtime, store) = (runtime(), deployment.library(1));
    let move_lock = |shard| {
        deployment.0.store(&format!("shards move --key job.lock --to {shard}")).expect(0);
    };

    // Let the first shard's tokens run ahead of the second's.
    move_lock(1);
    (0..200).for_each(|_| runtime.block_on(store.set("bar", "1")).unwrap());
    let options = LockOptions { ttl: Duration::from_secs(9), ..LockOptions::default() };
    let mut lock = runtime.block_on(Lock::acquire(&store, "job", options.clone())).unwrap();
    let first = lock.token();

    move_lock(2);
    // Deleting a prefix leaves locks, also if it goes through the keys of a single shard.
    deployment.0.client("set job.log 1").expect(0);
    for shard in [1, 2] {
        deployment.0.client(&format!("delete --prefix job --shard {shard}")).expect(0);
    }
    deployment.0.client("get job.log").expect(1);
    assert_eq!(deployment.keys_at(2, 0), "job.lock\n");
    let moved_until = lock.held_until();
    while lock.held_until() == moved_until {
        assert!(runtime.block_on(lock.renewed()), "the lock was lost");
    }
    deployment.client_at(2, "lock job --wait 0s -- true").expect(1).complains("is held by");

    thread::scope(|scope| {
        let waiter = scope.spawn(|| deployment.0.client("lock job -- printenv STORE_LOCK_TOKEN"));
        eventually("the other client is queued", PATIENCE, || {
            let queue = runtime.block_on(store.get(&["job.queue"])).unwrap();
            (!queue.is_empty()).ok_or_else(String::new)
        });
        assert_eq!(runtime.block_on(lock.release()), Ok(true));
        let second: u64 = waiter.join().unwrap().expect(0).out.trim().parse().unwrap();
        move_lock(1);
        let third = runtime.block_on(Lock::acquire(&store, "job", options)).unwrap().token();
        assert!(first < second && second < third, "{first}, {second}, {third}");
    });
}

/// Increments the counter `key` with a memcached command, or in database 1 with a transaction.
async fn increment(store: &Cluster, db: u8, key: &str) -> Result<Option<u64>, Error> {
    if db == 0 {
        return store.incr(key, 1).await;
    }
    let done = store.transact(&Transaction::in_database(db).then([Op::incr(key, 1)])).await?;
    Ok(done.results[0].number().map(i64::unsigned_abs))
}

#[test]
fn the_library_counts_each_write_once_while_a_cluster_grows_and_spreads() {
    let deployment = Deployment::start("");
    deployment.add_cluster("second", 2);
    let runtime = runtime();
    let counters = [(0, "foo"), (0, "bar"), (1, "foo")].map(|(db, key)| {
        let store = deployment.library(1);
        runtime.block_on(store.command_in_database(db, ["SET", key, "0"])).unwrap();
        (store, db, key, AtomicU64::new(0))
    });
    // This client is still connected to a server when its keys have left.
    let idle = deployment.library(1);
    runtime.block_on(idle.set("a", "0")).unwrap();

    let has_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = Stop(&has_ended);
        for (store, db, key, count) in &counters {
            scope.spawn(|| {
                let _stop = Stop(&has_ended);
                while !has_ended.load(Ordering::Relaxed) {
                    let counted = runtime.block_on(increment(store, *db, key));
                    assert_eq!(counted, Ok(Some(count.fetch_add(1, Ordering::Relaxed) + 1)));
                    thread::sleep(Duration::from_millis(2));
                }
            });
        }
        let add = format!("add {}", deployment.address(2));
        let moves = ["move --database 1 --to 2", "move --database 0 --to 2"];
        let spreading = ["spread --force", "move --key foo --to 1", "move --key foo --to 2"];
        for step in [&add[..]].into_iter().chain(moves).chain(spreading) {
            deployment.0.store(&format!("shards {step}")).expect(0);
            let counts = || counters.each_ref().map(|it| it.3.load(Ordering::Relaxed));
            let before = counts();
            eventually("all counters advance", PATIENCE, || {
                assert!(!has_ended.load(Ordering::Relaxed), "a write has failed at `{step}`");
                let advance = counts().into_iter().zip(before).all(|(now, then)| now > then + 5);
                advance.ok_or_else(String::new)
            });
        }
    });

    deployment.0.store("shards move --key a --to 2").expect(0);
    assert_eq!(runtime.block_on(idle.command(["INCR", "a"])), Ok(Reply::Integer(1)));
    assert_eq!(idle.connected_to(), Some(deployment.address(1)));
    for (_, db, key, count) in &counters {
        let expected = Reply::Bytes(count.load(Ordering::Relaxed).to_string().into());
        assert_eq!(runtime.block_on(idle.command_in_database(*db, ["GET", key])), Ok(expected));
    }
    assert_eq!(runtime.block_on(idle.get(&["foo", "missing", "bar", "a"])).unwrap().len(), 3);
    assert_eq!(runtime.block_on(idle.list("", None)).unwrap().keys, [&b"a"[..], b"bar", b"foo"]);
    let both = Transaction::new().then([Op::incr("foo", 1), Op::incr("bar", 1)]);
    let refused = runtime.block_on(idle.transact(&both));
    assert!(matches!(&refused, Err(TransactionError::Failed(why)) if why.starts_with("CROSSSLOT")));
    deployment.0.store("down --dir second").expect(0);
}

#[test]
fn a_watch_of_another_shards_database_ends_when_that_moves() {
    let deployment = Deployment::with_placed_databases();
    let (runtime, store) = (runtime(), deployment.library(1));
    let set = |value| runtime.block_on(store.command_in_database(2, ["SET", "k", value])).unwrap();
    let spread = runtime.block_on(store.watch("", WatchOptions::now()));
    assert!(spread.is_err_and(|error| error.to_string().contains("spread")));

    let mut watch = runtime.block_on(store.watch("", WatchOptions::now().in_database(2))).unwrap();
    let mut next_events = || {
        let events = async {
            loop {
                if let Update::Events(events) = watch.next().await.unwrap()? {
                    return Ok(events);
                }
            }
        };
        runtime.block_on(async { tokio::time::timeout(PATIENCE, events).await.unwrap() })
    };
    set("1");
    assert_eq!(next_events().unwrap()[0].value(), Some(&b"1"[..]));
    deployment.move_database(2, 1);
    set("2");
    assert!(matches!(next_events(), Err(WatchError::TooOld { .. })));
}

#[test]
fn migrate_copies_each_database_to_its_shards() {
    let Some(redis) = Stock::start_redis(&[]) else { return };
    let deployment = Deployment::with_placed_databases();
    let mut theirs = support::resp::Redis::open(redis.address).unwrap();
    for db in 0..3 {
        let lines = format!("SELECT {db}; SET foo {db}; HSET bar field {db}");
        assert_eq!(support::resp::ask_all(&mut theirs, &lines), "+OK; +OK; :1");
    }
    let migrate = |options: &str| {
        deployment.0.store(&format!("migrate --from redis://{} {options}", redis.address))
    };
    migrate("--check").expect(0);
    migrate("").expect(0);
    let keys = [(1, 0), (2, 0), (1, 1), (2, 2)].map(|(shard, db)| deployment.keys_at(shard, db));
    assert_eq!(keys, ["bar\n", "foo\n", "bar\nfoo\n", "bar\nfoo\n"]);
    for db in 0..3 {
        assert_eq!(deployment.0.client(&format!("get foo --db {db}")).out, format!("foo {db}\n"));
    }

    // A repeated copy finds the stale keys and the clients' changes on every shard.
    theirs.expect(&[("DEL bar", ":1")]);
    migrate("").expect(1).says("`bar` in database 2");
    migrate("--extra-keys remove-stale").expect(0);
    assert_eq!(deployment.keys_at(2, 2), "foo\n");
    deployment.0.client("set foo mine --db 2").expect(0);
    migrate("").expect(1).complains("would be replaced, such as `foo` in database 2");
}

#[test]
fn migrate_divides_the_items_of_a_memcached_among_the_shards() {
    let Some(memcached) = Stock::start() else { return };
    let deployment = Deployment::start("--shards 2");
    let source = Cluster::with_servers(vec![memcached.address], Options::default());
    let runtime = runtime();
    ["foo", "bar"].iter().for_each(|key| runtime.block_on(source.set(key, "1")).unwrap());
    deployment.0.store(&format!("migrate --from {}", memcached.address)).expect(0);
    assert_eq!([deployment.keys_at(1, 0), deployment.keys_at(2, 0)], ["bar\n", "foo\n"]);
}
