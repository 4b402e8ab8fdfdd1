//! The conditions that prevent this server from executing requests.
//!
//! | Condition | What is refused |
//! | --- | --- |
//! | the server is stopping, or its data differs from the others' | everything |
//! | its log, or the logs of too many followers, cannot be written | writes, on a leader |
//! | the disks have no space for a larger checkpoint | writes that add data, on a leader |
//! | it is cut off from the other servers | requests that would wait for a leader |

use std::time::Duration;

use cluster::control::Trouble;
use frontend::MAX_PAUSE;
use model::operation::Operation;
use model::request::Request;
use model::response::Refusal;
use raft::{Index, NodeId, PeerState, RoleKind, Suffrage, Term, Time};

use crate::requests::job::Job;
use crate::requests::local::{Node, Now};

/// The conditions that currently make this server refuse requests.
#[derive(Default)]
pub(crate) struct Obstacles {
    pub(crate) stopping: bool,
    pub(crate) trouble: Option<Trouble>,
    /// The followers' trouble that prevents a majority from writing the log, even if this leader
    /// can write its own.
    pub(crate) followers_trouble: Option<Trouble>,
    /// The bytes of the disk reserve that deletes have used. Set only while disks are full, but a
    /// majority still has its reserve.
    reserve_used: Option<usize>,
    /// The maximum size of the items that the disks of a majority have space for. `None` while the
    /// data is far below that limit.
    pub(crate) disk_limit: Option<u64>,
    /// The maximum size of the items that this server's own disk has space for. `None` while the
    /// data is far below that limit.
    pub(crate) own_disk_limit: Option<u64>,
    pub(crate) cut_off: CutOff,
}

impl Obstacles {
    /// Records whether a majority can still log deletes.
    pub(crate) fn set_reserve(&mut self, takes_deletes: bool) {
        let is_in_use = takes_deletes && self.refusal_for_commits().is_some();
        self.reserve_used = is_in_use.then(|| self.reserve_used.unwrap_or(0));
    }

    /// Returns whether a batch may use the disk space that is reserved for freeing data on a full
    /// disk. If so, charges the batch's size to that reserve. Only flushes, deletes and the opening
    /// of sessions qualify. Deletes may use only part of the reserve, so that a flush always fits.
    #[cold]
    pub(crate) fn admits_to_reserve(&mut self, job: &Job) -> bool {
        const FOR_DELETES_BYTES: usize = 2 << 20;
        const ENTRY_BYTES: usize = 128;
        let Some(used) = &mut self.reserve_used else { return false };
        let may_delete = *used + job.batch.bytes < FOR_DELETES_BYTES;
        let is_among = |name: &[u8], names: [&str; 2]| {
            names.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()))
        };
        let frees = |name: &[u8]| {
            is_among(name, ["flushall", "flushdb"])
                || (may_delete && is_among(name, ["del", "unlink"]))
        };
        let is_admitted = job.entries().all(|(_, request)| {
            if let Request::Write { operation, .. } = request {
                return match operation {
                    // A server or load balancer needs a session before it can forward deletes.
                    Operation::Flush(_) | Operation::OpenSession(_) => true,
                    Operation::Delete(_) | Operation::DeletePrefix(_) => may_delete,
                    Operation::Store(_)
                    | Operation::Arithmetic(_)
                    | Operation::Touch(_)
                    | Operation::Refresh(_)
                    | Operation::Meta(_) => false,
                };
            }
            request.transaction().is_some_and(|it| {
                it.parts().commands().all(|mut args| args.next().is_some_and(frees))
            })
        });
        if is_admitted {
            *used += job.batch.bytes + ENTRY_BYTES * job.remaining().len();
        }
        is_admitted
    }

    /// Returns the refusal for all reads and writes, if this server executes none.
    pub(crate) fn refusal_for_all(&self) -> Option<Refusal> {
        match self.trouble {
            Some(Trouble::DataDiffer) => Some(Refusal::DataDiffer),
            _ => self.stopping.then_some(Refusal::ShuttingDown),
        }
    }

    /// Returns the refusal for writes while this server's log cannot be written. A write proposed
    /// now might wait in the log until its deadline.
    pub(crate) fn refusal_for_writes(&self) -> Option<Refusal> {
        refusal_for(self.trouble?)
    }

    /// Returns the refusal for client writes while this leader's log, or the logs of too many
    /// followers, cannot be written.
    #[inline]
    pub(crate) fn refusal_for_commits(&self) -> Option<Refusal> {
        self.refusal_for_writes().or_else(|| refusal_for(self.followers_trouble?))
    }
}

