//! No reply or message overtakes the invalidation of an earlier write.
//!
//! `MULTI; SET k new; RPUSH q job; EXEC` wakes a worker that caches `k`. Its job and its invalidation
//! come from the leader by different requests. So a *fence* goes into the output before the job. Once
//! the tracker has caught up, the client's invalidations take its place.

use std::time::Duration;

use bytes::{Buf, BytesMut};
use model::request::Request;
use model::transaction::Tracked;
use protocol::{Codec, Invalidation, Replies};

use super::{Connection, Delivery, needs_data};

/// Which state of the cluster the replies to a batch show.
#[derive(Clone, Copy)]
pub(super) enum Shown {
    /// That of their footprints, of which there are so many.
    Footprints(usize),
    /// Any up to now.
    Present,
}

impl Shown {
    /// `None` if they only concern the connection. Clients send `PING` to wait for invalidations.
    pub(super) fn by(requests: &[Request]) -> Option<Shown> {
        let is_pong = |it: &[u8]| it.starts_with(b"+PONG") || it.starts_with(b"*2\r\n$4\r\npong");
        let shows =
            |it: &&Request| needs_data(it) || matches!(it, Request::Replied(it) if is_pong(it));
        let transactions = requests.iter().filter_map(Request::transaction);
        let tracked = transactions.filter(|it| it.tracked() != Tracked::Nothing).count();
        match requests.iter().filter(shows).count() {
            0 => None,
            all if all == tracked => Some(Shown::Footprints(all)),
            _ => Some(Shown::Present),
        }
    }
}

impl<C: Codec> Connection<C> {
    /// Whether replies or messages wait for the invalidations of earlier writes.
    #[inline]
    pub fn is_fenced(&self) -> bool {
        self.outbox.fences() > 0
    }

    /// Holds back further output for the changes up to the entry at `index`, or else up to now.
    #[cold]
    pub(super) fn fence(&mut self, now: Duration, index: Option<u64>) {
        let fence = self.config.tracker.fence(index, &self.waker);
        self.outbox.push_fence(now, fence, self.config.counters.replaced_bytes());
    }

    /// The same before the replies to a batch. Refusals show nothing, and must not wait for a leader.
    #[cold]
    pub(super) fn fence_replies(&mut self, now: Duration, shown: Shown, delivery: Delivery) {
        let footprints = self.caching.as_ref().map_or(&[][..], |it| it.footprints());
        let is_known = delivery == Delivery::HasRefusals
            || matches!(shown, Shown::Footprints(all) if all == footprints.len());
        let index = footprints.iter().map(|it| it.index).max().unwrap_or(0);
        self.fence(now, is_known.then_some(index));
        self.fences_before_reply = self.outbox.fences();
    }

    /// The same before the reply to a blocking command, if that has an element.
    #[cold]
    pub(super) fn fence_unblocked(&mut self, now: Duration, requests: &[Request], reply: &Replies) {
        if !matches!(reply.chunk(), [b'_' | b'-', ..] | [b'*' | b'$', b'-', ..]) {
            self.caching.iter_mut().for_each(|it| it.handle_unblocked(requests));
            self.fence_replies(now, Shown::Present, Delivery::Pending);
        }
    }

    /// Opens the fences that the tracker has passed. Returns whether there were any.
    #[cold]
    pub(super) fn open_fences(&mut self, now: Duration) -> bool {
        let before = self.outbox.fences();
        while let Some((at, fence)) = self.outbox.first_fence() {
            let mut out = BytesMut::new();
            if self.config.tracker.has_passed(fence) {
                self.put_earlier_invalidations(&mut out);
            } else if self.draining.is_some() || self.stops_at.is_some() {
                // The tracker may have stopped.
                self.put_invalidations(vec![Invalidation::Everything], self.is_target(), &mut out);
            } else {
                break;
            }
            self.outbox.open_fence(at, out);
            self.fences_before_reply = self.fences_before_reply.saturating_sub(1);
            if self.is_tracking() {
                self.take_invalidations(now);
            }
        }
        self.outbox.fences() < before
    }
}
