//! Decisions about membership: those of the leader, and a server's reactions to its load balancers.
//! Like the driver, this code is pure. The runtime carries the decisions out on sockets and files,
//! the simulator on virtual ones.
//!
//! A leader promotes learners that have caught up, removes voters that are gone, and carries out
//! the orders of operators if that is safe. Each change is an entry of the log. Only one can be
//! under way, and the core refuses others.
//!
//! Almost nothing is remembered here. If a change fails, this leader or the next one finds the
//! reason for it again when it next looks.

pub(super) mod balancers;
pub mod gate;
mod incarnations;
mod lb_ports;
mod operator;
pub(super) mod replacement;
pub(super) mod standbys;
pub(super) mod switchover;
#[cfg(test)]
mod tests;
pub(super) mod tracker;

use std::time::Duration;

use cluster::control::{
    Incarnation, MemberInfo, MemberRecord, Order, OrderOutcome, ToLb, ToServer,
};
use cluster::ids::{ClusterId, ServerId};
use cluster::incarnations::stale;
use raft::{Change, NodeId, PeerStatus, Status, Suffrage, Time};

use crate::requests::{Driver, Now};
use incarnations::HeardIncarnations;
use replacement::Replacements;

pub use crate::requests::{info_bytes, info_of};
pub use incarnations::{reached, stale_here};

/// A server counts as present if it was heard within this time.
const HEARD_LATELY: Duration = Duration::from_millis(1000);

/// After the removal of a silent voter, the cluster relies on voters that were alive within this
/// time. That is enough for several heartbeats and for a slow round trip. If `dead_after` is short,
/// half of it counts: whoever died when the silent one was last heard must not pass for alive.
const ALIVE_JUST_NOW: Duration = Duration::from_millis(500);

/// A silent learner stays for at least this time. It may have been admitted only now, and not know
/// it yet.
const LEARNER_GONE_AFTER: Duration = Duration::from_secs(5);

/// A learner that this leader has never heard stays for at least this time. It may be reading many
/// gigabytes under its new id. If it were removed, it would only be admitted again and read them
/// again. Meanwhile it costs one probe per heartbeat.
const LEARNER_NEVER_HEARD_FOR: Duration = Duration::from_secs(600);

/// Longer than any process runs.
const NEVER: Duration = Duration::from_secs(u32::MAX as u64);

/// The fewest voters that remain after a removal, unless an operator uses force.
const MIN_VOTERS: usize = 2;

/// The fewest voters of which any one may fail. By default, no silent voter is removed from so few:
/// when it returns, it may be needed for a majority.
const TOLERANT_VOTERS: usize = 3;

/// Takes care of a cluster's members while this server leads it.
#[derive(Debug)]
pub struct Members {
    dead_after: Duration,
    /// The fewest voters that remain after a removal for silence.
    kept_voters: usize,
    /// No member is ever removed. An address may pass from one to another while both are away.
    are_fixed: bool,
    incarnations: HeardIncarnations,
}

impl Members {
    /// `dead_after` is the silence after which a member is removed. Zero: never.
    pub fn new(dead_after: Duration) -> Self {
        Members {
            dead_after,
            kept_voters: TOLERANT_VOTERS,
            are_fixed: false,
            incarnations: HeardIncarnations::default(),
        }
    }

    /// Changes that silence, unless the members are fixed. One that an operator has given also
    /// removes the third voter.
    pub fn set_dead_after(&mut self, dead_after: Duration, is_given: bool) {
        self.kept_voters = if is_given { MIN_VOTERS } else { TOLERANT_VOTERS };
        self.dead_after = if self.are_fixed { Duration::ZERO } else { dead_after };
    }

    /// The members of a fixed cluster.
    pub fn fixed() -> Self {
        Members { are_fixed: true, ..Members::new(Duration::ZERO) }
    }

