//! Tests that `client lock` runs one command at a time, with increasing tokens, while leaders are
//! killed and items are flushed. Killing a holder releases the lock and terminates its command.
//! Signals and exit codes are forwarded, which `locked_commands.rs` covers in more detail.

use std::fs;
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread;

use nix::sys::signal::Signal;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::memcached::Connection;
use support::process::{Finished, client_program, command, finish, is_alive, signal};

/// Runs at the same time as another one, it fails: a folder can be made once.
const ALONE: &str = "mkdir busy && echo $STORE_LOCK_TOKEN >> tokens && rmdir busy";

fn lock(cluster: &TestCluster, options: &str, script: &str) -> std::process::Command {
    let lb = cluster.lb_client().to_string();
    let words = ["--lb", &lb, "lock", "job"].into_iter();
    let words = words.chain(options.split_whitespace()).chain(["--", "sh", "-c", script]);
    command(client_program(), cluster.cwd(), &words.collect::<Vec<_>>())
}

fn run(cluster: &TestCluster, options: &str, script: &str) -> Finished {
    finish(&mut lock(cluster, options, script))
}

/// Starts one in the background, and waits until its script has come to `READY`.
fn start(cluster: &TestCluster, options: &str, script: &str) -> (Child, u32) {
    let script = script.replace("READY", "echo $$ > new; mv new started");
    let child = lock(cluster, options, &script).stderr(Stdio::piped()).spawn().unwrap();
    let started = cluster.cwd().join("started");
    let pid = eventually("the command runs", PATIENCE, || {
        fs::read_to_string(&started).map_err(|error| error.to_string())
    });
    fs::remove_file(started).unwrap();
    (child, pid.trim().parse().unwrap())
}

fn tokens(cwd: &Path) -> Vec<u64> {
    let text = fs::read_to_string(cwd.join("tokens")).unwrap_or_default();
    text.lines().map(|line| line.parse().unwrap()).collect()
}

