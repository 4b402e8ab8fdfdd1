//! Applies each feed's *backlog* to the destinations: the snapshot and the commands that a
//! [`Follower`](super::Follower) has received from a primary by replication.
//!
//! Each transaction contains many complete units, where a unit is one Redis command or one `MULTI`
//! block. A unit with keys of several shards is divided among them. For each feed, only one
//! transaction per destination is in flight at a time. Like any write made by this library, it takes
//! effect exactly once even if the leader changes.

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::ops::RangeInclusive;

use base::os::sync::locked;
use client_core::api::transaction::{Op, Transaction, TransactionError};
use futures_util::future::join_all;
use model::commands::held_ms;
use model::commands::replication::Skipped;

use super::backlog::{BacklogContents, CommandGroup, OwnedArgs, Snapshot};
use super::destination::Destination;
use super::feed::Feed;
use super::hold::taken_by_other;
use super::routing::{Effect, divide, effect_in_cluster};
use super::shared::Shared;
use crate::transfer::batch::Batch;
use crate::transfer::listing::KeyScan;
use crate::transfer::record::select;
use crate::transfer::redis::libraries::{LIBRARY_NOT_FOUND, Libraries};
use crate::transfer::redis::report::{CopyError, Left, Report, describe_key, escape_truncated};
use crate::transfer::redis::snapshot::{Loader, UNSUPPORTED_ADVICE};
use crate::transfer::spool::spool_failed;
use crate::transfer::written::Written;

/// Commands that take effect atomically, each with its database.
type Unit = Vec<(u8, OwnedArgs)>;

/// Applies the backlogs of all feeds, and reports their errors to `shared`. Data that the cluster
/// cannot hold are an error, unless `skips_unsupported` is set.
pub(super) async fn apply(
    shared: &Shared,
    skips_unsupported: bool,
    progress: impl Fn(u64) + Clone + Send + 'static,
) -> Result<(), CopyError> {
    shared.begin().await?;
    // One feed's error does not cancel the other feeds, because their transactions could then take
    // effect after the expiry times have been released.
    let mut appliers = Vec::new();
    for feed in &shared.feeds {
        let progress = progress.clone();
        appliers.push(async move {
            let Err(error) = Applier { shared, feed, skips_unsupported }.run(progress).await;
            shared.fail(shared.deployment.explain(error).await);
        });
    }
    let applying = async {
        join_all(appliers).await;
        Ok(())
    };
    shared.renew_holds_during(applying).await
}

struct Applier<'a> {
    shared: &'a Shared,
    feed: &'a Feed,
    skips_unsupported: bool,
}

