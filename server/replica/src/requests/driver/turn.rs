//! The driver's timers, and the output that it produces in each turn.
//!
//! A *turn* is one iteration of the event loop in `control`. That loop calls the timer methods,
//! collects the driver's output with [`Driver::poll_actions`], and performs the resulting I/O.

use std::sync::atomic::Ordering::Relaxed;

use cluster::control::{HandOver, ToPeer, Trouble};
use cluster::forward::AttemptOutcome;
use raft::{Envelope, Event, Fetch, NodeId, Output, Persist, SnapshotTask, Time};
use state::command::{Action, Payload};

use super::Driver;
use crate::requests::forwarding::{Forward, Refused};
use crate::requests::job::ForwardId;
use crate::requests::local::integrity::{DigestReport, IntegrityFailure};
use crate::requests::local::{LocalState, Node, Now};
use crate::requests::transactions::task::Task;

/// The maximum amount by which a single tick advances the age of Pub/Sub messages.
const MAX_TICK_US: Time = 1_000_000;

impl Driver {
    /// Returns the deadline for the next turn, which begins with [`Driver::handle_timeout`] and
    /// [`Driver::work_in_background`].
    pub fn poll_timeout(&self) -> Time {
        let Driver { local, polls, writes, expiry, .. } = self;
        if local.has_more_to_apply() || self.continues_ahead {
            return 0;
        }
        let core = polls.waiters.held_until().unwrap_or_else(|| local.node.next_deadline());
        let next = core.min(polls.next_deadline(local, &self.forwarding));
        let timers = [
            self.executor.pacing.next_deadline(),
            self.pruning.next_deadline(),
            expiry.next_report(),
            self.mover.next_deadline(),
            self.reads.held.stalls_at(),
        ];
        let next = timers.into_iter().flatten().fold(next, Time::min);
        if local.awaits_snapshot {
            return next;
        }
        let background = [
            expiry.next_sweep(&local.keystore),
            self.reads.lists.next_deadline(),
            writes.admission.evictions.next_deadline().filter(|_| !local.blocks_writes()),
            (writes.long.is_due(&local.node) && !local.is_handing_over).then_some(0),
        ];
        background.into_iter().flatten().fold(next, Time::min)
    }

    /// Ticks the Raft core if its deadline has passed. On a leader, that is the case whenever there
    /// is something new to send to peers.
    pub fn handle_timeout(&mut self, now: Now) {
        if now.mono_us >= self.local.node.next_deadline() {
            self.local.node.tick(now.mono_us);
        }
    }

    /// Performs a slice of background work if any is due, such as sweeping the keystore or
    /// continuing listings.
    pub fn work_in_background(&mut self, now: Now) {
        self.advance_moves(now);
        self.advance_long_transactions(now);
        let local = &mut self.local;
        if local.awaits_snapshot || local.keystore.is_half_applied() {
            return;
        }
        self.expiry.sweep(now, &mut local.keystore);
        let reclaimed = local.keystore.take_reclaimed();
        // Every server frees dead items at its own pace, so only the leader counts them.
        if local.node.is_leader() {
            local.telemetry.count_reclaimed(reclaimed);
        }
        let pauses = self.executor.pacing.has_active_clients(now.mono_us);
        self.reads.lists.tick(now, &mut local.keystore, pauses);
        if let Some(verdict) = local.integrity.poll_digest(&local.node, &mut local.keystore) {
            local.propose_internal(now, verdict);
        }
    }

