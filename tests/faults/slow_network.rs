//! Tests that a leader whose messages are delayed by 100 ms hands over, and that `status` reports
//! the cause. Like `links.rs`, this requires root.

use std::net::SocketAddr;
use std::time::Duration;

use netpath::Path;
use support::cluster::PATIENCE;
use support::eventually;
use support::memcached::Connection;
use support::network::Network;
use support::pulse::Pulse;
use support::terms::leader_among;
use support::trio::{SERVERS, Trio};

const CLEAR: Path = Path { mtu: 1500, ..Path::CLEAR };
const LATE: Path = Path { delay: Duration::from_millis(100), ..CLEAR };

fn stat(server: SocketAddr, name: &str) -> Result<String, String> {
    let stats = Connection::open(server).and_then(|mut server| server.stats());
    stats.map_err(|error| error.to_string())?.remove(name).ok_or_else(|| format!("no {name}"))
}

#[test]
fn leader_with_a_slow_network_hands_over_and_is_reported() {
    let Some(network) = Network::create_or_skip(SERVERS, "a slow network") else { return };
    let switch = network.connect(CLEAR).expect("a switch");
    let trio = Trio::start_in(&network, [0, 1, 2].map(|host| switch.address(host)), "");
    let servers = trio.addresses();
    let slow = leader_among(&servers);
    let pulse = Pulse::start(vec![servers[(slow + 1) % SERVERS]]);
    pulse.wait_for(100);
    switch.set_from(slow, LATE);
    switch.set_to(slow, LATE);
    eventually("another one leads", PATIENCE, || match leader_among(&servers) {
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
    assert!(beats.errors.is_empty(), "{beats:?}");
}
