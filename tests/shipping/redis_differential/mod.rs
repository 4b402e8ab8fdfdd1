//! Sends random commands, valid or not, to which a cluster and Redis 7.4 must reply identically.
//!
//! A round runs the commands of one family for one seed, in RESP2 or RESP3, with small or large
//! collections, at a server or through a load balancer. Each file in `families/` defines the
//! commands of a family and the permitted differences. `forwarding` and `shards` send the same rounds
//! to deployments of shards.
//!
//! `STORE_DIFFERENTIAL_SECONDS=600` continues with further seeds for ten minutes.

mod acl;
mod channels;
mod comparison;
mod descriptions;
mod families;
mod family;
mod forwarding;
mod generator;
mod missing;
mod newer;
mod notifications;
mod placement;
mod reply;
mod shards;
mod sides;
mod template;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use generator::{KINDS_OF_ROUNDS, Round};
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::resp::Redis;
use support::stock::{REDIS_8, Stock, VALKEY};

/// `None`, and a loud word, without Redis 7.4.
fn start_redis() -> Option<Stock> {
    // Redis keeps the order of the fields in a small hash, if their values are short enough.
    Stock::start_redis(&["--hash-max-listpack-value", "1000000", "--databases", "256"])
}

fn further_time() -> Duration {
    let seconds = std::env::var("STORE_DIFFERENTIAL_SECONDS");
    Duration::from_secs(seconds.map_or(0, |seconds| seconds.parse().expect("a number of seconds")))
}

/// Starts a Valkey and a Redis 8.
fn start_newer_references() -> Option<[Stock; 2]> {
    let valkey = Stock::start_like_redis(VALKEY, &[])?;
    // The store's default for this directive differs from that of Redis.
    let redis = Stock::start_like_redis(REDIS_8, &["--stream-idmp-maxsize", "10000"])?;
    Some([valkey, redis])
}

/// A cluster, a Valkey and a Redis 8, with their addresses.
fn start_newer() -> Option<((TestCluster, Stock, Stock), [SocketAddr; 3])> {
    let [valkey, redis] = start_newer_references()?;
    let cluster = TestCluster::start(1);
    let addresses = [cluster.lb_client(), valkey.address, redis.address];
    Some(((cluster, valkey, redis), addresses))
}

#[test]
fn commands_are_described_as_by_valkey() {
    let Some((_running, addresses @ [ours, valkey, _])) = start_newer() else { return };
    descriptions::assert_alike(addresses);
    descriptions::assert_filters_are_alike([ours, valkey]);
}

#[test]
fn random_acl_rules_behave_as_in_valkey() {
    let Some((_running, [ours, valkey, _])) = start_newer() else { return };
    acl::assert_alike([ours, valkey]);
}

#[test]
fn the_manual_lists_the_missing_commands() {
    let Some((_running, addresses)) = start_newer() else { return };
    missing::assert_listed(addresses);
}

#[test]
fn newer_commands_are_answered_as_by_valkey_or_redis_8() {
    let Some((_running, [ours, valkey, redis])) = start_newer() else { return };
    newer::assert_trimming_leaves_no_more([ours, valkey]);
    newer::assert_alike(&newer::OF_VALKEY, [ours, valkey], None);
    for family in [newer::OF_REDIS, newer::NUMBERS_OF_REDIS, newer::QUEUES_OF_REDIS] {
        newer::assert_alike(&family, [ours, redis], None);
    }
}

#[test]
fn every_option_of_valkey_and_redis_8_is_supported_or_refused_by_name() {
    let Some((running, addresses)) = start_newer() else { return };
    // Otherwise, every subcommand of `CLUSTER` gets the same error.
    running.0.store("config set cluster-clients true").expect(0);
    let mut ours = Redis::open(addresses[0]).unwrap();
    eventually("the port knows the setting", PATIENCE, || match ours.ask("CLUSTER INFO") {
        error if error.starts_with('-') => Err(error),
        _ => Ok(()),
    });
    missing::assert_options_are_known(addresses);
}

#[test]
fn info_and_memory_stats_have_the_fields_of_redis() {
    let Some(redis) = Stock::start_redis(&[]) else { return };
    let cluster = TestCluster::start(1);
    descriptions::assert_figures_are_named([cluster.lb_client(), redis.address]);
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
            if let Err(difference) = comparison::play(&round, [ours, redis.address], None, None) {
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
            if let Err(difference) = comparison::play(&round, addresses, Some(&mut listeners), None)
            {
                panic!("{}, seed {seed}:\n{difference}", family.name);
            }
        }
    }
}
