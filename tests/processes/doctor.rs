//! `store doctor` on a new machine, beside a healthy cluster, and when a server is away and others
//! can read the key.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;
use support::background::Background;
use support::process::{Finished, command, finish, store_program};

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
fn a_machine_is_checked_before_its_first_node() {
    let home = Background::new();
    let found = doctor(&home, &["--json"]);
    for subject in ["folder", "key", "files"] {
        is_ok(&found, subject);
    }
    let [[state, _, advice]] = &about(&found, "cluster")[..] else { panic!("{found:#?}") };
    assert!(state == "hint" && advice.contains("store up"), "{found:#?}");
    assert_eq!(fs::read_dir(home.cwd()).unwrap().count(), 0, "it leaves nothing behind");
}

#[test]
fn a_healthy_cluster_is_well_and_trouble_comes_with_advice() {
    let home = Background::new();
    home.up(3);
    let well = doctor(&home, &["--json"]);
    for subject in ["folder", "key", "files", "version", "clock", "cluster"] {
        is_ok(&well, subject);
    }
    for node in ["lb-1", "srv-1", "srv-2", "srv-3"] {
        let ways = about(&well, node);
        let is_reached = |[_, what, _]: &[String; 3]| {
            what.contains("it answers by TCP in ") && what.contains("by UDP in ")
        };
        assert!(ways.iter().any(is_reached), "{node}: {well:#?}");
    }

    home.store("stop srv-2").expect(0);
    let key = home.home().join("cluster.key");
    fs::set_permissions(&key, Permissions::from_mode(0o644)).unwrap();
    let ill = doctor(&home, &[]).expect(1);
    let ill = ill.says("`store start srv-2`").says("chmod 600 ").says("PROBLEM  key");
    ill.complains("problems");

    home.store("down").expect(0);
    let down = doctor(&home, &["--json"]);
    is_ok(&down, "ports");
    let [[state, _, advice]] = &about(&down, "cluster")[..] else { panic!("{down:#?}") };
    assert!(state == "hint" && advice.contains("`store up`"), "{down:#?}");
}
