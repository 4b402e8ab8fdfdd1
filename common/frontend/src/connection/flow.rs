//! Flow control: when a connection reads, writes and runs requests, and how much it may hold.
//!
//! While a client reads its replies, its further requests wait in the socket. Once it does not, the
//! connection reads on, because the client may be stuck in a write. It then runs requests as long as
//! the unread replies are no longer than what the client has sent:
//!
//! | a client that does not read sends | the connection |
//! | --- | --- |
//! | `SET`s of 10 kB | runs all of them, and keeps their `+OK`s |
//! | `GET`s of 10 kB | keeps most of them, and runs them as the client reads |
//!
//! So a client can make the node hold at most twice what it has sent, and the replies of one batch.

use std::time::Duration;

use bytes::BytesMut;
use protocol::{Codec, Replies};

use super::slow_clients::GRACE_PERIOD;
use super::{Connection, Ending, Inbox, Outbox, Pipeline, Written};
use crate::config::{INITIAL_BYTES, KEEP_BYTES};

impl<C: Codec> Connection<C> {
    /// Whether to read from the socket.
    #[inline]
    pub fn wants_input(&self) -> bool {
        if self.has_input_ended {
            return false;
        }
        if self.pause.reads_on.is_some() {
            return self.may_read_ahead();
        }
        if self.exchange.is_out {
            return false;
        }
        if self.ending.is_none() && self.may_run() && !self.is_parked {
            return self.inbox.is_starved() && !self.decoder.has_requests();
        }
        (self.outbox.is_blocked || self.is_parked || self.is_fenced()) && self.may_read_ahead()
    }

    /// The buffer to which the next bytes are appended.
    #[inline]
    pub fn input_buffer(&mut self) -> &mut BytesMut {
        self.inbox.buffer()
    }

    /// So many bytes were appended to the buffer. 0 says that the client will send no more.
    #[inline]
    pub fn handle_input(&mut self, now: Duration, bytes: usize) {
        let was_empty = self.inbox.is_starved() && self.inbox.input.len() == bytes;
        let was_idle = was_empty && !self.is_readable && !self.decoder.has_requests();
        if was_idle && !self.exchange.is_out && self.has_no_output() {
            self.pipeline.end();
        }
        if let Some(draining) = &mut self.draining {
            draining.handle_input(now, bytes);
        }
        self.pause.handle_input(now, bytes);
        self.pipeline.bytes += bytes;
        self.inbox.received(bytes);
        self.has_input_ended = bytes == 0;
        self.is_readable = false;
        self.read_at = now;
        self.active_at = now;
    }

    /// The socket has bytes, while the service has a batch.
    #[inline]
    pub fn handle_readable(&mut self) {
        self.is_readable = !self.has_input_ended;
    }

    /// The next replies for the socket. Advance them by what it takes.
    #[inline]
    pub fn output(&mut self) -> Option<&mut Replies> {
        let is_withheld = self.pipeline.withheld_until.is_some() || self.withholds_for_drain();
        self.outbox.first().filter(|_| !is_withheld)
    }

    /// A turn of writing the [output](Connection::output) has ended. After [`Written::Blocked`], the
    /// next turn comes only when the socket has room again.
    pub fn handle_written(&mut self, now: Duration, how: Written) {
        self.active_at = now;
        // That time was the client's, and does not count towards the deadline of a request.
        if self.outbox.is_blocked {
            self.read_at = now;
        }
        if let Some((bytes, took)) = self.outbox.written(now, how)
            && self.config.counters.slow().is_slow(took)
        {
            self.config.counters.slow().reader(self.decoder.client, bytes, took);
        }
    }

    /// The socket has failed.
    pub fn handle_broken(&mut self) {
        self.abort(Ending::Orderly);
    }

    /// Whether the last turn of writing has ended with [`Written::Blocked`].
    pub fn is_blocked(&self) -> bool {
        self.outbox.is_blocked
    }

    /// Whether the replies of the next batch may go straight to the socket: they are wanted, and no
    /// others wait. Those for a client with a cache leave together with their invalidations.
    #[inline]
    pub fn may_write_at_once(&self) -> bool {
        self.has_no_output() && !self.withholds_for_drain() && !self.gets_invalidations()
    }

    #[inline]
    fn has_no_output(&self) -> bool {
        self.outbox.is_empty()
            && self.pipeline.withheld_until.is_none()
            && !self.decoder.codec.is_muted()
    }

