//! Tests runs with servers that are slow but alive. See `src/slow.rs`.

use simulator::{Bug, Options, Slow, on_a_runner};

/// `.ci/release` plays all kinds, with `--all-slow`.
#[test]
fn slow_leader_disk_does_not_delay_clients() {
    let slow = Some("leader-disk".parse().unwrap());
    let report = on_a_runner(Options { slow, servers: Some(3), ..Options::of_seed(1) });
    assert!(report.requests > 1_000 && report.violation.is_none(), "{report:?}");
}

#[test]
fn simulator_detects_a_server_that_blocks_on_logging() {
    let bug = Bug::named("log-waits");
    assert!(bug.is_some());
    for servers in [3, 5] {
        let slow = Some(Slow::Logs);
        let options = Options { slow, bug, servers: Some(servers), ..Options::of_seed(1) };
        let violation = on_a_runner(options).violation.expect("nobody answers clients");
        assert_eq!(violation.rule, "a slow server costs clients no time");
    }
}
