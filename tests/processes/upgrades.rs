//! Upgrades three servers and a load balancer one at a time to a program with newer formats, and
//! downgrades them again, under load and without errors. The cluster uses the new formats only once
//! all servers can read them. After that, the old program refuses to start.
//!
//! A debug build simulates the newer program. `docs/reference/upgrades.md` lists the guarantees.

use std::net::SocketAddr;

use support::cluster::{PATIENCE, TestCluster};
use support::pulse::Pulse;
use support::{eventually, skipped};

const SERVERS: [&str; 3] = ["srv-1", "srv-2", "srv-3"];

/// A release that runs.
#[derive(Clone, Copy)]
enum Release {
    This,
    Next,
}

impl Release {
    /// The words before `store` that make it play this release.
    fn prefix(self) -> Vec<String> {
        match self {
            Release::This => vec![],
            Release::Next => vec!["env".to_owned(), "STORE_REHEARSE=1".to_owned()],
        }
    }
}

/// A number in a server's statistics.
fn number(cluster: &TestCluster, server: &str, name: &str) -> Result<u64, String> {
    let stats = cluster.connect(server).stats().map_err(|error| error.to_string())?;
    let number = stats.get(name).and_then(|text| text.parse().ok());
    number.ok_or_else(|| format!("{server} says no {name}"))
}

/// Restarts a server with the program of `release`, and waits until it is up to date.
fn restart(cluster: &mut TestCluster, name: &str, release: Release) {
    cluster.stop(name);
    start(cluster, name, release);
}

fn start(cluster: &mut TestCluster, name: &str, release: Release) {
    cluster.start_server_as(&release.prefix(), name, "");
    let leader = cluster.wait_for_servers(SERVERS.len());
    let commit = number(cluster, &leader, "raft_commit").unwrap();
    eventually("it is up to date", PATIENCE, || match number(cluster, name, "raft_applied")? {
        applied if applied >= commit => Ok(()),
        applied => Err(format!("{applied} of {commit}")),
    });
}

/// Restarts the first load balancer with the program of `release`. Its clients go to the `other`
/// one, and no request fails there. Afterwards, clients can use the first one again.
fn restart_lb(cluster: &mut TestCluster, other: SocketAddr, release: Release) {
    let pulse = Pulse::start(vec![cluster.lb_client(), other]);
    pulse.wait_for(10);
    cluster.stop_lb();
    pulse.wait_for(10);
    cluster.start_lb_as(&release.prefix(), "");
    let beats = pulse.finish();
    assert_eq!((beats.errors, beats.broken), (vec![], 1), "its connection breaks once");
    let pulse = Pulse::start(vec![cluster.lb_client()]);
    pulse.wait_for(10);
    let beats = pulse.finish();
    assert_eq!((beats.errors, beats.broken), (vec![], 0));
}

/// Waits until the leader writes this version.
fn wait_for_version(cluster: &TestCluster, version: u64) {
    eventually("the version", PATIENCE, || {
        match number(cluster, &cluster.leader()?, "format_version")? {
            found if found == version => Ok(()),
            found => Err(format!("it writes version {found}")),
        }
    });
}

#[test]
fn rolling_upgrade_and_downgrade_cause_no_errors() {
    if !cfg!(debug_assertions) {
        let why = "a release build cannot play the next release";
        return skipped("upgrades of a cluster", why, "Run this test in a debug build");
    }
    let mut cluster = TestCluster::empty(SERVERS.len());
    cluster.start_lb();
    let (other, _, _process) = cluster.another_lb("lb-2");
    for name in SERVERS {
        cluster.start_server(name);
    }
    cluster.wait_for_servers(SERVERS.len());
    let pulse = Pulse::start(vec![other]);
    let now = model::version::NEWEST.into();
    wait_for_version(&cluster, now);
    for release in [Release::Next, Release::This] {
        for name in &SERVERS[..2] {
            restart(&mut cluster, name, release);
            pulse.wait_for(20);
            // As long as one server runs this release, all of them can read everything.
            wait_for_version(&cluster, now);
        }
        restart_lb(&mut cluster, other, release);
    }
    for name in SERVERS {
        restart(&mut cluster, name, Release::Next);
    }
    wait_for_version(&cluster, now + 1);
    // The load balancers are of this release still.
    pulse.wait_for(20);
    restart_lb(&mut cluster, other, Release::Next);

    // What the others write now, this release cannot read.
    cluster.stop("srv-3");
    pulse.wait_for(20);
    let old = cluster.store("addsrv --foreground --name srv-3").expect(1);
    old.complains("Start this server with the newest program");
    start(&mut cluster, "srv-3", Release::Next);
    let beats = pulse.finish();
    assert_eq!((beats.errors, beats.broken), (vec![], 0));
}
