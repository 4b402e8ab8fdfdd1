//! The mishaps that can befall the third of three shards, and the operator's repairs. They are the
//! counterparts of the simulator's disasters and races.
//!
//! Some of them lose keys, so the third shard has only the slot of [`KEY`] while they happen.

use super::shards::{start_shard, stop_shard};
use crate::hosts::access::ask;
use crate::hosts::run::{Run, ensure};
use crate::hosts::volume::shell;

/// A key whose slot has no other key of the run.
const KEY: &str = "token";

/// The client ports of the third shard, and of a restored copy in the directory `shard-4`.
const PORT: u16 = 6381;
const PORT_OF_COPY: u16 = 6382;

/// Plays one mishap. The third shard must own no slots. Afterward, it may have been removed.
pub(super) fn play(run: &mut Run) {
    let voters = run.site.voters();
    run.wait("a write", |run| run.redis(voters[0], &format!("SET {KEY} 1")));
    let mut mishaps: Vec<fn(&mut Run)> = vec![race_removal, lose_target, lose_disks, restore];
    // The certificate does not cover the standbys' addresses.
    if !run.site.standbys().is_empty() && !run.site.setup.tls {
        mishaps.push(recover);
    }
    run.dice.pick(&mishaps).unwrap()(run);
    run.await_service(&voters);
}

fn move_line() -> String {
    format!("store shards move --key {KEY} --to 3")
}

/// Repeats a command on the first voter until it succeeds.
fn repeat(run: &mut Run, line: &str) {
    run.wait(line, |run| run.types(run.site.voters()[0], line));
}

/// Repeats `store shards form`, with the third shard at `port` of `host`.
fn form(run: &mut Run, host: usize, port: u16, options: &str) {
    let [first, third] = [run.site.voters()[0], host].map(|host| run.site.hosts[host].ip);
    repeat(run, &format!("store shards form {first}:6379 {first}:6380 {third}:{port} {options}"));
}

#[track_caller]
fn assert_reply(run: &mut Run, line: &str, expected: &str) {
    let reply = run.wait("the slot is served", |run| run.redis(run.site.voters()[0], line));
    assert_eq!(reply, expected, "{line}");
}

/// Sends `line` to the third shard's port of each voter until that refuses it with `CLUSTERDOWN`.
/// Unless the shard `may_serve` at first, the command must never succeed.
fn await_refusal(run: &mut Run, line: &str, may_serve: bool) {
    for host in run.site.voters() {
        run.wait("the cluster refuses keys", |run| {
            let connection = run.site.access.log_in(run.site.hosts[host].ip, PORT);
            let reply = connection.and_then(|mut it| ask(&mut it, line));
            assert!(
                may_serve || reply.is_err(),
                "a cluster that is no shard ran {line}: {reply:?}"
            );
            let is_refused = reply.as_ref().is_err_and(|error| error.starts_with("-CLUSTERDOWN"));
            ensure(is_refused, || format!("{reply:?}"))
        });
    }
}

/// One operator removes the shard while another moves a slot to it.
fn race_removal(run: &mut Run) {
    let hosts = run.shuffled(run.site.voters());
    let mut lines = [move_line(), "store shards remove 3".to_owned()];
    lines.rotate_left(run.dice.below(2) as usize);
    let first = run.spawn(hosts[0], &lines[0]);
    run.idle_up_to(200);
    let outcomes = [run.types(hosts[1], &lines[1]), run.finish(first)];
    if outcomes.iter().flatten().any(|output| output.contains("Shard 3 is removed")) {
        stop_shard(run, 3);
    }
    repeat(run, "store shards cancel");
    assert_reply(run, &format!("GET {KEY}"), "1");
}

/// The shard dies during a move to it, and is removed.
fn lose_target(run: &mut Run) {
    let moving = run.spawn(run.site.voters()[0], &move_line());
    run.idle_up_to(400);
    stop_shard(run, 3);
    drop(moving);
    repeat(run, "store shards remove --above 2 --accept-loss");
    assert_reply(run, &format!("SET {KEY} 2"), "+OK");
}

