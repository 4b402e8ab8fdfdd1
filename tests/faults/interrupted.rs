//! Tests commands that are killed partway through. The next command must finish the work or explain
//! what to do. No node may be left running unnoticed, and no empty cluster may be created where
//! data exists.
//!
//! Each command is killed at a later step each time, until it completes. `STORE_KILL_EVERY=1` tests
//! every step.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use support::background::Background;
use support::cluster::PATIENCE;
use support::process::{Finished, command, signal, store_program};
use support::{copy_folder, eventually};

/// Kills the command `line` at every `every`-th of its steps, and calls `next` after each,
/// with what it said if it got to its end, which is the last time.
fn at_each_step(
    home: &Background,
    every: usize,
    line: &str,
    mut next: impl FnMut(usize, Option<Finished>),
) {
    let every = std::env::var("STORE_KILL_EVERY").map_or(every, |every| every.parse().unwrap());
    for step in (1..).step_by(every) {
        let finished = home.killed_at(step, line);
        let is_last = finished.is_some();
        next(step, finished);
        if is_last {
            assert!(step > every, "`{line}` was never killed");
            return;
        }
    }
}

/// Stops everything. No node may be left.
fn down(home: &Background) {
    let down = home.store("down").expect(0);
    eventually("nothing runs after `down`", PATIENCE, || {
        let left = home.processes();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?} after {down:?}")) }
    });
}

/// A cluster that holds one item.
fn found(home: &Background, servers: usize) {
    home.up(servers);
    home.client("set hello world").expect(0);
}

#[test]
fn interrupted_up_and_down_can_be_completed() {
    let home = Background::new();
    found(&home, 2);
    down(&home);
    // With data, and the next command is `down` or `up`.
    at_each_step(&home, 15, "up --servers 2", |step, _| {
        if step % 2 == 0 {
            home.store("up --servers 2").expect(0);
            home.client("get hello").expect(0).says("world");
        }
        down(&home);
    });
    at_each_step(&home, 9, "down", |_, _| {
        down(&home);
        home.store("up --servers 2").expect(0);
        home.client("get hello").expect(0).says("world");
    });
    down(&home);
    // While `up` is at work.
    let mut up = Command::new(store_program());
    let up = up.args(["up", "--servers", "2"]).current_dir(home.cwd());
    let mut up =
        up.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    eventually("`up` begins", PATIENCE, || match home.processes().len() {
        0 => Err("nothing runs".to_owned()),
        _ => Ok(()),
    });
    down(&home);
    assert!(!up.wait().unwrap().success(), "it says that nothing serves");
    // From the first step on.
    let up = format!("up --servers 2 --ip {}", home.lb.ip());
    at_each_step(&home, 17, &up, |_, finished| {
        if finished.is_none() {
            home.store(&up).expect(0).says("leads");
        }
        down(&home);
        fs::remove_dir_all(home.home()).unwrap();
    });
}

/// Removes a server, also if it has just been elected.
fn remove(home: &Background, name: &str) {
    eventually("it is removed", PATIENCE, || {
        home.store("transfer srv-1");
        let removed = home.store(&format!("removesrv {name}"));
        if removed.code == 0 { Ok(()) } else { Err(removed.err) }
    });
}

#[test]
fn interrupted_commands_on_a_running_cluster_can_be_completed() {
    let home = Background::new();
    found(&home, 3);
    let says = |finished: &Finished, texts: &[&str]| {
        assert!(
            texts.iter().any(|text| finished.out.contains(text) || finished.err.contains(text)),
            "none of {texts:?} in {finished:#?}"
        );
    };
    let add = "addsrv --name srv-4";
    at_each_step(&home, 11, add, |_, _| {
        says(&home.store(add), &["srv-4 is a voter", "srv-4 already runs"]);
        says(&home.store("up").expect(0), &["srv-4"]);
        remove(&home, "srv-4");
        home.store("up").expect(0).says("srv-4 was removed from the cluster");
    });
    home.store(add).expect(0);
    at_each_step(&home, 15, "removesrv srv-4", |_, _| {
        remove(&home, "srv-4");
        home.store("up").expect(0).says("srv-4 was removed from the cluster");
        home.store("addsrv --name srv-4").expect(0).says("srv-4 is a voter");
    });
    at_each_step(&home, 11, "transfer srv-2", |_, _| {
        home.store("transfer srv-2").expect(0).says("srv-2 leads");
        home.store("transfer srv-1").expect(0).says("srv-1 leads");
    });
    at_each_step(&home, 2, "stop srv-4", |_, _| {
        says(&home.store("stop srv-4").expect(0), &["srv-4 (pid", "srv-4 is not running"]);
        home.store("addsrv --name srv-4").expect(0);
    });
    let balancer = "addlb --name lb-2 --cport 5004 --sport 5003";
    at_each_step(&home, 11, balancer, |_, _| {
        says(&home.store(balancer), &["lb-2 serves clients", "lb-2 already runs"]);
        home.store("stop lb-2").expect(0);
    });
    let file = home.cwd().join("a.backup");
    at_each_step(&home, 5, "backup a.backup", |_, finished| {
        if finished.is_some() || file.exists() {
            home.store("verify a.backup").expect(0);
        }
        home.store("backup a.backup --force").expect(0);
        home.store("verify a.backup").expect(0);
        fs::remove_file(&file).unwrap();
        assert!(!home.cwd().join("a.backup.tmp").exists());
    });
    home.client("get hello").expect(0).says("world");
    down(&home);
}

