//! Moves slots from this shard, the *source*, to another shard, the *target*.
//! [`model::shards::messages`] describes the protocol.
//!
//! The shard's [`Layout`] holds a *plan*, which is a list of transfers, each of some slots to one
//! target. The source carries out the first transfer in one or more *attempts*. Each attempt is
//! identified by an *epoch*, a number that is higher than those of earlier attempts. The layout
//! records the current attempt as the *export*, and the target's layout records it as the *import*.
//! An attempt succeeds with the *handover*, the log entry that makes the target the owner of the
//! slots.
//!
//! An attempt normally passes through [`Task::Copying`], the handover and [`Task::Closing`], after
//! which the cleanup deletes the source's items. Before the handover, a new attempt may replace it.
//! It may also be *called off*, because an operator or a failure has cleared the plan. The source
//! then tells the target to discard what it has received.
//!
//! In each step, the leader compares the applied layout with its current task and decides what to
//! do next. Everything that must survive a failover is in the layout, so a new leader needs nothing
//! from the old one.
//!
//! | module | contents |
//! | --- | --- |
//! | `log` | the leader's access to the layout and the log |
//! | `mailbox` | the exchange of messages with the target, through a load balancer |
//! | `copying` | an attempt up to its handover |
//! | `closing` | an attempt after its handover |
//! | `cleanup` | deletes the items of slots that the shard does not hold |

mod cleanup;
mod closing;
mod copying;
mod log;
mod mailbox;

use std::sync::Arc;

use cluster::shards::MoveProgress;
use model::commands::NEXT_MESSAGE;
use model::shards::messages::Body;
use model::shards::{Epoch, Export, ImportStage, Layout, Slots, Stage, Transfer};
use model::transaction::Transaction;
use raft::{Index, Term, Time};

use super::job::Job;
use super::local::{LocalState, Now};
use super::transactions::Executor;
use cleanup::Cleanup;
use closing::Closing;
use copying::{Copying, Interruption};
use log::Log;
use mailbox::Mailbox;

/// Returns whether the batch must wait because it names a key whose slot may be handed over to this
/// shard at any moment. The source may already be redirecting clients here, so redirecting them to
/// the source could send them back and forth between the two shards.
#[inline]
pub(super) fn awaits_slots(local: &LocalState, job: &Job) -> bool {
    local.shard_layout().and_then(|layout| layout.moves.import.as_ref()).is_some_and(|import| {
        let may_be_prepared = match import.stage {
            // An unapplied entry of an earlier leader may have stored the source's final batch of
            // items, which advances the import to `Prepared`.
            ImportStage::Copying => local.node.is_leader() && local.has_earlier_terms_to_apply(),
            ImportStage::Prepared => true,
            ImportStage::Serving => false,
        };
        let mut keys = job.transactions().flat_map(Transaction::keys);
        may_be_prepared && keys.any(|(db, key)| import.slots.contains_key(db.into(), key))
    })
}

/// One server's state for moving slots.
#[derive(Default)]
pub(super) struct Mover {
    /// The progress of the moves, if this server leads a shard that has any to carry out.
    leader: Option<Box<Leader>>,
    /// The settings version that [`Mover::has_lost_slots`] last saw, and the slots that the shard
    /// held in that version.
    held: (u64, Slots),
}

/// The state that a leader keeps in memory while its shard has moves. It is valid for one term.
struct Leader {
    term: Term,
    /// The index of the last entry that this leader has proposed for the export. The export's next
    /// step waits until that entry is applied.
    proposed: Index,
    /// The epoch of the attempt that `task` belongs to.
    epoch: Epoch,
    task: Task,
    mailbox: Mailbox,
    cleanup: Cleanup,
    /// When the next step is due, unless an input arrives earlier.
    due_at: Option<Time>,
}

/// The leader's current work on the export.
enum Task {
    /// No attempt is running, or a new one has just been proposed.
    Idle,
    /// The leader is sending the items, and has not applied a handover.
    Copying(Box<Copying>),
    /// The leader must log a new attempt, with an epoch above this one.
    Restarting(Epoch),
    /// The leader must log that the plan has failed for this reason.
    Failing(String),
    /// The attempt has been cancelled or has failed, and the leader is reporting that to the
    /// target.
    CallingOff,
    /// The handover has been applied, and the leader is completing the attempt.
    Closing(Closing),
}

impl Mover {
    pub(super) fn next_deadline(&self) -> Option<Time> {
        let leader = self.leader.as_ref()?;
        leader.due_at.into_iter().chain(leader.mailbox.next_deadline()).min()
    }

