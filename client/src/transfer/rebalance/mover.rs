//! Moves items from one cluster to another.
//!
//! ```text
//! 1. read the keys in both clusters
//! 2. at the owner:   if all is as it was read, store the copies
//! 3. at the source:  if all is as it was read, delete the originals
//! ```
//!
//! So an item is always in one of the two, and no write of a client is overwritten unseen. If a
//! condition fails, each half of the keys begins anew. An interruption after step 2 leaves two equal
//! items, and the next run deletes the original.
//!
//! A large item moves alone. Its parts are staged before step 2, which renames them.

use std::collections::HashMap;

use base::os::time::unix_ms;

use super::plan::{Plan, Prefer, RebalanceError, Report};
use crate::api::transaction::{Condition, Done, Op, Output, Transaction, TransactionError};
use crate::transfer::digest::CLOCK_SKEW_MS;
use crate::transfer::evictions::Copied;
use crate::transfer::pages::{Items, KEEPS_CHANGING, Seen, ask_token, token_in};
use crate::transfer::record::expiry_at;
use crate::transfer::scan::keys_at_once;
use crate::transfer::staging::Staging;
use crate::transfer::whole::{Purpose, Whole};

/// How often a single item is tried while clients change it.
const ATTEMPTS: usize = 8;

/// The error of a transaction, with the index of its cluster.
type Failed = (usize, TransactionError);

/// An item with its cas token.
type Found = (Box<Whole>, u64);

/// A key whose original is to be deleted.
struct Moving {
    original: Box<Whole>,
    token: u64,
    /// The token of the owner's item.
    owned: Option<u64>,
    step: Step,
}

/// What to do about a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// The original has expired, or was deleted before it was copied.
    Nothing,
    /// Copy the original, and delete it.
    Move,
    /// The same, over a different item of the owner.
    Replace,
    /// The owner has an equal item: delete the original.
    Finish,
    /// The owner has a different item: delete the original.
    Discard,
    Conflict,
    /// The original is gone since it was copied. A client may have deleted it, or another run, for
    /// which the copy is now the only item. So the copy stays.
    Orphaned,
}

pub(super) struct Mover<'a> {
    plan: &'a Plan,
    db: u8,
    from: usize,
    to: usize,
    copied: &'a Copied,
    /// The tokens of the copies whose originals are not deleted yet.
    copies: HashMap<Vec<u8>, u64>,
    keys_at_once: usize,
}

impl<'a> Mover<'a> {
    pub(super) fn new(
        plan: &'a Plan,
        db: u8,
        (from, to): (usize, usize),
        copied: &'a Copied,
    ) -> Self {
        Mover { plan, db, from, to, copied, copies: HashMap::new(), keys_at_once: 1 }
    }

    pub(super) async fn move_keys(
        &mut self,
        mut keys: &[Vec<u8>],
        report: &mut Report,
    ) -> Result<(), RebalanceError> {
        while !keys.is_empty() {
            let (batch, rest) = keys.split_at(keys.len().min(self.keys_at_once));
            self.move_batch(batch, report).await?;
            self.copies.clear();
            keys = rest;
        }
        Ok(())
    }

