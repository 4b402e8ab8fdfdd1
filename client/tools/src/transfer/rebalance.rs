//! Moves items to the clusters that own their keys, for `store rebalance`.
//!
//! An item that is in a cluster other than its owner is *misplaced*. This module finds misplaced
//! items and moves them. It keeps no state between runs, because the clusters' contents show what
//! remains to be done.

use std::collections::{BTreeMap, HashMap};

use base::os::time::unix_ms;
use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Condition, Done, Op, Output, Transaction, TransactionError};
use client_core::error::Error;

use super::assemble::{CompleteItem, Purpose};
use super::digest::CLOCK_SKEW_MS;
use super::evictions::EvictionTracker;
use super::listing::{FingerprintSet, KeyScan};
use super::pages::{FoundItem, ItemReader, KEEPS_CHANGING, token_in, token_request};
use super::parts::Staging;
use super::progress::Progress;
use super::record::expiry_at;
use super::scan::next_batch_size;

impl Plan {
    /// Moves each item to the cluster whose index `owner` returns for its key.
    ///
    /// # Errors
    /// See [`RebalanceError`].
    ///
    /// # Panics
    /// Panics if `owner` returns an index that is out of range.
    pub async fn run(&self, owner: impl Fn(&[u8]) -> usize) -> Result<Report, RebalanceError> {
        let mut report = Report { items: self.check().await?, ..Report::default() };
        let mut copied = Vec::new();
        for (at, (_, cluster)) in self.clusters.iter().enumerate() {
            copied.push(EvictionTracker::watch(cluster).await.map_err(self.cluster_error(at))?);
        }
        let progress = Progress::new("rebalance", None);
        let moved = self.move_all(&owner, &copied, &progress, &mut report).await;
        progress.finish();
        moved?;
        if self.is_dry_run {
            return Ok(report);
        }
        for (at, copied) in copied.into_iter().enumerate() {
            report.evicted +=
                copied.evicted(&self.clusters[at].1).await.map_err(self.cluster_error(at))?;
        }
        // Scan again, because a proxy with the old configuration may have written keys that the
        // first scan had already passed.
        for mut scan in self.scans() {
            while let Some(keys) = scan.next(self, &owner).await? {
                report.misplaced += keys.len() as u64;
            }
        }
        Ok(report)
    }

    /// Checks that the clusters are distinct and that the user can see all their items. Returns the
    /// total number of items.
    async fn check(&self) -> Result<u64, RebalanceError> {
        let mut ids = Vec::new();
        let mut items = 0;
        for (at, (name, cluster)) in self.clusters.iter().enumerate() {
            // `DBSIZE` is refused for a user who is restricted to a prefix and so would not see all
            // keys.
            for db in &self.databases {
                let size = Transaction::in_database(*db).then([Op::command(["dbsize"])]);
                let done = cluster.transact(&size).await.map_err(Error::from);
                items +=
                    done.map_err(self.cluster_error(at))?.results[0].number().unwrap_or(0) as u64;
            }
            let stats = cluster.stats("").await.map_err(self.cluster_error(at))?;
            let id = stats.into_iter().find(|(stat, _)| stat == "lb.cluster" || stat == "cluster");
            let (_, id) = id.ok_or_else(|| RebalanceError::NoCluster(name.clone()))?;
            if let Some(twin) = ids.iter().position(|other| *other == id) {
                let twin = self.clusters[twin].0.clone();
                return Err(RebalanceError::SameCluster(twin, name.clone()));
            }
            ids.push(id);
        }
        Ok(items)
    }

    async fn move_all(
        &self,
        owner: &impl Fn(&[u8]) -> usize,
        copied: &[EvictionTracker],
        progress: &Progress,
        report: &mut Report,
    ) -> Result<(), RebalanceError> {
        for mut scan in self.scans() {
            let mover = |(to, copied)| Mover::new(self, scan.db, (scan.cluster_index, to), copied);
            let mut movers: Vec<_> = copied.iter().enumerate().map(mover).collect();
            while let Some(keys) = scan.next(self, owner).await? {
                let mut by_owner = vec![Vec::new(); movers.len()];
                keys.into_iter().for_each(|key| by_owner[owner(&key)].push(key));
                for (mover, keys) in movers.iter_mut().zip(by_owner) {
                    mover.move_keys(&keys, report).await?;
                }
                let moved = report.moved.values().sum();
                progress.show(moved, moved);
            }
        }
        Ok(())
    }

