//! This server's part in reads for which a load balancer confirms the leader.
//! `common/cluster/src/forward/mandate.rs` says why these rules make them linearizable.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::forward::Mandate;
use raft::{Index, Membership};

use crate::requests::job::ForwardId;
use crate::requests::local::Node;
use crate::requests::local::cluster::members::records;

/// Compares mandates with the core's state, and keeps the questions about them.
#[derive(Default)]
pub(crate) struct Mandates {
    /// The last membership that was compared, with its digest if all its records can be read.
    known: Option<(Arc<Membership>, Option<u64>)>,
    /// The questions to this leader that wait for a round, by their requests to the core.
    pub(super) asked: BTreeMap<u64, ForwardId>,
    /// The questions whose confirmations can leave.
    pub(crate) confirmed: Vec<ForwardId>,
}

impl Mandates {
    /// The index for reads under `mandate`, if that is this leader's.
    pub(super) fn read_index(&mut self, node: &Node, mandate: Mandate) -> Option<Index> {
        node.unconfirmed_read_index().filter(|_| self.holds(node, mandate))
    }

    /// Whether this follower confirms `mandate`.
    pub(super) fn follows(&mut self, node: &Node, mandate: Mandate) -> bool {
        node.leader().is_some() && self.holds(node, mandate)
    }

    fn holds(&mut self, node: &Node, mandate: Mandate) -> bool {
        node.term() == mandate.term && self.voters(node) == Some(mandate.voters)
    }

    /// The digest of the voters, if this server is one of them.
    fn voters(&mut self, node: &Node) -> Option<u64> {
        let membership = node.membership();
        self.known.take_if(|(known, _)| !std::ptr::eq(&**known, membership));
        let (_, digest) = self.known.get_or_insert_with(|| {
            let records = records(membership);
            let is_whole = records.len() == membership.members.len();
            (node.shared_membership(), is_whole.then(|| Mandate::digest_of(&records)))
        });
        digest.filter(|_| membership.is_voter(node.id()))
    }
}
