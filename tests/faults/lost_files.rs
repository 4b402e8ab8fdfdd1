//! Tests stopped servers whose files are lost, truncated or rolled back. A server that has lost its
//! last log segment must not help elect a leader. The other servers supply the missing data, so no
//! acknowledged write is lost, and `verify` names the affected files.

use std::fs;
use std::path::{Path, PathBuf};

use support::cluster::{PATIENCE, TestCluster};
use support::eventually;

const NAMES: [&str; 3] = ["srv-1", "srv-2", "srv-3"];

/// Three servers that write checkpoints often and remove no members. Returns the leader and the two
/// others.
fn three() -> (TestCluster, String, [&'static str; 2]) {
    let cluster = TestCluster::start_with(3, "--dead-after 0 --checkpoint-after 64k");
    let leader = cluster.wait_for_servers(3);
    let mut others = NAMES.into_iter().filter(|name| *name != leader);
    let others = [others.next().unwrap(), others.next().unwrap()];
    (cluster, leader, others)
}

fn value(number: u32) -> String {
    format!("{number:064}")
}

/// Stores these keys, all of which have to be acknowledged.
fn store(cluster: &TestCluster, leader: &str, keys: std::ops::Range<u32>) {
    let mut connection = cluster.connect(leader);
    let set = |key| format!("set k{key} 0 0 64\r\n{}\r\n", value(key));
    connection.send(keys.clone().map(set).collect::<String>()).unwrap();
    for key in keys {
        assert_eq!(connection.line().unwrap(), "STORED", "k{key}");
    }
}

fn check(cluster: &TestCluster, leader: &str, keys: std::ops::Range<u32>) {
    let mut connection = cluster.connect(leader);
    for key in keys {
        assert_eq!(connection.get(&format!("k{key}")).unwrap(), Some(value(key)), "k{key}");
    }
}

/// The segments of a stopped server's log, in order.
fn segments(folder: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(folder.join("log-file")).unwrap();
    let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "segment"));
    paths.sort();
    paths
}

#[test]
fn server_that_lost_its_last_segment_elects_no_leader() {
    let (mut cluster, leader, [behind, lossy]) = three();
    store(&cluster, &leader, 0..1_500);
    cluster.kill9(behind);
    // Acknowledged by the leader and by the one whose file is lost.
    store(&cluster, &leader, 1_500..1_600);
    cluster.kill9(lossy);
    cluster.kill9(&leader);
    let folder = cluster.home().join(lossy);
    let segments = segments(&folder);
    let [written, prepared] = segments.as_slice() else { panic!("{segments:?}") };
    fs::remove_file(written).unwrap();
    let verified = cluster.store(&format!("verify {}", folder.display())).expect(1);
    assert!(verified.out.contains("MISSING"), "{verified:?}");
    let names = |path: &Path| {
        let name = path.strip_prefix(&folder).unwrap();
        verified.out.contains(&name.display().to_string())
    };
    assert!(names(written) && !names(prepared), "{verified:?}");

    cluster.start_server(behind);
    cluster.start_server(lossy);
    eventually("it says that it lost its memory", PATIENCE, || {
        if let Ok(elected) = cluster.leader() {
            panic!("{elected} leads without everything that was acknowledged");
        }
        let log = fs::read_to_string(folder.join("server.log")).map_err(|e| e.to_string())?;
        log.contains("joins as a new server").ok_or(log)
    });
    cluster.start_server(&leader);
    let leader = cluster.wait_for_servers(3);
    check(&cluster, &leader, 0..1_600);
}

fn truncate(path: &Path, bytes: u64) {
    fs::File::options().write(true).open(path).unwrap().set_len(bytes).unwrap();
}

/// The segment in use. The one after it is only prepared.
fn written(folder: &Path) -> PathBuf {
    segments(folder)[0].clone()
}

/// A change of a folder, and whether the server keeps its id.
type Case = (&'static str, fn(&Path), bool);

const CASES: &[Case] = &[
    (
        "the segment is cut among its records, and a high-water file is gone",
        |folder| {
            truncate(&written(folder), 300);
            fs::remove_file(folder.join("log-file/high-water")).unwrap();
        },
        false,
    ),
    (
        "both high-water files are gone",
        |folder| {
            fs::remove_file(folder.join("log-file/high-water")).unwrap();
            fs::remove_file(folder.join("log-file/high-water.copy")).unwrap();
        },
        true,
    ),
    (
        "the identity is empty, and so is the checkpoint",
        |folder| {
            truncate(&folder.join("identity"), 0);
            truncate(&folder.join("keystore-file"), 0);
        },
        true,
    ),
    (
        "the segment is what it was before its first record",
        |folder| {
            let length = fs::metadata(written(folder)).unwrap().len();
            truncate(&written(folder), 64);
            truncate(&written(folder), length);
        },
        false,
    ),
];

#[test]
fn server_that_lost_files_rejoins_with_its_old_or_a_new_id() {
    let (mut cluster, leader, [name, _]) = three();
    store(&cluster, &leader, 0..100);
    // It answers only once it has the entries, too. Otherwise it would lose nothing with its files.
    check(&cluster, name, 0..100);
    for (what, spoil, stays) in CASES {
        let before = cluster.connect(name).stats().unwrap()["raft_id"].clone();
        cluster.kill9(name);
        spoil(&cluster.home().join(name));
        cluster.start_server(name);
        eventually(what, PATIENCE, || {
            let stats = cluster.connect(name).stats().map_err(|error| error.to_string())?;
            let votes = stats["raft_role"] == "follower" || stats["raft_role"] == "leader";
            let is_right = votes && (stats.get("raft_id") == Some(&before)) == *stays;
            is_right.ok_or_else(|| format!("was {before}, is {stats:?}"))
        });
        // Its former self votes until it is known to be gone: one more loss before
        // that would be one too many.
        cluster.wait_for_members(&["srv-1", "srv-2", "srv-3"]);
        let leader = cluster.wait_for_leader(PATIENCE);
        check(&cluster, &leader, 0..100);
    }
}
