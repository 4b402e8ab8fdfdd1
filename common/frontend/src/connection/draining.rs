//! A connection of a port that drains. It ends where its client has no reason to repeat anything that
//! was executed.
//!
//! If it can, it moves to the next process between two batches, and the client sees nothing.
//!
//! Otherwise it must close between two pipelines, as many clients repeat a whole pipeline if one reply
//! is missing. Nothing marks the end of a pipeline, and a busy client sends the next as soon as it has
//! its replies. So these are withheld until the client is silent:
//!
//! ```text
//! client       INCR INCR ... INCR INCR                      INCR (repeated elsewhere)
//! connection   runs them     runs them   silence   replies, close
//! ```

use std::time::Duration;

use bytes::BytesMut;
use model::request::waiter::Blocking;
use protocol::{Codec, CodecState, Invalidation, resp};
use serde::{Deserialize, Serialize};

use super::pipeline::{UNSPLIT_BYTES, WITHHOLD};
use super::{Connection, Ending, Step};
use crate::config::DRAIN_WITHIN;
use crate::polls::channels::{Channels, Departure, Subscriber};

/// A client that trickles requests for so long without any reply does not wait for replies. Such
/// clients repeat only what is unanswered.
const TRICKLES_AFTER: Duration = Duration::from_millis(500);

/// What the requests of a client have left in its connection. The next process reads it as JSON.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Resumed {
    pub(crate) codec: CodecState,
    /// Its name and its password. The next process checks them by its own rules.
    credentials: Option<(Vec<u8>, Vec<u8>)>,
    /// The input begins with a blocking command, which has so much time left.
    wait_left: Option<Duration>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    subscriptions: Option<Departure>,
    /// It gets the invalidations of others, whose keys the next process does not know.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_target: bool,
    /// It gathers the messages for these until the connection runs.
    #[serde(skip)]
    subscriber: Option<Subscriber>,
}

impl Resumed {
    /// Gives its subscriptions to the hub of this process: see [`Channels::adopt`].
    pub(crate) fn subscribe(&mut self, channels: &Channels) {
        self.subscriber = self.subscriptions.as_mut().map(|it| channels.adopt(it));
    }
}

#[derive(Default)]
pub(super) struct Draining {
    until: Duration,
    /// There is a next process, and the socket has no TLS.
    may_move: bool,
    /// Since when all requests are executed, and no byte has come. Silence before the drain does not
    /// count: a worker that has just popped a job may be about to record it on this connection.
    silent_since: Option<Duration>,
    first_read_at: Option<Duration>,
    last_read_bytes: usize,
    /// Set once it moves, with the command that it was blocked in.
    moved: Option<(Resumed, BytesMut)>,
}

impl Draining {
    #[cold]
    pub(super) fn handle_input(&mut self, now: Duration, bytes: usize) {
        self.silent_since = None;
        self.first_read_at.get_or_insert(now);
        self.last_read_bytes = bytes;
    }
}

impl<C: Codec> Connection<C> {
    /// The port drains. After [`DRAIN_WITHIN`], the connection begins no further batch.
    pub fn handle_drain(&mut self, now: Duration, may_move: bool) {
        self.draining.get_or_insert_with(|| {
            Box::new(Draining { until: now + DRAIN_WITHIN, may_move, ..Draining::default() })
        });
    }

    /// What the next process needs, with the input, if the connection has ended in order to move.
    pub(crate) fn take_moved(&mut self) -> Option<(Resumed, BytesMut)> {
        let is_wanted = !self.has_input_ended && self.killed_at.is_none();
        let (resumed, mut input) = self.draining.as_mut()?.moved.take().filter(|_| is_wanted)?;
        while self.inbox.backlog_bytes() > 0 {
            self.inbox.refill();
        }
        input.extend_from_slice(&self.inbox.input);
        Some((resumed, input))
    }

