//! Tests runs with servers that are slow but alive. See `src/slow.rs`.

use simulator::{Bug, Options, Slow, on_a_runner};

/// The gate plays all kinds, with `--all-slow`.
#[test]
fn a_leader_with_a_slow_disk_costs_clients_nothing() {
    let slow = Some("leader-disk".parse().unwrap());
    let report = on_a_runner(Options { slow, servers: Some(3), ..Options::of_seed(1) });
    assert!(report.requests > 1_000 && report.violation.is_none(), "{report:?}");
}

#[test]
fn a_server_that_waits_for_its_log_is_found() {
    let bug = Bug::named("log-waits");
    assert!(bug.is_some());
    for servers in [3, 5] {
        let slow = Some(Slow::Logs);
        let options = Options { slow, bug, servers: Some(servers), ..Options::of_seed(1) };
        let violation = on_a_runner(options).violation.expect("nobody answers clients");
        assert_eq!(violation.rule, "a slow server costs clients no time");
    }
}
