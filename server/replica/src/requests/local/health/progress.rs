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

use raft::Index;

use crate::requests::job::Job;
use crate::requests::local::{Node, Now};

/// The log is stuck if entries wait, and none is committed for so long.
const STUCK_AFTER: Duration = Duration::from_secs(1);

/// When long work was last under way.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    pub(crate) at: Option<Duration>,
    /// The commit index, and since when entries wait behind it.
    uncommitted: Option<(Index, Duration)>,
}

impl Progress {
    /// The time by which a batch is answered, unless there is more progress.
    pub(in crate::requests) fn deadline_of(&self, job: &Job) -> Duration {
        self.at.map_or(job.deadline, |at| job.deadline.max(at + job.batch.time_limit()))
    }

    /// Watches whether the log moves.
    pub(crate) fn tick(&mut self, now: Now, node: &Node) {
        let unchanged = self.uncommitted.filter(|(commit, _)| *commit == node.commit());
        self.uncommitted = (node.commit() < node.last_index())
            .then(|| unchanged.unwrap_or((node.commit(), now.mono())));
    }

    /// Notes a sign of progress, if it counts.
    pub(crate) fn note(&mut self, now: Now, node: &Node) {
        let is_stuck = |(_, since)| since + STUCK_AFTER <= now.mono();
        if node.leader().is_some() && !self.uncommitted.is_some_and(is_stuck) {
            self.at = Some(now.mono());
        }
    }
}