impl Applier<'_> {
    async fn run(
        &self,
        progress: impl Fn(u64) + Clone + Send + 'static,
    ) -> Result<Infallible, CopyError> {
        loop {
            let BacklogContents { snapshot, units } = self.feed.backlog.take().await;
            if let Some(Snapshot { file, offset, number }) = snapshot {
                self.load(file, progress.clone()).await?;
                self.feed.state.send_modify(|state| state.loaded = Some((number, offset)));
            }
            let Some(units) = units else { continue };
            let mut units = units.read().map_err(spool_failed)?;
            let mut batch = Batch::new();
            while let Some(bytes) = units.next_bytes().map_err(spool_failed)? {
                let unit = CommandGroup::decode(&bytes).ok_or(io::ErrorKind::InvalidData.into());
                let unit = self.without_unsupported(unit.map_err(spool_failed)?)?;
                if let Some(full) = batch.push(unit, bytes.len()) {
                    self.apply_batch(full).await?;
                }
            }
            self.apply_batch(batch.take()).await?;
        }
    }

    /// Removes the writes to keys that the cluster cannot hold from `unit`.
    fn without_unsupported(&self, unit: CommandGroup) -> Result<CommandGroup, CopyError> {
        let mut skipped = locked(&self.feed.skipped);
        let commands =
            Vec::from_iter(unit.commands.into_iter().filter_map(|it| skipped.filter(it)));
        if !self.skips_unsupported && !skipped.is_empty() {
            let lines = skipped.lines().join("; ");
            return Err(CopyError::Unfit(format!("{lines}; {UNSUPPORTED_ADVICE}")));
        }
        Ok(CommandGroup { offset: unit.offset, commands })
    }

    /// Loads a snapshot, after removing the data of any earlier snapshot of the feed.
    async fn load(
        &self,
        file: File,
        progress: impl Fn(u64) + Clone + Send + 'static,
    ) -> Result<(), CopyError> {
        let Applier { shared, feed, skips_unsupported } = *self;
        let is_first = feed.state.borrow().loaded.is_none();
        if !is_first {
            self.delete_keys(shared.databases()).await?;
            self.delete_libraries().await?;
        }

        // Every destination needs the libraries, even if it gets none of the keys. Begin with those
        // destinations, so that the last pass reads the whole snapshot and reports all omissions.
        let filters = shared.destinations.iter().map(|to| (to, feed.slots.intersection(&to.slots)));
        let mut passes = Vec::from_iter(filters);
        passes.sort_by_key(|(_, filter)| !filter.selects_none());
        let mut report = Report::new(Written::default(), 0, Left::default());
        let mut skipped = Skipped::default();
        for (to, filter) in passes {
            let loader = Loader {
                filter,
                limit: shared.limit,
                only_db: shared.only_db,
                map_expiry: held_ms,
                skips_unsupported,
                skipped,
            };
            let file = file.try_clone().map_err(spool_failed)?;
            let rule = to.write_rule();
            let loaded = loader.load(file, &to.cluster, &rule, |_| {}, progress.clone()).await?;
            report.omitted.clear();
            report.merge(loaded.0);
            skipped = loaded.1;
        }
        *locked(&feed.skipped) = skipped;
        let why = match report.evicted {
            _ if report.is_whole() => None,
            0 if report.flaw.is_some() => Some(UNSUPPORTED_ADVICE),
            0 => Some("not all keys were copied"),
            _ => Some("the cluster is full, and has evicted keys: raise its memory limit (-m)"),
        };
        shared.report_snapshot(report, is_first);
        why.map_or(Ok(()), |why| Err(CopyError::Unfit(why.to_owned())))
    }

    /// Deletes the libraries of an earlier snapshot. They stay if they may have come from another
    /// primary, or if applications of other databases may need them.
    async fn delete_libraries(&self) -> Result<(), CopyError> {
        if self.feed.slots.selects_all() && self.shared.only_db.is_none() {
            for to in &self.shared.destinations {
                if !Libraries::of_cluster(&to.cluster).await?.is_empty() {
                    to.cluster.command(["function", "flush"]).await?;
                }
            }
        }
        Ok(())
    }

    /// Deletes the keys of the feed's slots, and leaves those of other feeds alone.
    async fn delete_keys(&self, databases: RangeInclusive<u8>) -> Result<(), CopyError> {
        for to in &self.shared.destinations {
            let slots = self.feed.slots.intersection(&to.slots);
            let (entire, partial): (Vec<_>, Vec<_>) = databases
                .clone()
                .filter(|db| slots.selects_database(*db))
                .partition(|db| slots.hash_slots_in(*db) == to.slots.hash_slots_in(*db));
            let flush = entire.into_iter().map(|db| (db, vec![b"flushdb".to_vec()])).collect();
            self.run_at(to, &[flush]).await?;
            for db in partial {
                let mut scan = KeyScan::new(&to.cluster, db);
                let mut batch = Batch::new();
                while let Some(mut keys) = scan.next().await? {
                    keys.retain(|key| slots.selects(db, key));
                    for key in keys {
                        let bytes = key.len();
                        let unit = vec![(db, vec![b"unlink".to_vec(), key])];
                        if let Some(full) = batch.push(unit, bytes) {
                            self.run_at(to, &full).await?;
                        }
                    }
                }
                self.run_at(to, &batch.take()).await?;
            }
        }
        Ok(())
    }

    async fn apply_batch(&self, groups: Vec<CommandGroup>) -> Result<(), CopyError> {
        let Some(offset) = groups.last().map(|group| group.offset) else { return Ok(()) };
        let mut units = Vec::new();
        for group in groups {
            let mut unit = Unit::new();
            for (db, args) in group.commands {
                let effect = match self.feed.slots.selects_all() {
                    true => Effect::Run(args),
                    false => effect_in_cluster(args).map_err(CopyError::Unfit)?,
                };
                // An effect that needs its own transactions comes after all earlier commands.
                if !matches!(effect, Effect::Run(_)) {
                    units.push(std::mem::take(&mut unit));
                    self.run_everywhere(std::mem::take(&mut units)).await?;
                }
                match effect {
                    Effect::Run(args) => unit.push((db, args)),
                    Effect::FlushDatabase => self.delete_keys(db..=db).await?,
                    Effect::FlushAll => self.delete_keys(self.shared.databases()).await?,
                    Effect::DeleteLibrary(args) => self.delete_library(&args).await?,
                }
            }
            units.push(unit);
        }
        self.run_everywhere(units).await?;
        self.feed.state.send_modify(|state| {
            state.loaded = state.loaded.map(|(number, _)| (number, offset));
        });
        Ok(())
    }

    /// Runs a `FUNCTION DELETE` that another primary may already have sent.
    async fn delete_library(&self, args: &OwnedArgs) -> Result<(), CopyError> {
        let _writing = self.shared.writing.read().await;
        for to in &self.shared.destinations {
            match to.write(Transaction::new().then([Op::command(args)])).await {
                Ok(_) => {}
                Err(TransactionError::Failed(why)) if why == LIBRARY_NOT_FOUND => {}
                Err(error) => return Err(taken_by_other(&error).unwrap_or(error.into())),
            }
        }
        Ok(())
    }

    /// Runs each command of `units` at the destinations that it concerns.
    async fn run_everywhere(&self, units: Vec<Unit>) -> Result<(), CopyError> {
        let all = &self.shared.destinations;
        let filters = Vec::from_iter(all.iter().map(|to| &to.slots));
        let mut shares = vec![Vec::<Unit>::new(); all.len()];
        for unit in units {
            let mut parts = vec![Unit::new(); all.len()];
            for (db, args) in unit {
                for (to, args) in divide(db, args, &filters).map_err(CopyError::Unfit)? {
                    parts[to].push((db, args));
                }
            }
            for (share, part) in shares.iter_mut().zip(parts) {
                share.extend((!part.is_empty()).then_some(part));
            }
        }
        let mut runs = Vec::new();
        for (to, share) in all.iter().zip(&shares) {
            runs.push(self.run_at(to, share));
        }
        join_all(runs).await.into_iter().collect()
    }

    /// Runs `units` at one destination. A refused transaction has no effect, so it is split in half
    /// and retried until the unit that causes the refusal is found.
    async fn run_at(&self, to: &Destination, units: &[Unit]) -> Result<(), CopyError> {
        let mut parts = vec![units];
        while let Some(part) = parts.pop() {
            let Some(transaction) = transaction_of(part) else { continue };
            let _writing = self.shared.writing.read().await;
            match (to.write(transaction).await, part) {
                (Ok(_), _) => {}
                (Err(TransactionError::Store(error)), _) if !error.is_refusal() => {
                    return Err(error.into());
                }
                (Err(error), [unit]) => {
                    return Err(taken_by_other(&error).unwrap_or_else(|| refusal(to, unit, &error)));
                }
                (Err(_), _) => parts.extend(part.chunks(part.len().div_ceil(2)).rev()),
            }
        }
        Ok(())
    }
}

/// Combines the commands of `units` into one transaction, adding a `SELECT` wherever the database
/// changes. Returns `None` if there are no commands.
fn transaction_of(units: &[Unit]) -> Option<Transaction> {
    let mut commands = units.iter().flatten().peekable();
    let mut selected = commands.peek()?.0;
    let mut transaction = Transaction::in_database(selected);
    for (db, args) in commands {
        let change = (std::mem::replace(&mut selected, *db) != *db).then(|| select(*db));
        transaction = transaction.then(change).then([Op::command(args)]);
    }
    Some(transaction)
}

fn refusal(to: &Destination, unit: &Unit, error: &TransactionError) -> CopyError {
    let first = unit.first().map(|(db, args)| {
        let key = args.get(1).map_or(&[][..], Vec::as_slice);
        format!("{} {}", escape_truncated(&args[0]).to_uppercase(), describe_key(*db, key))
    });
    let within = if unit.len() > 1 { "a transaction that begins with " } else { "" };
    let first = first.unwrap_or_default();
    let name = to.name();
    CopyError::Unfit(format!("the Redis has run {within}{first}, which {name} refuses: {error}"))
}