    /// Promotes learners and removes members that are gone. Call it several times a second.
    pub fn tick(&mut self, driver: &mut Driver, now: Now) {
        if !driver.node().is_leader() {
            return;
        }
        let mut status = driver.node().status();
        self.incarnations.remember_acknowledged(driver.node(), &status);
        // The core still supplies removed members for a while.
        status.peers.retain(|peer| status.membership.members.contains_key(&peer.id));
        let voters = status.membership.voters().count();
        // Removals come before promotions, because fewer voters then have to agree to the next
        // change. The core refuses a change while another one is under way, and the promotion of a
        // learner that is too far behind. Both are tried again at the next call.
        let (replaced, waiting) = self.replacements(driver, &status, now);
        // A standby is not promoted, and goes only if another server has taken its place.
        status
            .peers
            .retain(|peer| !driver.roster().is_standby(peer.id) || replaced.contains(&peer.id));
        let gone = gone(now, voters, &status.peers, &replaced, self.dead_after, self.kept_voters);
        if let Some((id, name)) = gone.map(|id| (id, name_of(driver, id)))
            && driver.node_mut().change(now.mono_us, Change::Remove(id)).is_ok()
        {
            let server = id.0;
            return match replaced.contains(&id) {
                true => {
                    tracing::warn!(
                        server,
                        name,
                        "another server has taken its place: it is removed"
                    );
                }
                false => tracing::warn!(server, name, "was silent for too long and is removed"),
            };
        }
        if self.incarnations.note_newer(driver, &status, now) {
            return;
        }
        let learners = status
            .peers
            .iter()
            .filter(|peer| peer.suffrage == Suffrage::Learner && is_there(now, peer, HEARD_LATELY));
        for id in learners.map(|peer| peer.id) {
            if voters > MIN_VOTERS && waiting.contains(&id) {
                continue;
            }
            if driver.node_mut().change(now.mono_us, Change::Promote(id)).is_ok() {
                let name = name_of(driver, id);
                return tracing::info!(server = id.0, name, "has caught up: it becomes a voter");
            }
        }
    }

    /// The members that make way for their successors, and the successors that wait for that.
    fn replacements(
        &self,
        driver: &Driver,
        status: &Status,
        now: Now,
    ) -> (Vec<NodeId>, Vec<NodeId>) {
        let is_settled = |peer: &PeerStatus| {
            peer.suffrage == Suffrage::Voter && is_heard(now, peer, HEARD_LATELY)
        };
        if self.are_fixed || status.peers.iter().all(is_settled) {
            return Default::default();
        }
        // A name proves less than an address, so an operator's "never" overrules it.
        let by_name = !self.dead_after.is_zero();
        let members = driver.roster().in_force();
        let replacements = Replacements { now, node: driver.node(), status, members, by_name };
        (replacements.due(), replacements.waiting())
    }

    /// Admits a server as a learner, if it is new or was removed. `info` names its folder, which
    /// claims these `incarnations`. Repeated calls for a folder admit it once.
    ///
    /// Returns the server's id, or the reason why it has none. `None`: its admission is under way,
    /// and the membership will show it.
    pub fn admit(
        &self,
        driver: &mut Driver,
        now: Now,
        info: &MemberInfo,
        incarnations: &[Incarnation],
    ) -> Option<Result<ServerId, String>> {
        let members = driver.roster().committed();
        if let Some(known) = members.iter().find(|member| member.info.folder == info.folder) {
            // The load balancer may not know the newest incarnation yet.
            if let Some(stale) = stale(known.info.incarnation, incarnations) {
                return Some(Err(stale.explain(&known.info.name, known.id)));
            }
            note_addresses(driver, now, info, incarnations);
            return Some(Ok(known.id));
        }
        // It is only admitted again once a person has started it again.
        if driver.roster().dismissed().iter().any(|record| record.was(info)) {
            let why = "an operator has removed it, and it was not started since".to_owned();
            return Some(Err(why));
        }
        // The id is only told once the change is committed. Before that, the change may be lost
        // with this leader, and another server may get the id. The core may already know the commit
        // in this turn.
        if driver.roster().in_force().iter().any(|member| member.info.folder == info.folder) {
            return None;
        }
        if info.standby
            && let Err(why) = standbys::require_format(driver, now)
        {
            return Some(Err(why));
        }
        let change = Change::AddLearner { info: info_bytes(info) };
        driver.node_mut().change(now.mono_us, change).err().map(|error| Err(error.to_string()))
    }
}

