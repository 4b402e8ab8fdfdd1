//! Follows the stream of changed keys at the leader. One poll is in flight at a time, and it is
//! retried indefinitely.
//!
//! The port's [tracker](super) passes these changes to [`Caches`], which turns them into
//! invalidations for client-side caching. This file also implements *fences*, which hold back a
//! client's output until the tracker has seen the changes that precede it.

use std::collections::BTreeMap;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use model::item::EventId;
use model::request::poll::{ChangedKey, ChangesPoll, ChangesReply, Poll, PollKind, PollReply};

use super::caches::Caches;
use super::mailboxes::Mailboxes;
use crate::batch::FinishedBatch;
use crate::polls::poller::{Call, Outcome, Poller};

/// The interval after which a port that has not heard from a leader invalidates all caches, because
/// other clients may be writing meanwhile. This repeats while the silence lasts. A failover takes
/// less time.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of changes and invalidations processed in one step.
const MAX_WORK_PER_STEP: usize = 4096;

pub(super) struct Cursor {
    poller: Poller,
    /// The last reply, minus the changes that have already been processed.
    last: Option<ChangesReply>,
    silent_since: Duration,
    /// While clients are waiting for the cursor's first reply: when they stop waiting.
    starts_by: Option<Duration>,
}

impl Cursor {
    /// Creates a cursor for whose first reply clients wait up to `start_timeout`.
    pub(super) fn new(now: Duration, start_timeout: Duration) -> Self {
        let poller = Poller::new(now, Some(PollKind::Changes));
        Cursor { poller, last: None, silent_since: now, starts_by: Some(now + start_timeout) }
    }

    /// Returns whether clients are still waiting for the cursor's first reply.
    pub(super) fn is_starting(&self) -> bool {
        self.starts_by.is_some()
    }

    /// Returns whether a poll is in flight and not overdue.
    pub(super) fn is_awaited(&self, now: Duration) -> bool {
        self.poller.is_sent() && now < self.timeout()
    }

    pub(super) fn timeout(&self) -> Duration {
        let others = self.poller.due_at().into_iter().chain(self.starts_by);
        others.fold(self.silent_since + SILENCE_TIMEOUT, Duration::min)
    }

    /// Returns the name of the log that the cursor follows.
    pub(super) fn log(&self) -> &[u8] {
        self.last.as_ref().map_or(&[], |last| &last.log)
    }

    /// Processes some of the received changes, and returns the next poll once none remain. Also
    /// invalidates all caches if the leader has been silent for too long.
    pub(super) fn poll(
        &mut self,
        now: Duration,
        (caches, mailboxes): (&mut Caches, &mut Mailboxes),
        fences: &mut Fences,
    ) -> Option<Call> {
        if now >= self.silent_since + SILENCE_TIMEOUT {
            fences.pass_all();
            self.silent_since = now;
            if !self.is_starting() {
                caches.invalidate_everything(mailboxes);
            }
        }
        if self.starts_by.is_some_and(|at| at <= now) {
            self.start(mailboxes);
        }
        if let Some(last) = &mut self.last {
            last.encoded = process_changes(&last.encoded, last.through, caches, mailboxes);
        }
        let has_more = self.last.as_ref().is_some_and(|last| !last.encoded.is_empty());
        let poll = ChangesPoll { after: self.last.as_ref().map(|last| last.through) };
        (!has_more && self.poller.is_due(now)).then(|| self.poller.send(Poll::Changes(poll)))
    }

    pub(super) fn handle_reply(
        &mut self,
        now: Duration,
        finished: FinishedBatch,
        (caches, mailboxes): (&mut Caches, &mut Mailboxes),
    ) {
        // After any other outcome, the poller repeats the poll.
        if let Outcome::Answered(PollReply::Changes(next)) = self.poller.handle_reply(now, finished)
        {
            self.advance(now, next, caches, mailboxes);
            self.start(mailboxes);
        }
    }

    /// Accepts the reply `next`. If it does not continue the previous reply, invalidates all caches
    /// and starts over.
    fn advance(
        &mut self,
        now: Duration,
        next: ChangesReply,
        caches: &mut Caches,
        mailboxes: &mut Mailboxes,
    ) {
        match self.last.take() {
            Some(last) if last.log == next.log && last.through <= next.through => {}
            Some(_) => return caches.leave_log(mailboxes),
            None => {
                if !self.is_starting() {
                    caches.invalidate_everything(mailboxes);
                }
                caches.enter_log(next.through.revision);
            }
        }
        self.last = Some(next);
        self.silent_since = now;
    }

    /// Wakes the clients that were waiting for the cursor's first reply.
    fn start(&mut self, mailboxes: &Mailboxes) {
        if self.starts_by.take().is_some() {
            mailboxes.wake_all();
        }
    }
}

