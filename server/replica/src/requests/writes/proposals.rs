//! Batches whose writes are in this server's log and waiting to be applied.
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

use crate::requests::job::{Job, Jobs};
use crate::requests::local::{Node, Now};

/// Entries are encoded into buffers of this size, and their payloads share them.
const ENCODE_CHUNK_BYTES: usize = 64 * 1024;

/// The number of recent syncs to remember. Most entries are applied right after the sync that
/// covers them.
const MAX_RECENT_SYNCS: usize = 16;

/// An upper bound on the memory and sessions that a batch's writes consume.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Cost {
    /// Growth of the keystore in bytes.
    pub(crate) growth: u64,
    /// The number of sessions opened.
    pub(crate) opened_sessions: usize,
}

/// The writes of a batch that are proposed now.
pub(crate) struct Admitted {
    pub(crate) cost: Cost,
    /// The writes from this position on wait until the others are applied.
    pub(crate) end: usize,
}

impl Admitted {
    /// Admits all writes of a batch, at this cost.
    pub(crate) fn all(cost: Cost) -> Self {
        Admitted { cost, end: usize::MAX }
    }
}

/// The waiting batches, in ascending index order. A batch's entries are consecutive, because they
/// are proposed together.
#[derive(Default)]
pub(crate) struct Proposals {
    waiting: VecDeque<Proposed>,
    /// A lower bound on the terms of the waiting batches.
    min_term: Term,
    /// The sum of the costs of all waiting batches.
    cost: Cost,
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
    cost: Cost,
    /// The batch, or `None` once it was answered in some other way.
    job: Option<Box<Job>>,
}

impl Proposals {
    /// Proposes the batch's admitted writes. Returns the batch if the core accepts none of them. If
    /// it accepts only some, the rest are proposed after the last of those is applied.
    pub(crate) fn propose(
        &mut self,
        now: Now,
        node: &mut Node,
        stamp: Stamp,
        job: Box<Job>,
        admitted: &Admitted,
    ) -> Option<Box<Job>> {
        let mut span = None;
        let mut reads = Vec::new();
        let mut next = job.after_last_write();
        for (position, operation) in job.writes().take_while(|(at, _)| *at < admitted.end) {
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
        self.wait(now, span, job, admitted.cost);
        None
    }

    /// Keeps a batch until the entries that were just proposed for it are applied.
    #[inline(always)]
    pub(crate) fn wait(&mut self, now: Now, span: Span, mut job: Box<Job>, cost: Cost) {
        job.waits.begin(Wait::Majority, now.mono());
        // The new batch does not always go last. Batches from an earlier term may have higher
        // indexes, because their entries were truncated here but can still be committed.
        let before = self.waiting.iter().rposition(|waiting| waiting.span.first < span.first);
        let at = before.map_or(0, |before| before + 1);
        self.waiting.insert(at, Proposed { span, cost, job: Some(job) });
        self.cost.growth += cost.growth;
        self.cost.opened_sessions += cost.opened_sessions;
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
                    if let Some(job) = self.remove(at)?.job {
                        return Some(job);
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
            if let Some(job) = self.pop_front()?.job {
                return Some(job);
            }
        }
    }

    /// Takes the batch that waits for this committed entry. All [lost](Proposals::take_lost)
    /// batches must be removed first.
    pub(crate) fn take(&mut self, entry: &Entry<Payload>) -> Option<Box<Job>> {
        let front = self.waiting.front_mut().filter(|front| entry.index >= front.span.first)?;
        let job = front.job.take();
        if job.is_none() && entry.index == front.span.last {
            self.pop_front();
        }
        job
    }

    /// Records that the entry at `index` was applied and answered for `job`, which was
    /// [taken](Proposals::take) for it. Returns the batch if this was its last entry.
    pub(crate) fn applied(&mut self, index: Index, mut job: Box<Job>) -> Option<Box<Job>> {
        match self.waiting.front_mut() {
            Some(front) if index < front.span.last => {
                front.job = Some(job);
                None
            }
            _ => {
                self.pop_front();

                // For the latency statistics, find the first sync that covered this entry.
                let covering = self.synced.iter().rev().take_while(|(synced, _)| *synced >= index);
                if let Some((_, time)) = covering.last() {
                    job.waits.synced(*time);
                }
                Some(job)
            }
        }
    }

    /// Like [`Proposals::applied`], but for a batch that no longer waits for its later entries.
    pub(crate) fn abandon(&mut self, index: Index) {
        if self.waiting.front().is_some_and(|front| front.span.last == index) {
            self.pop_front();
        }
    }

    /// Removes and returns all matching batches. `matches` receives the index of a batch's last
    /// entry. The entries may still be committed.
    pub(crate) fn take_if(&mut self, matches: impl Fn(Index, &Job) -> bool) -> Jobs {
        let mut taken = Jobs::new();
        for Proposed { span, job, .. } in &mut self.waiting {
            taken.extend(job.take_if(|job| matches(span.last, job)));
        }
        taken
    }

    /// Removes and returns all batches whose first entry is at or before `index`.
    pub(crate) fn take_up_to(&mut self, index: Index) -> Jobs {
        let count = self.waiting.partition_point(|waiting| waiting.span.first <= index);
        (0..count).filter_map(|_| self.pop_front()?.job).collect()
    }

    fn pop_front(&mut self) -> Option<Proposed> {
        self.remove(0)
    }

    #[inline]
    fn remove(&mut self, at: usize) -> Option<Proposed> {
        let removed = self.waiting.remove(at)?;
        self.cost.growth -= removed.cost.growth;
        self.cost.opened_sessions -= removed.cost.opened_sessions;
        Some(removed)
    }

    /// Returns the total cost of all unapplied writes.
    pub(crate) fn cost(&self) -> Cost {
        self.cost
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
