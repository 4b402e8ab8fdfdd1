//! The cluster's time, and the nodes' clocks.
//!
//! The cluster's time follows the clocks of a majority, but never goes back. So if it is ahead of most
//! clocks, it is wrong itself. Otherwise, a clock that differs from it is.

use super::finding::{Finding, Kind};
use crate::status::{Condition, Status, Vote};

/// A clock may differ from the cluster's time by less than this.
const OFF_MS: u64 = 2000;

pub(super) fn check(status: &Status) -> Vec<Finding> {
    let (.., majority) = status.voters();
    let voters = status.live().filter(|(_, server, _)| server.vote == Some(Vote::Voter));
    let mut behind: Vec<_> = voters.map(|(.., said)| said.condition.clock_behind_ms).collect();
    behind.sort_unstable_by(|one, other| other.cmp(one));
    if let Some(ahead_ms) = behind.get(majority - 1).filter(|ms| **ms >= OFF_MS) {
        return vec![Finding::new(
            Kind::ClusterTimeOff,
            format!(
                "the cluster's time is {} s ahead of the servers' clocks, so TTLs stand still \
                 while all servers are down",
                ahead_ms / 1000
            ),
            "once the clocks of the hosts are right, set it back with `store reset-time`",
        )];
    }
    let servers = status.live().filter_map(|(name, _, said)| {
        let Condition { clock_ahead_ms, clock_behind_ms, .. } = said.condition;
        clock(name, clock_ahead_ms, clock_behind_ms)
    });
    servers.chain(balancer(status)).collect()
}

/// The load balancer's clock shows it if the clocks of all servers are wrong alike.
fn balancer(status: &Status) -> Option<Finding> {
    let (name, own_ms) = (&status.lb.as_ref()?.name, status.at_ms);
    let times = status.live().map(|(.., said)| said);
    let times = times.filter_map(|it| Some(it.condition.time_ms?.saturating_add(it.heard_ms)));
    // A server whose loop stands still repeats its last report.
    let time_ms = times.min_by_key(|time_ms| time_ms.abs_diff(own_ms))?;
    clock(name, own_ms.saturating_sub(time_ms), time_ms.saturating_sub(own_ms))
}

fn clock(name: &str, ahead_ms: u64, behind_ms: u64) -> Option<Finding> {
    let (off_ms, way) = (ahead_ms, "ahead of").max((behind_ms, "behind"));
    let seconds = off_ms / 1000;
    let cause =
        format!("the clocks differ: that of {name} is {seconds} s {way} the cluster's time");
    let advice =
        "let chrony or systemd-timesyncd set the clocks of all hosts: items expire by them";
    (off_ms >= OFF_MS).then(|| Finding::new(Kind::ClockOff, cause, advice).at(name))
}
