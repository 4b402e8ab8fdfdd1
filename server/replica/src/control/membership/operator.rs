//! Executes operators' *orders* about the membership on the leader, and refuses unsafe ones with an
//! explanation. An order is an administrative request, such as removing a server or transferring
//! leadership.

use std::time::Duration;

use cluster::control::{HandOver, Incarnation, MemberInfo, MemberRecord, Order, OrderOutcome};
use cluster::ids::FolderId;
use raft::{Change, NodeId, PeerStatus, Suffrage};

use super::{
    LIVENESS_WINDOW, MIN_VOTERS, Members, encode_raft_info, member_name, was_alive_within,
    was_heard_within,
};
use crate::requests::{Driver, Now};

impl Members {
    /// Executes an operator's order, or returns why it cannot. `incarnations` are the incarnations
    /// known to the load balancer.
    pub fn operate(
        &self,
        driver: &mut Driver,
        now: Now,
        operation: &Order,
        incarnations: &[(FolderId, Incarnation)],
    ) -> OrderOutcome {
        if !driver.node().is_leader() {
            let name = driver.process().info.name.clone();
            return OrderOutcome::Pending(format!("{name} does not lead"));
        }
        match operation {
            Order::Remove { server, only_look: true, .. } => preview_removal(driver, now, server),
            Order::Remove { server, force, .. } => {
                self.remove(driver, now, server, *force, incarnations)
            }
            Order::Transfer { to } => hand_over(driver, now, to.as_deref()),
            // These orders are handled by the replica or the load balancer.
            Order::BackUp
            | Order::Switchover { .. }
            | Order::RemoveLb { .. }
            | Order::ResetTime
            | Order::Configure { .. }
            | Order::ReadSettings
            | Order::Introduce { .. } => {
                OrderOutcome::Refused("not an order about members".to_owned())
            }
        }
    }

    /// Proposes the removal of `server`, which is a name or an ID. Unless `force` is set, a voter
    /// is removed only if enough live voters would remain.
    fn remove(
        &self,
        driver: &mut Driver,
        now: Now,
        server: &str,
        force: bool,
        incarnations: &[(FolderId, Incarnation)],
    ) -> OrderOutcome {
        let record = match resolve_member(driver, now, server) {
            Ok(record) => record,
            // `#ID` refers to exactly one member, so report that it no longer exists.
            Err(outcome) if server.starts_with('#') => return outcome,
            Err(outcome) => return or_removed(driver, server, outcome),
        };
        let id = NodeId(record.id.0);
        let name = record.info.name.clone();
        if driver.node().membership().voters().all(|voter| voter == id) {
            return OrderOutcome::Refused(format!(
                "{name} is the only voter, and a cluster needs at least one: to replace it, \
                 first add a server with `store addsrv`; to stop the cluster, use `store down`"
            ));
        }
        if id == driver.node().id() {
            return OrderOutcome::Refused(format!(
                "{name} leads: move the leadership with `store transfer`, then remove it"
            ));
        }
        let status = driver.node().status();
        let voters = status.membership.voters().filter(|voter| *voter != id).count();
        if status.membership.is_voter(id) && !force {
            match check_voter_removal(now, id, voters, &status.peers) {
                Some(RemovalObjection::TooFewVoters(why)) => {
                    return OrderOutcome::Refused(format!(
                        "without {name}, {why}; --force removes it anyway"
                    ));
                }
                Some(RemovalObjection::LivenessUnknown) => {
                    let leader = &driver.process().info.name;
                    let why = format!(
                        "{leader} has just become the leader, and has not heard from a \
                             majority yet"
                    );
                    return OrderOutcome::Pending(why);
                }
                None => {}
            }
        }
        let info = encode_raft_info(&self.with_newest_incarnation(&record, incarnations));
        match driver.node_mut().change(now.mono_us, Change::Dismiss { id, info }) {
            Ok(_) => {
                tracing::info!(server = id.0, name, force, "removed at an operator's request");
                removal_outcome(record)
            }
            Err(error @ raft::ChangeError::LastVoter(_)) => {
                OrderOutcome::Refused(error.to_string())
            }
            Err(error) => OrderOutcome::Pending(error.to_string()),
        }
    }

