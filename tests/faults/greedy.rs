//! Tests clients that transfer a lot of data. Every node must deliver large replies completely, and
//! many clients may store large values at once. Clients that do not read their replies must not
//! take memory from others or cause an election.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;

use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::memcached::Connection;
use support::process::resident_kib;

const VALUE_BYTES: usize = 1 << 20;

/// The requests of one greedy client, for a value of 1 MiB each.
const REQUESTS: usize = 60;

/// A cluster with a large value under `k`.
fn cluster() -> (TestCluster, String) {
    let cluster = TestCluster::start_undisturbed(3, "");
    let leader = cluster.wait_for_leader(PATIENCE);
    let value = "v".repeat(VALUE_BYTES);
    assert_eq!(cluster.connect(&leader).set("k", &value).unwrap(), "STORED");
    (cluster, leader)
}

fn connect(address: SocketAddr) -> TcpStream {
    let socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket
}

/// Asserts that the next bytes are `expected`, as often as that.
fn expect(socket: &mut TcpStream, expected: &str, times: usize) {
    let mut read = vec![0; expected.len()];
    for time in 0..times {
        socket.read_exact(&mut read).unwrap_or_else(|error| panic!("{error} after {time}"));
        let start = String::from_utf8_lossy(&read[..read.len().min(60)]);
        assert!(read == expected.as_bytes(), "reply {time} is another one: {start}");
    }
}

/// The bytes that the kernel keeps for this client at the other end of its connection.
fn unsent_bytes(client: &TcpStream) -> usize {
    let port = |address: std::io::Result<SocketAddr>| format!(":{:04X}", address.unwrap().port());
    let from = port(client.peer_addr());
    let to = port(client.local_addr());
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let mut lines = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    // The table may change while it is read, and then a line is missing.
    let line = lines.find(|line| line[1].ends_with(&from) && line[2].ends_with(&to));
    line.map_or(0, |line| usize::from_str_radix(&line[4][..8], 16).unwrap())
}

#[test]
fn large_pipelined_replies_are_delivered_completely() {
    let (mut cluster, leader) = cluster();
    let value = format!("VALUE k 0 {VALUE_BYTES}\r\n{}\r\n", "v".repeat(VALUE_BYTES));
    let follower = cluster.running().into_iter().find(|name| *name != leader).unwrap();
    let servers = [&leader, &follower].map(|name| cluster.client_address(name));
    for address in [servers[0], servers[1], cluster.lb_client()] {
        let mut client = connect(address);
        // One line with many keys, many lines at once, and writes between them.
        client.write_all(format!("get{}\r\n", " k".repeat(REQUESTS)).as_bytes()).unwrap();
        client.write_all("get k\r\n".repeat(REQUESTS).as_bytes()).unwrap();
        client.write_all("set n 0 0 1\r\n1\r\nget k\r\nincr n 1\r\n".repeat(5).as_bytes()).unwrap();
        expect(&mut client, &value, REQUESTS);
        expect(&mut client, "END\r\n", 1);
        expect(&mut client, &format!("{value}END\r\n"), REQUESTS);
        expect(&mut client, &format!("STORED\r\n{value}END\r\n2\r\n"), 5);
    }
    cluster.stop_lb();
}

#[test]
fn many_clients_can_store_large_values_concurrently() {
    let (mut cluster, _) = cluster();
    let set = format!("set l 0 0 {VALUE_BYTES}\r\n{}\r\n", "l".repeat(VALUE_BYTES));
    // More than a load balancer has room for on its way to a server.
    let mut clients: Vec<_> = (0..50).map(|_| connect(cluster.lb_client())).collect();
    thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(|| {
                client.write_all(set.as_bytes()).unwrap();
                expect(client, "STORED\r\n", 1);
            });
        }
    });
    cluster.stop_lb();
}

