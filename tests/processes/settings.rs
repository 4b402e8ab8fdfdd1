//! Tests that nodes inherit the cluster's settings and users, and that both can change at runtime.

use std::fs;
use std::net::SocketAddr;

use serde_json::{Value, json};
use support::background::Background;
use support::cluster::PATIENCE;
use support::memcached::Connection;
use support::{eventually, wait_for_log};

use support::certificates::write_certificates;

const UNAUTHENTICATED: &str = "CLIENT_ERROR unauthenticated";
const NO_MEMORY: &str = "SERVER_ERROR out of memory";

fn up(home: &Background, options: &str) {
    home.store(&format!("up --ip {} {options}", home.lb.ip())).expect(0);
}

fn json(home: &Background, line: &str) -> Value {
    serde_json::from_str(&home.store(&format!("{line} --json")).expect(0).out).unwrap()
}

fn server(home: &Background, name: &str) -> SocketAddr {
    json(home, "status")["servers"][name]["client"].as_str().unwrap().parse().unwrap()
}

/// Starts a second load balancer without any option.
fn plain_lb(home: &Background) -> SocketAddr {
    let ip = home.lb.ip();
    let place = format!("--cip {ip} --sip {ip} --cport 5012 --sport 5011 --http off");
    home.store(&format!("addlb --name lb-2 {place} --join {ip}")).expect(0);
    (ip, 5012).into()
}

/// Waits until the cluster's setting has this value.
fn becomes(home: &Background, name: &str, value: &str) {
    eventually(&format!("{name} is {value}"), PATIENCE, || {
        let found = home.store(&format!("config get {name}")).expect(0).out;
        (found.trim() == value).ok_or(found)
    });
}

/// The answer of a node to a login, and the connection.
fn log_in(node: SocketAddr, login: &str) -> (String, Connection) {
    let mut connection = Connection::open(node).unwrap();
    (connection.set("login", login).unwrap(), connection)
}

/// Waits until a node that has just started asks for a login. Before, it gives no data either.
fn asks_for_login(node: SocketAddr) {
    eventually("it asks for a login", PATIENCE, || {
        let answer = Connection::open(node).unwrap().ask("get secret\r\n").unwrap_or_default();
        assert!(!answer.starts_with("VALUE") && answer != "END", "{node} serves all: {answer}");
        (answer == UNAUTHENTICATED).ok_or(answer)
    });
}

#[test]
fn nodes_without_options_inherit_users_and_follow_their_changes() {
    let home = Background::new();
    let write = |name: &str, text: &str| fs::write(home.cwd().join(name), text).unwrap();
    write("users", "alice:secret\nbob:builder\n");
    up(&home, "--servers 1 -Y users");
    assert_eq!(log_in(home.lb, "alice secret").1.set("secret", "1").unwrap(), "STORED");
    home.store("addsrv").expect(0);
    let plain = [plain_lb(&home), server(&home, "srv-2")];
    for node in plain {
        asks_for_login(node);
        assert_eq!(log_in(node, "alice guess").0, "CLIENT_ERROR authentication failure");
        assert_eq!(log_in(node, "alice secret").1.get("secret").unwrap().as_deref(), Some("1"));
    }
    let all = [plain[0], plain[1], home.lb, server(&home, "srv-1")];

    write("password", "\u{feff}correct horse\r\n");
    home.store("user add shop --prefix shop/ --password-file password").expect(0);
    home.store("user add shop --password-file password").expect(1).complains("already exists");
    let mut shops = all.map(|node| log_in(node, "shop correct horse").1);
    let mut bobs = all.map(|node| log_in(node, "bob builder").1);
    write("password", "battery staple");
    home.store("user passwd shop --password-file password").expect(0);
    home.store("user remove bob").expect(0);
    for ((node, shop), bob) in all.into_iter().zip(&mut shops).zip(&mut bobs) {
        assert!(bob.is_closed(), "{node}");
        assert_ne!(log_in(node, "bob builder").0, "STORED", "{node}");
        assert_eq!(shop.set("shop/1", "x").unwrap(), "STORED", "{node}");
        assert_eq!(shop.ask("get secret\r\n").unwrap(), "CLIENT_ERROR not permitted", "{node}");
        assert_eq!(log_in(node, "shop battery staple").0, "STORED", "{node}");
    }
    assert_ne!(log_in(plain[0], "shop correct horse").0, "STORED");
    let names: Vec<_> = json(&home, "user list").as_array().unwrap().to_vec();
    assert_eq!(names.iter().map(|user| &user["name"]).collect::<Vec<_>>(), ["alice", "shop"]);
    wait_for_log(&home.home().join("lb-1"), &["audit", "user remove bob"]);

    // No file of the cluster has a password, and a restored one still asks for them.
    home.store("backup all.backup").expect(0);
    let backup = fs::read(home.cwd().join("all.backup")).unwrap();
    assert!(!backup.windows(7).any(|bytes| bytes == b"battery" || bytes == b"builder"));
    home.store("down").expect(0);
    home.store("restore all.backup --dir new").expect(0);
    up(&home, "--servers 1 --dir new");
    asks_for_login(home.lb);
    assert_eq!(log_in(home.lb, "shop battery staple").0, "STORED");
    home.store("config unset users --dir new").expect(0);
    home.client("get secret").expect(0).says("secret 1");
}