    /// Returns whether the shard has lost slots since the last call. The caller then wakes the
    /// blocked commands, so that those whose keys have moved are redirected.
    #[inline]
    pub(super) fn has_lost_slots(&mut self, local: &LocalState) -> bool {
        let version = local.keystore.settings().version();
        let Some(layout) = local.shard_layout().filter(|_| version != self.held.0) else {
            return false;
        };
        let (_, before) = std::mem::replace(&mut self.held, (version, layout.held_slots()));
        !(&before - &self.held.1).is_empty()
    }

    /// Returns whether the batch is a load balancer's poll for the next message, and must be passed
    /// to [`Mover::handle_courier`].
    #[inline]
    pub(super) fn is_courier_poll(&self, job: &Job) -> bool {
        self.leader.is_some()
            && job.only_transaction().is_some_and(|it| it.single_command(NEXT_MESSAGE).is_some())
    }

    /// Handles a load balancer's poll for the next message to the target.
    pub(super) fn handle_courier(&mut self, now: Now, job: Box<Job>) {
        if let Some(leader) = &mut self.leader {
            leader.mailbox.handle_courier(now, job);
        }
    }

    /// Advances the moves as far as is possible without waiting. If this server no longer leads a
    /// shard with moves, drops their state and resumes writes.
    #[inline]
    pub(super) fn advance(&mut self, now: Now, local: &mut LocalState, executor: &mut Executor) {
        let layout = local.keystore.settings().recorded_layout();
        let layout = layout.filter(|it| {
            !it.moves.is_idle() && it.stage == Stage::Active && local.node.is_leader()
        });
        if layout.is_some() || self.leader.is_some() {
            self.advance_with(layout.cloned(), &mut Log { now, local, executor });
        }
    }

    #[inline(never)]
    fn advance_with(&mut self, layout: Option<Arc<Layout>>, log: &mut Log<'_>) {
        let term = log.local.node.term();
        if let Some(mut leader) = self.leader.take_if(|it| layout.is_none() || it.term != term) {
            leader.set_task(Task::Idle, log);
            leader.mailbox.dismiss_courier();
        }
        let Some(layout) = layout else { return };
        let leader = self.leader.get_or_insert_with(|| Box::new(Leader::new(term)));
        leader.due_at = None;

        // Wait until the entries of earlier leaders are applied, because one of them may be a
        // handover. Also wait while a large entry is only partly applied.
        if !log.local.has_earlier_terms_to_apply() && !log.local.keystore.is_half_applied() {
            if leader.proposed <= log.local.keystore.applied() {
                leader.advance_export(&layout, log);
            }
            if leader.cleanup.advance(&layout, log) {
                leader.due_at = Some(0);
            }
        }
        leader.mailbox.serve(log.now, log.local.clock.cluster_ms());
    }
}

impl Leader {
    fn new(term: Term) -> Self {
        let (mailbox, cleanup) = (Mailbox::new(term), Cleanup::default());
        Leader { term, proposed: 0, epoch: 0, task: Task::Idle, mailbox, cleanup, due_at: None }
    }

    /// Replaces the task. This discards the previous task's message, change tracking and progress
    /// report, and resumes writes.
    fn set_task(&mut self, task: Task, log: &mut Log<'_>) {
        self.task = task;
        self.mailbox.clear();
        log.local.is_handing_over = false;
        log.local.keystore.set_export(None);
        log.local.telemetry.slot_move = None;
    }

    /// Proposes a change of the layout. If that fails, a later step tries again.
    fn change(&mut self, log: &mut Log<'_>, change: impl FnOnce(&mut Layout)) {
        self.proposed = log.change_layout(change).unwrap_or(self.proposed);
    }

    /// Selects the task that the applied layout calls for, and advances it.
    fn advance_export(&mut self, layout: &Layout, log: &mut Log<'_>) {
        let Some(export) = &layout.moves.export else {
            self.set_task(Task::Idle, log);
            return self.start(layout, 0, log);
        };
        let is_target_gone = layout.is_gone(export.transfer.to);
        match &self.task {
            _ if export.handed_over_at.is_some() => {
                if !matches!(self.task, Task::Closing(_)) {
                    self.set_task(Task::Closing(Closing::default()), log);
                }
            }
            _ if layout.moves.is_export_called_off() && is_target_gone => {
                return self.change(log, |layout| layout.moves.export = None);
            }
            Task::CallingOff => {}
            _ if layout.moves.is_export_called_off() => self.set_task(Task::CallingOff, log),
            // This leader has no progress for the attempt, usually because an earlier leader began
            // it. Replace it with a new one.
            _ if self.epoch != export.epoch => return self.start(layout, export.epoch, log),
            // The attempt's entry keeps out new flushes, but one may have preceded it in the log.
            Task::Idle if awaits_flush(&export.transfer, log) => {
                self.set_task(Task::Failing(FLUSH_PENDING.to_owned()), log);
            }
            Task::Idle => self.set_task(Task::Copying(Box::default()), log),
            Task::Copying(_) | Task::Restarting(_) | Task::Failing(_) | Task::Closing(_) => {}
        }
        self.advance_task(layout, export, log);
    }

