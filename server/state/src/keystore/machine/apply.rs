//! Applies entries, ensuring that each write is applied once and that a transaction's effects are
//! applied only to the state from which they were computed.
//!
//! A write is *skipped* if it is a duplicate, or if its session is gone. The state includes a hash
//! of all skipped entries, and effects carry the hash that the leader had when it computed them, as
//! their *guard*. If the two differ, the effects are *outdated* and are not applied.
//!
//! A leader executes every entry before it runs the next transaction, so its guards always match.
//! Leaders up to release 1.1.0 predicted the state instead, and their logs can have outdated
//! entries.

use std::sync::Arc;

use bytes::Bytes;
use model::item::{DATABASES, Stamp};
use model::operation::{OpenSession, Operation, Outcome};
use model::response::PREFETCH_KEYS;
use model::transaction::{Edit, Effect, Effects, Reply};

use super::Keystore;
use crate::command::{Action, Command, HOUSEKEEPING_REPLY, Part, RequestId};
use crate::keystore::dataset::rules::EditContext;
use crate::keystore::dataset::{Dataset, Evicted};
use crate::keystore::feeds::expiries::ExpirySource;
use crate::keystore::items::{HiddenItems, WorkShare, hash};
use crate::keystore::sessions::{Body, ReferringReply, WriteStatus, uncounted_ms};
use crate::semantics::Semantics;
use crate::semantics::format0::{ITEM_INDEX, is_number};

/// The result of [`Keystore::apply`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Applied {
    /// The command was applied, now or earlier, with this outcome.
    Done(Outcome),
    /// The command was internal to the cluster. No client is waiting for it.
    Internal,
    /// The command evicted these items. No client is waiting for it.
    Evicted(Evicted),
    /// The command was not applied, because its session is unknown or has expired. A session with
    /// the same id may have applied it long ago.
    NoSession,
    /// The command was not applied. Whether it was applied earlier is no longer known.
    Forgotten,
    /// The transaction's effects were not applied, because the leader ran it on a different state.
    Outdated,
    /// The entry is the last of a *series*, a transaction that is split across several entries.
    /// Call [`Keystore::apply_next_part`] until it returns a different result.
    Unfinished,
}

/// Extends the hash of skipped entries, `skips`, with the entry at `index`.
fn extend_skips_hash(skips: u64, index: u64, command: &Command<'_>) -> u64 {
    match Semantics::of(command.version).guards_cover_skips {
        true => hash::chained(&index.to_le_bytes(), skips),
        false => skips,
    }
}

/// The outcome that represents the reply `OK`, so that the session table does not have to store its
/// bytes.
const OK: Outcome = Outcome::Stored;

/// Returns whether an effect changes a key or a setting. Messages, subscriptions and cached scripts
/// do not count.
#[inline]
fn changes_data(effect: &Effect<'_>) -> bool {
    match effect.edit {
        Edit::Remove | Edit::Deadline(_) | Edit::Put(_) | Edit::Splice(_) => effect.db < DATABASES,
        Edit::Configure(_) | Edit::Swap(_) => true,
        Edit::Hold | Edit::Publish(..) => false,
    }
}

impl Keystore {
    /// Applies the command of the entry at `index`. A duplicate of an earlier command is not
    /// applied again, and returns the original outcome.
    pub fn apply(&mut self, index: u64, command: &Command<'_>) -> Applied {
        self.begin(index, command);
        let mut applied = self.finish_apply(command, self.first_key_hash(command));
        while applied == Applied::Unfinished {
            applied = self.apply_next_part();
        }
        applied
    }

