//! Whether a single host serves its own data, or the file that Redis would load.
//!
//! Invariant: the file is chosen only if the store has had no write since its last clean stop.
//! Times and inodes of files decide nothing, as volumes are copied.

use super::ledger::Progress;
use super::{Ledger, Source};
use crate::backup::rdb::Origin;

/// Which data a start serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Choice {
    /// The store's. The file has the same data.
    Same,
    /// The store's. The file has an earlier state of them.
    Older,
    /// The store's, beside a foreign file that is tolerated.
    Beside,
    /// The file's: an operator has restored it, or a Redis has run.
    File,
    /// None. The file and the store each have data that the other lacks, so the operator must choose.
    Conflict,
    /// None. The store wrote the file, but its own files have since gone back to an earlier state.
    /// That may be a loss or a restore, so the operator must choose.
    Ahead,
}

/// Compares `source` with a store. Reading its `progress` takes long, so a usual start does without.
/// `log_end` is the store's cluster and the index of its last log entry, if the log is readable.
///
/// # Errors
/// `progress` fails.
pub fn choose<E>(
    ledger: &Ledger,
    source: &Source,
    log_end: Option<Origin>,
    progress: impl FnOnce() -> Result<Progress, E>,
) -> Result<Choice, E> {
    let fingerprint = source.fingerprint();
    let is_among = |all: &[u64]| fingerprint.is_some_and(|it| all.contains(&it));
    let is_ahead = log_end.is_some_and(|it| source.is_ahead_of(it));
    if is_among(&ledger.written) && !is_ahead {
        return Ok(if ledger.is_final_file(source) { Choice::Same } else { Choice::Older });
    }
    let store = progress()?;
    let is_restore = ledger.stop.as_ref().map_or(ledger.is_final, |stop| {
        let at_stop = stop.files.get(ledger.layout.name_of(source));
        store.has_same_data(stop.progress) && at_stop.is_some_and(|it| *it != fingerprint)
    });
    let is_loaded = is_among(&ledger.loaded);
    let is_own =
        source.origin().is_some_and(|it| it.cluster == store.cluster && it.index <= store.index);
    // Redis would start empty beside it.
    let is_ignored = ledger.layout.appendonly && matches!(source, Source::Snapshot(_));
    Ok(match () {
        () if is_restore || store.cas == 0 && !is_loaded => Choice::File,
        () if is_loaded || is_own => Choice::Older,
        () if is_ignored || ledger.tolerated.as_deref().is_some_and(is_among) => Choice::Beside,
        () if is_ahead => Choice::Ahead,
        () => Choice::Conflict,
    })
}
