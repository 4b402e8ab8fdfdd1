//! What a rebalancing is asked to do, and what it reports.

use std::collections::BTreeMap;

use crate::api::cluster::Cluster;
use crate::error::Error;

/// Most items that are reported with their reason.
const PROBLEMS_SHOWN: usize = 10;

/// Which item stays if the owner has another one with the key of a misplaced item.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub enum Prefer {
    /// Both stay, and count as a conflict.
    #[default]
    Neither,
    /// The misplaced item is deleted.
    Owner,
    /// The misplaced item replaces the owner's.
    Misplaced,
}

/// What to move, and how.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct Plan {
    /// The clusters with their names for messages.
    pub clusters: Vec<(String, Cluster)>,
    /// The databases whose items are moved.
    pub databases: Vec<u8>,
    /// How conflicts are resolved.
    pub prefer: Prefer,
    /// Only count.
    pub is_dry_run: bool,
}

/// What a run has done, or what a dry run would do.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Report {
    /// The items in all clusters at the beginning.
    pub items: u64,
    /// How many were moved from one cluster to another, by the indexes of the two.
    pub moved: BTreeMap<(usize, usize), u64>,
    /// Conflicts that [`Plan::prefer`] has resolved by giving up one of the two items.
    pub resolved: u64,
    /// Conflicts of which both items stay.
    pub conflicts: u64,
    /// Items that were refused, or that clients have disturbed.
    pub failed: u64,
    /// Moved items that their owners have evicted since.
    pub evicted: u64,
    /// The items that a last look has found misplaced. A dry run takes no such look.
    pub misplaced: u64,
    /// The first conflicts and failures, for people.
    pub problems: Vec<String>,
}

/// The reason why a run has ended early. No item is lost, but some may be in two clusters.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RebalanceError {
    /// A cluster cannot be reached, or refuses.
    #[error("cluster {name}: {error}")]
    Cluster {
        /// Its name in the plan.
        name: String,
        /// The reason.
        error: Error,
    },
    /// An item would count as its own copy, and be deleted.
    #[error("{0} and {1} are the same cluster: name each cluster once")]
    SameCluster(String, String),
    /// It cannot be told from the others.
    #[error("{0} reports no cluster id: name a load balancer of a running cluster")]
    NoCluster(String),
}

impl Report {
    pub(super) fn note(&mut self, db: u8, key: &[u8], why: &str) {
        if self.problems.len() < PROBLEMS_SHOWN {
            self.problems.push(format!("`{}` in database {db}: {why}", key.escape_ascii()));
        }
    }
}

impl Plan {
    /// Names the cluster with this index in an error.
    pub(super) fn blame(&self, at: usize) -> impl Fn(Error) -> RebalanceError {
        move |error| RebalanceError::Cluster { name: self.clusters[at].0.clone(), error }
    }
}
