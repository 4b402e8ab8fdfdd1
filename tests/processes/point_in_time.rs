//! Tests restoring to an exact log index or time using a retained log, starting either from a
//! backup or from the first entry.

use std::path::Path;

use serde_json::Value;
use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::memcached::Connection;
use support::ports::free_port;
use support::resp::{Redis, subscriber};

/// The items of a server's folder that a test stored.
fn items(home: &Background, dir: &str) -> String {
    let items = home.store(&format!("keystore {dir}")).expect(0).out;
    items.lines().filter(|l| !l.starts_with("store-up")).map(|l| format!("{l}\n")).collect()
}

#[test]
fn restore_stops_at_the_given_index_or_time() {
    let home = Background::new();
    home.up(1);
    home.client("set a 1").expect(0);
    home.store("backup early.backup").expect(0);
    for value in 2..=4 {
        home.client(&format!("set a {value}")).expect(0);
        home.client(&format!("set only-{value} x")).expect(0);
    }
    home.store("down").expect(0);
    let log = home.store("log store-data/srv-1 --json").expect(0).out;
    let entries: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let find = |key: &str, value: &str| {
        let entry = entries.iter().find(|e| e["key"] == key && e["value"] == value).unwrap();
        (entry["index"].as_u64().unwrap(), entry["clock_ms"].as_u64().unwrap())
    };
    let (third, third_ms) = find("a", "3");
    let fraction = third_ms % 1000;
    let cases = [
        (format!("--until {third}"), "a 3\nonly-2 x\n"),
        (format!("--until {}", third - 1), "a 2\nonly-2 x\n"),
        (format!("--until @{}.{fraction:03}", third_ms / 1000), "a 3\nonly-2 x\n"),
        (String::new(), "a 4\nonly-2 x\nonly-3 x\nonly-4 x\n"),
    ];
    for (position, (until, expected)) in cases.iter().enumerate() {
        for file in ["early.backup", ""] {
            let dir = format!("new-{position}{file}");
            home.store(&format!("restore {file} --dir {dir} --log store-data/srv-1 {until}"))
                .expect(0);
            assert_eq!(items(&home, &format!("{dir}/srv-1")), *expected, "{until} {file}");
            home.store(&format!("verify {dir}")).expect(0);
        }
    }
    let before = find("a", "1").0 - 1;
    let line = format!("restore early.backup --dir no --log store-data/srv-1 --until {before}");
    home.store(&line).expect(1).complains("already holds");
    let line = "restore early.backup --dir no --log store-data/srv-1 --until 999999";
    home.store(line).expect(1).complains("999999").complains("@");
    let line = "restore early.backup --dir no --log store-data/srv-1 --until 2001-01-01T00:00:00Z";
    home.store(line).expect(1).complains("already holds");
    home.store("restore early.backup --dir no --log nowhere").expect(2).complains("nowhere");
    home.store("restore --dir no --until 5").expect(2).complains("--log");
    assert!(!home.cwd().join("no").exists());
}

#[test]
fn keep_log_allows_a_restore_from_the_first_entry() {
    let mut cluster = TestCluster::empty(1);
    cluster.start_lb();
    let ports = format!("--cport {} --sport {}", free_port(), free_port());
    cluster.start_server_with("srv-1", &format!("{ports} --checkpoint-after 64k --keep-log"));
    cluster.wait_for_servers(1);
    let dir = cluster.home().join("srv-1");
    let archived =
        |dir: &Path| std::fs::read_dir(dir.join("log-file/archive")).map_or(0, Iterator::count);
    let mut server = cluster.connect("srv-1");
    // The leader logs entries of its own at any time, so only the log knows this one's index.
    assert_eq!(server.set("round", "0").unwrap(), "STORED");
    cluster.wait_until_level();
    let log = cluster.store(&format!("log {}", dir.display())).expect(0).out;
    let early = log.lines().find_map(|line| line.strip_suffix(" round 0")).unwrap();
    let early: u64 = early.parse().unwrap();
    let big = "x".repeat(100_000);
    let mut rounds = 0;
    eventually("segments are archived", PATIENCE, || {
        for _ in 0..10 {
            rounds += 1;
            server.set("big", &big).unwrap();
            server.set("round", &rounds.to_string()).unwrap();
        }
        match archived(&dir) {
            count if count > 1 => Ok(()),
            count => Err(format!("{count} after {rounds} rounds")),
        }
    });
    // Follows, reads and prints what is left while the log moves on.
    let live = cluster.store(&format!("log {} --from {}", dir.display(), 3 * rounds)).expect(0);
    assert!(live.out.lines().all(|line| !line.is_empty()));
    cluster.stop("srv-1");
    cluster.store(&format!("verify {}", dir.display())).expect(0).says("log-file/archive");
    // It is remembered without being asked for again.
    cluster.start_server("srv-1");
    cluster.stop("srv-1");
    let settings = std::fs::read_to_string(dir.join("settings.json")).unwrap();
    assert!(settings.contains("\"keep_log\": \"true\""), "{settings}");

    let first = cluster.store(&format!("log {}", dir.display())).expect(0).out;
    let first: u64 = first.split(' ').next().unwrap().parse().unwrap();
    assert!(first > early.max(10), "the log itself begins later: {first}");
    let line = format!("restore --log {} --until {early} --dir new", dir.display());
    cluster.store(&line).expect(0).says(&format!("{early} entries"));
    let restored = cluster.store("keystore new/srv-1").expect(0).out;
    let round = restored.lines().find_map(|line| line.strip_prefix("round ")).unwrap();
    assert_eq!(round, "0");
    // Without the archive there is a gap, and it is named.
    std::fs::rename(dir.join("log-file/archive"), dir.join("aside")).unwrap();
    cluster.store(&line.replace("new", "newer")).expect(1).complains("--keep-log");
}

