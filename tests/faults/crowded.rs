//! Tests a machine with twice as many busy threads as CPUs. The leader must not change, and the
//! exit of its process must still be detected immediately.
//!
//! `STORE_CROWDED_SECONDS=600` runs the test for ten minutes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use support::Stop;
use support::cluster::{PATIENCE, TestCluster};
use support::pulse::Pulse;

/// Twice as many threads as processors are busy. They compete like processes, but none can outlive
/// the test.
fn with_crowd<T>(work: impl FnOnce() -> T) -> T {
    let stop = AtomicBool::new(false);
    let processors = thread::available_parallelism().unwrap().get();
    thread::scope(|scope| {
        let _stop = Stop(&stop);
        for _ in 0..2 * processors {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        work()
    })
}

#[test]
fn cpu_overload_causes_no_election_and_hides_no_crash() {
    let seconds = std::env::var("STORE_CROWDED_SECONDS").map_or(5, |text| text.parse().unwrap());
    let mut cluster = TestCluster::start_undisturbed(3, "");
    let leader = cluster.wait_for_leader(PATIENCE);
    let term = |cluster: &TestCluster, name: &str| {
        cluster.connect(name).stats().unwrap()["raft_term"].parse::<u64>().unwrap()
    };
    let before = term(&cluster, &leader);
    with_crowd(|| {
        let pulse = Pulse::start(vec![cluster.lb_client()]);
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(seconds) {
            pulse.wait_for(20);
            assert_eq!(term(&cluster, &leader), before, "elected after {:?}", began.elapsed());
        }
        let calm = pulse.finish();
        println!("{seconds} s without an election; longest write {:?}", calm.longest);

        let pulse = Pulse::start(vec![cluster.lb_client()]);
        pulse.wait_for(20);
        cluster.kill9(&leader);
        pulse.wait_for(20);
        let beats = pulse.finish();
        println!("after `kill -9`, the next write took {:?}", beats.longest);
        assert!(calm.errors.is_empty() && beats.errors.is_empty(), "{calm:?} {beats:?}");
        let next = cluster.wait_for_leader(PATIENCE);
        support::wait_for_log(&cluster.home().join(next), &["the leader's process is gone"]);
    });
}
