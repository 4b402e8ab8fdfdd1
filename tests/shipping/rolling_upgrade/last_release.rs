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
fn waiting_clients_are_served_across_both_programs() {
    polls::serve_waiting_clients(LAST);
}

#[test]
fn its_nodes_are_restarted_with_this_program() {
    restarts::restart_all(LAST);
}

#[test]
fn a_nearly_full_store_still_takes_writes() {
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
