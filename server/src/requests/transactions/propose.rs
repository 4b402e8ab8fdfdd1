//! The leader runs the transactions of a batch one after the other, and proposes an entry for each.
//!
//! Each gets an entry, even one without effects, or one that the memory limit refuses. So its reply
//! is committed, and a repeat gets the same one.

use std::time::Duration;

use bytes::BytesMut;
use common::cluster::forward::Ended;
use common::telemetry::counts::Counted;
use model::limits::REPLY_PART_BYTES;
use model::operation::Stamp;
use model::refusal::Refusal;
use model::transaction::{Done, Facts, Needs, OUT_OF_MEMORY, REPLY_TOO_LARGE};
use model::version::TRANSACTIONS;
use state::command::{Action, Command};
use state::keystore::View;

use crate::requests::job::Job;
use crate::requests::prefetch::decode;
use crate::requests::proposals::{Cost, Span};
use crate::requests::reads::early::logged::LoggedReads;
use crate::requests::{Driver, Now};

/// A batch that still has to wait this long before its deadline is refused as not executed.
/// Otherwise, its outcome would count as unknown.
const LAST_MOMENT: Duration = Duration::from_millis(300);

/// Transactions wait while the lookahead has more memory.
const MOST_LOOKAHEAD_BYTES: u64 = 64 * 1024 * 1024;

impl Job {
    /// Whether its next entry is that of a transaction.
    pub(in crate::requests) fn proposes_transactions(&self) -> bool {
        self.has_transactions
            && self.entries().next().is_some_and(|(_, it)| it.transaction().is_some())
    }
}

impl Driver {
    /// Proposes the next transactions of the batch. Those that have to wait follow when the last of
    /// these is answered.
    pub(in crate::requests) fn propose_transactions(
        &mut self,
        now: Now,
        stamp: Stamp,
        mut job: Box<Job>,
    ) {
        if stamp.version < TRANSACTIONS {
            return self.await_upgrade(now, job);
        }
        if job.is_done_in_part() {
            // The replies so far leave, and the rest comes again with the whole time of a request.
            return job.leave_rest();
        }
        if job.cursor > 0 {
            self.note_progress(now);
        }
        let end = job.plan_entries();
        // If one entry is outdated, all later ones of the batch must be, so all have a guard or none.
        // The memory limit needs the sizes of what they replace.
        let is_guarded = self.keystore.limits().memory_bytes.is_some()
            || job.to_propose(end).any(|(_, transaction)| transaction.needs().state);
        let (mut span, mut cost, mut reply_bytes) = (None, Cost::default(), 0);
        let (mut is_refused, mut net_growth) = (false, 0);
        let (mut reads, mut proposed, mut reads_first) =
            (LoggedReads::default(), job.cursor, false);
        for (position, transaction) in job.to_propose(end) {
            let Needs { interpreter, .. } = transaction.needs();
            let may_run = reply_bytes <= REPLY_PART_BYTES
                && self.transactions.pacing.allows(now.mono_us, interpreter)
                && (!is_guarded || self.look_ahead());
            if !may_run {
                break;
            }
            let mut done = self.run(transaction, stamp, is_guarded);
            if !reads.admit(transaction, &done) {
                reads_first = true;
                break;
            }
            self.telemetry.counts.add_get(done.keys_read, done.hits);
            if reply_bytes + done.reply.bytes() > job.reply_room() {
                done.abort(REPLY_TOO_LARGE);
            }
            let growth = self.admit(now, stamp, &mut done, net_growth);
            let guard = is_guarded.then(|| self.transactions.lookahead.guard());
            let reply = &mut self.transactions.reply;
            reply.clear();
            done.reply.encode(reply);
            let effects = done.effects(guard, reply);
            let command = Command::new(stamp, job.id_of(position), Action::Effects(effects));
            let encode = |out: &mut BytesMut| command.encode(out);
            let payload = self.proposals.payload(effects.encoded_bytes(), encode);
            reply.shrink_to(REPLY_PART_BYTES);
            let Ok((index, term)) = self.node.propose(now.mono_us, payload) else {
                is_refused = true;
                break;
            };
            span.get_or_insert(Span { first: index, last: index, term }).last = index;
            // Only this batch may count on what it frees: its guards fail together.
            net_growth += growth;
            cost.growth += growth.max(0).unsigned_abs();
            reply_bytes += done.reply.bytes();
            proposed = position + 1;
        }
        job.log_reads(job.cursor..proposed);
        if self.transactions.pacing.next().is_some() {
            self.note_progress(now);
        }
        match span {
            Some(span) => self.proposals.wait(now, span, job, cost),
            // Too much is uncommitted, or leadership moves.
            None if is_refused => self.ended(now, job, Ended::NotExecuted),
            None if reads_first => {
                job.leave_writes();
                self.route(now, job);
            }
            None => self.defer(now, job),
        }
    }

