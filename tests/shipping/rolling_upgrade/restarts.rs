//! Checks `store restart` on nodes of the last release.

use support::background::Background;
use support::process::run;
use support::releases::last_programs;
use support::resp::{Redis, ask_all};

#[test]
fn restart_upgrades_nodes_of_the_last_release() {
    let Some(old) = last_programs() else { return };
    let home = Background::new();
    let ip = home.lb.ip().to_string();
    run(&old.store, home.cwd(), &["up", "--servers", "1", "--ip", &ip]).expect(0);
    home.client("set kept 1").expect(0);
    home.store("restart --all --force").expect(0).says("Restarted: srv-1, lb-1.");
    home.client("get kept").expect(0).says("kept 1");
}

/// Upgrades a store whose items take 95% of its memory limit.
#[test]
fn nearly_full_store_accepts_writes_after_the_upgrade() {
    let Some(old) = last_programs() else { return };
    let home = Background::new();
    let line = format!("redis-server --daemonize yes --bind {} --maxmemory 1mb", home.lb.ip());
    run(&old.store, home.cwd(), &Vec::from_iter(line.split(' '))).expect(0);
    let used = |client: &mut Redis| -> u64 {
        let info = client.ask("INFO memory");
        let digits = info.split_once("used_memory:").unwrap().1.split(|it: char| !it.is_numeric());
        { digits }.next().unwrap().parse().unwrap()
    };
    let mut client = Redis::open((home.lb.ip(), 6379).into()).unwrap();
    for key in 0.. {
        let value = "v".repeat(1 + key % 9 * 150);
        let lines = format!(
            "SET s{key} {value} EX 9999; SADD i{key} 1 {key} -5000000000; HSET h{key} f {value}"
        );
        assert!(!ask_all(&mut client, &lines).contains("OOM"));
        if used(&mut client) >= (1 << 20) * 95 / 100 {
            break;
        }
    }
    let before = used(&mut client);
    home.store("down").expect(0);
    home.store(&line).expect(0);
    let mut client = Redis::open((home.lb.ip(), 6379).into()).unwrap();
    assert_eq!(client.call(&["SET", "new", &"v".repeat(40_000)]), "+OK");
    client.expect(&[("DEL new", ":1"), ("SADD i2 7", ":1"), ("SCARD i2", ":4")]);
    // With the new member removed again, the data are exactly those from before the upgrade.
    client.expect(&[("SREM i2 7", ":1")]);
    assert!(used(&mut client) <= before);
}
