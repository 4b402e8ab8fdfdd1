//! Runs a transaction by checking its conditions, executing the commands of one branch, and
//! collecting the result.
//!
//! The commands run on a [`Draft`], which holds their changes on top of the unmodified keystore.
//! The result is a [`RunOutput`], with the reply and the *effects*: the changes in the form in
//! which the log stores them.
//!
//! A transaction has two *branches*, or lists of commands: one runs if all conditions hold, and the
//! other if they do not. Its [`Budget`] limits its work and the sizes of its reply and effects.

use bytes::Bytes;
use smallvec::SmallVec;

use super::body::{Parts, ReplyShape, Tracked};
use super::{ReplyEncoding, Transaction};
use crate::commands;
use crate::commands::draft::{
    Aborted, BYTES_PER_ITEM, Budget, DeferredTrees, Draft, Effects, Interpreter, OUT_OF_MEMORY,
    OwnedFlushes, REPLY_TOO_LARGE, Reply, ScriptCalls, Source,
};

const TOO_MANY_CHANGES: Reply = Reply::static_error(
    "STORELIMIT the changes and the reply of the transaction are too large, not executed: split it",
);

/// The result of running a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RunOutput {
    /// The reply for the client.
    pub reply: Reply,
    /// The number of keys that were read for the reply.
    pub keys_read: u64,
    /// The number of keys read that existed.
    pub hits: u64,
    /// The work done by the commands, as the number of bytes that could be copied in the same time.
    pub work_bytes: usize,
    /// Whether the transaction exceeded its budget. If so, the reply is an error and there are no
    /// effects.
    pub is_unfinished: bool,
    /// Whether the memory limit may reject the effects. As in Redis, the limit never rejects a
    /// command that removes elements, or a script whose first write is such a command.
    pub needs_memory: bool,
    /// Whether a command has read the *revision*, the index of the last log entry before the
    /// transaction. If so, the transaction's entry must be the next one in the log, or the value
    /// read would be wrong.
    pub observed_revision: bool,
    /// Whether the transaction has called `TIME`.
    observed_time: bool,
    changes_settings: bool,
    /// The databases that the transaction empties.
    flushes: OwnedFlushes,
    /// The encoded changes to individual items.
    changes: Vec<u8>,
    /// The large new values (*trees*) for which [`RunOutput::effects`] has only placeholders. The
    /// caller must expand them. See [`Budget::encoded_tree_bytes`].
    pub deferred: DeferredTrees,
}

impl RunOutput {
    /// Returns the result of a transaction that was not run, which has no effects.
    pub fn of_reply(reply: Reply) -> Self {
        RunOutput {
            reply,
            keys_read: 0,
            hits: 0,
            work_bytes: 0,
            is_unfinished: false,
            needs_memory: false,
            observed_revision: false,
            observed_time: false,
            changes_settings: false,
            flushes: OwnedFlushes::default(),
            changes: Vec::new(),
            deferred: DeferredTrees::default(),
        }
    }

    /// Discards the effects, and replaces the reply with `error`.
    pub fn abort(&mut self, error: Reply) {
        (self.reply, self.flushes, self.changes) = (error, OwnedFlushes::default(), Vec::new());
        self.deferred = DeferredTrees::default();
    }

    /// Returns the size of the changes in the log.
    fn changes_bytes(&self) -> usize {
        self.changes.len() + self.deferred.bytes()
    }

    /// Attaches the commands that scripts have called to the reply, for `MONITOR`, unless that
    /// could exceed a limit. Limit errors are left unwrapped, because the nodes that relay the
    /// reply must still recognize them.
    #[cold]
    fn add_calls(&mut self, calls: ScriptCalls, budget: Budget) {
        let bytes = self.reply.bytes() + ScriptCalls::MAX_BYTES;
        let fits =
            bytes <= budget.reply_bytes && self.changes_bytes() + bytes <= budget.effects_bytes;
        if fits && !self.is_unfinished && !self.reply.is_limit_error() {
            self.reply = calls.wrap_reply(std::mem::replace(&mut self.reply, Reply::Nil));
        }
    }

    /// Returns whether the transaction has changed anything.
    pub fn has_effects(&self) -> bool {
        !self.flushes.view().is_empty() || !self.changes.is_empty()
    }

