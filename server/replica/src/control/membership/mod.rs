//! Membership decisions: those that the leader makes, and a server's responses to its load
//! balancers. Like the driver, this code performs no I/O. The runtime carries out the decisions on
//! real sockets and files, and the simulator on virtual ones.
//!
//! The leader promotes learners that have caught up, removes voters that are gone, and executes
//! operators' orders when they are safe. Each change is a log entry. Only one change can be in
//! flight, and the Raft core rejects others.
//!
//! This module keeps almost no state. If a change fails, this leader or the next one rediscovers
//! the need for it at its next tick.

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
use cluster::incarnations::detect_stale;
use raft::{Change, NodeId, PeerStatus, Status, Suffrage, Time};

use crate::requests::{Driver, Now};
use incarnations::ClaimedIncarnations;
use replacement::Replacements;

pub use crate::requests::{decode_raft_info, encode_raft_info};
pub use incarnations::{stale_dir_reason, startup_position};

/// A server counts as present if the leader heard from it within this time.
const LIVENESS_WINDOW: Duration = Duration::from_millis(1000);

/// A silent voter is removed only if a majority of the remaining voters was alive within this time.
/// The time allows for several heartbeats and a slow round trip.
///
/// If half of `dead_after` is shorter, it is used instead. Otherwise, a voter that died at the same
/// moment as the silent one could still count as alive.
const REMOVAL_LIVENESS_WINDOW: Duration = Duration::from_millis(500);

/// The minimum time for which a silent learner is kept. It may have just been admitted and not know
/// that yet.
const LEARNER_GONE_AFTER: Duration = Duration::from_secs(5);

/// The minimum time for which a learner is kept if this leader has never heard from it. The learner
/// may be loading many gigabytes under its new ID. Removing it would only make it rejoin and load
/// them again. Keeping it is cheap: with each heartbeat, the leader sends one probe for the end of
/// its log.
const LEARNER_NEVER_HEARD_FOR: Duration = Duration::from_secs(600);

/// A duration longer than any process runs.
const NEVER: Duration = Duration::from_secs(u32::MAX as u64);

/// The minimum number of voters left after a removal, unless an operator forces it.
const MIN_VOTERS: usize = 2;

/// The smallest number of voters that tolerates one failure. By default, a silent voter is not
/// removed from a cluster this small, because it may be needed for a majority when it returns.
const TOLERANT_VOTERS: usize = 3;

/// Manages the cluster's members while this server is the leader.
#[derive(Debug)]
pub struct Members {
    dead_after: Duration,
    /// The minimum number of voters left after removing a silent voter.
    kept_voters: usize,
    /// Whether the membership is fixed, so that no member is ever removed. In such a cluster, a
    /// shared address does not mean that one member replaces another, because an address may pass
    /// between two members while both are down.
    are_fixed: bool,
    incarnations: ClaimedIncarnations,
}

impl Members {
    /// Creates a manager that removes members after they have been silent for `dead_after`. Zero
    /// disables these removals.
    pub fn new(dead_after: Duration) -> Self {
        Members {
            dead_after,
            kept_voters: TOLERANT_VOTERS,
            are_fixed: false,
            incarnations: ClaimedIncarnations::default(),
        }
    }

    /// Sets the silence after which members are removed, unless the membership is fixed. If an
    /// operator set the value explicitly (`is_given`), a silent voter is removed even from a
    /// cluster of three.
    pub fn set_dead_after(&mut self, dead_after: Duration, is_given: bool) {
        self.kept_voters = if is_given { MIN_VOTERS } else { TOLERANT_VOTERS };
        self.dead_after = if self.are_fixed { Duration::ZERO } else { dead_after };
    }

    /// Creates the manager for a cluster with a fixed membership.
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
        // The Raft core keeps replicating to removed members for a while.
        status.peers.retain(|peer| status.membership.members.contains_key(&peer.id));
        let voters = status.membership.voters().count();

        // Removals come before promotions, so that fewer voters have to agree to the next change.
        // The core rejects a change while another is in flight, and rejects promoting a learner
        // that is too far behind. Both are retried on the next call.
        let (replaced, waiting) = self.replacements(driver, &status, now);
        // A standby is never promoted, and is removed only if another server has replaced it.
        status
            .peers
            .retain(|peer| !driver.roster().is_standby(peer.id) || replaced.contains(&peer.id));
        let gone = next_to_remove(
            now,
            voters,
            &status.peers,
            &replaced,
            self.dead_after,
            self.kept_voters,
        );
        if let Some((id, name)) = gone.map(|id| (id, member_name(driver, id)))
            && driver.node_mut().change(now.mono_us, Change::Remove(id)).is_ok()
        {
            let server = id.0;
            return match replaced.contains(&id) {
                true => {
                    tracing::warn!(
                        server,
                        name,
                        "removing a server that another server has replaced"
                    );
                }
                false => tracing::warn!(
                    server,
                    name,
                    "removing a server that has been silent for too long"
                ),
            };
        }

        // Record a member's restart, if one is not in the membership yet.
        if self.incarnations.propose_newer(driver, &status, now) {
            return;
        }

