//! Injects all kinds of faults at once into real processes under load, then verifies every reply.
//!
//! A seed chooses faults on three independent tracks:
//!
//! | track | faults |
//! | --- | --- |
//! | network | two halves; one direction only; the leader isolated; a load balancer cut off from the leader; two parts that share one server |
//! | processes | `kill -9` of a server, of the leader, of all servers at once, of a load balancer; SIGSTOP; a stop and a start |
//! | operator | a lost disk, `addsrv` of one more server, `removesrv` and its return, `transfer` |
//!
//! Faults last from 60 ms to 3.5 s and overlap. All are reverted, except a lost disk. No further
//! disk is lost and no server is removed until all servers vote again.
//!
//! Meanwhile, clients of every node send pipelined reads and writes to shared keys in both
//! protocols, and record every request with its time. The [workload](crate::workload) runs
//! alongside them. Once the faults stop, every node must store a value and every server must vote
//! within seconds. The test then checks the following:
//!
//! - Every server's data matches the replies that the workload received.
//! - The history of each key is linearizable. After `outcome unknown` or a broken connection, a
//!   write may take effect once, at any later time, or never. After `not executed` it must not.
//! - No two increments of a counter returned the same number, and a later one never returned a
//!   lower number. Each counter equals its acknowledged increments, plus at most those with an
//!   unknown outcome.
//! - Clients of a load balancer that was cut off from the leader still got replies, provided that
//!   no other fault was active.
//! - Each `cas` token belongs to one value, all keystores print the same contents, no process
//!   exited on its own, and every reply is a documented one.
//!
//! On failure, the test prints the seed, a timeline, and the history around the first unexplained
//! reply. It keeps all directories, logs and the complete history.
//!
//! When run as root, each node gets its own network namespace, which allows arbitrary partitions.
//! Otherwise the test skips network faults and reports that.
//!
//! `STORE_CHAOS_SECONDS=600 STORE_CHAOS_SERVERS=5 STORE_CHAOS_SEED=7` selects a longer run.
//! `STORE_CHAOS_OPTIONS='--reads lease --dead-after 2s'` passes extra options to the servers.

use std::sync::Arc;
use std::time::Duration;

use support::cluster::PATIENCE;
use support::eventually;
use support::memcached::Connection;
use support::network::Network;
use support::places::undisturbed;

use crate::nemesis::Nemesis;
use crate::nemesis::arena::{Arena, Life, Node, Topology};
use crate::nemesis::clients::{COUNTERS, Clients, Target};
use crate::nemesis::history::{History, Op};
use crate::nemesis::log::Log;
use crate::nemesis::stalls::Stalls;
use crate::nemesis::verdict;
use crate::options::{FREQUENT_CHECKPOINTS, variable};
use crate::workload::Workload;

/// Clients of each load balancer; a server has one.
const CLIENTS_OF_LB: usize = 2;

/// The parameters of a run.
#[derive(Debug)]
struct Run {
    seed: u64,
    length: Duration,
    topology: Topology,
}

impl Run {
    fn from_environment() -> Run {
        let options = variable("STORE_CHAOS_OPTIONS", String::new());
        Run {
            seed: variable("STORE_CHAOS_SEED", 1),
            length: Duration::from_secs(variable("STORE_CHAOS_SECONDS", 20)),
            topology: Topology {
                lbs: variable("STORE_CHAOS_LBS", 2),
                servers: variable("STORE_CHAOS_SERVERS", 3),
                // So servers that come back are sent snapshots.
                options: format!("{FREQUENT_CHECKPOINTS} {options}"),
            },
        }
    }
}

