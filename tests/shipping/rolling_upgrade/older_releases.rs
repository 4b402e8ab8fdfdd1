//! Tests upgrades from the releases before the latest one. `.ci/release` runs these tests.

use model::version::{ACLS, COLLECTIONS};
use support::releases::{OLDER, Release};

use super::{assert_builds, polls, restarts, rollback, standbys, upgrade, users};

/// The older releases. Each is printed, so that a failure names its release.
fn releases() -> impl Iterator<Item = Release> {
    OLDER.iter().copied().inspect(|release| eprintln!("release {}", release.commit))
}

/// `.ci/release` runs this test first, so that no other one waits for the builds.
#[test]
fn build() {
    releases().for_each(assert_builds);
}

#[test]
fn each_release_is_upgraded_under_load_and_can_roll_back() {
    releases().for_each(upgrade);
}

#[test]
fn blocked_clients_are_served_across_old_and_new_nodes() {
    releases().filter(|it| it.format >= COLLECTIONS).for_each(polls::serve_waiting_clients);
}

#[test]
fn restart_upgrades_nodes_of_each_release() {
    releases().for_each(restarts::restart_all);
}

#[test]
fn second_password_needs_upgraded_servers_and_ends_with_its_user() {
    users::give_a_second_password(Release::named("1da5ec53"));
}

#[test]
fn node_without_acl_support_rejects_users_with_rules() {
    users::add_a_user_with_rules(Release::named("72932c11"));
}

#[test]
fn a_standby_is_admitted_once_all_servers_are_upgraded() {
    standbys::admit_after_upgrade(Release::named("72932c11"));
}

#[test]
fn upgrade_keeps_the_plain_port_closed() {
    restarts::keep_the_plain_port_closed(Release::named("72932c11"));
}

#[test]
fn rollback_works_after_any_option_or_setting() {
    releases().filter(|it| it.format >= ACLS).for_each(rollback::after_options);
}

#[test]
fn rollback_works_after_any_directive() {
    releases().filter(|it| it.format >= ACLS).for_each(rollback::after_directives);
}

/// Releases after this one count the memory of keys differently.
#[test]
fn nearly_full_store_accepts_writes_after_the_upgrade() {
    restarts::take_writes_when_nearly_full(Release::named("c563f25f"));
}
