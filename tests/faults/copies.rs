//! Tests data directories that were copied or rolled back. The cluster must accept only the copy
//! that ran last and reject the others. Both sides must report the reason, and no acknowledged
//! write may be lost.

use std::fs;
use std::path::Path;

use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::ports::free_port;
use support::process::{run, store_program};
use support::trio::Trio;
use support::{copy_folder, eventually};

const NAMES: [&str; 3] = ["srv-1", "srv-2", "srv-3"];

/// Puts the folder `from` in the place of `at`, which goes to `aside`.
fn swap(at: &Path, aside: &Path, from: &Path) {
    fs::rename(at, aside).unwrap();
    fs::rename(from, at).unwrap();
}

/// No server is removed for its silence.
fn start(cluster: &mut TestCluster, name: &str) {
    let ports = format!("--cport {} --sport {}", free_port(), free_port());
    cluster.start_server_with(name, &format!("{ports} --dead-after 0"));
}

/// Three servers: who leads, and the two others.
fn three() -> (TestCluster, String, [&'static str; 2]) {
    let mut cluster = TestCluster::empty(3);
    cluster.start_lb();
    NAMES.into_iter().for_each(|name| start(&mut cluster, name));
    let leader = cluster.wait_for_servers(3);
    let mut others = NAMES.into_iter().filter(|name| *name != leader);
    let others = [others.next().unwrap(), others.next().unwrap()];
    (cluster, leader, others)
}

fn log_of(cluster: &TestCluster, name: &str) -> String {
    fs::read_to_string(cluster.home().join(name).join("server.log")).unwrap()
}

/// Writes until the leader acknowledges it.
fn acknowledge(cluster: &TestCluster, leader: &str) {
    eventually("a write is acknowledged", PATIENCE, || {
        let set = cluster.connect(leader).set("acknowledged", "yes");
        match set.map_err(|error| error.to_string())?.as_str() {
            "STORED" => Ok(()),
            why => Err(why.to_owned()),
        }
    });
}

#[test]
fn original_directory_is_rejected_after_its_copy_has_run() {
    let (mut cluster, leader, [copied, other]) = three();

    cluster.stop(copied);
    let folder = cluster.home().join(copied);
    let kept = cluster.cwd().join("kept");
    copy_folder(&folder, &kept);
    // The test does not control which of the two continues.
    cluster.start_server(copied);
    cluster.wait_for_servers(3);
    // Only the leader and the copy have the next acknowledged writes.
    cluster.kill9(other);
    acknowledge(&cluster, &leader);
    cluster.kill9(copied);
    let copy = cluster.cwd().join("copy");
    swap(&folder, &copy, &kept);
    cluster.start_server(copied);
    let status = cluster.server(copied).wait_end(PATIENCE);
    assert!(!status.success(), "it ends with {status}");
    cluster.forget(copied);
    // Either the membership has the copy's incarnation already, or the leader still knows what that
    // one has acknowledged.
    let is_stale = |log: &str| {
        log.contains("a copy of the directory") || log.contains("an older state of the directory")
    };
    let told = |log: &str| is_stale(log) && log.contains(copied);
    assert!(told(&log_of(&cluster, copied)), "{}", log_of(&cluster, copied));
    eventually("who turned it away says so", PATIENCE, || {
        let by = ["lb-1", leader.as_str()].map(|name| log_of(&cluster, name));
        if by.iter().any(|log| told(log)) { Ok(()) } else { Err(by.concat()) }
    });

    // The cluster serves on, with all that it has acknowledged, and the copy too.
    cluster.start_server(other);
    let leader = cluster.wait_for_leader(PATIENCE);
    let get = |name: &str| cluster.connect(name).get("acknowledged").unwrap();
    assert_eq!(get(&leader).as_deref(), Some("yes"));
    swap(&folder, &kept, &copy);
    cluster.start_server(copied);
    cluster.wait_for_servers(3);
    cluster.wait_for_voters(&NAMES);
}

/// In a cluster without load balancers the others say so.
#[test]
fn rolled_back_directory_is_rejected_by_the_other_servers() {
    let mut trio = Trio::start();
    let folder = trio.folder(2);
    let kept = trio.folder(2).with_file_name("kept");
    trio.kill9(&[2]);
    copy_folder(&folder, &kept);
    for round in 0..2 {
        trio.start_server(2);
        trio.wait_for_service();
        let mut connection = Connection::open(trio.addresses()[2]).unwrap();
        assert_eq!(connection.set("k", &round.to_string()).unwrap(), "STORED");
        trio.wait_until_level();
        trio.kill9(&[2]);
    }
    let newer = folder.with_file_name("newer");
    swap(&folder, &newer, &kept);
    trio.start_server(2);
    let log = trio.wait_end(2);
    assert!(log.contains("turned this server away"), "{log}");
    assert!(log.contains("an older state of the directory"), "{log}");
    let mut connection = Connection::open(trio.addresses()[0]).unwrap();
    assert_eq!(connection.get("k").unwrap().as_deref(), Some("1"));
    assert_eq!(connection.set("k", "2").unwrap(), "STORED");
    fs::remove_dir_all(&folder).unwrap();
    fs::rename(&newer, &folder).unwrap();
    trio.start_server(2);
    trio.wait_for_service();
}

/// The state that is put back was taken while the newest incarnation went on: its incarnations are
/// those of the original. The leader knows what that has acknowledged.
#[test]
fn directory_rolled_back_within_its_latest_run_is_rejected() {
    let (mut cluster, leader, [put_back, other]) = three();
    let folder = cluster.home().join(put_back);
    let [kept, newer] = ["kept", "newer"].map(|name| cluster.cwd().join(name));
    eventually("its incarnation is noted and confirmed", PATIENCE, || {
        let identity = fs::read_to_string(folder.join("identity")).map_err(|e| e.to_string())?;
        let identity: serde_json::Value =
            serde_json::from_str(&identity).map_err(|e| e.to_string())?;
        let incarnations = &identity["identity"]["incarnations"];
        let confirmed = incarnations["confirmed"]
            .as_array()
            .is_some_and(|incarnations| !incarnations.is_empty());
        confirmed.ok_or_else(|| incarnations.to_string())
    });
    copy_folder(&folder, &kept);

    cluster.kill9(other);
    acknowledge(&cluster, &leader);
    cluster.kill9(put_back);
    swap(&folder, &newer, &kept);
    cluster.start_server(put_back);
    let status = cluster.server(put_back).wait_end(PATIENCE);
    assert!(!status.success(), "it ends with {status}");
    cluster.forget(put_back);
    let log = log_of(&cluster, put_back);
    assert!(log.contains("an older state of the directory"), "{log}");

    // The disk as it was is taken.
    swap(&folder, &kept, &newer);
    cluster.start_server(put_back);
    cluster.start_server(other);
    cluster.wait_for_servers(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    assert_eq!(cluster.connect(&leader).get("acknowledged").unwrap().as_deref(), Some("yes"));
}

/// In a cluster without load balancers, no server can take its place. The messages say what to do
/// instead.
#[test]
fn fixed_cluster_rejects_a_wiped_server_and_can_be_restored() {
    let mut trio = Trio::start();
    let mut connection = Connection::open(trio.addresses()[0]).unwrap();
    assert_eq!(connection.set("k", "v").unwrap(), "STORED");
    trio.wait_until_level();
    // Its incarnation is noted by now, or soon.
    trio.kill9(&[2]);
    trio.start_server(2);
    trio.wait_for_service();
    trio.kill9(&[2]);
    fs::remove_dir_all(trio.folder(2)).unwrap();
    trio.start_server(2);
    let log = trio.wait_end(2);
    assert!(log.contains("turned this server away") && log.contains("`store backup`"), "{log}");
    assert_eq!(connection.set("k", "still").unwrap(), "STORED");

    let well = trio.folder(0);
    let dir = trio.folder(0).with_file_name("new");
    let backup = dir.with_file_name("k.backup");
    let [well, dir, backup] = [well, dir, backup].map(|path| path.display().to_string());
    let store = |args: &[&str]| run(store_program(), Path::new("/"), args).expect(0);
    store(&["backup", &backup, "--from", &well]);
    store(&["restore", &backup, "--dir", &dir]);
    let items = store(&["keystore", &format!("{dir}/srv-1")]);
    assert_eq!(items.out.lines().find(|item| item.starts_with("k ")), Some("k still"));
}
