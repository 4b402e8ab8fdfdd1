//! The part of a long transaction that runs on a thread, which covers all work that scales with its
//! size. A transaction is *long* if it exceeds the budget of one turn of the event loop. The driver
//! then creates a [`Task`] with a copy of the state, and the control loop starts it on a thread.

use std::collections::VecDeque;

use model::item::Stamp;
use model::request::Request;
use model::response::Response;
use model::transaction::{
    Budget, DeferredTrees, Effect, Effects, Reply, RunOutput, ServerInfo, Transaction,
};
use protocol::{Protocol, Replies};
use script::Scripts;
use state::command::{Action, Command, Part, Payload, Piece, RequestId};
use state::keystore::{Keystore, View};

use crate::requests::job::early_reads::MAX_LOGGED_BYTES;

pub(crate) const NO_THREAD: Reply = Reply::static_error(
    "STORELIMIT no thread is free for a long transaction, not executed: see the server's log",
);

/// A transaction with a copy of the state that it runs on.
pub struct Task {
    pub(crate) number: u64,
    pub(crate) transaction: Transaction,
    pub(super) protocol: Protocol,
    pub(super) keystore: Keystore,
    /// The guard for the transaction's entries, or `None` if it only reads.
    pub(crate) guard: Option<u64>,
    pub(crate) stamp: Stamp,
    pub(crate) id: Option<RequestId>,
    /// Whether an earlier attempt may have executed the transaction.
    pub(super) may_have_executed: bool,
    /// Whether the memory limit refused an earlier run.
    pub(super) was_out_of_memory: bool,
    /// The transaction's position in its batch.
    pub(crate) position: usize,
    pub(super) facts: ServerInfo,
    pub(crate) scripts: Scripts,
    pub(super) budget: Budget,
    pub(super) part_bytes: usize,
}

/// The result of a [`Task`].
#[derive(Default)]
pub struct TaskResult {
    pub(crate) number: u64,
    pub(crate) scripts: Scripts,
    /// The reply, encoded in the client's protocol.
    pub(crate) reply: Replies,
    pub(crate) keys_read: u64,
    pub(crate) hits: u64,
    /// The entries with a write's effects: a single entry or a series. Empty for a read, or if the
    /// task did not run.
    pub(crate) entries: VecDeque<Payload>,
    /// See [`is_large_read`].
    pub(crate) is_reply_unlogged: bool,
    /// See [`RunOutput::needs_no_entry`].
    pub(crate) needs_no_entry: bool,
    /// The number of bytes by which the entries grow the keystore.
    pub(crate) growth: i64,
    /// See [`RunOutput::needs_memory`].
    pub(crate) needs_space: bool,
    /// The number of items that the entries store.
    pub(crate) stored: usize,
}

impl Task {
    /// Runs the transaction, which may take seconds. Pass the result to
    /// [`Driver::handle_task_result`](crate::requests::Driver::handle_task_result).
    pub fn run(mut self) -> Box<TaskResult> {
        let facts = &|| self.facts.clone();
        let is_next_entry = self.guard.is_some();
        let view = View { keystore: &self.keystore, is_next_entry, now: self.stamp, facts };
        let run =
            if self.was_out_of_memory { Transaction::run_after_oom } else { Transaction::run };
        self.budget.encoded_tree_bytes = self.part_bytes;
        let mut done = run(&self.transaction, &view, &mut self.scripts, self.budget);
        self.scripts.take_cpu_time();
        let RunOutput { keys_read, hits, needs_memory: needs_room, .. } = done;
        let mut ran = TaskResult {
            number: self.number,
            keys_read,
            hits,
            needs_space: needs_room,
            ..TaskResult::default()
        };
        ran.needs_no_entry = done.needs_no_entry();

        // A write needs log entries. If it changed nothing and its reply is
        // too large to log, a single entry without the reply is enough.
        if is_next_entry && !self.may_have_executed && is_large_read(&done) {
            let effects = done.effects(self.guard, Reply::ENCODED_OK);
            ran.entries =
                [payload(&Command::new(self.stamp, None, Action::Effects(effects)))].into();
            ran.is_reply_unlogged = true;
        } else if is_next_entry {
            let mut reply = Vec::new();
            done.reply.encode(&mut reply);
            let deferred = std::mem::take(&mut done.deferred);
            let effects = done.effects(self.guard, &reply);
            ran.growth = view.growth_by(&effects);
            ran.stored = effects.iter().filter(Effect::stores_item).count();
            ran.entries = self.entries(&view, effects, deferred);
        }
        let request = Request::Transaction(self.transaction);
        self.protocol.encode(&request, Response::Replied(&done.reply), &mut ran.reply);
        Box::new(TaskResult { scripts: self.scripts, ..ran })
    }

