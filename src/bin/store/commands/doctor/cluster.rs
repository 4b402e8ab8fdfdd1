//! Checks the cluster: fetches its status, lists the findings about it, and compares the nodes'
//! clocks.

use cluster::health;
use cluster::status::{Balancer, Status};
use host::data_dir::{DataDir, Settings, last_exit};
use host::operator::{Cluster, query};
use host::output::{CommandResult, backup_schedule};

use super::{Finding, Grade, LocalNode, network};
use crate::command_line::ClusterArgs;

const ABOUT: &str = "cluster";

/// Checks the cluster that the command line or the data directory identifies.
pub(super) fn check(
    args: &ClusterArgs,
    data_dir: &DataDir,
    nodes: &[LocalNode],
) -> CommandResult<Vec<Finding>> {
    let mut findings = Vec::new();

    // Report the nodes that left a note about why they last exited.
    for (node, note) in last_exit::read_all(data_dir)? {
        let name = node.name.clone();
        findings.push(Finding::failed(&name, last_exit::format_lines(&[(node, note)]).trim_end()));
    }
    let names_lb = args.lbs.typed().is_some() || client_tools::lbs::of_environment() != Ok(None);
    if nodes.is_empty() && !names_lb {
        let advice = "`store up` starts one here, and --lb names one elsewhere";
        findings.push(Finding::hint(ABOUT, "no cluster is known here", advice));
        return Ok(findings);
    }
    let cluster = match Cluster::find(args) {
        Ok(cluster) => cluster,
        Err(failure) => {
            findings.push(Finding::failed(ABOUT, failure.message));
            return Ok(findings);
        }
    };

    // Ask a load balancer for the status, or else the servers. A fixed cluster (`store run`) has no
    // load balancer, so a missing reply is not a problem there.
    let status = match cluster.status() {
        Ok(status) => Some(status),
        Err(why) if !names_lb && nodes.iter().all(|local| local.pid.is_none()) => {
            let is_server = |local: &LocalNode| matches!(local.settings, Some(Settings::Server(_)));
            if nodes.iter().all(is_server) {
                // The directory has only servers, so their load balancers are on other hosts and
                // should have replied.
                findings.push(Finding::failed(ABOUT, why));
            }
            findings.push(no_running_nodes_hint(nodes));
            return Ok(findings);
        }
        Err(_) if cluster.is_fixed() => cluster.status_from_servers()?,
        Err(why) => {
            findings.push(Finding::failed(ABOUT, why));
            cluster.status_from_servers()?
        }
    };
    let mut health_findings = status.as_ref().map_or_else(Vec::new, health::findings);
    if let Some(lb) = status.as_ref().and_then(|status| status.lb.as_ref()) {
        health_findings.extend(other_lb_findings(&cluster, lb)?);
    }
    findings
        .extend(status.iter().flat_map(|status| findings_with_summaries(status, &health_findings)));
    findings.extend(network::check(data_dir, nodes, status.as_ref(), &health_findings)?);
    Ok(findings)
}

/// Returns the hint for a directory in which no node is running. This is not a problem, because the
/// nodes may have been stopped on purpose, or the machine may have just booted.
fn no_running_nodes_hint(nodes: &[LocalNode]) -> Finding {
    let is_fixed = |known: &LocalNode| matches!(known.settings, Some(Settings::Fixed(_)));
    let advice = match nodes.iter().any(is_fixed) {
        true => "start each node with the command that started it before",
        false => "`store up` starts them",
    };
    Finding::hint(
        ABOUT,
        "the nodes of this directory are not running, and no other node replies",
        advice,
    )
}

/// Collects the findings about all load balancers other than `asked`. Each must be queried, because
/// a load balancer's own state appears only in its own status.
fn other_lb_findings(cluster: &Cluster, asked: &Balancer) -> CommandResult<Vec<health::Finding>> {
    let mut others = cluster.clients().unwrap_or_default();
    others.retain(|address| *address != asked.client);
    // Load balancers that do not reply are reported by the network check.
    let answers = query::query_all(&others)?.into_iter().flatten();
    let own = |status: Status| {
        let name = status.lb.as_ref().filter(|lb| lb.peer != asked.peer).map(|lb| &lb.name);
        let mut findings = health::findings(&status);
        findings.retain(|finding| name.is_some() && finding.node.as_ref() == name);
        findings
    };
    Ok(answers.filter_map(|peer| peer.load_balancer().ok()).flat_map(own).collect())
}

