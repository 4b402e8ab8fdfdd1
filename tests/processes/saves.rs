//! Tests which state `SAVE`, `BGSAVE` and related commands write to `dump.rdb`. The same cases also
//! run against Valkey.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use model::rdb::{Section, Snapshot};
use support::background::{Background, own_ip};
use support::cluster::PATIENCE;
use support::foreground::Foreground;
use support::process::{command, store_program};
use support::resp::{Redis, ask_all, pipeline};
use support::stock::{Stock, VALKEY};
use support::{eventually, has};
use tempfile::TempDir;

const STARTED: &str = "+Background saving started";

const NO_KEYS: [&str; 0] = [];

/// Pipelines for an empty server, each with the keys that the snapshot has afterwards.
const CASES: [(&str, &[&str]); 7] = [
    ("SET a 1; BGSAVE; FLUSHDB", &["a"]),
    ("SET b 1; BGSAVE SCHEDULE; SET later 1; DEL b", &["b"]),
    ("SET c 1; SAVE; FLUSHDB", &["c"]),
    ("MULTI; SET d 1; BGSAVE; SET e 1; EXEC", &["d", "e"]),
    ("SET f 1; MULTI; BGSAVE; DEL f; SET g 1; EXEC", &["g"]),
    ("SET h 1; SAVE; FLUSHDB; BGREWRITEAOF", &["h"]),
    ("SET i 1; SAVE; FLUSHDB; CONFIG SET appendonly yes", &["i"]),
];

fn keys_of(file: impl BufRead) -> Vec<String> {
    let mut snapshot = Snapshot::open_preamble(file).unwrap();
    let mut keys = BTreeSet::new();
    while let Some(section) = snapshot.section().unwrap() {
        if let Section::Key(key) = section {
            keys.insert(String::from_utf8(key.name.unwrap()).unwrap());
        }
    }
    Vec::from_iter(keys)
}

fn saved_keys(dir: &Path) -> Vec<String> {
    keys_of(&fs::read(dir.join("dump.rdb")).unwrap()[..])
}

/// Waits until no save or rewrite is running or scheduled, and returns `INFO persistence`.
fn await_idle(client: &mut Redis) -> String {
    eventually("the saves end", PATIENCE, || {
        let info = client.ask("INFO persistence");
        let is_busy = info.contains("_in_progress:1") || info.contains("_scheduled:1");
        if is_busy { Err(info) } else { Ok(info) }
    })
}

fn field(info: &str, name: &str) -> u64 {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.expect(info).trim().parse().unwrap()
}

fn start(home: &Background) -> (Foreground, Redis) {
    let up = support::foreground::start(home, "redis-server --bind IP --requirepass secret", &[]);
    let mut client = Redis::open((home.lb.ip(), 6379).into()).unwrap();
    client.expect(&[("AUTH secret", "+OK"), ("SAVE", "+OK")]);
    (up, client)
}

/// Plays the cases, and returns their replies.
fn play_cases(client: &mut Redis, dir: &Path, is_valkey: bool) -> Vec<String> {
    let play = |(lines, keys): (&str, &[&str])| {
        client.expect(&[("FLUSHDB", "+OK")]);
        let before = field(&await_idle(client), "rdb_saves");
        let replies = ask_all(client, lines);
        // Valkey's `INFO` does not show a save that is only scheduled.
        if is_valkey {
            eventually("the save begins", PATIENCE, || {
                let info = client.ask("INFO persistence");
                (field(&info, "rdb_saves") > before).then_some(()).ok_or(info)
            });
        }
        let info = await_idle(client);
        assert_eq!(saved_keys(dir), keys, "{lines}");
        assert_eq!(field(&info, "rdb_saves"), before + 1, "{lines}");
        replies
    };
    Vec::from(CASES.map(play))
}

#[test]
fn snapshot_has_the_state_at_the_command_as_in_valkey() {
    let home = Background::new();
    let (_up, mut client) = start(&home);
    let ours = play_cases(&mut client, home.cwd(), false);
    if has(&[VALKEY], "the comparison of saves") {
        let dir = TempDir::new().unwrap();
        let valkey = Stock::start_like_redis(VALKEY, &["--dir", dir.path().to_str().unwrap()]);
        let valkey = valkey.unwrap();
        let mut client = Redis::open(valkey.address).unwrap();
        assert_eq!(ours, play_cases(&mut client, dir.path(), true));
    }
}