/// Checks that a completed folder has its only item.
fn holds_everything(home: &Background, name: &str) {
    home.store(&format!("keystore store-data/{name}")).expect(0).says("hello world");
}

#[test]
fn interrupted_restore_and_recover_keep_the_data() {
    let home = Background::new();
    found(&home, 3);
    home.store("backup a.backup").expect(0);
    down(&home);
    let old = home.cwd().join("old");
    fs::rename(home.home(), &old).unwrap();

    let ip = home.lb.ip();
    let restore = format!("restore a.backup --cip {ip} --sip {ip}");
    let up = format!("up --servers 1 --ip {ip}");
    let noted = |home: &Background| {
        fs::metadata(home.home().join("commands.lock")).is_ok_and(|file| file.len() > 0)
    };
    at_each_step(&home, 7, &restore, |step, finished| {
        let is_whole = home.home().join("srv-1").exists();
        if !is_whole && noted(&home) {
            let refused = home.store(&up).expect(1).complains("run it again");
            assert!(refused.err.contains("restore a.backup"), "{refused:?}");
            home.store("addsrv").expect(1).complains("run it again");
        } else if !is_whole {
            let made: Vec<_> = fs::read_dir(home.home()).into_iter().flatten().flatten().collect();
            assert!(made.len() <= 1, "step {step} is not noted: {made:?}");
        }
        if finished.is_none() && !is_whole {
            home.store(&restore).expect(0);
        }
        holds_everything(&home, "srv-1");
        if finished.is_some() {
            home.store(&up).expect(0);
            home.store("status").expect(0);
            down(&home);
        }
        assert!(home.processes().is_empty());
        fs::remove_dir_all(home.home()).unwrap();
    });

    let recover = "recover store-data/srv-2 --i-understand-data-may-be-lost";
    let survivor = |to: &Path| {
        for name in ["srv-2", "lb-1"] {
            copy_folder(&old.join(name), &to.join(name));
        }
        fs::copy(old.join("cluster.key"), to.join("cluster.key")).unwrap();
    };
    survivor(&home.home());
    let identity = |dir: &Path| {
        storage::identity::ServerDir::read_identity(&dir.join("srv-2"))
            .unwrap()
            .unwrap()
            .cluster
            .unwrap()
    };
    at_each_step(&home, 9, recover, |step, finished| {
        if finished.is_none() && noted(&home) {
            home.store("up").expect(1).complains("run it again").complains("recover");
        } else if finished.is_none() {
            // Nothing was changed yet, or everything.
            let now = identity(&home.home());
            let lb =
                lb::cluster::saved_state::load(&home.home().join("lb-1")).unwrap().cluster.unwrap();
            assert!(now == lb, "step {step} is not noted: {now}, and {lb} at the load balancer");
        }
        if finished.is_none() {
            home.store(recover).expect(0).says("only voter");
        }
        holds_everything(&home, "srv-2");
        if finished.is_some() {
            home.store("up --servers 1").expect(0).says("srv-2");
            let get = home.client("get hello");
            get.expect(0).says("world");
            down(&home);
        }
        fs::remove_dir_all(home.home()).unwrap();
        survivor(&home.home());
    });
}

#[test]
fn an_interrupted_backup_leaves_nothing() {
    let home = Background::new();
    found(&home, 2);
    // The other one is no majority, so the backup waits.
    let lost = base::os::folder_lock::holder(&home.home().join("srv-2")).unwrap();
    signal(lost, Signal::SIGKILL);
    for end in [Signal::SIGINT, Signal::SIGTERM] {
        // Shells ignore SIGINT for what they run in the background, such as this test.
        let line = [
            "--default-signal=INT",
            store_program(),
            "backup",
            "a.backup",
            "--from",
            "store-data/srv-1",
        ];
        let mut backup = command("env", home.cwd(), &line).spawn().unwrap();
        let file = home.cwd().join("a.backup.tmp");
        eventually("it begins", PATIENCE, || {
            if file.exists() { Ok(()) } else { Err("there is no file".to_owned()) }
        });
        signal(backup.id(), end);
        assert_eq!(backup.wait().unwrap().signal(), Some(end as i32));
        assert!(!file.exists());
    }
    down(&home);
}