fn refusal_for(trouble: Trouble) -> Option<Refusal> {
    match trouble {
        Trouble::DiskFull | Trouble::OverQuota => Some(Refusal::DiskFull),
        Trouble::ReadOnly
        | Trouble::TooManyFiles
        | Trouble::NoMemory
        | Trouble::NoPermission
        | Trouble::DiskFails => Some(Refusal::NotLogged),
        Trouble::DataDiffer
        | Trouble::NoCheckpoint
        | Trouble::Repairing
        | Trouble::SlowDisk
        | Trouble::SlowCpu
        | Trouble::SlowNetwork => None,
    }
}

// Handling of a leader that is cut off from the other servers, but not from its clients.
//
// The other servers quickly elect a new leader, but the clients cannot know that. The old leader
// therefore fails all waiting requests as soon as it is certain that it is cut off, without waiting
// for their deadlines:
//
// - Requests that are not proposed yet, and all later ones, fail as not executed.
// - Proposed requests fail with an unknown outcome, because the other servers may have their
//   entries.
//
// If the writes of a proposed batch have IDs, its sender retries it at the next leader, where it
// takes effect only once. The writes of a client that waits through an outage are kept until their
// outcome is known.
//
// **When is it certain?** A leader steps down, without changing its term, when it has not heard
// from a majority for the maximum election timeout (CheckQuorum). By then the other servers have
// had time to start an election. A shorter silence, such as 200 ms under load, does not count.
//
// The server then waits for two more heartbeat intervals. If it can reach a new leader, it hears
// from that leader in this time. This matters for a leader whose process was merely suspended while
// the others replaced it. It is not cut off, and can forward its waiting requests to the new
// leader.
//
// A server that was only a follower keeps requests until their deadline, because its leader may
// have died and will soon be replaced.

/// Tracks whether, and since when, this server is cut off from the others.
#[derive(Debug, Default)]
pub(crate) struct CutOff {
    /// The last term in which this server led.
    led: Term,
    /// When this server stepped down for lack of a majority. Reset to `None` once a leader is known
    /// or a majority has responded.
    since: Option<Time>,
}

impl CutOff {
    /// Records a change of this server's role, term or leader.
    pub(crate) fn record_role(
        &mut self,
        now: Now,
        node: &Node,
        (role, term, leader): (RoleKind, Term, Option<NodeId>),
    ) {
        if role == RoleKind::Leader {
            self.led = term;
        }
        if leader.is_some() || term != self.led {
            // A known leader or a new term ends the isolation. A candidate starts a new term only
            // after a majority has responded to its pre-vote.
            self.since = None;
        } else if role == RoleKind::Follower && node.membership().is_voter(node.id()) {
            self.since.get_or_insert(now.mono_us);
        }
    }

    /// Returns whether this server is certain that it is cut off.
    pub(crate) fn is_certain(&self, now: Now, node: &Node) -> bool {
        let certain = |since: Time| since.saturating_add(2 * node.config().heartbeat_us);
        self.since.is_some_and(|since| now.mono_us >= certain(since))
    }
}

// A request's deadline counts only time without a leader or without progress, not time spent in a
// queue that is moving.
//
// For example, a `SET` arrives while the leader runs a script for 5 s. The leader signals progress
// throughout, so the `SET` outlives its original deadline and is answered after the script.
//
// After each sign of progress, all batches get their full time limit again, so a batch that has
// waited a long time can still survive a failover. Forwarders have their own deadlines, and are
// notified of the progress.
//
// Work does not count as progress while there is no leader, or while entries are waiting and none
// commits. Otherwise, long reads could keep writes waiting forever.
//
// A slow disk is not an outage either. If entries are waiting although a majority responds to the
// leader's heartbeats, the leader is *syncing*. This also renews deadlines, because an error would
// hide the reply of a write that is about to take effect. Syncing ends when a disk reports an
// error, or after `MAX_PAUSE` without a commit.

