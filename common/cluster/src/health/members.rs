//! [Health checks](super) of the leader, the voters, each server's replication state, and the load
//! balancers.
//!
//! Each check reads the cluster's [`Status`], in which `said` holds a server's last report. A
//! server's *trouble* is the single problem that it reports when it is unhealthy.

use model::limits::LEADER_UNREACHABLE_AFTER;

use super::finding::{Finding, Kind};
use crate::control::{LbState, ListedLb, Trouble};
use crate::status::{Said, Server, State, Status, Vote};

/// The time without a commit after which writes count as stalled. By then, they have missed their
/// default deadline.
const STALLED_AFTER_SECS: u64 = 5;

pub(super) fn check(status: &Status) -> Vec<Finding> {
    if status.cluster.is_none() {
        return vec![no_cluster(status)];
    }
    let unseen = check_unreachable_leader(status);
    // Do not also report an unreachable leader as down, because restarting it would be the wrong
    // advice.
    let is_explained = |name: &String| unseen.is_some() && status.leader.as_ref() == Some(name);
    let members = status.servers.iter();
    let members =
        members.filter(|(name, it)| it.vote != Some(Vote::Removed) && !is_explained(name));
    let mut found: Vec<_> = members
        .filter_map(|(name, it)| Some(check_server(status, name, it)?.with_node(name)))
        .collect();
    found.extend(unseen);
    found.extend(status.switchover.as_deref().map(unfinished_switchover));
    found.extend(check_voter_links(status));
    found.extend(status.load_balancers.iter().filter_map(|lb| check_lb_down(status, lb)));
    found.extend(
        [check_voter_count(status), check_majority(status), check_data_agreement(status)]
            .into_iter()
            .flatten(),
    );
    found
}

/// Reports a silent load balancer. The one that produced this status is exempt: it is evidently
/// running, even if the leader does not know that yet.
fn check_lb_down(status: &Status, lb: &ListedLb) -> Option<Finding> {
    let ListedLb { name, client, state, .. } = lb;
    let is_self = status.lb.as_ref().is_some_and(|own| (&own.name, &own.client) == (name, client));
    (*state == LbState::Silent && !is_self).then(|| {
        let cause =
            format!("the load balancer {name} at {client} is down, or cannot reach a leader");
        let advice = format!(
            "look at the end of its server.log, then start it: `store start {name}`; if it \
                 is permanently gone: `store removelb {name}`"
        );
        Finding::new(Kind::LbAway, cause, advice).with_node(name)
    })
}

fn no_cluster(status: &Status) -> Finding {
    let Some(lb) = &status.lb else {
        let advice = "start its load balancer, and as many servers as the load balancer expects";
        return Finding::new(Kind::NoCluster, "there is no cluster yet", advice);
    };
    let live = status.live().filter(|it| !it.2.standby_option).count();
    let expected = lb.expect;
    let peer = lb.peer;
    let advice = match live < expected {
        true => format!("add a server with `store addsrv --join {peer}`"),
        false => {
            "if this persists, each server's server.log says what it is waiting for".to_owned()
        }
    };
    let cause = format!("there is no cluster yet: {live} of {expected} servers have registered");
    Finding::new(Kind::NoCluster, cause, advice)
}

/// Reports a leader that other servers follow, but that the load balancer has not heard from for a
/// while. The delay avoids false alarms during a failover, when the followers briefly name a leader
/// that the load balancer cannot see.
fn check_unreachable_leader(status: &Status) -> Option<Finding> {
    let lb = status.lb.as_ref()?;
    let name = status.leader.as_ref()?;
    let leader = status.leader()?;
    let silent_ms = leader.said.as_ref().map_or(lb.uptime_secs * 1000, |said| said.heard_ms);
    let has_lasted = u128::from(silent_ms) >= LEADER_UNREACHABLE_AFTER.as_millis();
    if lb.leader_seen || leader.state.is_live() || !has_lasted {
        return None;
    }
    let (kind, relay) = match &lb.relay {
        Some(relay) => (Kind::LeaderRelayed, relay.as_str()),
        None => (Kind::LeaderUnreachable, "no server"),
    };
    let cause =
        format!("the leader {name} is unreachable from {}: {relay} relays requests to it", lb.name);
    let advice = format!("check what is blocking UDP between {} and {}", leader.peer, lb.peer);
    Some(Finding::new(kind, cause, advice).with_node(&lb.name))
}

/// Reports two live voters that both have no link to each other. One side's report is not enough,
/// because the other voter may have just started.
fn check_voter_links(status: &Status) -> Option<Finding> {
    let voters = || status.live().filter(|(_, it, _)| it.vote == Some(Vote::Voter));
    let misses = |said: &Said, peer: &Server| peer.id.is_some_and(|id| said.unlinked.contains(&id));
    voters().find_map(|(name, server, said)| {
        let (other_name, other, _) =
            voters().find(|(_, other, its)| misses(said, other) && misses(its, server))?;
        Some(Finding::new(
            Kind::VotersUnlinked,
            format!(
                "{name} and {other_name} are running, but cannot reach each other: a \
                     failover may fail"
            ),
            format!("check what is blocking UDP between {} and {}", server.peer, other.peer),
        ))
    })
}

