//! Applies committed entries, and sends the replies that waited for them.
//!
//! A leader has usually executed an entry by the time it is committed, so applying it only releases
//! what was held back. Any other entry is executed now.
//!
//! A `Job` is a batch of requests with its processing state. A *series* is one large write that
//! spans several entries.

use cluster::forward::{AttemptOutcome, Rejection};
use frontend::Batch;
use model::response::Refusal;
use raft::Entry;
use state::command::Payload;
use state::keystore::{Applied, PREFETCH_KEYS};

use super::Driver;
use crate::requests::job::{Job, Jobs, prefetch};
use crate::requests::local::{LocalState, Now};
use crate::requests::writes::engine::opened_session;

/// With this many entries to apply or batches to answer, it pays to flush outgoing messages first.
/// The flush takes less time than that work, and the peers can work in the meantime.
const FLUSH_THRESHOLD: usize = 8;

/// The maximum number of entries applied in one turn, however small they are.
const MAX_ENTRIES_PER_TURN: usize = 16 * 1024;

/// The reason why applying entries stops early.
enum StopReason {
    /// This turn has spent its budget.
    BudgetSpent,
    /// The previous entry swapped databases, so the precomputed key hashes are outdated.
    Swapped,
    Unreadable(String),
}

impl Driver {
    /// Returns whether [`Driver::apply`] has so much to do that outgoing messages should be flushed
    /// first.
    pub fn has_much_to_apply(&self) -> bool {
        self.local.committed.len() + self.reads.next_confirmed() >= FLUSH_THRESHOLD
    }

    /// Applies committed entries and sends the answers that are now due.
    pub fn apply(&mut self, now: Now) {
        self.undo_if_deposed();
        let before = self.local.keystore.applied();
        match self.local.keystore.is_half_applied() {
            true => self.apply_part(now),
            false => self.apply_committed(now),
        }
        let LocalState { node, keystore, ahead, .. } = &mut self.local;
        if keystore.applied() > before {
            ahead.is_blocked = false;
            self.writes.admission.activity.note_applied(now, node, keystore);
            self.reads.held.note_applied(now);
        }
        while let Some(job) = self.writes.proposals.take_finished() {
            self.finish_writes(now, job);
        }
        if !self.local.keystore.is_half_applied() {
            self.answer_due(now);
        }
    }

    /// If this server has run ahead as a leader and no longer is one, undoes the uncommitted entries
    /// and withdraws the replies that depend on them. The log may have other entries in their place.
    #[inline]
    pub(super) fn undo_if_deposed(&mut self) {
        if self.local.is_deposed() {
            self.undo_uncommitted();
        }
    }

    /// Undoes the uncommitted entries, and withdraws the replies that depend on them.
    #[cold]
    pub(super) fn undo_uncommitted(&mut self) {
        self.local.ahead = Default::default();
        self.local.keystore.rewind();
        self.writes.proposals.withdraw_replies();
        self.reads.recalled.forget_after(self.local.keystore.applied());
        self.deferred.append(&mut self.reads.held.take_if(|_| true));
    }

    fn apply_committed(&mut self, now: Now) {
        let mut entries = self.local.committed.take(max_entries_to_apply(&self.local));
        assert!(
            entries.is_empty() || !self.local.awaits_snapshot,
            "the Raft core must not return committed entries while a snapshot is being installed"
        );
        let executed = entries.partition_point(|it| it.index <= self.local.keystore.executed());
        if let Some(last) = entries[..executed].last() {
            self.local.keystore.commit(last.index);
            self.writes.proposals.applied(last.index);
        }
        let mut parts = entries[executed..].chunks(PREFETCH_KEYS);
        if let Err(StopReason::Unreadable(why)) =
            parts.try_for_each(|entries| self.apply_entries(now, entries))
        {
            self.local.committed.halt(why);
        }

        // Return the entries that were not applied to the queue.
        let applied = self.local.keystore.applied();
        entries.drain(..entries.partition_point(|entry| entry.index <= applied));
        if !entries.is_empty() {
            self.local.note_progress(now);
        }
        self.local.committed.reuse(entries);
    }

    /// Executes a group of committed entries, prefetching their items into the CPU cache together.
    ///
    /// # Errors
    /// Returns the reason why an entry, and therefore all later ones, cannot be applied now.
    fn apply_entries(&mut self, now: Now, entries: &[Entry<Payload>]) -> Result<(), StopReason> {
        let commands: Vec<_> = entries.iter().map(prefetch::decode).collect();
        let hashes = prefetch::of_writes(&self.local.keystore, &commands);
        for ((entry, command), hash) in entries.iter().zip(&commands).zip(hashes) {
            if let Some(Ok(command)) = command
                && !self.local.keystore.prepare(entry.index, command)
            {
                return Err(StopReason::BudgetSpent);
            }
            // Reroute the batches whose entries were overwritten in the log.
            while let Some(lost) = self.writes.proposals.take_lost(entry) {
                self.forwarding.retry(now, &self.local, lost);
                self.forwarding.unpark = true;
            }
            let command = match command {
                None => {
                    self.local.keystore.advance(entry.index);
                    continue;
                }
                Some(Ok(command)) => command,
                // An undecodable command must come from a newer release.
                Some(Err(error)) => {
                    if let Some((_, job)) = self.writes.proposals.lend(entry) {
                        job.abandon(Refusal::OutcomeUnknown);
                    }
                    return Err(StopReason::Unreadable(format!(
                        "entry {} of the log cannot be applied: {error}. Start this server with the \
                         newest program of its cluster. Its files are unharmed",
                        entry.index
                    )));
                }
            };
            if !self.engine().execute(now, entry, command, hash) {
                self.unfinished = Some(entry.clone());
                return Err(StopReason::BudgetSpent);
            }
            if let Some(session) = opened_session(command)
                && self.writes.proposals.job_of(entry).is_none()
            {
                self.forwarding.note_session(now, &self.local, session);
            }
            self.writes.proposals.applied(entry.index);
            if command.swaps_databases() {
                return Err(StopReason::Swapped);
            }
        }
        Ok(())
    }

