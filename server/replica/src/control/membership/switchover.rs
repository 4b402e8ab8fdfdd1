//! A planned move of the voters: the chosen members vote, and all others become standbys.
//!
//! ```text
//! voters   A B C  ->  A B C D  ->  ..  ->  A B C D E F  ->  B C D E F  ->  ..  ->  D E F
//! leader   A                               A, then D                               D
//! ```
//!
//! Each step changes one member, so no committed entry is lost. The operator repeats the order, and whoever
//! leads finds the next step from the membership alone. So it continues after any interruption.

use cluster::control::{HandOver, MemberRecord, OrderOutcome};
use raft::{NodeId, PeerState};

use super::MIN_VOTERS;
use super::operator::{is_live, meant};
use super::standbys::{LagMeter, require_format};
use crate::requests::{Driver, Now};

/// A server with more lag gets no vote yet: commits that need it would wait for so long.
const MAX_LAG_MS: u64 = 1_000;

/// Takes the next step. Returns the names of the voters once none is left.
///
/// # Errors
/// What the operator is told until then.
pub(crate) fn step(
    now: Now,
    to: &[String],
    force: bool,
    driver: &mut Driver,
    lags: &LagMeter,
) -> Result<Vec<String>, OrderOutcome> {
    if !driver.node().is_leader() {
        return Err(OrderOutcome::Pending(format!("{} does not lead", driver.process().info.name)));
    }
    let named: Vec<MemberRecord> =
        to.iter().map(|it| meant(driver, now, it)).collect::<Result<_, _>>()?;
    let members = driver.roster().in_force();
    let (chosen, others): (Vec<_>, Vec<_>) = members.iter().partition(|it| named.contains(it));
    if chosen.is_empty() {
        return Err(OrderOutcome::Refused(ask_for_names(&members)));
    }
    if chosen.len() < MIN_VOTERS && members.len() > MIN_VOTERS && !force {
        return Err(OrderOutcome::Refused(format!(
            "only {} would vote, so its loss would stop the cluster: name all servers that shall vote, or add --force",
            chosen[0].info.name
        )));
    }
    require_format(driver, now).map_err(OrderOutcome::Pending)?;
    if let Some(why) = chosen.iter().find_map(|member| unfit(now, member, driver, lags)) {
        return Err(OrderOutcome::Pending(why));
    }
    if members != driver.roster().committed() {
        return Err(OrderOutcome::Pending(COMMITTING.to_owned()));
    }
    if let Some(member) = chosen.iter().find(|member| !member.voter) {
        return Err(assign(now, member, false, driver));
    }
    if others.iter().any(|member| member.id.0 == driver.node().id().0) {
        return Err(hand_over(now, chosen[0], driver));
    }
    // The silent ones first, so that the live voters stay a majority.
    let left = others.iter().filter(|member| !member.info.standby);
    match left.min_by_key(|member| is_live(driver, now, member)) {
        Some(member) => Err(assign(now, member, true, driver)),
        None => Ok(chosen.iter().map(|member| member.info.name.clone()).collect()),
    }
}

/// What the operator is told between two steps.
pub(crate) const COMMITTING: &str = "each step waits for a majority";

/// Without names, a second run of the command would move the voters back.
fn ask_for_names(members: &[MemberRecord]) -> String {
    let standbys = members.iter().filter(|member| member.info.standby);
    let names: Vec<&str> = standbys.map(|member| member.info.name.as_str()).collect();
    match names.is_empty() {
        true => "name the servers that shall vote; the cluster has no standby".to_owned(),
        false => format!("name the servers that shall vote; the standbys are {}", names.join(" ")),
    }
}

/// Why the cluster must not rely on this member now.
fn unfit(now: Now, member: &MemberRecord, driver: &Driver, lags: &LagMeter) -> Option<String> {
    let name = &member.info.name;
    if !is_live(driver, now, member) {
        return Some(format!("waiting for {name}, which does not answer the leader"));
    }
    let peer = driver.node().status().peers.into_iter().find(|peer| peer.id.0 == member.id.0)?;
    let keeps_up = peer.state == PeerState::Replicate
        && lags.lag_of(&peer, driver).is_some_and(|lag| lag.ms <= MAX_LAG_MS);
    (!keeps_up).then(|| format!("waiting for {name} to catch up"))
}

fn assign(now: Now, member: &MemberRecord, standby: bool, driver: &mut Driver) -> OrderOutcome {
    let change = driver.roster().assignment_of(member, standby);
    if driver.node_mut().change(now.mono_us, change).is_err() {
        return OrderOutcome::Pending(COMMITTING.to_owned());
    }
    let (name, role) = (&member.info.name, if standby { "standby" } else { "voter" });
    tracing::info!(server = member.id.0, name, "becomes a {role} at an operator's request");
    OrderOutcome::Pending(format!("{name} becomes a {role}"))
}

fn hand_over(now: Now, to: &MemberRecord, driver: &mut Driver) -> OrderOutcome {
    // This fails while a transfer is under way.
    let _ = driver.local.transfer(now, Some(NodeId(to.id.0)), HandOver::Operator);
    OrderOutcome::Pending(format!("leadership goes to {}", to.info.name))
}