/// Processes one step's worth of the `encoded` changes, and returns the rest.
fn process_changes(
    encoded: &Bytes,
    through: EventId,
    caches: &mut Caches,
    mailboxes: &mut Mailboxes,
) -> Bytes {
    let mut rest = &encoded[..];
    let mut work = 0;
    while work < MAX_WORK_PER_STEP
        && let Some(changed) = ChangedKey::decode(&mut rest)
    {
        work += 1 + caches.handle_change(mailboxes, changed);
    }
    if rest.is_empty() {
        caches.pass(through.whole_revision());
    }
    encoded.slice_ref(rest)
}

// Fences. A *fence* holds back a client's output until the tracker has seen all changes up to a
// given log entry or moment.
//
// The leader does not answer the cursor's poll while nothing changes. Without a reply, the tracker
// cannot tell whether nothing has changed or the reply is still on its way. It therefore sends a
// *probe*, a second request that asks the leader for the position of the newest change. One probe
// serves all fences created before it was sent.

/// The number of a fence, which may wait for the changes of several shards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct Fence(pub(super) u64);

/// The position in one stream of changes that a fence is waiting for.
#[derive(Clone, Copy)]
struct Position {
    /// The number of the first probe sent after the fence was created.
    probe: u64,
    /// The index of the awaited entry, or `u64::MAX` if it is unknown.
    index: u64,
}

#[derive(Default)]
pub(super) struct Fences {
    /// The number of the last probe sent. `passed` is the last probe whose changes have all been
    /// posted.
    sent: u64,
    passed: u64,
    /// The newest change and the leader's last entry, as reported by the last probe. Cleared once
    /// the cursor reaches that change.
    awaited: Option<(EventId, u64)>,
    waiting: BTreeMap<Fence, (Position, Waker)>,
}

impl Fences {
    /// Makes `fence` wait for the entry at `index`, or for the present if that is `None`. Returns
    /// whether it has to wait, in which case `waker` is woken when that position is passed.
    pub(super) fn add(
        &mut self,
        fence: Fence,
        index: Option<u64>,
        waker: &Waker,
        caches: &Caches,
    ) -> bool {
        let position = Position { probe: self.sent + 1, index: index.unwrap_or(u64::MAX) };
        let waits = !caches.has_passed(position.index);
        if waits {
            self.waiting.insert(fence, (position, waker.clone()));
        }
        waits
    }

    pub(super) fn has_passed(&self, fence: Fence, caches: &Caches) -> bool {
        self.waiting.get(&fence).is_none_or(|(position, _)| self.has_reached(*position, caches))
    }

    fn has_reached(&self, position: Position, caches: &Caches) -> bool {
        position.probe <= self.passed || caches.has_passed(position.index)
    }

    /// Wakes the owners of passed fences, and returns the next probe if other fences remain.
    pub(super) fn poll(&mut self, caches: &mut Caches) -> Option<Call> {
        if let Some((_, index)) = self.awaited.take_if(|it| caches.has_passed(it.0.revision)) {
            caches.pass(index);
            self.passed = self.sent;
        }
        if !caches.has_log() && !self.waiting.is_empty() {
            self.pass_all();
        }
        let mut waiting = std::mem::take(&mut self.waiting);
        let passed = waiting.extract_if(.., |_, (position, _)| self.has_reached(*position, caches));
        passed.for_each(|(_, (_, waker))| waker.wake());
        self.waiting = waiting;
        (self.passed == self.sent && !self.waiting.is_empty()).then(|| {
            self.sent += 1;
            Call::new(Poll::Changes(ChangesPoll { after: None }))
        })
    }

    /// Handles the reply to the latest probe. `log` is the log that the cursor follows.
    pub(super) fn handle_reply(
        &mut self,
        finished: FinishedBatch,
        log: &[u8],
        (caches, mailboxes): (&mut Caches, &mut Mailboxes),
    ) {
        if self.passed == self.sent {
            return;
        }
        match finished
            .result_of_transaction()
            .ok()
            .and_then(|it| PollReply::from_reply(PollKind::Changes, &it))
        {
            Some(PollReply::Changes(answer)) if answer.log == log => {
                self.awaited = Some((answer.newest, answer.through.revision));
            }
            _ => {
                if !self.waiting.is_empty() {
                    caches.invalidate_everything(mailboxes);
                }
                self.pass_all();
            }
        }
    }

    /// Passes all fences. Call this after everything was invalidated, which leaves nothing to wait
    /// for.
    fn pass_all(&mut self) {
        self.sent += 1;
        self.passed = self.sent;
        self.awaited = None;
    }
}
