//! Tests the commands that read a server's directory when the server was killed before it recorded
//! its latest commits.

use std::path::Path;

use cluster::ids::ClusterId;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::resp::{Redis, pipeline};

/// What each command finds in the directory `server`, as the command's name, the text with the
/// items, and the command's standard error.
fn read_with_each(cluster: &TestCluster, server: &Path, options: &str) -> Vec<[String; 3]> {
    let server = server.display();
    let scratch = tempfile::tempdir().unwrap();
    let scratch = scratch.path().display();
    let run = |line: String| cluster.store(&line).expect(0);
    let items_of = |dir: &str| run(format!("keystore {scratch}/{dir}/srv-1")).out;
    let log = run(format!("log {server} {options}"));
    let keystore = run(format!("keystore {server} {options}"));
    let backup = run(format!("backup {scratch}/a.backup --from {server} {options}"));
    run(format!("restore {scratch}/a.backup --dir {scratch}/of-backup"));
    let restore = run(format!("restore --log {server} --dir {scratch}/of-log {options}"));
    vec![
        ["log".to_owned(), log.out, log.err],
        ["keystore".to_owned(), keystore.out, keystore.err],
        ["backup".to_owned(), items_of("of-backup"), backup.err],
        ["restore".to_owned(), items_of("of-log"), restore.err],
    ]
}

#[test]
fn commands_find_all_acknowledged_writes_of_the_only_voter() {
    let mut cluster = TestCluster::start(1);
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    client.expect(&[("SET first 1", "+OK"), ("SET second 2", "+OK"), ("SET third 3", "+OK")]);
    cluster.kill9("srv-1");
    for [name, items, complaints] in read_with_each(&cluster, &cluster.home().join("srv-1"), "") {
        assert!(items.contains("third 3"), "{name}: {items}");
        assert!(!complaints.contains("warning"), "{name}: {complaints}");
    }
    cluster.store("log srv-1 --follow").expect(0).says("third 3");
}

#[test]
fn commands_warn_about_entries_whose_commit_is_unknown_and_include_them_on_request() {
    let mut cluster = TestCluster::start_undisturbed(3, "");
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    client.expect(&[("SET acknowledged 1", "+OK")]);
    cluster.wait_until_level();
    let (leader, _) = cluster.freeze_followers();
    let dir = cluster.home().join(&leader);
    let mut direct = Redis::open(cluster.client_address(&leader)).unwrap();
    direct.send(pipeline("SET doubtful 2")).unwrap();
    eventually("the leader has logged the write", PATIENCE, || {
        let log = cluster.store(&format!("log {leader} --uncommitted")).expect(0).out;
        log.contains("doubtful 2").ok_or(log)
    });
    cluster.running().iter().for_each(|name| cluster.kill9(name));

    for [name, items, complaints] in read_with_each(&cluster, &dir, "") {
        assert!(items.contains("acknowledged 1") && !items.contains("doubtful"), "{name}: {items}");
        assert!(complaints.contains("Add --uncommitted"), "{name}: {complaints}");
    }
    for [name, items, _] in read_with_each(&cluster, &dir, "--uncommitted") {
        assert!(items.contains("doubtful 2"), "{name}: {items}");
    }
    // The finding about a rival sends the operator to a directory with this mark.
    storage::superseded::record(&dir, ClusterId(1));
    for [name, items, complaints] in read_with_each(&cluster, &dir, "") {
        assert!(items.contains("doubtful 2"), "{name}: {items}");
        assert!(complaints.contains("never acknowledged"), "{name}: {complaints}");
    }
}