    /// Returns whether the transaction flushes or swaps databases, or changes a setting.
    #[inline]
    pub fn changes_more_than_items(&self) -> bool {
        self.changes_settings || self.effects(None, &[]).flushes_or_swaps()
    }

    /// Returns the buffer of the changes, for [`Transaction::run_in`].
    #[inline]
    pub fn into_buffer(self) -> Vec<u8> {
        self.changes
    }

    /// Returns whether the transaction ran to completion and needs no log entry. A transaction that
    /// has called `TIME` does need an entry. The entry records that time, so that no later
    /// transaction can see an earlier one.
    #[inline]
    pub fn needs_no_entry(&self) -> bool {
        !self.has_effects() && !self.is_unfinished && !self.observed_time
    }

    /// Returns the effects for the log. `reply` is the already encoded reply. For `guard`, see
    /// [`Effects::guard`].
    pub fn effects<'a>(&'a self, guard: Option<u64>, reply: &'a [u8]) -> Effects<'a> {
        Effects { guard, flushes: self.flushes.view(), reply, changes: &self.changes }
    }
}

impl Transaction {
    /// Runs the transaction without modifying `source`. A transaction that exceeds a limit has no
    /// effects.
    #[inline]
    pub fn run(
        &self,
        source: &dyn Source,
        interpreter: &mut dyn Interpreter,
        budget: Budget,
    ) -> RunOutput {
        self.run_in(Vec::new(), source, interpreter, budget)
    }

    /// Like [`Transaction::run`], but reuses the allocation of `buffer` for the changes.
    #[inline]
    pub fn run_in(
        &self,
        mut buffer: Vec<u8>,
        source: &dyn Source,
        interpreter: &mut dyn Interpreter,
        budget: Budget,
    ) -> RunOutput {
        buffer.clear();
        self.run_with(buffer, source, interpreter, budget, false)
    }

    /// Runs the transaction again after the memory limit has rejected its effects. This time a
    /// script receives the out-of-memory error from its call, and may catch it. If it does not, the
    /// entire transaction is rejected.
    #[cold]
    pub fn run_after_oom(
        &self,
        source: &dyn Source,
        interpreter: &mut dyn Interpreter,
        budget: Budget,
    ) -> RunOutput {
        let mut done = self.run_with(Vec::new(), source, interpreter, budget, true);
        if done.needs_memory {
            done.abort(OUT_OF_MEMORY);
        }
        done
    }

    /// Runs the transaction. `is_full` is set if the memory limit has rejected an earlier run.
    fn run_with(
        &self,
        changes: Vec<u8>,
        source: &dyn Source,
        interpreter: &mut dyn Interpreter,
        budget: Budget,
        is_full: bool,
    ) -> RunOutput {
        let parts = self.parts();
        let mut draft = Draft::new(source, &self.scope, self.max_value_bytes, budget);
        draft.was_out_of_memory = is_full;
        if self.is_monitored {
            draft.calls = Some(Box::default());
        }
        draft.peeks = self.peeks;
        draft.is_resp3 = self.form == ReplyEncoding::Resp3;
        draft.is_logged = self.needs.entry;
        let tracked = self.tracked();
        if tracked == Tracked::Reads {
            draft.footprint = Some(Box::default());
        }

        // Run the commands.
        let result = self.run_commands(&parts, source, &mut draft, interpreter);
        let (keys_read, hits) = draft.reads;
        let work_bytes = draft.work_bytes();
        let flushes = OwnedFlushes::default();
        let needs_memory = draft.needs_memory;
        let misrouted = draft.take_misrouted();
        let is_misrouted = misrouted.is_some();
        let is_unfinished = result.is_err() && !is_misrouted;
        let reply = misrouted.unwrap_or_else(|| result.unwrap_or_else(|Aborted(error)| error));

        // Nothing takes effect if the transaction was aborted, if it hit a limit, if it failed a
        // shard's routing check, or if a command of a `Branch` transaction failed.
        let is_undone = is_unfinished
            || is_misrouted
            || (reply.is_error() && (parts.shape == ReplyShape::Branch || reply.is_limit_error()));
        let mut done = RunOutput {
            reply,
            keys_read,
            hits,
            work_bytes,
            is_unfinished,
            needs_memory,
            observed_revision: draft.learned.revision.get() || tracked != Tracked::Nothing,
            observed_time: draft.learned.time,
            changes_settings: draft.changed_settings.is_some(),
            flushes,
            changes,
            deferred: DeferredTrees::default(),
        };

        // Encode the changes for the log. A transaction that is tracked for client-side caching
        // also reports its *footprint*, the keys that it used, with its reply. The footprint is
        // derived from the changes, so it is added afterward.
        let is_logged = self.needs.entry && !is_undone;
        if is_logged {
            (done.flushes, done.deferred) = draft.encode(&mut done.changes);
        }
        if tracked != Tracked::Nothing {
            done.add_footprint(&mut draft);
        }

        // The log stores both the changes and the reply, so their combined size is limited.
        if is_logged && done.changes_bytes() + done.reply.bytes() > budget.effects_bytes {
            done.abort(if done.has_effects() { TOO_MANY_CHANGES } else { REPLY_TOO_LARGE });
            done.is_unfinished = true;
        }
        if let Some(calls) = draft.calls.take() {
            done.add_calls(*calls, budget);
        }
        done
    }

