//! Writes items into a store.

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
use super::record::{Record, has_transactions};
use crate::api::cluster::{Cluster, Outcome};
use crate::api::meta::{self, MetaSet};
use crate::api::transaction::{Condition, Transaction};
use crate::error::Error;
use crate::routing::session::Call;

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
        true if has_transactions(to).await? => Existing::KeepHashes,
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
    KeepHashes,
}

/// A request that stores an item, and what reads its answer.
enum Sent {
    Meta,
    Transaction(Transaction),
}

async fn store(
    cluster: &Cluster,
    mut records: Vec<Record>,
    existing: Existing,
    copied: &Copied,
    written: &mut Written,
) -> Result<(), Error> {
    let (all, now_ms) = (records.len(), unix_ms());
    records.retain(|record| !record.has_expired(now_ms));
    written.expired += (all - records.len()) as u64;
    if existing == Existing::KeepHashes {
        written.kept += drop_existing(cluster, &mut records).await?;
    }
    let (mut calls, mut sent) = (Vec::new(), Vec::new());
    for record in records {
        match request(cluster, &record, existing != Existing::Replace) {
            Ok((call, how)) => {
                calls.push(call);
                sent.push((record, how));
            }
            Err(error) => written.refuse_key(record.key(), record.line(), error),
        }
    }
    if calls.is_empty() {
        return Ok(());
    }
    for ((record, how), answer) in sent.iter().zip(cluster.run_each(calls).await?) {
        let is_stored = match how {
            Sent::Meta => answer.and_then(meta::outcome).map(|(it, _)| it == Outcome::Stored),
            Sent::Transaction(it) => it.done(answer).map(|done| done.is_met).map_err(Error::from),
        };
        match is_stored {
            Ok(true) => {
                written.stored += 1;
                copied.note_record(record);
            }
            Ok(false) => written.kept += 1,
            Err(error) if error.is_refusal() => {
                written.refuse_key(record.key(), record.line(), error.of_value(record.bytes()));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn request(cluster: &Cluster, record: &Record, keep: bool) -> Result<(Call, Sent), Error> {
    match record {
        Record::Plain(entry) => {
            let verb = if keep { StoreVerb::Add } else { StoreVerb::Set };
            let exptime = entry.expires.map_or(0, |at| at.cast_signed());
            let how = MetaSet { flags: entry.flags, exptime, ..MetaSet::default() };
            cluster.check_size(&entry.value)?;
            Ok((how.call(verb, &entry.key, &entry.value)?, Sent::Meta))
        }
        Record::Extended(item) => {
            let transaction = item.store(keep);
            let call = transaction.call(cluster.options().max_value_bytes)?;
            Ok((call, Sent::Transaction(transaction)))
        }
    }
}

/// Drops the plain records whose keys have an item. Returns their number.
async fn drop_existing(cluster: &Cluster, records: &mut Vec<Record>) -> Result<u64, Error> {
    let is_plain = |record: &Record| matches!(record, Record::Plain(_));
    let exists = |it: &Record| Transaction::new().when([Condition::exists(it.key())]);
    let questions: Vec<_> = records.iter().filter(|it| is_plain(it)).map(exists).collect();
    let mut answers = Vec::new();
    for answer in cluster.transact_each(&questions).await? {
        answers.push(match answer.map_err(Error::from) {
            Err(error) if !error.is_refusal() => return Err(error),
            // After a refusal, the write gets its own.
            answer => answer.is_ok_and(|done| done.is_met),
        });
    }
    let (all, mut answers) = (records.len(), answers.into_iter());
    records.retain(|record| !is_plain(record) || answers.next() == Some(false));
    Ok((all - records.len()) as u64)
}
