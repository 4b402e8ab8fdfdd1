//! Random commands, valid or not, that a cluster and Redis 7.4 must answer with the same bytes.
//!
//! A round plays the commands of one family and one seed, in RESP2 or RESP3, with small or large
//! collections, at a server or through a load balancer. Each file in `families/` has the commands
//! of a family, and says what may differ.
//! `STORE_DIFFERENTIAL_SECONDS=600` goes on with further seeds for ten minutes.

mod channels;
mod comparison;
mod descriptions;
mod families;
mod family;
mod generator;
mod notifications;
mod reply;
mod sides;
mod template;

use std::time::{Duration, Instant};

use generator::{KINDS_OF_ROUNDS, Round};
use support::cluster::{PATIENCE, TestCluster};
use support::stock::Stock;

/// `None`, and a loud word, without Redis 7.4.
fn start_redis() -> Option<Stock> {
    // Redis keeps the order of the fields in a small hash, if their values are short enough.
    Stock::start_redis(&["--hash-max-listpack-value", "1000000"])
}

fn further_time() -> Duration {
    let seconds = std::env::var("STORE_DIFFERENTIAL_SECONDS");
    Duration::from_secs(seconds.map_or(0, |seconds| seconds.parse().expect("a number of seconds")))
}

#[test]
fn channels_are_answered_as_by_redis() {
    let Some(redis) = start_redis() else { return };
    let cluster = TestCluster::start(1);
    let leader = cluster.client_address(&cluster.wait_for_leader(PATIENCE));
    for ours in [leader, cluster.lb_client()] {
        channels::assert_alike([ours, redis.address]);
    }
}

#[test]
fn random_commands_are_answered_as_by_redis() {
    let Some(redis) = start_redis() else { return };
    let cluster = TestCluster::start(1);
    let leader = cluster.client_address(&cluster.wait_for_leader(PATIENCE));
    comparison::assert_differences_exist([leader, redis.address]);
    descriptions::assert_alike([leader, redis.address]);
    descriptions::assert_filters_are_alike([leader, redis.address]);
    descriptions::assert_keys_are_found([leader, redis.address]);

    let begun = Instant::now();
    for seed in 0_u64.. {
        if seed >= KINDS_OF_ROUNDS && begun.elapsed() >= further_time() {
            println!("{seed} rounds of each family were answered alike");
            return;
        }
        for (place, family) in (0..).zip(families::ALL) {
            let is_direct = (place + u64::from(seed.count_ones())) % 2 == 0;
            let ours = if is_direct { leader } else { cluster.lb_client() };
            let round = Round::new(family, seed);
            if let Err(difference) = comparison::play(&round, [ours, redis.address], None) {
                panic!("{}, seed {seed}, RESP{}:\n{difference}", family.name, round.protocol);
            }
        }
    }
}

#[test]
fn random_commands_cause_the_notifications_of_redis() {
    let Some(redis) = start_redis() else { return };
    let cluster = TestCluster::start(1);
    let addresses = [cluster.client_address(&cluster.wait_for_leader(PATIENCE)), redis.address];
    let mut listeners = notifications::Listeners::open(addresses);
    let begun = Instant::now();
    // The first two seeds have small and large collections.
    for seed in (1..).take_while(|seed| *seed <= 2 || begun.elapsed() < further_time()) {
        for family in families::ALL {
            let round = Round::new(family, seed);
            if let Err(difference) = comparison::play(&round, addresses, Some(&mut listeners)) {
                panic!("{}, seed {seed}:\n{difference}", family.name);
            }
        }
    }
}