    /// Applies the next part of a series. Nothing reads the keystore until the last part is applied.
    #[cold]
    fn apply_part(&mut self, now: Now) {
        self.local.note_progress(now);
        let applied = self.local.keystore.apply_next_part();
        if let Some(entry) = self.unfinished.take_if(|_| applied != Applied::Unfinished) {
            self.local.ahead.is_blocked = false;
            self.engine().end_series(now, &entry, applied);
            self.writes.proposals.applied(entry.index);
        }
    }

    /// Sends the replies of a batch whose entries are all applied, or continues with its remaining
    /// requests.
    #[inline]
    fn finish_writes(&mut self, now: Now, mut job: Box<Job>) {
        // The session that identifies the batch's writes has ended, and none of the remaining
        // requests were executed. Their sender opens a new session for them.
        if std::mem::take(&mut job.has_lost_session) {
            let how = AttemptOutcome::SessionUnknown;
            return match job.has_outlived_its_session() {
                true => job.finish_in_part(),
                false => self.forwarding.attempt_ended(now, &self.local, job, how),
            };
        }
        match job.forwarded.filter(|_| job.has_no_session()) {
            // Nothing was executed, so a forwarder that sent the batch only once can retry with
            // another session.
            Some(id) => self.forwarding.refuse(id, Rejection::SessionUnknown),
            None if job.cursor == job.batch.requests.len() => job.finish(),
            // Only part of the batch was proposed. Continue here, because a large batch would never
            // finish if the sender had to start over.
            None => self.route(now, job),
        }
    }

    /// Continues with the reads whose entries are committed. If commits have stalled, answers the
    /// others from the committed state.
    fn release_held_reads(&mut self, now: Now) {
        let applied = self.local.keystore.applied();
        for job in self.reads.held.take_committed(applied) {
            let step = self.end_read(now, job);
            self.dispatch(now, step);
        }
        if self.reads.held.stalls_at().is_some_and(|at| at <= now.mono_us) {
            self.local.ahead.stalled_at = Some(applied);
            self.local.keystore.rewind();
            let jobs = self.reads.held.take_if(|_| true);
            self.answer_confirmed(now, jobs);
        }
    }

    /// Serves everything that waits for the applied state: deferred batches, reads, polls and
    /// expiry.
    fn answer_due(&mut self, now: Now) {
        self.executor.pacing.wake(now.mono_us);
        if self.local.shard_layout().is_some() {
            self.advance_moves(now);
        }
        while let Some(job) = self.writes.unlogged.take_due(&self.local) {
            if job.remaining().is_empty() { job.finish() } else { self.route(now, job) }
        }
        if !self.reads.held.is_empty() {
            self.release_held_reads(now);
        }
        if !self.deferred.is_empty() {
            for job in std::mem::take(&mut self.deferred) {
                // The state that the read index referred to may have been released for a snapshot.
                match job.has_writes() || self.local.awaits_snapshot {
                    true => self.route(now, job),
                    false => self.answer_confirmed(now, Jobs::from([job])),
                }
            }
        }
        while let Some(jobs) = self.reads.take_confirmed(self.local.keystore.applied()) {
            self.answer_confirmed(now, jobs);
        }
        if self.local.keystore.is_preparing() && !self.local.awaits_snapshot {
            let jobs = self.reads.take_overtaking(&self.local);
            self.answer_confirmed(now, jobs);
        }
        if !self.polls.waiters.is_empty() {
            self.polls.waiters.serve(now, &self.local, &mut self.forwarding);
        }
        if self.polls.watches.len() > 0 {
            self.polls.watches.serve(now, &self.local);
            if self.polls.watches.needs_read(now, &self.local.node) {
                self.handle_client(now, Batch::detached(Vec::new()));
                self.reads.request_read_index(now, &mut self.local.node);
            }
        }
        self.propose_own_transactions(now);
        let Driver { local, polls, expiry, .. } = self;
        polls.channels.serve(now, local);
        polls.changes.serve(now, local);
        expiry.report_expiries(now, local);
        local.process.counters.set_replaced_bytes(local.keystore.replaced_bytes());
    }
}

/// Returns the maximum number of entries to apply at once.
///
/// Clients that wait for their replies move in lockstep. If the leader answered all of them before
/// reading new requests, the disks would be idle while it works, and it would be idle while they
/// work. The leader therefore answers half of the clients and proposes their next writes before
/// answering the rest.
fn max_entries_to_apply(local: &LocalState) -> usize {
    // No clients are waiting here for entries from earlier terms.
    if !local.node.is_leader() || !local.committed.begins_in(local.node.term()) {
        return MAX_ENTRIES_PER_TURN;
    }
    let waiting = local.node.last_index() - local.keystore.applied();
    (waiting as usize).div_ceil(2).clamp(2 * FLUSH_THRESHOLD, MAX_ENTRIES_PER_TURN)
}