/// Returns the most important finding about one server.
fn check_server(status: &Status, name: &str, server: &Server) -> Option<Finding> {
    match server.state {
        State::Silent => return Some(server_down(status, name, false)),
        State::Stopped => return Some(server_down(status, name, true)),
        State::Live | State::Fresh => {}
    }
    let said = server.said.as_ref()?;
    if let Some(trouble) = said.trouble {
        let cause = format!("{name} has a problem: {}", trouble.name());
        return Some(Finding::new(Kind::ServerTrouble, cause, remedy(trouble)));
    }
    if server.standby {
        return None;
    }
    if server.vote != Some(Vote::Voter) {
        let advice = match status.voters() {
            (0, ..) => "it needs the cluster's data from a voter, but no voter is in contact",
            _ => "it will vote once it has caught up; if this persists, look at its server.log",
        };
        return Some(Finding::new(
            Kind::ServerJoining,
            format!("{name} does not vote yet"),
            advice,
        ));
    }
    let entries = entries_behind(said, status.leader()?.said.as_ref()?)?;
    Some(Finding::new(
        Kind::ServerBehind,
        format!("{name} is {entries} entries behind the leader"),
        "do not stop another server now; if this persists, compare its disk and network \
             with those of the other servers",
    ))
}

fn server_down(status: &Status, name: &str, was_stopped: bool) -> Finding {
    let (how, first) = match was_stopped {
        true => ("it was stopped", ""),
        false => ("it is silent", "look at the end of its server.log, then "),
    };
    let place = status.host_of(name).map_or_default(|ip| format!("on its host, {ip}: "));
    let cause = format!("{name} is down: {how}");
    // If another server has taken over the name, `removesrv` would remove that successor, so do not
    // suggest it. The leader removes the old server by itself.
    let shares_name = name.contains('#');
    let name = name.split('#').next().unwrap_or_default();
    let mut advice = format!("{place}{first}start it: `store start {name}`");
    if status.is_on_several_hosts() && !shares_name {
        advice += &format!("; if another host has replaced that one: `store removesrv {name}`");
    }
    Finding::new(Kind::ServerAway, cause, advice)
}

/// Returns how many entries a server is behind the leader, or `None` if it is keeping up.
///
/// A server counts as behind if it has not applied what the leader had committed several seconds
/// ago. Comparing the two current indexes would be misleading, because the server and the leader
/// made their reports at different times.
fn entries_behind(said: &Said, leader: &Said) -> Option<u64> {
    let entries = leader.commit_index.saturating_sub(said.applied_index);
    let is_behind = said.applied_index < leader.condition.earlier_commit_index?;
    is_behind.then_some(entries)
}

/// Returns the advice for a server that reports `trouble`.
fn remedy(trouble: Trouble) -> &'static str {
    match trouble {
        Trouble::DataDiffer | Trouble::Repairing => {
            "it is fetching its data again: keep the other servers running"
        }
        Trouble::DiskFull => "free up space on its disk: the server resumes automatically",
        Trouble::OverQuota => "raise its user's disk quota: the server resumes automatically",
        Trouble::ReadOnly => {
            "check the kernel's messages about its disk, and remount the disk read-write"
        }
        Trouble::TooManyFiles => "raise its limit of open files (ulimit -n) and restart it",
        Trouble::NoMemory => "free memory on its machine, or raise its limit",
        Trouble::NoPermission => "give its user write permission on its directory",
        Trouble::DiskFails => "its server.log names the disk's error; replace the disk",
        Trouble::NoCheckpoint => "free up space on its disk: until then, its log keeps growing",
        Trouble::SlowDisk => "find out what else is using its disk",
        Trouble::SlowCpu => "find out what else is using its CPUs, or raise its CPU limit",
        Trouble::SlowNetwork => "check its machine for packet loss or a saturated network link",
    }
}

/// Returns advice for adding a server. In a multi-host cluster, the advice is not a ready-made
/// command, because the operator must first choose a host without a server. Two voters on the same
/// host would fail together.
fn add_server_advice(status: &Status) -> String {
    if !status.is_on_several_hosts() {
        return "add a server with `store addsrv`".to_owned();
    }
    let lb = status.lb.as_ref().map_or_default(|lb| format!(" {}", lb.peer));
    format!(
        "start a server on a host where none runs (to add a new one, use addsrv with \
             --cip, --sip and --join{lb})"
    )
}

fn unfinished_switchover(to: &str) -> Finding {
    Finding::new(
        Kind::SwitchoverUnfinished,
        format!("the switchover to {to} is not finished: writes may need both regions"),
        "the leader finishes it once these servers are running and have caught up; to go \
             back, switch over to the former voters: see `store switchover --help`",
    )
}