        // Promote a live learner. A learner that replaces a voter waits for that voter's removal,
        // unless there are too few voters to remove one.
        let learners = status.peers.iter().filter(|peer| {
            peer.suffrage == Suffrage::Learner && was_alive_within(now, peer, LIVENESS_WINDOW)
        });
        for id in learners.map(|peer| peer.id) {
            if voters > MIN_VOTERS && waiting.contains(&id) {
                continue;
            }
            if driver.node_mut().change(now.mono_us, Change::Promote(id)).is_ok() {
                let name = member_name(driver, id);
                return tracing::info!(
                    server = id.0,
                    name,
                    "a learner has caught up and becomes a voter"
                );
            }
        }
    }

    /// Returns the members to remove in favor of their successors, and the successors that are
    /// waiting for such a removal.
    fn replacements(
        &self,
        driver: &Driver,
        status: &Status,
        now: Now,
    ) -> (Vec<NodeId>, Vec<NodeId>) {
        let is_settled = |peer: &PeerStatus| {
            peer.suffrage == Suffrage::Voter && was_heard_within(now, peer, LIVENESS_WINDOW)
        };
        if self.are_fixed || status.peers.iter().all(is_settled) {
            return Default::default();
        }
        // A matching name is weaker evidence than a matching address, so ignore names if the
        // operator has disabled removals.
        let by_name = !self.dead_after.is_zero();
        let members = driver.roster().effective();
        let replacements = Replacements { now, node: driver.node(), status, members, by_name };
        (replacements.due(), replacements.waiting())
    }

    /// Admits a new or previously removed server as a learner. `info` identifies its directory,
    /// which claims `incarnations`. Repeated calls for the same directory admit it only once.
    ///
    /// Returns the server's ID, or the reason why it was not admitted. Returns `None` while the
    /// admission is in flight, in which case the membership will show the result.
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
            if let Some(stale) = detect_stale(known.info.incarnation, incarnations) {
                return Some(Err(stale.explain(&known.info.name, known.id)));
            }
            propose_addresses_if_moved(driver, now, info, incarnations);
            return Some(Ok(known.id));
        }
        // A dismissed server is readmitted only after it has been restarted.
        if driver.roster().dismissed().iter().any(|record| record.was(info)) {
            let why = "an operator has removed it, and it has not been restarted since".to_owned();
            return Some(Err(why));
        }
        // Report the ID only once the change is committed. Until then, the change may be lost with
        // this leader, and the ID may be given to another server. The Raft core may already know
        // that the change is committed while the roster does not. It would then accept a second
        // change for the same directory, so check the latest membership here.
        if driver.roster().effective().iter().any(|member| member.info.folder == info.folder) {
            return None;
        }
        let change = Change::AddLearner { info: encode_raft_info(info) };
        driver.node_mut().change(now.mono_us, change).err().map(|error| Err(error.to_string()))
    }
}

/// Proposes new addresses for a member that has restarted at different addresses. Does nothing if
/// `incarnations` show that the directory is a stale copy. The load balancer repeats its request
/// until the membership has the new addresses.
///
/// The member's recorded incarnation stays unchanged. It is only ever updated from a link to the
/// server itself, never from a load balancer's request.
fn propose_addresses_if_moved(
    driver: &mut Driver,
    now: Now,
    info: &MemberInfo,
    incarnations: &[Incarnation],
) {
    let members = driver.roster().effective();
    let has_same_dir = |member: &&MemberRecord| member.info.folder == info.folder;
    let Some(member) = members.iter().find(has_same_dir) else { return };
    let noted = member.info.incarnation;
    if !member.info.is_found_like(info) && detect_stale(noted, incarnations).is_none() {
        update_addresses(driver, now, member, info);
    }
}

/// Proposes the addresses in `info` for `member`.
fn update_addresses(driver: &mut Driver, now: Now, member: &MemberRecord, info: &MemberInfo) {
    let MemberInfo { incarnation, standby, .. } = member.info;
    let info = MemberInfo { incarnation, standby, ..info.clone() };
    let change = driver.roster().update_of(member.id, &info);
    if driver.node_mut().change(now.mono_us, change).is_ok() {
        let server = member.id.0;
        let name = &info.name;
        let peer = info.peer;
        tracing::info!(server, name, %peer, client = %info.client, "a server's addresses have changed");
    }
}

/// Proposes the new addresses of one member that has moved, if this server leads a fixed cluster.
/// `others` holds the addresses that the other members' names resolve to. Call it repeatedly until
/// the membership has all of them.
pub fn propose_resolved_addresses(driver: &mut Driver, now: Now, others: &[MemberRecord]) {
    if !driver.node().is_leader() {
        return;
    }
    let own = driver.process().info.clone();
    let infos = || others.iter().map(|member| &member.info).chain([&own]);
    let members = driver.roster().effective();
    let moved = members.iter().find_map(|member| {
        let info = infos().find(|info| info.folder == member.info.folder)?;
        (!member.info.is_found_like(info)).then_some((member, info))
    });
    if let Some((member, info)) = moved {
        update_addresses(driver, now, member, info);
    }
}