#[test]
fn bgsave_during_a_checkpoint_saves_the_state_at_the_last_bgsave() {
    let home = Background::new();
    let (_up, mut client) = start(&home);
    let value = "v".repeat(16_000);
    let sets = Vec::from_iter((0..1000).map(|key| format!("SET key-{key} {value}")));
    for sets in sets.chunks(100) {
        ask_all(&mut client, &sets.join(";"));
    }
    let await_checkpoint = |client: &mut Redis| {
        eventually("a checkpoint is being written", PATIENCE, || {
            client.ask("BGREWRITEAOF");
            fs::metadata(home.home().join("srv-1/keystore-file.tmp")).map_err(|it| it.to_string())
        });
    };
    await_checkpoint(&mut client);
    assert_eq!(
        ask_all(&mut client, "BGSAVE; DEL key-0; BGSAVE; DEL key-1"),
        format!("{STARTED}; :1; {STARTED}; :1")
    );
    let info = await_idle(&mut client);
    assert_eq!(saved_keys(home.cwd()).len(), 999);
    assert_eq!(field(&info, "rdb_changes_since_last_save"), 1);

    await_checkpoint(&mut client);
    client.expect(&[("SET key-0 1", "+OK"), ("SET key-1 1", "+OK"), ("BGSAVE", STARTED)]);
    client.expect(&[("FLUSHDB", "+OK")]);
    await_idle(&mut client);
    assert_eq!(saved_keys(home.cwd()).len(), 1000);
}

#[test]
fn save_point_counts_the_writes_after_bgsave() {
    let home = Background::new();
    let (_up, mut client) = start(&home);
    ask_all(&mut client, "SET a 1; BGSAVE; DEL a");
    await_idle(&mut client);
    client.call(&["CONFIG", "SET", "save", "1 1"]);
    eventually("the deletion is saved", PATIENCE, || match saved_keys(home.cwd()) {
        keys if keys == NO_KEYS => Ok(()),
        keys => Err(keys.join(" ")),
    });
}

#[test]
fn bgsave_in_a_long_transaction_saves_its_effects() {
    let home = Background::new();
    let (_up, mut client) = start(&home);
    let sets = Vec::from_iter((0..20_000).map(|key| format!("SET key-{key} 1")));
    client.expect(&[("MULTI", "+OK"), ("BGSAVE", "+QUEUED")]);
    for sets in sets.chunks(1000) {
        ask_all(&mut client, &sets.join(";"));
    }
    assert!(client.ask("EXEC").starts_with("[+Background saving scheduled, +OK"));
    await_idle(&mut client);
    assert_eq!(saved_keys(home.cwd()).len(), sets.len());
}

/// The keys in the reply to `SYNC`, which is pipelined after `before`. `meanwhile` runs once the
/// reply has begun.
fn synced_keys(address: SocketAddr, before: &str, meanwhile: impl FnOnce()) -> Vec<String> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(&pipeline(&format!("{before}; SYNC"))).unwrap();
    let mut input = BufReader::new(stream);
    let header = input.by_ref().lines().map(Result::unwrap).find(|it| it.starts_with(['$', '-']));
    assert!(header.as_ref().is_some_and(|it| it.starts_with('$')), "{header:?}");
    meanwhile();
    keys_of(input)
}

#[test]
fn bgsave_and_sync_on_any_host_capture_the_state_at_the_command() {
    let home = Background::new();
    let ips = [own_ip(), own_ip(), own_ip()];
    let join = ips.map(|ip| ip.to_string()).join(",");
    let dirs = ips.map(|ip| home.cwd().join(ip.to_string()));
    let hosts = Vec::from_iter(ips.iter().zip(&dirs).map(|(ip, dir)| {
        fs::create_dir_all(dir.join("store-data")).unwrap();
        fs::write(dir.join("store-data/cluster.key"), "7".repeat(64)).unwrap();
        let line = format!("redis-server --ip {ip} --join {join}");
        Foreground::start(&mut command(store_program(), dir, &Vec::from_iter(line.split(' '))))
    }));
    hosts.iter().for_each(Foreground::wait_until_ready);
    for ip in ips {
        let address = SocketAddr::from((ip, 6379));
        let mut client = Redis::open(address).unwrap();
        let key = format!("through-{ip}");
        let replies = ask_all(&mut client, &format!("SET {key} 1; BGSAVE; FLUSHDB"));
        assert_eq!(replies, format!("+OK; {STARTED}; +OK"));
        // The server that saved may have handed over since, and renamed its file.
        let files =
            dirs.iter().flat_map(|dir| ["dump.rdb", "dump.rdb.outdated"].map(|it| dir.join(it)));
        eventually("the leader has saved the key", PATIENCE, || {
            let files = files.clone().filter_map(|file| fs::read(file).ok());
            let saved = Vec::from_iter(files.map(|bytes| keys_of(&bytes[..])));
            saved
                .iter()
                .any(|keys| *keys == [key.as_str()])
                .then_some(())
                .ok_or(format!("{saved:?}"))
        });
        let flush = || client.expect(&[("FLUSHDB", "+OK")]);
        assert_eq!(synced_keys(address, "SET synced 1", flush), ["synced"]);
    }
}
