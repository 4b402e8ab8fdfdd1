//! Tracks the voters to which this server has no link. Two followers need their link only for
//! elections, so its loss would otherwise go unnoticed until the leader fails.

use std::collections::{BTreeMap, BTreeSet};

use cluster::ids::ServerId;
use raft::{NodeId, Time};

use crate::requests::{Driver, Now};

/// A link is reported as missing after this time, which is enough for several attempts to dial.
const REPORTED_AFTER_US: Time = 5_000_000;

#[derive(Default, Debug)]
pub(crate) struct MissingLinks {
    linked: BTreeSet<NodeId>,
    missing_since: BTreeMap<NodeId, Time>,
}

impl MissingLinks {
    pub(crate) fn link_up(&mut self, peer: NodeId) {
        self.linked.insert(peer);
        self.missing_since.remove(&peer);
    }

    pub(crate) fn link_lost(&mut self, peer: NodeId) {
        self.linked.remove(&peer);
    }

    /// Publishes the missing links. Call it several times a second.
    pub(crate) fn tick(&mut self, now: Now, driver: &mut Driver) {
        let membership = driver.node().membership();
        self.missing_since.retain(|id, _| membership.is_voter(*id));
        let others = membership.voters().filter(|id| *id != driver.node().id());
        for id in others.filter(|id| !self.linked.contains(id)) {
            self.missing_since.entry(id).or_insert(now.mono_us);
        }
        let missing = self.missing_since.iter();
        let lasting = missing.filter(|(_, since)| now.mono_us >= *since + REPORTED_AFTER_US);
        driver.published_mut().unlinked = lasting.map(|(id, _)| ServerId(id.0)).collect();
    }
}
