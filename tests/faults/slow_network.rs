//! A leader whose messages take 100 ms longer hands over, and `status` names the cause. Needs
//! root, as `links.rs` does.
//!
//! `STORE_SLOW_NETWORKS=all` also plays lost packets, a narrow link, followers and five servers, and
//! prints how long clients wait.

use std::net::SocketAddr;
use std::time::Duration;

use netpath::{Bottleneck, Path, Switch};
use support::cluster::PATIENCE;
use support::memcached::Connection;
use support::network::Network;
use support::pulse::Pulse;
use support::trio::{Fixed, SERVERS};
use support::{bound, eventually, onset};

const SECOND: Duration = Duration::from_secs(1);

const CLEAR: Path = Path { mtu: 1500, ..Path::CLEAR };
const LATE: Path = Path { delay: Duration::from_millis(100), ..CLEAR };
const LOSSY: Path = Path { lost_permille: 50, ..CLEAR };
const NARROW: Path = Path {
    bottleneck: Some(Bottleneck { bits_per_second: 1_000_000, queue_bytes: 64_000 }),
    ..LOSSY
};

/// What is slow: its name, and the paths of all that a server sends and receives.
const KINDS: [(&str, Path, Path); 3] = [
    ("100 ms longer, both ways", LATE, LATE),
    ("5% lost, both ways", LOSSY, LOSSY),
    ("what it sends: 1 Mbit/s, 5% lost", NARROW, CLEAR),
];

fn stat(server: SocketAddr, name: &str) -> Result<String, String> {
    let stats = Connection::open(server).and_then(|mut server| server.stats());
    stats.map_err(|error| error.to_string())?.remove(name).ok_or_else(|| format!("no {name}"))
}

fn leader(servers: &[SocketAddr]) -> usize {
    eventually("a leader", PATIENCE, || {
        let leads = |server: &SocketAddr| stat(*server, "raft_role").is_ok_and(|is| is == "leader");
        servers.iter().position(leads).ok_or_else(|| "nobody leads".to_owned())
    })
}

/// The servers, and the one that leads.
fn start<const N: usize>(network: &Network) -> (Switch, Fixed<N>, usize) {
    let switch = network.connect(CLEAR).expect("a switch");
    let cluster = Fixed::start_in(network, std::array::from_fn(|host| switch.address(host)));
    let leader = leader(&cluster.addresses());
    (switch, cluster, leader)
}

#[test]
fn a_leader_with_a_slow_network_hands_over_and_is_named() {
    let Some(network) = Network::create_or_skip(SERVERS, "a slow network") else { return };
    if std::env::var("STORE_SLOW_NETWORKS").is_ok_and(|which| which == "all") {
        println!("| slow | its messages | {}", onset::COLUMNS);
        measure::<3>();
        return measure::<5>();
    }
    let (switch, trio, slow) = start::<SERVERS>(&network);
    let servers = trio.addresses();
    let pulse = Pulse::start(vec![servers[(slow + 1) % SERVERS]]);
    pulse.wait_for(100);
    switch.set_from(slow, LATE);
    switch.set_to(slow, LATE);
    eventually("another one leads", PATIENCE, || match leader(&servers) {
        next if next == slow => Err(trio.log_text(slow)),
        _ => Ok(()),
    });
    eventually("its status names the network", PATIENCE, || {
        match stat(servers[slow], "trouble")?.as_str() {
            "slow-network" => Ok(()),
            other => Err(other.to_owned()),
        }
    });
    pulse.wait_for(100);
    let beats = pulse.finish();
    assert!(beats.longest < bound(3 * SECOND), "{beats:?}");
}

/// Prints what a client of a healthy server waits when the network of another one becomes slow.
fn measure<const N: usize>() {
    let network = Network::create(N).expect("a network");
    for (name, sent, received) in KINDS {
        for role in ["leader", "follower"] {
            onset::row(&format!("{role} of {N}"), name, || {
                let (switch, cluster, leader) = start::<N>(&network);
                let slow = if role == "leader" { leader } else { (leader + 1) % N };
                onset::around(cluster.addresses()[(leader + 2) % N], || {
                    switch.set_from(slow, sent);
                    switch.set_to(slow, received);
                })
            });
        }
    }
}
