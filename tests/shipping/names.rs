//! Tests host names that have several addresses or whose addresses change: servers follow their
//! load balancer, and all servers of a fixed cluster move. Also tests a cluster over IPv6. Requires
//! root or user namespaces.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use support::background::Background;
use support::cluster::PATIENCE;
use support::memcached::Connection;
use support::namespace::Namespace;
use support::ports::free_port;
use support::process::{Finished, Process, client_program, command, finish, store_program};
use support::{eventually, skipped};

/// Runs a command in a namespace.
fn run(namespace: &Namespace, cwd: &Path, program: &str, line: &str) -> Finished {
    let mut words: Vec<_> = namespace.prefix().iter().map(String::as_str).collect();
    words.push(program);
    words.extend(line.split_whitespace());
    finish(&mut command(words[0], cwd, &words[1..]))
}

#[test]
fn servers_follow_a_load_balancer_name_to_its_new_address() {
    let home = Background::new();
    let hosts = home.cwd().join("hosts");
    // Nobody is at the first address.
    fs::write(&hosts, "127.0.6.1 lb.test\n127.0.6.2 lb.test\n").unwrap();
    let held = Namespace::hold("-m", "mount --bind \"$0\" /etc/hosts", &hosts);
    let names = match held {
        Ok(names) => names,
        Err(why) => {
            let remedy = "Run this as root, or let users make namespaces";
            return skipped("load balancers that are given by name", why, remedy);
        }
    };
    let store = |line: &str| {
        let line = format!("{line} --dir {}", home.home().display());
        run(&names, home.cwd(), store_program(), &line)
    };
    store("addlb --cip 127.0.6.2 --sip 127.0.6.2 --expect 1").expect(0);
    let added = store("addsrv --cip 127.0.6.3 --sip 127.0.6.3 --join lb.test").expect(0);
    added.says("is registered with lb.test:5001").says("is a voter");

    // It moves, while the server runs.
    store("stop lb-1").expect(0);
    fs::write(&hosts, "127.0.6.4 lb.test\n").unwrap();
    store("addlb --cip 127.0.6.4 --sip 127.0.6.4").expect(0);
    eventually("the server registers there", PATIENCE, || {
        match run(&names, home.cwd(), client_program(), "--lb lb.test --timeout 1s set hello world")
        {
            stored if stored.code == 0 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    // It moves again, while the server is stopped.
    store("down").expect(0);
    fs::write(&hosts, "127.0.6.5 lb.test\n").unwrap();
    store("addlb --cip 127.0.6.5 --sip 127.0.6.5").expect(0);
    store("addsrv --name srv-1").expect(0).says("is registered with lb.test:5001");
    store("down").expect(0);
}

/// All its servers move, and one gets the address that another one had.
#[test]
fn fixed_cluster_follows_its_names_to_new_addresses() {
    let home = Background::new();
    let hosts = home.cwd().join("hosts");
    let peer = free_port();
    let client = free_port();
    let site = |host: u8| SocketAddr::from(([127, 0, 7, host], client));
    let write_hosts = |first: u8| {
        let lines = (1..=3).map(|id| format!("127.0.7.{} srv-{id}.test\n", first + id));
        fs::write(&hosts, lines.collect::<String>()).unwrap();
        [1, 2, 3].map(|id| site(first + id))
    };
    let mut addresses = write_hosts(0);
    let held = Namespace::hold("-m", "mount --bind \"$0\" /etc/hosts", &hosts);
    let names = match held {
        Ok(names) => names,
        Err(why) => {
            let remedy = "Run this as root, or let users make namespaces";
            return skipped("a fixed cluster with names", why, remedy);
        }
    };
    let server = |id: u8| {
        let url = format!("srv-{id}.test:{peer}");
        let client = format!("srv-{id}.test:{client}");
        format!(r#"{{"mypid": {id}, "url": "{url}", "client": "{client}"}}"#)
    };
    let servers = [1, 2, 3].map(server).join(",");
    let config = format!(r#"{{"object": {{"total": 3, "Servers": [{servers}]}}}}"#);
    fs::write(home.cwd().join("config.json"), config).unwrap();
    let start = |id: u8| {
        let path = |name: String| home.cwd().join(name).display().to_string();
        let files = ["config.json".to_owned(), format!("log-{id}"), format!("keystore-{id}")];
        let args = ["run".to_owned(), id.to_string()].into_iter().chain(files.map(path));
        let log = home.cwd().join(format!("srv-{id}.txt"));
        Process::start_as(&format!("srv-{id}"), names.prefix(), &args.collect::<Vec<_>>(), &log)
    };
    for first in [0, 1] {
        addresses = if first == 0 { addresses } else { write_hosts(first) };
        let mut running = [1, 2, 3].map(start);
        for address in addresses {
            eventually("it serves, and clients are told where the others are", PATIENCE, || {
                let why = |error: std::io::Error| error.to_string();
                let mut server = Connection::open(address).map_err(why)?;
                let stored = server.set("hello", "world").map_err(why)?;
                let mut listed = server.servers().map_err(why)?;
                listed.sort_unstable();
                let is_known = stored == "STORED" && listed == addresses;
                if is_known { Ok(()) } else { Err(format!("{stored}, {listed:?}")) }
            });
        }
        running.iter_mut().for_each(|server| assert!(server.terminate().success()));
    }
}

#[test]
fn a_cluster_serves_over_ipv6() {
    let Some(network) = Namespace::private_loopback() else { return };
    let home = Background::new();
    let store = |line: &str| run(&network, home.cwd(), store_program(), line);
    let client =
        |line: &str| run(&network, home.cwd(), client_program(), &format!("--lb ::1 {line}"));
    store("up --servers 2 --ip ::1").expect(0).says("[::1]:7002");
    client("set hello world").expect(0);
    // The next ones have the address of the others.
    store("addsrv").expect(0).says("srv-3 serves clients at [::1]:7003").says("is a voter");
    store("transfer srv-3").expect(0);
    client("get hello").expect(0).says("hello world");
    store("backup a.backup --from [::1]:6001").expect(0);
    store("doctor").says("srv-3    it answers by TCP");
    store("down").expect(0);
}

#[test]
fn addsrv_reports_an_ip_version_mismatch() {
    let home = Background::new();
    let ip = home.lb.ip();
    home.store(&format!("addlb --cip {ip} --sip {ip}")).expect(0);
    home.store("addsrv --cip ::1 --sip ::1").expect(2).complains("one is IPv4 and the other IPv6");
    home.store("down").expect(0);
}
