//! Writes items into a store.

use std::collections::HashSet;
use std::fmt;
use std::hash::{BuildHasher, RandomState};

use common::os::time::unix_ms;
use model::operation::StoreVerb;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::batch::LANES;
use super::entry::Entry;
use super::evictions::Copied;
use super::record::{Extended, MOST_KEYS, Record, exist, put_all};
use super::support::has_transactions;
use crate::api::cluster::{Cluster, Outcome};
use crate::api::meta::{self, MetaSet};
use crate::api::transaction::TransactionError;
use crate::error::Error;

/// Most refused items that are reported with their reason.
const REFUSED_SHOWN: usize = 10;

/// The result of a transfer.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize)]
pub struct Written {
    /// Number of stored items.
    pub stored: u64,
    /// Items that were not stored because the key exists, and existing items are to be kept.
    pub kept: u64,
    /// Items that had expired.
    pub expired: u64,
    /// Items that the store refused.
    pub refused: u64,
    /// The first refused items.
    #[serde(skip)]
    pub first_refused: Vec<Refused>,
}

/// A refused item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refused {
    /// Its line; 0 if it is not from a file.
    pub line: u64,
    /// Its key.
    pub key: Vec<u8>,
    /// The reason from the store, or from the client itself.
    pub error: Error,
}

impl Written {
    /// The number of all items.
    pub fn all(&self) -> u64 {
        self.stored + self.kept + self.expired + self.refused
    }

    /// Adds the result of another part.
    pub fn add(&mut self, other: Written) {
        self.stored += other.stored;
        self.kept += other.kept;
        self.expired += other.expired;
        self.refused += other.refused;
        self.first_refused.extend(other.first_refused);
        self.first_refused.sort_by_key(|refused| refused.line);
        self.first_refused.truncate(REFUSED_SHOWN);
    }

    pub(super) fn refuse(&mut self, entry: &Entry, error: Error) {
        self.refuse_key(&entry.key, entry.line, error);
    }

    pub(super) fn refuse_key(&mut self, key: &[u8], line: u64, error: Error) {
        self.refused += 1;
        if self.first_refused.len() < REFUSED_SHOWN {
            self.first_refused.push(Refused { line, key: key.to_vec(), error });
        }
    }
}

impl fmt::Display for Written {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} items stored", self.stored)?;
        for (count, what) in [
            (self.kept, "were there already"),
            (self.expired, "had expired"),
            (self.refused, "were refused"),
        ] {
            if count > 0 {
                write!(f, ", {count} {what}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.line > 0 {
            write!(f, "line {}: ", self.line)?;
        }
        write!(f, "`{}`: {}", self.key.escape_ascii(), self.error)
    }
}

/// Stores the items from the channel until it ends. Of several items with the same key, the last
/// one counts. With `keep`, existing items stay. Calls `progress` with the number of further items
/// that are done.
///
/// # Errors
/// The store cannot be reached, or the outcome of a write is unknown.
pub async fn write(
    to: &Cluster,
    batches: mpsc::Receiver<Vec<Entry>>,
    keep: bool,
    progress: impl Fn(u64) + Clone + Send + 'static,
) -> Result<Written, Error> {
    let existing = if keep { Existing::Keep } else { Existing::Replace };
    write_all(to, batches, existing, &Copied::default(), progress).await
}

/// As [`write()`]. It also returns how many of the items are gone again at the end, because the
/// store is full and has evicted them.
///
/// # Errors
/// Those of [`write()`].
pub async fn write_and_check(
    to: &Cluster,
    batches: mpsc::Receiver<Vec<Entry>>,
    keep: bool,
    progress: impl Fn(u64) + Clone + Send + 'static,
) -> Result<(Written, u64), Error> {
    write_records(to, batches, keep, progress).await
}

/// As [`write_and_check`], for items of any type and database.
pub(crate) async fn write_records(
    to: &Cluster,
    batches: mpsc::Receiver<Vec<impl Into<Record>>>,
    keep: bool,
    progress: impl Fn(u64) + Clone + Send + 'static,
) -> Result<(Written, u64), Error> {
    let copied = Copied::watch(to).await?;
    let existing = match keep {
        false => Existing::Replace,
        true if has_transactions(to).await? => Existing::KeepAnyType,
        true => Existing::Keep,
    };
    let written = write_all(to, batches, existing, &copied, progress).await?;
    Ok((written, copied.evicted(to).await?))
}

async fn write_all(
    to: &Cluster,
    mut batches: mpsc::Receiver<Vec<impl Into<Record>>>,
    existing: Existing,
    copied: &Copied,
    progress: impl Fn(u64) + Clone + Send + 'static,
) -> Result<Written, Error> {
    let mut tasks = JoinSet::new();
    let mut lanes = Vec::new();
    for _ in 0..LANES {
        let (lane, mut batches) = mpsc::channel(1);
        lanes.push(lane);
        let (cluster, copied, progress) = (to.clone(), copied.clone(), progress.clone());
        tasks.spawn(async move {
            let mut written = Written::default();
            while let Some(batch) = batches.recv().await {
                let before = written.all();
                store(&cluster, batch, existing, &copied, &mut written).await?;
                progress(written.all() - before);
            }
            Ok::<_, Error>(written)
        });
    }
    // All items with the same key use the same connection, so they stay in order.
    let hasher = RandomState::new();
    'all: while let Some(batch) = batches.recv().await {
        let mut parts = [const { Vec::new() }; LANES];
        for record in batch.into_iter().map(Into::into) {
            parts[hasher.hash_one(record.key()) as usize % LANES].push(record);
        }
        for (lane, part) in lanes.iter().zip(parts) {
            if lane.send(part).await.is_err() {
                // If the receiver is gone, it has failed, and reports the reason.
                break 'all;
            }
        }
    }
    drop(lanes);
    let mut written = Written::default();
    while let Some(ended) = tasks.join_next().await {
        written.add(ended.expect("these tasks do not panic, and nobody cancels them")?);
    }
    Ok(written)
}

