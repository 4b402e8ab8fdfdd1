//! The election timeouts of a test's servers.
//!
//! A busy machine can stop a leader for longer than the default timeout. The election that follows
//! is right, but a test about something else does not expect it. So new servers get long timeouts,
//! unless their test is listed here, or gives `--election-timeout`. A leader that is killed or
//! stopped is still replaced at once.

use std::panic::Location;

use super::suite::Suite;

/// The files and folders of `tests/processes` that keep the default. They are about failovers, or
/// often wait for the election of a cluster that starts again.
const DEFAULT: &str = "balancers.rs cluster.rs commands.rs copies.rs crowded.rs disk_errors.rs \
    elsewhere.rs failover.rs gaps.rs health.rs hints.rs interrupted.rs joining.rs listing.rs \
    locked_commands.rs locks.rs membership.rs once.rs power_cut.rs relays.rs repair.rs \
    resp/failover.rs resp/limits.rs \
    restarts.rs routing.rs slow.rs snapshots.rs soak.rs stopping.rs time.rs";

/// Far longer than a busy machine stops a leader.
const LONG: &str = "2s..3s";

/// The variable for the servers of the calling test, with its value. An empty one is not set.
#[track_caller]
pub fn timeouts() -> (&'static str, &'static str) {
    let file = Location::caller().file();
    assert!(!file.contains("support/"), "a function in {file} needs #[track_caller]");
    let file = file.splitn(3, '/').last().unwrap();
    let keeps_default = Suite::current() == Suite::Faults
        || DEFAULT.split(' ').any(|listed| file.starts_with(listed));
    ("STORE_ELECTION_TIMEOUT", if keeps_default { "" } else { LONG })
}
