//! Long transactions that write. Such a transaction runs on a thread, and its entries are then
//! proposed a few at a time. Until the last entry is proposed, the transaction is known not to have
//! been executed.
//!
//! A transaction is *long* if its first run, on the event loop, exceeds the budget of one turn. In
//! the diagram, time runs from left to right, and the effects need three entries (*parts*):
//!
//! ```text
//! loop    first run | reads, heartbeats ... | part 0 | part 1 | last part | the writes that waited
//! thread            | second run            |
//! ```
//!
//! **Invariant.** The transaction holds the [`WriteLock`] from when the state is copied until its
//! last entry is proposed. Its effects are therefore applied to the same state that they were
//! computed from.

use std::collections::VecDeque;
use std::time::Duration;

use base::telemetry::counts::Counted;
use model::item::Stamp;
use model::transaction::{Effects, KillSwitch, OUT_OF_MEMORY, Reply};
use raft::{Index, Term};
use script::Scripts;
use script::limits::Limits;
use state::command::{Action, Command, Payload, RequestId};
use state::keystore::Keystore;

use super::disk_limit::{self, DISK_FULL};
use super::proposals::{Proposals, Span};
use super::unlogged::{Unlogged, may_skip_log};
use crate::requests::job::{Job, Jobs, Step, take_matching};
use crate::requests::local::state::WriteLock;
use crate::requests::local::{LocalState, Node, Now};
use crate::requests::transactions::task::{NO_THREAD, Task, TaskResult, payload};
use crate::requests::transactions::{Executor, script_time};

/// The maximum number of uncommitted entries while a long write proposes its parts. It is small
/// because a single turn may have to write all of them to disk.
const MAX_UNCOMMITTED: Index = 8;

/// A script is abandoned after this many times its time limit, plus [`GRACE`]. The limit counts CPU
/// time, of which a busy machine gives the script only a share.
const STALLED_FACTOR: u32 = 4;
const GRACE: Duration = Duration::from_secs(10);

/// No further script gets a thread while this many tasks are running. Only one long write and one
/// long read are active at a time, so the other tasks are abandoned ones whose threads have not
/// ended.
const MAX_RUNNING_TASKS: usize = 4;

/// A long write in progress.
struct Write {
    job: Box<Job>,
    /// The transaction's position in its batch.
    position: usize,
    term: Term,
    stamp: Stamp,
    id: Option<RequestId>,
    /// Identifies the state that the transaction runs against.
    guard: u64,
    /// Whether the transaction needs no entry if it changes nothing.
    may_skip_log: bool,
    stage: Stage,
    script: Option<KillSwitch>,
}

enum Stage {
    /// The task `number` is running on a thread. It is abandoned at `stalled_at`.
    Running { number: u64, stalled_at: Duration },
    /// The memory limit has refused the script's writes. The script runs again, so that it can
    /// catch that error.
    Refused,
    /// The remaining `entries` are being proposed. `was_refused` is set if Raft refused the last
    /// attempt.
    Proposing { entries: VecDeque<Payload>, was_refused: bool },
}

impl Write {
    fn is_current(&self, node: &Node) -> bool {
        node.is_leader() && self.term == node.term()
    }

    /// Gives the write an entry with this error and no effects, so that a retry gets the same
    /// reply.
    fn abort(&mut self, error: &Reply) {
        let mut reply = Vec::new();
        error.encode(&mut reply);
        let effects = Effects { guard: Some(self.guard), reply: &reply, ..Effects::default() };
        let entries =
            [payload(&Command::new(self.stamp, self.id, Action::Effects(effects)))].into();
        self.stage = Stage::Proposing { entries, was_refused: false };
    }
}

/// Returns whether few enough entries are uncommitted that another part may be proposed.
fn is_window_open(node: &Node) -> bool {
    node.last_index() < node.commit() + MAX_UNCOMMITTED
}

/// The single long write in progress, and the writes that wait for it.
#[derive(Default)]
pub(crate) struct LongWrites {
    write: Option<Box<Write>>,
    /// Batches that wait while the replica [blocks writes](LocalState::blocks_writes).
    pub(crate) blocked: Jobs,
    /// The interpreter for the next write, with the bytecode of the large scripts that it has
    /// compiled.
    scripts: Option<Scripts>,
    /// Whether scripts are limited by their steps instead of their time, for repeatable runs.
    pub(crate) counts_steps: bool,
}

