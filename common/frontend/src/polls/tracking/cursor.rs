//! Follows the changed keys. One poll is under way at a time, and is repeated for as long as it takes.

use std::time::Duration;

use bytes::Bytes;
use model::operation::EventId;
use model::request::poll::{Answer, Changed, ChangesAnswer, ChangesPoll, PollKind};
use model::response::refusal::Refusal;

use super::caches::Caches;
use super::fences::Fences;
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
        (!has_more && self.poller.is_due(now)).then(|| self.poller.send(poll.transaction()))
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