/// Proposes the new addresses of a member that has returned at other ones, unless its folder has
/// run elsewhere since. The load balancer asks again until the membership has them. The incarnation
/// is not taken from a load balancer, but only from a link to the server itself.
fn note_addresses(driver: &mut Driver, now: Now, info: &MemberInfo, incarnations: &[Incarnation]) {
    let members = driver.roster().in_force();
    let is_it = |member: &&MemberRecord| member.info.folder == info.folder;
    let Some(member) = members.iter().find(is_it) else { return };
    let noted = member.info.incarnation;
    if !member.info.is_found_like(info) && stale(noted, incarnations).is_none() {
        update_addresses(driver, now, member, info);
    }
}

/// Proposes the addresses in `info` for `member`.
fn update_addresses(driver: &mut Driver, now: Now, member: &MemberRecord, info: &MemberInfo) {
    let MemberInfo { incarnation, standby, .. } = member.info;
    let info = MemberInfo { incarnation, standby, ..info.clone() };
    let change = driver.roster().update_of(member.id, &info);
    if driver.node_mut().change(now.mono_us, change).is_ok() {
        let (server, name, peer) = (member.id.0, &info.name, info.peer);
        tracing::info!(server, name, %peer, client = %info.client, "has other addresses now");
    }
}

/// As the leader of a fixed cluster, proposes the new addresses of one member that has moved. `others`
/// are where their names lead to. Call it again until the membership has all of them.
pub fn note_moved(driver: &mut Driver, now: Now, others: &[MemberRecord]) {
    if !driver.node().is_leader() {
        return;
    }
    let own = driver.process().info.clone();
    let infos = || others.iter().map(|member| &member.info).chain([&own]);
    let members = driver.roster().in_force();
    let moved = members.iter().find_map(|member| {
        let info = infos().find(|info| info.folder == member.info.folder)?;
        (!member.info.is_found_like(info)).then_some((member, info))
    });
    if let Some((member, info)) = moved {
        update_addresses(driver, now, member, info);
    }
}

/// The next member to remove: the voter that has been silent for the longest time, else such a
/// learner.
///
/// - A silence counts once it lasts `dead_after`. Zero means never. That of a voter counts only
///   while `kept_voters` would remain.
/// - Members in `replaced` go at once, whatever `dead_after` is.
/// - A voter only goes while a majority of the voters that would remain is alive. Otherwise the
///   change could not be committed. It would be in force on this leader anyway, and the voter that
///   it removes could not help when it returns. An answer counts from the time of its question, or
///   delayed ones could make a dead voter seem alive.
/// - A learner only goes while this leader hears a majority of the voters. A leader that was
///   suspended for a while hears none at first, and knows nothing about learners either.
fn gone(
    now: Now,
    voters: usize,
    peers: &[PeerStatus],
    replaced: &[NodeId],
    dead_after: Duration,
    kept_voters: usize,
) -> Option<NodeId> {
    let dead_after = match dead_after {
        Duration::ZERO => NEVER,
        dead_after => dead_after,
    };
    let lately = HEARD_LATELY.min(dead_after);
    let votes = |peer: &&PeerStatus| peer.suffrage == Suffrage::Voter;
    let is_left = |peer: &&PeerStatus| is_there(now, peer, ALIVE_JUST_NOW.min(dead_after / 2));
    // The leader counts, too.
    let there = 1 + peers.iter().filter(votes).filter(is_left).count();
    let longest = |voter: bool| {
        let within = |peer: &PeerStatus| match voter {
            _ if replaced.contains(&peer.id) => lately,
            true if voters <= kept_voters => NEVER,
            true => dead_after,
            false if peer.matched == 0 => dead_after.max(LEARNER_NEVER_HEARD_FOR),
            false => dead_after.max(LEARNER_GONE_AFTER),
        };
        let silent =
            |peer: &&PeerStatus| votes(peer) == voter && !is_heard(now, peer, within(peer));
        peers.iter().filter(silent).min_by_key(|peer| peer.last_contact).map(|peer| peer.id)
    };
    let voter = longest(true).filter(|_| voters > MIN_VOTERS && there > (voters - 1) / 2);
    voter.or_else(|| longest(false).filter(|_| there > voters / 2))
}

