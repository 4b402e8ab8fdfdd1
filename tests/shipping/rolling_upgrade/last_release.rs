//! Tests upgrades from the latest release. The CI gate runs these tests, so they build no other
//! release.

use support::releases::LAST;

use super::{assert_builds, polls, restarts, rollback, upgrade};

/// The gate runs this test first, so that no other one waits for the build.
#[test]
fn builds() {
    assert_builds(LAST);
}

#[test]
fn a_cluster_is_upgraded_under_load_and_can_go_back() {
    upgrade(LAST);
}

#[test]
fn blocked_clients_are_served_across_old_and_new_nodes() {
    polls::serve_waiting_clients(LAST);
}

#[test]
fn restart_upgrades_nodes_of_the_last_release() {
    restarts::restart_all(LAST);
}

#[test]
fn nearly_full_store_accepts_writes_after_the_upgrade() {
    restarts::take_writes_when_nearly_full(LAST);
}

#[test]
fn rollback_works_after_any_option_or_setting() {
    rollback::after_options(LAST);
}

#[test]
fn rollback_works_after_any_directive() {
    rollback::after_directives(LAST);
}