    /// Returns a member's info with its newest known incarnation, which identifies the latest start
    /// of its server. The removal must apply to the process that is running now, even if the
    /// membership has not recorded that start yet.
    fn with_newest_incarnation(
        &self,
        record: &MemberRecord,
        incarnations: &[(FolderId, Incarnation)],
    ) -> MemberInfo {
        let mut info = record.info.clone();
        let heard = incarnations
            .iter()
            .filter(|(folder, _)| *folder == info.folder)
            .map(|(_, incarnation)| *incarnation);
        let known =
            info.incarnation.into_iter().chain(self.incarnations.claimed_by(NodeId(record.id.0)));
        info.incarnation = heard.chain(known).max_by_key(|incarnation| incarnation.count);
        info
    }
}

/// Returns the member that a removal would affect, without changing anything.
fn preview_removal(driver: &Driver, now: Now, server: &str) -> OrderOutcome {
    match resolve_member(driver, now, server) {
        Ok(record) => removal_outcome(record),
        Err(outcome) => or_removed(driver, server, outcome),
    }
}

/// Resolves a name or ID to a single member. On failure, returns the reply for the operator.
pub(super) fn resolve_member(
    driver: &Driver,
    now: Now,
    server: &str,
) -> Result<MemberRecord, OrderOutcome> {
    let found = find(&driver.roster().effective(), server);
    // An uncommitted removal may be rolled back, so the name may still refer to the removed member.
    let leaves = |old: &MemberRecord| found.iter().all(|member| member.id != old.id);
    if find(&driver.roster().committed(), server).iter().any(leaves) {
        return Err(OrderOutcome::Pending(format!("the removal of {server} is being committed")));
    }
    match &found[..] {
        [] => Err(unknown(driver, server)),
        [record] => Ok(record.clone()),
        several => Err(ambiguous(driver, now, server, several)),
    }
}

/// Turns an "unknown server" outcome into success if `server` was already removed, since the reply
/// to that removal may have been lost. If several removed servers have the name, uses the last one.
fn or_removed(driver: &Driver, server: &str, outcome: OrderOutcome) -> OrderOutcome {
    match (find(&driver.roster().dismissed(), server).pop(), outcome) {
        (Some(record), OrderOutcome::Unknown(_)) => removal_outcome(record),
        (_, outcome) => outcome,
    }
}

fn removal_outcome(record: MemberRecord) -> OrderOutcome {
    let MemberRecord { id, info: MemberInfo { folder, name, .. }, .. } = record;
    OrderOutcome::Removes { id, folder, name }
}

/// Transfers leadership to the named server or, if `to` is `None`, to the responsive voter with the
/// longest log.
fn hand_over(driver: &mut Driver, now: Now, to: Option<&str>) -> OrderOutcome {
    let status = driver.node().status();
    let is_responsive = |peer: &&PeerStatus| was_heard_within(now, peer, LIVENESS_WINDOW);
    let (to, name) = match to {
        Some(server) => {
            let mut found = find(&driver.roster().effective(), server);
            if found.len() > 1 {
                // If the name is ambiguous, assume that the operator means a live server.
                found.retain(|member| is_live(driver, now, member));
            }
            match &found[..] {
                [record] => (NodeId(record.id.0), record.info.name.clone()),
                _ => match &find(&driver.roster().effective(), server)[..] {
                    [] => return unknown(driver, server),
                    several => return ambiguous(driver, now, server, several),
                },
            }
        }
        None => {
            let voters = status.peers.iter().filter(|peer| peer.suffrage == Suffrage::Voter);
            match voters.filter(is_responsive).max_by_key(|peer| peer.matched) {
                Some(peer) => (peer.id, member_name(driver, peer.id)),
                None => {
                    return OrderOutcome::Refused(
                        "no other voter has responded recently".to_owned(),
                    );
                }
            }
        }
    };
    if to == driver.node().id() {
        return OrderOutcome::Done(format!("{name} leads"));
    }
    if !status.peers.iter().filter(is_responsive).any(|peer| peer.id == to) {
        return OrderOutcome::Refused(format!(
            "{name} has not responded recently: start it first, or name another server"
        ));
    }
    if driver.roster().is_standby(to) {
        return OrderOutcome::Refused(format!(
            "{name} is a standby: it can become the leader only after a switchover, see \
                 `store switchover --help`"
        ));
    }
    if !status.membership.is_voter(to) {
        return OrderOutcome::Refused(format!(
            "{name} is a learner: it can become the leader once it is a voter"
        ));
    }
    match driver.local.transfer(now, Some(to), HandOver::Operator) {
        Ok(()) => OrderOutcome::HandsOver(name),
        Err(raft::TransferError::InProgress { to }) => {
            OrderOutcome::Pending(format!("leadership goes to {}", member_name(driver, to)))
        }
        Err(error) => OrderOutcome::Refused(error.to_string()),
    }
}