    /// Returns the result to report if no thread is available for this task.
    pub fn no_thread_result(&self) -> Box<TaskResult> {
        let mut ran = TaskResult { number: self.number, ..TaskResult::default() };
        let request = Request::Transaction(self.transaction.clone());
        self.protocol.encode(&request, Response::Replied(&NO_THREAD), &mut ran.reply);
        Box::new(ran)
    }

    /// Encodes the effects as log entries. Large effects are split into a *series* of entries if
    /// the cluster's format supports that. Only the last entry of a series carries the write's ID.
    /// `deferred` holds the large trees for which `effects` has only placeholders.
    fn entries(
        &self,
        view: &View<'_>,
        effects: Effects<'_>,
        deferred: DeferredTrees,
    ) -> VecDeque<Payload> {
        // Keep each entry just below `part_bytes`, which is one of the allocator's block sizes. A
        // slightly larger entry would get a block that is a quarter larger, and all entries of the
        // series are in memory at once.
        let run_bytes = self.part_bytes - self.part_bytes / 64;
        let mut entries = VecDeque::new();
        let changes = deferred.expand(effects.changes, run_bytes, |changes| {
            let run = Effects { changes, ..Effects::default() };
            self.push_parts(&view.split_effects(&run, self.part_bytes), false, &mut entries);
        });
        let pieces = view.split_effects(&Effects { changes, ..effects }, self.part_bytes);
        if entries.is_empty() && pieces.len() == 1 {
            return [payload(&Command::new(self.stamp, self.id, Action::Effects(effects)))].into();
        }
        self.push_parts(&pieces, true, &mut entries);
        entries
    }

    /// Appends an entry for each of `pieces` to the series in `entries`.
    fn push_parts(&self, pieces: &[Piece<'_>], ends_series: bool, entries: &mut VecDeque<Payload>) {
        let mut encoded = Vec::new();
        for (nth, piece) in pieces.iter().enumerate() {
            encoded.clear();
            match piece {
                Piece::Effects(effects) => effects.encode(&mut encoded),
                Piece::Fragment(fragment) => fragment.encode(&mut encoded),
            }
            let is_last = ends_series && nth + 1 == pieces.len();
            let part = Part::new(entries.len() as u32, is_last, &encoded)
                .expect("an encoded piece is a valid part");
            let id = self.id.filter(|_| is_last);
            entries.push_back(payload(&Command::new(self.stamp, id, Action::Part(part))));
        }
    }
}

/// Returns whether a script or write only read data and has a reply too large for the log. Its
/// entry then only proves that the state it saw was current. The entry has no ID, so a retry runs
/// the transaction again.
#[inline]
pub(crate) fn is_large_read(done: &RunOutput) -> bool {
    !done.has_effects() && done.reply.bytes() > MAX_LOGGED_BYTES
}

/// Encodes `command` as the payload of a log entry.
pub(crate) fn payload(command: &Command<'_>) -> Payload {
    let mut bytes = Vec::new();
    command.encode(&mut bytes);
    Payload(bytes.into())
}

impl std::fmt::Debug for Task {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Task").field("number", &self.number).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for TaskResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ran").field("number", &self.number).finish_non_exhaustive()
    }
}
