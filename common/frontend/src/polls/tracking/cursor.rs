//! Follows the changed keys. One poll is under way at a time, and is repeated for as long as it takes.

use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use model::operation::EventId;
use model::request::poll::{Answer, Changed, ChangesAnswer, ChangesPoll, Poll, PollKind};
use model::response::Refusal;

use super::caches::Caches;
use crate::batch::Finished;
use crate::polls::poller::{Call, Outcome, Poller};

/// Each time that a port has had no answer from a leader for this long, it invalidates everything.
/// Others may be writing meanwhile. A failover takes less.
pub const SILENCE: Duration = Duration::from_secs(5);

/// The pause between two polls to a cluster that is not upgraded yet.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// One step ends after so many changes and invalidations.
const STEP: usize = 4096;

pub(super) struct Cursor {
    poller: Poller,
    /// The last answer, without the changes that are passed on.
    last: Option<ChangesAnswer>,
    silent_since: Duration,
    /// Whether clients still wait for the first answer.
    pub(super) is_starting: bool,
}

impl Cursor {
    pub(super) fn new(now: Duration) -> Self {
        let poller = Poller::new(now, Some(PollKind::Changes));
        Cursor { poller, last: None, silent_since: now, is_starting: true }
    }

    /// Whether a poll is under way, and not overdue.
    pub(super) fn is_awaited(&self, now: Duration) -> bool {
        self.poller.is_sent() && now < self.timeout()
    }

    pub(super) fn timeout(&self) -> Duration {
        self.poller.due_at().unwrap_or(Duration::MAX).min(self.silent_since + SILENCE)
    }

    /// The name of the log that it follows.
    pub(super) fn log(&self) -> &[u8] {
        self.last.as_ref().map_or(&[], |last| &last.log)
    }

    pub(super) fn poll(
        &mut self,
        now: Duration,
        caches: &mut Caches,
        fences: &mut Fences,
    ) -> Option<Call> {
        if now >= self.silent_since + SILENCE {
            fences.pass_all();
            self.silent_since = now;
            match self.is_starting {
                true => self.start(caches),
                false => caches.invalidate_everything(),
            }
        }
        if let Some(last) = &mut self.last {
            last.encoded = pass_on(&last.encoded, last.through, caches);
        }
        let has_more = self.last.as_ref().is_some_and(|last| !last.encoded.is_empty());
        let poll = ChangesPoll { after: self.last.as_ref().map(|last| last.through) };
        (!has_more && self.poller.is_due(now)).then(|| self.poller.send(Poll::Changes(poll)))
    }

    pub(super) fn handle_answer(&mut self, now: Duration, finished: Finished, caches: &mut Caches) {
        match self.poller.handle_answer(now, finished) {
            Outcome::Answered(Answer::Changes(next)) => self.advance(now, next, caches),
            Outcome::Refused(why) if why != Refusal::NotUpgraded => return,
            // A server has an earlier release.
            Outcome::Answered(_) | Outcome::Replied(_) | Outcome::Refused(_) => {
                self.poller.repeat(now + ASK_AGAIN_AFTER);
                if self.last.take().is_some() {
                    caches.leave_log();
                }
            }
        }
        self.start(caches);
    }

    fn advance(&mut self, now: Duration, next: ChangesAnswer, caches: &mut Caches) {
        match self.last.take() {
            Some(last) if last.log == next.log && last.through <= next.through => {}
            Some(_) => return caches.leave_log(),
            None => {
                if !self.is_starting {
                    caches.invalidate_everything();
                }
                caches.enter_log(next.through.revision);
            }
        }
        self.last = Some(next);
        self.silent_since = now;
    }

    fn start(&mut self, caches: &Caches) {
        if std::mem::take(&mut self.is_starting) {
            caches.mailboxes.wake_all();
        }
    }
}

/// Passes on the changes of one step, and returns the others.
fn pass_on(encoded: &Bytes, through: EventId, caches: &mut Caches) -> Bytes {
    let mut rest = &encoded[..];
    let mut work = 0;
    while work < STEP
        && let Some(changed) = Changed::take(&mut rest)
    {
        work += 1 + caches.handle_change(changed);
    }
    if rest.is_empty() {
        caches.pass(through.whole_revision());
    }
    encoded.slice_ref(rest)
}

// Tells when the tracker has all changes up to an entry, or up to a moment.
//
// The cursor's poll waits at the leader while nothing changes, so its silence proves nothing. A *probe*
// asks the leader for the place of the newest change. One probe serves all fences before it.

/// The point in the changes for which some output waits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fence {
    /// The number of the first probe that leaves after it.
    probe: u64,
    /// Its entry, or the greatest index if that is not known.
    index: u64,
}

#[derive(Default)]
pub(super) struct Fences {
    /// The numbers of the last probe that was sent, and of the last whose changes are posted.
    sent: u64,
    passed: u64,
    /// The newest change by the last probe, and the leader's last entry, until the cursor is there.
    awaited: Option<(EventId, u64)>,
    waiting: Vec<(Fence, Waker)>,
}

impl Fences {
    /// A new fence. `waker` is woken when it is passed, unless it is already.
    pub(super) fn add(&mut self, index: Option<u64>, waker: &Waker, caches: &Caches) -> Fence {
        let fence = Fence { probe: self.sent + 1, index: index.unwrap_or(u64::MAX) };
        if caches.has_passed(fence.index) {
            return Fence { probe: 0, ..fence };
        }
        self.waiting.push((fence, waker.clone()));
        fence
    }

    pub(super) fn has_passed(&self, fence: Fence, caches: &Caches) -> bool {
        fence.probe <= self.passed || caches.has_passed(fence.index)
    }

    /// Wakes those whose fences are passed, and returns the next probe if others remain.
    pub(super) fn poll(&mut self, caches: &mut Caches) -> Option<Call> {
        if let Some((_, index)) = self.awaited.take_if(|it| caches.has_passed(it.0.revision)) {
            caches.pass(index);
            self.passed = self.sent;
        }
        if caches.epoch().is_none() && !self.waiting.is_empty() {
            self.pass_all();
        }
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.extract_if(.., |it| self.has_passed(it.0, caches)).for_each(|it| it.1.wake());
        self.waiting = waiting;
        (self.passed == self.sent && !self.waiting.is_empty()).then(|| {
            self.sent += 1;
            Call::new(Poll::Changes(ChangesPoll { after: None }))
        })
    }

    /// Takes the answer to the latest probe. `log` is the one that the cursor follows.
    pub(super) fn handle_answer(&mut self, finished: Finished, log: &[u8], caches: &mut Caches) {
        if self.passed == self.sent {
            return;
        }
        match finished
            .result_of_transaction()
            .ok()
            .and_then(|it| Answer::of(PollKind::Changes, &it))
        {
            Some(Answer::Changes(answer)) if answer.log == log => {
                // A leader of format 5 does not tell, so nothing waits.
                let awaited = answer.newest.map(|newest| (newest, answer.through.revision));
                self.awaited = Some(awaited.unwrap_or_default());
            }
            _ => {
                if !self.waiting.is_empty() {
                    caches.invalidate_everything();
                }
                self.pass_all();
            }
        }
    }

    /// Everything was invalidated, so no fence has anything to wait for.
    fn pass_all(&mut self) {
        self.sent += 1;
        self.passed = self.sent;
        self.awaited = None;
    }
}