    /// Returns whether the current turn has enough budget to apply the next entry, which has the
    /// given index and command. If not, part of the work has been done, and the caller should ask
    /// again in the next turn.
    #[inline]
    pub fn prepare(&mut self, index: u64, command: &Command<'_>) -> bool {
        // Do the two kinds of work that advancing the clock would otherwise do all at once:
        // completing the sums of the expiry steps that end, and recording the expiry events.
        while self.data.budget.remaining(WorkShare::Applying) > 0
            && let Some(frontier) = self.data.keyspace.sums.frontier_before(command.clock_ms)
        {
            let cost = self.data.advance_frontier(frontier);
            self.data.budget.spend(cost);
        }
        let Dataset { keyspace, indexes, feeds, budget, settings, sweeper, .. } = &mut self.data;
        if indexes.deadlines.next_ms().is_some_and(|next_ms| next_ms <= command.clock_ms) {
            let source = ExpirySource { keyspace, deadlines: &indexes.deadlines, budget };
            feeds.prepare_expiries(
                source,
                (settings, &mut sweeper.garbage),
                index,
                command.stamp(),
            );
        }
        self.data.budget.remaining(WorkShare::Applying) > 0
    }

    /// Performs the first half of [`Keystore::apply`], which advances the index and the clock to
    /// those of the entry.
    #[inline]
    pub fn begin(&mut self, index: u64, command: &Command<'_>) {
        self.advance(index);
        // Charge an eviction entry to the work budget before the clock advances. Advancing the
        // clock may trigger a delayed flush, which can use up the rest of the budget.
        if matches!(command.action, Action::Evict { .. }) {
            self.data.budget.spend(1);
        }
        let pause_ms = uncounted_ms(self.clock_ms(), command.stamp());
        self.sessions.discount_pause(pause_ms, &mut self.session_undo);
        self.data.apply_stamp(command.stamp());
        self.series.discard_unless_continued(command);
        self.is_begun = true;
    }

    /// Advances past an entry without a command, such as a no-op or a membership change.
    #[inline]
    pub fn advance(&mut self, index: u64) {
        assert!(index > self.executed(), "entries are applied once, in order");
        let last_recorded = self.data.undo.last_start().map(|start| start.index);
        assert!(
            last_recorded.is_none_or(|last| last == self.executed()),
            "an entry after an uncommitted one must be recorded too"
        );
        self.session_undo.recording = last_recorded.map(|_| index);
        self.data.keyspace.position.applied = index;
        self.data.feeds.history.begin(index);
        // Applying the settings discards prepared expiries, so leave it to a later entry then.
        if self.data.feeds.history.has_outlived_inheritance() && !self.is_preparing() {
            self.data.apply_settings();
        }
        self.data.keyspace.position.alive.hidden = HiddenItems::default();
    }

    /// Performs the second half of [`Keystore::apply`], or applies the next
    /// [transaction](Command::unbundle) of a bundle. `hash` must be the command's
    /// [`Keystore::first_key_hash`].
    pub fn finish_apply(&mut self, command: &Command<'_>, hash: u64) -> Applied {
        debug_assert_eq!(
            hash,
            self.first_key_hash(command),
            "stale key hash after a database swap"
        );
        (self.is_begun, self.has_skipped, self.last_stored_items) = (false, false, 0);
        let index = self.data.keyspace.position.applied;
        let clock_ms = self.clock_ms();
        let is_bundle = matches!(command.action, Action::Bundle(_));
        self.data.changes += u64::from(!is_bundle && command.may_change_items());
        let operation = match &command.action {
            Action::Write(operation) | Action::Format0(operation) => operation,
            Action::Effects(effects) => return self.apply_effects(command, effects, hash),
            Action::Bundle(_) => return self.apply_bundle(command),
            Action::Part(part) => return self.buffer_part(command, part),
            Action::Evict { up_to, keys } => {
                return Applied::Evicted(self.eviction.evict(&mut self.data, *up_to, keys));
            }
            Action::Configure { change } => {
                self.data.configure(change);
                return Applied::Internal;
            }
            Action::Check { .. }
            | Action::Clock
            | Action::Resign { .. }
            | Action::Verdict { .. } => return Applied::Internal,
        };

        // Execute a client's operation unless it must be skipped, and record its outcome in the
        // session so that a retry gets the same one.
        if let Some(skipped) = self.skip(command) {
            return skipped;
        }
        if let Operation::OpenSession(_) = operation {
            self.session_undo.record_table(&self.sessions);
            // Touch the sending session first, or opening the new session might evict it.
            if let Some(id) = command.id {
                self.sessions.touch(id.session, clock_ms, index);
            }
        }
        let applied = match command.action {
            Action::Format0(_) => self.execute_format0(command.stamp(), operation, hash),
            _ => self.execute(command.stamp(), operation, hash),
        };
        if let (Some(id), Applied::Done(outcome)) = (command.id, applied) {
            self.sessions.record_with(id, (outcome, None), clock_ms, index, &mut self.session_undo);
        }
        applied
    }