/// The cluster and the id that a load balancer assigns to a server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assignment {
    /// The cluster.
    pub cluster: ClusterId,
    /// The server's id in it.
    pub id: ServerId,
    /// The first membership. Empty for a server that joins later.
    pub voters: Vec<MemberRecord>,
    /// Whether the server should campaign at once.
    pub campaign: bool,
    /// The newest format that each of the first voters has reported to the load balancer.
    pub formats: Vec<(ServerId, u32)>,
}

/// Whether a member of cluster `own` ends after a refusal by a load balancer.
///
/// A load balancer of this cluster decides that. One of another cluster does not know this
/// cluster's members. It only counts if there is no leader, and no other load balancer to ask. One of a
/// cluster that this one has superseded never counts.
pub fn stops_after_refusal(
    driver: &Driver,
    own: ClusterId,
    by: Option<ClusterId>,
    lbs: usize,
) -> bool {
    let has_no_other = driver.node().leader().is_none() && lbs <= 1;
    by.is_none_or(|by| by == own || (has_no_other && !own.supersedes(by)))
}

fn name_of(driver: &Driver, id: NodeId) -> String {
    driver.roster().info_of(id).map_or_else(String::new, |info| info.name)
}

/// How many voters this leader knows to be alive, itself included.
pub(crate) fn live_voters(driver: &Driver, now: Now) -> usize {
    let status = driver.node().status();
    let voters = status.peers.iter().filter(|peer| status.membership.is_voter(peer.id));
    1 + voters.filter(|peer| is_there(now, peer, HEARD_LATELY)).count()
}

fn is_heard(now: Now, peer: &PeerStatus, within: Duration) -> bool {
    now.mono_us.saturating_sub(peer.last_contact) <= within.as_micros() as Time
}

/// Whether the peer was certainly alive within this time.
fn is_there(now: Now, peer: &PeerStatus, within: Duration) -> bool {
    peer.alive_at.is_some_and(|at| now.mono_us.saturating_sub(at) <= within.as_micros() as Time)
}

// Orders from load balancers, which only the leader can carry out.

impl Members {
    /// Carries out an order from a load balancer. Returns the answer, if there is one already.
    pub fn order(&mut self, driver: &mut Driver, now: Now, order: &ToServer) -> Option<ToLb> {
        match order {
            ToServer::Operate { number, wanted, incarnations } => {
                let outcome = self.operate(driver, now, wanted, incarnations);
                Some(ToLb::Operated { number: *number, outcome })
            }
            ToServer::Admit { info, incarnations } => {
                let result = self.admit(driver, now, info, incarnations)?;
                Some(ToLb::Admitted { folder: info.folder, result })
            }
            _ => None,
        }
    }
}

/// The operator's answer for an order that could not be passed on.
pub fn not_handed_on(driver: &Driver, order: &ToServer) -> Option<ToLb> {
    let ToServer::Operate { number, wanted, .. } = order else { return None };
    let what = match wanted {
        Order::Remove { .. } | Order::RemoveLb { .. } => "removal",
        Order::Transfer { .. } => "transfer",
        Order::Switchover { .. } => "switchover",
        Order::BackUp => "backup",
        Order::ResetTime => "reset of the time",
        Order::Configure { .. } => "change",
        Order::ReadSettings => "question",
        Order::Introduce { .. } => "introduction",
    };
    let name = &driver.process().info.name;
    let why = format!("{name} has no link to the leader now, to hand the {what} on");
    Some(ToLb::Operated { number: *number, outcome: OrderOutcome::Pending(why) })
}
