//! Decides whether a single-host store starts with its own data, or with the file that Redis would
//! load.
//!
//! Invariant: the file is chosen only if the store has had no write since its last clean shutdown.
//! File times and inodes are ignored, because volumes may be copied.
//!
//! The decision rests on the [`Ledger`], the store's record of which of Redis's files it has loaded
//! or written, and of its last clean shutdown.

use super::ledger::Progress;
use super::{Ledger, Source};
use crate::backup::rdb::Origin;

/// The data with which the store starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartupData {
    /// Use the store's data. The file has the same data.
    Same,
    /// Use the store's data. The file holds an earlier state of it.
    Older,
    /// Use the store's data. The file is foreign (the store has neither loaded nor written it), but
    /// does not prevent a start.
    Beside,
    /// Load the file, because an operator has restored it or a Redis has run.
    File,
    /// Do not start. The file and the store each have data that the other lacks, so the operator
    /// must choose.
    Conflict,
    /// Do not start. The store wrote the file, but its own files have since been rolled back. That
    /// may be a data loss or a deliberate restore, so the operator must choose.
    Ahead,
}

/// Compares `source` with the store's data. `progress` is expensive, so it is not called on a
/// normal start. `log_end` is the store's cluster and the index of its last log entry, if the log
/// is readable.
///
/// # Errors
/// Returns the error of `progress`.
pub fn choose<E>(
    ledger: &Ledger,
    source: &Source,
    log_end: Option<Origin>,
    progress: impl FnOnce() -> Result<Progress, E>,
) -> Result<StartupData, E> {
    let fingerprint = source.fingerprint();
    let is_listed_in =
        |fingerprints: &[u64]| fingerprint.is_some_and(|it| fingerprints.contains(&it));
    let is_ahead = log_end.is_some_and(|it| source.is_ahead_of(it));

    // The normal case: the store wrote this file itself, and its log still reaches that state.
    if is_listed_in(&ledger.written) && !is_ahead {
        return Ok(if ledger.is_final_file(source) {
            StartupData::Same
        } else {
            StartupData::Older
        });
    }

    // The file is a restore if it has changed since the last clean shutdown, while the store's data
    // has not.
    let store = progress()?;
    let is_restore = ledger.stop.as_ref().is_some_and(|stop| {
        let at_stop = stop.files.get(ledger.layout.relative_path(source));
        store.has_same_data(stop.progress) && at_stop.is_some_and(|it| *it != fingerprint)
    });
    let is_loaded = is_listed_in(&ledger.loaded);
    let is_from_own_history =
        source.origin().is_some_and(|it| it.cluster == store.cluster && it.index <= store.index);
    // With `appendonly`, Redis would ignore a snapshot and start empty.
    let is_ignored = ledger.layout.appendonly && matches!(source, Source::Snapshot(_));
    Ok(match () {
        // A `cas` of 0 means that the store has never been written to, so nothing can be lost.
        () if is_restore || store.cas == 0 && !is_loaded => StartupData::File,
        () if is_loaded || is_from_own_history => StartupData::Older,
        () if is_ignored || ledger.tolerated.as_deref().is_some_and(is_listed_in) => {
            StartupData::Beside
        }
        () if is_ahead => StartupData::Ahead,
        () => StartupData::Conflict,
    })
}
