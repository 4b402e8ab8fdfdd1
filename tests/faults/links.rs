//! Tests servers on bad networks. When packets are reordered, values of 100 kB and 1 MiB must be
//! stored in time, and a returning server must receive its snapshot. Clients of an isolated leader
//! must find the next leader.
//!
//! Each server has its own network namespace. This requires root, `ip`, `nft` and `/dev/net/tun`.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use netpath::Path;
use nix::sys::signal::Signal;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::memcached::Connection;
use support::network::Network;
use support::process::signal;
use support::terms::{leader_among, leadership};
use support::trio::{SERVERS, Trio};

/// Clients that write to the leader when it is cut off.
const CLIENTS: usize = 8;

/// Sets a value at the server that leads now. Through a follower, it would cross one link in both
/// directions, which is too slow on these paths: see "Network" in `docs/reference/sizing.md`.
fn set_at_leader(addresses: &[SocketAddr; SERVERS], key: &str, value: &str) -> Result<(), String> {
    match Connection::open(addresses[leader_among(addresses)]).and_then(|mut it| it.set(key, value))
    {
        Ok(answer) if answer == "STORED" => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

#[test]
fn large_values_are_stored_despite_packet_reordering() {
    let Some(network) = Network::create_or_skip(SERVERS, "a network that reorders") else { return };
    let ms = Duration::from_millis;
    let path = Path { delay: ms(5), jitter: ms(45), mtu: 1500, ..Path::CLEAR };
    let switch = network.connect(path).expect("a switch");
    let trio = Trio::start_in(&network, [0, 1, 2].map(|host| switch.address(host)), "");
    let addresses = trio.addresses();
    let value = "v".repeat(100_000);
    let mut took = Vec::new();
    for number in 0..10 {
        let begin = Instant::now();
        let answer = set_at_leader(&addresses, &format!("key-{number}"), &value);
        took.push((answer, begin.elapsed()));
    }
    println!("100 kB at 5 to 50 ms: {took:?}");
    let stored = took.iter().filter(|(answer, _)| answer.is_ok()).count();
    assert!(stored >= 8, "{stored} of 10 within their deadline");
    let value = "v".repeat(1024 * 1024);
    eventually("1 MiB is stored", PATIENCE, || set_at_leader(&addresses, "large", &value));
}

#[test]
fn snapshot_is_transferred_despite_packet_reordering() {
    let Some(network) = Network::create_or_skip(SERVERS, "a snapshot over such a network") else {
        return;
    };
    let ms = Duration::from_millis;
    let path = Path { delay: ms(5), jitter: ms(20), lost_permille: 5, mtu: 1500, ..Path::CLEAR };
    let switch = network.connect(path).expect("a switch");
    let mut trio = Trio::start_in(
        &network,
        [0, 1, 2].map(|host| switch.address(host)),
        "--checkpoint-after 256k",
    );
    let addresses = trio.addresses();
    let away = (leader_among(&addresses) + 1) % SERVERS;
    trio.kill9(&[away]);
    let value = "v".repeat(100_000);
    for number in 0..60 {
        eventually("a value is stored", PATIENCE, || {
            set_at_leader(&addresses, &format!("key-{number}"), &value)
        });
    }
    let began = Instant::now();
    trio.start_server(away);
    trio.wait_until_level();
    println!("6 MB to a server that was away: {:?}", began.elapsed());
    let log = trio.log_text(away);
    assert!(log.contains("continuing with the snapshot"), "{log}");
}

/// QUIC marks its packets for ECN, and the datagrams beside it have no mark.
#[test]
fn writes_continue_when_a_path_drops_only_non_quic_datagrams() {
    let Some(network) = Network::create_or_skip(SERVERS, "a path that filters") else { return };
    let trio = Trio::start_in(&network, [0, 1, 2].map(|host| network.places()[host].ip), "");
    let mut client = Connection::open(trio.addresses()[leader_among(&trio.addresses())]).unwrap();
    let term = |client: &mut Connection| client.stats().unwrap().remove("raft_term");
    for number in 0..200 {
        if number == 100 {
            network.drop_packets("ip protocol udp ip ecn not-ect");
        }
        let before = term(&mut client);
        let answer = client.set("key", &number.to_string()).unwrap();
        if answer != "STORED" {
            // Only an election on a busy machine excuses that.
            trio.wait_until_level();
            assert_ne!(term(&mut client), before, "write {number}: {answer}");
        }
    }
    trio.wait_until_level();
}

/// With such timeouts, the leader keeps its place without a majority.
#[test]
fn status_reports_stalled_writes() {
    let mut cluster = TestCluster::start_with(2, "--election-timeout 100s..200s");
    let (leader, followers) = cluster.freeze_followers();
    let mut client = cluster.connect(&leader);
    for (sent, is_stalled) in [(Signal::SIGSTOP, true), (Signal::SIGCONT, false)] {
        signal(followers[0], sent);
        eventually("the finding comes and goes", PATIENCE, || {
            let answer = client.set("key", "x");
            let status = cluster.store("status --json").out;
            let is_right = status.contains("writes-stalled") == is_stalled;
            is_right.ok_or(format!("{answer:?} {status}"))
        });
    }
}

/// Writes at the server `at` until that gives no answer or an error, then at the others,
/// until one stores again. Returns that error.
fn find_next_leader(addresses: [SocketAddr; SERVERS], at: usize, key: &str) -> String {
    let mut client = Connection::open(addresses[at]).unwrap();
    let mut server = at;
    let said = loop {
        match client.set(key, "v").unwrap_or_else(|error| error.to_string()) {
            answer if answer == "STORED" => {}
            answer => break answer,
        }
    };
    eventually("another server stores", PATIENCE, || {
        server = (server + 1) % SERVERS;
        let stored = Connection::open(addresses[server]).and_then(|mut next| next.set(key, "v"));
        match stored {
            Ok(answer) if answer == "STORED" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    said
}

#[test]
fn clients_of_a_leader_that_is_cut_off_find_the_next_one() {
    let Some(network) = Network::create_or_skip(SERVERS, "a leader that is cut off") else {
        return;
    };
    let ips = [0, 1, 2].map(|place| network.places()[place].ip);
    let trio = Trio::start_in(&network, ips, "");
    let addresses = trio.addresses();
    let mut cuts = 0;
    let mut moves = 0;
    while cuts < 3 {
        let (led, term) = leadership(&addresses);
        let clients = (0..CLIENTS).map(|number| {
            let key = format!("key-{number}");
            // A new thread is where the one is that starts it.
            std::thread::spawn(move || find_next_leader(addresses, led, &key))
        });
        let clients: Vec<_> = clients.collect();
        std::thread::sleep(Duration::from_millis(200));
        let others = ips.iter().filter(|ip| **ip != ips[led]);
        let pairs = others.flat_map(|other| [(ips[led], *other), (*other, ips[led])]);
        network.cut(&pairs.collect::<Vec<_>>());
        let ended: Vec<_> = clients.into_iter().map(|client| client.join().unwrap()).collect();
        let mut alone = Connection::open(addresses[led]).unwrap();
        // Alone, it keeps its term. With another one, it has lost its place before the cut.
        if alone.stats().unwrap()["raft_term"] == term.to_string() {
            cuts += 1;
            for said in ended {
                assert_eq!(said, "SERVER_ERROR timeout, outcome unknown");
            }
        } else {
            moves += 1;
            assert!(moves < 10, "leadership keeps moving before the cut");
        }
        // On a busy machine, it waits longer for the others before it gives up.
        eventually("it refuses at once", PATIENCE, || {
            match alone.set("k", "v").unwrap().as_str() {
                "SERVER_ERROR no leader, not executed" => Ok(()),
                other => Err(other.to_owned()),
            }
        });
        network.cut(&[]);
        eventually("it is back", PATIENCE, || match alone.set("k", "v") {
            Ok(answer) if answer == "STORED" => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
}
