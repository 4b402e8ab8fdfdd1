//! The set of servers to which requests may be routed.
//!
//! The balancer derives [`Routes`] from the servers' reports after every input, and the router
//! uses them to pick a link for each slice (a run of one client's requests).

use std::collections::BTreeMap;

use cluster::forward::Mandate;
use cluster::ids::ServerId;

use crate::cluster::leader::KnownLeader;
use crate::cluster::registry::LinkId;
use crate::config::Policy;

/// The links on which requests may be sent.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Routes {
    /// The leader's own link, if it is open.
    pub(crate) leader: Option<LinkId>,
    /// The links of the followers and the leader, in a fixed order. Empty if there is no leader.
    /// Each of these servers forwards requests that only the leader can handle.
    pub(crate) servers: Vec<LinkId>,
    /// The servers that can confirm the leader for a read. Set if the leader's own link is open.
    pub(crate) quorum: Option<Quorum>,
    /// See [`Balancer::holds_clients`](crate::Balancer::holds_clients).
    pub(crate) holds_clients: bool,
}

/// The servers that can confirm the leader's mandate (its term and set of voters), which shows that
/// it is still the leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Quorum {
    pub(super) mandate: Mandate,
    pub(super) leader: (ServerId, LinkId),
    /// The other voters that are in contact.
    pub(super) followers: Vec<(ServerId, LinkId)>,
    /// The number of followers that form a majority together with the leader.
    pub(super) needed: usize,
}

impl Quorum {
    /// Builds the quorum for a leader that is directly reachable. A leader that uses leases needs
    /// no confirmation, so its quorum has no followers.
    pub(crate) fn of(leading: &KnownLeader<'_>, has_leases: bool) -> Option<Quorum> {
        let leader = leading.entry?;
        let members = &leader.report.members;
        let voters = || members.iter().filter(|member| member.voter);
        let followers = leading
            .followers
            .iter()
            .filter(|(id, _)| !has_leases && voters().any(|voter| voter.id == *id))
            .filter_map(|(id, entry)| Some((*id, entry.link?)));
        Some(Quorum {
            mandate: Mandate { term: leading.term, voters: Mandate::voter_digest(members) },
            leader: (leading.id, leader.link?),
            followers: followers.collect(),
            needed: voters().count() / 2,
        })
    }
}

impl Routes {
    /// Creates routes that send all requests over `link`.
    pub fn to_leader(link: LinkId) -> Self {
        Routes { leader: Some(link), servers: vec![link], ..Routes::default() }
    }

    /// Returns whether `link` leads to the leader or one of its followers.
    pub(super) fn contains(&self, link: LinkId) -> bool {
        self.leader == Some(link) || self.servers.contains(&link)
    }

    /// Returns whether there is a quorum and `link` leads to its leader.
    pub(super) fn is_quorum_leader(&self, link: LinkId) -> bool {
        self.quorum.as_ref().is_some_and(|quorum| quorum.leader.1 == link)
    }

    /// Returns the link for writes: the leader's link if it is open, and otherwise a follower's.
    /// `skipped` selects the follower.
    pub(super) fn link_for_writes(&self, skipped: usize) -> Option<LinkId> {
        let follower = || self.servers.get(skipped % self.servers.len().max(1));
        self.leader.or_else(|| follower().copied())
    }

    pub(super) fn remove_link(&mut self, link: LinkId) {
        self.leader.take_if(|leader| *leader == link);
        self.servers.retain(|server| *server != link);
        self.quorum.take_if(|quorum| quorum.leader.1 == link);
        if let Some(quorum) = &mut self.quorum {
            quorum.followers.retain(|(_, follower)| *follower != link);
        }
    }
}

/// Chooses a server for each slice of reads according to the policy.
#[derive(Debug)]
pub(super) struct ReadServerChooser {
    policy: Policy,
    cursor: usize,
    /// The number of slices in flight to each server.
    unanswered: BTreeMap<LinkId, usize>,
}

impl ReadServerChooser {
    pub(super) fn new(policy: Policy) -> Self {
        ReadServerChooser { policy, cursor: 0, unanswered: BTreeMap::new() }
    }

    /// Chooses one of `readers`. `None` means the leader.
    pub(super) fn choose(&mut self, readers: &[LinkId]) -> Option<LinkId> {
        if self.policy == Policy::Leader || readers.is_empty() {
            return None;
        }
        self.cursor = (self.cursor + 1) % readers.len();
        if self.policy == Policy::RoundRobin {
            return Some(readers[self.cursor]);
        }
        // Start the search at the cursor so that servers with equal load take turns. Otherwise an
        // idle load balancer would send everything to the first server.
        let load = |id: &LinkId| self.unanswered.get(id).copied().unwrap_or(0);
        let (before, from) = readers.split_at(self.cursor);
        from.iter().chain(before).copied().min_by_key(load)
    }

    pub(super) fn sent(&mut self, over: LinkId) {
        *self.unanswered.entry(over).or_default() += 1;
    }

    pub(super) fn record_reply(&mut self, over: LinkId) {
        if let Some(unanswered) = self.unanswered.get_mut(&over) {
            *unanswered = unanswered.saturating_sub(1);
        }
    }

    pub(super) fn forget(&mut self, link: LinkId) {
        self.unanswered.remove(&link);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links(ids: impl IntoIterator<Item = u64>) -> Vec<LinkId> {
        ids.into_iter().map(LinkId).collect()
    }

    #[test]
    fn chooser_follows_the_policy() {
        let readers = links(1..=3);
        assert_eq!(ReadServerChooser::new(Policy::Leader).choose(&readers), None);

        let mut chooser = ReadServerChooser::new(Policy::RoundRobin);
        let chosen: Vec<_> = (0..6).filter_map(|_| chooser.choose(&readers)).collect();
        assert_eq!(chosen, links([2, 3, 1, 2, 3, 1]));
        assert_eq!(chooser.choose(&[]), None);

        let mut chooser = ReadServerChooser::new(Policy::LeastLoaded);
        let idle: Vec<_> = (0..3).filter_map(|_| chooser.choose(&readers)).collect();
        assert_eq!(idle, links([2, 3, 1]), "those with equally much to do take turns");
        chooser.sent(LinkId(1));
        chooser.sent(LinkId(3));
        for _ in 0..3 {
            assert_eq!(chooser.choose(&readers), Some(LinkId(2)));
        }
        chooser.record_reply(LinkId(3));
        chooser.sent(LinkId(2));
        assert_eq!(chooser.choose(&readers), Some(LinkId(3)));
    }
}