fn kill_9(child: &mut Child) {
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn one_command_runs_at_a_time_while_leaders_are_killed() {
    let mut cluster = TestCluster::start(3);
    let rivals = 3;
    let times = 8;
    let cwd = cluster.cwd().to_owned();
    let fighting: Vec<_> = (0..rivals)
        .map(|_| {
            let mut each: Vec<_> = (0..times).map(|_| lock(&cluster, "--ttl 60s", ALONE)).collect();
            thread::spawn(move || each.iter_mut().map(finish).collect::<Vec<_>>())
        })
        .collect();
    for round in 1..=2 {
        eventually("they take turns", PATIENCE, || match tokens(&cwd).len() {
            count if count >= round * 5 => Ok(()),
            count => Err(format!("{count} had it")),
        });
        let leader = cluster.wait_for_leader(PATIENCE);
        cluster.kill9(&leader);
        cluster.start_server(&leader);
    }
    for rival in fighting {
        for finished in rival.join().unwrap() {
            finished.expect(0);
        }
    }
    let tokens = tokens(&cwd);
    assert_eq!(tokens.len(), rivals * times);
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

#[test]
fn killing_the_holder_ends_its_command_and_frees_the_lock() {
    let cluster = TestCluster::start(1);
    let (mut holder, pid) =
        start(&cluster, "--ttl 6s", "echo $STORE_LOCK_TOKEN >> tokens; READY; exec sleep 1000");
    run(&cluster, "--wait 0", ALONE).expect(1).complains("the lock `job` is held by");
    kill_9(&mut holder);
    eventually("its command ends", PATIENCE, || match is_alive(pid) {
        true => Err("it runs".to_owned()),
        false => Ok(()),
    });
    run(&cluster, "", ALONE).expect(0);
    let tokens = tokens(cluster.cwd());
    assert!(tokens.len() == 2 && tokens[0] < tokens[1], "{tokens:?}");
}

#[test]
fn lock_forwards_signals_and_the_exit_code() {
    let cluster = TestCluster::start(1);
    run(&cluster, "", "exit 7").expect(7);
    run(&cluster, "", "kill -9 $$").expect(137);
    run(&cluster, "", "nothing-like-this 2>/dev/null").expect(127);
    for (kind, code) in [(Signal::SIGTERM, 15), (Signal::SIGUSR1, 10)] {
        let script = format!("trap 'exit {code}' {code}; READY; while :; do sleep 0.01; done");
        let (mut holder, _) = start(&cluster, "", &script);
        signal(holder.id(), kind);
        assert_eq!(holder.wait().unwrap().code(), Some(code));
    }
    // All have let go of it, and one that waits can be ended.
    let (mut holder, _) = start(&cluster, "", "READY; exec sleep 1000");
    let mut waiting = lock(&cluster, "", ALONE).stderr(Stdio::null()).spawn().unwrap();
    let queue = || cluster.client("get job.queue --value-only").out.len();
    let has = |bytes: usize| match queue() {
        found if found == bytes => Ok(()),
        found => Err(format!("{found} bytes")),
    };
    eventually("it waits", PATIENCE, || has(17));
    signal(waiting.id(), Signal::SIGINT);
    assert_eq!(waiting.wait().unwrap().code(), Some(130));
    has(0).unwrap();
    signal(holder.id(), Signal::SIGTERM);
    assert_eq!(holder.wait().unwrap().code(), Some(143));
    run(&cluster, "--wait 0", "true").expect(0);
    assert_eq!(cluster.client("get job.lock").code, 1, "it is released");
}

#[test]
fn lock_stays_held_while_other_items_are_removed() {
    let mut cluster = TestCluster::start_with(1, "-m 1 --evict lru");
    let script = "echo $STORE_LOCK_TOKEN >> tokens; READY; while [ -e tokens ]; do sleep 0.1; done";
    let (mut holder, _) = start(&cluster, "--ttl 10m", script);
    // The store may be electing its leader.
    let ask = |cluster: &TestCluster, line: &str| cluster.client(line);
    let held = ask(&cluster, "gets job.lock").expect(0).out;
    let value = "x".repeat(10_000);
    let fill: String =
        (0..600).map(|n| format!("set {n} 0 0 10000 noreply\r\n{value}\r\n")).collect();
    for (how, removal, reply) in [
        ("flush", "flush_all\r\n".to_owned(), "OK"),
        ("later flush", "flush_all 1\r\n".to_owned(), "OK"),
        ("prefix", "mx j\r\n".to_owned(), "HD"),
        ("whole key as prefix", "mx job/yarn.lock q\r\nmx job.lock\r\n".to_owned(), "HD"),
        ("eviction", fill + "mn\r\n", "MN"),
    ] {
        ask(&cluster, "set job/yarn.lock v1 --exptime 3600").expect(0);
        let mut store = Connection::open(cluster.lb_client()).unwrap();
        eventually(&format!("{how}: a user's key is no lock"), PATIENCE, || {
            assert_eq!(store.ask(&removal).unwrap(), reply);
            if how == "later flush" {
                // A repeated one would postpone it.
                eventually("it is due", PATIENCE, || is_gone(&mut store));
            }
            is_gone(&mut store)
        });
        run(&cluster, "--wait 0", ALONE).expect(1).complains("is held by");
        assert_eq!(ask(&cluster, "gets job.lock").out, held, "{how}");
    }
    // The log has the same result when it is applied again.
    cluster.kill9("srv-1");
    cluster.start_server("srv-1");
    assert_eq!(ask(&cluster, "gets job.lock").out, held);
    let first = tokens(cluster.cwd());
    fs::remove_file(cluster.cwd().join("tokens")).unwrap();
    assert_eq!(holder.wait().unwrap().code(), Some(0), "it has held the lock all the time");
    run(&cluster, "--ttl 10m --wait 0", ALONE).expect(0);
    assert!(first < tokens(cluster.cwd()));
}

/// Looks for the user's key, without making it a recently used one.
fn is_gone(store: &mut Connection) -> Result<(), String> {
    let reply = store.ask("mg job/yarn.lock u\r\n").unwrap();
    if reply == "EN" { Ok(()) } else { Err(reply) }
}

#[test]
fn lock_does_not_run_the_command_if_the_store_is_unreachable() {
    let here = tempfile::TempDir::new().unwrap();
    let began =
        finish(&mut command(client_program(), here.path(), &["lock", "job", "--", "touch", "ran"]));
    began.expect(3).complains("cannot reach the store");
    assert!(!here.path().join("ran").exists());
}
