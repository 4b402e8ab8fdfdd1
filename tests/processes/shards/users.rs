//! Tests that the users of a deployment stay the same on all shards.

use std::fs;

use support::cluster::PATIENCE;
use support::eventually;

use super::Deployment;

impl Deployment {
    /// Waits until the first shard reports that another shard differs in `setting`.
    pub(super) fn await_difference(&self, setting: &str) {
        eventually(setting, PATIENCE, || {
            let cause = self.await_finding("shards-differ");
            cause.contains(setting).ok_or(cause)
        });
    }

    /// Waits until the first shard has heard from all others, and reports no difference.
    pub(super) fn await_no_difference(&self) {
        eventually("the shards agree", PATIENCE, || {
            let status = self.0.store("status --json").expect(0).out;
            let agree = !status.contains("shards-differ") && !status.contains("shard-down");
            agree.ok_or(status)
        });
    }

    /// Returns whether `shard` accepts a login, which is a password or a name and a password.
    pub(super) fn accepts(&self, shard: u16, login: &str) -> bool {
        self.connect(shard).ask(&format!("AUTH {login}")) == "+OK"
    }
}

#[test]
fn a_change_that_misses_a_shard_names_it_and_can_be_repeated() {
    let deployment = Deployment::start("--shards 2");
    let home = &deployment.0;
    let with_password = |line: &str, password: &str| {
        fs::write(home.cwd().join("password"), password).unwrap();
        home.store(&format!("user {line} --password-file password"))
    };
    with_password("add app", "old").expect(0);
    home.store("down --shard 2").expect(0);
    let changes = [("add shop", "secret"), ("passwd app --keep-old", "new")];
    for (line, password) in changes {
        let finished = with_password(line, password).expect(3);
        assert_eq!(finished.complains("shard 2 lacks the change").out, "");
    }
    home.store("config set keep 3").expect(3).complains("shard 2 lacks the change");
    assert!(deployment.accepts(1, "shop secret"));

    home.store("up --servers 1").expect(0);
    deployment.await_difference("passwords");
    home.store("user list").expect(0).complains("shard 2 differs in");
    with_password("add shop", "other").expect(1).complains("already exists");
    for (line, password) in changes {
        with_password(line, password).expect(0);
    }
    home.store("config set keep 3").expect(0);
    for login in ["shop secret", "app old", "app new"] {
        assert!(deployment.accepts(1, login) && deployment.accepts(2, login), "{login}");
    }
    deployment.await_no_difference();
    with_password("add shop", "secret").expect(1).complains("already exists");

    with_password("passwd shop --shard 2", "other").expect(0);
    assert!(deployment.accepts(1, "shop secret") && deployment.accepts(2, "shop other"));
    deployment.await_difference("passwords");
}

#[test]
fn a_different_requirepass_is_a_finding_that_reveals_no_digest() {
    let deployment = Deployment::start("--shards 2 --requirepass secret");
    let home = &deployment.0;
    let start_second_with = |password: &str| {
        home.store("down --shard 2").expect(0);
        let line = format!("up --servers 1 --dir store-data/shard-2 --requirepass {password}");
        home.store(&line).expect(0);
    };
    start_second_with("other");
    deployment.await_difference("passwords");
    let status = home.store("status --json").expect(0).out;
    let digest = model::commands::acl::Password::of(b"secret").text();
    for secret in ["fingerprint", "pbkdf2", &digest] {
        assert!(!status.contains(secret), "{status}");
    }
    start_second_with("secret");
    deployment.await_no_difference();
}