    fn scans(&self) -> impl Iterator<Item = Scan<'_>> {
        (0..self.clusters.len()).flat_map(move |cluster_index| {
            self.databases.iter().map(move |&db| {
                let keys = KeyScan::new(&self.clusters[cluster_index].1, db);
                Scan { cluster_index, db, keys, known: FingerprintSet::default() }
            })
        })
    }
}

/// Lists the misplaced keys in one database of one cluster, returning each key once.
struct Scan<'a> {
    cluster_index: usize,
    db: u8,
    keys: KeyScan<'a>,
    known: FingerprintSet,
}

impl Scan<'_> {
    async fn next(
        &mut self,
        plan: &Plan,
        owner: &impl Fn(&[u8]) -> usize,
    ) -> Result<Option<Vec<Vec<u8>>>, RebalanceError> {
        let page = self.keys.next().await.map_err(plan.cluster_error(self.cluster_index))?;
        let Some(mut keys) = page else { return Ok(None) };
        keys.retain(|key| owner(key) != self.cluster_index && self.known.insert(key));
        Ok(Some(keys))
    }
}

// The plan for a rebalancing run and its report.

/// The maximum number of problem items that are described in the report.
const PROBLEMS_SHOWN: usize = 10;

/// How to resolve a conflict, in which the owner already has a different item under a misplaced
/// item's key.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub enum Prefer {
    /// Both items are kept and counted as a conflict.
    #[default]
    Neither,
    /// The misplaced item is deleted.
    Owner,
    /// The misplaced item replaces the owner's.
    Misplaced,
}

/// The clusters and databases to rebalance, and the options for the run.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct Plan {
    /// The clusters, each with a name to use in messages.
    pub clusters: Vec<(String, Cluster)>,
    /// The databases whose items are moved.
    pub databases: Vec<u8>,
    /// How conflicts are resolved.
    pub prefer: Prefer,
    /// Whether to only count the items without moving them.
    pub is_dry_run: bool,
}

/// What a run did, or what a dry run would do.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Report {
    /// The total number of items in all clusters at the start.
    pub items: u64,
    /// The number of items moved, keyed by the indexes of the source and destination clusters.
    pub moved: BTreeMap<(usize, usize), u64>,
    /// The number of conflicts that [`Plan::prefer`] resolved by discarding one of the two items.
    pub resolved: u64,
    /// The number of unresolved conflicts, in which both items were kept.
    pub conflicts: u64,
    /// The number of items that were refused or that clients interfered with.
    pub failed: u64,
    /// The number of moved items that their owners have since evicted.
    pub evicted: u64,
    /// The number of items that a final scan still found misplaced. A dry run skips that scan.
    pub misplaced: u64,
    /// Human-readable descriptions of the first conflicts and failures.
    pub problems: Vec<String>,
}

/// The reason why a run ended early. No key has been lost, but some keys may exist in two clusters.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RebalanceError {
    /// A cluster could not be reached or refused a request.
    #[error("cluster {name}: {error}")]
    Cluster {
        /// The cluster's name in the plan.
        name: String,
        /// The underlying error.
        error: Error,
    },
    /// Two names refer to the same cluster. If the run continued, it would mistake each item for
    /// its own copy and delete it.
    #[error("{0} and {1} are the same cluster: name each cluster once")]
    SameCluster(String, String),
    /// The named store reports no cluster id, so it cannot be distinguished from the others.
    #[error("{0} reports no cluster id: specify a load balancer of a running cluster")]
    NoCluster(String),
}

impl Report {
    fn add_problem(&mut self, db: u8, key: &[u8], why: &str) {
        if self.problems.len() < PROBLEMS_SHOWN {
            self.problems.push(format!("`{}` in database {db}: {why}", key.escape_ascii()));
        }
    }
}

impl Plan {
    /// Returns a function that attributes an error to the cluster at index `at`.
    fn cluster_error(&self, at: usize) -> impl Fn(Error) -> RebalanceError {
        move |error| RebalanceError::Cluster { name: self.clusters[at].0.clone(), error }
    }
}

