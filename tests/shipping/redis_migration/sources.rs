//! Tests `store migrate` with sources that cannot be followed or copied. The tests that cover both
//! one server and a Redis Cluster are in `processes/migrations`.

use std::fs;
use std::io::Read;
use std::net::TcpListener;

use super::{Original, emptied, migrate, play};
use support::cluster::TestCluster;
use support::ports::free_port;
use support::process::{command, finish, store_program};

#[test]
fn replicas_and_incomplete_clusters_are_refused() {
    let Some(mut original) = Original::start("redis-server", "") else { return };
    let cluster = TestCluster::start(1);
    let url = original.url();
    let [reader, narrow] =
        ["reader", "narrow"].map(|it| format!("redis://{it}:w@{}/0", original.address()));
    let theirs = &mut original.redis;
    play(
        theirs,
        "ACL SETUSER reader on >w ~* +@read +@connection; ACL SETUSER narrow on >w ~[0-9a-f]* +@all",
    );
    for user in [&narrow, &reader] {
        migrate(&cluster, &format!("{user} --follow")).expect(3).complains("+psync");
    }
    play(&mut emptied(&cluster), "SET a 1");
    migrate(&cluster, &format!("{url} --follow")).expect(1).complains("needs it empty");

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    play(theirs, &format!("REPLICAOF 127.0.0.1 {}", silent.local_addr().unwrap().port()));
    migrate(&cluster, &url).expect(3).complains("link is down");
    migrate(&cluster, &reader).expect(3).complains("it is a replica");
    migrate(&cluster, &format!("{url} --follow")).expect(1).complains("follow its primary");

    let options = format!("--cluster-enabled yes --cluster-port {}", free_port());
    let mut node = Original::start("redis-server", &options).unwrap();
    play(&mut node.redis, "ACL SETUSER reader on >w ~* +@read +@connection");
    migrate(&cluster, &(node.url() + " --follow")).expect(1).complains("slots have no owner");
    for from in [node.url(), format!("redis://reader:w@{}/0", node.address())] {
        migrate(&cluster, &from).expect(1).complains("--shard");
    }
    migrate(&cluster, &(node.url() + " --shard")).expect(0);
}

#[test]
fn check_reports_all_obstacles_without_requesting_a_snapshot() {
    let cluster = TestCluster::start_with(1, "-m 64 --evict lru");
    let lb = cluster.lb_client().to_string();
    for (options, is_refused) in [
        ("--rename-command PSYNC other", true),
        ("--user default on nopass ~* +@all -psync", true),
        ("", false),
    ] {
        let Some(mut original) = Original::start("redis-server", options) else { return };
        play(&mut original.redis, "CONFIG SET notify-keyspace-events Ex; ACL SETUSER shop");
        let words = ["migrate", "--check", "--follow", "--lb", &lb, "--from", &original.url()];
        let mut check = command(store_program(), cluster.cwd(), &words);
        let said = finish(check.env("TMPDIR", "missing"))
            .expect(1)
            .says("Problem: cannot write a temporary file in missing")
            .says("needs it empty")
            .says("Problem: it never evicts")
            .says("Note: its users");
        assert_eq!(said.out.contains("Problem: it refuses PSYNC"), is_refused, "{said:?}");
        assert_eq!(said.out.contains("Problem: it publishes keyspace"), options.contains("rename"));
        assert!(original.redis.ask("INFO stats").contains("sync_full:0"));
        cluster.store(&format!("config set notify-keyspace-events AKE --lb {lb}")).expect(0);
    }
}

#[test]
fn migrate_sends_the_server_name_in_the_tls_handshake() {
    let cluster = TestCluster::start(1);
    let authority = rcgen::generate_simple_self_signed(Vec::new()).unwrap();
    fs::write(cluster.cwd().join("ca.pem"), authority.cert.pem()).unwrap();
    let listener = TcpListener::bind("localhost:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let hello = std::thread::spawn(move || {
        let mut stream = listener.accept().unwrap().0;
        let mut header = [0; 5];
        stream.read_exact(&mut header).unwrap();
        let mut hello = vec![0; u16::from_be_bytes([header[3], header[4]]).into()];
        stream.read_exact(&mut hello).unwrap();
        hello
    });
    migrate(&cluster, &format!("rediss://localhost:{port} --from-tls-ca ca.pem")).expect(3);
    assert!(hello.join().unwrap().windows(9).any(|name| name == b"localhost"));
}
