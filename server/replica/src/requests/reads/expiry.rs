//! Handles reads of items or fields that have expired in real time, but not yet by the replicated
//! clock, which only the timestamps of log entries advance.
//!
//! Such a read must miss, and every later read on any server must miss too, whichever server leads
//! next. The expiry is therefore decided through the log, and only these reads pay that cost:
//!
//! - A follower forwards the read to the leader if the item's deadline is near or past.
//! - The leader proposes an entry that carries the current time, and the read waits for that entry.
//! - If the leader's log is stuck, for example because the disks are full, no such entry can
//!   commit. The read then misses as soon as a majority has received the time through the leader's
//!   clock queries.
//!
//! In the last case, a write to the same key may be stuck in the log and could still extend the
//! item's TTL. The read then waits for that write.

use std::collections::BTreeSet;

use model::commands::Spec;
use model::commands::draft::CHANGES_PREFIX;
use model::item::Db;
use model::operation::{Target, packed_keys};
use model::request::Request;
use model::transaction::{Args, Transaction};
use raft::{Body, Index};
use state::command::{Action, Command};
use state::keystore::Keystore;

use crate::requests::job::{Job, Step};
use crate::requests::local::{LocalState, Now};

/// The log is stuck if an entry is not applied after this many milliseconds.
const STUCK_AFTER_MS: u64 = 1000;

/// Returns a batch of confirmed reads if it can be answered now, and otherwise its next step.
#[inline]
pub(crate) fn check_expiry(
    now: Now,
    local: &mut LocalState,
    mut job: Box<Job>,
) -> Result<Box<Job>, Step> {
    if !local.keystore.has_deadlines() {
        return Ok(job);
    }
    let (clock, context) = local.clock();
    let time_ms = match context.node.is_leader() {
        // A batch that has already waited keeps the time of its first attempt. Otherwise, items
        // that expire in the meantime could make it wait again and again.
        true => job.read_at_ms.or_else(|| clock.time_ms(now, context)),
        false => clock.upper_bound_ms(now, context),
    };
    if !reads_expiring(&local.keystore, &job, 0, time_ms.unwrap_or(u64::MAX)) {
        return Ok(job);
    }

    // The batch may read something that has expired, which only the leader can decide.
    if local.node.leader() != Some(local.node.id()) {
        return Err(Step::Forward(job));
    }
    let Some(time_ms) = time_ms else { return Err(Step::AwaitTime(job)) };
    job.read_at_ms = Some(time_ms);
    if !local.blocks_writes() && is_stuck(now, local) {
        return decide_while_log_stuck(local, job, time_ms);
    }
    if local.newest_stamp().clock_ms < time_ms {
        local.propose_internal(now, Action::Clock);
    }
    Err(Step::AwaitTime(job))
}

/// Returns whether the batch may read an item or field that expires after `after_ms` and no later
/// than `until_ms`.
fn reads_expiring(keystore: &Keystore, job: &Job, after_ms: u64, until_ms: u64) -> bool {
    let ends = |(db, key)| {
        keystore.expires_at_ms(db, key).is_some_and(|at| at > after_ms && at <= until_ms)
            || keystore.next_field_deadline_ms(db, key, after_ms).is_some_and(|at| at <= until_ms)
    };
    let lists = || matches!(job.remaining(), [Request::List(_)]);
    keystore.may_expire_by(until_ms)
        && after_ms < until_ms
        && (lists() || reads_any_key(job) || named_keys(job).any(ends))
}

/// Returns whether the batch's transactions may read keys that they do not name.
fn reads_any_key(job: &Job) -> bool {
    job.transactions().any(|transaction| transaction.needs().any_key || transaction.is_large())
}

/// Returns the keys that the batch's reads name, each with its database.
pub(super) fn named_keys(job: &Job) -> impl Iterator<Item = (Db, &[u8])> {
    let plain = job.keys_to_read().map(|key| (0, key));
    plain.chain(job.transactions().flat_map(Transaction::keys)).map(|(db, key)| (db.into(), key))
}

/// Returns the commands in this server's log that are not applied yet.
fn unapplied(local: &LocalState) -> impl Iterator<Item = Command<'_>> {
    let payloads = local.node.commands_after(local.keystore.applied());
    payloads.filter_map(|payload| Command::decode(&payload.0).ok()).flat_map(|it| it.unbundle())
}

/// Returns whether the log cannot be written, or its oldest unapplied command has waited for more
/// than `STUCK_AFTER_MS`.
fn is_stuck(now: Now, local: &mut LocalState) -> bool {
    let time_ms = local.stamp(now).map_or(0, |stamp| stamp.clock_ms);
    let is_old = |oldest: Command<'_>| oldest.clock_ms + STUCK_AFTER_MS < time_ms;
    local.obstacles.refusal_for_writes().is_some() || unapplied(local).next().is_some_and(is_old)
}

