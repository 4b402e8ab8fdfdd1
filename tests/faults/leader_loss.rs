//! Tests that clients see no errors when the leader is killed, freezes, stops or hands over. The
//! simulator checks the length of the pause (`outages.rs`), and `benches/pauses` measures it.

use std::time::Duration;

use nix::sys::signal::Signal;
use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::leader_loss::{Loss, Route, play};
use support::process::signal;
use support::wait_for_log;

#[test]
fn clients_of_a_load_balancer_see_no_error() {
    let mut cluster = TestCluster::start(3);
    for loss in [Loss::Killed, Loss::Frozen, Loss::Stopped, Loss::HandsOver] {
        let beats = play(&mut cluster, loss, Route::LoadBalancer);
        assert!(beats.errors.is_empty() && beats.broken == 0, "{loss:?}: {beats:?}");
    }
}

#[test]
fn clients_of_a_leader_that_hands_over_or_stops_see_no_error() {
    let mut cluster = TestCluster::start(3);
    let beats = play(&mut cluster, Loss::HandsOver, Route::Servers);
    assert!(beats.errors.is_empty() && beats.broken == 0, "{beats:?}");
    let beats = play(&mut cluster, Loss::Stopped, Route::Servers);
    assert!(beats.errors.is_empty(), "{beats:?}");
}

/// The timeouts are so long that only the end of the connection can cause an election.
#[test]
fn process_exit_triggers_an_election_but_silence_does_not() {
    const PATIENT: &str = "--election-timeout 100s..200s";
    let mut cluster = TestCluster::start_with(3, PATIENT);
    let leader = cluster.wait_for_leader(PATIENCE);
    let others: Vec<_> = cluster.running().into_iter().filter(|name| *name != leader).collect();
    let term = |cluster: &TestCluster, name: &str| {
        cluster.connect(name).stats().unwrap()["raft_term"].parse::<u64>().unwrap()
    };
    let before = term(&cluster, &leader);
    // Watched by both, and silent for as long as an election would take.
    support::eventually("both watch", PATIENCE, || {
        let stats = cluster.connect(&leader).stats().unwrap();
        match &*stats["curr_connections"] {
            "0" | "1" | "2" => Err(format!("{} connections", stats["curr_connections"])),
            _ => Ok(()),
        }
    });
    let pid = cluster.server(&leader).pid();
    signal(pid, Signal::SIGSTOP);
    std::thread::sleep(Duration::from_millis(500));
    signal(pid, Signal::SIGCONT);
    assert_eq!(cluster.wait_for_leader(PATIENCE), leader);
    assert_eq!(term(&cluster, &others[0]), before, "it only stood still");

    cluster.kill9(&leader);
    let next = cluster.wait_for_leader(PATIENCE);
    assert!(others.contains(&next));
    assert_eq!(term(&cluster, &next), before + 1);
    for name in &others {
        wait_for_log(&cluster.home().join(name), &["the leader's process is gone"]);
    }
}

#[test]
fn the_demo_kills_the_leader_and_brings_it_back() {
    let home = Background::new();
    let demo = home.store(&format!("up --demo --ip {}", home.lb.ip())).expect(0);
    let demo = demo.says("The dashboard is at http://").says("The client saw no error");
    let demo = demo.says("the longest wait was").says("is back, and catches up");
    let demo = demo.says("taken: 0 lost, 0 repeated");
    assert!(!demo.out.contains(" 0 jobs were pushed"), "{}", demo.out);
    println!("{}", demo.out);
    assert_eq!(home.pids().len(), 4, "all run again");
    home.client("get demo:1000").expect(0).says("value");
    home.store("down").expect(0);
}
