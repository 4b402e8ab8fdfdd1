//! Tests `store shards spread`, and its audit of the requests that would then fail.

use std::process::Stdio;
use std::thread;
use std::time::Instant;

use support::cluster::PATIENCE;
use support::eventually;
use support::memcached::Connection;
use support::process::{self, Finished, Said};
use support::resp::{ask_all, pipeline};

use super::moves::losses::change_layout;
use super::{CROSS_SLOT, Deployment};

/// Runs `store shards spread`, and calls `work` once its audit has begun.
fn spread_during(deployment: &Deployment, time: &str, work: impl FnOnce()) -> Finished {
    let began = Instant::now();
    let args = ["shards", "spread", "--watch", time];
    let mut command = process::command(process::store_program(), deployment.0.cwd(), &args);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let said = Said::by(&mut child);
    said.wait_for("Watching the requests");
    work();
    let out = Vec::from_iter(std::iter::from_fn(|| said.next())).join("\n");
    let ended = child.wait_with_output().unwrap();
    let err = String::from_utf8(ended.stderr).unwrap();
    Finished { code: ended.status.code().unwrap(), out, err, took: began.elapsed() }
}

#[test]
fn audit_names_the_requests_that_would_fail_and_their_clients() {
    let deployment = Deployment::with_three_databases();
    let [mut worker, mut watcher, mut client] = [2, 1, 1].map(|shard| deployment.connect(shard));
    worker.expect(&[("CLIENT SETNAME sidekiq", "+OK")]);
    worker.send(pipeline("BRPOP queue:high queue:low 0")).unwrap();
    watcher.send(pipeline("XREAD BLOCK 0 STREAMS changes:config $")).unwrap();
    eventually("the worker waits", PATIENCE, || {
        let clients = deployment.connect(2).ask("INFO clients");
        clients.contains("blocked_clients:1").ok_or(clients)
    });

    let refused = spread_during(&deployment, "5s", || {
        for _ in 0..3 {
            ask_all(&mut client, "MULTI; SADD queues a; LPUSH rq:a 1; EXEC");
        }
        ask_all(&mut client, "SORT queues BY weight:* ALPHA; MOVE absent 5; MGET a b");
        client.call(&["RENAME", "\x1b[2J`store up`", "b"]);
        // The script runs on another shard than that of its load balancer.
        let script = "return redis.call('GET', 'undeclared:1')";
        assert_eq!(deployment.connect(2).call(&["EVAL", script, "1", "a"]), "nil");
    });
    let table = refused.expect(1).complains("--force").err;
    let rows = Vec::from_iter(table.lines().map(|line| Vec::from_iter(line.split_whitespace())));
    let has_row = |cells: &[&str]| rows.iter().any(|row| cells.iter().all(|it| row.contains(it)));
    for cells in [
        &["1", "BRPOP", "sidekiq", "default", "queue:*"][..],
        &["XREAD", "changes:*"],
        &["3", "MULTI(SADD", "LPUSH)", "queues", "rq:*"],
        &["1", "SORT"],
        &["1", "MOVE", "absent"],
        &["1", "EVAL(GET)", "undeclared:*"],
        &["RENAME", r"\x1b[2J\x60store"],
    ] {
        assert!(has_row(cells), "{cells:?} in {table}");
    }
    assert!(!table.contains("MGET"), "{table}");
    assert_eq!(deployment.databases(), ["0-255", "none"]);
    client.expect(&[("LPUSH queue:low job", ":1")]);
    assert_eq!(worker.reply(), "[queue:low, job]");
}

#[test]
fn audit_passes_requests_that_keep_working() {
    let deployment = Deployment::with_three_databases();
    let mut worker = deployment.select(2, 3);
    worker.send(pipeline("BRPOP high low 0")).unwrap();
    let mut client = deployment.connect(2);
    let requests =
        "MSET foo 1 bar 2; MGET foo bar; MULTI; GET {a}1; GET {a}2; EXEC; EXISTS foo bar";
    let mut before = String::new();
    deployment.select(1, 0).expect(&[("SET nightly.lock other", "+OK")]);
    let spread = spread_during(&deployment, "5s", || {
        deployment.0.client("lock nightly --wait 500ms -- true").complains("nightly");
        before = ask_all(&mut client, requests);
        let script = "return redis.call('GET', '{foo}:other')";
        assert_eq!(client.call(&["EVAL", script, "1", "foo"]), "nil");
    });
    spread.expect(0).says("No request would fail").says("Moving 8192 slots");
    assert_eq!(deployment.databases(), ["1-255", "none"]);
    assert_eq!(ask_all(&mut client, requests), before);
    client.expect(&[("RENAME foo bar", CROSS_SLOT)]);
}

#[test]
fn audit_fails_if_a_load_balancer_restarts_or_is_unreachable() {
    let deployment = Deployment::with_three_databases();
    let home = &deployment.0;
    let restart = || _ = home.store("restart lb-1 --force --shard 2").expect(0);
    spread_during(&deployment, "1h", restart).expect(3).complains("could not be watched");
    home.store("stop lb-1 --shard 2").expect(0);
    home.store("shards spread --watch 1s").expect(3);
    home.store("start lb-1 --shard 2").expect(0);
    assert_eq!(deployment.databases(), ["0-255", "none"]);
}

#[test]
fn audit_needs_the_permission_to_monitor_all_keys() {
    let deployment = Deployment::start("");
    let start = || Connection::open(deployment.address(1)).unwrap().ask("stats audit start 1\r\n");
    assert!(start().unwrap().starts_with("STAT audit {"));
    for rules in ["-monitor", "+monitor resetkeys ~app:*"] {
        deployment.connect(1).expect(&[(&format!("ACL SETUSER default {rules}"), "+OK")]);
        assert!(start().unwrap().starts_with("CLIENT_ERROR"), "{rules}");
    }
}

#[test]
fn a_spread_that_only_one_shard_has_recorded_completes_without_another_audit() {
    let deployment = Deployment::with_three_databases();
    let home = &deployment.0;
    home.store("shards spread --force --dry-run").expect(0).says("Would move 8192 slots");
    assert_eq!(deployment.databases(), ["0-255", "none"]);
    change_layout(&deployment, 1, |layout| layout.is_whole = false).unwrap();
    home.store("shards move --database 0 --to 2").expect(1).complains("is spread");
    let finished = (1..).find_map(|step| home.killed_at(step, "shards spread"));
    finished.unwrap().expect(0).says("already spread").says("8192-16383");
    deployment.expect_three_databases(2);
}

#[test]
fn concurrent_commands_leave_database_0_spread_with_all_its_keys() {
    let deployment = Deployment::with_three_databases();
    let home = &deployment.0;
    let lines =
        ["shards move --database 0 --to 2", "shards spread --force", "shards spread --force"];
    // A command may refuse because of another one, and can then be repeated.
    thread::scope(|scope| {
        for line in lines {
            scope.spawn(move || {
                let finished = home.store(line);
                assert!(finished.code <= 1, "{finished:?}");
            });
        }
    });
    home.store("shards spread --force").expect(0).says("0-8191").says("8192-16383");
    assert_eq!(deployment.databases(), ["1-255", "none"]);
    deployment.expect_three_databases(1);
}