/// Returns the members with this name or, if there are none, the member with this ID. `#5` is
/// always an ID, because names cannot contain `#`.
fn find(members: &[MemberRecord], server: &str) -> Vec<MemberRecord> {
    let named = |member: &&MemberRecord| member.info.name == server;
    let found: Vec<_> = members.iter().filter(named).cloned().collect();
    if !found.is_empty() {
        return found;
    }
    let id = server.trim_prefix('#').parse().ok();
    members.iter().filter(|member| Some(member.id.0) == id).cloned().collect()
}

pub(super) fn is_live(driver: &Driver, now: Now, member: &MemberRecord) -> bool {
    let id = NodeId(member.id.0);
    let peers = driver.node().status().peers;
    id == driver.node().id()
        || peers.iter().any(|peer| peer.id == id && was_alive_within(now, peer, LIVENESS_WINDOW))
}

/// Returns the refusal for a name that several members share, such as a lost server and its
/// successor.
fn ambiguous(driver: &Driver, now: Now, server: &str, several: &[MemberRecord]) -> OrderOutcome {
    let each = several.iter().map(|member| match is_live(driver, now, member) {
        true => format!("#{} (live)", member.id.0),
        false => format!("#{} (silent)", member.id.0),
    });
    let each: Vec<_> = each.collect();
    let count = several.len();
    let each = each.join(" and ");
    OrderOutcome::Refused(format!(
        "{count} members are called {server}: {each}; name one by its id, in quotes because of the #"
    ))
}

fn unknown(driver: &Driver, server: &str) -> OrderOutcome {
    let members = driver.roster().effective();
    let names: Vec<_> = members.iter().map(|member| &*member.info.name).collect();
    OrderOutcome::Unknown(format!(
        "no member is called {server} or has that id; the members are {}",
        names.join(", ")
    ))
}

/// Returns the objection to removing the voter `leaving`, if any. `voters` is the number of voters
/// that would remain, and `peers` are the leader's peers.
pub(super) fn check_voter_removal(
    now: Now,
    leaving: NodeId,
    voters: usize,
    peers: &[PeerStatus],
) -> Option<RemovalObjection> {
    if voters < MIN_VOTERS {
        let why = format!("only {voters} server would vote: the next loss would stop the cluster");
        return Some(RemovalObjection::TooFewVoters(why));
    }
    let is_remaining_voter =
        |peer: &&PeerStatus| peer.suffrage == Suffrage::Voter && peer.id != leaving;
    // Add one for the leader itself.
    let count = |check: fn(Now, &PeerStatus, Duration) -> bool| {
        1 + peers
            .iter()
            .filter(is_remaining_voter)
            .filter(|peer| check(now, peer, LIVENESS_WINDOW))
            .count()
    };
    // `alive` counts voters that have replied to a heartbeat sent within the window, which proves
    // that they were running. `heard` only requires a recent time of last contact. That proves
    // nothing, because a reply may have been delayed, and a new leader initializes the time to that
    // of its election. If only `heard` is a majority, the leader cannot tell yet whether enough
    // voters are live.
    let alive = count(was_alive_within);
    let heard = count(was_heard_within);
    if alive > voters / 2 {
        None
    } else if heard > voters / 2 {
        Some(RemovalObjection::LivenessUnknown)
    } else {
        Some(RemovalObjection::TooFewVoters(format!(
            "{alive} of the {voters} remaining voters would be live, which is not a majority"
        )))
    }
}

/// The reason why a voter should not be removed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum RemovalObjection {
    /// Too few voters, or too few live ones, would remain. Holds the explanation for the operator.
    TooFewVoters(String),
    /// A majority of the remaining voters may be live, but too few have proved it by replying to a
    /// recent heartbeat. This typically happens just after an election.
    LivenessUnknown,
}
