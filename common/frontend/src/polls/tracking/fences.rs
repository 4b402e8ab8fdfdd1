//! Tells when the tracker has all changes up to an entry, or up to a moment.
//!
//! The cursor's poll waits at the leader while nothing changes, so its silence proves nothing. A *probe*
//! asks the leader for the place of the newest change. One probe serves all fences before it.

use std::task::Waker;

use model::operation::EventId;
use model::request::poll::{Answer, ChangesPoll, PollKind};

use super::super::poller::Call;
use super::caches::Caches;
use crate::batch::Finished;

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
            Call::new(ChangesPoll { after: None }.transaction())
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
    pub(super) fn pass_all(&mut self) {
        self.sent += 1;
        self.passed = self.sent;
        self.awaited = None;
    }
}
