//! Tests that the configuration of `store redis-server` matches its behavior, including after
//! clients change the configuration.

use std::fs;

use nix::sys::signal::Signal::SIGTERM;
use support::background::{Background, own_ip};
use support::certificates::write_certificates;
use support::cluster::PATIENCE;
use support::eventually;
use support::foreground::Foreground;
use support::memcached::Connection;
use support::process::{command, run, store_program};
use support::resp::Redis;

use super::acl::{play, start};

fn start_with(home: &Background, flags: &str) -> (Foreground, Redis) {
    let line = format!("redis-server {flags} --bind IP --port {}", home.lb.port());
    (support::foreground::start(home, &line, &[]), Redis::open(home.lb).unwrap())
}

fn read(home: &Background, name: &str) -> String {
    fs::read_to_string(home.cwd().join(name)).unwrap()
}

fn await_finding(home: &Background, id: &str, is_there: bool) {
    eventually(id, PATIENCE, || {
        let status = home.store("status --json").out;
        (status.contains("findings") && status.contains(id) == is_there).ok_or(status)
    });
}

#[test]
fn config_rewrite_keeps_comments_and_applies_without_the_data_files() {
    for flags in ["redis.conf", "redis.conf --memory-only"] {
        let home = Background::new();
        let conf = "# Ours\nmaxclients 50\n\n# Old\nuser u on >pw ~* +@all\n";
        fs::write(home.cwd().join("redis.conf"), conf).unwrap();
        let (mut host, mut admin) = start_with(&home, flags);
        play(
            &mut admin,
            "CONFIG SET requirepass x maxclients 60; ACL DELUSER u; CONFIG REWRITE -> +OK; :1; +OK",
        );
        let written = read(&home, "redis.conf");
        assert!(written.starts_with("# Ours\nmaxclients 60\n\n# Old\n"), "{written}");
        host.stop(SIGTERM);

        let (_host, mut client) = start_with(&home, "redis.conf --memory-only --dir elsewhere");
        play(
            &mut client,
            "GET a -> -NOAUTH
             AUTH u pw -> -WRONGPASS
             AUTH x; CONFIG GET maxclients -> +OK; [maxclients, 60]",
        );
        fs::remove_file(home.cwd().join("redis.conf")).unwrap();
        play(&mut client, "CONFIG REWRITE -> redis.conf: No such file");
    }
}

#[test]
fn piped_configuration_applies_to_a_daemon_and_after_a_restart() {
    for source in ["-", "/dev/stdin", "/dev/fd/3 3<&0"] {
        let home = Background::new();
        let ip = home.lb.ip();
        let port = home.lb.port();
        let conf = "# Ours\ndaemonize yes\nuser default on >pw ~* +@all";
        let line = format!("echo '{conf}' | store redis-server {source} --bind {ip} --port {port}");
        run("sh", home.cwd(), &["-c", &line]).expect(0);
        for _ in 0..2 {
            play(
                &mut Redis::open(home.lb).unwrap(),
                "GET a -> -NOAUTH
                 AUTH pw; CONFIG REWRITE -> +OK; -ERR The server is running without",
            );
            home.store("restart --all --force").expect(0);
        }
    }
    let home = Background::new();
    let line = format!(
        "echo 'max-connections = 9' | store up --servers 1 --ip {} --config /dev/fd/3 3<&0",
        home.lb.ip()
    );
    assert_ne!(run("sh", home.cwd(), &["-c", &line]).complains("name a regular file").code, 0);
}

#[test]
fn save_points_from_a_client_write_the_snapshot() {
    let home = Background::new();
    // Without save points, only an existing store has a disk. This one has never saved.
    start(&home, "").0.stop(SIGTERM);
    fs::remove_file(home.cwd().join("dump.rdb")).unwrap();
    fs::remove_file(home.home().join("redis-files.json")).unwrap();
    let (_host, mut admin) = start(&home, "save \"\"");
    assert_eq!(admin.call(&["CONFIG", "SET", "save", "1 1"]), "+OK");
    play(&mut admin, "SET a 1 -> +OK");
    eventually("a snapshot", PATIENCE, || {
        fs::metadata(home.cwd().join("dump.rdb")).map_err(|it| it.to_string())
    });
}

#[test]
fn startup_password_is_hidden_and_overrides_clients_and_backups() {
    let home = Background::new();
    let (mut host, mut admin) = start_with(&home, "--requirepass first");
    let shown = fs::read_to_string(format!("/proc/{}/cmdline", host.process.id())).unwrap();
    assert!(shown.contains("--requirepass") && !shown.contains("first"), "{shown}");
    play(
        &mut admin,
        "AUTH first; SET a 1; CONFIG REWRITE -> +OK; +OK; -ERR The server is running without",
    );
    assert_eq!(admin.call(&["CONFIG", "SET", "requirepass", ""]), "+OK");
    play(&mut Redis::open(home.lb).unwrap(), "STRLEN a -> :1");
    host.stop(SIGTERM);

    let (mut host, mut admin) = start_with(&home, "--requirepass first");
    play(
        &mut admin,
        "GET a -> -NOAUTH
         AUTH first; CONFIG SET requirepass production maxclients 70 -> +OK; +OK",
    );
    await_finding(&home, "directive-overridden", true);
    home.store("backup copy").expect(0);
    host.stop(SIGTERM);

    home.store("restore copy --dir staging").expect(0);
    let (_host, mut client) =
        start_with(&home, "--dir staging --requirepass staging --maxclients 80");
    play(
        &mut client,
        "AUTH staging; GET a; CONFIG GET maxclients -> +OK; 1; [maxclients, 80]
         AUTH production -> -WRONGPASS
         AUTH first -> -WRONGPASS",
    );
}