    /// Performs all periodic work. This scans every waiting batch, so it should be called only a
    /// few times a second.
    pub fn handle_tick(&mut self, now: Now) {
        self.handle_timeout(now);
        self.expire(now);
        if let Some(batch) = self.in_doubt.long_settlement.take() {
            self.handle_client(now, batch);
        }

        // Advance the cluster time, and propose the internal entries that are due.
        let local = &mut self.local;
        let (clock, context) = local.clock();
        let time_ms = clock.tick(now, context);
        local.keystore.set_estimated_time(time_ms);
        local.follow_clocks(now);
        if self.expiry.tick(now, &local.node, &local.keystore) {
            local.propose_internal(now, Action::Clock);
        }
        if let Some(check) = local.integrity.tick(now, &local.node) {
            local.propose_internal(now, check);
        }
        local.keystore.check_for_mergeable_partitions();
        let elapsed_us =
            now.mono_us.saturating_sub(std::mem::replace(&mut self.ticked_at, now.mono_us));
        // Do not age messages while there is no leader or this machine is stalled, because client
        // ports cannot fetch them then.
        if local.node.leader().is_some() {
            local.keystore.age_messages(elapsed_us.min(MAX_TICK_US) / 1000);
        }
        self.work_in_background(now);
        let LocalState { node, keystore, telemetry, process, .. } = &mut self.local;

        // Defragment on request or when enough memory is wasted. Items cannot be moved while a
        // checkpoint shares them.
        if !keystore.is_defragmenting()
            && !process.counters.is_checkpointing()
            && (telemetry.wants_purge.swap(false, Relaxed)
                || self.defragmenter.is_due(
                    now.mono(),
                    keystore.memory_bytes(),
                    process.counters.resident_bytes(),
                ))
        {
            keystore.defragment();
        }

        telemetry.defragmenting.tick(now, keystore.is_defragmenting());
        telemetry.checkpointing.tick(now, process.counters.is_checkpointing());
        telemetry.over_limit.tick(
            now,
            keystore.limits().memory_bytes.is_some_and(|limit| keystore.memory_bytes() > limit),
        );
        keystore.survey_longest();
        self.forwarding.unpark |= !self.forwarding.parked.is_empty();
        telemetry.peak_memory_bytes = telemetry.peak_memory_bytes.max(keystore.memory_bytes());
        if let Some(dump) = &mut *telemetry.saves.dump() {
            dump.save = keystore.settings().parameter("save").map(str::to_owned);
            dump.appendonly = keystore
                .settings()
                .parameter("appendonly")
                .map(|it| it == "yes")
                .or(dump.appendonly);
            dump.features = keystore.features();
            dump.writes = telemetry.counts.writes();
            dump.is_follower = node.leader().is_some_and(|leader| leader != node.id());
        }
        telemetry.hot_keys.tick(now.mono().as_secs());
        telemetry.recent.tick(now.mono_us, node.commit(), keystore);
        let waits = node.is_leader() && node.last_index() > node.commit();
        telemetry.recent.track_commit_stall(waits.then(|| node.commit()));
    }

    /// Advances the long write in progress, if any. Once it no longer blocks other writes, resumes
    /// the work that waited for it.
    #[inline]
    pub(crate) fn advance_long_transactions(&mut self, now: Now) {
        if self.reads.long.is_running() {
            self.local.note_progress(now);
        } else if self.writes.long.is_idle() {
            return;
        }
        let step = self.writes.long.advance(now, &mut self.local, &mut self.writes.proposals);
        self.dispatch(now, step);
        if !self.local.blocks_writes() {
            // Run these first, or a stream of long writes would starve them.
            self.evict(now);
            self.propose_own_transactions(now);
            for job in std::mem::take(&mut self.writes.long.blocked) {
                self.route(now, job);
            }
        }
    }

    /// Continues to move slots, if this shard has any to move.
    #[inline]
    pub(super) fn advance_moves(&mut self, now: Now) {
        self.run_ahead_if_wanted(now);
        let Driver { local, executor, forwarding, polls, mover, .. } = self;
        if mover.has_lost_slots(local) {
            // End the polls of blocked commands. They poll again, and a command whose keys have
            // moved to another shard is then redirected.
            polls.waiters.return_to_senders(now, local, forwarding);
        }
        mover.advance(now, local, executor);
    }

    /// Runs the server's own housekeeping. It removes expired hash fields, requests scheduled
    /// saves, and drops the subscriptions of dead client ports. It also settles the pops that are
    /// *in doubt*, whose delivery to a client was never acknowledged. Work that falls due during a
    /// long write is postponed until that write ends.
    #[inline]
    pub(super) fn propose_own_transactions(&mut self, now: Now) {
        // Each step may propose an entry, and the next one needs the state after it.
        self.run_ahead_if_wanted(now);
        self.pruning.prune(now, &mut self.local, &mut self.executor);
        if !self.local.blocks_writes() {
            self.reads.saves.request_scheduled(&mut self.local);
            self.run_ahead_if_wanted(now);
            self.polls.channels.tick(now, &mut self.local, &mut self.executor);
            self.run_ahead_if_wanted(now);
            self.in_doubt.tick(now, &mut self.local, &mut self.executor);
        }
    }

