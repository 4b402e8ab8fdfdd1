//! Random commands, valid or not, that a cluster and Redis 7 must answer with the same bytes.
//!
//! A round plays the commands of one seed on two connections, in RESP2 or RESP3, at a server or
//! through a load balancer. `differences.rs` lists what may differ.
//! `STORE_DIFFERENTIAL_SECONDS=600` goes on with further seeds for ten minutes.

mod comparison;
mod differences;
mod generator;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::support::cluster::{PATIENCE, TestCluster};
use crate::support::resp::Redis;
use crate::support::stock::Stock;
use comparison::Pair;
use generator::Generator;

const ROUNDS: u64 = 32;
const COMMANDS_PER_ROUND: usize = 150;

#[test]
fn random_commands_are_answered_as_by_redis() {
    // Redis keeps the fields of a small hash in their order. All hashes here count as small.
    let Some(redis) = Stock::start_redis(&["--hash-max-listpack-value", "1000000"]) else { return };
    let info = Redis::open(redis.address).unwrap().ask("info server");
    if !["7.0.", "7.2."].iter().any(|it| info.contains(&format!("redis_version:{it}"))) {
        let remedy = "Put the redis-server of Redis 7.0 or 7.2 first in the PATH";
        return crate::support::skipped("a comparison with Redis", "another version", remedy);
    }
    let cluster = TestCluster::start(1);
    let leader = cluster.client_address(&cluster.wait_for_leader(PATIENCE));
    differences::assert_all_exist(leader, redis.address);

    let seconds = std::env::var("STORE_DIFFERENTIAL_SECONDS");
    let seconds = seconds.map_or(0, |seconds| seconds.parse().expect("a number of seconds"));
    let begun = Instant::now();
    for seed in 0_u64.. {
        if seed >= ROUNDS && begun.elapsed() >= Duration::from_secs(seconds) {
            println!("{seed} rounds of {COMMANDS_PER_ROUND} commands were answered alike");
            return;
        }
        let ours = if seed % 2 == 0 { leader } else { cluster.lb_client() };
        play(seed, ours, redis.address);
    }
}

fn play(seed: u64, ours: SocketAddr, redis: SocketAddr) {
    let protocol = if seed % 4 < 2 { "2" } else { "3" };
    let mut pairs = [(); 2].map(|()| Pair::open(ours, redis, protocol));
    let (mut generator, mut history) = (Generator::new(seed), String::new());
    let start = generator::opening().map(|words| (0, words));
    let random = (0..COMMANDS_PER_ROUND).map(|_| generator.next_command());
    for (connection, words) in start.chain(random) {
        history += &format!("{connection}: {words:?}\n");
        if let Err(difference) = pairs[connection].compare(&words) {
            panic!("seed {seed}, RESP{protocol}, at the last of these:\n{history}{difference}");
        }
    }
}
