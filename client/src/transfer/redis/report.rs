//! How a copying has ended.

use tokio::sync::mpsc;

use super::left::Left;
use super::link::SourceError;
use crate::api::cluster::Cluster;
use crate::api::transaction::TransactionError;
use crate::error::Error;
use crate::transfer::batch::WAITING;
use crate::transfer::outlet::{Wholes, send_parts};
use crate::transfer::record::Extended;
use crate::transfer::write::write_records;
use crate::transfer::written::Written;

/// The result of a copying.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Report {
    /// What has become of the items that were sent to the cluster.
    pub written: Written,
    /// How many of the stored items are gone again, because the cluster has evicted them.
    pub evicted: u64,
    /// How many libraries of functions were loaded.
    pub libraries: u64,
    /// The keys that were not sent.
    pub left: Left,
    /// Why the copy is not whole or not current, apart from these counts.
    pub flaw: Option<String>,
    /// Lines about the keys that only the cluster has, or had.
    pub extra: Vec<String>,
}

impl Report {
    /// Stores the items that `reading` sends to `wholes`, and shows each to `note`.
    pub(super) async fn of_copy(
        reading: impl Future<Output = Result<Left, CopyError>>,
        wholes: Wholes,
        to: &Cluster,
        keep: bool,
        note: impl FnMut(&Extended),
        progress: impl Fn(u64) + Clone + Send + 'static,
    ) -> Result<Report, CopyError> {
        let (out, records) = mpsc::channel(WAITING);
        let writing = write_records(to, records, keep, progress);
        let (left, sent, written) = tokio::join!(reading, send_parts(wholes, out, note), writing);
        let (written, evicted) = sent.and(written)?;
        Ok(Report { written, evicted, libraries: 0, left: left?, flaw: None, extra: Vec::new() })
    }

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
