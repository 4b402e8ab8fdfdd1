//! Batches whose writes are in this server's log and waiting to be committed.
//!
//! A batch is answered as its entries are executed, which on a leader is usually before they are
//! committed. The replies stay in the batch until then. They are withdrawn if the batch has to leave
//! earlier, or if the leader is deposed.
//!
//! An entry is known not to have been executed only once another entry is *committed* at its index,
//! or an entry of a later term is committed before it. Truncation of this server's log proves
//! nothing, because another replica may still have the entry, win an election, and commit it.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;
use frontend::Wait;
use model::item::Stamp;
use raft::{Entry, Index, Term};
use state::command::{Command, MAX_STAMP_BYTES, Payload};

use crate::requests::job::{Job, JobMark, Jobs};
use crate::requests::local::{Node, Now};

/// Entries are encoded into buffers of this size, and their payloads share them.
const ENCODE_CHUNK_BYTES: usize = 64 * 1024;

/// The number of recent syncs to remember. Most entries are applied right after the sync that
/// covers them.
const MAX_RECENT_SYNCS: usize = 16;

/// The waiting batches, in ascending index order. A batch's entries are consecutive, because they
/// are proposed together.
#[derive(Default)]
pub(crate) struct Proposals {
    waiting: VecDeque<Proposed>,
    /// A lower bound on the terms of the waiting batches.
    min_term: Term,
    /// The progress of a batch before each uncommitted entry that has answered it, in index order.
    marks: VecDeque<(Index, JobMark)>,
    /// The batches whose entries are all committed and answered.
    finished: Jobs,
    /// The index and time of the most recent syncs of the log-file.
    synced: VecDeque<(Index, Duration)>,
    /// The buffer for encoding. Payloads are slices of it.
    buffer: BytesMut,
}

/// The range of log entries that belongs to a batch.
#[derive(Clone, Copy)]
pub(crate) struct Span {
    pub(crate) first: Index,
    pub(crate) last: Index,
    pub(crate) term: Term,
}

struct Proposed {
    span: Span,
    /// The batch has the replies of its entries up to this index.
    answered: Index,
    /// The batch, or `None` once it was answered in some other way.
    job: Option<Box<Job>>,
}

impl Proposals {
    /// Proposes the batch's writes before the position `end`. Returns the batch if the core accepts
    /// none of them. The writes that are not proposed now follow once the others are applied.
    pub(crate) fn propose(
        &mut self,
        now: Now,
        node: &mut Node,
        stamp: Stamp,
        job: Box<Job>,
        end: usize,
    ) -> Option<Box<Job>> {
        let mut span = None;
        let mut reads = Vec::new();
        let mut next = job.after_last_write();
        for (position, operation) in job.writes().take_while(|(at, _)| *at < end) {
            let mut command =
                Command::write(stamp, job.request_id_at(position), operation.borrowed());

            // Log the keys of the reads before this write, so that every server retains their
            // items for a retry (`reads/retained.rs`).
            if next < position && command.id.is_some() {
                reads.clear();
                job.pack_reads(next..position, &mut reads);
                command.reads = &reads;
            }
            next = position + 1;
            let payload = match job.batch.encoded.get(position) {
                Some(encoded) => self.payload(encoded.len(), |out| {
                    command.encode_stamp(out);
                    out.extend_from_slice(encoded);
                }),
                None => self.payload(operation.encoded_bytes(), |out| command.encode(out)),
            };
            let Ok((index, term)) = node.propose(now.mono_us, payload) else { break };
            span.get_or_insert(Span { first: index, last: index, term }).last = index;
        }
        let Some(span) = span else { return Some(job) };
        self.wait(now, span, span.first - 1, job);
        None
    }

