//! The settings of a replica, and its status.

use std::path::PathBuf;
use std::time::Duration;

use cluster::control::{Report, Role};
use raft::{NodeId, Term};

use super::Network;
use crate::config::ServerConfig;

/// The bounds of [`ReplicaConfig::election_timeout`].
const SHORTEST_TIMEOUT: Duration = Duration::from_millis(10);
pub(super) const LONGEST_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Settings of one replica.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// The members of the cluster, and their addresses.
    pub network: Network,
    /// The replica's own folder, for its log and its newest snapshot. It is created if it is
    /// missing.
    pub dir: PathBuf,
    /// A replica starts an election when it has heard no leader for this time, or up to twice as
    /// long. Heartbeats come four times as often. At least 10 ms, and the same on all replicas.
    pub election_timeout: Duration,
    /// The time limit for a proposal or a read.
    pub deadline: Duration,
    /// A snapshot is taken after this many entries. The same number of older entries is kept for
    /// slow replicas.
    pub snapshot_entries: u64,
}

impl ReplicaConfig {
    /// Elections after 200 to 400 ms, a deadline of 5 s, and a snapshot after each 10,000 entries.
    pub fn new(network: Network, dir: impl Into<PathBuf>) -> Self {
        ReplicaConfig {
            network,
            dir: dir.into(),
            election_timeout: Duration::from_millis(200),
            deadline: Duration::from_secs(5),
            snapshot_entries: 10_000,
        }
    }

    /// The settings of the server that replicates the state machine.
    pub(super) fn of_server(&self, id: NodeId) -> ServerConfig {
        // The upper bound is far below the values at which adding to the present overflows.
        let shortest = self.election_timeout.clamp(SHORTEST_TIMEOUT, LONGEST_TIMEOUT);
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
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Leads. A leader that was cut off believes this for up to an election timeout longer.
    Leader,
    /// Was stopped, or has failed.
    Stopped,
}

/// A replica's view of itself and of the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Status {
    /// Its role.
    pub state: State,
    /// Its term.
    pub term: Term,
    /// The leader, if it knows one; itself when it leads.
    pub leader: Option<NodeId>,
}

impl Status {
    pub(super) fn of(report: &Report) -> Self {
        let state = match report.role {
            Role::Fresh | Role::Learner | Role::Follower => State::Follower,
            Role::Candidate => State::Candidate,
            Role::Leader => State::Leader,
        };
        Status { state, term: report.term, leader: report.leader.map(|id| NodeId(id.0)) }
    }
}