    /// Keeps a batch until the next turn.
    pub(in crate::requests) fn defer(&mut self, now: Now, job: Box<Job>) {
        match now.mono() + LAST_MOMENT < self.forwarding.progress.deadline_of(&job) {
            true => self.reads.await_time(job),
            false => job.give_up(Refusal::Busy),
        }
    }

    /// Handles transactions while a member may not be able to read their entries. One that this
    /// leader has not met yet is given a moment.
    fn await_upgrade(&mut self, now: Now, mut job: Box<Job>) {
        let mut members = self.node.membership().members.keys();
        let may_come = members.all(|member| self.versions.may_share(*member, TRANSACTIONS));
        if job.attempt.is_exposed() || (may_come && now.mono() + LAST_MOMENT < job.deadline) {
            return self.defer(now, job);
        }
        job.refuse_writes(Refusal::NotUpgraded);
        self.route(now, job);
    }

    /// Brings the lookahead to the end of the log. Returns false if that has to wait until more is
    /// applied.
    fn look_ahead(&mut self) -> bool {
        let Driver { transactions, node, keystore, committed, .. } = self;
        let lookahead = &mut transactions.lookahead;
        if std::mem::replace(&mut transactions.term, node.term()) != node.term() {
            lookahead.clear();
        }
        lookahead.follow(keystore, MOST_LOOKAHEAD_BYTES);
        while lookahead.through() < node.last_index() && lookahead.bytes() <= MOST_LOOKAHEAD_BYTES {
            let index = lookahead.through() + 1;
            let Some(entry) = node.entry(index).or_else(|| committed.get(index)) else { break };
            let Ok(command) = decode(entry).transpose() else { break };
            // No guard notices if a write of an older format is skipped.
            if command.is_some_and(|command| command.version < TRANSACTIONS) {
                break;
            }
            lookahead.push(keystore, command.as_ref());
        }
        lookahead.through() == node.last_index()
    }

    /// Makes room for the effects, or drops them all. Returns by how much they make the keystore
    /// grow. `earlier` is that of the entries before them in their batch.
    fn admit(&mut self, now: Now, stamp: Stamp, done: &mut Done, earlier: i64) -> i64 {
        if self.keystore.limits().memory_bytes.is_none() {
            return 0;
        }
        let (keystore, lookahead) = (&self.keystore, Some(&self.transactions.lookahead));
        let view = View { keystore, lookahead, now: stamp, facts: &Facts::default };
        let growth = view.growth_by(&done.effects(None, &[]));
        let under_way = self.proposals.cost().growth.cast_signed() + earlier;
        if self.admission.admit_effects(&mut self.keystore, growth, under_way) {
            return growth;
        }
        done.abort(OUT_OF_MEMORY);
        self.telemetry.counts.add(Counted::StoreNoMemory, 1);
        self.telemetry.recent.refused(now.mono_us, &self.keystore);
        0
    }
}