    async fn move_batch(
        &mut self,
        keys: &[Vec<u8>],
        report: &mut Report,
    ) -> Result<(), RebalanceError> {
        let mut parts = vec![(keys, 1)];
        while let Some((part, attempts)) = parts.pop() {
            let why = match self.attempt(part, report).await {
                Ok(true) => continue,
                Err((at, error)) if ends_run(&error, part.len()) => {
                    return Err(self.plan.blame(at)(error.into()));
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
            report.note(self.db, &part[0], &why);
        }
        Ok(())
    }

    /// Takes the three steps. Returns `false`, and counts nothing, if an item has changed
    /// meanwhile, or a large item is not alone.
    async fn attempt(&mut self, keys: &[Vec<u8>], report: &mut Report) -> Result<bool, Failed> {
        let Some(originals) = self.read(self.from, keys).await? else { return Ok(false) };
        let Some(owned) = self.read(self.to, keys).await? else { return Ok(false) };
        let bytes = originals.iter().flatten().map(|(whole, _)| whole.bytes).sum();
        self.keys_at_once = keys_at_once(self.keys_at_once, keys.len(), bytes);
        let (mut steps, mut moving) = (Vec::new(), Vec::new());
        for ((key, original), owned) in keys.iter().zip(originals).zip(owned) {
            let step = self.step(key, original.as_ref(), owned.as_ref());
            steps.push(step);
            if let Some((original, token)) = original.filter(|_| step != Step::Conflict) {
                moving.push(Moving { original, token, owned: owned.map(|it| it.1), step });
            }
        }
        let has_work = !self.plan.is_dry_run && !moving.is_empty();
        if has_work && !(self.copy(&mut moving).await? && self.delete(&moving).await?) {
            return Ok(false);
        }
        keys.iter().zip(steps).for_each(|(key, step)| self.count(key, step, report));
        Ok(true)
    }

    /// Step 1 in one cluster. `None` if a large item is not alone, or keeps changing.
    async fn read(
        &self,
        at: usize,
        keys: &[Vec<u8>],
    ) -> Result<Option<Vec<Option<Found>>>, Failed> {
        let is_copied = at == self.from && !self.plan.is_dry_run;
        let purpose = if is_copied { Purpose::Copy } else { Purpose::Measure };
        let items = Items { store: &self.plan.clusters[at].1, db: self.db, purpose };
        let mut all = items.read_small(keys).await.map_err(|error| (at, error))?;
        if let [key] = keys {
            all = vec![items.finish(key, all.remove(0)).await.map_err(|error| (at, error))?];
        }
        let found = |seen| match seen {
            Seen::Missing => Some(None),
            Seen::Item(whole, _) if whole.last.part.is_some() && keys.len() > 1 => None,
            Seen::Item(whole, token) => Some(Some((whole, token))),
            Seen::Unfinished(_) => None,
        };
        Ok(all.into_iter().map(found).collect())
    }

    /// Step 2. Returns whether its conditions were met.
    async fn copy(&mut self, moving: &mut [Moving]) -> Result<bool, Failed> {
        let conditions = moving.iter().map(|Moving { original, owned, .. }| {
            let key = &original.last.key;
            owned.map_or(Condition::missing(key), |token| Condition::token(key, token))
        });
        let mut copy = self.begin().when(conditions);
        let wanted = moving.iter_mut().filter(|it| matches!(it.step, Step::Move | Step::Replace));
        let mut wanted: Vec<_> = wanted.map(|it| &mut *it.original).collect();
        if let [large] = &mut wanted[..]
            && large.last.part.is_some()
        {
            return self.copy_large(copy, large).await.map_err(|error| (self.to, error));
        }
        // For each item, the index of the result that has its token.
        let (mut count, mut tokens_at) = (0, Vec::new());
        for Whole { last: item, .. } in &wanted {
            let mut operations = item.put();
            if operations.len() > 1 {
                operations.push(ask_token(item));
            }
            count += operations.len();
            tokens_at.push(count - 1);
            copy = copy.then(operations);
        }
        let copied = self.send(self.to, &copy).await?;
        for (whole, at) in wanted.into_iter().zip(tokens_at) {
            self.note_copy(whole, copied.results.get(at));
        }
        Ok(copied.is_met)
    }

    async fn copy_large(
        &mut self,
        copy: Transaction,
        large: &mut Whole,
    ) -> Result<bool, TransactionError> {
        let store = &self.plan.clusters[self.to].1;
        let mut staging = Staging::new(&large.last);
        while let Some(part) = large.next_earlier()? {
            staging.add(store, &part).await?;
        }
        let done = staging.finish(store, &large.last, copy, Some(ask_token(&large.last))).await?;
        self.note_copy(large, done.results.last().filter(|_| done.is_met));
        Ok(done.is_met)
    }

    fn note_copy(&mut self, whole: &Whole, result: Option<&Output>) {
        if let Some(token) = result.cloned().and_then(token_in) {
            self.copies.insert(whole.last.key.clone(), token);
            self.copied.note_extended(&whole.last);
        }
    }

    /// Step 3. Returns whether its conditions were met.
    async fn delete(&self, moving: &[Moving]) -> Result<bool, Failed> {
        let mut delete = self.begin();
        for Moving { original, token, .. } in moving {
            let key = &original.last.key;
            delete = delete
                .when([Condition::token(key, *token)])
                .then([Op::command([b"pexpiretime", &key[..]]), Op::delete(key)]);
        }
        let done = self.send(self.from, &delete).await?;
        // A new expiry keeps the token, so the condition has not noticed it.
        for (moved, results) in moving.iter().zip(done.results.chunks(2)) {
            let item = &moved.original.last;
            let last_ms = results[0].number().and_then(|ms| u64::try_from(ms).ok());
            let has_changed = last_ms != item.expires_ms && moved.step != Step::Discard;
            let token = self.copies.get(&item.key).copied().or(moved.owned);
            if let Some(token) = token.filter(|_| has_changed) {
                let touch = Op::touch(&item.key, expiry_at(last_ms));
                let touch = self.begin().when([Condition::token(&item.key, token)]).then([touch]);
                self.send(self.to, &touch).await?;
            }
        }
        Ok(done.is_met)
    }

    fn step(&self, key: &[u8], original: Option<&Found>, owned: Option<&Found>) -> Step {
        let is_copy = |owned: &Found| self.copies.get(key) == Some(&owned.1);
        let lasts = |it: &Found| it.0.last.end_ms().is_none_or(|at| at > unix_ms() + CLOCK_SKEW_MS);
        match (original, owned) {
            (None, Some(owned)) if is_copy(owned) && lasts(owned) => Step::Orphaned,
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

    fn count(&self, key: &[u8], step: Step, report: &mut Report) {
        let (from, to) = (self.name(self.from), self.name(self.to));
        match step {
            Step::Nothing => {}
            Step::Move | Step::Finish | Step::Replace => {
                *report.moved.entry((self.from, self.to)).or_default() += 1;
                report.resolved += u64::from(step == Step::Replace);
            }
            Step::Discard => report.resolved += 1,
            Step::Conflict => {
                report.conflicts += 1;
                report.note(
                    self.db,
                    key,
                    &format!("{from} and its owner {to} have different items"),
                );
            }
            Step::Orphaned => {
                report.failed += 1;
                let why =
                    format!("it was deleted in {from} during the move; its copy in {to} stays");
                report.note(self.db, key, &why);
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

fn are_equal(one: &Whole, other: &Whole) -> bool {
    (one.last.flags, one.last.expires_ms) == (other.last.flags, other.last.expires_ms)
        && one.digest.equals_at(&other.digest, unix_ms())
}

/// Whether other keys would fare no better than these.
fn ends_run(error: &TransactionError, keys: usize) -> bool {
    match error {
        TransactionError::Store(error) => !error.is_refusal(),
        TransactionError::OutOfMemory => keys == 1,
        TransactionError::Unsupported | TransactionError::NotUpgraded => true,
        TransactionError::Failed(_) | TransactionError::Invalid(_) => false,
    }
}