#[test]
fn limits_apply_under_any_leader_and_can_change_at_runtime() {
    let home = Background::new();
    up(&home, "--servers 1 -m 2");
    home.store("up --servers 1 -m 4").expect(1).complains("store config set");
    home.store("addsrv").expect(0);
    home.store("addsrv -m 64").expect(0);
    home.store("transfer srv-2").expect(0);
    let mut client = Connection::open(home.lb).unwrap();
    let value = "x".repeat(900_000);
    let mut set = |key: &str, value: &str| client.set(key, value).unwrap();
    assert_eq!([set("a", &value), set("b", &value)], ["STORED"; 2]);
    assert!(set("c", &value).starts_with(NO_MEMORY));
    let limit = json(&home, "config")["memory-limit"].take();
    let source = "the servers' options";
    assert_eq!(limit, json!({ "value": "2m", "source": source, "conflicts": { "srv-3": "64m" } }));

    home.store("config set MEMORY_LIMIT 8MB").expect(0).says("8m (set by").complains("srv-3 64m");
    assert_eq!(set("c", &value), "STORED");
    assert!(set("d", &value.repeat(2)).contains("too large"));
    home.store("config set max-item-size 2m").expect(0);
    assert_eq!(set("d", &value.repeat(2)), "STORED");
    for (line, why) in [
        ("config set memory-limit lots", "lots"),
        ("config set heartbeat 20ms", "Other options belong to each node"),
        ("config set require-tls maybe", "client-cert"),
        ("config get keep 3", "takes a value"),
    ] {
        home.store(line).expect(2).complains(why);
    }

    // An operator's value outlasts a restart with other options. Without it, those count.
    home.store("down").expect(0);
    up(&home, "-m 32");
    becomes(&home, "memory-limit", "8m");
    home.store("config unset memory-limit").expect(0);
    becomes(&home, "memory-limit", "32m");
}

#[test]
fn a_node_without_a_certificate_serves_no_clients_and_says_why() {
    let home = Background::new();
    write_certificates(&home);
    up(&home, "--servers 1 --tls-cert cert.pem --tls-key key.pem");
    home.store("addsrv").expect(0);
    let plain = [plain_lb(&home), server(&home, "srv-2")];
    for node in plain {
        eventually("it is closed", PATIENCE, || {
            let answer = Connection::open(node).unwrap().ask("get k\r\n").unwrap_or_default();
            assert_ne!(answer, "END", "{node} serves without TLS");
            answer.contains("closed: the cluster requires TLS").ok_or(answer)
        });
    }
    wait_for_log(&home.home().join("srv-2"), &["ERROR", "start it with --tls-cert"]);
    home.store("transfer srv-2").expect(0);
    home.client("--tls-ca ca.pem set k v").expect(0);

    home.store("config set require-tls false").expect(0);
    for node in plain {
        assert_eq!(Connection::open(node).unwrap().get("k").unwrap().as_deref(), Some("v"));
    }
    let answer = Connection::open(home.lb).unwrap().ask("get k\r\n").unwrap();
    assert!(answer.contains("TLS only"), "its own certificate still applies: {answer}");
}

#[test]
fn backup_and_voter_settings_follow_operator_changes() {
    let home = Background::new();
    up(&home, "--servers 4");
    becomes(&home, "voters", "4");
    home.store("config set voters 3").expect(1).complains("4 voters that are alive");
    home.store("transfer srv-1").expect(0);
    home.store("removesrv srv-4").expect(0);
    becomes(&home, "voters", "3");

    home.store("config set backup-to backups").expect(0).says("/backups");
    eventually("there is a backup", PATIENCE, || {
        let verified = home.store("verify backups");
        (verified.code == 0).ok_or(format!("{verified:?}"))
    });

    home.store("stop srv-3").expect(0);
    home.store("config set dead-after 1s").expect(0);
    eventually("srv-3 is removed", PATIENCE, || {
        let vote = json(&home, "status")["servers"]["srv-3"]["vote"].take();
        (vote != "voter").ok_or(vote.to_string())
    });
    assert_eq!(json(&home, "status")["wanted_voters"], 3);
    home.store("config set voters 2").expect(0).says("voters: 2");
}
