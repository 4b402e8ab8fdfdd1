//! Orders of operators. The leader carries them out if that is safe, or says why not.

use std::time::Duration;

use cluster::control::{HandOver, Incarnation, MemberInfo, MemberRecord, Order, OrderOutcome};
use cluster::ids::FolderId;
use raft::{Change, NodeId, PeerStatus, Suffrage};

use super::{HEARD_LATELY, MIN_VOTERS, Members, info_bytes, is_heard, is_there, name_of};
use crate::requests::{Driver, Now};

impl Members {
    /// Carries out an operator's order, or says why not. `incarnations` are those that the load
    /// balancer knows.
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
            Order::Remove { server, only_look: true, .. } => look(driver, now, server),
            Order::Remove { server, force, .. } => {
                self.remove(driver, now, server, *force, incarnations)
            }
            Order::Transfer { to } => hand_over(driver, now, to.as_deref()),
            // The replica or the load balancer carries these out.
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

    fn remove(
        &self,
        driver: &mut Driver,
        now: Now,
        server: &str,
        force: bool,
        incarnations: &[(FolderId, Incarnation)],
    ) -> OrderOutcome {
        let record = match meant(driver, now, server) {
            Ok(record) => record,
            // An operator who writes `#ID` means exactly that member, and is told that it is gone.
            Err(outcome) if server.starts_with('#') => return outcome,
            Err(outcome) => return or_removed(driver, server, outcome),
        };
        let (id, name) = (NodeId(record.id.0), record.info.name.clone());
        if id == driver.node().id() {
            return OrderOutcome::Refused(format!(
                "{name} leads: hand over first with `store transfer`, then remove it"
            ));
        }
        let status = driver.node().status();
        let voters = status.membership.voters().filter(|voter| *voter != id).count();
        if status.membership.is_voter(id) && !force {
            match few_voters(now, id, voters, &status.peers) {
                Some(FewVoters::For(why)) => {
                    return OrderOutcome::Refused(format!(
                        "without {name} {why}; --force removes it all the same"
                    ));
                }
                Some(FewVoters::Perhaps) => {
                    let leader = &driver.process().info.name;
                    let why = format!(
                        "{leader} has just become the leader, and has not heard a \
                        majority yet"
                    );
                    return OrderOutcome::Pending(why);
                }
                None => {}
            }
        }
        let info = info_bytes(&self.with_newest_incarnation(&record, incarnations));
        match driver.node_mut().change(now.mono_us, Change::Dismiss { id, info }) {
            Ok(_) => {
                tracing::info!(server = id.0, name, force, "removed at an operator's request");
                removes(record)
            }
            Err(error @ raft::ChangeError::LastVoter(_)) => {
                OrderOutcome::Refused(error.to_string())
            }
            Err(error) => OrderOutcome::Pending(error.to_string()),
        }
    }

    /// The record of a member with its newest known incarnation. The operator means the process
    /// that runs, even if the membership has not recorded its incarnation yet.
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
            info.incarnation.into_iter().chain(self.incarnations.heard(NodeId(record.id.0)));
        info.incarnation = heard.chain(known).max_by_key(|incarnation| incarnation.count);
        info
    }
}

/// Finds the member that a removal would concern, and changes nothing.
fn look(driver: &Driver, now: Now, server: &str) -> OrderOutcome {
    match meant(driver, now, server) {
        Ok(record) => removes(record),
        Err(outcome) => or_removed(driver, server, outcome),
    }
}

