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

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use super::plan::{Plan, Prefer, RebalanceError, Report};
use crate::api::transaction::{
    Condition, Done, Expiry, Found, Op, Output, Transaction, TransactionError,
};
use crate::transfer::evictions::Copied;
use crate::transfer::record::Extended;
use crate::transfer::scan::keys_at_once;

/// How often a single item is tried while clients change it.
const ATTEMPTS: usize = 8;

/// The clocks of two clusters and of this machine may differ by this much.
const CLOCK_SKEW: Duration = Duration::from_secs(2);

/// The error of a transaction, with the index of its cluster.
type Failed = (usize, TransactionError);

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
                Ok(false) => "clients keep changing it; stop them".to_owned(),
                Err((at, error)) => format!("cluster {}: {error}", self.name(at)),
            };
            report.failed += 1;
            report.note(self.db, &part[0], &why);
        }
        Ok(())
    }

    /// Takes the three steps. Returns `false`, and counts nothing, if an item has changed meanwhile.
    async fn attempt(&mut self, keys: &[Vec<u8>], report: &mut Report) -> Result<bool, Failed> {
        let read = self.begin().then(keys.iter().map(Op::get));
        let originals = self.send(self.from, &read).await?.results;
        let owned = self.send(self.to, &read).await?.results;
        let (mut copy, mut delete, mut bytes) = (self.begin(), self.begin(), 0);
        let (mut steps, mut stored, mut deleted) = (Vec::new(), Vec::new(), Vec::new());
        for ((key, original), owned) in keys.iter().zip(&originals).zip(&owned) {
            let step = self.step(key, original.item(), owned.item());
            steps.push(step);
            let Some(original) = original.item() else { continue };
            let item = Extended::of(self.db, key.clone(), original.clone());
            bytes += item.bytes();
            if step == Step::Conflict {
                continue;
            }
            let token = owned.item().map(|owned| owned.token);
            copy =
                copy.when([token.map_or(Condition::missing(key), |it| Condition::token(key, it))]);
            if matches!(step, Step::Move | Step::Replace) {
                copy = copy.then([item.put()]);
                stored.push(item);
            }
            delete = delete
                .when([Condition::token(key, original.token)])
                .then([Op::command([b"pexpiretime", &key[..]]), Op::delete(key)]);
            deleted.push((key, original.expires, token, step));
        }
        self.keys_at_once = keys_at_once(self.keys_at_once, keys.len(), bytes);
        if !self.plan.is_dry_run && !deleted.is_empty() {
            let copied = self.send(self.to, &copy).await?;
            if !copied.is_met {
                return Ok(false);
            }
            for (item, result) in stored.iter().zip(copied.results) {
                if let Output::Stored { token } = result {
                    self.copies.insert(item.key.clone(), token);
                    self.copied.note_extended(item);
                }
            }
            let done = self.send(self.from, &delete).await?;
            if !done.is_met {
                return Ok(false);
            }
            // A new expiry keeps the token, so the condition has not noticed it.
            for ((key, read, token, step), last) in deleted.into_iter().zip(done.results.chunks(2))
            {
                let ms = last[0].number().and_then(|ms| u64::try_from(ms).ok());
                let last = ms.map(|ms| SystemTime::UNIX_EPOCH + Duration::from_millis(ms));
                let token = self.copies.get(key).copied().or(token);
                if let Some(token) = token.filter(|_| last != read && step != Step::Discard) {
                    let touch = Op::touch(key, last.map_or(Expiry::Never, Expiry::At));
                    let touch = self.begin().when([Condition::token(key, token)]).then([touch]);
                    self.send(self.to, &touch).await?;
                }
            }
        }
        keys.iter().zip(steps).for_each(|(key, step)| self.count(key, step, report));
        Ok(true)
    }

    fn step(&self, key: &[u8], original: Option<&Found>, owned: Option<&Found>) -> Step {
        let is_copy = |owned: &Found| self.copies.get(key) == Some(&owned.token);
        let lasts = |it: &Found| it.expires.is_none_or(|at| at > SystemTime::now() + CLOCK_SKEW);
        match (original, owned) {
            (None, Some(owned)) if is_copy(owned) && lasts(owned) => Step::Orphaned,
            (None, _) => Step::Nothing,
            (Some(_), None) => Step::Move,
            (Some(original), Some(owned)) if are_equal(original, owned) => Step::Finish,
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

fn are_equal(one: &Found, other: &Found) -> bool {
    (&one.content, one.flags, one.expires) == (&other.content, other.flags, other.expires)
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
