//! The settings of a replica, and its status.

use std::path::PathBuf;
use std::time::Duration;

use cluster::control::{Report, Role};
use raft::{NodeId, Term};
use server::config::ServerConfig;

use crate::Network;

/// The bounds of [`ReplicaConfig::election_timeout`].
const MIN_TIMEOUT: Duration = Duration::from_millis(10);
pub(crate) const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Settings of one replica.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// The members of the cluster, and their addresses.
    pub network: Network,
    /// The directory for the replica's log and its newest snapshot. It is created if it does not
    /// exist, and must not be shared.
    pub dir: PathBuf,
    /// The minimum election timeout. A replica starts an election when it has not heard from a
    /// leader for one to two times this duration. The heartbeat interval is a quarter of it. Use at
    /// least 10 ms, and the same value on all replicas.
    pub election_timeout: Duration,
    /// The time limit for a proposal or a read.
    pub deadline: Duration,
    /// The number of entries between snapshots. The same number of older entries is retained for
    /// slow replicas.
    pub snapshot_entries: u64,
}

impl ReplicaConfig {
    /// Creates the default settings: an election timeout of 200 to 400 ms, a deadline of 5 s, and a
    /// snapshot every 10,000 entries.
    pub fn new(network: Network, dir: impl Into<PathBuf>) -> Self {
        ReplicaConfig {
            network,
            dir: dir.into(),
            election_timeout: Duration::from_millis(200),
            deadline: Duration::from_secs(5),
            snapshot_entries: 10_000,
        }
    }

    /// Builds the settings of the underlying server that replicates the state machine.
    pub(crate) fn server_config(&self, id: NodeId) -> ServerConfig {
        // The upper bound keeps deadlines computed from the current time far from overflowing.
        let shortest = self.election_timeout.clamp(MIN_TIMEOUT, MAX_TIMEOUT);
        ServerConfig {
            fixed: Some(self.network.cluster(id)),
            heartbeat: shortest / 4,
            election_timeout: (shortest, 2 * shortest),
            election_timeout_limit: 10 * shortest,
            // The members are fixed, and snapshots are taken after `snapshot_entries`.
            dead_after: Duration::ZERO,
            checkpoint_after_bytes: u64::MAX,
            // There are no clients.
            max_value_bytes: 0,
            history_bytes: 0,
            ..ServerConfig::new(&id.to_string(), &self.dir, PathBuf::new())
        }
    }
}

/// The role of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// The replica follows a leader, or is waiting for one.
    Follower,
    /// The replica is requesting votes.
    Candidate,
    /// The replica is the leader. A partitioned leader can keep reporting this for up to an
    /// election timeout.
    Leader,
    /// The replica was stopped, or has failed.
    Stopped,
}

/// A replica's view of itself and of the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Status {
    /// The replica's role.
    pub state: State,
    /// The replica's current term.
    pub term: Term,
    /// The known leader, which may be the replica itself.
    pub leader: Option<NodeId>,
}

impl Status {
    pub(crate) fn of(report: &Report) -> Self {
        let state = match report.role {
            Role::Fresh | Role::Learner | Role::Follower => State::Follower,
            Role::Candidate => State::Candidate,
            Role::Leader => State::Leader,
        };
        Status { state, term: report.term, leader: report.leader.map(|id| NodeId(id.0)) }
    }
}
