//! The leader records the newest incarnation of each member in the membership. This identifies
//! copies of a member's folder, and older states of it.
//!
//! **Before the record is committed**, no request waits for it. Entries that an incarnation helped
//! to commit earlier lie before the record in the log. So each server that has the record has these
//! entries, too.
//!
//! **A copy that was taken while the recorded incarnation ran** contains the record itself. A
//! server still recognises it if it leads, or has led since its process started. For example, a
//! member acknowledged entry 900 to the leader of term 5, and then a process starts in its place
//! with a log up to entry 700 of term 5. That process is turned away.
//!
//! This comparison is safe. Before a server acknowledges anything to a leader, it writes that
//! leader's term to disk. Only a later leader can remove the entries again, and its term is written
//! to disk, too.
//!
//! **A disk that lost what it acknowledged** looks the same, and is turned away, too. That may be
//! all that shows the loss: if the last write to the log never reached the disk, the rest looks
//! complete. A server that knows of a loss votes as if its log still ended at its floor, so the
//! floor is compared.

use std::collections::BTreeMap;

use cluster::control::{Incarnation, MemberInfo, MemberRecord, Reached};
use cluster::ids::ServerId;
use cluster::incarnations::{is_newer, stale};
use raft::{Index, NodeId, PeerStatus, Position, Status, Term};

use super::Members;
use crate::requests::{Driver, Node, Now};

/// The incarnations that peers claim.
#[derive(Default, Debug)]
pub(super) struct HeardIncarnations {
    peers: BTreeMap<NodeId, Incarnation>,
    /// The term and membership in which all of them were found recorded.
    noted_in: Option<(Term, Index)>,
    /// The furthest log positions that peers have acknowledged to this server as leader.
    acknowledged: BTreeMap<NodeId, Reached>,
}

impl Members {
    /// Notes the incarnation that a peer claims over a new link.
    pub fn heard_incarnation(&mut self, peer: NodeId, incarnation: Option<Incarnation>) {
        let HeardIncarnations { peers, noted_in, .. } = &mut self.incarnations;
        if let Some(incarnation) = incarnation
            && peers.insert(peer, incarnation) != Some(incarnation)
        {
            *noted_in = None;
        }
    }

    /// The log position that the disk of `peer` must have reached, because the peer has
    /// acknowledged it to this server as leader. A process that starts with less is neither the one
    /// that acknowledged it, nor its successor. This does not apply to a process that goes on
    /// running, since it started earlier.
    pub fn acknowledged(&self, driver: &Driver, peer: NodeId) -> Option<Reached> {
        let (node, known) = (driver.node(), &self.incarnations.acknowledged);
        let now = acknowledged(node, &node.status(), known).into_iter().find(|(id, _)| *id == peer);
        now.map(|(_, reached)| reached).max(known.get(&peer).copied())
    }
}

/// The log positions that the peers have acknowledged to this leader. `status` is that of `node`,
/// and `known` are earlier positions.
fn acknowledged(
    node: &Node,
    status: &Status,
    known: &BTreeMap<NodeId, Reached>,
) -> Vec<(NodeId, Reached)> {
    let heard = status.peers.iter().filter(|peer| peer.matched > 0);
    let reached = |peer: &PeerStatus| {
        let (term, index) = (status.term, peer.matched);
        // If this log begins later, the entry has at least the term of those before it. Without
        // these, nobody is turned away.
        let before = known.get(&peer.id).filter(|known| known.term == term);
        let least = before.map_or(0, |known| known.log_term);
        (peer.id, Reached { term, log_term: node.least_term_at(index).max(least), index })
    };
    heard.map(reached).collect()
}

impl HeardIncarnations {
    /// The incarnation that a peer claims.
    pub(super) fn heard(&self, peer: NodeId) -> Option<Incarnation> {
        self.peers.get(&peer).copied()
    }

    /// Remembers the acknowledged positions, since they also count when this server no longer
    /// leads.
    pub(super) fn remember_acknowledged(&mut self, node: &Node, status: &Status) {
        self.acknowledged.retain(|id, _| status.membership.members.contains_key(id));
        for (peer, reached) in acknowledged(node, status, &self.acknowledged) {
            let known = self.acknowledged.entry(peer).or_insert(reached);
            *known = reached.max(*known);
        }
    }

    /// Proposes to record one incarnation that is newer than the membership's. Returns whether it
    /// did. Call it again until all are recorded. `status` is that of the driver's core.
    pub(super) fn note_newer(&mut self, driver: &mut Driver, status: &Status, now: Now) -> bool {
        let this = (status.term, status.membership_index);
        if self.noted_in == Some(this) {
            return false;
        }
        self.peers.retain(|id, _| status.membership.members.contains_key(id));
        self.peers
            .extend(driver.process().info.incarnation.map(|incarnation| (status.id, incarnation)));
        let mut refused = false;
        for MemberRecord { id, info, .. } in driver.roster().in_force() {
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
            self.noted_in = Some(this);
        }
        false
    }
}

/// The log position that this server's disk has reached, for a process that starts from it. If the
/// disk is known to have lost something, this is the position before the loss.
pub fn reached(driver: &Driver) -> Reached {
    let node = driver.node();
    let last = node.status().last_index;
    let last = Position { index: last, term: node.term_at(last).unwrap_or(0) };
    let Position { index, term: log_term } = node.floor().unwrap_or(last);
    Reached { term: node.term(), log_term, index }
}

/// The reason why this server must not continue: by its own log, its folder is a copy or an older
/// state of one that has run under its id since. `incarnations` are those of its folder. Only
/// committed entries count, since others may be lost.
pub fn stale_here(driver: &Driver, incarnations: &[Incarnation]) -> Option<String> {
    let (id, own) = (ServerId(driver.node().id().0), &driver.process().info);
    let members = driver.roster().committed();
    let member = members.iter().find(|member| member.id == id)?;
    let noted = Some(&member.info).filter(|noted| noted.folder == own.folder)?;
    Some(stale(noted.incarnation, incarnations)?.explain(&noted.name, id))
}
