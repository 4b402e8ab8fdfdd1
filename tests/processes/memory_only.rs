//! Tests `--memory-only` and the Redis flags that can imply it.

use std::fs;

use nix::sys::signal::Signal::SIGTERM;
use support::background::Background;
use support::cluster::PATIENCE;
use support::foreground::Foreground;
use support::namespace::Namespace;
use support::process::{command, finish, is_alive, resident_kib, run, store_program};
use support::resp::Redis;
use support::{eventually, skipped};

const REFUSED: &str = "-ERR this server runs with --memory-only";

fn start(home: &Background, flags: &str) -> (Foreground, Redis) {
    let up = support::foreground::start(
        home,
        &format!("redis-server --bind IP --port 5002 {flags}"),
        &[],
    );
    (up, Redis::open(home.lb).unwrap())
}

fn files(home: &Background) -> Vec<String> {
    let entries = fs::read_dir(home.cwd()).unwrap();
    entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect()
}

#[test]
fn memory_only_writes_no_files_and_reports_that_to_clients() {
    let home = Background::new();
    let (mut up, mut client) = start(&home, "--memory-only --appendonly yes --save 1 1");
    // SWAPDB needs a recent format.
    client.expect(&[("SWAPDB 0 1", "+OK"), ("SET note secret", "+OK"), ("GET note", "secret")]);
    for line in ["SAVE", "BGSAVE", "BGREWRITEAOF", "SHUTDOWN SAVE"] {
        assert!(client.ask(line).starts_with(REFUSED), "{line}");
    }
    assert!(client.ask("WAITAOF 1 0 0").contains("appendonly is disabled"));
    assert!(client.ask("INFO persistence").contains("aof_enabled:0"));
    assert!(client.ask("CONFIG GET appendonly").contains("no"));
    let mut waiter = Redis::open(home.lb).unwrap();
    waiter.send(support::resp::pipeline("BRPOP jobs 0")).unwrap();
    client.expect(&[("LPUSH jobs mail", ":1")]);
    assert!(waiter.reply().contains("mail"));
    home.client("get note").expect(0).says("note secret");
    home.store(&format!("status --lb {}", home.lb))
        .expect(0)
        .says("srv-1 has its data in memory only");
    up.stop(SIGTERM);
    assert_eq!(files(&home), [""; 0]);

    let (_up, mut client) = start(&home, "--memory-only");
    client.expect(&[("DBSIZE", ":0")]);
}

#[test]
fn fetched_snapshot_is_loaded_unchanged_at_every_start() {
    if !support::has(&["redis-cli"], "the snapshot of a server without files") {
        return;
    }
    let home = Background::new();
    let (mut up, mut client) = start(&home, "--memory-only");
    client.expect(&[("INCR count", ":1")]);
    run("redis-cli", home.cwd(), &["-u", &format!("redis://{}", home.lb), "--rdb", "dump.rdb"])
        .expect(0);
    up.stop(SIGTERM);
    for _ in 0..2 {
        let (mut up, mut client) = start(&home, "--memory-only");
        client.expect(&[("INCR count", ":2")]);
        up.stop(SIGTERM);
        assert_eq!(files(&home), ["dump.rdb"]);
    }
}

#[test]
fn memory_use_does_not_grow_with_overwrites() {
    let home = Background::new();
    let (up, mut client) = start(&home, "--memory-only --history-size 1m");
    let value = "v".repeat(64 << 10);
    let mut after = |mebibytes: usize| {
        for _ in 0..16 * mebibytes {
            assert_eq!(client.call(&["SET", "same", &value]), "+OK");
        }
        resident_kib(up.process.id()) >> 10
    };
    let before = after(16);
    let grown = after(128).saturating_sub(before);
    assert!(grown < 32, "{grown} MiB");
}

#[test]
fn redis_flags_imply_memory_only_if_read_only_and_without_a_store() {
    let home = Background::new();
    // Only the mounts of this namespace change.
    let script = r#"mount --bind "$0" "$0" && for it in "$0" /; do mount -o remount,bind,ro "$it" || exit; done"#;
    let read_only = match Namespace::hold("-m", script, home.cwd()) {
        Ok(namespace) => namespace,
        Err(why) => return skipped("a read-only root", why, "Run this as root"),
    };
    let inside = |flags: &str| {
        let line = format!("--bind {} --port 5002 {flags}", home.lb.ip());
        let mut store = command(&read_only.prefix()[0], home.cwd(), &[]);
        store.args(&read_only.prefix()[1..]).args(["env", "-C"]).arg(home.cwd());
        store.args([store_program(), "redis-server"]).args(line.split(' '));
        store
    };
    finish(&mut inside("--appendonly no")).expect(2).complains("Read-only");
    finish(&mut inside("--save= --appendonly yes")).expect(2).complains("Read-only");
    let mut up = Foreground::start(&mut inside("--save= --appendonly no --requirepass pw"));
    up.wait_until_ready();
    up.says("that implies --memory-only");
    let mut client = Redis::open(home.lb).unwrap();
    assert!(client.ask("GET color").starts_with("-NOAUTH"));
    client.expect(&[("AUTH pw", "+OK"), ("SET color blue", "+OK")]);
    up.stop(SIGTERM);

    start(&home, "--appendonly no").0.stop(SIGTERM);
    let refused = finish(&mut inside("--save= --appendonly no")).complains("Read-only");
    assert_ne!(refused.code, 0);
    finish(&mut inside("--memory-only")).expect(1).complains("contains a store");
}

