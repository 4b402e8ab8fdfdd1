//! Writes the items of a transfer into a store, using several tasks in parallel.
//!
//! *Plain* items, the strings in database 0 that memcached's meta commands can access, are written
//! with those commands. All other items are written with transactions.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use base::os::time::unix_ms;
use client_core::api::cluster::{Cluster, Outcome};
use client_core::api::meta::{self, MetaSet};
use client_core::api::transaction::TransactionError;
use client_core::error::Error;
use model::limits::DEFAULT_MAX_VALUE_BYTES;
use model::operation::StoreVerb;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::batch::LANES;
use super::evictions::EvictionTracker;
use super::parts::MultipartWriter;
use super::record::{
    Entry, ExtendedItem, MAX_TRANSACTION_KEYS, Record, keys_exist, put_all, put_separately,
};
use super::rule::WriteRule;
use super::support::has_transactions;
use super::written::Written;

/// Stores the items from `batches` until the channel is closed.
///
/// If `keep` is set, existing items are not replaced. Otherwise, when several items have the same
/// key, the last one wins. `progress` is called with the number of newly completed items.
///
/// # Errors
/// Fails if the store cannot be reached or the outcome of a write is unknown.
pub async fn write(
    to: &Cluster,
    batches: mpsc::Receiver<Vec<Entry>>,
    keep: bool,
    progress: impl Fn(u64) + Clone + Send + 'static,
) -> Result<Written, Error> {
    let existing = if keep { Existing::Keep } else { Existing::Replace };
    let rule = WriteRule::new(keep, false);
    write_all(to, batches, existing, &rule, &EvictionTracker::default(), progress).await
}

/// Like [`write()`], but also returns how many of the items the store has evicted by the end
/// because it is full.
///
/// # Errors
/// Fails for the same reasons as [`write()`].
pub async fn write_and_check(
    to: &Cluster,
    batches: mpsc::Receiver<Vec<Entry>>,
    keep: bool,
    progress: impl Fn(u64) + Clone + Send + 'static,
) -> Result<(Written, u64), Error> {
    write_records(to, batches, keep, progress).await
}

/// Like [`write_and_check`], but for items of any type and database.
pub(crate) async fn write_records(
    to: &Cluster,
    batches: mpsc::Receiver<Vec<impl Into<Record>>>,
    keep: bool,
    progress: impl Fn(u64) + Clone + Send + 'static,
) -> Result<(Written, u64), Error> {
    write_by_rule(to, batches, &WriteRule::new(keep, false), progress).await
}

/// Like [`write_records`], but with any rule for existing keys.
pub(super) async fn write_by_rule(
    to: &Cluster,
    batches: mpsc::Receiver<Vec<impl Into<Record>>>,
    rule: &WriteRule,
    progress: impl Fn(u64) + Clone + Send + 'static,
) -> Result<(Written, u64), Error> {
    let copied = EvictionTracker::watch(to).await?;
    let existing = match rule.keep {
        false => Existing::Replace,
        true if has_transactions(to).await? => Existing::KeepAnyType,
        true => Existing::Keep,
    };
    let written = write_all(to, batches, existing, rule, &copied, progress).await?;
    Ok((written, copied.evicted(to).await?))
}

