//! A *feed* follows the changes of one cluster for a [tracker](super). With shards, the tracker has
//! one feed for each shard, because each has a log of its own.

use std::time::Duration;

use super::caches::Caches;
use super::cursor::{Cursor, Fences, SILENCE_TIMEOUT};
use super::mailboxes::Mailboxes;
use crate::batch::FinishedBatch;
use crate::polls::channels::{FeedId, OWN_FEED};
use crate::polls::poller::Call;

/// How long new tracking clients wait for the first reply of another shard. They may never use that
/// shard, so its outage must not hold them up for long.
pub(super) const OTHER_SHARD_START_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Feed {
    pub(super) id: FeedId,
    pub(super) caches: Caches,
    /// `None` while no tracking client may use the cluster.
    cursor: Option<Cursor>,
    pub(super) fences: Fences,
    /// The tracker's epoch when the feed began to follow its current log.
    pub(super) first_epoch: u64,
}

impl Feed {
    pub(super) fn new(id: FeedId) -> Self {
        Feed { id, caches: Caches::new(id), ..Feed::default() }
    }

    /// Returns whether the feed is about to learn its position in the log.
    pub(super) fn is_starting(&self) -> bool {
        self.cursor.as_ref().is_none_or(Cursor::is_starting)
    }

    /// Returns whether the feed has followed the same log ever since the tracker was in `epoch`.
    pub(super) fn has_followed_since(&self, epoch: u64) -> bool {
        self.caches.has_log() && self.first_epoch <= epoch
    }

    /// Performs one step of work and returns the next poll, if one is due.
    pub(super) fn poll(&mut self, now: Duration, mailboxes: &mut Mailboxes) -> Option<Call> {
        let Feed { id, caches, cursor, fences, .. } = self;
        caches.table.free_some();
        let (is_needed, start_timeout) = match *id {
            OWN_FEED => (!mailboxes.is_empty(), SILENCE_TIMEOUT),
            _ => (mailboxes.any_spans_shards(), OTHER_SHARD_START_TIMEOUT),
        };
        if is_needed {
            let cursor = cursor.get_or_insert_with(|| Cursor::new(now, start_timeout));
            return cursor.poll(now, (caches, mailboxes), fences);
        }
        // Keep the cursor until its last poll returns, so that a client arriving before then need
        // not wait for a restart.
        if cursor.take_if(|cursor| !cursor.is_awaited(now)).is_some() {
            caches.leave_log(mailboxes);
        }
        None
    }

    /// Handles the reply to the latest poll. If the feed starts to follow a log, that begins the
    /// next `epoch`.
    pub(super) fn handle_reply(
        &mut self,
        now: Duration,
        finished: FinishedBatch,
        (mailboxes, epoch): (&mut Mailboxes, &mut u64),
    ) {
        let Some(cursor) = &mut self.cursor else { return };
        let had_log = self.caches.has_log();
        cursor.handle_reply(now, finished, (&mut self.caches, mailboxes));
        if self.caches.has_log() && !had_log {
            *epoch += 1;
            self.first_epoch = *epoch;
        }
    }

    /// Wakes the owners of passed fences, and returns the next probe if other fences remain.
    pub(super) fn poll_probe(&mut self) -> Option<Call> {
        self.fences.poll(&mut self.caches)
    }

    pub(super) fn handle_probed(&mut self, finished: FinishedBatch, mailboxes: &mut Mailboxes) {
        let log = self.cursor.as_ref().map_or(&[][..], Cursor::log);
        self.fences.handle_reply(finished, log, (&mut self.caches, mailboxes));
    }

    /// Returns the latest time at which `poll` must be called again.
    pub(super) fn timeout(&self) -> Option<Duration> {
        let frees = self.caches.table.has_garbage().then_some(Duration::ZERO);
        frees.or(self.cursor.as_ref().map(Cursor::timeout))
    }

    /// Ends the feed. Flushes the caches that depend on it, and opens its fences.
    pub(super) fn close(mut self, mailboxes: &mut Mailboxes) {
        self.caches.leave_log(mailboxes);
        self.poll_probe();
    }
}