/// The member that a removal concerns, else the answer to the operator.
pub(super) fn meant(driver: &Driver, now: Now, server: &str) -> Result<MemberRecord, OrderOutcome> {
    let found = find(&driver.roster().in_force(), server);
    // Until a removal is committed it may be undone, so the name may still mean the removed member.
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

/// If no member has this name, the removal may already be done, and only its answer was lost. Of
/// several removed servers with this name, the last one counts.
fn or_removed(driver: &Driver, server: &str, outcome: OrderOutcome) -> OrderOutcome {
    match (find(&driver.roster().dismissed(), server).pop(), outcome) {
        (Some(record), OrderOutcome::Unknown(_)) => removes(record),
        (_, outcome) => outcome,
    }
}

fn removes(record: MemberRecord) -> OrderOutcome {
    let MemberRecord { id, info: MemberInfo { folder, name, .. }, .. } = record;
    OrderOutcome::Removes { id, folder, name }
}

fn hand_over(driver: &mut Driver, now: Now, to: Option<&str>) -> OrderOutcome {
    let status = driver.node().status();
    let there = |peer: &&PeerStatus| is_heard(now, peer, HEARD_LATELY);
    let (to, name) = match to {
        Some(server) => {
            let mut found = find(&driver.roster().in_force(), server);
            if found.len() > 1 {
                // The operator does not mean a dead server of that name.
                found.retain(|member| is_live(driver, now, member));
            }
            match &found[..] {
                [record] => (NodeId(record.id.0), record.info.name.clone()),
                _ => match &find(&driver.roster().in_force(), server)[..] {
                    [] => return unknown(driver, server),
                    several => return ambiguous(driver, now, server, several),
                },
            }
        }
        None => {
            let voters = status.peers.iter().filter(|peer| peer.suffrage == Suffrage::Voter);
            match voters.filter(there).max_by_key(|peer| peer.matched) {
                Some(peer) => (peer.id, name_of(driver, peer.id)),
                None => return OrderOutcome::Refused("no other voter was heard lately".to_owned()),
            }
        }
    };
    if to == driver.node().id() {
        return OrderOutcome::Done(format!("{name} leads"));
    }
    if !status.peers.iter().filter(there).any(|peer| peer.id == to) {
        return OrderOutcome::Refused(format!(
            "{name} was not heard lately: start it first, or name another server"
        ));
    }
    if driver.roster().is_standby(to) {
        return OrderOutcome::Refused(format!(
            "{name} is a standby: it can lead only after a switchover, see `store switchover --help`"
        ));
    }
    if !status.membership.is_voter(to) {
        return OrderOutcome::Refused(format!("{name} is a learner: it can lead once it votes"));
    }
    match driver.local.transfer(now, Some(to), HandOver::Operator) {
        Ok(()) => OrderOutcome::HandsOver(name),
        Err(raft::TransferError::InProgress { to }) => {
            OrderOutcome::Pending(format!("leadership goes to {}", name_of(driver, to)))
        }
        Err(error) => OrderOutcome::Refused(error.to_string()),
    }
}

/// The members with this name, else the member with this id. `#5` is always an id, since no name
/// contains `#`.
fn find(members: &[MemberRecord], server: &str) -> Vec<MemberRecord> {
    let named = |member: &&MemberRecord| member.info.name == server;
    let found: Vec<_> = members.iter().filter(named).cloned().collect();
    if !found.is_empty() {
        return found;
    }
    let id = server.strip_prefix('#').unwrap_or(server).parse().ok();
    members.iter().filter(|member| Some(member.id.0) == id).cloned().collect()
}

pub(super) fn is_live(driver: &Driver, now: Now, member: &MemberRecord) -> bool {
    let id = NodeId(member.id.0);
    let peers = driver.node().status().peers;
    id == driver.node().id()
        || peers.iter().any(|peer| peer.id == id && is_there(now, peer, HEARD_LATELY))
}

/// Reports several members with one name, for example a lost server and its successor.
fn ambiguous(driver: &Driver, now: Now, server: &str, several: &[MemberRecord]) -> OrderOutcome {
    let each = several.iter().map(|member| match is_live(driver, now, member) {
        true => format!("#{} (live)", member.id.0),
        false => format!("#{} (silent)", member.id.0),
    });
    let each: Vec<_> = each.collect();
    let (count, each) = (several.len(), each.join(" and "));
    OrderOutcome::Refused(format!(
        "{count} members are called {server}: {each}; name one by its id, in quotes because of the #"
    ))
}

fn unknown(driver: &Driver, server: &str) -> OrderOutcome {
    let members = driver.roster().in_force();
    let names: Vec<_> = members.iter().map(|member| &*member.info.name).collect();
    OrderOutcome::Unknown(format!(
        "no member is called {server}, or has that id: there are {}",
        names.join(", ")
    ))
}

/// The reason against the removal of the voter `leaving`, if there is one. `voters` is the number
/// that would remain, and `peers` are the leader's.
pub(super) fn few_voters(
    now: Now,
    leaving: NodeId,
    voters: usize,
    peers: &[PeerStatus],
) -> Option<FewVoters> {
    if voters < MIN_VOTERS {
        let why = format!("only {voters} server would vote: the next loss would stop the cluster");
        return Some(FewVoters::For(why));
    }
    let stays = |peer: &&PeerStatus| peer.suffrage == Suffrage::Voter && peer.id != leaving;
    // The leader counts, too.
    let count = |is: fn(Now, &PeerStatus, Duration) -> bool| {
        1 + peers.iter().filter(stays).filter(|peer| is(now, peer, HEARD_LATELY)).count()
    };
    let (there, perhaps) = (count(is_there), count(is_heard));
    if there > voters / 2 {
        None
    } else if perhaps > voters / 2 {
        Some(FewVoters::Perhaps)
    } else {
        Some(FewVoters::For(format!(
            "{there} of the {voters} remaining voters would be live, which is not a majority"
        )))
    }
}

/// The reason why a voter should stay.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum FewVoters {
    For(String),
    /// The leader is so new that it has not heard the others yet.
    Perhaps,
}