// Moving items from one cluster to another takes three steps:
//
// ```text
// 1. read the keys in both clusters
// 2. at the owner:   if all is as it was read, store the copies
// 3. at the source:  if all is as it was read, delete the originals
// ```
//
// An item is therefore always in at least one of the two clusters, and no client's write is
// overwritten unnoticed. If a condition fails, the keys are split in half and each half starts
// over. An interruption after step 2 leaves two equal items, and the next run deletes the original.
//
// A large item is moved on its own. Its parts are staged under a temporary key, which step 2
// renames.

/// The maximum number of attempts to move a single item that clients keep changing.
const ATTEMPTS: usize = 8;

/// The error of a transaction, with the index of its cluster.
type Failed = (usize, TransactionError);

/// An item with its cas token.
type Found = (Box<CompleteItem>, u64);

/// An item whose original is to be deleted.
struct Moving {
    original: Box<CompleteItem>,
    token: u64,
    /// The cas token of the owner's item, if it has one.
    owner_token: Option<u64>,
    step: Step,
}

/// The action to take for a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// Do nothing, because the original expired or was deleted before it was copied.
    Nothing,
    /// Copy the original and then delete it.
    Move,
    /// Copy the original over the owner's different item, and then delete it.
    Replace,
    /// The owner has an equal item: delete the original.
    Finish,
    /// The owner has a different item: delete the original.
    Discard,
    /// The owner has a different item: keep both and report the conflict.
    Conflict,
    /// The original disappeared after it was copied. A client may have deleted it. But another
    /// rebalancing run may also have deleted it after seeing the copy, in which case the copy is
    /// the only remaining item. The copy is therefore kept.
    Orphaned,
}

/// Moves the items of one database from cluster `from` to cluster `to`, their owner. Both are
/// indexes into [`Plan::clusters`].
struct Mover<'a> {
    plan: &'a Plan,
    db: u8,
    from: usize,
    to: usize,
    copied: &'a EvictionTracker,
    /// The cas tokens of the copies whose originals have not been deleted yet.
    copies: HashMap<Vec<u8>, u64>,
    /// The number of keys in the next batch, which adapts to the size of the items.
    batch_size: usize,
}

impl<'a> Mover<'a> {
    fn new(
        plan: &'a Plan,
        db: u8,
        (from, to): (usize, usize),
        copied: &'a EvictionTracker,
    ) -> Self {
        Mover { plan, db, from, to, copied, copies: HashMap::new(), batch_size: 1 }
    }

    async fn move_keys(
        &mut self,
        mut keys: &[Vec<u8>],
        report: &mut Report,
    ) -> Result<(), RebalanceError> {
        while !keys.is_empty() {
            let (batch, rest) = keys.split_at(keys.len().min(self.batch_size));
            self.move_batch(batch, report).await?;
            self.copies.clear();
            keys = rest;
        }
        Ok(())
    }

    /// Moves a batch of keys. After a failed attempt, the batch is split in half. A single key that
    /// clients keep changing is retried a limited number of times.
    async fn move_batch(
        &mut self,
        keys: &[Vec<u8>],
        report: &mut Report,
    ) -> Result<(), RebalanceError> {
        // A stack of the key ranges still to move, each with the number of its next attempt.
        let mut parts = vec![(keys, 1)];
        while let Some((part, attempts)) = parts.pop() {
            let reason = match self.attempt(part, report).await {
                Ok(true) => continue,
                Err((at, error)) if is_fatal(&error, part.len()) => {
                    return Err(self.plan.cluster_error(at)(error.into()));
                }
                Ok(false) | Err(_) if part.len() > 1 => {
                    let (first, second) = part.split_at(part.len() / 2);
                    parts.extend([(second, 1), (first, 1)]);
                    continue;
                }
                Ok(false) if attempts < ATTEMPTS => {
                    parts.push((part, attempts + 1));
                    continue;
                }
                Ok(false) => KEEPS_CHANGING.to_owned(),
                Err((at, error)) => format!("cluster {}: {error}", self.name(at)),
            };
            report.failed += 1;
            report.add_problem(self.db, &part[0], &reason);
        }
        Ok(())
    }