    /// Applies all transactions of a bundle and returns the result of the last one.
    #[inline(never)]
    fn apply_bundle(&mut self, command: &Command<'_>) -> Applied {
        command
            .unbundle()
            .fold(Applied::Internal, |_, it| self.finish_apply(&it, self.first_key_hash(&it)))
    }

    /// Returns the result for a write that must be skipped because it is a duplicate or has no
    /// session, or `None` if it must be executed.
    #[inline]
    fn skip(&mut self, command: &Command<'_>) -> Option<Applied> {
        let skipped = match self.sessions.lookup(command.id?, command.clock_ms, self.clock_ms()) {
            WriteStatus::New => return None,
            WriteStatus::Applied(outcome) => Applied::Done(outcome),
            WriteStatus::NoSession => Applied::NoSession,
            WriteStatus::Forgotten => Applied::Forgotten,
        };
        let position = &mut self.data.keyspace.position;
        position.skips = extend_skips_hash(position.skips, position.applied, command);
        self.has_skipped = true;
        Some(skipped)
    }

    /// Returns whether applying the command now would apply it for the first time.
    pub fn is_first_application(&self, command: &Command<'_>) -> bool {
        command.id.is_none_or(|id| self.look_up_write(id, command.stamp()) == WriteStatus::New)
    }

    /// Looks up the write `id` in the session table as if the write were in the next entry. `stamp`
    /// holds that entry's time and format version.
    #[inline]
    pub fn look_up_write(&self, id: RequestId, stamp: Stamp) -> WriteStatus {
        self.sessions.lookup(id, stamp.clock_ms, self.session_clock_ms(stamp))
    }

    /// Returns the time to use for checking whether a session has expired, if the next entry has
    /// the given stamp. This is the entry's time, minus the part of a long pause that does not
    /// count toward a session's age.
    #[inline]
    pub fn session_clock_ms(&self, stamp: Stamp) -> u64 {
        self.clock_ms().max(stamp.clock_ms - uncounted_ms(self.clock_ms(), stamp))
    }

    /// Executes a memcached operation. `hash` is the hash of its key if it has exactly one.
    #[inline]
    fn execute(&mut self, entry_stamp: Stamp, operation: &Operation<&[u8]>, hash: u64) -> Applied {
        let clock_ms = self.clock_ms();
        let stamp = Stamp { clock_ms, ..entry_stamp };
        let applied = self.data.keyspace.position.applied;
        if let Operation::OpenSession(OpenSession { session }) = *operation
            && !self.sessions.open(session, entry_stamp.clock_ms, clock_ms, applied)
        {
            return Applied::NoSession;
        }
        let outcome = match self.data.feeds.keyspace_events.is_on() {
            true => self.data.apply_operation_and_notify(operation, stamp, hash),
            false => self.data.apply_operation(operation, stamp, hash),
        };
        let is_unchanged = matches!(
            outcome,
            Outcome::Opened
                | Outcome::NotStored
                | Outcome::Exists
                | Outcome::NotFound
                | Outcome::NonNumeric
        );
        self.data.keyspace.position.count_write(!is_unchanged);
        self.program.executed(applied, operation);
        Applied::Done(outcome)
    }

    /// Like [`Keystore::execute`], for a write from a format 0 log. The resulting item is the same
    /// as if it had been loaded from a format 0 checkpoint.
    #[cold]
    fn execute_format0(
        &mut self,
        stamp: Stamp,
        operation: &Operation<&[u8]>,
        hash: u64,
    ) -> Applied {
        if let Operation::Arithmetic(count) = operation
            && self.get_in(0, count.key).is_some_and(|item| !is_number(item.value))
        {
            return Applied::Done(Outcome::NonNumeric);
        }

        // A stored item records its entry's index, so substitute format 0's index for this write.
        let applied = std::mem::replace(&mut self.data.keyspace.position.applied, ITEM_INDEX);
        let result = self.execute(stamp, operation, hash);
        self.data.keyspace.position.applied = applied;
        result
    }

