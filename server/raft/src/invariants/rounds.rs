//! A round of reads ends only with a majority's echo of that round, or of a later one.

use alloc::format;

use super::{Violation, ensure};
use crate::interface::types::{Index, Payload, Term};
use crate::node::{Node, Role};
use crate::replication::quorum::is_majority;

/// A leader's newest round whose reads still wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenRound {
    number: u64,
    term: Term,
    membership: Index,
}

impl OpenRound {
    pub(super) fn of<P: Payload>(node: &Node<P>) -> Option<OpenRound> {
        let Role::Leader(leader) = &node.role else { return None };
        let number = leader.reads.newest_open()?;
        Some(OpenRound { number, term: node.term(), membership: node.memberships.index() })
    }

    /// Checks the same node a turn later.
    pub(super) fn check<P: Payload>(self, node: &Node<P>) -> Result<(), Violation> {
        let Role::Leader(leader) = &node.role else { return Ok(()) };
        let is_same = self.term == node.term() && self.membership == node.memberships.index();
        if !is_same || node.config.lease_reads || leader.reads.newest_open().is_some() {
            return Ok(());
        }
        let echoes = leader.peers.iter().filter(|peer| peer.voter && peer.echoed >= self.number);
        let echoes = echoes.count() + node.own_vote(1).unwrap_or(0);
        let is_confirmed = is_majority(echoes, node.membership().voter_count());
        ensure(is_confirmed, "a read waits for its own round", || {
            format!("{} has served round {} after {echoes} echoes", node.id(), self.number)
        })
    }
}
