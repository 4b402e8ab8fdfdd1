//! Tests the basic operation of a cluster: `up` in an empty directory, the commands that it
//! suggests, `down`, a load balancer restart, and fixed clusters in both `config.json` formats.
//! Also checks that the files of all servers have the same contents.

use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::memcached::Connection;
use support::places::beside_another;
use support::ports::{free_pair, free_port};
use support::process::{Process, client_program, is_alive, run, store_program};

#[test]
fn up_serves_and_down_leaves_no_process() {
    let home = Background::new();
    let up = format!("up --ip {}", home.lb.ip());
    home.store(&up).expect(0).says("leads").says("STORED").says("client set");
    let pids = home.pids();
    assert_eq!(pids.len(), 4, "a load balancer and three servers");

    home.client("set hello world").expect(0);
    home.client("get hello").expect(0).says("world");

    // Again: nothing is started twice, and what is down comes back.
    home.store(&up).expect(0).says("already running");
    assert_eq!(home.pids(), pids);
    home.store("stop srv-2").expect(0).says("stopped");
    assert_eq!(home.pids().len(), 3);
    home.store("stop srv-2").expect(0).says("is not running");
    home.store("up").expect(0).says("restarted").says("already running");
    home.store("status").expect(0).says("srv-3").says("leader");

    let pids = home.pids();
    home.store("down").expect(0).says("Everything is stopped");
    // They have let go of their folders; the system may take a moment to remove them.
    eventually("no process is left", PATIENCE, || {
        let left: Vec<_> = pids.iter().filter(|pid| is_alive(**pid)).collect();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?} still run")) }
    });
    home.store("down").expect(0).says("Nothing runs");

    // The data stays.
    home.store("up").expect(0).says("restarted");
    home.client("get hello").expect(0).says("world");
    home.store("down").expect(0);
}

#[test]
fn down_stops_nodes_whose_directory_was_deleted() {
    let home = Background::new();
    home.up(1);
    std::fs::remove_dir_all(home.home()).unwrap();
    let up = format!("up --servers 1 --ip {}", home.lb.ip());
    home.store(&up).expect(1).complains("lb-1").complains("were deleted: stop them with `kill ");
    home.store("down").expect(0).says("srv-1").says("Its directory was deleted before.");
    assert!(home.processes().is_empty());
    home.store(&up).expect(0);
}

#[test]
fn listen_address_may_differ_from_advertised_address() {
    let home = Background::new();
    let ip = home.lb.ip();
    let cport = free_port();
    let sport = free_port();
    let place = |cport, sport| {
        format!("--cip {ip} --cport {cport} --sip {ip} --sport {sport} --listen 0.0.0.0")
    };
    // On all addresses, the default port for HTTP would be that of other tests, too.
    home.store(&format!("addlb {} --http {}", place(cport, sport), free_port())).expect(0);
    home.store(&format!("addsrv --wait 0 {}", place(free_port(), free_port()))).expect(0);
    home.store(&format!("addsrv {}", place(free_port(), free_port()))).expect(0);
    let get = |ip: &str| {
        run(client_program(), home.cwd(), &["--lb", &format!("{ip}:{cport}"), "get", "k"])
    };
    run(client_program(), home.cwd(), &["--lb", &format!("{ip}:{cport}"), "set", "k", "v"])
        .expect(0);
    get("127.0.0.1").expect(0).says("v");

    home.store("down").expect(0);
    home.store("up").expect(0);
    get("127.0.0.1").expect(0).says("v");
    // This one is not restarted: the system may give the ports that it has chosen to others.
    home.store(&format!("addsrv {}", place(0, 0))).expect(0);
    let status = home.store("status --json").expect(0);
    assert!(status.out.contains(&ip.to_string()) && !status.out.contains("0.0.0.0"), "{status:#?}");
}

#[test]
fn log_and_keystore_output_is_identical_on_all_servers() {
    let mut cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    let mut connection = cluster.connect(&leader);
    connection.set("greeting", "hello world").unwrap();
    connection.set("gone", "x").unwrap();
    assert_eq!(connection.ask("delete gone\r\n").unwrap(), "DELETED");
    assert_eq!(connection.ask("set raw 5 0 3\r\n\r\n\0\r\n").unwrap(), "STORED");
    cluster.wait_until_level();
    let (log, keystore) = cluster.same_files(&["srv-1", "srv-2", "srv-3"]);
    assert!(log.lines().any(|line| line.ends_with(" greeting hello world")), "{log}");
    assert!(
        log.lines().all(|line| line.split(' ').next().unwrap().parse::<u64>().is_ok()),
        "{log}"
    );
    assert!(keystore.contains("greeting hello world\n"), "{keystore}");
    assert!(keystore.contains("raw \"\\r\\n\\x00\"\n"), "{keystore}");
    assert!(!keystore.contains("gone"), "{keystore}");
    // Stopped servers print what they printed while they ran.
    for name in ["srv-1", "srv-2", "srv-3"] {
        cluster.stop(name);
    }
    let (_, stopped) = cluster.same_files(&["srv-1", "srv-2", "srv-3"]);
    assert_eq!(stopped, keystore);
    let home = cluster.home();
    cluster.store(&format!("log {}", home.display())).expect(2).complains("srv-2");
    cluster
        .store(&format!("log {}/nothing", home.display()))
        .expect(2)
        .complains("not a directory");
}

