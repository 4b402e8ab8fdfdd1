//! Simulates [sharded deployments](model::shards).
//!
//! A *scene* is a separate simulation that runs before the main cluster. It has several clusters,
//! whose hosts run the production server loop, balancer, router and client connections. A seed plays
//! at most one of four scenes:
//!
//! | scene | what happens |
//! | --- | --- |
//! | `forming` | two operators try to join the same clusters into a deployment |
//! | `moving` | slots move while clients use keys of every type, with faults at every step of a move |
//! | `operating` | concurrent operators reshape a deployment, and repair it after shards are lost |
//! | `forwarding` | load balancers forward the requests of plain clients while slots and databases move |
//!
//! The scenes share these modules:
//!
//! | module | contents |
//! | --- | --- |
//! | `site` | the machines of one cluster, and their addresses |
//! | `disk`, `devices`, `server`, `balancer` | the nodes that run on those machines |
//! | `forwarder` | a load balancer's forwarder, and its routers for the other shards |
//! | `cluster` | one cluster's nodes, with the network between them |
//! | `links` | the links between the load balancers of different shards |
//! | `network` | all clusters and links of a scene, the time, and the short faults |
//! | `request` | requests and their replies |
//! | `form` | an operator who runs `store shards form` |
//! | `invariants` | the invariants of the clusters' states |
//! | `counts` | how often the delicate paths of forwarding are taken |

mod balancer;
mod cluster;
mod counts;
mod devices;
mod disk;
mod form;
mod forming;
mod forwarder;
mod forwarding;
mod invariants;
mod links;
mod moving;
mod network;
mod operating;
mod request;
mod server;
mod site;

use std::cell::RefCell;
use std::rc::Rc;

use model::shards::{SlotRange, Slots, slot_of};

use crate::oracle::Violation;
use crate::rng::Rng;
use crate::trace::Trace;
pub use counts::ShardCounts;
use network::Network;

/// The stream of the seed's random numbers.
const STREAM: u64 = 0x5_4a2d;

/// The share of seeds that play each scene, in thousandths.
const SHARE: u64 = 125;

/// The time within which an undisturbed operator must complete a setup.
const SETUP_LIMIT_MS: u64 = 60_000;

/// The time within which undisturbed leaders must end all moves.
const SETTLING_LIMIT_MS: u64 = 90_000;

/// The hash tags of the keys whose slots move. An even division of the slots gives each of three
/// shards some of them.
const TAGS: [&str; 4] = ["{a}", "{b}", "{c}", "{d}"];

/// Returns the slots of some of the [`TAGS`].
fn some_slots(rng: &mut Rng) -> Slots {
    let tags = TAGS.iter().filter(|_| rng.chance(600));
    tags.map(|tag| SlotRange::single(slot_of(tag.as_bytes()))).collect()
}

/// Plays a scene, if `seed` has one.
pub(crate) fn play(seed: u64, trace: Rc<RefCell<Trace>>) -> Result<ShardCounts, Violation> {
    let mut rng = Rng::new(seed, STREAM);
    let scenes = [forming::play, moving::play, operating::play, forwarding::play];
    let is_drawn = |(_, passed): &(_, u64)| rng.below(1000 - passed * SHARE) < SHARE;
    let scene = scenes.into_iter().zip(0..).find(is_drawn);
    scene.map_or(Ok(ShardCounts::default()), |(play, _)| play(Network::new(rng, trace)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays one seed of a scene. The suite `long` plays more.
    fn assert_keeps_invariants(scene: fn(Network) -> Result<ShardCounts, Violation>) {
        let network = Network::new(Rng::new(0, STREAM), Rc::new(Trace::new(false).into()));
        assert!(scene(network).unwrap().replies > 0);
    }

    #[test]
    fn forming_keeps_the_invariants() {
        assert_keeps_invariants(forming::play);
    }

    #[test]
    fn moving_keeps_the_invariants() {
        assert_keeps_invariants(moving::play);
    }

    #[test]
    fn operating_keeps_the_invariants() {
        assert_keeps_invariants(operating::play);
    }

    #[test]
    fn forwarding_keeps_the_invariants() {
        assert_keeps_invariants(forwarding::play);
    }
}
