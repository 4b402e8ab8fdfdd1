//! Tests replacing the cluster key, with a new key or with certificates, while clients write and
//! nodes restart without errors. Also tests that the audit log records who did what.

use std::fs;
use std::path::Path;

use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::ports::free_port;
use support::process::{command, finish};
use support::pulse::Pulse;
use transport::ClusterKey;

const NODES: [&str; 4] = ["lb-1", "srv-1", "srv-2", "srv-3"];

/// Waits until the log of each node has `count` lines of the audit log with `text`.
fn wait_for_audit(home: &Path, nodes: &[&str], text: &str, count: usize) {
    for node in nodes {
        eventually(text, PATIENCE, || {
            let log = fs::read_to_string(home.join(node).join("server.log")).unwrap();
            let found = log.lines().filter(|line| line.contains(" audit: ") && line.contains(text));
            if found.count() == count { Ok(()) } else { Err(log) }
        });
    }
}

#[test]
fn the_cluster_key_is_replaced_while_clients_write() {
    let mut cluster = TestCluster::start(3);
    let home = cluster.home();
    let file = home.join("cluster.key");
    let old = fs::read_to_string(&file).unwrap();
    let new = format!("{}\n", "5a".repeat(32));
    let pulse = Pulse::start(vec![cluster.lb_client()]);
    let shown = |text: &str| {
        fs::write(home.join("other.key"), text).unwrap();
        ClusterKey::read(&home.join("other.key")).unwrap().fingerprint()
    };
    let ours = shown(&old);
    let next = shown(&new);
    for (keys, accepts) in [
        (format!("{old}{new}"), format!("uses=\"{ours}\" accepts=\"{ours} {next}\"")),
        (format!("{new}{old}"), format!("uses=\"{next}\" accepts=\"{next} {ours}\"")),
        (new, format!("uses=\"{next}\" accepts=\"{next}\"")),
    ] {
        fs::write(&file, keys).unwrap();
        wait_for_audit(&home, &NODES, &accepts, 1);
        // Links are made anew in each state, by a member that has just started, too.
        let leader = cluster.wait_for_leader(PATIENCE);
        let follower = NODES[1..].iter().find(|name| **name != leader).unwrap();
        cluster.stop(follower);
        cluster.start_server(follower);
        cluster.wait_for_voters(&NODES[1..]);
        cluster.store("transfer").expect(0);
        pulse.wait_for(20);
    }
    let beats = pulse.finish();
    assert_eq!((beats.errors, beats.broken), (vec![], 0));

    // Whoever has only the old key is a stranger now.
    let strangers = cluster.cwd().join("strangers");
    fs::create_dir(&strangers).unwrap();
    fs::write(strangers.join("cluster.key"), old).unwrap();
    let refused = cluster.store(&format!("transfer --dir strangers --lb {}", cluster.lb_client()));
    assert!(refused.code != 0 && refused.err.contains("different cluster.key"), "{refused:?}");
}

/// Makes an authority and a certificate by the commands of `docs/reference/security.md`.
#[test]
fn certificates_replace_the_cluster_key_while_clients_write() {
    if !support::has(&["openssl"], "certificates for nodes") {
        return;
    }
    let mut cluster = TestCluster::start(3);
    let home = cluster.home();
    let pulse = Pulse::start(vec![cluster.lb_client()]);
    let strangers = cluster.cwd().join("strangers");
    fs::create_dir(&strangers).unwrap();
    fs::copy(home.join("cluster.key"), strangers.join("cluster.key")).unwrap();
    let page = fs::read_to_string("docs/reference/security.md").unwrap().replace("\\\n", "");
    let (_, section) = page.split_once("\n## Certificates for nodes\n").unwrap();
    let section = section.split("\n## ").next().unwrap();
    let script: Vec<_> = section.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
    let script = script.join("\n").replace("store-data", &home.display().to_string());
    finish(&mut command("bash", cluster.cwd(), &["-ec", &script])).expect(0);
    wait_for_audit(&home, &NODES, "accepts=\"certificates\"", 1);
    for name in &NODES[1..] {
        cluster.stop(name);
        cluster.start_server(name);
        cluster.wait_for_voters(&NODES[1..]);
    }
    cluster.store("transfer").expect(0);
    cluster.store("backup all.backup").expect(0);
    pulse.wait_for(20);
    let beats = pulse.finish();
    assert_eq!((beats.errors, beats.broken), (vec![], 0));
    let refused = cluster.store(&format!("transfer --dir strangers --lb {}", cluster.lb_client()));
    assert!(refused.code != 0 && refused.err.contains("names certificates"), "{refused:?}");

    // Commands also get in by the certificate where clients have to log in.
    fs::write(home.join("users"), "admin:secret\n").unwrap();
    cluster.stop_lb();
    cluster.start_lb_with(&format!("--auth-file {}", home.join("users").display()));
    eventually("the status", PATIENCE, || match cluster.store("status") {
        status if status.code == 0 && status.out.contains("leader") => Ok(()),
        status => Err(format!("{status:?}")),
    });
    assert!(cluster.store("doctor").out.contains("valid for more than two weeks"));
    let shorter = script.lines().find(|line| line.contains("-CAkey")).unwrap();
    finish(&mut command("bash", cluster.cwd(), &["-ec", &shorter.replace("365", "13")])).expect(0);
    assert!(cluster.store("doctor").out.contains("expires within two weeks"));
    eventually("the node warns", PATIENCE, || match cluster.server("srv-1").log_text() {
        log if log.contains("expires within two weeks") => Ok(()),
        log => Err(log),
    });
}

#[test]
fn audit_log_records_actions_and_actors() {
    let mut cluster = TestCluster::start(3);
    let home = cluster.home();
    cluster.store("transfer srv-1").expect(0);
    wait_for_audit(&home, &["lb-1"], "transfer srv-1 who=\"", 1);
    cluster.store("removesrv srv-3").expect(0);
    wait_for_audit(&home, &["lb-1"], "removesrv srv-3 who=\"", 1);
    wait_for_audit(&home, &["lb-1"], "addsrv: it joins as server", 3);
    cluster.store("backup all.backup --name srv-2").expect(0);
    wait_for_audit(&home, &["srv-2"], "backup who=\"", 1);

    let ports = format!("--cport {} --sport {}", free_port(), free_port());
    cluster.store(&format!("restore all.backup --dir new {ports}")).expect(0);
    wait_for_audit(&cluster.cwd().join("new"), &["srv-1"], "restore: it is the first server", 1);
    cluster.stop("srv-2");
    cluster.stop("srv-1");
    cluster.stop_lb();
    let line = format!("recover {} --i-understand-data-may-be-lost", home.join("srv-2").display());
    cluster.store(&line).expect(0);
    wait_for_audit(&home, &["srv-2"], "recover: it is alone in cluster", 1);
}
