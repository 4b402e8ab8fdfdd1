//! Repeatedly kills one or all three servers with `kill -9` under the [workload](crate::workload).
//! After every round, each server's data must match the replies that clients received. Checkpoints
//! are frequent, so that kills interrupt them and restarts read them.
//!
//! `STORE_KILL_ROUNDS=500` runs more rounds, and `STORE_KILL_SEED=3` selects different ones.

use std::time::Duration;

use support::resp::Redis;
use support::trio::{SERVERS, Trio};

use crate::nemesis::dice::Dice;
use crate::options::{FREQUENT_CHECKPOINTS, variable};
use crate::workload::Workload;

/// Each kill leaves keys behind, which every later check reads. So a long run begins anew.
const ROUNDS_PER_WORKLOAD: u64 = 50;

#[test]
fn repeated_kills_lose_no_acknowledged_write() {
    let mut dice = Dice::new(variable("STORE_KILL_SEED", 1));
    let mut trio = Trio::start_with(FREQUENT_CHECKPOINTS);
    let servers = trio.addresses();
    let mut workload = Workload::start(&servers);
    for round in 1..=variable("STORE_KILL_ROUNDS", 16) {
        if round % ROUNDS_PER_WORKLOAD == 0 {
            println!("round {round}: {workload}");
            assert_eq!(Redis::open(servers[0]).unwrap().ask("FLUSHALL"), "+OK");
            workload = Workload::start(&servers);
        }
        let victims: Vec<_> = match dice.one_in(4) {
            true => (0..SERVERS).collect(),
            false => vec![dice.below(SERVERS as u64) as usize],
        };
        let kill = || {
            // Long enough for the writers to be at any kind of write.
            std::thread::sleep(Duration::from_micros(dice.below(200_000)));
            trio.kill9(&victims);
            victims.iter().for_each(|&victim| trio.start_server(victim));
        };
        let checked = workload.during(kill).and_then(|()| {
            trio.wait_until_level();
            workload.check(&servers)
        });
        assert_eq!(checked, Ok(()), "round {round}, after killing {victims:?}");
    }
    println!("{workload}");
    trio.stop();
}