    /// Applies the effects of the current entry. `hash` must be the command's
    /// [`Keystore::first_key_hash`].
    fn apply_effects(
        &mut self,
        command: &Command<'_>,
        effects: &Effects<'_>,
        hash: u64,
    ) -> Applied {
        if let Some(not_applied) = self.begin_effects(command, effects) {
            return not_applied;
        }
        let has_reference = ReferringReply::has_reference(effects.reply);
        if has_reference {
            self.resolve_reference(effects, hash);
        }

        // Apply the changes. The caller has already hashed the first key.
        let mut context = EditContext::after(self.data.keyspace.position.cas_counter);
        let mut has_changed = effects.flushed().any(|db| db < DATABASES);
        let mut rest = effects.iter();
        if let Some(first) = rest.next() {
            has_changed |= changes_data(&first);
            self.last_stored_items += u64::from(first.stores_item());
            self.data.apply_effect(first, hash, &mut context);
        }
        if rest.clone().next().is_some() {
            has_changed |= self.apply_further_effects(rest, &mut context);
        }
        let is_client_write = command.id.is_some() || effects.reply != HOUSEKEEPING_REPLY;
        self.data.keyspace.position.count_write(has_changed && is_client_write);
        if has_reference {
            return self.end_referring(command.id);
        }
        self.end_effects(command.id, effects.reply)
    }

