//! Finds what a repeated copy would undo of the clients' changes in the cluster.
//!
//! | change | how it is recognized |
//! | --- | --- |
//! | a key was written | its cas token is not that of a copy, and the source has another value |
//! | a key was deleted, or got a new TTL | the [`Census`] differs, and the source has a key that the cluster lacks or that has another TTL |
//! | a library was changed | the checksum of the libraries differs, and the source has another library |
//!
//! The source is read only if the cluster shows one of these signs.

use std::collections::BTreeMap;

use base::os::time::unix_ms;
use client_core::api::cluster::Cluster;

use super::census::Census;
use super::compare::{Comparer, TOLERANCE_MS};
use super::extra_keys::ExtraKeys;
use super::inventory::Inventory;
use super::journal::{Journal, Note};
use super::libraries::Libraries;
use super::options::CopyOptions;
use super::origin::Origin;
use super::report::{CopyError, describe_key};
use super::target::{Target, databases};
use crate::transfer::assemble::{CompleteItem, ItemReceiver, ItemSender, Purpose};
use crate::transfer::digest::fingerprint;
use crate::transfer::listing::{FingerprintSet, databases_in_use};
use crate::transfer::pages::ItemReader;
use crate::transfer::rule::KeyStates;

/// A number of keys, and the first of them.
#[derive(Default)]
struct Tally(u64, String);

impl Tally {
    fn add(&mut self, db: u8, key: &[u8]) {
        if self.0 == 0 {
            self.1 = describe_key(db, key);
        }
        self.0 += 1;
    }

    fn line(&self, what: &str) -> Option<String> {
        let Tally(count @ 1.., first) = self else { return None };
        Some(format!("{count} keys {what}, such as {first}"))
    }
}

/// The comparison of one database with the source.
#[derive(Default)]
struct Database {
    note: Note,
    keys: KeyStates,
    /// The census of the copied keys that the database has now.
    recount: Option<Census>,
    has_client_keys: bool,
    in_source: FingerprintSet,
    /// Whether the source has any key of an earlier copy or of a client.
    overlaps: bool,
    /// Whether a client has written any of the source's keys since the last copy.
    has_rewritten_keys: bool,
    overwritten: Tally,
    retimed: Tally,
    missing: Tally,
}

impl Database {
    /// Returns whether clients have changed or deleted any of the copied keys.
    fn is_changed(&self) -> bool {
        let censuses = self.note.census.as_ref().zip(self.recount.as_ref());
        self.note.is_changed || censuses.is_some_and(|(old, new)| !old.matches(new, unix_ms()))
    }

    async fn read_keys(&mut self, cluster: &Cluster, db: u8) -> Result<(), CopyError> {
        let mut inventory = Inventory::of(cluster, db).await?;
        while let Some(keys) = inventory.next().await? {
            for (key, state) in keys {
                self.has_client_keys |= self.note.is_from_client(state.token);
                if self.note.is_copied(state.token) && state.token >= self.note.census_from {
                    self.recount.iter_mut().for_each(|census| census.add(&key, state.end_ms));
                }
                self.keys.insert(fingerprint(&key[..]), state);
            }
        }
        Ok(())
    }

    /// Records an item of the source. Returns whether a client has written the cluster's item, so
    /// that their values must be compared.
    fn add(&mut self, item: &CompleteItem) -> bool {
        let (db, key) = (item.last.db, &item.last.key[..]);
        let end_ms = item.last.expires_ms.into_iter().chain(item.digest.end_ms()).min();
        if end_ms.is_some_and(|at_ms| at_ms <= unix_ms()) || !self.in_source.insert(key) {
            return false;
        }
        let Some(state) = self.keys.get(&fingerprint(key)) else {
            self.missing.add(db, key);
            return false;
        };
        let is_from_client = self.note.is_from_client(state.token);
        if is_from_client && state.token >= self.note.until {
            self.has_rewritten_keys = true;
            // The key was overwritten rather than deleted, so it still belongs in the census.
            self.recount.iter_mut().for_each(|census| census.add(key, state.end_ms));
        } else if self.note.is_copied(state.token)
            && state.end_ms.unwrap_or(0).abs_diff(end_ms.unwrap_or(0)) > TOLERANCE_MS
        {
            self.retimed.add(db, key);
        }
        self.overlaps |= is_from_client || self.note.is_copied(state.token);
        is_from_client
    }

    /// Counts the keys that clients have written since the last copy and that the source lacks.
    async fn new_keys(&self, cluster: &Cluster, db: u8) -> Result<Tally, CopyError> {
        let mut tally = Tally::default();
        let mut inventory = Inventory::of(cluster, db).await?;
        while let Some(keys) = inventory.next().await? {
            for (key, state) in keys {
                if state.token >= self.note.until && !self.in_source.contains(&key) {
                    tally.add(db, &key);
                }
            }
        }
        Ok(tally)
    }
}