#[test]
fn the_client_goes_through_the_load_balancer() {
    let cluster = TestCluster::start(3);
    cluster.client("set -key color -value blue").expect(0);
    cluster.client("get color").expect(0).says("color blue");
    cluster.client("delete color").expect(0);
    cluster.client("get color").expect(1);
}

#[test]
fn restarted_load_balancer_rejoins_its_cluster() {
    let mut cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    cluster.kill_lb();
    assert_eq!(cluster.connect(&leader).set("without", "lb").unwrap(), "STORED");
    cluster.start_lb();
    cluster.wait_for_servers(3);
    let mut connection = cluster.connect(&leader);
    assert_eq!(connection.get("without").unwrap().as_deref(), Some("lb"));
}

#[test]
fn memory_limit_rejects_writes_and_survives_a_restart() {
    const FULL: &str = "SERVER_ERROR out of memory storing object";
    let mut cluster = TestCluster::empty(1);
    cluster.start_lb();
    let ports = format!("--cport {} --sport {} -m 1", free_port(), free_port());
    cluster.start_server_with("srv-1", &ports);
    cluster.wait_for_leader(PATIENCE);
    let large = "x".repeat(700_000);
    let mut connection = cluster.connect("srv-1");
    assert_eq!(connection.set("a", &large).unwrap(), "STORED");
    assert_eq!(connection.set("b", &large).unwrap(), FULL);
    assert_eq!(connection.ask("delete a\r\n").unwrap(), "DELETED");
    assert_eq!(connection.set("b", &large).unwrap(), "STORED");
    cluster.stop("srv-1");
    cluster.start_server("srv-1");
    cluster.wait_for_leader(PATIENCE);
    assert_eq!(cluster.connect("srv-1").set("a", &large).unwrap(), FULL);
}

/// One server of a fixed cluster for each pid, on the same configuration.
fn fixed_cluster(config: &str, clients: &[u16], shape: &str) {
    let _place = beside_another();
    let dir = tempfile::TempDir::new().unwrap();
    let file = dir.path().join("config.json");
    std::fs::write(&file, config).unwrap();
    let mut servers = Vec::new();
    for pid in 1..=clients.len() {
        let path = |name: &str| dir.path().join(format!("{name}-{pid}")).display().to_string();
        let args =
            ["run", &pid.to_string(), &file.display().to_string(), &path("log"), &path("keys")]
                .map(str::to_owned);
        servers.push(Process::start(
            &format!("{shape}-{pid}"),
            &args,
            &dir.path().join(path("err")),
        ));
    }
    let address = |port: u16| std::net::SocketAddr::from(([127, 0, 0, 1], port));
    for &port in clients {
        eventually("every server takes a set", PATIENCE, || {
            let mut connection = Connection::open(address(port)).map_err(|e| e.to_string())?;
            match connection.set(&format!("key-{port}"), shape).map_err(|e| e.to_string())?.as_str()
            {
                "STORED" => Ok(()),
                other => Err(other.to_owned()),
            }
        });
    }
    for &port in clients {
        let mut connection = Connection::open(address(port)).unwrap();
        for &key in clients {
            assert_eq!(connection.get(&format!("key-{key}")).unwrap().as_deref(), Some(shape));
        }
    }
    run(store_program(), dir.path(), &["status", "--dir", "."])
        .expect(0)
        .says("Without a load balancer");
    for server in &mut servers {
        assert!(server.terminate().success());
    }
    // By the files on the command line of `run`, and by the folder beside them.
    for (command, place) in [
        ("log", "log-1"),
        ("keystore", "keys-1"),
        ("log", "log-1.server"),
        ("keystore", "log-1.server"),
    ] {
        let printed = run(store_program(), dir.path(), &[command, place]).expect(0).out;
        assert!(printed.contains(shape), "{command} {place}: {printed}");
    }
}

#[test]
fn fixed_cluster_starts_from_first_config_format() {
    let peers: Vec<_> = (0..3).map(|_| free_port()).collect();
    let clients: Vec<_> = (0..3).map(|_| free_port()).collect();
    let servers: Vec<_> = (0..3)
        .map(|i| {
            format!(
                r#"{{"mypid": {}, "url": "127.0.0.1:{}", "client": "127.0.0.1:{}"}}"#,
                i + 1,
                peers[i],
                clients[i]
            )
        })
        .collect();
    let config = format!(r#"{{"object": {{"total": 3, "Servers": [{}]}}}}"#, servers.join(","));
    fixed_cluster(&config, &clients, "first");
}

#[test]
fn fixed_cluster_starts_from_second_config_format() {
    // Clients are found 1000 ports up.
    let (peers, clients): (Vec<_>, Vec<_>) = (0..3).map(|_| free_pair()).unzip();
    let servers: Vec<_> =
        (0..3).map(|i| format!(r#""{}": "127.0.0.1:{}""#, i + 1, peers[i])).collect();
    let config = format!(
        r#"{{"Ser": {{{}}}, "Electiontimeout": [300000000, 400000000, 500000000], "Heartbeatinterval": 90000000}}"#,
        servers.join(",")
    );
    fixed_cluster(&config, &clients, "third");
}