/// Returns the findings of the cluster's health check. For each of the subjects cluster,
/// version and backups that has no such finding, appends a summary of its state.
fn findings_with_summaries(status: &Status, health_findings: &[health::Finding]) -> Vec<Finding> {
    let (live, voter_count, _) = status.voters();
    let leads = |leader| format!("{leader} leads, and {live} of {voter_count} voters are live");
    let summaries = [
        status.leader.as_ref().map(|leader| Finding::ok(ABOUT, leads(leader))),
        compare_versions(status),
        backup_schedule::describe(status).map(|text| Finding::ok("backups", text)),
    ];
    let has_no_finding =
        |summary: &Finding| health_findings.iter().all(|finding| finding.label() != summary.about);
    let summaries = summaries.into_iter().flatten().filter(has_no_finding);
    health_findings.iter().cloned().map(Finding::from).chain(summaries).collect()
}

/// Compares the version of this program with the first version that a node reports. One node is
/// enough: if the nodes' versions differ, the health check has its own finding, and the caller
/// drops this one.
fn compare_versions(status: &Status) -> Option<Finding> {
    let live = status.servers.values().filter(|server| server.state.is_live());
    let servers = live.filter_map(|server| Some(&server.said.as_ref()?.version));
    let theirs = status.lb.iter().map(|lb| &lb.version).chain(servers).next()?;
    let same = Finding::ok("version", format!("all nodes have {theirs}"));
    Some(match env!("CARGO_PKG_VERSION") {
        own if own == theirs => same,
        own => Finding {
            state: Grade::Hint,
            what: format!("{}, but this command has {own}", same.what),
            advice: Some("use the newer version for both: restart the nodes one at a time".into()),
            ..same
        },
    })
}

// Comparison of the nodes' clocks with this machine's clock.

/// The clock offset at which a problem is reported. Nodes report their time in whole seconds.
const MAX_CLOCK_OFFSET_MS: i64 = 1000;

/// The measured offset of a node's clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ClockOffset {
    /// The minimum number of milliseconds by which the node's clock is ahead of this machine's.
    /// Negative if it is behind.
    ahead_ms: i64,
}

impl ClockOffset {
    /// Computes the offset from a node's `stats`, which were requested at `sent_ms` and received at
    /// `replied_ms` by this machine's clock. The node's time is truncated to seconds, and was read
    /// at some point between those two moments. The result is the smallest offset that is
    /// consistent with that.
    pub(super) fn from_stats(
        stats: &[(String, String)],
        sent_ms: u64,
        replied_ms: u64,
    ) -> ClockOffset {
        let number = |wanted: &str| {
            let found = stats.iter().find(|(name, _)| name == wanted);
            found.and_then(|(_, value)| value.parse::<i64>().ok())
        };
        // A server reports the cluster's time and the offset of its own clock from that time.
        let own_ahead_ms = number("clock_ahead_ms").unwrap_or(0);
        let cluster_ahead_ms = number("clock_behind_ms").map(|it| it.saturating_sub(own_ahead_ms));
        let ahead_ms = number("time").map_or(0, |time_s| {
            let node_time_ms =
                time_s.saturating_mul(1000).saturating_sub(cluster_ahead_ms.unwrap_or(0));
            let offset_at_reply = node_time_ms - replied_ms.cast_signed();
            let offset_at_request = node_time_ms - sent_ms.cast_signed();

            // The node is certainly ahead if its time is later than the arrival of the reply. It is
            // certainly behind if even the end of its second precedes the request. At most one of
            // the two terms is nonzero.
            offset_at_reply.max(0) + offset_at_request.saturating_add(999).min(0)
        });
        ClockOffset { ahead_ms }
    }
}