#[test]
fn restore_preserves_either_deadlines_or_ttls() {
    let home = Background::new();
    home.up(1);
    let mut client = Connection::open(home.lb).unwrap();
    assert_eq!(client.ask("set k 0 1000 1\r\nv\r\n").unwrap(), "STORED");
    home.store("backup a.backup").expect(0);
    let deadline_ms = |option: &str| {
        home.store(&format!("restore a.backup --dir new{option} {option}")).expect(0);
        let items = home.store(&format!("keystore new{option}/srv-1 --json")).expect(0).out;
        let items = items.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let item = items.into_iter().find(|item| item["key"] == "k").unwrap();
        item["deadline_ms"].as_u64().unwrap()
    };
    assert!(deadline_ms("--keep-ttl") > deadline_ms(""));
}

#[test]
fn scripts_and_subscriptions_are_not_counted_as_items() {
    let mut cluster = TestCluster::start(1);
    let _subscriber = subscriber(cluster.lb_client(), "news");
    let mut redis = Redis::open(cluster.lb_client()).unwrap();
    assert_eq!(redis.ask("SCRIPT LOAD return").len(), 40);
    redis.expect(&[("FLUSHALL", "+OK"), ("SET k v", "+OK")]);
    cluster.store("backup a.backup").expect(0).complains("Backup of 1 items");
    cluster.store("verify a.backup").expect(0).says(": 1 items");
    cluster.store("restore a.backup --dir new").expect(0).says(": 1 items").says("holds 1 items");
    cluster.stop("srv-1");
    cluster.store(&format!("verify {}", cluster.home().display())).expect(0).says(" 1 items");
}

#[test]
fn stopping_a_cluster_copies_all_writes_to_the_backup_location() {
    let home = Background::new();
    let place = home.cwd().join("backups");
    let up = format!("up --ip {} --keep-log --backup-to {}", home.lb.ip(), place.display());
    // The first stop does not wait for a backup.
    for round in 1..=2 {
        home.store(&up).expect(0);
        if round == 2 {
            await_backup(&place);
        }
        Redis::open(home.lb).unwrap().expect(&[("RPUSH jobs mail", &format!(":{round}"))]);
        home.store("down").expect(0);
        let restored = home.store(&format!("restore --from backups --dir new-{round}"));
        restored.expect(0).says("holds 1 items").says("This reaches up to 20");
        assert_eq!(items(&home, &format!("new-{round}/srv-1")).matches("mail").count(), round);
    }
    home.store("verify backups").expect(0);
}

fn await_backup(place: &Path) {
    eventually("there is a backup", PATIENCE, || {
        let mut files = std::fs::read_dir(place).into_iter().flatten().flatten();
        let is_there = files.any(|file| file.path().extension() == Some("backup".as_ref()));
        is_there.ok_or_else(|| "none".to_owned())
    });
}

#[test]
fn restore_advice_after_a_flush_recovers_all_items() {
    let home = Background::new();
    let place = home.cwd().join("backups");
    let options = format!("--servers 1 --keep-log --backup-to {}", place.display());
    home.store(&format!("up --ip {} {options}", home.lb.ip())).expect(0);
    await_backup(&place);
    let mut redis = Redis::open(home.lb).unwrap();
    redis.expect(&[("MSET a 1 b 2 c 3 d 4", "+OK")]);
    let role = redis.ask("ROLE");
    let index = role.trim_matches(|it: char| !it.is_ascii_digit());
    redis.expect(&[("FLUSHALL", "+OK")]);
    let line = format!("restore --from backups --dir new --until {index}");
    home.store(&line).expect(1).complains("add --log with").complains("which has 0 items");
    home.store(&format!("{line} --log store-data/srv-1")).expect(0).says("holds 4 items");
}
