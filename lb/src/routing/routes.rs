//! The servers that requests may go to.

use crate::cluster::registry::LinkId;

/// The links that requests may go over.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Routes {
    /// The leader's own link, if it is open.
    pub(crate) leader: Option<LinkId>,
    /// The links of the followers and the leader, in a fixed order. Empty without a leader. Each of
    /// these servers passes on to the leader what only the leader can do.
    pub(crate) servers: Vec<LinkId>,
    /// Whether one of these servers has a program without transactions.
    pub(crate) lacks_transactions: bool,
    /// Whether one has a program that takes only small transactions.
    pub(crate) lacks_long_work: bool,
}

impl Routes {
    /// Routes on which all requests take this link.
    pub fn to_leader(link: LinkId) -> Self {
        Routes { leader: Some(link), servers: vec![link], ..Routes::default() }
    }

    /// Whether the server at the end of `link` is the leader or a follower.
    pub(super) fn has(&self, link: LinkId) -> bool {
        self.leader == Some(link) || self.servers.contains(&link)
    }

    /// The link that writes go to: the leader's or, while that is not open, the link of a follower.
    /// `skipped` selects the follower.
    pub(super) fn for_writes(&self, skipped: usize) -> Option<LinkId> {
        let follower = || self.servers.get(skipped % self.servers.len().max(1));
        self.leader.or_else(|| follower().copied())
    }

    pub(super) fn lose(&mut self, link: LinkId) {
        self.leader.take_if(|leader| *leader == link);
        self.servers.retain(|server| *server != link);
    }
}
