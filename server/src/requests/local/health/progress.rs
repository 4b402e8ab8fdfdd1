//! A request's deadline counts time without a leader or without progress, not time in a queue that
//! moves.
//!
//! ```text
//! leader         | a script runs for 5 s              | SET
//! its progress     x  x  x  x  x  x  x  x  x  x  x  x
//! a SET             arrives      its first deadline     answered
//! ```
//!
//! After each sign of progress, all batches have their whole time again. So one that has waited long
//! also outlasts a failover. Forwarders have deadlines of their own, and are told of the progress.
//!
//! Work does not count while there is no leader, or while nothing is committed although entries wait.
//! Otherwise, long reads could keep writes waiting for ever.

use std::time::Duration;

use model::version::LONG_WORK;
use raft::{Index, NodeId};

use crate::requests::job::Job;
use crate::requests::{Driver, Node, Now};

/// The log is stuck if entries wait, and none is committed for so long.
const STUCK_AFTER: Duration = Duration::from_secs(1);

/// When long work was last under way.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    at: Option<Duration>,
    /// The commit index, and since when entries wait behind it.
    uncommitted: Option<(Index, Duration)>,
}

impl Progress {
    /// The time by which a batch is answered, unless there is more progress.
    pub(crate) fn deadline_of(&self, job: &Job) -> Duration {
        self.at.map_or(job.deadline, |at| job.deadline.max(at + job.batch.time_limit()))
    }

    /// Watches whether the log moves.
    pub(crate) fn tick(&mut self, now: Now, node: &Node) {
        let unchanged = self.uncommitted.filter(|(commit, _)| *commit == node.commit());
        self.uncommitted = (node.commit() < node.last_index())
            .then(|| unchanged.unwrap_or((node.commit(), now.mono())));
    }
}

impl Driver {
    /// Notes that long work is under way, for which requests may have to wait.
    pub fn note_progress(&mut self, now: Now) {
        let is_stuck = |(_, since)| since + STUCK_AFTER <= now.mono();
        if self.node.leader().is_some()
            && !self.forwarding.progress.uncommitted.is_some_and(is_stuck)
        {
            self.forwarding.progress.at = Some(now.mono());
        }
    }

    /// Takes a peer's sign of progress: the leader does long work, or a long frame is arriving.
    pub fn handle_progress(&mut self, now: Now, from: NodeId) {
        if self.node.is_leader() || self.node.leader() == Some(from) {
            self.forwarding.session.progressed(now.mono(), from);
            self.note_progress(now);
        }
    }

    /// Whether this program and that of a peer know progress and long frames.
    pub fn shares_long_work(&self, peer: NodeId) -> bool {
        self.versions.shares(peer, LONG_WORK)
    }

    /// The members that this server tells of progress: none, unless it leads.
    pub fn followers_to_tell(&self) -> impl Iterator<Item = NodeId> {
        let members = self.node.membership().members.keys().copied();
        members.filter(|peer| self.node.is_leader() && self.shares_long_work(*peer))
    }

    /// When long work was last under way, here or at the leader.
    pub fn progressed_at(&self) -> Option<Duration> {
        self.forwarding.progress.at
    }
}
