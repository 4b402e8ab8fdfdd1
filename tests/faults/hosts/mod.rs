//! Chaos tests for `store redis-server` hosts set up as in the guides, combining faults with
//! operator actions.
//!
//! A seed selects a [setup](plan::Setup) and some [steps](plan::Step). Each host is a network
//! namespace with its own volume, and runs the guide's command with default settings. Clients of
//! all hosts read and write throughout. *Rivals* are clusters that diverged through a recovery.
//!
//! | when | what must hold |
//! | --- | --- |
//! | always | no acknowledged write is silently lost, no read is stale, and no job arrives twice |
//! | | a revoked login gets no data, and every error is due to an outage or a full disk |
//! | | no host exits on its own, unless its data is outdated |
//! | during a step | a connected majority serves, and rivals that can reach each other do not both serve |
//! | after each step | every host serves, the intended ones vote, and all name one master |
//! | | the cluster is healthy, or the advice of its findings makes it so. Then any one host may fail |
//!
//! A failure prints its seed and steps, and keeps the output of all hosts. The seed reproduces the
//! steps, but not their timing. The test requires root.
//!
//! | variable | meaning |
//! | --- | --- |
//! | `STORE_HOSTS_SEED`, `STORE_HOSTS_RUNS` | the first seed, and the number of seeds |
//! | `STORE_HOSTS_PARALLEL` | the number of concurrent runs |
//! | `STORE_HOSTS_BUSY` | the number of busy loops that compete for the CPU |
//! | `STORE_HOSTS_ONLY` | runs only the steps with these names, such as `Switchover,PowerCut` |

mod access;
mod clients;
mod faults;
mod guide;
mod host;
mod ledger;
mod plan;
mod rest;
mod run;
mod site;
mod steps;
mod volume;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use support::Stop;
use support::network::Network;
use support::places::undisturbed;
use support::releases::{self, Programs};

use crate::options::{failing_seeds, variable};
use plan::Plan;
use run::Run;

fn play(seed: u64, last_release: &Programs) {
    let plan = Plan::draw(seed, &variable("STORE_HOSTS_ONLY", String::new()));
    let mut run = Run::new(seed, plan.setup);
    steps::found(&mut run, last_release);
    rest::check(&mut run);
    for (step, dice) in plan.steps {
        run.dice = dice;
        run.site.note(&format!("== {step:?}"));
        steps::play(&mut run, step);
        rest::check(&mut run);
    }
    rest::check_jobs(&mut run);
    println!("seed {seed} passes: {}", run.summary());
}

#[test]
fn hosts_survive_random_faults_and_operator_actions() {
    let what = "chaos on several hosts";
    // A network takes its thread along.
    let has_network = thread::spawn(|| Network::create_or_skip(1, what).is_some());
    if !has_network.join().unwrap() || !support::has(&["openssl"], what) {
        return;
    }
    let Some(last_release) = releases::last_programs() else { return };
    let _machine = undisturbed();
    let first = variable("STORE_HOSTS_SEED", 1);
    let seeds = first..first + variable("STORE_HOSTS_RUNS", 4);
    let stop = AtomicBool::new(false);
    let failed: Vec<u64> = thread::scope(|scope| {
        let _stop = Stop(&stop);
        for _ in 0..variable("STORE_HOSTS_BUSY", 0) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        failing_seeds(seeds, variable("STORE_HOSTS_PARALLEL", 4), |seed| play(seed, &last_release))
    });
    assert!(
        failed.is_empty(),
        "play {failed:?} again with STORE_HOSTS_SEED and STORE_HOSTS_RUNS=1"
    );
}