/// What to do about keys that have an item.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Existing {
    Replace,
    Keep,
    /// The same in a store that may have hashes. To memcached's `add`, a hash is no item.
    KeepAnyType,
}

async fn store(
    cluster: &Cluster,
    mut records: Vec<Record>,
    existing: Existing,
    copied: &Copied,
    written: &mut Written,
) -> Result<(), Error> {
    let (all, now_ms, keep) = (records.len(), unix_ms(), existing != Existing::Replace);
    records.retain(|record| !record.has_expired(now_ms));
    written.expired += (all - records.len()) as u64;
    if existing == Existing::KeepAnyType {
        written.kept += drop_existing(cluster, &mut records).await?;
    }
    while !records.is_empty() {
        let (mut entries, mut items) = (Vec::new(), Vec::new());
        for record in records.drain(..reorderable(&records)) {
            match record {
                Record::Plain(entry) => entries.push(entry),
                Record::Extended(item) => items.push(item),
            }
        }
        store_plain(cluster, entries, keep, copied, written).await?;
        items.sort_by_key(|item| item.db);
        for items in items.chunk_by(|a, b| a.db == b.db).flat_map(|all| all.chunks(MOST_KEYS)) {
            store_extended(cluster, items, keep, copied, written).await?;
        }
    }
    Ok(())
}

/// How many of the first records can be sorted by their kinds and databases: they end before a key
/// comes again. Plain ones alone keep their order anyway.
fn reorderable(records: &[Record]) -> usize {
    if records.iter().all(|record| matches!(record, Record::Plain(_))) {
        return records.len();
    }
    let mut keys = HashSet::new();
    records.iter().take_while(|record| keys.insert((record.db(), record.key()))).count()
}

async fn store_plain(
    cluster: &Cluster,
    entries: Vec<Entry>,
    keep: bool,
    copied: &Copied,
    written: &mut Written,
) -> Result<(), Error> {
    let verb = if keep { StoreVerb::Add } else { StoreVerb::Set };
    let (mut calls, mut sent) = (Vec::new(), Vec::new());
    for entry in entries {
        let exptime = entry.expires.map_or(0, |at| at.cast_signed());
        let how = MetaSet { flags: entry.flags, exptime, ..MetaSet::default() };
        let call = cluster.check_size(&entry.value);
        match call.and_then(|()| how.call(verb, &entry.key, &entry.value)) {
            Ok(call) => {
                calls.push(call);
                sent.push(entry);
            }
            Err(error) => written.refuse(&entry, error),
        }
    }
    if calls.is_empty() {
        return Ok(());
    }
    for (entry, answer) in sent.iter().zip(cluster.run_each(calls).await?) {
        match answer.and_then(meta::outcome) {
            Ok((Outcome::Stored, _)) => {
                written.stored += 1;
                copied.note(&entry.key, entry.value.len(), entry.expires);
            }
            Ok(_) => written.kept += 1,
            Err(error) if error.is_refusal() => {
                written.refuse(entry, error.of_value(entry.value.len()));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Stores items of one database in one transaction. If that has no effect, each half is tried, down
/// to the items that are the cause.
async fn store_extended(
    cluster: &Cluster,
    items: &[Extended],
    keep: bool,
    copied: &Copied,
    written: &mut Written,
) -> Result<(), Error> {
    let mut parts = vec![items];
    while let Some(part) = parts.pop() {
        match put_all(cluster, part, keep).await {
            Ok(true) => {
                written.stored += part.len() as u64;
                part.iter().for_each(|item| copied.note_extended(item));
            }
            Err(TransactionError::Store(error)) if !error.is_refusal() => return Err(error),
            Ok(false) if part.len() == 1 => written.kept += 1,
            Err(error) if part.len() == 1 || is_about_store(&error) => {
                let error = Error::from(error);
                part.iter().for_each(|it| written.refuse_key(&it.key, it.line, error.clone()));
            }
            Ok(false) | Err(_) => {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([second, first]);
            }
        }
    }
    Ok(())
}

/// Whether any other items would get this error, too.
fn is_about_store(error: &TransactionError) -> bool {
    matches!(error, TransactionError::Unsupported | TransactionError::NotUpgraded)
}

/// Drops the records whose keys have an item. Returns their number.
async fn drop_existing(cluster: &Cluster, records: &mut Vec<Record>) -> Result<u64, Error> {
    let keys: Vec<_> = records.iter().map(|record| (record.db(), record.key())).collect();
    let mut found = Vec::with_capacity(keys.len());
    let mut parts = vec![&keys[..]];
    while let Some(part) = parts.pop() {
        match exist(cluster, part).await {
            Ok(answers) => found.extend(answers),
            Err(error) if !error.is_refusal() => return Err(error),
            // The user may not use this key, so its write is refused, too.
            Err(_) if part.len() == 1 => found.push(false),
            Err(_) => parts.extend(part.chunks(1).rev()),
        }
    }
    let (all, mut found) = (records.len(), found.into_iter());
    records.retain(|_| found.next() == Some(false));
    Ok((all - records.len()) as u64)
}