    /// Applies the effects after a transaction's first one, and returns whether any of them
    /// [changes data](changes_data). Only the first effect can be a swap, so the keys of the others
    /// can be hashed and prefetched in advance.
    #[inline(never)]
    fn apply_further_effects<'a>(
        &mut self,
        mut effects: impl Iterator<Item = Effect<'a>> + Clone,
        context: &mut EditContext,
    ) -> bool {
        let mut has_changed = false;
        let mut hashes = [0; PREFETCH_KEYS];
        loop {
            let table = &self.data.keyspace.table;
            let ahead = effects.clone().map(|effect| table.hash_in(effect.db, effect.key));
            let count = hashes.iter_mut().zip(ahead).map(|(slot, hash)| *slot = hash).count();
            table.prefetch_hashes(&hashes[..count]);
            for (hash, effect) in hashes[..count].iter().zip(&mut effects) {
                has_changed |= changes_data(&effect);
                self.last_stored_items += u64::from(effect.stores_item());
                self.data.apply_effect(effect, *hash, context);
            }
            if count < PREFETCH_KEYS {
                return has_changed;
            }
        }
    }

    /// Looks up and keeps the item that the reply refers to. Such a reply names an item instead of
    /// containing its value, so this must happen before the effects change the item.
    #[cold]
    fn resolve_reference(&mut self, effects: &Effects<'_>, hash: u64) {
        let keyspace = &self.data.keyspace;
        let item = match ReferringReply::key_in(effects.reply) {
            Some((db, key)) => keyspace.get(db, key),
            None => effects.first_key().and_then(|(_, key)| keyspace.find_item(hash, key)),
        };
        // Charge for the string's length, because the leader may copy it into its reply.
        let bytes = item.map_or(0, |item| item.view().string().len());
        self.last_referring =
            item.and_then(|item| ReferringReply::decode(effects.reply, item)).map(Arc::new);
        self.data.record_copy(bytes);
    }

    /// Like [`Keystore::end_effects`], but for a reply whose reference has been resolved.
    #[cold]
    fn end_referring(&mut self, id: Option<RequestId>) -> Applied {
        if let Some(id) = id {
            self.record(id, Outcome::Replied, self.last_referring.clone().map(Body::Referring));
        }
        Applied::Done(Outcome::Replied)
    }

    /// Returns the entry's result if its effects are skipped or outdated. Otherwise applies their
    /// flushes and returns `None`.
    #[inline]
    fn begin_effects(&mut self, command: &Command<'_>, effects: &Effects<'_>) -> Option<Applied> {
        if let Some(skipped) = self.skip(command) {
            return Some(skipped);
        }
        if effects.guard.is_some_and(|guard| guard != self.data.keyspace.position.skips) {
            return Some(Applied::Outdated);
        }
        effects.flushed().for_each(|db| self.data.flush(db));
        None
    }

    /// Records the reply once the changes have been applied.
    #[inline]
    fn end_effects(
        &mut self,
        id: Option<RequestId>,
        reply: impl AsRef<[u8]> + Into<Body>,
    ) -> Applied {
        let is_ok = reply.as_ref() == Reply::ENCODED_OK;
        let outcome = if is_ok { OK } else { Outcome::Replied };
        if let Some(id) = id {
            self.record(id, outcome, (!is_ok).then(|| reply.into()));
        }
        Applied::Done(outcome)
    }

    #[inline(always)]
    fn record(&mut self, id: RequestId, outcome: Outcome, body: Option<Body>) {
        let (clock_ms, index, undo) = (self.clock_ms(), self.executed(), &mut self.session_undo);
        self.sessions.record_with(id, (outcome, body), clock_ms, index, undo);
        self.sessions.limit_bodies(self.data.keyspace.position.semantics(), undo);
    }

    /// Adds the current entry's part to the series, and starts applying the series if this is its
    /// last part.
    #[cold]
    fn buffer_part(&mut self, command: &Command<'_>, part: &Part<'_>) -> Applied {
        if part.number as usize != self.series.parts.len() {
            return Applied::Outdated;
        }
        self.series.parts.push_back(Bytes::copy_from_slice(part.encoded()));
        if !part.is_last {
            return Applied::Internal;
        }
        if let Some(not_applied) = self.begin_effects(command, &part.effects()) {
            self.series.parts.clear();
            return not_applied;
        }
        self.data.keyspace.position.count_write(true);
        self.series.commit(command.id, EditContext::after(self.cas_counter()));
        Applied::Unfinished
    }

    /// Applies the next part of an [unfinished](Applied::Unfinished) entry.
    pub fn apply_next_part(&mut self) -> Applied {
        let finished = self.series.apply_next(&mut self.data);
        finished.map_or(Applied::Unfinished, |it| self.end_effects(it.id, it.reply))
    }

    /// Returns the number of parts that are waiting for the rest of their series.
    #[cfg(feature = "simulation")]
    pub fn buffered_parts(&self) -> usize {
        if self.is_half_applied() { 0 } else { self.series.parts.len() }
    }

    /// Returns whether a series of more than 32 MiB is in progress.
    pub fn has_large_series(&self) -> bool {
        let parts = &self.series.parts;
        parts.back().is_some_and(|last| parts.len() * last.len() > 32 * 1024 * 1024)
    }

    /// Returns whether the last entry is [unfinished](Applied::Unfinished).
    #[inline]
    pub fn is_half_applied(&self) -> bool {
        self.series.is_applying()
    }

    /// Returns whether the last write was skipped because it was a duplicate or had no
    /// session.
    pub fn has_skipped(&self) -> bool {
        self.has_skipped
    }

    /// Returns the number of items that the last transaction stored, or 0 if it was a series.
    #[inline]
    pub fn last_stored_items(&self) -> u64 {
        self.last_stored_items
    }

    /// Returns the reply to the transaction that has just been applied with `outcome`. For a
    /// duplicate, this is the original reply, or `None` if that is no longer stored.
    pub fn reply_to(
        &self,
        command: &Command<'_>,
        effects: &Effects<'_>,
        outcome: Outcome,
    ) -> Option<Reply> {
        match command.id.filter(|_| self.has_skipped()) {
            _ if outcome == OK => Some(Reply::OK),
            None if ReferringReply::has_reference(effects.reply) => {
                Reply::decode_shared(self.last_referring.as_ref()?.to_buf())
            }
            None => Reply::decode_packed(effects.reply),
            Some(id) => Reply::decode_shared(self.sessions.reply_to(id)?),
        }
    }
}
