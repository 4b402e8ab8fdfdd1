//! Compares a deployment of shards with single servers, through a load balancer that must forward
//! the requests. `cluster-clients` is off.
//!
//! As without shards, the reference is Redis 7.4 for the commands that it has, and Valkey or Redis 8
//! for the newer ones.

use support::background::Background;
use support::places;
use support::resp::Redis;
use support::stock::Stock;

use super::generator::{KINDS_OF_ROUNDS, Round};
use super::notifications::Listeners;
use super::placement::Placement;
use super::{channels, comparison, families, newer, start_newer_references, start_redis};

/// The databases that the rounds use.
const DATABASES: [u8; 3] = [0, 1, 15];

/// Starts an ordinary cluster, and grows it to `shards` shards.
fn grow_to(shards: usize) -> Background {
    let home = Background::with(places::several(2));
    home.up(1);
    assert_eq!(Redis::open(home.lb).unwrap().ask("SET a 1"), "+OK");
    home.store(&format!("up --shards {shards} --servers 1")).expect(0);
    home
}

/// Starts two shards, of which the second has all the databases that the rounds use.
fn start_whole() -> Background {
    let home = grow_to(2);
    for db in DATABASES {
        home.store(&format!("shards move --database {db} --to 2")).expect(0);
    }
    home
}

fn start_spread() -> Background {
    let home = grow_to(3);
    home.store("shards spread --force").expect(0);
    home
}

/// Returns whether a command stays in database 0, and is not a `SORT` that looks up other keys. As
/// in Redis Cluster, such a `SORT` fails with an error of its own, also within a transaction.
fn fits_spread_database(words: &[String]) -> bool {
    let is_sort = words.iter().any(|it| ["sort", "sort_ro"].contains(&&*it.to_lowercase()));
    let looks_up = words.windows(2).any(|pair| match &*pair[0] {
        "by" => pair[1].contains('*'),
        "get" => pair[1] != "#",
        _ => false,
    });
    !(words[0].eq_ignore_ascii_case("select") || (is_sort && looks_up))
}

/// Plays the rounds of all families for `seeds`.
fn play_families(
    home: &Background,
    redis: &Stock,
    placement: &Placement,
    seeds: impl Iterator<Item = u64>,
    mut listeners: Option<&mut Listeners>,
) {
    for seed in seeds {
        for family in families::ALL {
            let mut round = Round::new(family, seed);
            if placement.is_spread {
                round.commands.retain(|(_, words)| fits_spread_database(words));
            }
            let (addresses, listeners) = ([home.lb, redis.address], listeners.as_deref_mut());
            if let Err(found) = comparison::play(&round, addresses, listeners, Some(placement)) {
                panic!("{}, seed {seed}, RESP{}:\n{found}", family.name, round.protocol);
            }
        }
    }
}

fn play_newer(home: &Background, [valkey, redis]: &[Stock; 2], placement: &Placement) {
    newer::assert_alike(&newer::OF_VALKEY, [home.lb, valkey.address], Some(placement));
    for family in [newer::OF_REDIS, newer::NUMBERS_OF_REDIS, newer::QUEUES_OF_REDIS] {
        newer::assert_alike(&family, [home.lb, redis.address], Some(placement));
    }
}

/// Checks that more than `factor` requests were compared for each one that was refused.
#[track_caller]
fn assert_mostly_compared(placement: &Placement, factor: u64) {
    let (compared, refused) = (placement.compared.get(), placement.refused.get());
    println!("{compared} requests were compared, and {refused} got CROSSSLOT");
    assert!(compared > factor * refused.max(1), "{compared} compared, {refused} refused");
}

#[test]
fn whole_databases_on_another_shard_reply_as_redis_does() {
    let Some(redis) = start_redis() else { return };
    let (home, placement) = (start_whole(), Placement::new(false));
    play_families(&home, &redis, &placement, 0..KINDS_OF_ROUNDS, None);
    channels::assert_alike([home.lb, redis.address]);
    assert_mostly_compared(&placement, 500);
}

#[test]
fn whole_databases_on_another_shard_cause_the_notifications_of_redis() {
    let Some(redis) = start_redis() else { return };
    let (home, placement) = (start_whole(), Placement::new(false));
    let mut listeners = Listeners::open([home.lb, redis.address]);
    // These two seeds have small and large collections.
    play_families(&home, &redis, &placement, 1..=2, Some(&mut listeners));
    assert_mostly_compared(&placement, 500);
}

#[test]
fn whole_databases_on_another_shard_reply_to_newer_commands_as_valkey_and_redis_8_do() {
    let Some(references) = start_newer_references() else { return };
    let (home, placement) = (start_whole(), Placement::new(false));
    play_newer(&home, &references, &placement);
    assert_eq!(placement.refused.get(), 0);
}

#[test]
fn spread_database_replies_as_redis_does_or_refuses_several_slots() {
    let Some(redis) = start_redis() else { return };
    let (home, placement) = (start_spread(), Placement::new(true));
    play_families(&home, &redis, &placement, 0..KINDS_OF_ROUNDS, None);
    assert_mostly_compared(&placement, 5);
}

#[test]
fn spread_database_replies_to_newer_commands_as_valkey_and_redis_8_do() {
    let Some(references) = start_newer_references() else { return };
    let (home, placement) = (start_spread(), Placement::new(true));
    play_newer(&home, &references, &placement);
    assert_mostly_compared(&placement, 5);
}