    fn advance_task(&mut self, layout: &Layout, export: &Export, log: &mut Log<'_>) {
        self.mailbox.address(layout, export);
        let mut percent = 100;
        match &mut self.task {
            Task::Idle => {}
            Task::Copying(copying) => {
                percent = copying.percent();
                match copying.advance(export, &mut self.mailbox, log) {
                    Ok(due_at) => self.due_at = due_at,
                    Err(Interruption::HandedOver(index)) => self.proposed = index,
                    Err(Interruption::Restart(epoch)) => self.switch(Task::Restarting(epoch), log),
                    Err(Interruption::Failed(why)) => self.switch(Task::Failing(why), log),
                }
            }
            Task::Restarting(epoch) => {
                let epoch = export.epoch.max(*epoch);
                return self.start(layout, epoch, log);
            }
            Task::Failing(why) => {
                let why = failure(&export.transfer, why);
                return self.change(log, |layout| layout.moves.fail(why));
            }
            Task::CallingOff => {
                let end = || Body::End { slots: Slots::default(), awaits_standbys: false };
                if self.mailbox.ask(end).is_some() {
                    self.change(log, |layout| layout.moves.export = None);
                }
                percent = 0;
            }
            Task::Closing(closing) => {
                let proposed = closing.advance(layout, export, &mut self.mailbox, log);
                self.proposed = proposed.unwrap_or(self.proposed);
            }
        }
        let waits_for = self.mailbox.delay_reason(log.now);
        log.local.telemetry.slot_move = Some(MoveProgress { percent, waits_for });
    }

    /// Like [`Leader::set_task`], but also schedules the new task's first step for the next turn.
    fn switch(&mut self, task: Task, log: &mut Log<'_>) {
        self.set_task(task, log);
        self.due_at = Some(0);
    }

    /// Proposes a new attempt for the first transfer of the plan, with an epoch above `last_epoch`.
    /// If the transfer is impossible, proposes that the plan has failed instead.
    fn start(&mut self, layout: &Layout, last_epoch: Epoch, log: &mut Log<'_>) {
        let Some(transfer) = layout.moves.plan.first().cloned() else { return };
        let obstacle = if layout.is_gone(transfer.to) {
            Some("it has been removed")
        } else if !(&transfer.slots - &layout.held_slots()).is_empty() {
            Some("this shard does not hold all of that")
        } else {
            None
        };
        if let Some(why) = obstacle {
            return self.change(log, |layout| layout.moves.fail(failure(&transfer, why)));
        }

        // Wait until the import of these slots has ended. Their previous owner may still send
        // unacknowledged pops for them (see `closing`).
        if layout.moves.import.as_ref().is_some_and(|it| it.slots.overlaps(&transfer.slots)) {
            return;
        }

        // Derive the epoch from the time, so that it also exceeds any epochs that this shard lost
        // when it was restored from a backup. Add at least 2, because an attempt's epoch plus 1 is
        // reserved for taking its slots back if the target declines them after the handover.
        let last_epoch = last_epoch.max(layout.last_epoch());
        let epoch = log.local.clock.cluster_ms().max(last_epoch + 2);
        let export = Export { transfer, epoch, handed_over_at: None };
        let begin = |Layout { moves, .. }: &mut Layout| {
            (moves.export, moves.last_epoch) = (Some(export), moves.last_epoch.max(epoch));
        };
        if let Some(index) = log.change_layout(begin) {
            (self.proposed, self.epoch) = (index, epoch);
            self.set_task(Task::Idle, log);
        }
    }
}

const FLUSH_PENDING: &str = "a delayed `flush_all` is pending: wait for it, or run FLUSHALL";

/// Returns whether a delayed flush would delete keys of `transfer`.
fn awaits_flush(transfer: &Transfer, log: &Log<'_>) -> bool {
    log.local.keystore.position().delayed_flush_ms().is_some()
        && !transfer.slots.hash_slots().is_empty()
}

/// Formats the error that the operator sees for a failed transfer. In `why`, "it" is the target.
fn failure(Transfer { to, slots }: &Transfer, why: &str) -> String {
    format!("{} could not move to shard {to}, because {why}", slots.describe())
}
