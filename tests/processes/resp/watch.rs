//! Checks of the `WATCH` command, which the test in the parent module runs.

use std::net::SocketAddr;

use support::cluster::PATIENCE;
use support::eventually;
use support::resp::{Redis, ask_all, executes};

pub(super) fn a_change_of_a_watched_key_aborts(node: SocketAddr, other: SocketAddr) {
    let mut client = Redis::open(node).unwrap();
    let mut other = Redis::open(other).unwrap();
    for (before, between, runs) in [
        ("SET w 1", "GET w", true),
        ("SET w 1", "SET w 2 NX", true),
        ("SET w 1", "SELECT 1; SET w 2; FLUSHDB; SELECT 0", true),
        ("SET w 1", "SET w 1", false),
        ("SET w 1", "EXPIRE w 1000", false),
        ("SET w 1", "DEL w", false),
        ("SET w 1", "FLUSHALL", false),
        ("SET w 1", "SWAPDB 0 0; SWAPDB 1 2", true),
        ("SET w 1", "SWAPDB 0 1", false),
        ("DEL w", "SWAPDB 0 1", false),
        ("DEL w; SET v 1", "SWAPDB 0 1", true),
        ("DEL w", "DEL w", true),
        ("DEL w", "HSET w a 1", false),
        ("DEL w", "SET w 1; DEL w", false),
    ] {
        ask_all(&mut other, before);
        assert_eq!(ask_all(&mut client, "GET none; WATCH none w"), "nil; +OK");
        ask_all(&mut other, between);
        assert_eq!(executes(&mut client), runs, "{before}, WATCH, {between}");
    }
    // The client's own writes count, in the order of its pipeline.
    let replies = ask_all(&mut client, "SET w 1; WATCH w; MULTI; INCR w; EXEC");
    assert_eq!(replies, "+OK; +OK; +OK; +QUEUED; [:2]");
    let replies = ask_all(&mut client, "WATCH w; INCR w; MULTI; SELECT 1; EXEC; GET w");
    assert_eq!(replies, "+OK; :3; +OK; +QUEUED; nil; 3");
}

fn wait_for_expiry(client: &mut Redis) {
    eventually("the key expires", PATIENCE, || match &client.ask("EXISTS w")[..] {
        ":0" => Ok(()),
        other => Err(other.to_owned()),
    });
}

pub(super) fn expiry_is_a_change(node: SocketAddr) {
    let mut client = Redis::open(node).unwrap();
    // On a slow machine, the key may expire before it is watched.
    let is_watched_in_time = |lifetime_ms: &u32| {
        let commands = format!("UNWATCH; SET w 1 PX {lifetime_ms}; WATCH w; EXISTS w");
        ask_all(&mut client, &commands) == "+OK; +OK; +OK; :1"
    };
    [200, 2_000, 20_000].into_iter().find(is_watched_in_time).expect("a WATCH within 20 s");
    wait_for_expiry(&mut client);
    assert!(!executes(&mut client), "it has expired since");

    client.expect(&[("SET w 1 PX 1", "+OK")]);
    wait_for_expiry(&mut client);
    client.expect(&[("WATCH w", "+OK")]);
    assert!(executes(&mut client), "it had expired before");
}

pub(super) fn other_keys_do_not_matter(node: SocketAddr, other: SocketAddr) {
    let mut client = Redis::open(node).unwrap();
    let mut other = Redis::open(other).unwrap();
    assert_eq!(ask_all(&mut client, "SET w 1; WATCH w none"), "+OK; +OK");
    // Servers remember removed keys in bounded memory. Thousands could hide what `none` was.
    for (change, count) in [("INCR", 2000), ("DEL", 50)] {
        let changes: Vec<_> = (0..count).map(|n| format!("{change} other/{n}")).collect();
        assert_eq!(ask_all(&mut other, &changes.join(";")), vec![":1"; count].join("; "));
    }
    assert!(executes(&mut client));
}