/// If entries wait this long without a commit, a slow disk is taken to be the cause.
const SLOW_AFTER: Duration = Duration::from_millis(100);

/// The log is stuck if entries wait, and none is committed for this long.
const STUCK_AFTER: Duration = Duration::from_secs(1);

/// The most recent signs that waiting requests will eventually be answered.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    /// When long-running work was last in progress.
    pub(crate) at: Option<Duration>,
    /// When the leader was last known to be syncing.
    pub(crate) syncing_at: Option<Duration>,
    /// While entries are waiting to be committed, the commit index and the time since which it has
    /// not advanced.
    uncommitted: Option<(Index, Duration)>,
}

impl Progress {
    /// Returns the deadline of a batch, assuming that there is no further progress.
    pub(in crate::requests) fn deadline_of(&self, job: &Job) -> Duration {
        let at = self.at.max(self.syncing_at.filter(|_| job.batch.waits_for_disk));
        at.map_or(job.deadline, |at| job.deadline.max(at + job.batch.time_limit()))
    }

    /// Tracks whether the commit index moves, and whether the leader is syncing.
    pub(crate) fn tick(&mut self, now: Now, node: &Node, obstacles: &Obstacles) {
        let unchanged = self.uncommitted.filter(|(commit, _)| *commit == node.commit());
        self.uncommitted = (node.commit() < node.last_index())
            .then(|| unchanged.unwrap_or((node.commit(), now.mono())));
        if let Some((_, since)) = self.uncommitted
            && (since + SLOW_AFTER..since + MAX_PAUSE).contains(&now.mono())
            && node.is_leader()
            && obstacles.refusal_for_commits().is_none()
        {
            let alive_at = majority_alive_at(now, node).filter(|at| *at > since);
            self.syncing_at = self.syncing_at.max(alive_at);
        }
    }

    /// Records a sign of progress, unless there is no leader or the log is stuck.
    pub(crate) fn note(&mut self, now: Now, node: &Node) {
        let is_stuck = |(_, since)| since + STUCK_AFTER <= now.mono();
        if node.leader().is_some() && !self.uncommitted.is_some_and(is_stuck) {
            self.at = Some(now.mono());
        }
    }
}

/// Returns the last time at which a majority was known to follow this leader and be able to accept
/// its entries.
fn majority_alive_at(now: Now, node: &Node) -> Option<Duration> {
    let peers = node.status().peers.into_iter();
    let voters = peers.filter(|it| {
        it.suffrage == Suffrage::Voter && !matches!(it.state, PeerState::Snapshot { .. })
    });
    let mut times: Vec<_> = voters.filter_map(|it| it.alive_at).collect();
    times.extend(node.membership().is_voter(node.id()).then_some(now.mono_us));
    times.sort_unstable();
    times.into_iter().nth_back(node.membership().voters().count() / 2).map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn divergence_overrides_shutdown_and_full_disk_refuses_only_writes() {
        let mut obstacles = Obstacles::default();
        assert_eq!((obstacles.refusal_for_all(), obstacles.refusal_for_writes()), (None, None));
        obstacles.trouble = Some(Trouble::DiskFull);
        assert_eq!(
            (obstacles.refusal_for_all(), obstacles.refusal_for_writes()),
            (None, Some(Refusal::DiskFull))
        );
        obstacles.stopping = true;
        assert_eq!(obstacles.refusal_for_all(), Some(Refusal::ShuttingDown));
        // `DataDiffer` wins: after `ShuttingDown`, a client would expect a restart and come back.
        obstacles.trouble = Some(Trouble::DataDiffer);
        assert_eq!(obstacles.refusal_for_all(), Some(Refusal::DataDiffer));
    }
}
