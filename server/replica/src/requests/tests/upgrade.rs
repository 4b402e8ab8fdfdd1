//! Tests for the format in which a leader writes, and for taking over a log of an old release.

use model::item::Stamp;
use model::version::{FIRST_FORMAT, NEWEST, OLDEST_PEER};
use raft::NodeId;
use state::command::{Action, Command, Payload};

use super::*;
use crate::requests::local::cluster::Versions;
use crate::requests::possibly_outdated_members;

fn applied_format(cluster: &mut Cluster, id: u64) -> u32 {
    cluster.driver(id).keystore().stamp().version
}

/// Writes through server 1, and returns the format of the entry.
fn written_format(cluster: &mut Cluster) -> u32 {
    cluster.play(1, &set("k", "v")).expect("STORED\r\n");
    applied_format(cluster, 1)
}

/// Returns a new cluster that server 1 leads, and whose first entry decides its format.
fn led_without_format() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster
}

/// Returns a cluster whose logs end with an entry in `version`. Server 1 leads, and each
/// `sync(2)` commits what it has proposed so far.
fn with_uncommitted_entry(version: u32) -> Cluster {
    let mut cluster = led_without_format();
    (2..=3).for_each(|id| cluster.slow_disk(id));
    let now = cluster.now();
    let mut bytes = BytesMut::new();
    Command::new(Stamp { version, ..now.wall_ms.into() }, None, Action::Clock).encode(&mut bytes);
    cluster.driver(1).node_mut().propose(now.mono_us, Payload(bytes.freeze())).unwrap();
    cluster.pass_ms(5);
    cluster
}

#[test]
fn newest_format_is_written_once_all_members_support_it_and_never_reverts() {
    let mut cluster = led_without_format();
    let formats = [OLDEST_PEER, NEWEST, OLDEST_PEER].map(|newest| {
        cluster.driver(1).handle_link_up(NodeId(3), newest);
        written_format(&mut cluster)
    });
    assert_eq!(formats, [OLDEST_PEER, NEWEST, NEWEST]);
}

#[test]
fn unknown_member_counts_as_the_previous_release() {
    let mut cluster = led_without_format();
    cluster.driver(1).local.versions = Versions::new(NEWEST);
    cluster.driver(1).handle_link_up(NodeId(2), NEWEST);
    assert_eq!(written_format(&mut cluster), OLDEST_PEER);
}

#[test]
fn leader_serves_an_outdated_state_only_after_raising_its_format() {
    for old in [FIRST_FORMAT, OLDEST_PEER - 1] {
        let mut cluster = with_uncommitted_entry(old);
        cluster.driver(1).handle_link_up(NodeId(3), OLDEST_PEER);
        let last_old = cluster.last_index(1);
        cluster.sync(2);
        let read = cluster.play(1, "get j\r\n");
        let write = cluster.play(1, &set("k", "v"));
        cluster.pass_ms(5);
        assert_eq!([1, 2].map(|id| applied_format(&mut cluster, id)), [old; 2]);
        assert_eq!(cluster.last_index(1), last_old + 1, "only the format is raised");
        read.expect_none();

        // The format stays one to which the previous release can be rolled back.
        cluster.sync(2);
        assert_eq!(applied_format(&mut cluster, 1), OLDEST_PEER);
        read.expect("END\r\n");
        cluster.pass_ms(5);
        cluster.sync(2);
        write.expect("STORED\r\n");
    }
}

#[test]
fn follower_serves_no_read_from_an_outdated_state() {
    let mut cluster = with_uncommitted_entry(FIRST_FORMAT);
    cluster.sync(2);
    cluster.pass_ms(5);
    assert_eq!(applied_format(&mut cluster, 2), FIRST_FORMAT);
    let read = cluster.play(2, "get j\r\n");
    cluster.pass_ms(5);
    read.expect_none();
    cluster.sync(2);
    cluster.pass_ms(5);
    read.expect("END\r\n");
}

#[test]
fn leader_adds_no_entry_to_a_log_of_the_previous_release() {
    let mut cluster = with_uncommitted_entry(OLDEST_PEER);
    let last = cluster.last_index(1);
    cluster.sync(2);
    cluster.play(1, "get k\r\n").expect("END\r\n");
    assert_eq!((cluster.last_index(1), applied_format(&mut cluster, 1)), (last, OLDEST_PEER));
}

#[test]
fn outdated_member_stops_only_a_server_whose_log_is_outdated() {
    let mut cluster = with_uncommitted_entry(OLDEST_PEER - 1);
    let suspects = |cluster: &mut Cluster| {
        let driver = cluster.driver(2);
        let members = possibly_outdated_members(driver.node(), driver.keystore());
        Vec::from_iter(members.into_iter().map(|member| member.id.0))
    };
    assert_eq!(suspects(&mut cluster), [1, 3]);
    let why = cluster.driver(2).local.note_outdated_member(NodeId(3)).unwrap();
    assert!(why.starts_with("srv-3 runs a release before 1.1.0"), "{why}");
    assert!(why.contains("to 1.1.0 first, or stop all nodes"), "{why}");

    cluster.sync(2);
    cluster.pass_ms(5);
    assert!(suspects(&mut cluster).is_empty());
    assert_eq!(cluster.driver(1).local.note_outdated_member(NodeId(3)), None);
}

#[test]
fn leader_keeps_an_outdated_format_once_it_has_met_an_outdated_member() {
    let mut cluster = with_uncommitted_entry(OLDEST_PEER - 1);
    let last = cluster.last_index(1);
    assert!(cluster.driver(1).local.note_outdated_member(NodeId(3)).is_some());
    cluster.sync(2);
    cluster.play(1, &set("k", "v")).expect_none();
    assert_eq!((cluster.last_index(1), applied_format(&mut cluster, 1)), (last, OLDEST_PEER - 1));
}