    /// Keeps a batch until the entries that were just proposed for it are applied. It already has
    /// the replies of those up to the index `answered`.
    #[inline(always)]
    pub(crate) fn wait(&mut self, now: Now, span: Span, answered: Index, mut job: Box<Job>) {
        job.waits.begin(Wait::Majority, now.mono());
        // The new batch does not always go last. Batches from an earlier term may have higher
        // indexes, because their entries were truncated here but can still be committed.
        let before = self.waiting.iter().rposition(|waiting| waiting.span.first < span.first);
        let at = before.map_or(0, |before| before + 1);
        self.waiting.insert(at, Proposed { span, answered, job: Some(job) });
    }

    /// Builds an entry's payload. `encode` must append a stamp and an operation of
    /// `operation_bytes` bytes.
    pub(crate) fn payload(
        &mut self,
        operation_bytes: usize,
        encode: impl FnOnce(&mut BytesMut),
    ) -> Payload {
        let bytes = MAX_STAMP_BYTES + operation_bytes;
        if self.buffer.capacity() < bytes {
            self.buffer = BytesMut::with_capacity(ENCODE_CHUNK_BYTES.max(bytes));
        }
        encode(&mut self.buffer);
        Payload(self.buffer.split().freeze())
    }

    /// Records that this server's log is durable up to `index`.
    pub(crate) fn synced(&mut self, now: Now, index: Index) {
        if self.synced.len() == MAX_RECENT_SYNCS {
            self.synced.pop_front();
        }
        self.synced.push_back((index, now.mono()));
    }

    /// Removes and returns the next batch that is lost now that `entry` is committed. A batch is
    /// lost if it waited for a different entry at this index, or for an entry of an earlier term.
    /// Its remaining entries can never be committed, so their writes were not executed.
    pub(crate) fn take_lost(&mut self, entry: &Entry<Payload>) -> Option<Box<Job>> {
        // First find the batches of earlier terms, wherever they are in the queue.
        while self.min_term < entry.term {
            match self.waiting.iter().position(|it| it.span.term < entry.term) {
                Some(at) => {
                    if let Some(job) = self.waiting.remove(at)?.job {
                        return Some(resumable(job));
                    }
                }
                None => self.min_term = entry.term,
            }
        }

        // Then those at the front that the log has reached, unless this is their own entry.
        loop {
            let front = self.waiting.front()?;
            let is_its_own = entry.index <= front.span.last && entry.term == front.span.term;
            if entry.index < front.span.first || is_its_own {
                return None;
            }
            if let Some(job) = self.waiting.pop_front()?.job {
                return Some(resumable(job));
            }
        }
    }

    /// Returns the place in `waiting` of the batch that `entry` belongs to. All
    /// [lost](Proposals::take_lost) batches must be removed first.
    #[inline]
    fn place_of(&self, entry: &Entry<Payload>) -> Option<usize> {
        let has_entry = |at: &usize| {
            self.waiting.get(*at).is_some_and(|Proposed { span, .. }| {
                span.term == entry.term && (span.first..=span.last).contains(&entry.index)
            })
        };
        let later = || self.waiting.partition_point(|it| it.span.last < entry.index);
        Some(0).filter(has_entry).or_else(|| Some(later()).filter(has_entry))
    }

    /// Returns the batch that `entry` belongs to, if it is still waiting.
    pub(crate) fn job_of(&self, entry: &Entry<Payload>) -> Option<&Job> {
        self.waiting[self.place_of(entry)?].job.as_deref()
    }

    /// Lends out the batch that `entry` has yet to answer, together with its place for
    /// [`Proposals::give_back`]. After a rewind, an entry is executed again but answers nothing.
    #[inline]
    pub(crate) fn lend(&mut self, entry: &Entry<Payload>) -> Option<(usize, Box<Job>)> {
        let place = self.place_of(entry)?;
        let proposed = Some(&mut self.waiting[place]).filter(|it| it.answered < entry.index)?;
        Some((place, proposed.job.take()?))
    }

    /// Takes back a [lent](Proposals::lend) batch, which has the replies up to the entry `answered`.
    #[inline]
    pub(crate) fn give_back(&mut self, place: usize, answered: Index, job: Box<Job>) {
        let proposed = &mut self.waiting[place];
        (proposed.answered, proposed.job) = (answered, Some(job));
    }