const NO_PERSISTENCE: &str = "--save= --appendonly no";

/// Kills and restarts a store with `flags`, checks that it has kept a write, and returns its output.
fn survives_a_kill(home: &Background, flags: &str) -> String {
    let (mut up, mut client) = start(home, flags);
    client.expect(&[("SET note kept", "+OK")]);
    let said = up.output();
    up.process.kill9();
    start(home, flags).1.expect(&[("GET note", "kept")]);
    said
}

#[test]
fn redis_flags_imply_memory_only_in_a_new_directory() {
    let home = Background::new();
    for flags in [NO_PERSISTENCE, NO_PERSISTENCE, "--save="] {
        let (mut up, mut client) = start(&home, flags);
        up.says("that implies --memory-only");
        client.expect(&[("INCR starts", ":1")]);
        assert!(client.ask("SAVE").starts_with(REFUSED));
        up.stop(SIGTERM);
        assert_eq!(files(&home), [""; 0]);
    }
}

#[test]
fn redis_flags_keep_the_disk_of_an_existing_store_or_snapshot() {
    let home = Background::new();
    start(&home, "--appendonly no").0.stop(SIGTERM);
    assert!(survives_a_kill(&home, NO_PERSISTENCE).contains("it contains a store"));

    let other = Background::new();
    fs::copy(home.cwd().join("dump.rdb"), other.cwd().join("dump.rdb")).unwrap();
    assert!(survives_a_kill(&other, NO_PERSISTENCE).contains("dump.rdb exists"));
}

#[test]
fn redis_flags_keep_the_disk_if_an_option_needs_it() {
    let home = Background::new();
    fs::write(home.cwd().join("store.toml"), "memory-only = false").unwrap();
    let said = survives_a_kill(&home, &format!("{NO_PERSISTENCE} --config store.toml"));
    assert!(said.contains("memory-only is turned off"), "{said}");

    let home = Background::new();
    let join = format!("{NO_PERSISTENCE} --protected-mode no --join {}", home.lb.ip());
    assert!(survives_a_kill(&home, &join).contains("--join needs a disk"));

    let home = Background::new();
    let (mut up, _) = start(&home, &format!("{NO_PERSISTENCE} --shutdown-on-sigterm save"));
    up.stop(SIGTERM);
    assert!(home.cwd().join("dump.rdb").exists());
}

#[test]
fn memory_only_rejects_cluster_options_and_peers() {
    let home = Background::new();
    let ip = home.lb.ip();
    for option in [&format!("--join {ip}"), "--servers 3", "--backup-to copies", "--keep-log"] {
        let refused = home.store(&format!("redis-server --bind {ip} --memory-only {option}"));
        refused.expect(2).complains("runs alone").complains(option.split(' ').next().unwrap());
    }
    let mut server = command(store_program(), home.cwd(), &["addsrv", "--join", &ip.to_string()]);
    finish(server.env("STORE_MEMORY_ONLY", "yes")).expect(2).complains("need a disk");
    fs::write(home.cwd().join("store.toml"), "memory-only = true").unwrap();
    home.store(&format!("addsrv --join {ip} --config store.toml"))
        .expect(2)
        .complains("need a disk");

    let _running = start(&home, "--config store.toml");
    assert_eq!(files(&home), ["store.toml"]);
    let status = home.store(&format!("status --json --lb {}", home.lb)).expect(0);
    let status: serde_json::Value = status.out.parse().unwrap();
    let peer = status["lb"]["peer"].as_str().unwrap();
    let refused = home.store(&format!("addsrv --cip {ip} --sip {ip} --join {peer}"));
    assert_ne!(refused.complains("cluster key").code, 0);
}

#[test]
fn daemon_start_returns_when_ready_or_reports_the_failure() {
    /// Ends the daemon even if the test fails.
    struct Daemon(Redis);
    impl Drop for Daemon {
        fn drop(&mut self) {
            let _ = self.0.try_call(&["SHUTDOWN"]);
        }
    }
    let home = Background::new();
    let line = format!("up --memory-only --ip {}", home.lb.ip());
    let started = home.store(&line).expect(0);
    let mut daemon = Daemon(Redis::open(home.lb).unwrap());
    daemon.0.expect(&[("SET color blue", "+OK")]);
    home.store(&line).expect(2).complains("is taken");
    let pid =
        started.out.split('`').nth(1).unwrap().strip_prefix("kill ").unwrap().parse().unwrap();
    assert!(is_alive(pid));
    drop(daemon);
    eventually("it ends", PATIENCE, || (!is_alive(pid)).ok_or_else(String::new));
    assert_eq!(files(&home), [""; 0]);
}
