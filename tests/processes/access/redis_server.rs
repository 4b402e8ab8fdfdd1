//! Tests who may use a `store redis-server`, and what its log reveals.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use nix::sys::signal::Signal::SIGTERM;
use serde_json::Value;
use support::background::Background;
use support::foreground::Foreground;
use support::network::Network;
use support::process::{command, finish};
use support::resp::Redis;

fn start(home: &Background, flags: &str) -> (Foreground, Redis) {
    let line = format!("redis-server {flags} --bind IP --port {}", home.lb.port());
    (support::foreground::start(home, &line, &[]), Redis::open(home.lb).unwrap())
}

fn write(home: &Background, name: &str, text: &str) {
    fs::write(home.cwd().join(name), text).unwrap();
}

fn can_log_in(home: &Background, name: &str) -> bool {
    Redis::open(home.lb).unwrap().call(&["AUTH", name, "pw"]) == "+OK"
}

#[test]
fn join_is_refused_until_there_is_a_password_or_protected_mode_is_off() {
    let home = Background::new();
    write(&home, "named.conf", "user app on >pw ~* +@all\n");
    write(&home, "default.conf", "user default on >pw ~* +@all\n");
    let join = format!("--ip {0} --join {0}", home.lb.ip());
    for flags in ["", "--protected-mode yes", "--daemonize yes", "named.conf"] {
        let refused = home.store(format!("redis-server {join} {flags}").trim());
        refused.expect(2).complains("--requirepass").complains("--protected-mode no");
    }
    // The last start inherits the password of the one before it.
    for flags in ["--protected-mode no ", "default.conf ", "--requirepass pw ", ""] {
        let line = format!("redis-server {flags}{join}");
        support::foreground::start(&home, &line, &[]).stop(SIGTERM);
    }
    home.store(&format!("redis-server {join} --requirepass=")).expect(2).complains("a password");
}

#[test]
fn protected_mode_rejects_other_machines_at_every_port_until_there_is_a_password() {
    let Some(network) = Network::create_or_skip(1, "protected mode") else { return };
    if !support::has(&["redis-cli"], "protected mode") {
        return;
    }
    let place = &network.places()[0];
    let ip = place.ip;
    let home = Background::new();
    let on_host = |line: &str| {
        let prefix = place.prefix.iter().map(String::as_str);
        let words = Vec::from_iter(prefix.chain(["sh", "-c", line]));
        command(words[0], home.cwd(), &words[1..])
    };
    let options = "--servers 2 --sentinel-port 26379 --proxy-protocol 0.0.0.0/0";
    let host =
        Foreground::start(&mut on_host(&format!("exec store redis-server --ip {ip} {options}")));
    host.wait_until_ready();
    host.says("protected mode: without a password, only this host is served");
    let locally = |line: &str| finish(&mut on_host(&format!("client --lb {ip}:6379 {line}")));
    locally("set color blue").expect(0);

    let connect = |port| Redis::open((ip, port).into()).unwrap();
    for port in [6379, 7001, 7002, 26379] {
        for header in ["", "PROXY TCP4 127.0.0.1 127.0.0.1 4711 6379\r\n"] {
            let mut client = connect(port);
            client.send(header).unwrap();
            let reply = client.call(&["SET", "color", "red"]);
            assert!(reply.contains("protected mode"), "{port} {header}: {reply}");
        }
    }
    let mut dashboard = TcpStream::connect((ip, 5080)).unwrap();
    write!(dashboard, "GET /metrics HTTP/1.1\r\nHost: {ip}\r\n\r\n").unwrap();
    let mut status = [0; 12];
    dashboard.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 403");

    let set_password = format!("redis-cli -h {ip} config set requirepass secret");
    finish(&mut on_host(&set_password)).says("OK");
    let mut stranger = connect(6379);
    assert!(stranger.ask("GET color").starts_with("-NOAUTH"));
    let mut admin = connect(6379);
    admin.expect(&[("AUTH secret", "+OK"), ("GET color", "blue")]);

    // Without the password, only those remote clients stay that have logged in.
    assert_eq!(admin.call(&["CONFIG", "SET", "requirepass", ""]), "+OK");
    assert_eq!(admin.ask("GET color"), "blue");
    assert!(stranger.try_call(&["GET", "color"]).is_err());
    assert!(connect(6379).ask("GET color").contains("protected mode"));
}

#[test]
fn protected_mode_rejects_the_remote_clients_of_a_local_proxy() {
    let home = Background::new();
    let _host = start(&home, "--proxy-protocol 127.0.0.0/8");
    for (from, wanted) in [("192.0.2.9", "protected mode"), ("127.0.0.1", "+PONG")] {
        let mut client = Redis::open(home.lb).unwrap();
        client.send(format!("PROXY TCP4 {from} 192.0.2.1 4711 6379\r\n")).unwrap();
        let reply = client.call(&["PING"]);
        assert!(reply.contains(wanted), "{from}: {reply}");
    }
}