    /// Charges for all arguments and conditions up front, so that no command has to check the
    /// budget while iterating over its arguments.
    #[cold]
    fn charge_request(&self, parts: &Parts<'_>, draft: &mut Draft<'_>) -> Result<(), Aborted> {
        draft.charge(self.body.len());
        draft.check_limits()?;
        let counts = parts.commands().map(|words| words.len());
        // An argument costs half as much as examining an item, and a condition counts as two
        // arguments.
        counts.chain(parts.conditions().map(|_| 2)).try_for_each(|words| {
            draft.charge(words * BYTES_PER_ITEM / 2);
            draft.check_limits()
        })
    }

    /// Checks the conditions, runs the commands of the selected branch, and combines their replies
    /// according to the transaction's [`ReplyShape`].
    fn run_commands(
        &self,
        parts: &Parts<'_>,
        source: &dyn Source,
        draft: &mut Draft<'_>,
        interpreter: &mut dyn Interpreter,
    ) -> Result<Reply, Aborted> {
        match draft.checked_db(parts.db) {
            Ok(db) => draft.select(db),
            Err(error) => return Ok(error),
        };
        if self.is_large() {
            self.charge_request(parts, draft)?;
        }
        if draft.is_shard()
            && let Some(settings) = source.settings()
        {
            self.check_routing(settings, draft)?;
        }

        // A nonzero delivery tag identifies one attempt of a blocking pop. If the client's node has
        // given up on (*withdrawn*) that attempt, nobody would receive the elements, so the pop
        // must not remove any.
        if self.delivery_tag != 0 && commands::is_withdrawn(draft, self.delivery_tag) {
            return Ok(Reply::NilArray);
        }
        let shape = parts.shape;
        let holds = parts.conditions().all(|condition| condition.holds(source));
        let mut replies = Vec::new();
        let mut total_reply_bytes = 0;
        let mut args = SmallVec::<Bytes, 8>::new();
        for command in if holds { parts.then } else { parts.otherwise } {
            args.clear();
            args.extend(command.map(|word| self.body.slice_ref(word)));
            let reply = commands::execute(draft, interpreter, &args, self.origin)?;

            // Keep the popped elements until the reply is known to have reached the client.
            if self.delivery_tag != 0 {
                commands::keep_unacked(draft, self.delivery_tag, &args, &reply).map_err(Aborted)?;
            }
            draft.check_limits()?;
            total_reply_bytes += reply.bytes();
            match shape {
                _ if total_reply_bytes > draft.budget().reply_bytes => {
                    return Err(Aborted(REPLY_TOO_LARGE));
                }
                _ if self.needs.interpreter && interpreter.has_exceeded() => {
                    return Err(Aborted(reply));
                }
                ReplyShape::Single => return Ok(reply),
                ReplyShape::Branch if reply.is_error() => return Ok(reply),
                ReplyShape::Exec if reply.is_limit_error() => return Ok(reply),
                ReplyShape::Exec | ReplyShape::Branch => replies.push(reply),
            }
        }
        Ok(match shape {
            ReplyShape::Branch => {
                Reply::Array(vec![Reply::Integer(holds.into()), Reply::Array(replies)])
            }
            ReplyShape::Single | ReplyShape::Exec if holds => Reply::Array(replies),
            ReplyShape::Single | ReplyShape::Exec => Reply::NilArray,
        })
    }
}
