//! A long transaction that needs the log: it runs, and then its entries are proposed a few at a
//! time. Until the last of them, it is known not to be executed.

use std::collections::VecDeque;
use std::time::Duration;

use common::cluster::forward::Ended;
use common::telemetry::counts::Counted;
use model::operation::Stamp;
use model::transaction::{Effects, OUT_OF_MEMORY, Reply};
use raft::{Index, Term};
use script::Scripts;
use script::limits::Limits;
use state::command::{Action, Command, Payload, RequestId};

use super::proposals::{Cost, Span};
use crate::requests::job::Job;
use crate::requests::transactions::task::{NO_THREAD, Ran, Task, payload};
use crate::requests::{Driver, Node, Now};

/// Most parts that are not committed yet. A turn may have to write all of them to the disk.
const WINDOW: Index = 8;

/// A script is abandoned after so many times its limit, and [`GRACE`]. The limit counts processor
/// time, of which a crowded machine gives only a share.
const STALLED_FACTOR: u32 = 4;
const GRACE: Duration = Duration::from_secs(10);

/// No further script gets a thread while so many tasks run, most of which are then abandoned.
const MOST_RUNNING: usize = 4;

pub(crate) struct Write {
    pub(crate) job: Box<Job>,
    term: Term,
    stamp: Stamp,
    id: Option<RequestId>,
    guard: u64,
    stage: Stage,
}

enum Stage {
    Running { number: u64, stalled_at: Duration },
    Proposing { entries: VecDeque<Payload>, growth: u64, was_refused: bool },
}

impl Write {
    pub(crate) fn may_propose(&self, node: &Node) -> bool {
        matches!(self.stage, Stage::Proposing { was_refused: false, .. }) && has_room(node)
    }

    /// Gives it an entry with this error, and without effects. So a repeat gets the same reply.
    fn abort(&mut self, error: &Reply) {
        let mut reply = Vec::new();
        error.encode(&mut reply);
        let effects = Effects { guard: Some(self.guard), reply: &reply, ..Effects::default() };
        let entries =
            [payload(&Command::new(self.stamp, self.id, Action::Effects(effects)))].into();
        self.stage = Stage::Proposing { entries, growth: 0, was_refused: false };
    }
}

fn has_room(node: &Node) -> bool {
    node.last_index() < node.commit() + WINDOW
}

impl Driver {
    /// Whether other writes, evictions and the clock have to wait.
    #[inline]
    pub(crate) fn holds_writes(&self) -> bool {
        self.transactions.long.write.is_some() || self.keystore.is_half_applied()
    }

    /// Keeps a batch for as long as [`Driver::holds_writes`].
    pub(crate) fn hold(&mut self, job: Box<Job>) {
        self.transactions.long.waiting_writes.push_back(job);
    }

    /// The stamp with which an entry of the cluster's own may be proposed now, if it may.
    pub(crate) fn stamp_beside_long_write(
        &self,
        stamp: Stamp,
        action: &Action<'_>,
    ) -> Option<Stamp> {
        let Some(write) = &self.transactions.long.write else { return Some(stamp) };
        let changes_no_item = matches!(
            action,
            Action::Check { .. } | Action::Verdict { .. } | Action::Configure { .. }
        );
        let is_running =
            matches!(write.stage, Stage::Running { .. }) && write.term == self.node.term();
        (changes_no_item && is_running).then_some(write.stamp)
    }

    /// Runs the transaction at `position`. The lookahead must reach to the end of the log.
    pub(super) fn begin_long_write(
        &mut self,
        now: Now,
        stamp: Stamp,
        job: Box<Job>,
        position: usize,
    ) {
        let task = self.task(&job, position, stamp);
        let limits = Limits::whole(self.script_time());
        let lookahead = std::mem::take(&mut self.transactions.lookahead);
        let long = &mut self.transactions.long;
        let has_script = task.transaction.needs().interpreter;
        let stalled_at = if has_script {
            now.mono() + limits.time * STALLED_FACTOR + GRACE
        } else {
            Duration::MAX
        };
        let stage = Stage::Running { number: task.number, stalled_at };
        let mut write = Write {
            job,
            term: self.node.term(),
            stamp,
            id: task.id,
            guard: lookahead.guard(),
            stage,
        };
        if has_script && long.running >= MOST_RUNNING {
            write.abort(&NO_THREAD);
        } else {
            let kept = long.scripts.take().filter(|scripts| scripts.limits() == limits);
            let mut scripts = kept.unwrap_or_else(|| Scripts::new(limits));
            if long.ignores_the_clock {
                scripts.ignore_the_clock();
            }
            long.start(Task { lookahead: Some(lookahead), scripts, ..task });
        }
        long.write = Some(Box::new(write));
    }

    /// Takes the result of a write, unless that was abandoned.
    pub(crate) fn take_effects(&mut self, now: Now, ran: Ran) {
        let long = &mut self.transactions.long;
        long.scripts = Some(ran.scripts);
        let is_meant = |write: &mut Box<Write>| {
            matches!(write.stage, Stage::Running { number, .. } if number == ran.number)
                && self.node.is_leader()
                && write.term == self.node.term()
        };
        let Some(mut write) = long.write.take_if(is_meant) else { return };
        if ran.entries.is_empty() {
            write.abort(&NO_THREAD);
        } else if self.admit_growth(now, (ran.growth, ran.needs_room), 0) {
            if ran.entries.len() > 1 || ran.is_reply_unlogged {
                write.job.encoded_reply = Some(Box::new(ran.reply));
                self.telemetry.counts.add(Counted::TotalItems, ran.stored as u64);
            }
            let growth = ran.growth.max(0).unsigned_abs();
            write.stage = Stage::Proposing { entries: ran.entries, growth, was_refused: false };
        } else {
            write.abort(&OUT_OF_MEMORY);
        }
        self.transactions.long.write = Some(write);
    }

    pub(crate) fn mind_long_write(&mut self, now: Now) {
        if let Some(write) = self.transactions.long.write.take() {
            self.transactions.long.write = self.go_on_writing(now, write);
        }
        if !self.holds_writes() {
            // These come first, or one long write after the other would starve them.
            self.evict(now);
            for job in std::mem::take(&mut self.transactions.long.waiting_writes) {
                self.route(now, job);
            }
        }
    }

    /// Returns the write unless its last entry is proposed, or it has ended.
    fn go_on_writing(&mut self, now: Now, mut write: Box<Write>) -> Option<Box<Write>> {
        if !self.node.is_leader() || write.term != self.node.term() {
            self.ended(now, write.job, Ended::NotExecuted);
            return None;
        }
        match &mut write.stage {
            Stage::Running { stalled_at, .. } if now.mono() < *stalled_at => {
                self.note_progress(now);
            }
            Stage::Running { .. } => {
                tracing::warn!(
                    "a script has stalled: it has no effect, and its thread is abandoned"
                );
                write.abort(&Limits::whole(self.script_time()).too_slow());
            }
            Stage::Proposing { entries, growth, was_refused } => {
                while has_room(&self.node)
                    && let Some(entry) = entries.front()
                {
                    let proposed = self.node.propose(now.mono_us, entry.clone());
                    *was_refused = proposed.is_err();
                    let Ok((index, term)) = proposed else { break };
                    entries.pop_front();
                    self.note_progress(now);
                    if entries.is_empty() {
                        let cost = Cost { growth: *growth, ..Cost::default() };
                        self.proposals.wait(
                            now,
                            Span { first: index, last: index, term },
                            write.job,
                            cost,
                        );
                        return None;
                    }
                }
            }
        }
        Some(write)
    }
}