/// Decides a read while the log is stuck. Returns the batch if it can be answered using the latest
/// time that a majority has received.
fn decide_while_log_stuck(
    local: &mut LocalState,
    job: Box<Job>,
    time_ms: u64,
) -> Result<Box<Job>, Step> {
    let promised_ms = local.clock.promised_ms();

    // Whether the batch reads this key, and its item or one of its fields has expired by then.
    let matters = |db: Db, key: &[u8]| {
        let ends = [
            local.keystore.expires_at_ms(db, key),
            local.keystore.next_field_deadline_ms(db, key, 0),
        ];
        ends.into_iter().flatten().any(|at| at <= promised_ms)
            && (reads_any_key(&job) || named_keys(&job).any(|read| read == (db, key)))
    };

    // Whether a command that is stuck in the log could still extend the life of such an item.
    let may_prolong = |command: Command<'_>| match &command.action {
        Action::Write(operation) => match operation.target() {
            Target::Item(key) => matters(0, key),
            Target::Items(keys) => packed_keys(keys).any(|key| matters(0, key)),
            // A flush replaces any pending delayed flush. It could thus extend the life of any item
            // that the delayed flush would have removed.
            Target::All(_) => true,
            Target::Prefix(_) | Target::Session(_) => false,
        },
        Action::Effects(effects) => {
            effects.flushes_or_swaps()
                || effects.iter().any(|effect| matters(effect.db, effect.key))
        }
        Action::Part(_) => true,
        _ => false,
    };

    // Also wait if the batch reads something that expires after the time that a majority has.
    let is_too_early = reads_expiring(&local.keystore, &job, promised_ms, time_ms);
    if is_too_early || unapplied(local).any(may_prolong) {
        return Err(Step::AwaitTime(job));
    }
    local.keystore.hide_until(promised_ms);
    local.telemetry.hidden_ms = promised_ms;
    Ok(job)
}

// Lets reads overtake a mass expiry.
//
// An entry whose timestamp expires many items takes many turns to apply, and so delays every read
// with a later read index. If no entry up to that index changes or expires the read's keys,
// however, the applied state already gives the right answer.

/// The maximum size of the entries examined in one turn.
const MAX_EXAMINED_BYTES: usize = 256 * 1024;

/// A summary of what the next committed entries change.
pub(super) struct Unapplied {
    /// The index of the last entry that was examined.
    pub(super) through: Index,
    clock_ms: u64,
    keys: BTreeSet<(Db, Box<[u8]>)>,
}

impl Unapplied {
    /// Examines the next committed entries, and stops before the first that may change keys which
    /// it does not name.
    pub(super) fn of(local: &LocalState) -> Self {
        let through = local.keystore.applied();
        let mut unapplied = Unapplied { through, clock_ms: 0, keys: BTreeSet::new() };
        let offset_ms = local.keystore.now_stamp().offset_ms;
        let mut bytes = 0;
        while let Some(entry) = local.committed.get(unapplied.through + 1)
            && let Body::Command(payload) = &entry.body
            && bytes + payload.0.len() <= MAX_EXAMINED_BYTES
            && let Ok(command) = Command::decode(&payload.0)
            && command.stamp().offset_ms == offset_ms
            && command.unbundle().all(|it| unapplied.add_keys(&it.action))
        {
            bytes += payload.0.len();
            unapplied.through = entry.index;
            unapplied.clock_ms = unapplied.clock_ms.max(command.clock_ms);
        }
        unapplied
    }

    /// Adds the keys that the action names. Returns `false` if it may change other items, too.
    fn add_keys(&mut self, action: &Action<'_>) -> bool {
        match action {
            Action::Clock
            | Action::Resign { .. }
            | Action::Check { .. }
            | Action::Verdict { .. } => {}
            Action::Effects(effects) if !effects.flushes_or_swaps() => {
                self.keys.extend(effects.iter().map(|effect| (effect.db, effect.key.into())));
            }
            Action::Write(operation) => match operation.target() {
                Target::Item(key) => self.keys.extend([(0, key.into())]),
                Target::Items(keys) => {
                    self.keys.extend(packed_keys(keys).map(|key| (0, key.into())));
                }
                Target::Session(_) => {}
                Target::All(_) | Target::Prefix(_) => return false,
            },
            _ => return false,
        }
        true
    }

    /// Returns whether the batch gets the same replies before and after each of these entries.
    pub(super) fn does_not_affect(&self, keystore: &Keystore, job: &Job) -> bool {
        let is_about_keys = |request: &Request| {
            matches!(request, Request::Get { .. } | Request::MetaGet { .. } | Request::Replied(_))
                || request.transaction().is_some_and(reads_only_items)
        };
        // An empty batch asks for a read index on behalf of watches.
        !job.remaining().is_empty()
            && !reads_any_key(job)
            && job.remaining().iter().all(is_about_keys)
            && !named_keys(job).any(|(db, key)| self.keys.contains(&(db, key.into())))
            && !reads_expiring(keystore, job, 0, self.clock_ms)
    }
}

/// Returns whether a transaction's replies depend only on the items that it names. Commands without
/// keys report on the whole store, and internal commands may report its revision.
fn reads_only_items(transaction: &Transaction) -> bool {
    let has_keys = |words: Args<'_>| {
        Spec::of(words).is_some_and(|spec| {
            !spec.keys.is_empty() && !spec.is_internal() && !spec.is_standalone(words)
        })
    };
    let names_history = |(_, key): (u8, &[u8])| key.starts_with(CHANGES_PREFIX);
    let parts = transaction.parts();
    parts.conditions().next().is_none()
        && parts.commands().all(has_keys)
        && !transaction.keys().any(names_history)
}