/// Distributes the records by key over several tasks, each of which writes its share in order.
async fn write_all(
    to: &Cluster,
    mut batches: mpsc::Receiver<Vec<impl Into<Record>>>,
    existing: Existing,
    rule: &WriteRule,
    copied: &EvictionTracker,
    progress: impl Fn(u64) + Clone + Send + 'static,
) -> Result<Written, Error> {
    let mut tasks = JoinSet::new();
    let mut lanes = Vec::new();
    for _ in 0..LANES {
        let (lane, mut batches) = mpsc::channel::<Vec<Record>>(1);
        lanes.push(lane);
        let cluster = to.clone();
        let rule = rule.clone();
        let copied = copied.clone();
        let progress = progress.clone();
        tasks.spawn(async move {
            let mut written = Written::default();
            let mut unfinished = MultipartWriter::new(&cluster, &rule, &copied);
            while let Some(batch) = batches.recv().await {
                let before = written.all();
                let mut unsplit = Vec::new();
                for record in batch {
                    match record {
                        // Store the preceding items before this part, to preserve the order.
                        Record::Extended(item @ ExtendedItem { part: Some(part), .. }) => {
                            let earlier = std::mem::take(&mut unsplit);
                            store(&cluster, earlier, existing, &rule, &copied, &mut written)
                                .await?;
                            unfinished.add(&item, part, &mut written).await?;
                        }
                        record => unsplit.push(record),
                    }
                }
                store(&cluster, unsplit, existing, &rule, &copied, &mut written).await?;
                progress(written.all() - before);
            }
            unfinished.end(&mut written).await?;
            Ok::<_, Error>(written)
        });
    }
    // Route all items with the same key to the same connection, so that they stay in order.
    let hasher = RandomState::new();
    'all: while let Some(batch) = batches.recv().await {
        let mut parts = [const { Vec::new() }; LANES];
        for record in batch.into_iter().map(Into::into) {
            parts[hasher.hash_one(record.key()) as usize % LANES].push(record);
        }
        for (lane, part) in lanes.iter().zip(parts) {
            if lane.send(part).await.is_err() {
                // If the receiver is gone, its task has failed and reports the reason below.
                break 'all;
            }
        }
    }
    drop(lanes);
    let mut written = Written::default();
    while let Some(ended) = tasks.join_next().await {
        written.add(ended.expect("a writing task panicked or was cancelled")?);
    }
    Ok(written)
}

/// How to handle keys that already exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Existing {
    Replace,
    Keep,
    /// Keep existing items in a store that may have collections, which memcached's `add` would
    /// treat as missing.
    KeepAnyType,
}

/// Stores complete items, using meta commands for plain strings and transactions for all others.
async fn store(
    cluster: &Cluster,
    mut records: Vec<Record>,
    existing: Existing,
    rule: &WriteRule,
    copied: &EvictionTracker,
    written: &mut Written,
) -> Result<(), Error> {
    let all = records.len();
    let now_ms = unix_ms();
    records.retain(|record| !record.has_expired(now_ms));
    written.expired += (all - records.len()) as u64;
    if existing == Existing::KeepAnyType {
        written.kept += drop_existing(cluster, &mut records).await?;
    }
    for record in &mut records {
        // A dump may contain large strings written by Redis clients, which meta commands cannot
        // store.
        if let Record::Plain(entry @ Entry { line: 1.., .. }) = record
            && entry.value.len() > DEFAULT_MAX_VALUE_BYTES
            && has_transactions(cluster).await == Ok(true)
        {
            *record = Record::Extended(std::mem::take(entry).into());
        }
    }

    // Write the records in runs that can be regrouped by kind and database.
    while !records.is_empty() {
        let mut entries = Vec::new();
        let mut items = Vec::new();
        for record in records.drain(..reorderable_prefix_len(&records)) {
            match record {
                // A meta command cannot be pinned to a shard.
                Record::Plain(entry) if rule.needs_transactions() || cluster.is_pinned() => {
                    match cluster.check_size(&entry.value) {
                        Ok(()) => items.push(entry.into()),
                        Err(error) => written.refuse(&entry, error),
                    }
                }
                Record::Plain(entry) => entries.push(entry),
                Record::Extended(item) => items.push(item),
            }
        }
        store_plain(cluster, entries, rule.keep, copied, written).await?;
        items.sort_by_key(|item| item.db);
        for items in
            items.chunk_by(|a, b| a.db == b.db).flat_map(|all| all.chunks(MAX_TRANSACTION_KEYS))
        {
            store_extended(cluster, items, rule, copied, written).await?;
        }
    }
    Ok(())
}