    /// Makes one attempt to read, copy and delete these keys. Returns `false` without counting
    /// anything if an item changed in the meantime, or if the batch has several keys and one of
    /// them is large.
    async fn attempt(&mut self, keys: &[Vec<u8>], report: &mut Report) -> Result<bool, Failed> {
        let Some(originals) = self.read(self.from, keys).await? else { return Ok(false) };
        let Some(owned) = self.read(self.to, keys).await? else { return Ok(false) };
        let bytes = originals.iter().flatten().map(|(whole, _)| whole.bytes).sum();
        self.batch_size = next_batch_size(self.batch_size, keys.len(), bytes);

        // Decide what to do with each key, and collect the originals that will be deleted.
        let mut steps = Vec::new();
        let mut moving = Vec::new();
        for ((key, original), owned) in keys.iter().zip(originals).zip(owned) {
            let step = self.choose_step(key, original.as_ref(), owned.as_ref());
            steps.push(step);
            if let Some((original, token)) = original.filter(|_| step != Step::Conflict) {
                moving.push(Moving { original, token, owner_token: owned.map(|it| it.1), step });
            }
        }
        let has_work = !self.plan.is_dry_run && !moving.is_empty();
        if has_work && !(self.copy(&mut moving).await? && self.delete(&moving).await?) {
            return Ok(false);
        }
        keys.iter().zip(steps).for_each(|(key, step)| self.record_step(key, step, report));
        Ok(true)
    }

    /// Performs step 1, reading the keys, in one cluster. Returns `None` if a large item shares the
    /// batch with others or keeps changing.
    async fn read(
        &self,
        at: usize,
        keys: &[Vec<u8>],
    ) -> Result<Option<Vec<Option<Found>>>, Failed> {
        let is_copied = at == self.from && !self.plan.is_dry_run;
        let purpose = if is_copied { Purpose::Copy } else { Purpose::Measure };
        let items = ItemReader { store: &self.plan.clusters[at].1, db: self.db, purpose };
        let mut all = items.read_small(keys).await.map_err(|error| (at, error))?;
        if let [key] = keys {
            all = vec![items.finish(key, all.remove(0)).await.map_err(|error| (at, error))?];
        }
        let found = |seen| match seen {
            FoundItem::Missing => Some(None),
            FoundItem::Item(whole, _) if whole.last.part.is_some() && keys.len() > 1 => None,
            FoundItem::Item(whole, token) => Some(Some((whole, token))),
            FoundItem::Unfinished(_) => None,
        };
        Ok(all.into_iter().map(found).collect())
    }

    /// Performs step 2, storing the copies. Returns whether its conditions were met.
    async fn copy(&mut self, moving: &mut [Moving]) -> Result<bool, Failed> {
        // Require every key at the owner to be as it was read, even if nothing is copied to it.
        let conditions = moving.iter().map(|Moving { original, owner_token, .. }| {
            let key = &original.last.key;
            owner_token.map_or(Condition::missing(key), |token| Condition::token(key, token))
        });
        let mut copy = self.begin().when(conditions);
        let wanted = moving.iter_mut().filter(|it| matches!(it.step, Step::Move | Step::Replace));
        let mut wanted: Vec<_> = wanted.map(|it| &mut *it.original).collect();
        if let [large] = &mut wanted[..]
            && large.last.part.is_some()
        {
            return self.copy_large(copy, large).await.map_err(|error| (self.to, error));
        }
        // For each item, the index of the result that contains its token.
        let mut count = 0;
        let mut tokens_at = Vec::new();
        for CompleteItem { last: item, .. } in &wanted {
            let mut operations = item.put();
            if operations.len() > 1 {
                operations.push(token_request(item));
            }
            count += operations.len();
            tokens_at.push(count - 1);
            copy = copy.then(operations);
        }
        let copied = self.send(self.to, &copy).await?;
        for (whole, at) in wanted.into_iter().zip(tokens_at) {
            self.record_copy(whole, copied.results.get(at));
        }
        Ok(copied.is_met)
    }

    /// Stages a large item's parts at the owner, and gives it its final key if the conditions are
    /// met.
    async fn copy_large(
        &mut self,
        copy: Transaction,
        large: &mut CompleteItem,
    ) -> Result<bool, TransactionError> {
        let store = &self.plan.clusters[self.to].1;
        let mut staging = Staging::new(&large.last);
        while let Some(part) = large.next_spooled_part()? {
            staging.add(store, &part).await?;
        }
        let done =
            staging.finish(store, &large.last, copy, Some(token_request(&large.last))).await?;
        self.record_copy(large, done.results.last().filter(|_| done.is_met));
        Ok(done.is_met)
    }