impl LongWrites {
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.write.is_none() && self.blocked.is_empty()
    }

    /// Returns whether there is work to do without waiting for an input.
    #[inline]
    pub(crate) fn is_due(&self, node: &Node) -> bool {
        let Some(write) = &self.write else { return !self.blocked.is_empty() };
        matches!(write.stage, Stage::Refused | Stage::Proposing { was_refused: false, .. })
            && is_window_open(node)
    }

    /// Makes `write` the current long write, and takes the write lock for it.
    fn lock(&mut self, local: &mut LocalState, write: Box<Write>) {
        let is_running = matches!(write.stage, Stage::Running { .. });
        local.write_lock = Some(WriteLock { term: write.term, stamp: write.stamp, is_running });
        local.running_script = write.script.clone().filter(|_| is_running);
        self.write = Some(write);
    }

    /// Removes and returns the current long write, and releases the write lock.
    fn unlock(&mut self, local: &mut LocalState) -> Option<Box<Write>> {
        local.write_lock = None;
        local.running_script = None;
        self.write.take()
    }

    /// Removes and returns the matching batches. Their remaining requests were not executed.
    pub(crate) fn take_if(
        &mut self,
        local: &mut LocalState,
        matches: impl Fn(&Job) -> bool,
    ) -> Jobs {
        let mut taken = Jobs::new();
        if self.write.as_ref().is_some_and(|write| matches(&write.job)) {
            taken.extend(self.unlock(local).map(|write| write.job));
        }
        take_matching(&mut self.blocked, matches, &mut taken);
        taken
    }

    /// Starts a batch's long transaction on a thread. The keystore must reflect the entire
    /// log.
    pub(crate) fn begin(
        &mut self,
        now: Now,
        local: &mut LocalState,
        executor: &mut Executor,
        mut task: Task,
        job: Box<Job>,
    ) {
        let Task { number, stamp, id, position, .. } = task;
        let limits = Limits::full(script_time(local));
        let guard = local.keystore.position().skips;
        // Requests before the transaction are answered only when its entry is executed.
        let may_skip_log = position == job.cursor && may_skip_log(local, &job, stamp);
        let has_script = task.transaction.needs().interpreter;
        let time_limit = limits.time * STALLED_FACTOR + GRACE;
        let stalled_at = if has_script { now.mono() + time_limit } else { Duration::MAX };
        let stage = Stage::Running { number, stalled_at };
        let term = local.node.term();
        let mut write =
            Write { job, position, term, stamp, id, guard, may_skip_log, stage, script: None };
        if has_script && executor.running >= MAX_RUNNING_TASKS {
            write.abort(&NO_THREAD);
        } else {
            let kept = self.scripts.take().filter(|scripts| scripts.limits() == limits);
            task.guard = Some(guard);
            task.scripts = kept.unwrap_or_else(|| Scripts::new(limits));
            write.script = has_script.then(|| task.scripts.kill_switch());
            if self.counts_steps {
                task.scripts.use_step_clock();
            }
            executor.spawn(task);
        }
        self.lock(local, Box::new(write));
    }

    /// Handles the result of a task. `admit` frees memory for the keystore's growth and returns
    /// whether it fits.
    pub(crate) fn handle_task_result(
        &mut self,
        now: Now,
        local: &mut LocalState,
        ran: TaskResult,
        unlogged: &mut Unlogged,
        admit: impl FnOnce(&mut Keystore, i64) -> bool,
    ) {
        self.scripts = Some(ran.scripts);
        let is_for_this_task = |write: &mut Box<Write>| {
            matches!(write.stage, Stage::Running { number, .. } if number == ran.number)
                && write.is_current(&local.node)
        };
        let Some(mut write) = self.write.take_if(is_for_this_task) else { return };

        // A write that ran always produces at least one entry. An empty list therefore comes from
        // `Task::no_thread_result`, which means that the thread could not be started.
        if ran.entries.is_empty() {
            write.abort(&NO_THREAD);
        } else if let Some(error) = write.script.as_ref().and_then(KillSwitch::error).cloned() {
            write.abort(&error);
        } else if ran.needs_no_entry && write.may_skip_log {
            // The transaction changed nothing, so it needs no entry. Its reply waits until the
            // state that it saw is confirmed.
            self.unlock(local);
            let mut job = write.job;
            let mark = job.mark();
            local.telemetry.counts.add(Counted::CmdSet, job.is_at_write().into());
            job.answer_encoded(ran.reply);
            return unlogged.wait(now, &mut local.node, job, mark);
        } else if ran.needs_space && !disk_limit::allows(local, ran.growth) {
            write.abort(&DISK_FULL);
        } else if admit(&mut local.keystore, ran.growth) || !ran.needs_space {
            // The write is admitted. Keep the reply that the task has encoded if the effects are
            // split over several entries (a *series*), or if the reply is *unlogged*: left out of
            // the entry because the transaction changed nothing and the reply is too large to log.
            if ran.entries.len() > 1 || ran.is_reply_unlogged {
                write.job.encoded_reply = Some(Box::new(ran.reply));
                local.telemetry.counts.add(Counted::TotalItems, ran.stored as u64);
            }
            write.stage = Stage::Proposing { entries: ran.entries, was_refused: false };
        } else {
            local.telemetry.count_out_of_memory(now, 1, &local.keystore);
            match write.script {
                Some(_) => write.stage = Stage::Refused,
                None => write.abort(&OUT_OF_MEMORY),
            }
        }
        self.lock(local, write);
    }

    /// Checks on the running task, or proposes its next entries. The last entry releases the write
    /// lock.
    pub(crate) fn advance(
        &mut self,
        now: Now,
        local: &mut LocalState,
        proposals: &mut Proposals,
    ) -> Step {
        let Some(mut write) = self.unlock(local) else { return Step::Done };
        if !write.is_current(&local.node) {
            return Step::Retry(write.job);
        }
        match &mut write.stage {
            Stage::Running { stalled_at, .. } if now.mono() < *stalled_at => {
                local.note_progress(now);
            }
            Stage::Running { .. } => {
                tracing::warn!(
                    "a script has stalled: it has no effect, and its thread is abandoned"
                );
                write.abort(&Limits::full(script_time(local)).timeout_reply());
            }
            Stage::Refused => {
                write.job.refused_script = Some(write.position);
                return Step::Route(write.job);
            }
            Stage::Proposing { entries, was_refused } => {
                while is_window_open(&local.node)
                    && let Some(entry) = entries.front()
                {
                    let proposed = local.node.propose(now.mono_us, entry.clone());
                    *was_refused = proposed.is_err();
                    let Ok((index, term)) = proposed else { break };
                    entries.pop_front();
                    local.note_progress(now);
                    if entries.is_empty() {
                        let span = Span { first: index, last: index, term };
                        proposals.wait(now, span, index - 1, write.job);
                        return Step::Done;
                    }
                }
            }
        }
        self.lock(local, write);
        Step::Done
    }
}
