//! The settings of a replica, and its network.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base::os::sync::locked;
use transport::ClusterKey;

use super::{NodeId, Status};
use crate::embedding;

/// Settings of one replica.
#[derive(Clone)]
pub struct ReplicaConfig {
    /// The members of the cluster.
    pub network: Network,
    /// The replica's own folder. With `None`, it gets a temporary one, which is removed when it
    /// stops. It has then forgotten its votes, and cannot come back under its id.
    pub dir: Option<PathBuf>,
    /// Heartbeats and time limits.
    pub timings: Timings,
    /// A snapshot is taken after this many entries.
    pub snapshot_entries: u64,
    /// Most commands that wait for a slow reader of [`Replica::applied`](super::Replica::applied).
    pub applied_buffer: usize,
    /// It is told when the role, the term or the leader changes. Quick changes may be seen as one.
    pub observer: Option<Observer>,
}

/// It is called on the replica's thread, so it must not block.
pub type Observer = Arc<dyn Fn(NodeId, Status) + Send + Sync>;

impl ReplicaConfig {
    /// A replica without a folder, with the default timings.
    pub fn new(network: Network) -> Self {
        ReplicaConfig {
            network,
            dir: None,
            timings: Timings::default(),
            snapshot_entries: 10_000,
            applied_buffer: 1024,
            observer: None,
        }
    }
}

impl fmt::Debug for ReplicaConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaConfig")
            .field("network", &self.network)
            .field("dir", &self.dir)
            .field("timings", &self.timings)
            .finish_non_exhaustive()
    }
}

/// Time limits of a replica. They should be the same on all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timings {
    /// The interval of the leader's heartbeats.
    pub heartbeat: Duration,
    /// A replica without a leader starts an election after a random time in this range.
    pub election_timeout: (Duration, Duration),
    /// The time limit for a proposal or a read.
    pub deadline: Duration,
}

impl Default for Timings {
    fn default() -> Self {
        Timings {
            heartbeat: Duration::from_millis(50),
            election_timeout: (Duration::from_millis(200), Duration::from_millis(400)),
            deadline: Duration::from_secs(5),
        }
    }
}

/// The members of a cluster. It has the methods of [`embedding::Network`] that cut and heal links.
#[derive(Clone, Debug)]
pub struct Network {
    links: embedding::Network,
    /// The members that ran without a folder, and have stopped.
    forgotten: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl Network {
    /// A network for replicas of one process. They use free ports of the loopback interface.
    ///
    /// # Panics
    /// When the system gives no port.
    pub fn in_process(members: impl IntoIterator<Item = NodeId>) -> Self {
        let links = embedding::Network::in_process(members);
        Network { links: links.expect("replicas need UDP ports"), forgotten: Arc::default() }
    }

    /// A network of replicas at these UDP addresses.
    pub fn udp(key: ClusterKey, members: impl IntoIterator<Item = (NodeId, SocketAddr)>) -> Self {
        Network { links: embedding::Network::udp(key, members), forgotten: Arc::default() }
    }

    pub(super) fn forgotten(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        locked(&self.forgotten)
    }
}

impl Deref for Network {
    type Target = embedding::Network;

    fn deref(&self) -> &embedding::Network {
        &self.links
    }
}
