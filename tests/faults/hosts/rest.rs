//! Checks the invariants that must hold after a step and its faults have ended.

use std::collections::BTreeSet;

use serde_json::Value;
use support::process::assert_no_panic;

use super::run::{Run, ensure, without};

pub(super) fn check(run: &mut Run) {
    run.faults.end_all(&mut run.site);
    settle(run);
    let voters = run.site.voters();
    if voters.len() == 3 && run.dice.one_in(3) {
        run.site.note("any one host of a healthy cluster may fail");
        let victim = run.dice.pick(&voters).unwrap();
        run.site.kill(victim);
        run.await_service(&without(&voters, &[victim]));
        run.start(victim);
        settle(run);
    }
}

fn settle(run: &mut Run) {
    let hosts = run.site.running();
    hosts.iter().for_each(|host| run.await_ready(*host));
    run.await_service(&hosts);
    renew_certificate(run);
    for &host in &hosts {
        run.wait("the cluster is healthy", |run| {
            let status = run.json(host, "status")?;
            cure(run, host, &status)?;
            has_intended_roles(run, &status)
        });
        assert_no_panic(&run.site.hosts[host].output());
    }
    run.wait("all hosts name one master", |run| name_one_master(run));
    assert_no_intruder(run);
}

pub(super) fn assert_no_intruder(run: &Run) {
    for host in run.site.hosts.iter().filter(|host| host.runs()) {
        assert_eq!(run.site.access.intruder(host.ip), None, "a revoked login at {}", host.label);
    }
}

/// Ends the clients' work, and accounts for all jobs.
pub(super) fn check_jobs(run: &mut Run) {
    run.keep_clients_away(&run.site.running());
    // A job that has not reached its client may still be on its way back.
    run.wait("no job is lost or doubled", |run| {
        let queued = run.read_list(run.site.voters()[0], "jobs");
        run.clients.ledger().check_jobs(&queued)
    });
}

pub(super) fn findings(status: &Value) -> impl Iterator<Item = &Value> {
    status["findings"].as_array().into_iter().flatten()
}

/// Whether a finding says that the machine is slow, which is true of a busy one.
fn is_about_speed(finding: &Value) -> bool {
    finding["id"] == "server-trouble" && finding.to_string().contains("slow-")
}

/// Follows the advice of the findings that need an operator. `Ok` if there was no problem.
fn cure(run: &mut Run, host: usize, status: &Value) -> Result<(), String> {
    let problems = findings(status).filter(|it| it["severity"] != "hint" && !is_about_speed(it));
    let problems = Vec::from_iter(problems);
    for finding in &problems {
        let mut nodes = run.site.hosts.iter().flat_map(|it| [it.server(), it.load_balancer()]);
        let is_gone = nodes.all(|node| finding["node"] != node);
        let mut commands = finding["advice"].as_str().unwrap().split('`').skip(1).step_by(2);
        let mut advised =
            |word| commands.find(|it| it.contains(word)).ok_or_else(|| finding.to_string());
        match finding["id"].as_str().unwrap() {
            "pops-in-doubt" => run.redis(host, advised("DROP")?)?,
            "lb-away" | "server-away" if is_gone => run.types(host, advised("store remove")?)?,
            "rival-stopped" => run.types(host, advised("clear")?)?,
            _ => continue,
        };
    }
    ensure(problems.is_empty(), || Value::from_iter(problems.into_iter().cloned()).to_string())
}

/// The servers that have this vote in a status.
pub(super) fn servers_with(status: &Value, vote: &str) -> BTreeSet<String> {
    let servers = status["servers"].as_object().into_iter().flatten();
    servers.filter(|(_, it)| it["vote"] == vote).map(|(name, _)| name.clone()).collect()
}

fn has_intended_roles(run: &Run, status: &Value) -> Result<(), String> {
    for (vote, is_voter) in [("voter", true), ("learner", false)] {
        let hosts = run.site.hosts.iter().filter(|it| it.runs() && it.is_voter == is_voter);
        let found = servers_with(status, vote);
        ensure(found == hosts.map(|it| it.server()).collect(), || format!("{vote}s: {found:?}"))?;
    }
    Ok(())
}

fn name_one_master(run: &Run) -> Result<(), String> {
    let site = &run.site;
    let mut masters = BTreeSet::new();
    for host in site.hosts.iter().filter(|host| host.runs()) {
        if site.setup.sentinel {
            masters.insert(site.access.master(host.ip)?);
        }
        if site.setup.cluster_clients {
            masters.insert(site.access.owner_of_slots(host.ip)?);
        }
    }
    let votes = |ip| site.hosts.iter().any(|host| host.is_voter && host.ip == ip);
    ensure(masters.len() <= 1 && masters.iter().copied().all(votes), || format!("{masters:?}"))
}

/// A host that announces an address which its certificate lacks must say so. Then it gets a new one.
fn renew_certificate(run: &mut Run) {
    let setup = run.site.setup;
    let mut lacking = run.site.running();
    lacking.retain(|host| !run.site.certified.contains(&run.site.hosts[*host].ip));
    if !setup.tls || run.site.has_pods() || lacking.is_empty() {
        return;
    }
    for &host in &lacking {
        if setup.sentinel || setup.cluster_clients {
            run.wait("a finding about the certificate", |run| {
                let status = run.json(host, "status")?;
                let found =
                    findings(&status).any(|it| it["id"].to_string().contains("certificate"));
                ensure(found, || status["findings"].to_string())
            });
        }
        run.site.certified.push(run.site.hosts[host].ip);
    }
    run.site.issue_certificate();
    for host in lacking {
        run.stop(host);
        run.start(host);
        run.await_ready(host);
    }
}
