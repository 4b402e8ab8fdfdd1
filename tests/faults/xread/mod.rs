//! Tests watches through the Redis commands `XREAD` and `XINFO STREAM`.

mod events;
mod history;
mod waiting;

use std::fs;
use std::net::SocketAddr;

use model::item::EventId;

use support::background::Background;
use support::certificates::{with_tls, write_certificates};
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::memcached::Connection;
use support::resp::{Redis, ask_all};

/// The entries in a reply: each id with its event, key, value and further fields, separated by
/// blanks. No key or value may have a bracket or a comma.
#[track_caller]
fn entries(reply: &str) -> Vec<(EventId, String)> {
    assert!(!reply.starts_with('-'), "{reply}");
    let entry = |(at, begin): (usize, &str)| {
        let id = reply[..at].rsplit('[').next().unwrap();
        let rest = &reply[at + begin.len()..];
        let fields = rest[..rest.find(']').unwrap()].replacen(", key,", "", 1);
        let fields = fields.replacen(", value,", "", 1).replace(',', "");
        (EventId::parse(id.as_bytes()).unwrap(), fields.trim_end().to_owned())
    };
    reply.match_indices(", [event, ").map(entry).collect()
}

/// The entries in a reply, without their ids, separated by `;`.
#[track_caller]
fn told(reply: &str) -> String {
    entries(reply).into_iter().map(|(_, fields)| fields).collect::<Vec<_>>().join("; ")
}

/// An id in the reply to `XINFO STREAM`.
#[track_caller]
fn info_id(client: &mut Redis, name: &str) -> EventId {
    let reply = client.ask("XINFO STREAM changes:");
    let rest = reply.split_once(&format!("{name}, ")).unwrap_or_else(|| panic!("{reply}")).1;
    EventId::parse(rest.split(',').next().unwrap().as_bytes()).unwrap()
}

/// The id after which only later changes come.
#[track_caller]
fn present(client: &mut Redis) -> EventId {
    info_id(client, "last-generated-id")
}

/// A number in the `stats` of a node.
fn figure(node: SocketAddr, name: &str) -> u64 {
    Connection::open(node).unwrap().stats().unwrap()[name].parse().unwrap()
}

#[track_caller]
fn wait_for_figure(node: SocketAddr, name: &str, is_right: impl Fn(u64) -> bool) {
    eventually(name, PATIENCE, || {
        Some(figure(node, name))
            .filter(|it| !is_right(*it))
            .map_or(Ok(()), |it| Err(it.to_string()))
    });
}

/// Three servers that stay voters.
fn trio(options: &str) -> TestCluster {
    TestCluster::start_with(3, &format!("--dead-after 0 {options}"))
}

/// The addresses of the load balancer and of all servers that run.
fn all_nodes(cluster: &TestCluster) -> Vec<SocketAddr> {
    let servers = cluster.running().into_iter().map(|name| cluster.client_address(&name));
    [cluster.lb_client()].into_iter().chain(servers).collect()
}

#[test]
fn users_watch_their_prefix_over_tls_and_a_backup_has_no_history() {
    let home = Background::new();
    write_certificates(&home);
    fs::write(home.cwd().join("users"), "default:secret\nshop:pw:shop/:r\n").unwrap();
    let options = "--auth-file users --tls-cert cert.pem --tls-key key.pem --history-size 1m";
    let up = format!("up --servers 1 --ip {} {options}", home.lb.ip());
    home.store(&up).expect(0);
    assert_eq!(home.store("config get history-size").expect(0).out, "1m\n");
    let [mut admin, mut shop] = [(); 2].map(|()| with_tls(&home, home.lb));
    assert!(shop.ask("XREAD STREAMS changes: 0").starts_with("-NOAUTH"));
    admin.expect(&[("AUTH secret", "+OK")]);
    shop.expect(&[("AUTH shop pw", "+OK")]);

    let start = present(&mut shop);
    shop.send(format!("XREAD BLOCK 0 STREAMS changes: {start}\r\n")).unwrap();
    assert_eq!(ask_all(&mut admin, "SET other 1; MSET shop/a 2 hidden 3"), "+OK; +OK");
    assert_eq!(told(&shop.reply()), "set shop/a 2");
    assert_eq!(told(&shop.ask("XREAD STREAMS changes:s list")), "set shop/a 2; bookmark shop/");
    assert_eq!(told(&shop.ask("XINFO STREAM changes:")), "set shop/a 2; set shop/a 2");
    for line in ["XREAD STREAMS changes:shop/ changes:other 0 0", "XINFO STREAM changes:other"] {
        assert!(shop.ask(line).starts_with("-NOPERM"), "{line}");
    }
    home.store("backup a.backup").expect(0);
    admin.expect(&[("FLUSHDB", "+OK")]);
    assert_eq!(told(&shop.ask("XREAD STREAMS changes: 0")), "set shop/a 2; flush shop/");

    home.store("down").expect(0);
    fs::rename(home.home(), home.cwd().join("old")).unwrap();
    home.store("restore a.backup").expect(0);
    home.store(&up).expect(0);
    let mut shop = with_tls(&home, home.lb);
    shop.expect(&[("AUTH shop pw", "+OK")]);
    let reply = shop.ask(&format!("XREAD STREAMS changes: {start}"));
    assert!(reply.starts_with("-TOOOLD "), "{reply}");
    assert_eq!(told(&shop.ask("XREAD STREAMS changes: list")), "set shop/a 2; bookmark shop/");
}