    /// Executes the rest of the log if a component has recently needed the state at its end.
    #[inline]
    fn run_ahead_if_wanted(&mut self, now: Now) {
        if self.local.is_state_wanted(now) {
            self.undo_if_deposed();
            self.engine().run_ahead(now);
        }
    }

    /// Continues evicting, against the state at the end of the log.
    #[inline]
    fn evict(&mut self, now: Now) {
        if self.local.keystore.limits().memory_bytes.is_some() {
            self.undo_if_deposed();
            self.engine().run_ahead(now);
        }
        self.writes.admission.evictions.evict(now, &mut self.local);
    }

    /// Collects the output of this turn into `actions`. `watch` observes the Raft core and its
    /// output, for example to check invariants.
    pub fn poll_actions(
        &mut self,
        now: Now,
        actions: &mut Actions,
        watch: impl FnOnce(&Node, &Output<Payload>),
    ) {
        if self.local.integrity.has_failed() && self.local.node.is_leader() {
            // This fails if there is no candidate, but the control loop stops serving either way.
            let _ = self.local.transfer(now, None, HandOver::Trouble(Trouble::DataDiffer));
        }

        // First do the work that can add to the Raft core's output. That includes the batches that
        // were parked while they could not be sent to a leader.
        self.local.leave_outdated_format(now);
        if std::mem::take(&mut self.forwarding.unpark) && self.local.node.leader().is_some() {
            for job in self.forwarding.parked.take_all() {
                self.route(now, job);
            }
        }
        if !self.polls.waiters.is_empty() {
            self.polls.waiters.serve(now, &self.local, &mut self.forwarding);
        }
        self.evict(now);
        self.reads.request_read_index(now, &mut self.local.node);

        // While the disk cannot accept another batch, the Raft core holds that batch back. It also
        // holds back any output that must not be acted on before the batch is written.
        self.output.persist = actions.persist.take();
        self.output.holds_batch = actions.log_is_busy;
        if !self.polls.waiters.hold_output(now, &self.local.node) {
            self.local.node.take_output(now.mono_us, &mut self.output);
            watch(&self.local.node, &self.output);
        }
        if self.local.clock.is_query_due(now, &self.local.node) {
            let (clock, context) = self.local.clock();
            clock.query_peers(now, context, &mut actions.peer_messages);
        }

        // Distribute the output: I/O goes to the control loop, and committed entries and read
        // results go to the driver's own components.
        let output = &mut self.output;
        actions.send.append(&mut output.send);
        actions.persist = output.persist.take();
        actions.fetch.append(&mut output.fetch);
        actions.snapshots.append(&mut output.snapshots);
        self.local.committed.append(&mut output.committed);
        for ready in output.reads.drain(..) {
            self.writes.unlogged.confirmed(ready.request);
            self.reads.confirmed(ready.request, ready.index);
        }
        actions.confirm.append(&mut self.reads.mandates.confirmed);
        self.handle_raft_events(now, actions);
        for request in std::mem::take(&mut self.output.reads_failed) {
            let jobs = self.reads.failed(request);
            self.forwarding.attempts_ended(now, &self.local, jobs, AttemptOutcome::NotExecuted);
        }
        self.forwarding.flush(&mut actions.forward, &mut actions.refuse);
        if let Some(failure) = self.local.integrity.flush(&mut actions.digests) {
            actions.integrity_failure.get_or_insert(failure);
        }
        actions.tasks.append(&mut self.executor.tasks);
    }