    /// The memory that counted for this client at the last poll.
    pub fn held_bytes(&self) -> usize {
        self.held.bytes()
    }

    /// How many bytes of a value are missing, for which the buffer has room. `None` if the next bytes
    /// go to the backlog.
    #[inline]
    pub(crate) fn missing_bytes(&self) -> Option<usize> {
        self.inbox.is_starved().then(|| self.decoder.codec.missing_bytes(&self.inbox.input))
    }

    /// Whether the client has yet to log in. Until then it gets little memory.
    #[inline]
    pub(crate) fn awaits_login(&self) -> bool {
        self.decoder.codec.awaits_login()
    }

    /// The next request holds a permit to be read, for which others may wait.
    pub(crate) fn handle_permit(&mut self, is_contended: bool) {
        if self.permit_contended.replace(is_contended).is_none() {
            self.held.half_sent = None;
        }
    }

    /// Whether further requests may run, although replies may be unread.
    #[inline]
    pub(super) fn may_run(&self) -> bool {
        if self.outbox.is_empty() {
            return true;
        }
        let is_cheaper = self.outbox.growth() <= self.inbox.backlog_bytes();
        (is_cheaper || self.pipeline.refuses_rest() || self.withholds_for_drain())
            && self.has_room()
    }

    /// A connection may always read a little, to notice that its client has left.
    pub(super) fn may_read_ahead(&self) -> bool {
        self.has_room() || (self.inbox.backlog_bytes() == 0 && !self.awaits_login())
    }

    pub(super) fn has_room(&self) -> bool {
        !self.is_over_its_bound() && !self.config.counters.is_over_budget() && !self.awaits_login()
    }

    fn is_over_its_bound(&self) -> bool {
        self.inbox.backlog_bytes() + self.outbox.earlier_bytes() > self.config.max_pipeline_bytes
    }

    /// The memory for the input and for requests that are still incomplete.
    #[inline]
    pub(super) fn undecoded_bytes(&self) -> usize {
        self.inbox.input.len() + self.decoder.codec.held_bytes()
    }

    /// Counts what is held for the client. Returns false if that has cut it off.
    #[inline]
    pub(super) fn account_memory(&mut self, now: Duration) -> bool {
        let is_large = self.undecoded_bytes() > INITIAL_BYTES || self.permit_contended.is_some();
        if !is_large && self.outbox.is_empty() && self.inbox.backlog_bytes() == 0 {
            self.held.count(0);
            return true;
        }
        let Some(ending) = self.check_slow_client(now, is_large) else { return true };
        self.config.counters.cut_off_connections.add(1);
        self.abort(ending);
        false
    }

    fn check_slow_client(&mut self, now: Duration, is_large: bool) -> Option<Ending> {
        // A request that waits for its permit is not the client's delay.
        let lacks_permit =
            self.missing_bytes() > Some(KEEP_BYTES) && self.permit_contended.is_none();
        let is_half_sent =
            is_large && self.inbox.is_starved() && self.wants_input() && !lacks_permit;
        let is_slow = is_half_sent || self.outbox.is_blocked;
        let undecoded = self.undecoded_bytes();
        let unread = self.outbox.held_bytes(self.config.counters.replaced_bytes());
        self.held.count(self.inbox.backlog_bytes() + unread + if is_slow { undecoded } else { 0 });
        if !is_slow {
            return None;
        }
        let since = match self.outbox.is_blocked {
            true => self.outbox.since,
            false => self.held.progress(now, undecoded),
        };
        // Other clients change whether memory is short.
        self.wake_at(now + GRACE_PERIOD);
        if self.is_over_its_bound() && self.is_due(now, self.outbox.written_at + GRACE_PERIOD) {
            return Some(Ending::OverItsBound);
        }
        let is_over_budget =
            self.config.counters.is_over_budget() || self.permit_contended == Some(true);
        (is_over_budget && self.is_due(now, since + GRACE_PERIOD)).then_some(Ending::OverPortsBound)
    }

    /// Ends the connection without its remaining replies.
    pub(super) fn abort(&mut self, ending: Ending) {
        self.inbox = Inbox::new(BytesMut::new());
        self.outbox = Outbox::default();
        self.fences_before_reply = 0;
        self.pipeline = Pipeline::default();
        self.pause.abandon();
        self.has_input_ended = true;
        self.ending = Some(ending);
    }
}
