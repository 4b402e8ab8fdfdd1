//! Finds the keys that exist only in the cluster after a copy.
//!
//! Such a key is *stale* if an earlier copy created it, for example a queue that the source has
//! since drained. A stale key means that the cluster's data is wrong. Any other extra key may be
//! there on purpose. The [`Journal`] tells the two kinds apart by their cas tokens.
//!
//! The same pass over the cluster's keys takes the [`Census`] for the next copy.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use base::os::time::unix_ms;
use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Condition, Op, Transaction};

use super::census::Census;
use super::cluster::SlotFilter;
use super::inventory::Inventory;
use super::journal::{Ending, Journal, Note};
use super::libraries::Libraries;
use super::report::{CHANGED_MEANWHILE, CopyError, Report, describe_key};
use crate::transfer::listing::{FingerprintSet, databases_in_use};
use crate::transfer::record::{ExtendedItem, keys_exist};
use crate::transfer::rule::{KeyState, WriteRule};

const HAS_STALE_KEYS: &str = "the cluster has keys of an earlier copy that the source no longer has: \
    run this again with `--extra-keys remove-stale`, or with `--extra-keys ignore`";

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

/// Tracks the keys of a copy, in order to find extra keys and to complete the journal at the end.
pub(super) struct Sweeper {
    policy: ExtraKeys,
    /// Whether keys that clients write during the copy may be removed.
    overwrites: bool,
    only_db: Option<u8>,
    /// The keys that the shard owned when the copy began.
    filter: SlotFilter,
    /// The source's keys.
    copied: BTreeMap<u8, FingerprintSet>,
}

/// The keys of one database that only the cluster has.
#[derive(Default)]
struct ExtraTally {
    /// The count and first example, grouped by whether the keys were removed and are stale.
    found: BTreeMap<(bool, bool), (u64, String)>,
}

impl ExtraTally {
    fn add(&mut self, db: u8, key: &[u8], is_removed: bool, is_stale: bool) {
        let first = || (0, describe_key(db, key));
        self.found.entry((is_removed, is_stale)).or_insert_with(first).0 += 1;
    }

    fn report(self, policy: ExtraKeys, report: &mut Report) {
        for ((is_removed, is_stale), (count, first)) in self.found {
            let what = if is_removed { "Removed" } else { "Only in the cluster" };
            let whose = if is_stale { " of an earlier copy" } else { "" };
            report.extra.push(format!("{what}: {count} keys{whose}, such as {first}"));
            if !is_removed && policy.removes(is_stale) {
                report.flaw = Some(CHANGED_MEANWHILE.to_owned());
            } else if !is_removed && is_stale {
                report.flaw = Some(HAS_STALE_KEYS.to_owned());
            }
        }
    }
}

impl ExtraKeys {
    fn removes(self, is_stale: bool) -> bool {
        self == ExtraKeys::Remove || is_stale && self == ExtraKeys::RemoveStale
    }

    /// Returns why the policy cannot be applied with this journal.
    pub(super) fn obstacle(self, journal: &Journal) -> Option<&'static str> {
        (self == ExtraKeys::RemoveStale && !journal.is_enabled()).then_some(
            "identifying stale keys requires this release on all servers, and a user who may \
             write any key",
        )
    }
}

impl Sweeper {
    pub(super) fn new(
        policy: ExtraKeys,
        overwrites: bool,
        only_db: Option<u8>,
        filter: SlotFilter,
    ) -> Sweeper {
        Sweeper { policy, overwrites, only_db, filter, copied: BTreeMap::new() }
    }

    pub(super) fn record_copied(&mut self, item: &ExtendedItem) {
        if !item.has_expired(unix_ms()) {
            self.copied.entry(item.db).or_default().insert(&item.key);
        }
    }

    fn is_copied(&self, db: u8, key: &[u8]) -> bool {
        self.copied.get(&db).is_some_and(|keys| keys.contains(key))
    }

    async fn databases(&self, to: &Cluster) -> Result<Vec<u8>, CopyError> {
        let mut in_use = databases_in_use(to).await?;
        in_use.retain(|db| self.only_db.is_none_or(|only| only == *db));
        Ok(in_use)
    }

    /// Returns a message if stale keys would make the copy fail.
    pub(super) async fn predict(
        &self,
        to: &Cluster,
        journal: &mut Journal,
    ) -> Result<Option<String>, CopyError> {
        if self.policy != ExtraKeys::Report {
            return Ok(None);
        }
        journal.track_source();
        for db in self.databases(to).await? {
            let Some(note) = journal.notes.get(&db).filter(|it| it.has_copy()) else { continue };
            let mut inventory = Inventory::of(to, db).await?;
            while let Some(keys) = inventory.next().await? {
                let mut stale = keys.iter().filter(|(_, state)| note.is_stale(state.token));
                if let Some((key, _)) = stale.find(|(key, _)| !self.is_copied(db, key)) {
                    return Ok(Some(format!(
                        "{} is stale: {HAS_STALE_KEYS}",
                        describe_key(db, key)
                    )));
                }
            }
        }
        Ok(None)
    }

