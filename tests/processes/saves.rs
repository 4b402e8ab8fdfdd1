//! Tests which state `SAVE`, `BGSAVE` and related commands write to Redis's files, and that they
//! fail if they do not. The basic cases also run against Valkey.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use model::rdb::{Section, Snapshot};
use nix::sys::signal::Signal::SIGTERM;
use support::background::{Background, own_ip};
use support::cluster::PATIENCE;
use support::foreground::Foreground;
use support::process::{command, run, store_program};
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
    start_with(home, "")
}

fn start_with(home: &Background, flags: &str) -> (Foreground, Redis) {
    let line = format!("redis-server --bind IP --requirepass secret {flags}");
    let up = support::foreground::start(home, line.trim_end(), &[]);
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
                (field(&info, "rdb_saves") > before).ok_or(info)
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

/// Starts a cluster of three hosts, and returns the address, directory and process of each.
fn start_three_hosts(home: &Background) -> [(SocketAddr, PathBuf, Foreground); 3] {
    let ips = [own_ip(), own_ip(), own_ip()];
    let join = ips.map(|ip| ip.to_string()).join(",");
    let hosts = ips.map(|ip| {
        let dir = home.cwd().join(ip.to_string());
        fs::create_dir_all(dir.join("store-data")).unwrap();
        fs::write(dir.join("store-data/cluster.key"), "7".repeat(64)).unwrap();
        let line = format!("redis-server --ip {ip} --bind {ip} --join {join} --protected-mode no");
        let arguments = Vec::from_iter(line.split(' '));
        let process = Foreground::start(&mut command(store_program(), &dir, &arguments));
        (SocketAddr::from((ip, 6379)), dir, process)
    });
    hosts.iter().for_each(|(.., process)| process.wait_until_ready());
    hosts
}

#[test]
fn save_on_one_of_several_hosts_writes_the_file_there_or_fails() {
    let home = Background::new();
    let hosts = start_three_hosts(&home);
    let (mut saved, mut refused) = (0, 0);
    for (address, dir, _) in &hosts {
        let mut client = Redis::open(*address).unwrap();
        let key = format!("through-{}", address.ip());
        for (save, success) in [
            ("SAVE", "+OK"),
            ("BGSAVE", STARTED),
            ("MULTI; BGSAVE; EXEC", "+Background saving scheduled"),
        ] {
            let key = format!("{key}-{}", save.len());
            ask_all(&mut client, &format!("FLUSHDB; SET {key} 1"));
            let reply = ask_all(&mut client, save);
            await_idle(&mut client);
            if reply.contains(success) && !reply.contains("-ERR") {
                // The server may have handed over since, and renamed its file.
                eventually("this host has the file", PATIENCE, || {
                    let file = fs::read(dir.join("dump.rdb"))
                        .or_else(|_| fs::read(dir.join("dump.rdb.outdated")));
                    let keys = keys_of(&file.map_err(|it| it.to_string())?[..]);
                    (keys == [key.as_str()]).ok_or(keys.join(" "))
                });
                saved += 1;
            } else {
                assert!(
                    reply.contains("on this host") || reply.contains("another host"),
                    "{reply}"
                );
                refused += 1;
            }
        }
        client.expect(&[("FLUSHDB", "+OK")]);
        let flush = || client.expect(&[("FLUSHDB", "+OK")]);
        assert_eq!(synced_keys(*address, "SET synced 1", flush), ["synced"]);
    }
    assert!(saved > 0 && refused > 0, "{saved} saved, {refused} refused");
}

#[test]
fn pause_and_shutdown_save_fail_on_one_of_several_hosts() {
    let home = Background::new();
    for (address, ..) in &start_three_hosts(&home) {
        let mut client = Redis::open(*address).unwrap();
        client.expect(&[("SET a 1", "+OK")]);
        assert!(client.ask("CLIENT PAUSE 600000 WRITE").starts_with("-ERR CLIENT PAUSE cannot"));
        assert!(client.ask("SHUTDOWN SAVE").starts_with("-ERR one of several servers"));
        client.expect(&[("SET a 2", "+OK")]);
    }
}

#[test]
fn pause_on_a_single_host_holds_the_writers_of_both_ports() {
    let home = Background::new();
    let (_up, mut admin) = start(&home);
    let status: serde_json::Value = home.store("status --json").expect(0).out.parse().unwrap();
    let server = status["servers"]["srv-1"]["client"].as_str().unwrap().parse().unwrap();
    let [mut writer, mut observer] = [server; 2].map(|it| Redis::open(it).unwrap());
    [&mut writer, &mut observer].into_iter().for_each(|it| it.expect(&[("AUTH secret", "+OK")]));
    admin.expect(&[("CLIENT PAUSE 600000 WRITE", "+OK")]);
    writer.send(pipeline("INCR n")).unwrap();
    eventually("the writer waits", PATIENCE, || match observer.ask("INFO clients") {
        info if info.contains("blocked_clients:1") => Ok(()),
        info => Err(info),
    });
    admin.expect(&[("GET n", "nil"), ("CLIENT UNPAUSE", "+OK")]);
    assert_eq!(writer.reply(), ":1");
}

#[test]
fn failed_last_save_is_an_error() {
    for (flags, command) in [("", None), ("", Some("SHUTDOWN")), ("--appendonly yes", None)] {
        let home = Background::new();
        let line = format!("redis-server --bind IP {flags}");
        let mut up = support::foreground::start(&home, line.trim_end(), &[]);
        let mut client = Redis::open((home.lb.ip(), 6379).into()).unwrap();
        client.expect(&[("SET a 1", "+OK")]);
        let obstacle = home.cwd().join("dump.rdb.srv-1.tmp");
        fs::create_dir(&obstacle).unwrap();
        match command {
            Some(line) => {
                assert_eq!(client.ask(line), "-ERR Errors trying to SHUTDOWN. Check logs.");
            }
            None => support::process::signal(up.process.id(), SIGTERM),
        }
        assert_eq!(up.process.end().code(), Some(1), "{flags} {command:?}");
        up.says("the last save has failed");

        fs::remove_dir(obstacle).unwrap();
        support::foreground::start(&home, line.trim_end(), &[]).stop(SIGTERM);
        assert_eq!(saved_keys(home.cwd()), ["a"], "{flags} {command:?}");
    }
}

#[test]
fn copy_of_a_rewritten_aof_loads_here_and_in_valkey() {
    let home = Background::new();
    let (mut up, mut client) = start(&home);
    let copy = |to: &Path| run("cp", home.cwd(), &["-r", "appendonlydir", to.to_str().unwrap()]);
    for (lines, keys) in
        [("SET a 1; BGREWRITEAOF", ":1"), ("MULTI; SET b 1; BGREWRITEAOF; SET c 1; EXEC", ":3")]
    {
        assert!(ask_all(&mut client, lines).contains("rewriting started"));
        assert!(await_idle(&mut client).contains("aof_last_bgrewrite_status:ok"));
        let restored = Background::new();
        copy(restored.cwd()).expect(0);
        start_with(&restored, "--appendonly yes").1.expect(&[("DBSIZE", keys)]);
        if has(&[VALKEY], "a load of the rewritten AOF") {
            let dir = TempDir::new().unwrap();
            copy(dir.path()).expect(0);
            let flags = ["--dir", dir.path().to_str().unwrap(), "--appendonly", "yes"];
            let valkey = Stock::start_like_redis(VALKEY, &flags).unwrap();
            let mut client = Redis::open(valkey.address).unwrap();
            eventually("Valkey has the keys", PATIENCE, || match client.ask("DBSIZE") {
                reply if reply == keys => Ok(()),
                reply => Err(reply),
            });
        }
    }

    // The stop brings the AOF up to date.
    client.expect(&[("SET d 1", "+OK")]);
    up.stop(SIGTERM);
    let restored = Background::new();
    copy(restored.cwd()).expect(0);
    start_with(&restored, "--appendonly yes").1.expect(&[("DBSIZE", ":4")]);
}

#[test]
fn aof_backup_fails_with_appendonly_and_leaves_the_guard() {
    for (flags, lines) in [("--appendonly yes", "PING"), ("", "CONFIG SET appendonly yes")] {
        let home = Background::new();
        let (_up, mut client) = start_with(&home, flags);
        ask_all(&mut client, &format!("SET a 1; {lines}"));
        for line in ["CONFIG SET auto-aof-rewrite-percentage 0", "BGREWRITEAOF"] {
            let reply = client.ask(line);
            assert!(reply.starts_with("-ERR") && reply.contains("AOF has no data"), "{reply}");
        }
        assert!(await_idle(&mut client).contains("aof_last_bgrewrite_status:err"));
        let manifest = home.cwd().join("appendonlydir/appendonly.aof.manifest");
        assert!(fs::read_to_string(manifest).unwrap().contains("run-store-down"));
    }
}

#[test]
fn rewrite_that_cannot_write_the_aof_is_reported() {
    let home = Background::new();
    let (_up, mut client) = start(&home);
    let obstacle = home.cwd().join("appendonlydir");
    fs::write(&obstacle, "").unwrap();
    client.ask("BGREWRITEAOF");
    assert!(await_idle(&mut client).contains("aof_last_bgrewrite_status:err"));
    fs::remove_file(obstacle).unwrap();
    client.ask("BGREWRITEAOF");
    assert!(await_idle(&mut client).contains("aof_last_bgrewrite_status:ok"));
}

#[test]
fn kept_copies_survive_overwriting_the_snapshot() {
    let original = Background::new();
    let (mut up, mut client) = start(&original);
    client.expect(&[("SET a 1", "+OK")]);
    up.stop(SIGTERM);

    // The first start keeps `.loaded-1`, and the one after a kill keeps `.kept`.
    let home = Background::new();
    let snapshot = home.cwd().join("dump.rdb");
    let copies = ["dump.rdb.loaded-1", "dump.rdb.kept"].map(|it| home.cwd().join(it));
    fs::copy(original.cwd().join("dump.rdb"), &snapshot).unwrap();
    let start_and_kill =
        || support::foreground::start(&home, "redis-server --bind IP", &[]).process.kill9();
    start_and_kill();
    start_and_kill();
    let links = || copies.each_ref().map(|it| fs::metadata(it).unwrap().nlink());
    assert_eq!(links(), [1, 1]);

    // Release 1.1.0 leaves hard links.
    for copy in &copies {
        fs::remove_file(copy).unwrap();
        fs::hard_link(&snapshot, copy).unwrap();
    }
    start_and_kill();
    fs::write(&snapshot, "overwritten in place").unwrap();
    for copy in copies {
        assert_eq!(keys_of(&fs::read(copy).unwrap()[..]), ["a"]);
    }
}