    /// Records the progress of `job` before the uncommitted entry at `index` answers it.
    #[inline]
    pub(crate) fn mark(&mut self, index: Index, job: &Job) {
        self.marks.push_back((index, job.mark()));
    }

    /// Records that the entries up to `index` are both executed and committed.
    #[inline]
    pub(crate) fn applied(&mut self, index: Index) {
        while self.marks.pop_front_if(|(marked, _)| *marked <= index).is_some() {}
        while let Some(done) = self.waiting.pop_front_if(|front| front.span.last <= index) {
            let Some(mut job) = done.job else { continue };
            assert_eq!(done.answered, done.span.last, "an executed entry has answered its batch");

            // For the latency statistics, find the first sync that covered the last entry.
            let covering = self.synced.iter().rev().take_while(|(at, _)| *at >= done.span.last);
            if let Some((_, time)) = covering.last() {
                job.waits.synced(*time);
            }
            self.finished.push_back(job);
        }
    }

    /// Removes and returns the next batch whose entries are all applied.
    #[inline]
    pub(crate) fn take_finished(&mut self) -> Option<Box<Job>> {
        self.finished.pop_front()
    }

    /// Withdraws all replies that uncommitted entries have given. The batches keep waiting, because
    /// the next leader may still commit those entries.
    pub(crate) fn withdraw_replies(&mut self) {
        self.waiting.iter_mut().for_each(|proposed| proposed.withdraw_replies(&self.marks));
        self.marks.clear();
    }

    /// Removes and returns all matching batches, without the replies of uncommitted entries.
    /// `matches` receives the index of a batch's last entry. The entries may still be committed.
    pub(crate) fn take_if(&mut self, matches: impl Fn(Index, &Job) -> bool) -> Jobs {
        let mut taken = Jobs::new();
        for proposed in &mut self.waiting {
            // Whether a batch has writes left depends on its cursor, so ask about the batch as it
            // would be returned.
            let Some(job) = &mut proposed.job else { continue };
            let mark = first_mark(&self.marks, proposed.span, proposed.answered);
            if job.as_of(mark.map(|(_, mark)| mark), |job| matches(proposed.span.last, job)) {
                proposed.withdraw_replies(&self.marks);
                taken.extend(proposed.job.take().map(resumable));
            }
        }
        taken
    }

    /// Removes and returns all batches whose first entry is at or before `index`. None of them may
    /// have replies from uncommitted entries.
    pub(crate) fn take_up_to(&mut self, index: Index) -> Jobs {
        let count = self.waiting.partition_point(|waiting| waiting.span.first <= index);
        self.waiting.drain(..count).filter_map(|proposed| proposed.job.map(resumable)).collect()
    }

    /// Returns the number of batches with undecided entries.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Returns whether no client is waiting for any of these batches.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.iter().all(|proposed| proposed.job.is_none())
    }
}

impl Proposed {
    /// Withdraws the replies that uncommitted entries have given.
    fn withdraw_replies(&mut self, marks: &VecDeque<(Index, JobMark)>) {
        if let Some((index, mark)) = first_mark(marks, self.span, self.answered) {
            self.job.iter_mut().for_each(|job| job.rewind(mark));
            self.answered = index - 1;
        }
    }
}

/// Returns the first uncommitted entry of `span` that has answered its batch, and the batch's
/// progress before that entry. The batch has the replies up to the entry `answered`.
fn first_mark(
    marks: &VecDeque<(Index, JobMark)>,
    span: Span,
    answered: Index,
) -> Option<(Index, JobMark)> {
    let first = marks.partition_point(|(index, _)| *index < span.first);
    marks.get(first).copied().filter(|(index, _)| *index <= answered)
}

/// Prepares a batch that no longer waits for its entries for another attempt.
fn resumable(mut job: Box<Job>) -> Box<Job> {
    job.has_lost_session = false;
    job
}