fn check_voter_count(status: &Status) -> Option<Finding> {
    let (_, voters, _) = status.voters();
    let wanted = status.wanted_voters.filter(|wanted| (1..*wanted).contains(&voters))?;
    Some(Finding::new(
        Kind::FewerVoters,
        format!("the cluster has only {voters} of the {wanted} voters that are wanted"),
        format!(
            "{}, or accept fewer with `store config set voters {voters}`",
            add_server_advice(status)
        ),
    ))
}

/// Checks whether a majority can commit writes, and whether it still could if one more server
/// failed.
fn check_majority(status: &Status) -> Option<Finding> {
    let (live, all, needed) = status.voters();
    let Some(leader) = &status.leader else { return Some(no_leader(status)) };

    // Writes fail if the leader cannot write its log, or if too few other voters can.
    let cannot_write = |said: &Said| said.trouble.is_some_and(prevents_writing);
    let unable = status.live().filter(|(_, it, _)| it.vote == Some(Vote::Voter));
    let unable: Vec<_> = unable.filter(|it| cannot_write(it.2)).map(|(name, ..)| name).collect();
    let able = live - unable.len();
    if unable.contains(&leader.as_str()) || (able < needed && !unable.is_empty()) {
        return Some(Finding::new(
            Kind::WritesRefused,
            format!("writes fail, because the log cannot be written at {}", unable.join(", ")),
            format!("fix the problems on these servers: writes need {needed} of {all} voters"),
        ));
    }
    if let Some(stalled) = check_stalled_commits(status, leader) {
        return Some(stalled);
    }

    // A memory-only server accepts no peers, so advising to add a server would not help.
    if status.live().any(|(.., said)| said.condition.memory_only) {
        let cause = format!(
            "{leader} has its data in memory only: the data is lost when its process exits"
        );
        let advice =
            "to make the data durable, start it with --appendonly yes, without --memory-only";
        return Some(Finding::new(Kind::NoSpareServer, cause, advice));
    }

    // Report a cluster that has no voter to spare.
    (able <= needed).then(|| {
        let state = if unable.is_empty() { "are live" } else { "can write" };
        let outlook = match able < needed {
            // The leader is about to step down, or only the load balancer has lost the others.
            true => format!("unless the leader reaches {needed}, no writes are accepted"),
            false => "if one more fails, no writes are accepted".to_owned(),
        };
        Finding::new(
            Kind::NoSpareServer,
            format!("{able} of {all} voters {state}: {outlook}"),
            match able < all {
                true => format!("bring the others back, or {}", add_server_advice(status)),
                false => {
                    format!("three servers survive the loss of one: {}", add_server_advice(status))
                }
            },
        )
    })
}

/// Reports a leader that commits nothing even though no server reports a cause.
fn check_stalled_commits(status: &Status, leader: &str) -> Option<Finding> {
    let (.., said) = status.live().find(|(name, ..)| *name == leader)?;
    let secs = said.condition.commit_stalled_secs;
    (secs >= STALLED_AFTER_SECS).then(|| {
        Finding::new(
            Kind::WritesStalled,
            format!(
                "writes are waiting, but the leader {leader} has committed nothing for {secs} s"
            ),
            "check for hung disks, and for dropped UDP packets between the servers",
        )
    })
}

/// Returns whether `trouble` keeps a server from writing its log. A server that is repairing its
/// data cannot lead, but can still write.
fn prevents_writing(trouble: Trouble) -> bool {
    trouble.prevents_leading() && trouble != Trouble::Repairing
}

fn no_leader(status: &Status) -> Finding {
    let (live, all, needed) = status.voters();
    if status.servers.values().all(|server| server.id.is_none()) {
        let advice = "no server with the cluster's data is in contact: start these servers, and \
             check that they can reach the load balancers over UDP; if their directories are \
             lost, put them back, or create a new cluster from a backup with `store restore`";
        return Finding::new(Kind::NoLeader, "no leader is known", advice);
    }
    if all == 0 || !status.has_all_reports() {
        let advice = "more than half of the voters must be running, and must be able to reach each \
             other and the load balancers over UDP";
        return Finding::new(Kind::NoLeader, "no leader is known", advice);
    }
    let cause =
        format!("no server leads: {live} of {all} voters are live, and a leader needs {needed}");
    let advice = match live < needed {
        true if all == 1 => {
            "start the only voter; if its directory is lost, create a new cluster from a backup \
                 with `store restore`"
        }
        true => {
            "start the others; only if they are permanently lost, use `store recover` to \
                 create a new single-server cluster"
        }
        false => "an election takes a moment; if this persists, look at each server's server.log",
    };
    Finding::new(Kind::NoLeader, cause, advice)
}

fn check_data_agreement(status: &Status) -> Option<Finding> {
    status.live().any(|(.., said)| said.condition.data_disagree).then(|| {
        Finding::new(
            Kind::DataDisagree,
            "the servers hold different data, and no majority agrees",
            "keep all servers running, write a backup, and compare the servers with `store \
                 keystore`: the cause is a bug or faulty memory",
        )
    })
}
