//! `store rebalance`: moves the items of several clusters to where twemproxy looks for them.

mod pools;
mod ring;

use std::time::Duration;

use base::input::{text_file, without_passwords};
use client::transfer::rebalance::{Plan, Prefer, RebalanceError, Report};
use client::{Access, Cluster, Options, lbs};
use host::operator::query::wait_for;
use host::output::{CommandResult, Failure, complain, say};
use ring::Ring;
use serde_json::json;

use crate::command_line::{Preferred, RebalanceArgs};

/// A failover of a cluster costs time, and nothing else.
const DEADLINE: Duration = Duration::from_secs(60);

/// Runs `store rebalance`.
pub(crate) fn run(args: &RebalanceArgs) -> CommandResult {
    let in_file = |why| Failure::usage(format!("{}: {why}", args.file.display()));
    let text = text_file::read(&args.file).map_err(|error| Failure::usage(error.to_string()))?;
    let chosen = pools::choose(&String::from_utf8_lossy(&text), args.pool.as_deref());
    let (placement, databases) = chosen.map_err(in_file)?;
    let ring = Ring::new(&placement).map_err(in_file)?;

    let mut plan = Plan::default();
    let owners = placement.servers.iter().map(|server| (&server.name, &server.address));
    for (name, address) in owners.chain(args.drain.iter().map(|address| (address, address))) {
        let access = args.access.read_for(&[address]).map_err(Failure::usage_of)?;
        let name = without_passwords(name).escape_debug().to_string();
        plan.clusters.push((name, connect(address, access)?));
    }
    plan.databases = databases;
    plan.is_dry_run = args.dry_run;
    plan.prefer = match args.prefer {
        None => Prefer::Neither,
        Some(Preferred::Owner) => Prefer::Owner,
        Some(Preferred::Misplaced) => Prefer::Misplaced,
    };
    let report = wait_for(plan.run(|key| ring.owner(key)))?.map_err(|error| failure(&error))?;
    for problem in &report.problems {
        complain!("store: {problem}");
    }
    match args.json {
        true => print_json(&plan, &report),
        false => print(&plan, &report),
    }
    exit_result(&report)
}

/// A client for the address that the proxy uses.
fn connect(address: &str, access: Access) -> CommandResult<Cluster> {
    let options = |access| Options { deadline: DEADLINE, access, ..Options::default() };
    if address.starts_with('/') {
        return Ok(Cluster::with_unix_socket(address, options(access)));
    }
    let addresses = lbs::resolve(address, lbs::CLIENT_PORT).map_err(Failure::usage)?;
    Ok(Cluster::with_servers(addresses, options(access)))
}

fn failure(error: &RebalanceError) -> Failure {
    let RebalanceError::Cluster { error: cause, .. } = error else {
        return Failure::usage(error.to_string());
    };
    let message = format!("{error}. No item is lost: run the command again when that is solved");
    if cause.is_refusal() { Failure::refused(message) } else { Failure::unreachable(message) }
}

fn print(plan: &Plan, report: &Report) {
    for (&(from, to), items) in &report.moved {
        say!("{} -> {}: {items} items", plan.clusters[from].0, plan.clusters[to].0);
    }
    let would = if plan.is_dry_run { "would be " } else { "" };
    say!("{} of {} items {would}moved.", report.moved.values().sum::<u64>(), report.items);
    if report.resolved > 0 {
        say!("{} conflicts {would}resolved by --prefer.", report.resolved);
    }
}

fn print_json(plan: &Plan, report: &Report) {
    let name = |at: usize| &plan.clusters[at].0;
    let moves = report.moved.iter();
    let moves =
        moves.map(|(&(from, to), n)| json!({"from": name(from), "to": name(to), "items": n}));
    let result = json!({
        "dry_run": plan.is_dry_run,
        "items": report.items,
        "moved": report.moved.values().sum::<u64>(),
        "moves": moves.collect::<Vec<_>>(),
        "resolved": report.resolved,
        "conflicts": report.conflicts,
        "failed": report.failed,
        "evicted": report.evicted,
        "misplaced": (!plan.is_dry_run).then_some(report.misplaced),
    });
    say!("{result}");
}

/// Fails unless every item is at its owner, or would be.
fn exit_result(report: &Report) -> CommandResult {
    let reasons = [
        (report.conflicts, "keys have two different items: choose with --prefer"),
        (report.failed, "items could not be moved"),
        (report.evicted, "moved items were evicted: raise their owners' memory limits (-m)"),
        (
            report.misplaced.saturating_sub(report.conflicts + report.failed),
            "items were misplaced during the move: stop the proxies, and run the command again",
        ),
    ];
    let reasons = reasons.iter().filter(|(count, _)| *count > 0);
    let reasons: Vec<_> = reasons.map(|(count, what)| format!("{count} {what}")).collect();
    if reasons.is_empty() { Ok(()) } else { Err(Failure::refused(reasons.join("; "))) }
}
