//! Writes items into a store.

use std::fmt;
use std::hash::{BuildHasher, RandomState};

use model::operation::StoreVerb;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::batch::LANES;
use super::entry::{Entry, now};
use super::evictions::Copied;
use crate::api::cluster::{Cluster, Outcome};
use crate::api::meta::{self, MetaSet};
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
        self.refused += 1;
        if self.first_refused.len() < REFUSED_SHOWN {
            self.first_refused.push(Refused { line: entry.line, key: entry.key.clone(), error });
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
    write_all(to, batches, keep, &Copied::default(), progress).await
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
    let copied = Copied::watch(to).await?;
    let written = write_all(to, batches, keep, &copied, progress).await?;
    Ok((written, copied.evicted(to).await?))
}

async fn write_all(
    to: &Cluster,
    mut batches: mpsc::Receiver<Vec<Entry>>,
    keep: bool,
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
                store(&cluster, batch, keep, &copied, &mut written).await?;
                progress(written.all() - before);
            }
            Ok::<_, Error>(written)
        });
    }
    // All items with the same key use the same connection, so they stay in order.
    let hasher = RandomState::new();
    'all: while let Some(batch) = batches.recv().await {
        let mut parts = [const { Vec::new() }; LANES];
        for entry in batch {
            parts[hasher.hash_one(&entry.key) as usize % LANES].push(entry);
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

async fn store(
    cluster: &Cluster,
    entries: Vec<Entry>,
    keep: bool,
    copied: &Copied,
    written: &mut Written,
) -> Result<(), Error> {
    let verb = if keep { StoreVerb::Add } else { StoreVerb::Set };
    let now = now();
    let (mut calls, mut sent) = (Vec::new(), Vec::new());
    for entry in entries {
        if entry.expires.is_some_and(|at| at <= now) {
            written.expired += 1;
            continue;
        }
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