#[test]
fn slow_requests_are_logged_with_their_keys_only_on_request() {
    let home = Background::new();
    write(&home, "redis.conf", "hide-user-data-from-log no\n");
    for (conf, hides) in [("", "yes"), ("redis.conf ", "no"), ("", "yes")] {
        let (mut host, mut client) = start(&home, &format!("{conf}--log-slow 1ns"));
        let reply = client.ask("CONFIG GET hide-user-data-from-log");
        assert_eq!(reply, format!("[hide-user-data-from-log, {hides}]"));
        // The log has only ten such lines in a second.
        support::eventually("a slow request is logged", support::cluster::PATIENCE, || {
            client.ask("APPEND session:TOKEN x");
            host.output().contains("\"append\"").ok_or_else(|| host.output())
        });
        host.stop(SIGTERM);
        assert_eq!(host.output().contains("TOKEN"), hides == "no", "{}", host.output());
    }
}

#[test]
fn commands_work_if_the_default_user_is_restricted() {
    for rules in ["~* &* +@all -@dangerous", "~app:* +@read +info +acl", "-@all"] {
        let home = Background::new();
        write(
            &home,
            "redis.conf",
            &format!("user default on nopass {rules}\nuser admin on >pw +@all"),
        );
        let _host = start(&home, "redis.conf");
        for line in
            ["status", "backup copy", "config", "user list", "restart --all --force", "doctor"]
        {
            let finished = home.store(line);
            assert!(finished.code == 0 || line == "doctor", "{rules}: {finished:?}");
            assert!(!format!("{finished:?}").contains("a memcached"), "{rules}: {finished:?}");
        }
        let mut admin = Redis::open(home.lb).unwrap();
        admin.expect(&[("AUTH admin pw", "+OK"), ("ACL LOG", "[]")]);
    }
}

#[test]
fn up_works_if_a_client_has_restricted_the_default_user() {
    let home = Background::new();
    home.up(1);
    Redis::open(home.lb).unwrap().expect(&[("ACL SETUSER default resetkeys ~app:*", "+OK")]);
    home.store("up --servers 1").expect(0).says("STORED");
}

#[test]
fn configured_users_replace_all_users_of_a_restored_backup() {
    let home = Background::new();
    let user = |name: &str| format!("user {name} on >pw ~* +@all\n");
    write(&home, "redis.conf", &(user("kept") + &user("deleted")));
    let (mut host, mut admin) = start(&home, "redis.conf");
    admin.expect(&[("SET color blue", "+OK"), ("ACL SETUSER added on >pw", "+OK")]);
    home.store("backup copy").expect(0);
    host.stop(SIGTERM);

    write(&home, "users.acl", &user("kept"));
    for (number, (conf, wanted)) in [
        (Some(&*user("kept")), &["kept"][..]),
        (Some("aclfile ../users.acl"), &["kept"]),
        (Some("requirepass other"), &[]),
        // The file has lost its last user, which leaves those that it never had.
        (Some("timeout 0"), &["added"]),
        (None, &["kept", "deleted", "added"]),
    ]
    .into_iter()
    .enumerate()
    {
        home.store(&format!("restore copy --dir new-{number}")).expect(0);
        write(&home, "redis.conf", &format!("dir new-{number}\n{}", conf.unwrap_or_default()));
        let flags = conf.map_or_else(|| format!("--dir new-{number}"), |_| "redis.conf".to_owned());
        let (mut host, _) = start(&home, &flags);
        let users = ["kept", "deleted", "added"].into_iter().filter(|it| can_log_in(&home, it));
        assert_eq!(Vec::from_iter(users), wanted, "{conf:?}");
        host.stop(SIGTERM);
    }
}

/// Makes the settings of a host's nodes look like those of release 1.1.0, which did not record the
/// path of the data directory.
fn forget_data_dir(dir: &Path) {
    for node in ["lb-1", "srv-1"] {
        let file = dir.join(format!("store-data/{node}/settings.json"));
        let mut settings: Value = fs::read_to_string(&file).unwrap().parse().unwrap();
        settings.as_object_mut().unwrap().remove("data_dir").unwrap();
        fs::write(file, settings.to_string()).unwrap();
    }
}

#[test]
fn a_moved_directory_starts_and_keeps_its_password() {
    let home = Background::new();
    fs::create_dir(home.cwd().join("dir-0")).unwrap();
    write(&home, "dir-0/token", "0123456789abcdef");
    let (mut host, mut client) =
        start(&home, "--dir dir-0 --requirepass pw --http-token-file dir-0/token");
    client.expect(&[("AUTH pw", "+OK"), ("SET color blue", "+OK")]);
    host.stop(SIGTERM);

    for (number, flags) in [(1, " --requirepass pw"), (2, "")] {
        let [old, new] = [number - 1, number].map(|it| home.cwd().join(format!("dir-{it}")));
        fs::rename(old, &new).unwrap();
        if number == 2 {
            forget_data_dir(&new);
        }
        let (mut host, mut client) = start(&home, &format!("--dir dir-{number}{flags}"));
        assert!(client.ask("GET color").starts_with("-NOAUTH"));
        client.expect(&[("AUTH pw", "+OK"), ("GET color", "blue")]);
        home.store(&format!("status --dir dir-{number}")).expect(0);
        host.stop(SIGTERM);
    }
}