/// Compares the clocks of all nodes that replied with this machine's clock.
pub(super) fn compare_clocks(clocks: &[(&str, ClockOffset)]) -> Option<Finding> {
    const ABOUT: &str = "clock";
    if clocks.is_empty() {
        return None;
    }
    let wrong = clocks.iter().filter(|(_, clock)| clock.ahead_ms.abs() >= MAX_CLOCK_OFFSET_MS);
    let wrong: Vec<_> = wrong
        .map(|(name, ClockOffset { ahead_ms })| {
            let way = if *ahead_ms > 0 { "ahead" } else { "behind" };
            format!("that of {name} is {} s {way}", ahead_ms.abs() / 1000)
        })
        .collect();
    Some(match wrong.is_empty() {
        true => Finding::ok(ABOUT, "all clocks agree, to the second"),
        false => Finding::problem(
            ABOUT,
            format!("the clocks differ from this machine's: {}", wrong.join(", ")),
            "synchronize the clocks of all hosts with chrony or systemd-timesyncd: key \
                 expiry depends on them",
        ),
    })
}

#[cfg(test)]
mod tests {
    use cluster::control::{MemberInfo, MemberRecord, Report, Role};
    use cluster::ids::{ClusterId, FolderId, ServerId};

    use super::super::Grade;
    use super::*;

    fn info(number: u16) -> MemberInfo {
        MemberInfo {
            folder: FolderId(number.into()),
            name: format!("srv-{number}"),
            peer: ([127, 0, 0, 1], 6000 + number).into(),
            client: ([127, 0, 0, 1], 7000 + number).into(),
            incarnation: None,
            standby: false,
        }
    }

    /// Returns the listed findings for a cluster of three voters, of which only those numbered in
    /// `live` have reported.
    fn states(live: &[u16], version: &str) -> Vec<String> {
        let member = |number: u16| MemberRecord {
            id: ServerId(number.into()),
            voter: true,
            info: info(number),
        };
        let report = |&number: &u16| Report {
            member: Some((ClusterId(1), ServerId(number.into()))),
            role: Role::Follower,
            leader: Some(ServerId(1)),
            members: (1..=3).map(member).collect(),
            version: version.to_owned(),
            ..Report::fresh(info(number), 1)
        };
        let status = Status::of_servers(&live.iter().map(report).collect::<Vec<_>>());
        let listed = findings_with_summaries(&status, &health::findings(&status)).into_iter();
        listed.map(|finding| format!("{} {:?}", finding.about, finding.state)).collect()
    }

    #[test]
    fn a_subject_is_ok_only_without_a_finding() {
        let own = env!("CARGO_PKG_VERSION");
        assert_eq!(states(&[1, 2, 3], own), ["cluster Ok", "version Ok"]);
        assert_eq!(states(&[1, 3], own), ["srv-2 Problem", "cluster Hint", "version Ok"]);
        assert_eq!(states(&[1, 2, 3], "0.0.9"), ["cluster Ok", "version Hint"]);
    }

    fn clock(stats: &[(&str, i64)], sent_ms: u64) -> ClockOffset {
        let stats: Vec<_> = stats.iter().map(|(a, b)| (a.to_string(), b.to_string())).collect();
        ClockOffset::from_stats(&stats, sent_ms, sent_ms + 1)
    }

    #[test]
    fn clock_offset_allows_for_rounding_to_seconds() {
        let ahead_ms = |time_s, sent_ms| clock(&[("time", time_s)], sent_ms).ahead_ms;
        assert_eq!([ahead_ms(5, 5_900), ahead_ms(5, 6_000), ahead_ms(9, 5_900)], [0, -1, 3_099]);
        let at = |ahead_ms| ClockOffset { ahead_ms };
        assert_eq!(
            compare_clocks(&[("srv-1", at(0)), ("srv-2", at(-999))]).unwrap().state,
            Grade::Ok
        );
        let wrong = compare_clocks(&[("srv-1", at(0)), ("srv-2", at(-3_100))]).unwrap();
        assert_eq!(wrong.state, Grade::Problem);
        assert!(wrong.what.ends_with("that of srv-2 is 3 s behind"), "{wrong:?}");
        assert_eq!(compare_clocks(&[]), None);
    }

    #[test]
    fn clock_offset_uses_the_server_clock_not_the_cluster_time() {
        let ahead_s = |time, behind, ahead| {
            let stats = [("time", time), ("clock_behind_ms", behind), ("clock_ahead_ms", ahead)];
            clock(&stats, 100_000).ahead_ms / 1000
        };
        assert_eq!([ahead_s(100, 0, 0), ahead_s(160, 60_000, 0)], [0, 0]);
        assert_eq!([ahead_s(100, 60_000, 0), ahead_s(100, 0, 60_000)], [-59, 59]);
    }
}
