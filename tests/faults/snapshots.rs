//! Tests that new servers and long-absent servers receive the checkpoint, even if the receiver or
//! sender is killed during the transfer. Afterwards they must hold all writes of the
//! [workload](crate::workload), and all keystores must print the same contents.

use std::path::PathBuf;

use support::cluster::{PATIENCE, TestCluster};
use support::{eventually, wait_for_log};

use crate::options::FREQUENT_CHECKPOINTS;
use crate::workload::Workload;

const MEGABYTE: usize = 1 << 20;

/// Three servers whose log is compacted soon.
fn cluster() -> (TestCluster, Workload) {
    let cluster = TestCluster::start_with(3, FREQUENT_CHECKPOINTS);
    let workload = Workload::start(&[cluster.lb_client()]);
    (cluster, workload)
}

/// Stores so much that a snapshot can be interrupted.
fn add_ballast(cluster: &TestCluster) {
    let mut connection = cluster.connect(&cluster.wait_for_leader(PATIENCE));
    for number in 0..48 {
        let value = format!("{number:08}").repeat(MEGABYTE / 8 - 8);
        assert_eq!(connection.set(&format!("ballast-{number}"), &value).unwrap(), "STORED");
    }
}

/// Writes a round, and goes on until only the checkpoints of the running servers have it.
fn write_and_compact(cluster: &mut TestCluster, workload: &mut Workload) {
    workload.write_round().unwrap();
    workload.during(|| compact(cluster)).unwrap();
}

/// Overwrites one value until all running servers have removed their log up to now.
fn compact(cluster: &mut TestCluster) {
    let mut connection = cluster.connect(&cluster.wait_for_leader(PATIENCE));
    let applied: u64 = connection.stats().unwrap()["raft_applied"].parse().unwrap();
    eventually("every server has compacted its log", PATIENCE, || {
        for _ in 0..8 {
            connection.set("overwritten", &"x".repeat(MEGABYTE / 8)).map_err(|e| e.to_string())?;
        }
        for name in cluster.running() {
            let log_from = last_number(&cluster.server(&name).log_text(), "log_from=");
            if log_from.is_none_or(|first| first <= applied) {
                return Err(format!("{name} keeps its log from {log_from:?}, wanted {applied}"));
            }
        }
        Ok(())
    });
}

/// The number behind the last `field` of a server's log.
fn last_number(log: &str, field: &str) -> Option<u64> {
    let rest = log.rsplit_once(field)?.1;
    rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// Waits until `name` has installed a snapshot.
fn wait_for_snapshot(cluster: &TestCluster, name: &str) {
    wait_for_log(&cluster.home().join(name), &["continuing with the snapshot"]);
}

/// Asserts that `name` installs a snapshot and applies further writes to it, and that all running
/// servers end with the same data.
fn assert_catches_up(cluster: &mut TestCluster, workload: &mut Workload, name: &str) {
    wait_for_snapshot(cluster, name);
    workload.write_round().unwrap();
    cluster.wait_until_level();
    workload.check(&[cluster.client_address(name)]).unwrap();
    let names = cluster.running();
    for name in &names {
        cluster.stop(name);
    }
    let print = |name: &String| {
        let dir = cluster.home().join(name);
        cluster.store(&format!("keystore {}", dir.display())).expect(0).out
    };
    let first = print(&names[0]);
    for other in &names[1..] {
        assert!(print(other) == first, "the keystores of {} and {other} differ", names[0]);
    }
}

fn follower(cluster: &TestCluster, leader: &str) -> String {
    cluster.running().into_iter().find(|name| name != leader).unwrap()
}

/// The file of a snapshot that is arriving at `name`.
fn incoming(cluster: &TestCluster, name: &str) -> PathBuf {
    cluster.home().join(name).join("keystore-file.incoming")
}

/// Waits until so many bytes of a snapshot have arrived at `name`.
fn wait_for_bytes(cluster: &TestCluster, name: &str, bytes: u64) {
    eventually("a snapshot is half there", PATIENCE, || {
        let length = std::fs::metadata(incoming(cluster, name)).map_or(0, |file| file.len());
        if length >= bytes { Ok(()) } else { Err(format!("{length} bytes")) }
    });
}

/// Kills a follower, and writes until it needs a snapshot. Returns its name.
fn leave_one_behind(cluster: &mut TestCluster, workload: &mut Workload) -> String {
    let behind = follower(cluster, &cluster.wait_for_leader(PATIENCE));
    cluster.kill9(&behind);
    write_and_compact(cluster, workload);
    behind
}

#[test]
fn a_new_server_is_sent_the_checkpoint() {
    let (mut cluster, mut workload) = cluster();
    write_and_compact(&mut cluster, &mut workload);
    let join = || {
        cluster.start_server("srv-4");
        cluster.wait_for_servers(4);
        eventually("it votes", PATIENCE, || {
            let stats = cluster.connect("srv-4").stats().map_err(|error| error.to_string())?;
            match stats["raft_role"].as_str() {
                "follower" => Ok(()),
                other => Err(other.to_owned()),
            }
        });
    };
    workload.during(join).unwrap();
    assert_catches_up(&mut cluster, &mut workload, "srv-4");
}

#[test]
fn long_absent_server_receives_the_checkpoint() {
    let (mut cluster, mut workload) = cluster();
    let behind = leave_one_behind(&mut cluster, &mut workload);
    let come_back = || {
        cluster.start_server(&behind);
        wait_for_snapshot(&cluster, &behind);
    };
    workload.during(come_back).unwrap();
    assert_catches_up(&mut cluster, &mut workload, &behind);
}

/// Otherwise, the log would fill the leader's disk, unless the server is removed.
#[test]
fn a_leader_does_not_keep_its_log_for_a_server_that_is_down() {
    let (mut cluster, mut workload) = cluster();
    // The next leader never hears of it, and keeps trying to find out what it needs.
    let behind = cluster.wait_for_leader(PATIENCE);
    cluster.kill9(&behind);
    // After the first time, that is a snapshot, and the log after it.
    for _ in 0..4 {
        write_and_compact(&mut cluster, &mut workload);
    }
    cluster.start_server(&behind);
    assert_catches_up(&mut cluster, &mut workload, &behind);
}

#[test]
fn interrupted_transfer_resumes() {
    let (mut cluster, mut workload) = cluster();
    add_ballast(&cluster);
    let behind = leave_one_behind(&mut cluster, &mut workload);
    cluster.start_server(&behind);
    wait_for_bytes(&cluster, &behind, 12 << 20);
    cluster.kill9(&behind);
    cluster.start_server(&behind);
    assert_catches_up(&mut cluster, &mut workload, &behind);
    let log = std::fs::read_to_string(cluster.home().join(&behind).join("server.log")).unwrap();
    let resumed = log.split("resuming a snapshot").nth(1).expect("it goes on");
    let bytes = last_number(resumed.lines().next().unwrap(), "bytes=").unwrap();
    assert!(bytes >= 8 << 20, "most of what was there is used: {bytes}");
}

#[test]
fn another_server_sends_the_snapshot_when_the_sender_dies() {
    let (mut cluster, mut workload) = cluster();
    add_ballast(&cluster);
    let behind = leave_one_behind(&mut cluster, &mut workload);
    let leader = cluster.wait_for_leader(PATIENCE);
    cluster.start_server(&behind);
    wait_for_bytes(&cluster, &behind, 12 << 20);
    cluster.kill9(&leader);
    assert!(incoming(&cluster, &behind).exists(), "the snapshot was complete before the kill");
    assert_catches_up(&mut cluster, &mut workload, &behind);
}
