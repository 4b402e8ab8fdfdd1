//! Measures client latency when one server's network becomes slow. Requires root, `ip`, `nft` and
//! `/dev/net/tun`.

use std::time::Duration;

use netpath::{Bottleneck, Path};
use support::network::Network;
use support::terms::leader_among;
use support::trio::Fixed;

use crate::onset;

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

/// Prints what a client of a healthy server waits when the network of another one becomes slow.
pub(crate) fn measure() {
    println!("| slow | its messages | {}", onset::COLUMNS);
    rows::<3>();
    rows::<5>();
}

fn rows<const N: usize>() {
    let network = Network::create(N).expect("a network");
    for (name, sent, received) in KINDS {
        for role in ["leader", "follower"] {
            onset::row(&format!("{role} of {N}"), name, || {
                let switch = network.connect(CLEAR).expect("a switch");
                let cluster = Fixed::<N>::start_in(
                    &network,
                    std::array::from_fn(|host| switch.address(host)),
                    "",
                );
                let leader = leader_among(&cluster.addresses());
                let slow = if role == "leader" { leader } else { (leader + 1) % N };
                onset::around(cluster.addresses()[(leader + 2) % N], || {
                    switch.set_from(slow, sent);
                    switch.set_to(slow, received);
                })
            });
        }
    }
}
