//! Tests `store doctor` on a new machine, with a healthy cluster, with a server down, and with a
//! cluster key that other users can read.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;
use support::background::Background;
use support::namespace::Namespace;
use support::process::{Finished, command, finish, store_program};
use support::timeouts::promptly;

/// Runs it without a load balancer from the environment.
fn doctor(home: &Background, args: &[&str]) -> Finished {
    let args = [&["doctor"], args].concat();
    finish(command(store_program(), home.cwd(), &args).env_remove("STORE_LB"))
}

/// The state, the text and the advice of each finding about `about`.
fn about(finished: &Finished, about: &str) -> Vec<[String; 3]> {
    let all: Value = serde_json::from_str(&finished.out).expect(&finished.out);
    let findings = all["checks"].as_array().unwrap().iter();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    findings
        .filter(|finding| finding["about"] == about)
        .map(|finding| ["state", "what", "advice"].map(|field| text(&finding[field])))
        .collect()
}

fn is_ok(finished: &Finished, subject: &str) {
    let found = about(finished, subject);
    assert!(!found.is_empty() && found.iter().all(|[state, ..]| state == "ok"), "{finished:#?}");
}

#[test]
fn doctor_checks_a_machine_without_nodes() {
    // In the shared network, `store doctor` would find the hosts of other tests.
    let Some(machine) = Namespace::private_loopback() else { return };
    let home = Background::new();
    let found = machine.types(home.cwd(), "store doctor --json");
    for subject in ["folder", "key", "files"] {
        is_ok(&found, subject);
    }
    let [[state, _, advice]] = &about(&found, "cluster")[..] else { panic!("{found:#?}") };
    assert!(state == "hint" && advice.contains("store up"), "{found:#?}");
    assert_eq!(fs::read_dir(home.cwd()).unwrap().count(), 0, "it leaves nothing behind");
}

#[test]
fn doctor_passes_a_healthy_cluster_and_advises_on_problems() {
    let home = Background::new();
    home.up(3);
    // A node that stalls is rightly reported as silent.
    let well = promptly("the cluster is well, and all nodes are reached", || {
        let found = doctor(&home, &["--json"]);
        for subject in ["folder", "key", "files"] {
            is_ok(&found, subject);
        }
        let is_reached = |node| {
            about(&found, node).iter().any(|[_, what, _]| {
                what.contains("it answers by TCP in ") && what.contains("by UDP in ")
            })
        };
        let is_well = about(&found, "cluster").iter().all(|[state, ..]| state == "ok");
        match is_well && ["lb-1", "srv-1", "srv-2", "srv-3"].into_iter().all(is_reached) {
            true => Ok(found),
            false => Err(format!("{found:#?}")),
        }
    });
    for subject in ["version", "clock", "cluster"] {
        is_ok(&well, subject);
    }

    home.store("stop srv-2").expect(0);
    let key = home.home().join("cluster.key");
    fs::set_permissions(&key, Permissions::from_mode(0o644)).unwrap();
    let ill = promptly("it misses the server", || {
        let ill = doctor(&home, &[]).expect(1).says("chmod 600 ").says("PROBLEM  key");
        if ill.out.contains("`store start srv-2`") { Ok(ill) } else { Err(ill.out) }
    });
    ill.complains("problems");

    home.store("down").expect(0);
    let down = doctor(&home, &["--json"]);
    is_ok(&down, "ports");
    let [[state, _, advice]] = &about(&down, "cluster")[..] else { panic!("{down:#?}") };
    assert!(state == "hint" && advice.contains("`store up`"), "{down:#?}");
}
