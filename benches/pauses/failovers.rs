//! Measures the gap in writes when the leader is killed, freezes, stops or transfers leadership.

use std::time::Duration;

use support::cluster::TestCluster;
use support::leader_loss::{Loss, Route, WRITES, play};
use support::load::Load;
use support::pulse::{Beats, Pulse};
use support::terms::leader_among;
use support::trio::Trio;

const TRIALS: usize = 20;

/// Prints the longest time between two writes of a client that writes every 10 ms.
pub(crate) fn measure() {
    let mut cluster = TestCluster::start(3);
    row("No fault", || {
        let pulse = Pulse::start(vec![cluster.lb_client()]);
        pulse.wait_for(2 * WRITES);
        pulse.finish()
    });
    for loss in [Loss::Killed, Loss::Stopped, Loss::HandsOver] {
        for route in [Route::LoadBalancer, Route::Servers] {
            row(&format!("{loss:?}, {route:?}"), || play(&mut cluster, loss, route));
        }
    }
    row("Frozen, LoadBalancer", || play(&mut cluster, Loss::Frozen, Route::LoadBalancer));
    // Under load, one follower lags, and cannot be elected.
    let load = Load::at(cluster.lb_client(), 2, "load");
    row("Killed under load, LoadBalancer", || {
        play(&mut cluster, Loss::Killed, Route::LoadBalancer)
    });
    load.finish();
    drop(cluster);
    let mut trio = Trio::start();
    row("Killed in a fixed cluster", || kill_leader(&mut trio));
}

fn kill_leader(trio: &mut Trio) -> Beats {
    let mut addresses = trio.addresses().to_vec();
    let leader = leader_among(&addresses);
    addresses.rotate_left(leader);
    let pulse = Pulse::start(addresses);
    pulse.wait_for(WRITES);
    trio.kill9(&[leader]);
    pulse.wait_for(WRITES);
    let beats = pulse.finish();
    trio.start_server(leader);
    trio.wait_until_level();
    beats
}

/// Plays one trial after the other and prints a line of the table.
fn row(what: &str, mut trial: impl FnMut() -> Beats) {
    let trials: Vec<_> = (0..TRIALS).map(|_| trial()).collect();
    let mut gaps: Vec<_> = trials.iter().map(|beats| beats.gap).collect();
    gaps.sort_unstable();
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    println!(
        "{what:<42} trials {:>2}  gap ms: median {:>6.1} worst {:>6.1}  longest write ms {:>6.1}  \
         errors {} broken {}",
        gaps.len(),
        ms(gaps[gaps.len() / 2]),
        ms(gaps[gaps.len() - 1]),
        ms(trials.iter().map(|beats| beats.longest).max().unwrap()),
        trials.iter().map(|beats| beats.errors.len()).sum::<usize>(),
        trials.iter().map(|beats| beats.broken).sum::<usize>(),
    );
}