    fn record_copy(&mut self, whole: &CompleteItem, result: Option<&Output>) {
        if let Some(token) = result.cloned().and_then(token_in) {
            self.copies.insert(whole.last.key.clone(), token);
            self.copied.record_extended(&whole.last);
        }
    }

    /// Performs step 3, deleting the originals. Returns whether its conditions were met.
    async fn delete(&self, moving: &[Moving]) -> Result<bool, Failed> {
        let mut delete = self.begin();
        for Moving { original, token, .. } in moving {
            let key = &original.last.key;
            delete = delete
                .when([Condition::token(key, *token)])
                .then([Op::command([b"pexpiretime", &key[..]]), Op::delete(key)]);
        }
        let done = self.send(self.from, &delete).await?;
        // A client may have changed an original's expiry time since it was read. That does not
        // change the token, so the condition cannot detect it. Apply any such change to the copy.
        for (moved, results) in moving.iter().zip(done.results.chunks(2)) {
            let item = &moved.original.last;
            let last_ms = results[0].number().and_then(|ms| u64::try_from(ms).ok());
            let has_changed = last_ms != item.expires_ms && moved.step != Step::Discard;
            let token = self.copies.get(&item.key).copied().or(moved.owner_token);
            if let Some(token) = token.filter(|_| has_changed) {
                let touch = Op::touch(&item.key, expiry_at(last_ms));
                let touch = self.begin().when([Condition::token(&item.key, token)]).then([touch]);
                self.send(self.to, &touch).await?;
            }
        }
        Ok(done.is_met)
    }

    /// Decides what to do with a key, given the misplaced original and the owner's item.
    fn choose_step(&self, key: &[u8], original: Option<&Found>, owned: Option<&Found>) -> Step {
        let is_copy = |owned: &Found| self.copies.get(key) == Some(&owned.1);
        let is_not_expiring =
            |it: &Found| it.0.last.end_ms().is_none_or(|at| at > unix_ms() + CLOCK_SKEW_MS);
        match (original, owned) {
            (None, Some(owned)) if is_copy(owned) && is_not_expiring(owned) => Step::Orphaned,
            (None, _) => Step::Nothing,
            (Some(_), None) => Step::Move,
            (Some(original), Some(owned)) if are_equal(&original.0, &owned.0) => Step::Finish,
            (Some(_), Some(owned)) if is_copy(owned) => Step::Move,
            (Some(_), Some(_)) => match self.plan.prefer {
                Prefer::Neither => Step::Conflict,
                Prefer::Owner => Step::Discard,
                Prefer::Misplaced => Step::Replace,
            },
        }
    }

    fn record_step(&self, key: &[u8], step: Step, report: &mut Report) {
        let from = self.name(self.from);
        let to = self.name(self.to);
        match step {
            Step::Nothing => {}
            Step::Move | Step::Finish | Step::Replace => {
                *report.moved.entry((self.from, self.to)).or_default() += 1;
                report.resolved += u64::from(step == Step::Replace);
            }
            Step::Discard => report.resolved += 1,
            Step::Conflict => {
                report.conflicts += 1;
                report.add_problem(
                    self.db,
                    key,
                    &format!("{from} and its owner {to} have different values"),
                );
            }
            Step::Orphaned => {
                report.failed += 1;
                let why =
                    format!("it was deleted in {from} during the move; its copy in {to} stays");
                report.add_problem(self.db, key, &why);
            }
        }
    }

    fn begin(&self) -> Transaction {
        Transaction::in_database(self.db)
    }

    async fn send(&self, at: usize, transaction: &Transaction) -> Result<Done, Failed> {
        self.plan.clusters[at].1.transact(transaction).await.map_err(|error| (at, error))
    }

    fn name(&self, at: usize) -> &'a str {
        &self.plan.clusters[at].0
    }
}

fn are_equal(one: &CompleteItem, other: &CompleteItem) -> bool {
    (one.last.flags, one.last.expires_ms) == (other.last.flags, other.last.expires_ms)
        && one.digest.equals_at(&other.digest, unix_ms())
}

