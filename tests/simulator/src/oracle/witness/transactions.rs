//! Checks transaction entries and assigns positions to transactions while the witness replays the
//! log.

use model::transaction::{Effects, ReplyShape};
use raft::Index;
use state::command::Command;
use state::keystore::sessions::Limits;

use super::{Applied, Replay};
use crate::history::{Action, Key, OpId, Outcome, db_of};
use crate::names::MOST_SENDINGS;
use crate::oracle::describe::describe;
use crate::oracle::transactions::{Case, Entry, number_of};
use crate::oracle::{Violation, swaps};
use crate::transactions::{Transaction, Value};

impl Replay<'_> {
    pub(super) fn case<'a>(&'a self, number: OpId, transaction: &'a Transaction) -> Case<'a> {
        let Replay { history, ref watches, .. } = *self;
        let has_memory_limit = self.eviction.limit.is_some();
        Case { history, watches, has_memory_limit, number, transaction }
    }

    /// Checks and applies the entry of a transaction that takes effect.
    pub(super) fn effects(
        &mut self,
        index: Index,
        applied: &Applied,
        (command, effects): (&Command<'_>, &Effects<'_>),
    ) -> Result<(), Violation> {
        let phantom = || {
            let reply = Value::decode(effects.reply);
            let changes = Vec::from_iter(effects.iter());
            let what = format!("entry {index} has the reply {reply:?} and the changes {changes:?}");
            Violation::new("an entry that nobody asked for", what)
        };
        let entry = Entry::new(effects, &self.model, self.clock_ms).ok_or_else(phantom)?;
        if self.history.jobs.is_kept {
            swaps::check(&entry, effects, &self.model)?;
            self.ledger.note(&self.history.jobs, &entry, effects, &self.model)?;
            entry.note_changes(effects, &self.model, &mut self.changes);
            entry.apply(&mut self.model);
            return Ok(());
        }
        let number = number_of(&entry, &self.model);
        if let Some(number) = number {
            let op = self.history.ops.get(number as usize).filter(|op| op.call < applied.moment);
            let Some(Action::Transaction(transaction)) = op.map(|op| &op.action) else {
                return Err(phantom());
            };
            self.take_place(number, index)?;
            for key in entry.check(self.case(number, transaction), &self.model)? {
                self.watches.stored(key, index);
            }
        } else if entry.changes_data() {
            return Err(phantom());
        }
        self.entries.applied(applied.term, (command, effects), number);
        let flushed = self.versions.keys().filter(|key| entry.flushed.contains(&db_of(*key)));
        let keys: Vec<Key> = flushed.chain(entry.changed.iter().copied()).collect();
        entry.note_changes(effects, &self.model, &mut self.changes);
        entry.apply(&mut self.model);
        keys.into_iter().for_each(|key| self.note(self.point, key));
        Ok(())
    }

    /// A client that has sent a transaction again and again must get its reply, unless the table of
    /// sessions has no room for that. A forwarder's repeats show nothing: it repeats only what has
    /// no answer.
    pub(super) fn no_reply_lost(&self, limits: Limits) -> Result<(), Violation> {
        let op = |number: OpId| &self.history.ops[number as usize];
        let mut repeated = self.entries.repeated(&self.history.client_sessions, MOST_SENDINGS - 1);
        match repeated.find(|number| op(*number).outcome == Outcome::Unknown) {
            Some(number) if limits.reply_bytes == Limits::default().reply_bytes => {
                Err(Violation::new("a repeat gets its reply", describe(number, op(number))))
            }
            _ => Ok(()),
        }
    }

    /// The number of `EXEC`s that were aborted.
    pub(super) fn aborted(&self) -> u64 {
        let nil = self.history.ops.iter().filter(|op| op.outcome == Outcome::Returned(Value::Nil));
        nil.filter(
            |op| matches!(&op.action, Action::Transaction(it) if it.shape == ReplyShape::Exec),
        )
        .count() as u64
    }
}
