//! The step of a fault test that grows the cluster into three shards, moves slots between them,
//! repairs a mishap of the third shard, and removes the added shards again.
//!
//! With `cluster-clients`, adding the shards spreads database 0, and the clients follow redirections.
//! Otherwise the database first moves as a whole, and the clients' hosts forward their requests.

use super::lost_shards;
use crate::hosts::access::{PORT, ask};
use crate::hosts::guide;
use crate::hosts::run::{Run, ensure};
use crate::hosts::volume::shell;

/// Adds 8 MB of keys, so that a move lasts long enough to be disturbed.
const BALLAST: &str = "EVAL for\ti=1,8000\tdo\tredis.call('SET',i,string.rep('x',1000))end 0";

/// Counts the keys of [`BALLAST`]. For a client without a cluster mode, the database must be whole.
const COUNT_BALLAST: &str =
    "EVAL local\tn=0\tfor\ti=1,8000\tdo\tn=n+redis.call('EXISTS',i)end\treturn(n) 0";

pub(super) fn reshard(run: &mut Run) {
    let voters = run.site.voters();
    let ips = Vec::from_iter(voters.iter().map(|host| run.site.hosts[*host].ip));
    run.wait("the ballast", |run| run.redis(voters[0], BALLAST));
    let add = format!("add {0}:6380 {0}:6381", ips[0]);

    // The operator adds the shards before they run, and then names the wrong host.
    let early = run.types(voters[0], &format!("store shards {add} --wait 1s"));
    assert!(early.is_err_and(|output| output.contains("is not ready")));
    let wrong = run.types(voters[1], &format!("store shards add {}:6379", ips[2]));
    assert!(wrong.is_err_and(|output| output.contains("the same cluster")));

    for number in [2, 3] {
        start_shard(run, number, &voters, "");
    }
    operate(run, &format!("{add} --wait 30s"));
    if !run.site.setup.cluster_clients {
        for to in [2 + run.dice.below(2), 1 + run.dice.below(3)] {
            operate(run, &format!("move --database 0 --to {to}"));
            await_ballast(run, COUNT_BALLAST);
        }
        operate(run, "spread --force");
    }
    for _ in 0..2 {
        let to = 1 + run.dice.below(3);
        operate(run, &format!("move --key list --key jobs --slots 0-2000 --to {to}"));
    }
    // Drain the third shard, and leave some of the keys on the second one for the final removal.
    operate(run, "move --slots 0-8191 --to 1");
    operate(run, "move --slots 8192-16383 --to 2");
    assert_only_cluster_clients_are_redirected(run);
    lost_shards::play(run);
    operate(run, "remove --above 1");

    (2..=4).for_each(|number| stop_shard(run, number));
    if run.site.setup.cluster_clients {
        await_ballast(run, COUNT_BALLAST);
    } else {
        let keys = Vec::from_iter((1..=8000).map(|key| key.to_string()));
        await_ballast(run, &format!("EXISTS {}", keys.join(" ")));
    }
}

/// Waits until the command `line` counts all keys of [`BALLAST`].
fn await_ballast(run: &mut Run, line: &str) {
    run.wait("all keys are there", |run| {
        let count = run.redis(run.site.voters()[0], line)?;
        ensure(count == ":8000", || count)
    });
}

/// Reads a key of the second shard at the hosts of the first.
fn assert_only_cluster_clients_are_redirected(run: &mut Run) {
    for host in run.site.voters() {
        let is_redirected = run.wait("the host redirects or forwards", |run| {
            let mut connection = run.site.access.log_in(run.site.hosts[host].ip, PORT)?;
            match ask(&mut connection, "EXISTS {a}") {
                Err(error) if error.starts_with("-MOVED ") => Ok(true),
                reply => reply.map(|_| false),
            }
        });
        assert_eq!(is_redirected, run.site.setup.cluster_clients);
    }
}

/// Starts `hosts` of the cluster in the directory `shard-NUMBER`, whose voters are on the machines of
/// the first shard's voters.
pub(super) fn start_shard(run: &mut Run, number: u16, hosts: &[usize], options: &str) {
    let site = &mut run.site;
    let ips = Vec::from_iter(site.voters().iter().map(|host| site.hosts[*host].ip));
    let line = guide::shard(number, &ips, &site.setup, site.access.password().as_deref());
    let line = format!("{line} {options}");
    for &host in hosts {
        site.note_at(host, &line);
        shell(&site.hosts[host].volume.path, &format!("mkdir -p shard-{number}"));
        site.hosts[host].add_shard(number, line.clone());
    }
}

/// Kills all hosts of the cluster in the directory `shard-NUMBER`.
pub(super) fn stop_shard(run: &mut Run, number: u16) {
    run.site.note(&format!("all hosts of shard-{number} are killed"));
    run.site.hosts.iter_mut().for_each(|host| _ = host.stop_shard(number));
}

/// Runs `store shards` until it succeeds. The first attempt meets a fault, and perhaps a slip: the
/// operator interrupts it, cancels it, or runs it on two hosts at once.
fn operate(run: &mut Run, arguments: &str) {
    let line = format!("store shards {arguments}");
    let hosts = run.shuffled(run.site.voters());
    let first = run.spawn(hosts[0], &line);
    run.idle_up_to(1500);
    run.strike(&[]);
    match run.dice.below(4) {
        0 => drop(first),
        slip => {
            let second = [None, None, Some("store shards cancel"), Some(&line)][slip as usize];
            if let Some(second) = second {
                let _ = run.types(hosts[1], second);
            }
            let outcome = run.finish(first);
            run.site.note(&format!("   {:.400}", format!("{outcome:?}")));
        }
    }
    run.faults.end_all(&mut run.site);
    run.wait("the command succeeds when it is repeated", |run| run.types(hosts[2], &line));
    run.await_service(&hosts);
    run.await_writes(5);
}