/// A cluster that serves, with counters at 0.
fn start(run: &Run) -> Arena {
    let places = Arena::places(&run.topology);
    let network = Network::create_or_skip(places, "partitions; all else is played on loopback");
    let mut arena = Arena::new(&run.topology, network);
    for number in 0..arena.spare() {
        arena.start(number);
    }
    eventually("a cluster of voters", PATIENCE, || arena.whole());
    for counter in COUNTERS {
        eventually("a counter at 0", PATIENCE, || {
            let stored = Connection::open(arena.nodes[0].client_address())
                .and_then(|mut connection| connection.set(counter, "0"));
            match stored.as_deref() {
                Ok("STORED") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }
    arena
}

fn targets(arena: &Arena) -> Vec<Target> {
    let mut targets = Vec::new();
    for node in &arena.nodes[..arena.spare()] {
        let name = node.name.clone();
        let address = node.client_address();
        let is_lb = node.is_lb;
        for _ in 0..if is_lb { CLIENTS_OF_LB } else { 1 } {
            targets.push(Target { name: name.clone(), address, is_lb });
        }
    }
    targets
}

/// Injects the faults, and waits until the cluster has recovered.
fn break_and_heal(run: &Run, arena: &mut Arena, log: &mut Log) {
    Nemesis::new(arena, log, run.seed).play(run.length);
    match verdict::wait_for_service(arena, log) {
        Ok(took) => log.note(&format!("every node serves again after {took:?}")),
        Err(why) => log.wrong(&why),
    }
    match verdict::wait_until_whole(arena, log) {
        Ok(took) => log.note(&format!("every server votes again after {took:?}")),
        Err(why) => log.wrong(&why),
    }
}

/// Plays the faults under the workload, and checks it at every server.
fn play_workload(run: &Run, arena: &mut Arena, log: &mut Log) -> Result<(), String> {
    let nodes: Vec<_> = arena.nodes[..arena.spare()].iter().map(Node::client_address).collect();
    let mut workload = Workload::start(&nodes);
    // Each writer adds a round after the faults.
    let without_faults = workload.rounds() + nodes.len();
    workload.during(|| break_and_heal(run, arena, log))?;
    println!("{workload}");
    if workload.rounds() == without_faults {
        return Err("a kind of write was never acknowledged between the faults".to_owned());
    }
    let servers = arena.servers(Life::Runs).into_iter();
    workload.check(&Vec::from_iter(servers.map(|number| arena.nodes[number].client_address())))
}

/// Plays the whole run. Returns the history, and notes all problems in the log.
fn play(run: &Run, arena: &mut Arena, log: &mut Log, history: &Arc<History>) -> Vec<Op> {
    let targets = targets(arena);
    let stalls = Stalls::watch(history);
    let clients = Clients::start(history, &targets, run.seed);
    if let Err(why) = play_workload(run, arena, log) {
        log.wrong(&why);
    }
    clients.finish();
    log.stalled(&stalls.finish());
    let ops = history.take();
    if let Err(why) = verdict::read_everything(arena, history, &ops) {
        log.wrong(&why);
    }
    match verdict::compare_keystores(arena) {
        Ok(items) => log.note(&format!("all keystores print the same {items} items")),
        Err(why) => log.wrong(&why),
    }
    let ops = [ops, history.take()].concat();
    for why in verdict::unserved(&ops, &targets, log) {
        log.wrong(&why);
    }
    verdict::tell(&ops, &targets, log);
    ops
}

#[test]
fn replies_stay_consistent_under_random_faults() {
    let _machine = undisturbed();
    let run = Run::from_environment();
    println!("{run:?}");
    let mut arena = start(&run);
    let history = Arc::new(History::new());
    let mut log = Log::new(&history);
    let ops = play(&run, &mut arena, &mut log, &history);
    let mut wrong = verdict::judge(&ops);
    wrong.splice(0..0, std::mem::take(&mut log.wrong));
    println!("What the nemesis did:\n{}", log.text());
    if wrong.is_empty() {
        return;
    }
    let kept = arena.keep();
    let all: Vec<_> = ops.iter().map(ToString::to_string).collect();
    let _ = std::fs::write(kept.join("history"), all.join("\n"));
    drop(arena);
    panic!(
        "seed {}: {}\n\nDirectories, logs and the whole history: {}",
        run.seed,
        wrong.join("\n\n"),
        kept.display()
    );
}