    /// Goes through the cluster's keys after a copy, and records its end in the journal.
    ///
    /// Extra keys are handled only if there is a `report` of a complete copy, because only that
    /// shows which keys the source lacks.
    pub(super) async fn end(
        &self,
        to: &Cluster,
        mut journal: Journal,
        rule: &WriteRule,
        report: Option<&mut Report>,
    ) -> Result<(), CopyError> {
        let mut report = report.filter(|it| it.is_whole() && self.policy != ExtraKeys::Ignore);
        if !journal.is_enabled() && report.is_none() {
            return Ok(());
        }
        let tokens = match journal.is_enabled() {
            true => journal.current_tokens(to).await?,
            false => u64::MAX..u64::MAX,
        };
        let writes = Writes { tokens, foreign: rule.foreign_tokens() };
        let mut endings = BTreeMap::new();
        for db in self.databases(to).await? {
            let mut unnoted = Note::default();
            let note = journal.notes.get_mut(&db).unwrap_or(&mut unnoted);
            endings.insert(db, self.sweep(to, db, note, &writes, report.as_deref_mut()).await?);
        }
        if !journal.is_enabled() {
            return Ok(());
        }
        let is_swept = report.is_some_and(|report| report.is_whole());
        let libraries = Libraries::of_cluster(to).await?.checksum();
        for (db, note) in &mut journal.notes {
            let ending = Ending { is_swept, ..endings.remove(db).unwrap_or_default() };
            note.end_copy(&writes.tokens, &ending);
            note.libraries.get_or_insert(libraries);
        }
        Ok(journal.write(to).await?)
    }

    /// Takes the census of one database. If there is a `report`, this also reports the keys that
    /// were not copied, and removes them if the user asked for that.
    async fn sweep(
        &self,
        to: &Cluster,
        db: u8,
        note: &mut Note,
        writes: &Writes,
        report: Option<&mut Report>,
    ) -> Result<Ending, CopyError> {
        let mut census = Census::new(unix_ms());
        let mut ending = Ending::default();
        let mut remaining_copies = BTreeSet::new();
        let mut extra = ExtraTally::default();
        let mut inventory = Inventory::of(to, db).await?;
        while let Some(keys) = inventory.next().await? {
            let mut unwanted = Vec::new();
            for (key, KeyState { token, end_ms, has_expiring_fields }) in keys {
                // A key that has moved here since may have been copied to its previous shard.
                if !self.filter.selects(db, &key) {
                    continue;
                }
                let is_current = writes.tokens.contains(&token);
                let is_copied = self.is_copied(db, &key);
                // A key that this run has not read counts too, because a later run may read it.
                ending.is_overtaken |=
                    is_current && !has_expiring_fields && writes.is_foreign(token);
                if !is_copied && report.is_some() {
                    ending.is_shared |= is_current;
                    let is_stale = note.is_stale(token);
                    if self.policy.removes(is_stale)
                        && (self.overwrites || token < writes.tokens.start)
                    {
                        unwanted.push((key, token, is_stale));
                        continue;
                    }
                    extra.add(db, &key, false, is_stale);
                }
                remaining_copies.extend(note.copy_of(token));
                // A copied hash may already have a later token, because a field has expired.
                let is_recent = is_current || is_copied && token >= writes.tokens.end;
                if (is_recent || note.is_copied(token)) && token >= note.census_from {
                    census.add(&key, end_ms);
                }
            }
            self.remove(to, db, &unwanted, &mut extra).await?;
        }
        note.prune(|position| remaining_copies.contains(&position));
        note.census = Some(census);
        if let Some(report) = report {
            extra.report(self.policy, report);
        }
        Ok(ending)
    }

    /// Removes these keys, unless a client has just written one of them. Each comes with its token
    /// and whether it is stale.
    async fn remove(
        &self,
        to: &Cluster,
        db: u8,
        unwanted: &[(Vec<u8>, u64, bool)],
        extra: &mut ExtraTally,
    ) -> Result<(), CopyError> {
        let mut parts = vec![unwanted];
        while let Some(part @ [(first, ..), ..]) = parts.pop() {
            let unchanged = part.iter().map(|(key, token, _)| Condition::token(key, *token));
            let removal = Transaction::in_database(db)
                .when(unchanged.filter(|_| !self.overwrites))
                .then(part.iter().map(|(key, ..)| Op::delete(key)));
            let is_met = to.transact(&removal).await?.is_met;
            if !is_met && part.len() > 1 {
                parts.extend(part.chunks(part.len().div_ceil(2)));
                continue;
            }
            // A key that has expired in the meantime is gone as well.
            let is_removed = is_met || keys_exist(to, &[(db, first)]).await? == [false];
            part.iter().for_each(|(key, _, is_stale)| extra.add(db, key, is_removed, *is_stale));
        }
        Ok(())
    }
}

/// The tokens that the cluster issued during a copy.
struct Writes {
    tokens: Range<u64>,
    /// Those of other clients, in ascending order.
    foreign: Vec<RangeInclusive<u64>>,
}

impl Writes {
    fn is_foreign(&self, token: u64) -> bool {
        let at = self.foreign.partition_point(|range| *range.end() < token);
        self.foreign.get(at).is_some_and(|range| range.contains(&token))
    }
}