/// All hosts of the shard start with empty disks, and replace it.
fn lose_disks(run: &mut Run) {
    repeat(run, &move_line());
    stop_shard(run, 3);
    let voters = run.site.voters();
    voters.iter().for_each(|host| _ = shell(&run.site.hosts[*host].volume.path, "rm -r shard-3"));
    let has_directive = run.dice.one_in(2);
    start_shard(run, 3, &voters, if has_directive { "--cluster-enabled yes" } else { "" });
    await_refusal(run, &format!("GET {KEY}"), !has_directive);
    form(run, voters[0], PORT, "--replace 3");
    assert_reply(run, &format!("SET {KEY} 2 NX"), "+OK");
}

/// The shard is restored on other ports and readmitted. The original then starts again.
fn restore(run: &mut Run) {
    repeat(run, &move_line());
    let voters = run.site.voters();
    run.wait("a backup of all shards", |run| {
        shell(&run.site.hosts[voters[0]].volume.path, "rm -rf all");
        run.types(voters[0], "store backup all")
    });
    run.types(voters[0], "store restore all/shard-3.backup --dir shard-4").unwrap();
    start_shard(run, 4, &voters, "");
    // The copy's servers choose their ports while the original still holds its own.
    for &host in &voters {
        let line = "find shard-4 -path '*/srv-*/settings.json' | grep .";
        run.wait("the copy has its ports", |run| run.types(host, line));
    }
    stop_shard(run, 3);
    form(run, voters[0], PORT_OF_COPY, "--readmit");

    start_shard(run, 3, &voters, "");
    await_refusal(run, &format!("SET {KEY} 2"), false);
    stop_shard(run, 3);
    assert_reply(run, &format!("GET {KEY}"), "1");
}

/// A slot moves while the shard's standby lags. The shard is lost, and the standby is recovered and
/// readmitted. The source must take the slot back.
fn recover(run: &mut Run) {
    let (voters, standby) = (run.site.voters(), run.shuffled(run.site.standbys())[0]);
    start_shard(run, 3, &[standby], "--standby");
    let ip = run.site.hosts[standby].ip;
    let find_server = "find shard-3 -maxdepth 2 -type d -name 'srv-*'";
    run.wait("the standby has the layout", |run| {
        let copy = format!("store backup standby.backup --from $({find_server})");
        shell(&run.site.hosts[standby].volume.path, "rm -f standby.backup");
        // Only a host that has the layout can list the slots, or forward a read to another shard.
        let probe = if run.site.setup.cluster_clients { "CLUSTER SLOTS" } else { "LLEN list" };
        let reply = ask(&mut run.site.access.log_in(ip, PORT)?, probe)?;
        ensure(reply != ":0", || reply)?;
        run.types(standby, &copy)
    });
    let line = run.site.hosts[standby].stop_shard(3).expect("the standby runs");

    // The move cannot end while the standby is down.
    let moving = run.spawn(voters[0], &move_line());
    run.wait("the third shard serves the slot", |run| {
        let ip = run.site.hosts[voters[0]].ip;
        // A read alone proves nothing, because the host may forward it to the source.
        let status = run.json(voters[0], &format!("status --lb {ip}:{PORT}"))?;
        let third = &status["shards"][2];
        let has_slot = third["slots"].as_array().is_some_and(|ranges| !ranges.is_empty());
        ensure(has_slot, || third.to_string())?;
        ask(&mut run.site.access.log_in(ip, PORT)?, &format!("GET {KEY}"))
    });
    stop_shard(run, 3);
    drop(moving);
    let recovery = format!("store recover $({find_server}) --i-understand-data-may-be-lost");
    run.types(standby, &recovery).unwrap();
    run.site.hosts[standby].add_shard(3, line);
    form(run, standby, PORT, "--readmit");
    assert_reply(run, &format!("GET {KEY}"), "1");
}
