//! Checks `store restart` on nodes of an earlier release.

use support::background::Background;
use support::certificates::write_certificates;
use support::process::run;
use support::releases::Release;
use support::resp::{Redis, ask_all};

pub(super) fn restart_all(from: Release) {
    let Some(old) = from.programs() else { return };
    let home = Background::new();
    let ip = home.lb.ip().to_string();
    run(&old.store, home.cwd(), &["up", "--servers", "1", "--ip", &ip]).expect(0);
    home.client("set kept 1").expect(0);
    home.store("restart --all --force").expect(0).says("Restarted: srv-1, lb-1.");
    home.client("get kept").expect(0).says("kept 1");
}

/// Upgrades a store whose items take 95% of its memory limit. Most have deadlines, which count now.
pub(super) fn take_writes_when_nearly_full(from: Release) {
    let Some(old) = from.programs() else { return };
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

/// Upgrades from a release that served only `tls-port`.
pub(super) fn keep_the_plain_port_closed(from: Release) {
    let Some(old) = from.programs() else { return };
    let home = Background::new();
    write_certificates(&home);
    let line = format!(
        "redis-server --daemonize yes --bind {} --port 6379 --tls-port 6380 --tls-cert-file cert.pem \
         --tls-key-file key.pem --tls-ca-cert-file clients.pem --databases 1000 --appendonly true",
        home.lb.ip()
    );
    let plain = || Redis::open((home.lb.ip(), 6379).into());
    run(&old.store, home.cwd(), &Vec::from_iter(line.split(' '))).expect(0);
    for _ in 0..2 {
        assert!(plain().is_err());
        home.store("down").expect(0);
        home.store(&line).expect(0).complains("--plain-port 6379 opens it");
    }
    assert!(plain().is_err());
    home.store("down").expect(0);
    home.store(&format!("{line} --plain-port 6379")).expect(0);
    plain().unwrap().expect(&[("SET a 1", "+OK")]);
}