/// Returns how many records at the start of `records` can be written in any order. The caller
/// regroups these by kind and database. The count stops before the first repeated key, because
/// writes to one key must stay in order. If all records are plain strings, regrouping does not
/// reorder them, so all are counted.
fn reorderable_prefix_len(records: &[Record]) -> usize {
    if records.iter().all(|record| matches!(record, Record::Plain(_))) {
        return records.len();
    }
    let mut keys = HashSet::new();
    records.iter().take_while(|record| keys.insert((record.db(), record.key()))).count()
}

/// Stores plain strings with memcached meta commands.
async fn store_plain(
    cluster: &Cluster,
    entries: Vec<Entry>,
    keep: bool,
    copied: &EvictionTracker,
    written: &mut Written,
) -> Result<(), Error> {
    let verb = if keep { StoreVerb::Add } else { StoreVerb::Set };
    let mut calls = Vec::new();
    let mut sent = Vec::new();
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
    for (entry, reply) in sent.into_iter().zip(cluster.run_each(calls).await?) {
        match reply.and_then(meta::outcome) {
            Ok((Outcome::Stored, _)) => {
                written.stored += 1;
                copied.record_plain(&entry.key, entry.value.len(), entry.expires);
            }
            Ok(_) => written.kept += 1,
            Err(error) if error.is_refusal() => {
                written.refuse(&entry, error.of_value(entry.value.len()));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Stores items of one database in a single transaction. The whole transaction has no effect if one
/// item is refused, or if `rule` protects one key. The items are then split in half and
/// retried until the responsible items are found. Items of several slots of a spread database are
/// stored separately.
async fn store_extended(
    cluster: &Cluster,
    items: &[ExtendedItem],
    rule: &WriteRule,
    copied: &EvictionTracker,
    written: &mut Written,
) -> Result<(), Error> {
    // Each part comes with its result if it has already been sent.
    let mut parts = vec![(items, None)];
    while let Some((part, result)) = parts.pop() {
        let result = match result {
            Some(result) => result,
            None => put_all(cluster, part, rule).await,
        };
        match result {
            Ok(true) => {
                written.stored += part.len() as u64;
                part.iter().for_each(|item| copied.record_extended(item));
            }
            Err(TransactionError::Store(error)) if !error.is_refusal() => return Err(error),
            Ok(false) if part.len() == 1 => written.kept += 1,
            Err(error) if part.len() == 1 || lacks_transactions(&error) => {
                let error = Error::from(error);
                part.iter().for_each(|it| written.refuse_key(&it.key, it.line, error.clone()));
            }
            Err(error) if error.is_cross_slot() => {
                let results = put_separately(cluster, part, rule).await?;
                parts.extend(part.chunks(1).zip(results.into_iter().map(Some)).rev());
            }
            Ok(false) | Err(_) => {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([(second, None), (first, None)]);
            }
        }
    }
    Ok(())
}

/// Returns whether the error is about the store itself, so that any other items would get it too.
fn lacks_transactions(error: &TransactionError) -> bool {
    matches!(error, TransactionError::Unsupported | TransactionError::NotUpgraded)
}

/// Removes the records whose keys already exist, and returns how many were removed.
async fn drop_existing(cluster: &Cluster, records: &mut Vec<Record>) -> Result<u64, Error> {
    let keys: Vec<_> = records.iter().map(|record| (record.db(), record.key())).collect();
    let mut found = Vec::with_capacity(keys.len());
    let mut parts = vec![&keys[..]];
    while let Some(part) = parts.pop() {
        match keys_exist(cluster, part).await {
            Ok(replies) => found.extend(replies),
            Err(error) if !error.is_refusal() => return Err(error),
            // The user may not access this key, so the write will be refused as well.
            Err(_) if part.len() == 1 => found.push(false),
            Err(_) => parts.extend(part.chunks(1).rev()),
        }
    }
    let count_before = records.len();
    let mut found = found.into_iter();
    records.retain(|_| found.next() == Some(false));
    Ok((count_before - records.len()) as u64)
}