#[test]
fn a_value_that_overrides_the_file_is_reported_until_it_is_rewritten() {
    let home = Background::new();
    let conf = "maxmemory 64mb\nmaxmemory-policy noeviction\n";
    let (mut host, mut admin) = start(&home, conf);
    play(&mut admin, "CONFIG SET maxmemory-policy allkeys-lru -> +OK");
    host.stop(SIGTERM);

    let (mut host, mut admin) = start(&home, conf);
    host.says(r#"maxmemory-policy from "noeviction" to "allkeys-lru""#);
    await_finding(&home, "directive-overridden", true);
    play(
        &mut admin,
        "CONFIG REWRITE; CONFIG GET maxmemory-policy -> +OK; [maxmemory-policy, allkeys-lru]",
    );
    await_finding(&home, "directive-overridden", false);
    assert_eq!(read(&home, "redis.conf"), conf.replace("noeviction", "allkeys-lru"));
    host.stop(SIGTERM);
    play(&mut start(&home, conf).1, "CONFIG GET maxmemory-policy -> noeviction");
}

#[test]
fn acl_save_and_rewrite_reach_every_host_or_name_the_one_that_is_down() {
    let home = Background::new();
    let ips = [own_ip(), own_ip(), own_ip()];
    let write = |ip, name: &str, text: &str| {
        fs::write(home.cwd().join(format!("{ip}/{name}")), text).unwrap();
    };
    let start_all = || {
        let join = ips.map(|it| it.to_string()).join(",");
        let hosts = ips.map(|ip| {
            let words = ["redis-server", "redis.conf", "--ip", &ip.to_string(), "--join", &join];
            Foreground::start(&mut command(
                store_program(),
                &home.cwd().join(ip.to_string()),
                &words,
            ))
        });
        hosts.iter().for_each(Foreground::wait_until_ready);
        hosts
    };
    let connect = |host: usize| Redis::open((ips[host], 6379).into()).unwrap();
    for ip in ips {
        fs::create_dir_all(home.cwd().join(format!("{ip}/store-data"))).unwrap();
        write(ip, "store-data/cluster.key", &"7".repeat(64));
        write(ip, "redis.conf", "aclfile users.acl\nprotected-mode no\n");
        write(ip, "users.acl", "user gone on >pw ~* +@all\nuser unsaved on >pw ~* +@all\n");
    }
    let hosts = start_all();
    play(
        &mut connect(1),
        "ACL DELUSER gone; ACL SAVE; ACL DELUSER unsaved -> :1; +OK; :1
         CONFIG SET timeout 900; CONFIG REWRITE -> +OK; +OK",
    );
    for (ip, mut host) in ips.into_iter().zip(hosts) {
        host.stop(SIGTERM);
        let users = read(&home, &format!("{ip}/users.acl"));
        assert!(
            !users.contains("gone")
                && read(&home, &format!("{ip}/redis.conf")).contains("timeout 900")
        );
        write(ip, "users.acl", &(users + "user new on >pw ~* +@all\n"));
    }
    let mut hosts = start_all();
    for host in 0..3 {
        eventually("the edit counts", PATIENCE, || match connect(host).ask("ACL USERS") {
            users if users.contains("new") => Ok(()),
            users => Err(users),
        });
        play(&mut connect(host), "ACL USERS -> [default, new]");
    }
    hosts[2].stop(SIGTERM);
    play(&mut connect(0), &format!("ACL SAVE -> at {}: ", ips[2]));
}

#[test]
fn store_specific_commands_require_the_matching_permissions() {
    let home = Background::new();
    let conf = "rename-command FLUSHALL \"\"
        user streams on >pw ~* +@stream
        user reader on >pw ~* +@read
        user watcher on >pw ~* +@read +changes";
    let (_host, mut client) = start(&home, conf);
    play(&mut client, "SET a secret -> +OK");
    let flushed = Connection::open(home.lb).unwrap().ask("flush_all\r\n").unwrap();
    assert!(flushed.starts_with("CLIENT_ERROR"), "{flushed}");
    play(
        &mut client,
        "AUTH streams pw; XREAD STREAMS changes: list -> +OK; -NOPERM
         AUTH reader pw; XREAD STREAMS changes: 0 -> +OK; -NOPERM
         XRANGE changes: - + -> -
         AUTH watcher pw; XREAD STREAMS changes: list -> secret",
    );
}

#[test]
fn selecting_a_declared_but_unsupported_database_disconnects() {
    let home = Background::new();
    let (host, mut client) = start(&home, "databases 1000\nappendonly true\nhash-nonsense 1");
    host.says("line 3: hash-nonsense: it is ignored");
    play(&mut client, "SELECT 1000; SELECT 255 -> out of range; +OK");
    client.send("SELECT 0\r\nSELECT 500\r\nSET a 1\r\n").unwrap();
    assert_eq!(client.reply(), "+OK");
    assert!(client.reply().starts_with("-ERR DB index is out of range") && client.is_closed());
    play(&mut Redis::open(home.lb).unwrap(), "EXISTS a -> :0");
}

#[test]
fn refused_replica_and_open_plain_port_are_reported() {
    let home = Background::new();
    write_certificates(&home);
    let conf =
        "tls-port 6380\ntls-cert-file cert.pem\ntls-key-file key.pem\ntls-ca-cert-file clients.pem";
    let (_host, mut client) = start(&home, conf);
    await_finding(&home, "plain-port-open", true);
    await_finding(&home, "replica-refused", false);
    play(&mut client, "PSYNC ? -1 -> -ERR");
    await_finding(&home, "replica-refused", true);
}
