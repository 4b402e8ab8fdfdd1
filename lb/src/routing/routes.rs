//! The servers that requests may go to.

use model::version::NEWEST;

use crate::cluster::registry::LinkId;

/// The links that requests may go over.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Routes {
    /// The leader's own link, if it is open.
    pub(crate) leader: Option<LinkId>,
    /// The links of the followers and the leader, in a fixed order. Empty without a leader. Each of
    /// these servers passes on to the leader what only the leader can do.
    pub(crate) servers: Vec<LinkId>,
    /// The newest version that all these servers speak.
    pub(crate) version: u32,
}

impl Default for Routes {
    fn default() -> Self {
        Routes { leader: None, servers: Vec::new(), version: NEWEST }
    }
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
