//! A leader that is cut off from the other servers, but not from its clients.
//!
//! The others elect a new leader within a moment, but the clients cannot know that. So the old
//! leader answers all waiting requests as soon as it is certain to be cut off, and does not wait
//! for their deadlines:
//!
//! | requests | answer |
//! | --- | --- |
//! | not proposed yet, and all later ones | not executed |
//! | proposed | outcome unknown, since the others may have them |
//!
//! If the writes of a proposed batch have ids, its sender repeats it at the next leader, where it
//! takes effect once. Those of a client that waits through an outage stay until they are decided.
//!
//! **When is it certain?** A leader steps down, in its own term, when it has heard no majority for
//! the longest election timeout (CheckQuorum). By then the others had reason to elect. A silence of
//! 200 ms under load has no effect. Two heartbeats later, the server would know a new leader if it
//! could hear it. This matters to a process that was suspended until it was replaced: it forwards
//! the waiting requests to the new leader.
//!
//! A server that only followed keeps requests until their deadline: its leader may have died, and
//! there will soon be another one.

use raft::{NodeId, RoleKind, Term, Time};

use crate::requests::local::{Node, Now};

/// Whether, and since when, this server is cut off.
#[derive(Debug, Default)]
pub(crate) struct CutOff {
    /// The last term in which this server led.
    led: Term,
    /// The time at which it stepped down for lack of a majority. `None` once there is a leader, or
    /// a majority was heard.
    since: Option<Time>,
}

impl CutOff {
    /// Notes a change of this server's role, term or leader.
    pub(crate) fn note_role(
        &mut self,
        now: Now,
        node: &Node,
        (role, term, leader): (RoleKind, Term, Option<NodeId>),
    ) {
        if role == RoleKind::Leader {
            self.led = term;
        }
        if leader.is_some() || term != self.led {
            // A candidate takes a new term only when a majority would vote for it.
            self.since = None;
        } else if role == RoleKind::Follower && node.membership().is_voter(node.id()) {
            self.since.get_or_insert(now.mono_us);
        }
    }

    /// Whether this server is certain to be cut off.
    pub(crate) fn is_certain(&self, now: Now, node: &Node) -> bool {
        let certain = |since: Time| since.saturating_add(2 * node.config().heartbeat_us);
        self.since.is_some_and(|since| now.mono_us >= certain(since))
    }
}
