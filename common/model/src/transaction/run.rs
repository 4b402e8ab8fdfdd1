//! Runs a transaction: checks its conditions, runs the commands of one branch, collects the result.

use bytes::Bytes;

use super::Transaction;
use super::body::{Commands, Shape};
use super::commands;
use super::draft::Draft;
use super::effects::Effects;
use super::reply::Reply;
use super::source::{Aborted, Interpreter, Source};
use crate::limits::{MAX_FORWARDED_REPLY_BYTES, max_transaction_bytes};

/// The reply to a transaction for whose effects the memory limit has no room.
pub const OUT_OF_MEMORY: Reply =
    Reply::fixed_error("OOM command not allowed when used memory > 'maxmemory'.");

/// The reply to a transaction whose own would be too large.
pub const REPLY_TOO_LARGE: Reply =
    Reply::fixed_error("ERR the reply is too large, not executed: ask for less at once");

const TOO_MANY_CHANGES: Reply = Reply::fixed_error(
    "ERR the changes and the reply of the transaction are too large, not executed: split it",
);

/// The result of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Done {
    /// The reply.
    pub reply: Reply,
    /// The keys that were read for the reply.
    pub keys_read: u64,
    /// Those of them that had an item.
    pub hits: u64,
    /// The commands took about as long as copying so many bytes.
    pub work_bytes: usize,
    flushes: u32,
    changes: Vec<u8>,
}

impl Done {
    /// Drops the effects. The client gets this error instead.
    pub fn abort(&mut self, error: Reply) {
        (self.reply, self.flushes, self.changes) = (error, 0, Vec::new());
    }

    /// The effects, with the reply in its binary form.
    pub fn effects<'a>(&'a self, guard: Option<u64>, reply: &'a [u8]) -> Effects<'a> {
        Effects { guard, flushes: self.flushes, reply, changes: &self.changes }
    }
}

impl Transaction {
    /// Runs it. Nothing changes in `source`. A transaction that exceeds a limit has no effects.
    pub fn run(&self, source: &dyn Source, interpreter: &mut dyn Interpreter) -> Done {
        let parts = self.parts();
        let mut draft = Draft::new(source, &self.scope, self.max_value_bytes);
        draft.select(parts.db);
        let holds = parts.conditions().all(|condition| condition.holds(source));
        let commands = if holds { parts.then } else { parts.otherwise };
        let result = self.run_commands((commands, parts.shape), holds, &mut draft, interpreter);
        let ((keys_read, hits), work_bytes) = (draft.reads, draft.work_bytes());
        let (flushes, changes) = (0, Vec::new());
        let mut done = Done { reply: Reply::Nil, keys_read, hits, work_bytes, flushes, changes };
        match result {
            Err(Aborted(error)) => done.reply = error,
            Ok(reply) if !self.needs.entry => done.reply = reply,
            Ok(reply) => {
                done.flushes = draft.encode(self.needs.state, &mut done.changes);
                done.reply = reply;
                let bytes = done.changes.len() + done.reply.bytes();
                if bytes > max_transaction_bytes(self.max_value_bytes) && !done.changes.is_empty() {
                    done.abort(TOO_MANY_CHANGES);
                }
            }
        }
        done
    }

    fn run_commands(
        &self,
        (commands, shape): (Commands<'_>, Shape),
        holds: bool,
        draft: &mut Draft<'_>,
        interpreter: &mut dyn Interpreter,
    ) -> Result<Reply, Aborted> {
        let (mut replies, mut bytes, mut words) = (Vec::new(), 0, Vec::<Bytes>::new());
        for command in commands {
            words.clear();
            words.extend(command.map(|word| self.body.slice_ref(word)));
            let reply = commands::execute(draft, interpreter, &words)?;
            draft.within_limits()?;
            bytes += reply.bytes();
            match shape {
                _ if bytes > MAX_FORWARDED_REPLY_BYTES => return Err(Aborted(REPLY_TOO_LARGE)),
                Shape::Single => return Ok(reply),
                Shape::Branch if reply.is_error() => return Err(Aborted(reply)),
                Shape::Exec | Shape::Branch => replies.push(reply),
            }
        }
        Ok(match shape {
            Shape::Branch => {
                Reply::Array(vec![Reply::Integer(holds.into()), Reply::Array(replies)])
            }
            Shape::Single | Shape::Exec if holds => Reply::Array(replies),
            Shape::Single | Shape::Exec => Reply::NilArray,
        })
    }
}
