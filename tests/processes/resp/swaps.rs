//! Tests `SWAPDB` on large databases.

use model::item::lock_value;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::resp::{Redis, ask_all, pipeline, subscriber};

use super::blocking::blocked;
use super::tracking::EVERYTHING;

const FILL: &str = "for n = 1, 1000 do
    redis.call('set', n, string.rep('x', ARGV[1]))
    redis.call('rpush', 'tree', ARGV[1])
end";

#[test]
fn large_swap_is_atomic_wakes_waiters_and_survives_a_restart() {
    let mut cluster = TestCluster::start(3);
    let lb = cluster.lb_client();
    let [mut zero, mut one] = [lb; 2].map(|node| Redis::open(node).unwrap());
    zero.expect(&[("FLUSHALL", "+OK")]);
    one.expect(&[("SELECT 1", "+OK"), ("RPUSH swapped a", ":1"), ("SET a.lock 1", "+OK")]);
    assert_eq!(zero.call(&["EVAL", FILL, "0", "10"]), "nil");
    assert_eq!(one.call(&["EVAL", FILL, "0", "3000"]), "nil");
    let lock = lock_value("me", 7);
    assert_eq!(zero.call(&["SET", "a.lock", &lock, "EX", "9000"]), "+OK");
    assert!(zero.ask("SWAPDB 0 1").starts_with("-STORELIMIT a lock"));
    one.expect(&[("DEL a.lock", ":1"), ("PEXPIREAT 7 4000000000123", ":1")]);

    let mut cacher = Redis::open(lb).unwrap();
    assert!(ask_all(&mut cacher, "HELLO 3; CLIENT TRACKING on; STRLEN 7").ends_with("+OK; :10"));
    let mut waiter = blocked(lb, "BLPOP swapped 0");
    one.send(pipeline("SWAPDB 0 1")).unwrap();
    let reader = std::thread::spawn(move || {
        let mut reader = Redis::open(lb).unwrap();
        while reader.ask("EXISTS done") == ":0" {
            let replies = ask_all(&mut reader, "MULTI; STRLEN 1; STRLEN 999; EXEC");
            assert!(
                replies.ends_with("[:10, :10]") || replies.ends_with("[:3000, :3000]"),
                "{replies}"
            );
        }
    });
    assert_eq!(one.reply(), "+OK");
    zero.expect(&[("SET done 1", "+OK")]);
    reader.join().unwrap();
    assert_eq!(waiter.reply(), "[swapped, a]");
    assert_eq!(cacher.reply(), EVERYTHING);

    for node in cluster.nodes() {
        let lines = "SWAPDB 0 1; INCR n; STRLEN 7; DEL n; SWAPDB 0 1; STRLEN 7";
        let replies = ask_all(&mut Redis::open(node).unwrap(), lines);
        assert_eq!(replies, "+OK; :1; :10; :1; +OK; :3000");
    }

    let names = cluster.running();
    names.iter().for_each(|name| cluster.kill9(name));
    names.iter().for_each(|name| cluster.start_server(name));
    cluster.wait_for_servers(3);
    zero.expect(&[("LLEN tree", ":1000"), ("LINDEX tree -1", "3000")]);
    one.expect(&[("LLEN tree", ":1000"), ("LINDEX tree -1", "10")]);
    for node in cluster.nodes() {
        let lines = "GET a.lock; PEXPIRETIME 7; STRLEN 7; SELECT 1; STRLEN 7; DBSIZE";
        let replies = ask_all(&mut Redis::open(node).unwrap(), lines);
        assert_eq!(replies, format!("{lock}; :4000000000123; :3000; +OK; :10; :1001"));
    }
}

#[test]
fn high_databases_support_blocking_watch_and_notifications() {
    let cluster = TestCluster::start_with(1, "--history-size 32m");
    let lb = cluster.lb_client();
    let [mut writer, mut waiter, mut watcher] = [lb; 3].map(|node| {
        let mut client = Redis::open(node).unwrap();
        client.expect(&[("SELECT 255", "+OK")]);
        client
    });
    writer.expect(&[("CONFIG SET notify-keyspace-events K$", "+OK")]);
    let mut listener = subscriber(lb, "__keyspace@255__:k");
    watcher.expect(&[("WATCH k", "+OK")]);
    writer.expect(&[("SET k v", "+OK")]);
    assert_eq!(listener.reply(), "[message, __keyspace@255__:k, set]");
    assert!(!ask_all(&mut watcher, "MULTI; DEL k; EXEC").ends_with("[:1]"));
    assert!(watcher.ask("XREAD STREAMS changes:k 0").contains("event, set"));

    waiter.send(pipeline("BLPOP jobs 0")).unwrap();
    eventually("the client waits", PATIENCE, || {
        let info = writer.ask("INFO clients");
        info.contains("blocked_clients:1").ok_or(info)
    });
    writer.expect(&[
        ("SELECT 17", "+OK"),
        ("RPUSH jobs a", ":1"),
        ("SWAPDB 17 255", "+OK"),
        ("GET k", "v"),
    ]);
    assert_eq!(waiter.reply(), "[jobs, a]");
}