/// Returns the next member to remove: the voter that has been silent longest or, failing that, the
/// learner that has been silent longest.
///
/// - A member qualifies after `dead_after` of silence, where zero means never. A voter qualifies
///   only if at least `kept_voters` would remain.
/// - Silent members in `replaced` qualify right away, regardless of `dead_after`.
/// - A voter is removed only while a majority of the remaining voters is alive. Otherwise the
///   change could not commit but would still take effect on this leader, so the removed voter could
///   not help when it returns. A reply proves liveness only as of the time of its request, because
///   a delayed reply could make a dead voter seem alive.
/// - A learner is removed only while this leader hears from a majority of the voters. A leader that
///   was suspended initially hears from nobody, so a learner's silence means nothing.
fn next_to_remove(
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
    let lately = LIVENESS_WINDOW.min(dead_after);
    let is_voter = |peer: &&PeerStatus| peer.suffrage == Suffrage::Voter;
    let is_alive = |peer: &&PeerStatus| {
        was_alive_within(now, peer, REMOVAL_LIVENESS_WINDOW.min(dead_after / 2))
    };
    // Add one for the leader itself.
    let live_count = 1 + peers.iter().filter(is_voter).filter(is_alive).count();

    // Finds the longest-silent voter or learner among those that have exceeded their timeout.
    let longest_silent = |voter: bool| {
        let timeout = |peer: &PeerStatus| match voter {
            _ if replaced.contains(&peer.id) => lately,
            true if voters <= kept_voters => NEVER,
            true => dead_after,
            false if peer.matched == 0 => dead_after.max(LEARNER_NEVER_HEARD_FOR),
            false => dead_after.max(LEARNER_GONE_AFTER),
        };
        let silent = |peer: &&PeerStatus| {
            is_voter(peer) == voter && !was_heard_within(now, peer, timeout(peer))
        };
        peers.iter().filter(silent).min_by_key(|peer| peer.last_contact).map(|peer| peer.id)
    };
    let voter =
        longest_silent(true).filter(|_| voters > MIN_VOTERS && live_count > (voters - 1) / 2);
    voter.or_else(|| longest_silent(false).filter(|_| live_count > voters / 2))
}

/// The cluster and ID that a load balancer assigns to a server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assignment {
    /// The cluster to join.
    pub cluster: ClusterId,
    /// The server's ID in that cluster.
    pub id: ServerId,
    /// The initial membership. Empty for a server that joins an existing cluster.
    pub voters: Vec<MemberRecord>,
    /// Whether the server should campaign at once.
    pub campaign: bool,
    /// The newest format that each initial voter has reported to the load balancer.
    pub formats: Vec<(ServerId, u32)>,
}

/// Returns whether a member of cluster `own` must stop after a load balancer of cluster `by` has
/// refused it.
///
/// A load balancer of the same cluster is authoritative. One from another cluster does not know
/// this cluster's members, so its refusal counts only if there is no leader and no other load
/// balancer to ask. A refusal from a cluster that this one has superseded never counts.
pub fn stops_after_refusal(
    driver: &Driver,
    own: ClusterId,
    by: Option<ClusterId>,
    lbs: usize,
) -> bool {
    let has_no_other = driver.node().leader().is_none() && lbs <= 1;
    by.is_none_or(|by| by == own || (has_no_other && !own.supersedes(by)))
}

fn member_name(driver: &Driver, id: NodeId) -> String {
    driver.roster().member_info(id).map_or_else(String::new, |info| info.name)
}

/// Returns the number of voters that this leader knows to be alive, including itself.
pub(crate) fn live_voters(driver: &Driver, now: Now) -> usize {
    let status = driver.node().status();
    let voters = status.peers.iter().filter(|peer| status.membership.is_voter(peer.id));
    1 + voters.filter(|peer| was_alive_within(now, peer, LIVENESS_WINDOW)).count()
}

/// Returns whether a message from the peer arrived within the last `within`. Unlike
/// `was_alive_within`, this is no proof of liveness, because the message may have been delayed.
fn was_heard_within(now: Now, peer: &PeerStatus, within: Duration) -> bool {
    now.mono_us.saturating_sub(peer.last_contact) <= within.as_micros() as Time
}

/// Returns whether the peer has proved that it was alive within the last `within`.
fn was_alive_within(now: Now, peer: &PeerStatus, within: Duration) -> bool {
    peer.alive_at.is_some_and(|at| now.mono_us.saturating_sub(at) <= within.as_micros() as Time)
}

// Orders from load balancers, which only the leader can carry out.

impl Members {
    /// Executes an order from a load balancer. Returns the reply if it is already available.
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

/// Returns the reply for an operator whose order could not be forwarded to the leader.
pub fn forward_failure_reply(driver: &Driver, order: &ToServer) -> Option<ToLb> {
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
    let why =
        format!("{name} cannot forward the {what}, because it currently has no link to the leader");
    Some(ToLb::Operated { number: *number, outcome: OrderOutcome::Pending(why) })
}
