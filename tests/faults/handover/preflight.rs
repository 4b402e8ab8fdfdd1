//! Tests that `store restart` stops nothing if the subsequent start would fail.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::net::UnixListener;

use support::background::Background;
use support::process::{command, finish, store_program};
use transport::ClusterKey;

use super::{at, up};

#[test]
fn restart_validates_options_before_stopping_any_node() {
    let home = Background::new();
    up(&home, "--http 5080 --unix-socket own");
    let save = |name: &str, text: &str| fs::write(home.cwd().join(name), text).unwrap();
    let _tcp = TcpListener::bind(at(&home, 5999)).unwrap();
    let _udp = UdpSocket::bind(at(&home, 5999)).unwrap();
    let _unix = UnixListener::bind(home.cwd().join("taken")).unwrap();
    ClusterKey::load_or_create(&home.cwd().join("other.key")).unwrap();
    save("short", "abc");
    save("udp.toml", "[lb]\nsport = 5999");
    save("twice.toml", "[lb]\nsentinel-port = 5998\n[server]\nhttp = 5998");
    let before = home.pids();
    let refuses = |line: &str, variable: Option<(&str, &str)>, why| {
        let words: Vec<_> = ["restart", "--force"].into_iter().chain(line.split(' ')).collect();
        finish(command(store_program(), home.cwd(), &words).envs(variable))
            .expect(2)
            .complains(why);
        assert_eq!(home.pids(), before, "{line}");
    };
    for (line, why) in [
        ("lb-1 --http-token-file missing", "/missing: "),
        ("--all --http-token-file short", "at least 16"),
        ("srv-1 --http 7080 --http-token-file missing", "/missing: "),
        ("--all --tls-cert short --tls-key short", "/short: "),
        ("lb-1 --sentinel-port 5999", "is taken by"),
        ("srv-1 --http 5080", "is taken by"),
        ("lb-1 --http 5002", "is also the port of lb-1"),
        ("--all --config udp.toml", "(UDP, for servers) is taken"),
        ("--all --config twice.toml", "is also the port of lb-1"),
        ("--all --listen 192.0.2.1", "does not have the address"),
        ("srv-1 --listen 127.0.0.9", "the other nodes expect it at"),
        ("lb-1 --unix-socket taken", "another process listens there"),
        ("srv-1 --unix-socket own", "another process listens there"),
        ("srv-1 --sentinel-port 26379", "an option of load balancers"),
    ] {
        refuses(line, None, why);
    }
    refuses("--all", Some(("STORE_LOG", "lout")), "STORE_LOG");
    refuses("--all", Some(("STORE_KEY_FILE", "short")), "short");
    refuses("--all", Some(("STORE_KEY_FILE", "other.key")), "another cluster key");
    // A node's own ports are free for it, for any purpose.
    home.store("restart lb-1 --sentinel-port 5080 --http 5081").expect(0);
}
