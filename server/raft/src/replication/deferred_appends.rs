//! A busy leader spares the voters that its commits do not need.
//!
//! In three servers, the leader's disk and one follower are a majority. If the other follower got
//! each batch at once, too, it would wake up, sync and answer for nothing. So it gets several batches
//! together:
//!
//! ```text
//! leader     1    2    3    4    5    6       syncs each batch
//! quick      1    2    3    4    5    6       syncs each batch, and decides its commit
//! spared     1                   2345         syncs once for many
//! ```
//!
//! Only the time of appends changes, not the rules of commits. A spared voter gets its entries when
//! the first of these happens:
//!
//! | when | so that |
//! | --- | --- |
//! | no commit came for three times as long as usual | a server that stalls delays clients once, and briefly |
//! | its last append left half a heartbeat ago | it stays close, and can show that it is the quicker one |
//! | they fill an append | none gets larger than usual |
//! | it asks for a read index, or leadership is handed over | nobody waits for it |
//!
//! Each commit decides anew who is spared: the voters that do not have the committed entry yet. So if
//! the leader's own disk is the slowest, no follower is. With few commits there is nothing to gain,
//! and all voters get each entry at once.

use super::leader::Leader;
use super::progress::Supply;
use crate::interface::config::Config;
use crate::interface::types::{Index, Time};

/// A leader is busy if its commits are closer than this share of a heartbeat. No commit waits for
/// longer because a voter is spared.
const BUSY_SHARE: Time = 8;

/// A commit is overdue after so many usual intervals.
const OVERDUE_AFTER: Time = 3;

/// The newest interval has a weight of one in this many in the moving average.
const AVERAGE_OF: Time = 8;

/// How often a leader commits.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommitRate {
    /// The time of the last commit, and the moving average of the time between two.
    commits: Option<(Time, Time)>,
    is_busy: bool,
}

impl CommitRate {
    /// Notes a commit. If the leader is busy, returns the time at which the next one is overdue.
    fn committed(&mut self, config: &Config, now: Time) -> Option<Time> {
        let (heartbeat, longest) = (config.heartbeat_us, config.heartbeat_us / BUSY_SHARE);
        let usual = self.commits.map_or(heartbeat, |(last, usual)| {
            let interval = now.saturating_sub(last).min(heartbeat);
            usual - usual / AVERAGE_OF + interval / AVERAGE_OF
        });
        self.commits = Some((now, usual));
        self.is_busy = usual < longest;
        self.is_busy.then(|| now.saturating_add(longest.min(OVERDUE_AFTER * usual)))
    }
}

impl Leader {
    /// Decides who is spared, now that the entries up to `commit` are committed.
    pub(crate) fn spare(&mut self, config: &Config, now: Time, commit: Index) {
        let overdue = self.commit_rate.committed(config, now).filter(|_| self.transfer.is_none());
        for peer in &mut self.peers {
            let is_spared = peer.voter && peer.matched < commit && now >= peer.reads_until;
            let due = peer.appended_at.saturating_add(config.heartbeat_us / 2);
            peer.deferred_until = overdue.filter(|_| is_spared).map_or(0, |at| at.min(due));
        }
    }

    /// Whether the entries after `persisted` should wait for the next append before they go to the
    /// disk. None can be committed before another voter has it. So a busy leader syncs them when
    /// they leave, with all that have come by then.
    pub(crate) fn syncs_with_append(&self, persisted: Index) -> bool {
        let mut voters = self.peers.iter().filter(|peer| peer.voter).peekable();
        self.commit_rate.is_busy
            && voters.peek().is_some()
            && voters
                .all(|peer| matches!(peer.supply, Supply::Replicate) && peer.next <= persisted + 1)
    }
}
