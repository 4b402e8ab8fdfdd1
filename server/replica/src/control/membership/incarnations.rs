//! Records the newest *incarnation* of each member in the membership. An incarnation identifies one
//! start of a server on its data directory. A copy or an older state of that directory lacks the
//! recorded incarnation, and can be detected that way.
//!
//! **Requests do not wait for the record to commit.** An incarnation may help to commit entries
//! before it is recorded. Those entries precede the record in the log, so every server that has the
//! record also has the entries.
//!
//! **A copy taken while the recorded incarnation was running** contains that incarnation, so the
//! record does not expose it. Such a copy is detected by its log position instead. Only a server
//! that leads, or has led since its process started, can make this check. For example, suppose that
//! a member acknowledged entry 900 to the leader of term 5. A process then starts in its place with
//! a log that ends at entry 700 of term 5. That process is refused.
//!
//! This comparison never refuses an intact directory. A server persists a leader's term before
//! acknowledging anything to it. Only a later leader can remove the acknowledged entries, and the
//! server then persists that higher term. Terms are compared first, so its position never moves
//! backward.
//!
//! **A disk that lost acknowledged entries** looks like such a copy and is also refused. The
//! refusal may be the only sign of the loss, because a log whose last write never reached the disk
//! still looks complete. If a server knows that it lost entries, it votes as if its log still ended
//! at the position before the loss. That position is its *floor*, and the comparison uses the floor
//! instead of the actual end of the log.

use std::collections::BTreeMap;

use cluster::control::{Incarnation, MemberInfo, MemberRecord, Reached};
use cluster::ids::ServerId;
use cluster::incarnations::{detect_stale, is_newer};
use raft::{Index, NodeId, PeerStatus, Position, Status, Term};

use super::Members;
use crate::requests::{Driver, Node, Now};

/// The incarnations that peers claim.
#[derive(Default, Debug)]
pub(super) struct ClaimedIncarnations {
    peers: BTreeMap<NodeId, Incarnation>,
    /// The term and membership index at which all claimed incarnations were last found to be
    /// recorded.
    all_recorded_at: Option<(Term, Index)>,
    /// The furthest log positions that peers have acknowledged to this server as leader.
    acknowledged: BTreeMap<NodeId, Reached>,
}

impl Members {
    /// Records the incarnation that a peer claims on a new link.
    pub fn record_claimed_incarnation(&mut self, peer: NodeId, incarnation: Option<Incarnation>) {
        let ClaimedIncarnations { peers, all_recorded_at, .. } = &mut self.incarnations;
        if let Some(incarnation) = incarnation
            && peers.insert(peer, incarnation) != Some(incarnation)
        {
            *all_recorded_at = None;
        }
    }

    /// Returns the log position that `peer` acknowledged while this server was the leader. The
    /// peer's disk must have reached that position. A process that starts with a shorter log
    /// therefore runs on a copy or an older state of the peer's directory.
    ///
    /// Compare the position only with a newly started process. A process that kept running reports
    /// the position that it had at startup, which may precede the acknowledgement.
    pub fn acknowledged(&self, driver: &Driver, peer: NodeId) -> Option<Reached> {
        let node = driver.node();
        let known = &self.incarnations.acknowledged;
        let now = acknowledged(node, &node.status(), known).into_iter().find(|(id, _)| *id == peer);
        now.map(|(_, reached)| reached).max(known.get(&peer).copied())
    }
}

/// Returns the log positions that the peers have acknowledged to this leader. `status` is the
/// status of `node`, and `known` holds earlier positions.
fn acknowledged(
    node: &Node,
    status: &Status,
    known: &BTreeMap<NodeId, Reached>,
) -> Vec<(NodeId, Reached)> {
    let heard = status.peers.iter().filter(|peer| peer.matched > 0);
    let reached = |peer: &PeerStatus| {
        let term = status.term;
        let index = peer.matched;
        // If the entry was compacted from this log, its exact term is unknown. Use the term of the
        // entries that the peer acknowledged earlier as a lower bound. If there are none, the bound
        // is 0, which causes no refusal.
        let before = known.get(&peer.id).filter(|known| known.term == term);
        let least = before.map_or(0, |known| known.log_term);
        (peer.id, Reached { term, log_term: node.min_term_at(index).max(least), index })
    };
    heard.map(reached).collect()
}

impl ClaimedIncarnations {
    /// Returns the incarnation that `peer` claims.
    pub(super) fn claimed_by(&self, peer: NodeId) -> Option<Incarnation> {
        self.peers.get(&peer).copied()
    }

    /// Stores the acknowledged positions, which remain valid after this server stops leading.
    pub(super) fn remember_acknowledged(&mut self, node: &Node, status: &Status) {
        self.acknowledged.retain(|id, _| status.membership.members.contains_key(id));
        for (peer, reached) in acknowledged(node, status, &self.acknowledged) {
            let known = self.acknowledged.entry(peer).or_insert(reached);
            *known = reached.max(*known);
        }
    }

    /// Proposes recording one incarnation that is newer than the one in the membership, and returns
    /// whether it proposed one. Call it repeatedly until all are recorded. `status` is the status
    /// of the driver's Raft node.
    pub(super) fn propose_newer(&mut self, driver: &mut Driver, status: &Status, now: Now) -> bool {
        let position = (status.term, status.membership_index);
        if self.all_recorded_at == Some(position) {
            return false;
        }
        self.peers.retain(|id, _| status.membership.members.contains_key(id));
        self.peers
            .extend(driver.process().info.incarnation.map(|incarnation| (status.id, incarnation)));
        let mut refused = false;
        for MemberRecord { id, info, .. } in driver.roster().effective() {
            let peer = NodeId(id.0);
            let heard = self.peers.get(&peer).copied();
            let Some(incarnation) =
                heard.filter(|incarnation| is_newer(*incarnation, info.incarnation))
            else {
                continue;
            };
            let info = MemberInfo { incarnation: Some(incarnation), ..info };
            let change = driver.roster().update_of(id, &info);
            if driver.node_mut().change(now.mono_us, change).is_ok() {
                tracing::info!(
                    server = id.0,
                    name = info.name,
                    incarnation = incarnation.count,
                    "server started"
                );
                return true;
            }
            refused = true;
        }
        if !refused {
            self.all_recorded_at = Some(position);
        }
        false
    }
}

/// Returns the log position that this server's disk has reached at startup. If the disk is known to
/// have lost entries, returns the position before the loss.
pub fn startup_position(driver: &Driver) -> Reached {
    let node = driver.node();
    let last = node.status().last_index;
    let last = Position { index: last, term: node.term_at(last).unwrap_or(0) };
    let Position { index, term: log_term } = node.floor().unwrap_or(last);
    Reached { term: node.term(), log_term, index }
}

/// Returns the reason why this server must stop, if its data directory is stale. The directory is
/// stale if its own log shows that another copy of the directory has since run under this server's
/// ID. `incarnations` are the incarnations of this server's directory. Only committed entries
/// count, because others may be rolled back.
pub fn stale_dir_reason(driver: &Driver, incarnations: &[Incarnation]) -> Option<String> {
    let id = ServerId(driver.node().id().0);
    let own = &driver.process().info;
    let members = driver.roster().committed();
    let member = members.iter().find(|member| member.id == id)?;
    let noted = Some(&member.info).filter(|noted| noted.folder == own.folder)?;
    Some(detect_stale(noted.incarnation, incarnations)?.explain(&noted.name, id))
}
