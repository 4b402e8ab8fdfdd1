//! How a copying has ended.

use model::limits::MAX_ITEM_BYTES;

use super::left::Left;
use super::link::SourceError;
use crate::api::cluster::Cluster;
use crate::api::transaction::{Transaction, TransactionError};
use crate::error::Error;
use crate::transfer::written::Written;

/// The result of a copying.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Report {
    /// What has become of the items that were sent to the cluster.
    pub written: Written,
    /// How many of the stored items are gone again, because the cluster has evicted them.
    pub evicted: u64,
    /// The keys that were not sent.
    pub left: Left,
    /// Why the copy is not whole or not current, apart from these counts.
    pub flaw: Option<String>,
}

impl Report {
    /// Whether the cluster has got everything.
    pub fn is_whole(&self) -> bool {
        self.written.refused + self.evicted + self.left.all() == 0 && self.flaw.is_none()
    }
}

/// The reason why a copying has ended early. The items copied before stay in the cluster.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CopyError {
    /// The Redis cannot be read.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The cluster cannot be reached, or has no transactions.
    #[error(transparent)]
    Store(#[from] TransactionError),
    /// Both can be reached, but there can be no true copy.
    #[error("{0}")]
    Unfit(String),
}

impl From<Error> for CopyError {
    fn from(error: Error) -> Self {
        CopyError::Store(error.into())
    }
}

/// The size of the largest string or element that a cluster takes. It must have transactions.
pub(super) async fn item_limit(cluster: &Cluster) -> Result<usize, CopyError> {
    cluster.transact(&Transaction::new()).await?;
    let settings = cluster.stats("settings").await?;
    let limit = settings.iter().find(|(name, _)| name == "item_size_max");
    Ok(limit.and_then(|(_, bytes)| bytes.parse().ok()).unwrap_or(MAX_ITEM_BYTES))
}