#[test]
fn clients_that_do_not_read_do_not_affect_others() {
    let (mut cluster, leader) = cluster();
    let term = cluster.connect(&leader).stats().unwrap()["raft_term"].clone();
    let pid = cluster.server(&leader).pid();
    let before = resident_kib(pid);
    let address = cluster.client_address(&leader);
    let greedy: Vec<_> = [address, cluster.lb_client()]
        .into_iter()
        .flat_map(|address| (0..20).map(move |_| connect(address)))
        .map(|mut socket| {
            socket.write_all("get k\r\n".repeat(REQUESTS).as_bytes()).unwrap();
            socket
        })
        .collect();
    for (number, address) in
        [address, cluster.lb_client()].into_iter().cycle().take(200).enumerate()
    {
        let value = number.to_string();
        let mut client = Connection::open(address).unwrap();
        assert_eq!(client.set("other", &value).unwrap(), "STORED");
        assert_eq!(client.get("other").unwrap(), Some(value));
    }
    // All are served as far as they read: the first bytes are there.
    for mut socket in &greedy {
        socket.read_exact(&mut [0; 5]).unwrap();
    }
    let unsent = greedy.iter().map(unsent_bytes).max().unwrap();
    assert!((1..VALUE_BYTES).contains(&unsent), "the kernel keeps {unsent} bytes for one of them");
    let grown = resident_kib(pid).saturating_sub(before) / 1024;
    assert!(grown < 100, "the leader has grown by {grown} MiB");
    let after = cluster.connect(&leader).stats().unwrap()["raft_term"].clone();
    assert_eq!(after, term, "another server was elected");
    drop(greedy);
    eventually("they are gone", PATIENCE, || {
        let stats = cluster.connect(&leader).stats().unwrap();
        match stats["client_buffer_bytes"].as_str() {
            "0" => Ok(()),
            bytes => Err(format!("{bytes} bytes are held")),
        }
    });
}

/// The configured limit also holds for values that grow, and no other one does.
#[test]
fn append_grows_a_value_only_up_to_the_item_size_limit() {
    let cluster = TestCluster::start_with(1, "-I 2m");
    let leader = cluster.wait_for_leader(PATIENCE);
    let mut client = cluster.connect(&leader);
    let part = "v".repeat(700_000);
    assert_eq!(client.set("k", &part).unwrap(), "STORED");
    let append = format!("append k 0 0 {}\r\n{part}\r\n", part.len());
    assert_eq!(client.ask(&append).unwrap(), "STORED");
    assert_eq!(client.ask(&append).unwrap(), "NOT_STORED");
    assert_eq!(client.get("k").unwrap(), Some(part.repeat(2)));
}

/// The items do not fit into one answer of the leader to another node.
#[test]
fn a_gat_of_large_items_is_answered_by_every_node() {
    let cluster = TestCluster::start(3);
    let value = "v".repeat(VALUE_BYTES);
    let mut lb = Connection::open(cluster.lb_client()).unwrap();
    let keys: Vec<_> = (0..17).map(|number| format!("large-{number}")).collect();
    for key in &keys {
        assert_eq!(lb.set(key, &value).unwrap(), "STORED");
    }
    let servers = cluster.running().into_iter().map(|name| cluster.client_address(&name));
    for (time, address) in (1..).zip(servers.chain([cluster.lb_client()])) {
        let mut client = Connection::open(address).unwrap();
        let asked = format!("gat {} {}\r\n", time * 1000, keys.join(" "));
        let lines = client.ask_until(&asked, "END").unwrap();
        assert_eq!(lines.len(), 2 * keys.len());
        for (key, item) in keys.iter().zip(lines.chunks(2)) {
            assert_eq!(item[0], format!("VALUE {key} 0 {}", value.len()));
            assert!(item[1] == value, "{key}");
            let left = client.ask(format!("mg {key} t\r\n")).unwrap();
            let left: u32 = left.strip_prefix("HD t").unwrap().parse().unwrap();
            assert!((time * 1000 - 999..=time * 1000).contains(&left), "{key}: {left}");
        }
    }
}
