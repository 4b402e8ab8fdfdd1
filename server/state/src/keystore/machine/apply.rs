//! Applies the effects of transactions.
//!
//! The leader has run a transaction on its prediction of the state before the entry (see
//! `lookahead`). Only one thing about an earlier entry is not certain in advance: whether its write
//! is *skipped*, as a repeat or for want of a session. So the state has a hash of all skipped entries,
//! and the effects carry the one that the leader has expected, as their *guard*:
//!
//! ```text
//! entry  7  incr n          skipped: its session has just made room for another one
//! entry  8  n = 6           guard: nothing skipped. It is outdated, and the leader runs it again
//! entry  9  n = 5           guard: 7 skipped
//! ```
//!
//! **Invariant.** Effects are applied only to the very state that they were computed from. After an
//! outdated entry, all that the leader has proposed with the same prediction are outdated, too. So
//! the requests of a batch keep their order.

use model::operation::Outcome;
use model::transaction::{Edit, Effect, Effects, Reply};
use model::version::TRANSACTIONS;

use crate::command::{Command, RequestId};
use crate::keystore::dataset::rules::{Changing, Transacting};
use crate::keystore::items::hash;
use crate::keystore::{Applied, Keystore};

/// The hash of the skipped entries, after the write of the entry at `index` was skipped, too.
pub(crate) fn skips_with(skips: u64, index: u64, command: &Command<'_>) -> u64 {
    // The checkpoints of older formats do not have the hash.
    if command.version < TRANSACTIONS { skips } else { hash::chained(&index.to_le_bytes(), skips) }
}

/// What a change costs a turn's budget.
const SLOTS_PER_CHANGE: usize = 2;

/// The outcome that stands for the reply `OK`, so that the table of sessions needs no bytes for it.
const OK: Outcome = Outcome::Stored;

impl Keystore {
    /// Applies the effects of the current entry. `hash` is [`Keystore::hash_of`] its command.
    pub(crate) fn apply_effects(
        &mut self,
        command: &Command<'_>,
        effects: &Effects<'_>,
        hash: u64,
    ) -> Applied {
        if let Some(not_applied) = self.begin_effects(command, effects) {
            return not_applied;
        }
        let mut transacting = Transacting::after(self.position.cas_counter);
        let mut first_hash = Some(hash);
        for effect in effects.iter() {
            let hash =
                first_hash.take().unwrap_or_else(|| self.table.hash_in(effect.db, effect.key));
            self.apply_effect(effect, hash, &mut transacting);
        }
        self.end_effects(command.id, effects.reply)
    }

    /// Applies the flushes of effects that count. Otherwise returns the result of their entry.
    #[inline]
    pub(crate) fn begin_effects(
        &mut self,
        command: &Command<'_>,
        effects: &Effects<'_>,
    ) -> Option<Applied> {
        if let Some(skipped) = self.skip(command) {
            return Some(skipped);
        }
        if effects.guard.is_some_and(|guard| guard != self.position.skips) {
            return Some(Applied::Outdated);
        }
        effects.flushed().for_each(|db| self.flush(db));
        None
    }

    /// Records the reply of effects whose changes are applied.
    #[inline]
    pub(crate) fn end_effects(&mut self, id: Option<RequestId>, reply: &[u8]) -> Applied {
        let is_ok = reply == Reply::ENCODED_OK;
        let (outcome, body) = if is_ok { (OK, &[][..]) } else { (Outcome::Replied, reply) };
        if let Some(id) = id {
            self.sessions.record_with(id, outcome, body, self.clock_ms(), self.applied());
        }
        Applied::Done(outcome)
    }

    #[inline(always)]
    pub(crate) fn apply_effect(&mut self, effect: Effect<'_>, hash: u64, of: &mut Transacting) {
        self.budget.extend(SLOTS_PER_CHANGE);
        self.edit(effect, hash, of);
        if matches!(effect.edit, Edit::Remove) {
            // The same transaction may have made the item.
            self.removals.note(hash, self.applied());
        }
    }

    /// Whether the write of the last entry was a repeat, or had no session.
    pub fn has_skipped(&self) -> bool {
        self.last_skipped == self.applied()
    }

    /// The reply to the transaction of an entry that has just had this outcome. For a repeat, that is
    /// the reply of the first time. `None` if it is no longer known.
    pub fn reply_to(
        &self,
        command: &Command<'_>,
        effects: &Effects<'_>,
        outcome: Outcome,
    ) -> Option<Reply> {
        match command.id.filter(|_| self.has_skipped()) {
            _ if outcome == OK => Some(Reply::OK),
            None => Reply::decode(effects.reply),
            Some(id) => Reply::decode(self.sessions.reply_to(id)?),
        }
    }
}