/// The result of examining one destination.
#[derive(Default)]
pub(super) struct Findings {
    /// One message for each kind of change that the copy would undo.
    pub(super) conflicts: Vec<String>,
    /// The keys of each database that the copy must protect while it runs.
    pub(super) expected: BTreeMap<u8, KeyStates>,
}

/// Compares `to` with what the earlier copies left there, and updates the notes in `journal`, but
/// not in the cluster.
///
/// If `distrusts_unnoted` is set, all keys of a database without a note count as written by
/// clients. The caller sets it if an earlier copy may have left no note.
pub(super) async fn examine(
    from: &mut Origin,
    to: &Target,
    journal: &mut Journal,
    options: CopyOptions,
    distrusts_unnoted: bool,
) -> Result<Findings, CopyError> {
    let cluster = &to.cluster;
    let in_use = databases_in_use(cluster).await?;
    let mut examined = BTreeMap::new();
    for db in databases(from.only_db(), to.limit.last_db) {
        let mut note = journal.notes.get(&db).cloned().unwrap_or_default();
        if !note.has_copy() && !distrusts_unnoted {
            continue;
        }
        // The cluster does not record memcached's flushes, and older formats record none.
        if !in_use.contains(&db) && (from.is_cache() || !journal.has_stamps) {
            note.forget_contents();
        }
        let recount = note.census.as_ref().map(Census::for_recount);
        let mut database = Database { note, recount, ..Database::default() };
        if in_use.contains(&db) {
            database.read_keys(cluster, db).await?;
        }
        examined.insert(db, database);
    }
    let recorded = examined.values().find_map(|database| database.note.libraries);
    let libraries_differ = match recorded {
        Some(recorded) => recorded != Libraries::of_cluster(cluster).await?.checksum(),
        None => false,
    };

    let mut findings = Findings::default();
    let mut libraries = Libraries::default();
    if libraries_differ || examined.values().any(|it| it.has_client_keys || it.is_changed()) {
        let (out, batches) = ItemSender::new(Purpose::Measure);
        let comparing = compare(batches, to, &mut examined, options.keep);
        let (extras, compared) = tokio::join!(from.read(to, out), comparing);
        libraries = compared.and(extras)?.libraries;
    }

    let names = from.names();
    let is_repeated = examined.values().any(|it| it.overlaps || it.note.is_last_from(&names));
    if libraries_differ && is_repeated && !options.keep {
        findings.conflicts.extend(libraries.differences(cluster).await?.into_iter().take(1));
    }
    for (db, mut database) in examined {
        let is_changed = database.is_changed();
        let conflicts = &mut findings.conflicts;
        conflicts.extend(database.overwritten.line("that clients have written would be replaced"));
        if is_changed && is_repeated {
            let missing = "that clients may have deleted would be stored";
            let retimed = "whose TTLs clients may have changed would be replaced";
            conflicts.extend(database.missing.line(missing));
            conflicts.extend(database.retimed.line(retimed).filter(|_| !options.keep));
        }
        if options.extra_keys == ExtraKeys::Remove
            && database.has_client_keys
            && database.note.has_copy()
        {
            let new_keys = database.new_keys(cluster, db).await?;
            conflicts.extend(new_keys.line("that clients have written would be removed"));
        }

        // A key that is kept leaves the census, so its later deletion would go unnoticed.
        let keeps_changes = options.keep && database.has_rewritten_keys;
        let note = &mut database.note;
        note.is_changed = (is_changed || keeps_changes) && is_repeated;
        if is_changed && !is_repeated {
            // The clients of another source are at work. Their deletions must not prevent later
            // copies from this source.
            note.census_from = journal.first_token;
        }
        // Keep a checksum that differs, so that the change is not forgotten.
        note.libraries = note.libraries.filter(|_| libraries_differ && is_repeated);
        if let Some(recorded) = journal.notes.get_mut(&db) {
            *recorded = database.note;
        }
        if !database.keys.is_empty() {
            findings.expected.insert(db, database.keys);
        }
    }
    Ok(findings)
}

async fn compare(
    mut batches: ItemReceiver,
    to: &Target,
    examined: &mut BTreeMap<u8, Database>,
    keep: bool,
) -> Result<(), CopyError> {
    let comparer = Comparer::for_copy(to, 0);
    while let Some(batch) = batches.recv().await {
        for batch in batch.chunk_by(|a, b| a.last.db == b.last.db) {
            let db = batch[0].last.db;
            let Some(database) = examined.get_mut(&db) else { continue };
            let written = Vec::from_iter(batch.iter().filter(|item| database.add(item) && !keep));
            if written.is_empty() {
                continue;
            }
            let items = ItemReader { store: &to.cluster, db, purpose: Purpose::Measure };
            let keys = Vec::from_iter(written.iter().map(|item| item.last.key.clone()));
            for (wanted, seen) in written.into_iter().zip(items.read_small(&keys).await?) {
                let key = &wanted.last.key;
                if comparer.difference(wanted, items.finish(key, seen).await?).is_some() {
                    database.overwritten.add(db, key);
                }
            }
        }
    }
    Ok(())
}
