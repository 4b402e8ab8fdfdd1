//! Copies the items of a running Redis or Valkey into a cluster, for `store migrate`.
//!
//! | file | contents |
//! | --- | --- |
//! | `url` | where the Redis is |
//! | `link` | the connection to it |
//! | `reader` | lists its keys, and reads their items |
//! | `pages` | reads a large collection |
//! | `replies` | turns its replies into elements |
//! | `queue` | the same connection for the queue of `store up --demo` |
//! | `left` | counts what is not copied |

mod left;
mod link;
mod pages;
mod queue;
mod reader;
mod replies;
mod url;

use model::limits::MAX_ITEM_BYTES;
use tokio::sync::mpsc;

use super::batch::WAITING;
use super::write::write_records;
use super::written::Written;
use crate::api::cluster::Cluster;
use crate::api::transaction::{Transaction, TransactionError};
use crate::connection::access::Access;
use crate::error::Error;
use reader::Reader;

pub use left::Left;
pub use link::SourceError;
#[doc(hidden)]
pub use queue::Queue;
pub use url::Url;

/// A Redis that has let us in.
#[derive(Debug)]
pub struct Source {
    reader: Reader,
}

/// The result of [`Source::copy`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Report {
    /// What has become of the items that were sent to the cluster.
    pub written: Written,
    /// How many of the stored items are gone again, because the cluster has evicted them.
    pub evicted: u64,
    /// The keys that were not sent.
    pub left: Left,
}

/// The reason why a copying has ended early. The items copied before stay in the cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CopyError {
    /// The Redis cannot be read.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The cluster cannot be reached, or has no transactions.
    #[error(transparent)]
    Store(#[from] TransactionError),
}

impl From<Error> for CopyError {
    fn from(error: Error) -> Self {
        CopyError::Store(error.into())
    }
}

impl Source {
    /// Connects, logs in, and finds the databases. A login in the URL replaces that of `access`.
    ///
    /// # Errors
    /// The Redis cannot be reached, or refuses.
    pub async fn open(url: &Url, access: Access) -> Result<Self, SourceError> {
        let link = link::Link::open(url, access).await?;
        Ok(Source { reader: Reader::new(link, url.db).await? })
    }

    /// The number of keys of all types, if the Redis tells it.
    pub fn keys(&self) -> Option<u64> {
        self.reader.keys
    }

    /// Whether it is a node of a Redis Cluster, and so has only a part of the keys.
    pub fn is_cluster_node(&self) -> bool {
        self.reader.is_cluster_node
    }

    /// Copies each item into the database with the same number. With `keep`, existing items stay.
    /// Calls `progress` with the number of further items that are done.
    ///
    /// # Errors
    /// See [`CopyError`].
    pub async fn copy(
        self,
        to: &Cluster,
        keep: bool,
        progress: impl Fn(u64) + Clone + Send + 'static,
    ) -> Result<Report, CopyError> {
        to.transact(&Transaction::new()).await?;
        let settings = to.stats("settings").await?;
        let limit = settings.iter().find(|(name, _)| name == "item_size_max");
        let limit = limit.and_then(|(_, bytes)| bytes.parse().ok()).unwrap_or(MAX_ITEM_BYTES);
        let (out, batches) = mpsc::channel(WAITING);
        let (left, written) =
            tokio::join!(self.reader.read(limit, out), write_records(to, batches, keep, progress));
        let (written, evicted) = written?;
        Ok(Report { written, evicted, left: left? })
    }
}

#[cfg(test)]
mod tests;
