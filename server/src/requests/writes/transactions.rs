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
use model::response::Prefetcher;
use model::response::refusal::Refusal;
use model::settings::Class;
use model::transaction::{Done, Facts, Needs, OUT_OF_MEMORY, REPLY_TOO_LARGE, Transaction};
use model::version::TRANSACTIONS;
use state::command::{Action, Command, RequestId};
use state::keystore::View;
use state::keystore::sessions::Known;

use super::proposals::{Cost, Span};
use crate::requests::job::Job;
use crate::requests::job::early_reads::LoggedReads;
use crate::requests::job::prefetch::decode;
use crate::requests::transactions::task::is_large_read;
use crate::requests::{Driver, Now};

/// A batch that still has to wait this long before its deadline is refused as not executed.
/// Otherwise, its outcome would count as unknown.
const LAST_MOMENT: Duration = Duration::from_millis(300);

/// Transactions wait while the lookahead has more memory.
const MOST_LOOKAHEAD_BYTES: u64 = 64 * 1024 * 1024;

/// The entries that a batch has got in one go.
#[derive(Default)]
struct Proposed {
    span: Option<Span>,
    cost: Cost,
    /// The position behind their last transaction.
    end: usize,
}

/// Why it has got no more.
enum Stop {
    /// All are proposed, or the next has to wait for its turn.
    Enough,
    /// Too much is uncommitted, or leadership moves.
    Refused,
    /// The next only reads, and its reply stays out of the log.
    LargeRead,
    /// The one at this position needs a thread.
    Long(usize),
}

impl Job {
    /// Whether its next entry is that of a transaction.
    pub(crate) fn proposes_transactions(&self) -> bool {
        self.has_transactions
            && self.entries().next().is_some_and(|(_, it)| it.transaction().is_some())
    }
}

impl Driver {
    /// Proposes the next transactions of the batch. Those that have to wait follow when the last of
    /// these is answered.
    pub(crate) fn propose_transactions(&mut self, now: Now, stamp: Stamp, mut job: Box<Job>) {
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
        job.encoded_reply = None;
        let end = job.plan_entries();
        let mut proposed = Proposed { end: job.cursor, ..Proposed::default() };
        let stop = self.propose_each(now, stamp, (&job, end), &mut proposed);
        job.log_reads(job.cursor..proposed.end);
        if self.transactions.pacing.next().is_some() {
            self.note_progress(now);
        }
        if let Some(span) = proposed.span {
            return self.proposals.wait(now, span, job, proposed.cost);
        }
        match stop {
            Stop::Refused => self.ended(now, job, Ended::NotExecuted),
            Stop::LargeRead => {
                job.leave_writes();
                self.route(now, job);
            }
            Stop::Long(position) if self.look_ahead() => {
                self.begin_long_write(now, stamp, job, position);
            }
            Stop::Long(_) | Stop::Enough => self.defer(now, job),
        }
    }

    /// Runs and proposes the transactions of a batch before `end`, as far as that goes now.
    #[inline]
    fn propose_each(
        &mut self,
        now: Now,
        stamp: Stamp,
        (job, end): (&Job, usize),
        proposed: &mut Proposed,
    ) -> Stop {
        // If one entry is outdated, all later ones of the batch must be, so all have a guard or none.
        // The memory limit needs the sizes of what they replace.
        let is_guarded = self.keystore.limits().memory_bytes.is_some()
            || self.notifications_need_state()
            || job.to_propose(end).any(|(_, transaction)| transaction.needs().state);
        let mut reads = LoggedReads::default();
        let (mut reply_bytes, mut net_growth) = (0, 0);
        let mut prefetcher =
            Prefetcher::new(job.transactions().filter_map(Transaction::likely_key));
        for (position, transaction) in job.to_propose(end) {
            let Needs { interpreter, .. } = transaction.needs();
            let may_run = reply_bytes <= REPLY_PART_BYTES
                && self.transactions.pacing.allows(now.mono_us, interpreter)
                && (!is_guarded || self.look_ahead());
            if !may_run {
                break;
            }
            if is_guarded && end > job.cursor + 1 {
                prefetcher.step(&self.keystore);
            }
            let mut done = self.run(transaction, stamp, is_guarded);
            if !reads.admit(transaction, &done) {
                return Stop::LargeRead;
            }
            let is_long = done.is_unfinished || (is_large_read(&done) && !job.attempt.is_exposed());
            if is_long && !self.is_repeat(stamp, job.id_of(position)) {
                return Stop::Long(position);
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
            self.waiters.note(&command.action);
            let encode = |out: &mut BytesMut| command.encode(out);
            let payload = self.proposals.payload(effects.encoded_bytes(), encode);
            reply.shrink_to(REPLY_PART_BYTES);
            let Ok((index, term)) = self.node.propose(now.mono_us, payload) else {
                return Stop::Refused;
            };
            proposed.span.get_or_insert(Span { first: index, last: index, term }).last = index;
            proposed.cost.growth += growth.max(0).unsigned_abs();
            proposed.end = position + 1;
            // Only this batch may count on what it frees: its guards fail together.
            net_growth += growth;
            reply_bytes += done.reply.bytes();
        }
        Stop::Enough
    }

    /// Whether even a plain `SET` must see the proposed entries: to tell whether its key is new, or
    /// because an earlier leader may have acknowledged a change of `notify-keyspace-events` in them.
    #[inline]
    fn notifications_need_state(&self) -> bool {
        self.keystore.keyspace_events().has(Class::New)
            || self.node.least_term_at(self.keystore.applied()) != self.node.term()
    }

    /// Whether this write has taken effect. Its entry will be skipped then, whatever that holds.
    fn is_repeat(&self, stamp: Stamp, id: Option<RequestId>) -> bool {
        let known = id.map(|id| self.keystore.look_up(id, stamp));
        matches!(known, Some(Known::Applied(_)))
    }

    /// Keeps a batch until the next turn.
    pub(crate) fn defer(&mut self, now: Now, job: Box<Job>) {
        let last_moment = LAST_MOMENT.min(job.batch.time_limit() / 4);
        match now.mono() + last_moment < self.forwarding.progress.deadline_of(&job) {
            true => self.reads.await_time(job),
            false => self.refuse_busy(now, job),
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
    pub(crate) fn look_ahead(&mut self) -> bool {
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
            // A series is too large to be held twice.
            if command.is_some_and(|it| matches!(it.action, Action::Part(part) if part.is_last)) {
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
        if self.admit_growth(now, (growth, done.needs_room), earlier) {
            return growth;
        }
        done.abort(OUT_OF_MEMORY);
        0
    }

    /// Makes room for so many bytes, or counts the refusal. Without [`Done::needs_room`], there is none.
    pub(super) fn admit_growth(
        &mut self,
        now: Now,
        (growth, needs_room): (i64, bool),
        earlier: i64,
    ) -> bool {
        let under_way = self.proposals.cost().growth.cast_signed() + earlier;
        let has_room = self.keystore.limits().memory_bytes.is_none()
            || self.admission.admit_effects(&mut self.keystore, growth, under_way)
            || !needs_room;
        if !has_room {
            self.telemetry.counts.add(Counted::StoreNoMemory, 1);
            self.telemetry.recent.refused(now.mono_us, &self.keystore);
        }
        has_room
    }
}