    /// Processes the Raft events of this turn.
    fn handle_raft_events(&mut self, now: Now, actions: &mut Actions) {
        let local = &mut self.local;
        actions.changed |= std::mem::take(&mut local.telemetry.succession.has_unreported_transfer);
        let mut new_leader = None;
        for event in self.output.events.drain(..) {
            match event {
                Event::Role { role, term, leader } => {
                    local.telemetry.roles.note(now, role, term, leader);
                    local.telemetry.succession.note(now, &local.node, role, leader);
                    actions.changed = true;
                    self.forwarding.unpark |= leader.is_some();
                    new_leader = leader.or(new_leader);
                    local.keystore.forget_victims();
                    local.obstacles.cut_off.record_role(now, &local.node, (role, term, leader));
                }
                Event::Membership { index, membership } => {
                    tracing::info!(
                        index,
                        voters = ?membership.voters().map(|id| id.0).collect::<Vec<_>>(),
                        members = membership.members.len(),
                        "membership"
                    );
                    actions.changed = true;
                }
                Event::Truncated { from } => tracing::info!(from, "log suffix replaced"),
                Event::FloorReached { last } => {
                    tracing::info!(
                        index = last.index,
                        term = last.term,
                        "the lost entries have been recovered"
                    );
                    actions.changed = true;
                }
                Event::Rejected { from, why: raft::COMMITTED_DIFFERS } => {
                    actions.contradicted_by = Some(from);
                }
                Event::Rejected { from, why } => {
                    tracing::warn!(from = from.0, why, "rejected a message from a peer");
                }
            }
        }
        if let Some(leader) = new_leader {
            self.writes.admission.activity.note_leading(now, &local.node, &local.keystore);
            self.follow_leader(now, leader);
        }
    }

    /// Returns whether this turn should call [`Driver::poll_actions`] again. Returns `false` if
    /// entries remain to be applied, because the next turn then follows immediately and handles new
    /// inputs first. Output that waits for the disk to accept the current batch does not count.
    pub fn wants_poll(&self, actions: &Actions) -> bool {
        let core_has_output = match actions.persist.is_some() || actions.log_is_busy {
            _ if self.polls.waiters.held_until().is_some() => false,
            true => self.local.node.has_output_except_batch(),
            false => self.local.node.has_output(),
        };
        let others_have_output =
            || self.forwarding.has_output() || self.local.integrity.has_output();
        !self.local.has_more_to_apply()
            && (core_has_output || others_have_output() || !self.executor.tasks.is_empty())
    }

    /// Ends the turn and records the background work that it did.
    pub fn end_turn(&mut self) {
        self.last_work = self.local.keystore.end_turn();
        self.executor.pacing.end_turn();
        self.local.ahead.is_blocked = false;
        self.continues_ahead = std::mem::take(&mut self.local.ahead.needs_next_turn);
    }
}

/// The work that the driver asks the control loop to perform.
#[derive(Debug, Default)]
pub struct Actions {
    /// Set by the control loop while the log-file cannot accept another batch.
    pub log_is_busy: bool,
    /// Raft messages that may be sent immediately.
    pub send: Vec<Envelope<Payload>>,
    /// A batch to append to the log-file. Call `handle_synced` once it is durable.
    pub persist: Option<Persist<Payload>>,
    /// Batches to forward to the leader.
    pub forward: Vec<Forward>,
    /// Rejections to send to the forwarders of batches that this server did not execute.
    pub refuse: Vec<Refused>,
    /// The questions from load balancers that this server answers by confirming their mandate, that
    /// is, the leader's term and the voters.
    pub confirm: Vec<ForwardId>,
    /// Clock queries to send to peers.
    pub peer_messages: Vec<(NodeId, ToPeer)>,
    /// Entries to read from the log-file and pass to the core.
    pub fetch: Vec<Fetch>,
    /// Long transactions, each to be run on a thread. Pass each result to `handle_task_result`.
    pub tasks: Vec<Task>,
    /// Snapshot chunks to read or write.
    pub snapshots: Vec<SnapshotTask>,
    /// This server's digests from integrity checks, to send to the leader.
    pub digests: Vec<(NodeId, DigestReport)>,
    /// Set if this server's keystore differs from the majority's. The server must stop serving and
    /// refetch the data from the others.
    pub integrity_failure: Option<IntegrityFailure>,
    /// Set to a leader whose log contradicts entries committed here. This server must stop serving.
    pub contradicted_by: Option<NodeId>,
    /// Whether the role, the leader or the membership changed, or this leader began a transfer.
    pub changed: bool,
}
