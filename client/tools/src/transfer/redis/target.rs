//! Queries about the cluster that a Redis server's keys are copied into.

use std::ops::RangeInclusive;

use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Reply, TransactionError, printable};
use client_core::error::Error;
use model::item::ItemType;
use model::limits::MAX_ELEMENT_BYTES;

use super::cluster::SlotFilter;
use super::report::CopyError;
use crate::transfer::listing::last_database;

/// One cluster that is being copied into.
pub(super) struct Target {
    pub(super) cluster: Cluster,
    pub(super) filter: SlotFilter,
    pub(super) limit: TargetLimits,
    /// Whether the cluster can list and compare its keys. Only the oldest data formats cannot.
    pub(super) has_transactions: bool,
}

/// The limits on what a cluster accepts.
#[derive(Clone, Copy, Debug)]
pub(super) struct TargetLimits {
    /// The maximum size of a string.
    pub(super) string_bytes: usize,
    pub(super) last_db: u8,
}

impl TargetLimits {
    pub(super) async fn of(cluster: &Cluster) -> Result<TargetLimits, CopyError> {
        let bytes = parameter(cluster, "proto-max-bulk-len").await?.parse();
        let string_bytes = bytes.map_err(|_| TransactionError::misfit())?;
        Ok(TargetLimits { string_bytes, last_db: last_database(cluster).await? })
    }

    /// Returns the maximum size of a string, or of each element of a collection.
    pub(super) fn max_bytes(self, item_type: ItemType) -> usize {
        if item_type == ItemType::String {
            self.string_bytes
        } else {
            self.string_bytes.min(MAX_ELEMENT_BYTES)
        }
    }
}

/// Reads a parameter with `CONFIG GET`. The result is empty if the cluster does not know the name.
pub(super) async fn parameter(cluster: &Cluster, name: &str) -> Result<String, CopyError> {
    let Reply::Map(pairs) = cluster.command(["config", "get", name]).await? else {
        return Err(TransactionError::misfit().into());
    };
    Ok(if let [(_, Reply::Bytes(value))] = &pairs[..] { printable(value) } else { String::new() })
}

/// Returns the databases to copy.
pub(super) fn databases(only: Option<u8>, last: u8) -> RangeInclusive<u8> {
    only.map_or(0..=last, |db| db..=db)
}

/// Converts the error to `None` if the cluster's format does not support the command or the user
/// may not run it.
pub(super) fn if_supported<T>(result: Result<T, TransactionError>) -> Result<Option<T>, CopyError> {
    match result {
        Err(
            TransactionError::Failed(_)
            | TransactionError::NotUpgraded
            | TransactionError::Store(Error::ClientError(_)),
        ) => Ok(None),
        result => Ok(Some(result?)),
    }
}
