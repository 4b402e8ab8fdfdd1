//! The version in which the cluster writes what servers must read: see `docs/upgrades.md`.

use std::collections::BTreeMap;

use model::operation::Stamp;
use model::version::OLDEST;
use raft::NodeId;

use crate::requests::local::Node;

/// The newest versions that this program and those of the other members speak.
pub(crate) struct Versions {
    own: u32,
    others: BTreeMap<NodeId, u32>,
}

impl Versions {
    pub(crate) fn new(own: u32) -> Self {
        Versions { own, others: BTreeMap::new() }
    }

    /// The program of this member speaks versions up to `newest`.
    pub(crate) fn set(&mut self, peer: NodeId, newest: u32) {
        self.others.insert(peer, newest);
    }

    /// Whether this program and that of a member are known to speak `version`.
    pub(crate) fn shares(&self, peer: NodeId, version: u32) -> bool {
        self.others.contains_key(&peer) && self.may_share(peer, version)
    }

    /// The newest version that this program and that of a member are known to speak.
    pub(crate) fn shared_with(&self, peer: NodeId) -> u32 {
        self.others.get(&peer).map_or(OLDEST, |newest| self.own.min(*newest))
    }

    /// Whether nothing is known against that.
    pub(crate) fn may_share(&self, peer: NodeId, version: u32) -> bool {
        self.own >= version && self.others.get(&peer).is_none_or(|newest| *newest >= version)
    }

    /// The newest version that all members speak, learners included. They all speak that of the
    /// `newest` entry. Beyond it, a member that this server has not met counts as one that speaks
    /// only the oldest.
    #[inline]
    pub(crate) fn to_write(&self, node: &Node, newest: Stamp) -> u32 {
        if newest.version >= self.own {
            return newest.version;
        }
        let others = node.membership().members.keys().filter(|id| **id != node.id());
        let spoken = others.map(|id| self.others.get(id).copied().unwrap_or(OLDEST));
        spoken.fold(self.own, u32::min).max(newest.version)
    }
}
