//! Tests automatic repair at startup. A server that has lost its log or identity joins as a new
//! server and sets its remaining files aside. `addsrv` reports what a start repairs. No empty or
//! torn file in a node's directory may prevent `up` from restarting the cluster. A repaired server
//! must hold all writes of the [workload](crate::workload).

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::{eventually, wait_for_log};

use crate::workload::Workload;

fn follower(cluster: &TestCluster) -> String {
    let leader = cluster.wait_for_leader(PATIENCE);
    cluster.running().into_iter().find(|name| *name != leader).unwrap()
}

fn stat(cluster: &TestCluster, name: &str, field: &str) -> Result<String, String> {
    let stats = cluster.connect(name).stats().map_err(|error| error.to_string())?;
    stats.get(field).cloned().ok_or_else(|| format!("no {field}"))
}

/// A server whose folder was changed by `spoil` has lost its votes, and joins as a new one.
fn joins_as_a_new_server(spoil: impl Fn(&std::path::Path)) {
    let mut cluster = TestCluster::start(3);
    let name = follower(&cluster);
    let id = stat(&cluster, &name, "raft_id").unwrap();
    let home = cluster.home().join(&name);
    let nodes = [cluster.client_address(&name), cluster.lb_client()];
    let mut workload = Workload::start(&nodes);
    let repair = || {
        cluster.kill9(&name);
        spoil(&home);
        cluster.start_server(&name);
        eventually("it is a voter again", PATIENCE, || {
            match stat(&cluster, &name, "raft_role")?.as_str() {
                "follower" | "leader" => Ok(()),
                other => Err(other.to_owned()),
            }
        });
    };
    workload.during(repair).unwrap();
    assert_ne!(stat(&cluster, &name, "raft_id").unwrap(), id, "it has another id");
    workload.check(&nodes).unwrap();
    assert!(home.join("damaged-1").is_dir(), "what was left is set aside");
    wait_for_log(&home, &["joins as a new server"]);
}

#[test]
fn a_server_without_its_log_joins_as_a_new_one() {
    joins_as_a_new_server(|home| std::fs::remove_dir_all(home.join("log-file")).unwrap());
}

#[test]
fn a_server_without_its_identity_joins_as_a_new_one() {
    joins_as_a_new_server(|home| {
        for name in ["identity", "identity.copy"] {
            std::fs::write(home.join(name), b"{}").unwrap();
        }
    });
}

/// Writes a round, and checks the data of all three servers.
#[track_caller]
fn write_and_check(workload: &mut Workload, home: &Background) {
    workload.write_round().unwrap();
    let servers = eventually("all servers are in rotation", PATIENCE, || {
        let servers = Connection::open(home.lb).unwrap().servers().unwrap();
        if servers.len() == 3 { Ok(servers) } else { Err(format!("{servers:?}")) }
    });
    workload.check(&servers).unwrap();
}

#[test]
fn addsrv_reports_the_repair_of_a_damaged_server() {
    let home = Background::new();
    home.up(3);
    let mut workload = Workload::start(&[home.lb]);
    home.store("stop srv-2").expect(0);
    std::fs::remove_file(home.home().join("srv-2/keystore-file")).unwrap();
    home.store("addsrv --name srv-2").expect(0).says("repairing its files").says("keystore-file");
    write_and_check(&mut workload, &home);
}

/// The files in `dir`, named from there.
fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for item in fs::read_dir(dir).unwrap() {
        let path = item.unwrap().path();
        let name = PathBuf::from(path.file_name().unwrap());
        match path.is_dir() {
            true => found.extend(files(&path).into_iter().map(|inner| name.join(inner))),
            false => found.push(name),
        }
    }
    found.sort_unstable();
    found
}

/// Cuts a file after a random part of its length; 0 for an empty file. The file may be gone,
/// because a server that joins again moves its files away.
fn cut(path: &Path, parts: usize) {
    if let Ok(bytes) = fs::read(path) {
        fs::write(path, &bytes[..bytes.len().checked_div(parts).unwrap_or(0)]).unwrap();
    }
}

#[test]
fn up_restarts_the_cluster_despite_empty_or_torn_files() {
    let home = Background::new();
    home.up(3);
    let mut workload = Workload::start(&[home.lb]);
    home.store("down").expect(0);
    let [lb, one, other] = ["lb-1", "srv-1", "srv-2"].map(|name| home.home().join(name));
    let of_lb = files(&lb);
    let of_server = files(&one);
    for (round, file) in of_server.iter().enumerate() {
        let of_lb = lb.join(&of_lb[round % of_lb.len()]);
        println!("{} and {}", file.display(), of_lb.display());
        cut(&one.join(file), 0);
        // One server alone may lose data.
        if !file.starts_with("log-file") && !file.starts_with("keystore-file") {
            cut(&other.join(file), 2);
        }
        cut(&of_lb, if round < of_server.len() / 2 { 2 } else { 0 });
        home.store("up").expect(0);
        write_and_check(&mut workload, &home);
        home.store("down").expect(0);
    }
}

/// The paths that other users can access.
fn open_to_others(paths: &[PathBuf]) -> Vec<&PathBuf> {
    // A segment may have got another name meanwhile.
    let is_open = |path: &&PathBuf| {
        fs::metadata(path).is_ok_and(|about| about.permissions().mode() & 0o077 != 0)
    };
    paths.iter().filter(is_open).collect()
}

#[test]
fn stored_files_are_not_readable_by_other_users() {
    let home = Background::new();
    home.up(3);
    home.store("backup everything").expect(0);
    home.store("down").expect(0);
    let in_folder = |name: &str| {
        let dir = home.home().join(name);
        let files = files(&dir).into_iter().map(|file| dir.join(file));
        files.chain([dir.clone()]).collect::<Vec<_>>()
    };
    let everything = [in_folder(""), vec![home.cwd().join("everything")]].concat();
    assert_eq!(open_to_others(&everything), [] as [&PathBuf; 0]);
    // Somebody has opened them to others.
    let server = [in_folder("srv-1"), in_folder("srv-1/log-file")].concat();
    for path in &server {
        let mode = if path.is_dir() { 0o755 } else { 0o644 };
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
    home.store("up").expect(0);
    assert_eq!(open_to_others(&server), [] as [&PathBuf; 0]);
    let log = fs::read_to_string(home.home().join("srv-1/server.log")).unwrap();
    assert_eq!(log.matches("others could read files").count(), 1, "{log}");
    home.store("down").expect(0);
}