/// Returns whether the error should end the run, because other keys would fail in the same way.
fn is_fatal(error: &TransactionError, keys: usize) -> bool {
    match error {
        TransactionError::Store(error) => !error.is_refusal(),
        TransactionError::OutOfMemory => keys == 1,
        TransactionError::Failed(_) | TransactionError::Invalid(_) => false,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use client_core::api::cluster::Cluster;
    use client_core::routing::router::Options;
    use fake_server::{Act, Fake, clock, commands_of, met, packed};
    use model::transaction::Reply as Raw;

    use super::*;

    fn item(value: &str, token: i64) -> Act {
        let parts = [Raw::bulk("string"), Raw::bulk(value)].into_iter();
        met([Raw::Array(parts.chain([0, token, -1].map(Raw::Integer)).collect())])
    }

    fn numbers<const N: usize>(numbers: [i64; N]) -> Act {
        met(numbers.map(Raw::Integer))
    }

    fn not_met() -> Act {
        packed(&Raw::Array(vec![Raw::Integer(0), Raw::Array(Vec::new())]))
    }

    /// Moves the key `k` between two clusters that send these replies. Returns the report and the
    /// writes that the clusters received, in order.
    async fn play(source: Vec<Act>, owner: Vec<Act>) -> (Report, Vec<String>) {
        let writes = Arc::new(Mutex::new(Vec::new()));
        let fakes = [("a", source), ("b", owner)].map(|(name, acts)| {
            let mut acts = acts.into_iter();
            let writes = writes.clone();
            let fake = Fake::start(move |_, body| {
                // Each connection starts with an empty transaction as a probe.
                let Some(last) = commands_of(body).pop() else { return met([]) };
                if !last.starts_with("item.get") {
                    writes.lock().unwrap().push(format!("{name}: {last}"));
                }
                acts.next().unwrap()
            });
            (name, fake)
        });
        let cluster = |fake: &Fake| Cluster::with_servers(vec![fake.address], Options::default());
        let clusters = fakes.iter().map(|(name, fake)| (name.to_string(), cluster(fake))).collect();
        let plan = Plan { clusters, ..Plan::default() };
        let mut report = Report::default();
        let copied = EvictionTracker::default();
        Mover::new(&plan, 0, (0, 1), &copied)
            .move_keys(&[b"k".to_vec()], &mut report)
            .await
            .unwrap();
        (report, writes.lock().unwrap().clone())
    }

    #[tokio::test]
    async fn a_write_to_the_original_is_copied_too() {
        clock::start();
        let source = vec![item("old", 1), not_met(), item("new", 2), numbers([-1, 1])];
        let owner = vec![met([Raw::Nil]), numbers([7]), item("old", 7), numbers([8])];
        let (report, writes) = play(source, owner).await;
        let put = |value| format!("b: item.put k string {value} 0 -1");
        assert_eq!(writes, [&put("old"), "a: del k", &put("new"), "a: del k"]);
        assert_eq!((report.moved[&(0, 1)], report.problems.len()), (1, 0));
    }

    #[tokio::test]
    async fn a_write_at_the_owner_is_a_conflict() {
        clock::start();
        let owner = vec![met([Raw::Nil]), not_met(), item("new", 7)];
        let (report, writes) = play(vec![item("old", 1), item("old", 1)], owner).await;
        assert_eq!((report.conflicts, writes.len()), (1, 1), "{writes:?}");
    }

    #[tokio::test]
    async fn a_new_expiry_reaches_the_copy() {
        clock::start();
        let owner = vec![met([Raw::Nil]), numbers([7]), numbers([1])];
        let (_, writes) = play(vec![item("v", 1), numbers([5000, 1])], owner).await;
        assert_eq!(writes[2], "b: pexpireat k 5000");
    }

    #[tokio::test]
    async fn the_copy_of_a_deleted_original_is_reported() {
        clock::start();
        let owner = vec![met([Raw::Nil]), numbers([7]), item("v", 7)];
        let (report, writes) = play(vec![item("v", 1), not_met(), met([Raw::Nil])], owner).await;
        assert_eq!((report.failed, writes.len()), (1, 2), "{writes:?}");
    }
}