    /// Goes on where the process before this one has stopped.
    pub(crate) fn resume(&mut self, resumed: Resumed) {
        self.decoder.codec.restore(resumed.codec);
        if let Some((departure, subscriber)) = resumed.subscriptions.zip(resumed.subscriber) {
            self.resume_subscriptions(&departure, subscriber);
        }
        if let Some(node) = self.decoder.registration.as_ref().filter(|_| resumed.is_target) {
            node.client.redirected.add(vec![Invalidation::Everything]);
        }
        self.wait_left = resumed.wait_left;
        // What that process has executed may be the start of the same pipeline.
        self.pipeline.batches = 1;
        if let Some(credentials) = resumed.credentials {
            self.decoder.gate.resume(credentials);
        }
    }

    /// Whether it was closed by a drain while its client may still send, and lack replies.
    pub(crate) fn was_busy_in_drain(&self) -> bool {
        let was_busy = |it: &Draining| it.first_read_at.is_some() || self.stops_at.is_some();
        self.draining.as_deref().is_some_and(was_busy)
    }

    /// Whether replies wait for the end of their pipeline. Those within a transaction do not, because
    /// the client may need them to complete it.
    #[inline]
    pub(super) fn withholds_for_drain(&self) -> bool {
        self.draining.as_ref().is_some_and(|it| {
            !it.may_move
                && self.ending.is_none()
                && !self.decoder.codec.is_in_transaction()
                && self.has_room()
        })
    }

    #[cold]
    pub(super) fn check_drain_deadline(&mut self, now: Duration) {
        let Some(draining) = &self.draining else { return };
        let until = draining.until;
        if self.is_due(now, until) {
            self.stops_at = Some(now);
        }
    }

    /// Makes one transition when all complete requests are executed, and it could not move.
    #[cold]
    pub(super) fn await_end_of_drain(&mut self, now: Duration) -> Option<Step> {
        if !self.inbox.is_empty() || self.decoder.codec.is_in_transaction() {
            return Some(Step::Wait);
        }
        let Some(draining) = &mut self.draining else { return Some(Step::Wait) };
        let trickles = draining.last_read_bytes <= UNSPLIT_BYTES
            && draining.first_read_at.is_some_and(|at| now >= at + TRICKLES_AFTER);
        let since = *draining.silent_since.get_or_insert(now);
        match trickles || self.is_due(now, since + WITHHOLD) {
            true => self.end(Ending::Orderly),
            false => Some(Step::Wait),
        }
    }

    /// Whether a blocking command must end as if its time were up. After a close, its client would
    /// repeat the commands before it in its pipeline.
    #[inline]
    pub(super) fn drain_unblocks(&self) -> bool {
        self.draining.as_ref().is_some_and(|it| !it.may_move && self.pipeline.batches > 0)
    }

    /// Whether the port drains, and the next process would take this connection.
    pub(super) fn has_successor(&self) -> bool {
        self.draining.as_ref().is_some_and(|it| it.may_move)
    }

    /// Whether all that is left to do is in the input.
    pub(super) fn is_between_batches(&self) -> bool {
        !self.decoder.has_requests()
            && !self.decoder.codec.is_paused()
            && self.decoder.ending.is_none()
            && !self.pipeline.refuses_rest()
            && !self.pause.refuses_rest()
            && !self.has_input_ended
    }

    /// Prepares the move, with a command that still `waits`. Returns whether the connection can move.
    pub(super) fn try_to_move(&mut self, now: Duration, waits: Option<&Blocking>) -> bool {
        let may_move = self.draining.as_ref().is_some_and(|it| it.may_move);
        let Some(codec) = may_move.then(|| self.decoder.codec.save()).flatten() else {
            return false;
        };
        let subscriptions = self.depart(now);
        if self.is_subscribed() {
            return false;
        }
        let mut input = BytesMut::new();
        if let Some(words) = waits.and_then(|it| it.transaction.parts().commands().next()) {
            resp::put_command(words, &mut input);
        }
        let credentials = self.decoder.gate.credentials();
        let wait_left = waits.map(|it| it.timeout).or(self.wait_left);
        let is_target = self.is_target();
        let resumed =
            Resumed { codec, credentials, wait_left, subscriptions, is_target, subscriber: None };
        self.draining.get_or_insert_default().moved = Some((resumed, input));
        true
    }
}
