//! Finds the keys that exist only in the cluster after a copy.
//!
//! Such a key is *stale* if an earlier copy created it, for example a queue that the source has
//! since drained. A stale key means that the cluster's data is wrong. Any other extra key may be
//! there on purpose. The [`Journal`] tells the two kinds apart by their cas tokens.

use std::collections::BTreeMap;

use base::os::time::unix_ms;
use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Op, Transaction};
use model::operation::{LOCK_SUFFIX, lock_holder};

use super::journal::Journal;
use super::report::{CopyError, Report, describe_key};
use crate::transfer::assemble::Purpose;
use crate::transfer::listing::{FingerprintSet, KeyScan, databases_in_use};
use crate::transfer::pages::{ItemReader, Page};
use crate::transfer::record::{Contents, ExtendedItem, MAX_TRANSACTION_KEYS};

/// An upper bound on the size of a lock's value.
const LOCK_BYTES: usize = 4096;

/// How a copy handles keys that exist only in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, clap::ValueEnum)]
#[non_exhaustive]
pub enum ExtraKeys {
    /// Count them, and fail if any came from an earlier copy
    #[default]
    Report,
    /// Do not look for them
    Ignore,
    /// Remove those that came from an earlier copy
    RemoveStale,
    /// Remove them all
    Remove,
}

/// Tracks the keys of a copy in order to find extra keys at the end.
#[derive(Default)]
pub(super) struct Sweeper {
    policy: ExtraKeys,
    journal: Journal,
    /// The source's keys, for each database in which the cluster already had keys before the copy.
    copied: BTreeMap<u8, FingerprintSet>,
    /// The databases to which other clients added keys during the copy.
    shared: Vec<u8>,
}

impl Sweeper {
    pub(super) async fn begin(
        to: &Cluster,
        source: &str,
        only: Option<u8>,
        policy: ExtraKeys,
    ) -> Result<Sweeper, CopyError> {
        if policy == ExtraKeys::Ignore {
            return Ok(Sweeper::default());
        }
        let in_use =
            databases_in_use(to).await?.into_iter().filter(|db| only.is_none_or(|it| it == *db));
        let copied = in_use.map(|db| (db, FingerprintSet::default())).collect();
        let journal = Journal::begin(to, source, only).await?;
        if policy == ExtraKeys::RemoveStale && !journal.is_enabled() {
            let why = "identifying stale keys requires this release on all servers, and a user who \
                 may write any key";
            return Err(CopyError::Unfit(why.to_owned()));
        }
        Ok(Sweeper { policy, journal, copied, shared: Vec::new() })
    }

    pub(super) fn record_copied(&mut self, item: &ExtendedItem) {
        if let Some(keys) = self.copied.get_mut(&item.db).filter(|_| !item.has_expired(unix_ms())) {
            keys.insert(&item.key);
        }
    }

    /// Adds the extra keys to the report. They are looked for only after a complete copy, because
    /// only that shows which keys the source lacks.
    pub(super) async fn end(
        mut self,
        to: &Cluster,
        mut copied: Result<Report, CopyError>,
    ) -> Result<Report, CopyError> {
        match &mut copied {
            Err(CopyError::Store(_)) => return copied,
            Ok(report) if report.is_whole() => {
                for (db, keys) in std::mem::take(&mut self.copied) {
                    self.sweep(
                        ItemReader { store: to, db, purpose: Purpose::Measure },
                        &keys,
                        report,
                    )
                    .await?;
                }
            }
            _ => {}
        }
        let ended =
            self.journal.end(to, copied.as_ref().is_ok_and(Report::is_whole), &self.shared).await;
        copied.and_then(|report| ended.map(|()| report))
    }

    /// Finds the keys of one database that were not copied, reports them, and removes them if the
    /// user asked for that.
    async fn sweep(
        &mut self,
        items: ItemReader<'_>,
        copied: &FingerprintSet,
        report: &mut Report,
    ) -> Result<(), CopyError> {
        let ItemReader { store, db, .. } = items;
        // The count and first example of the extra keys, grouped by whether they are stale.
        let mut found = BTreeMap::new();
        let mut is_shared = false;
        let mut known = FingerprintSet::default();
        let mut scan = KeyScan::new(store, db);
        while let Some(mut keys) = scan.next().await? {
            keys.retain(|key| !copied.contains(key) && known.insert(key));
            for keys in keys.chunks(MAX_TRANSACTION_KEYS) {
                let mut deletions = Vec::new();
                for (key, token) in keys.iter().zip(self.tokens(items, keys).await?) {
                    let Some(token) = token else { continue };
                    let is_stale = self.journal.is_from_earlier_copy(db, token);
                    is_shared |= self.journal.is_from_current_copy(token);
                    found.entry(is_stale).or_insert_with(|| (0_u64, describe_key(db, key))).0 += 1;
                    deletions.extend(self.should_remove(is_stale).then(|| Op::delete(key)));
                }
                if !deletions.is_empty() {
                    store.transact(&Transaction::in_database(db).then(deletions)).await?;
                }
            }
        }
        self.shared.extend(is_shared.then_some(db));
        for (is_stale, (count, first)) in found {
            let what = if self.should_remove(is_stale) { "Removed" } else { "Only in the cluster" };
            let whose = if is_stale { " of an earlier copy" } else { "" };
            report.extra.push(format!("{what}: {count} keys{whose}, such as {first}"));
            if is_stale && !self.should_remove(is_stale) {
                let flaw = "the cluster has keys of an earlier copy that the source no longer has: run \
                            this again with `--extra-keys remove-stale`, or with `--extra-keys ignore`";
                report.flaw = Some(flaw.to_owned());
            }
        }
        Ok(())
    }

    /// Returns each key's cas token, or `None` if the key must be skipped. A key is skipped if its
    /// item is gone or is a lock of `client lock`. A flush would not remove a lock either.
    async fn tokens(
        &self,
        items: ItemReader<'_>,
        keys: &[Vec<u8>],
    ) -> Result<Vec<Option<u64>>, CopyError> {
        // Without a journal the tokens mean nothing, and nothing will be removed, so skip the read.
        if !self.journal.is_enabled() && self.policy == ExtraKeys::Report {
            return Ok(vec![Some(0); keys.len()]);
        }
        let token = |(key, page): (&Vec<u8>, Option<Page>)| match page? {
            Page { contents: Some(Contents::String(value)), .. }
                if key.ends_with(LOCK_SUFFIX.as_bytes()) && lock_holder(&value).is_some() =>
            {
                None
            }
            page => Some(page.token),
        };
        Ok(keys.iter().zip(items.heads(keys, LOCK_BYTES).await?).map(token).collect())
    }

    fn should_remove(&self, is_stale: bool) -> bool {
        self.policy == ExtraKeys::Remove || is_stale && self.policy == ExtraKeys::RemoveStale
    }
}
