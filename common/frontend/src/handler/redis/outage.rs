//! Hides outages from Redis clients. A client sees a pause or, at worst, what it would see if Redis
//! were down.
//!
//! The service refuses a batch after a few seconds without a leader. The handler hides that refusal
//! and retries the requests that were not executed. It does not retry writes that may have been
//! executed. Those stay with the *forwarder*, the component that sends requests to the leader. The
//! forwarder retries them under their original ids, so that they run only once
//! ([`Batch::overtime`]).
//!
//! | End of the pause | Result for the client |
//! | --- | --- |
//! | There is a leader again. | It gets its replies. |
//! | The client disconnects. | Its requests are not sent again. |
//! | The pause reaches its limit, or the port stops. | It gets `LOADING` if no part of the pipeline took effect. Otherwise its connection is closed. |
//! | The port is [isolated](crate::Isolation), and there is another port. | Its connection is closed. |
//!
//! The simulator checks that after `LOADING`, nothing from the same pipeline runs. A client may
//! therefore retry the entire pipeline.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use cluster::forward::Failure;
use model::limits::{MAX_FAILOVER_TIME, MAX_SMALL_BATCH_BYTES};
use model::request::Request;
use model::response::Refusal;
use model::transaction::ReplyShape;
use protocol::resp::encode::put_command;
use protocol::resp::{RefusedReplies, scan};
use protocol::{Protocol, Replies};

use super::arrivals::Arrivals;
use super::pipeline::Pipeline;
use crate::batch::{Batch, DeferredRequests};
use crate::commands::RedisDecoder;
use crate::config::PortConfig;
use crate::connection::{Ending, Inbox, Step, UNSPLIT_BYTES};
use crate::handler::batcher::needs_data;
use crate::handler::core::{Core, Delivery};
use crate::isolation::Reachability;

/// The minimum time between two attempts to send a refused batch.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Once a batch has been in flight this long, its connection resumes reading to detect a
/// disconnect.
const RESUME_READING_AFTER: Duration = Duration::from_millis(100);

/// A size and a delay. Once a connection has buffered this many bytes of waiting requests, this
/// delay replaces `RESUME_READING_AFTER`. It is long enough for a short failover to finish first.
const LONG_BACKLOG: (usize, Duration) = (1024 * 1024, Duration::from_secs(1));

/// A client that closes its side within this time of its request has only half-closed, and still
/// waits for replies. A client that closes later has given up.
pub(super) const HALF_CLOSE_WINDOW: Duration = Duration::from_millis(250);

/// Returns how long a client may be paused during an outage, or `None` if it gets refusals
/// immediately.
#[inline]
pub(super) fn max_pause(core: &Core<RedisDecoder>) -> Option<Duration> {
    core.connection.config.max_pause
}

/// Tracks how long a client has waited through an outage, and whether it is still waiting.
pub(super) struct Pause {
    /// Forwarders send the client's batches as long as this `Arc` lives. `None` once the client has
    /// left, or must leave.
    presence: Option<Arc<()>>,
    /// When the decoded requests started waiting for the cluster, if they were held back or
    /// refused.
    since: Option<Duration>,
    /// The earliest time at which a refused batch may be sent again.
    retry_at: Duration,
    /// Whether the pipeline has received `LOADING` and may have more requests, which must be
    /// refused too.
    refuses_rest: bool,
    /// Set by a poll if the connection should keep reading, to detect a disconnect, while its
    /// requests wait. Holds the time at which the requests started waiting.
    pub(super) keeps_reading_since: Option<Duration>,
    /// When the next input arrived, if that was while the service had a batch.
    readable_at: Option<Duration>,
    last_bytes_at: Duration,
    /// If the port was cut off from the leader when the client connected, the number of that period
    /// of isolation.
    opened_in: Option<u64>,
    pub(super) arrivals: Option<Box<Arrivals>>,
}

impl Pause {
    pub(super) fn new(config: &PortConfig) -> Self {
        Pause {
            presence: Some(Arc::new(())),
            since: None,
            retry_at: Duration::ZERO,
            refuses_rest: false,
            keeps_reading_since: None,
            readable_at: None,
            last_bytes_at: Duration::ZERO,
            opened_in: config.isolation.period(),
            arrivals: None,
        }
    }

    /// Records a read of `bytes` bytes. 0 means that the client will send no more.
    #[inline]
    pub(super) fn handle_input(&mut self, now: Duration, bytes: usize) {
        let arrived = self.readable_at.take().unwrap_or(now);
        if bytes > 0 {
            self.last_bytes_at = now;
            if self.keeps_reading_since.is_some() || self.arrivals.is_some() {
                self.arrivals.get_or_insert_default().handle_input(now, bytes);
            }
        } else if let Some(since) = self.keeps_reading_since
            && arrived >= since.max(self.last_bytes_at) + HALF_CLOSE_WINDOW
        {
            self.abandon();
        }
    }

    /// Records that the requests last sent at `sent_at` have waited for a leader until `now`.
    #[cold]
    pub(super) fn note_wait(&mut self, now: Duration, sent_at: Duration) {
        let since = self.since.unwrap_or(sent_at);
        if now >= since + MAX_FAILOVER_TIME {
            self.arrivals.get_or_insert_default().handle_outage(since..now);
        }
    }

    /// Permanently stops sending the client's requests.
    pub(super) fn abandon(&mut self) {
        self.presence = None;
    }

    /// Ends the pause. Requests were answered, so the next ones may wait for the full time again.
    #[inline]
    pub(super) fn end(&mut self) {
        self.since = None;
    }

    #[inline]
    pub(super) fn has_begun(&self) -> bool {
        self.since.is_some()
    }

    #[inline]
    pub(super) fn refuses_rest(&self) -> bool {
        self.refuses_rest
    }

    /// Allows forwarders to keep retrying `batch` through an outage, for as long as its client
    /// waits.
    #[inline]
    pub(super) fn extend_batch_timeout(
        &self,
        core: &Core<RedisDecoder>,
        now: Duration,
        batch: &mut Batch,
    ) {
        if let (Some(limit), Some(presence)) = (max_pause(core), &self.presence) {
            let left = self.since.map_or(limit, |since| (since + limit).saturating_sub(now));
            batch.set_outage_wait(presence, left);
        }
    }

    /// Monitors the client for a disconnect while its batch is in flight.
    #[inline]
    pub(super) fn await_batch(&mut self, core: &mut Core<RedisDecoder>, now: Duration) -> Step {
        if max_pause(core).is_none() {
            return Step::Wait;
        }
        if core.connection.config.isolation.reach() == Reachability::OthersMay {
            self.abandon();
        }
        if core.connection.is_readable {
            self.readable_at.get_or_insert(now);
            let since = self.since.unwrap_or(core.exchange.began);
            let (long_backlog_bytes, longer) = LONG_BACKLOG;
            let after = if core.connection.inbox.backlog_bytes() < long_backlog_bytes {
                RESUME_READING_AFTER
            } else {
                longer
            };
            self.keeps_reading_since = core.connection.is_due(now, since + after).then_some(since);
        }
        Step::Wait
    }

    /// Returns whether the client is still connected and has not encountered an outage or delay.
    pub(super) fn is_undisturbed(&self) -> bool {
        self.presence.is_some()
            && !self.has_begun()
            && !self.refuses_rest
            && self.keeps_reading_since.is_none()
            && self.arrivals.is_none()
    }

    /// Returns whether [`Outage::hold_batch`] needs to be called.
    #[inline]
    pub(super) fn may_hold_batch(&self, core: &Core<RedisDecoder>) -> bool {
        self.has_begun()
            || self.presence.is_none()
            || self.refuses_rest
            || !core.is_confirmed
            || core.batcher.bytes > MAX_SMALL_BATCH_BYTES
            || core.connection.config.isolation.period().is_some()
    }

    /// Waits for the cluster on behalf of a request that has not been sent to the service. Returns
    /// true once the wait that began at `since` has timed out or the client has disconnected.
    #[cold]
    pub(super) fn should_stop_waiting(
        &mut self,
        core: &mut Core<RedisDecoder>,
        now: Duration,
        since: Duration,
    ) -> bool {
        let Some(limit) = max_pause(core) else {
            return core.connection.is_due(now, since + core.connection.config.answer_within);
        };
        self.keeps_reading_since = Some(since);
        self.presence.is_none()
            || core.connection.config.isolation.reach() == Reachability::OthersMay
            || core.connection.is_due(now, since + limit)
    }

    /// Returns whether a client that is waiting for messages or elements may stay at a port that is
    /// cut off from the leader. If clients are never paused, all may stay. Otherwise, only a client
    /// that connected during the current isolation may stay, and only if no other port is known to
    /// be available.
    pub(super) fn may_stay(&self, config: &PortConfig) -> bool {
        let isolation = &config.isolation;
        config.max_pause.is_none()
            || (isolation.reach() != Reachability::OthersMay
                && self.opened_in == isolation.period())
    }
}

/// Handles requests that an outage has delayed or refused. Borrows the parts of the handler that it
/// needs.
pub(super) struct Outage<'a> {
    pub(super) core: &'a mut Core<RedisDecoder>,
    pub(super) pause: &'a mut Pause,
    pub(super) pipeline: &'a mut Pipeline,
    /// True if the handler does not need to inspect the replies to its current batch, so that
    /// another process could send it instead.
    pub(super) is_plain: bool,
}

impl Outage<'_> {
    /// Decides whether to hold back the decoded requests. Returns `None` to let them go to the
    /// service, and otherwise the result of this transition.
    #[inline(never)]
    pub(super) fn hold_batch(&mut self, now: Duration) -> Option<Option<Step>> {
        let limit = max_pause(self.core)?;
        if self.pause.presence.is_none() {
            return Some(self.core.connection.end(Ending::Lingering));
        }
        if !self.core.batcher.requests.iter().any(needs_data) {
            return None;
        }

        // If the port is cut off from the leader, answer `INFO` locally. Disconnect the client if
        // another port may be able to serve it.
        let reach = self.core.connection.config.isolation.reach();
        if reach != Reachability::Leader && self.answer_info(now) {
            return Some(None);
        }
        if reach == Reachability::OthersMay {
            return Some(self.core.connection.end(Ending::Lingering));
        }
        if self.pause.refuses_rest {
            self.refuse_decoded(now);
            return Some(None);
        }
        if self.core.is_confirmed && !self.pause.has_begun() {
            // A large batch may have to wait for its turn. Watch for a disconnect, but leave
            // further requests in the socket.
            self.pause.keeps_reading_since =
                self.core.connection.inbox.is_empty().then_some(self.core.connection.read_at);
            return None;
        }

        // The batch is waiting for a retry or for the cluster's settings. Give up on the settings
        // once the pause reaches its limit or the connection cannot keep reading.
        let since = *self.pause.since.get_or_insert(self.core.connection.read_at);
        self.pause.keeps_reading_since = Some(since);
        if !self.core.is_confirmed {
            if self.core.connection.is_due(now, since + self.core.connection.config.answer_within)
                && self.answer_info(now)
            {
                return Some(None);
            }
            if self.core.connection.is_due(now, since + limit)
                || !self.core.connection.may_read_ahead()
            {
                self.refuse_decoded(now);
                return Some(None);
            }
        }
        if !self.core.is_confirmed || !self.core.connection.is_due(now, self.pause.retry_at) {
            return Some(Some(Step::Wait));
        }

        // Send the batch with a fresh deadline.
        self.core.connection.read_at = now;
        None
    }

    /// Handles a batch that returned with refusals, by scheduling a retry or giving up.
    ///
    /// # Errors
    /// Returns the replies if the client should get them unchanged.
    #[cold]
    pub(super) fn pause_refused(
        &mut self,
        now: Duration,
        (requests, rest): (&mut Vec<Request>, &mut DeferredRequests),
        out: Replies,
    ) -> Result<(), Replies> {
        let Some(limit) = max_pause(self.core) else { return Err(out) };
        let refused = RefusedReplies::of(requests, out)?;
        if self.answer_info(now) {
            return Ok(());
        }

        // Find the first request to retry. If those before it were answered, the client has made
        // progress, so the pause starts over.
        let repeatable =
            refused.retryable_from().filter(|_| refused.reasons().all(Refusal::is_outage));
        if repeatable > Some(0) {
            self.pause.end();
        }
        let since = *self.pause.since.get_or_insert(self.core.exchange.began);
        // `ShuttingDown` ends the pause only if this port is stopping too. Otherwise only the
        // server in this process has stopped. It may start again, so keep waiting.
        let stops = self.core.connection.stops_at.is_some()
            || (self.core.connection.is_stopping()
                && refused.reasons().any(|it| it == Refusal::ShuttingDown));

        // Retry either in this process or in the next. If neither is possible, give up.
        let waits = now < since + limit && !stops && self.core.connection.may_read_ahead();
        let moves = self.may_move_with(requests) && rest.requests.is_empty();
        let Some(from) = repeatable.filter(|_| waits || moves) else {
            self.keep_rest(std::mem::take(&mut rest.requests));
            self.give_up(now, refused);
            return Ok(());
        };

        // Make the unanswered requests the next batch, and deliver the replies to the others.
        requests.drain(..from);
        requests.append(&mut rest.requests);
        self.keep_rest(std::mem::take(requests));
        self.pause.retry_at = self.core.exchange.began + RETRY_INTERVAL;
        if from > 0 {
            self.deliver_converted(now, refused.into_final_replies());
        }
        if moves {
            self.encode_back_into_input();
        }
        Ok(())
    }

    /// Ends the pause for requests that will not be retried: delivers their errors, or closes the
    /// connection.
    #[cold]
    pub(super) fn give_up(&mut self, now: Duration, refused: RefusedReplies) {
        self.pause.end();
        self.core.connection.config.counters.record_errors(refused.reasons().count() as u64);

        // Two errors are safe to send: `MISCONF` for a disk problem, and `LOADING` if no part of
        // the pipeline can have taken effect, because clients retry after it.
        let is_first = self.pipeline.batches == 0 || self.pause.refuses_rest;
        let is_disk_error = refused.reasons().all(|why| why.is_retryable() && !why.is_outage());
        let is_harmless =
            is_first && !refused.may_have_effect() && !self.core.batcher.decoder.is_muted();
        let keeps_client = self.pause.presence.is_some()
            && self.core.connection.config.isolation.reach() != Reachability::OthersMay;

        // If no error is safe, deliver the replies before the first refusal and close.
        if !(is_disk_error || (is_harmless && keeps_client))
            || (refused.starts_with_refused_exec() && !is_first)
        {
            if let Some(why) = refused.reasons().next().filter(|_| keeps_client) {
                let client = self.core.connection.client;
                tracing::info!(%client, ?why, "closed a connection whose requests have no answer");
            }
            self.deliver_converted(now, refused.into_final_replies());
            self.core.connection.ending.get_or_insert(Ending::Lingering);
            return;
        }
        if refused.starts_with_refused_exec() {
            self.core.connection.ending.get_or_insert(Ending::Lingering);
        }
        // No client retries after `MISCONF`, so the rest of the pipeline may run.
        self.pause.refuses_rest |=
            !is_disk_error && (self.core.has_more() || self.pipeline.bytes > UNSPLIT_BYTES);
        self.deliver_converted(
            now,
            refused.into_replies_with_code(if is_disk_error { "MISCONF" } else { "LOADING" }),
        );
    }

    /// Answers `INFO` from the node's local knowledge. Returns false if the batch is anything else.
    fn answer_info(&mut self, now: Duration) -> bool {
        let Some(info) = self.core.batcher.decoder.info_without_cluster() else { return false };
        self.pause.end();
        self.core.batcher.requests.clear();
        self.core.exchange.is_rest = false;
        self.deliver_converted(now, info);
        // Close the connection, because ioredis would otherwise stay at this port until loading
        // ends.
        if self.core.connection.config.isolation.reach() == Reachability::OthersMay {
            self.core.connection.ending.get_or_insert(Ending::Lingering);
        }
        true
    }

    /// Refuses the decoded requests without sending them.
    fn refuse_decoded(&mut self, now: Duration) {
        let mut batch = Batch::detached(std::mem::take(&mut self.core.batcher.requests));
        batch.protocol = Protocol::Resp;
        batch.fail(0..batch.requests.len(), Failure::not_executed(Refusal::NoLeader));
        self.core.exchange.is_rest = false;
        match RefusedReplies::of(&batch.requests, std::mem::take(&mut batch.out)) {
            Ok(refused) => self.give_up(now, refused),
            Err(replies) => self.deliver_converted(now, replies),
        }
    }

    /// Makes these requests the next batch, if there are any.
    fn keep_rest(&mut self, requests: Vec<Request>) {
        self.core.exchange.is_rest = !requests.is_empty();
        self.core.batcher.requests = requests;
    }

    /// Returns whether the next process could take over `requests`. They must be plain commands,
    /// with nothing decoded after them.
    fn may_move_with(&self, requests: &[Request]) -> bool {
        let is_plain = |it: &Request| {
            it.transaction().is_some_and(|it| it.parts().shape == ReplyShape::Single)
        };
        self.core.connection.has_successor()
            && self.is_plain
            && self.core.connection.inbox.is_empty()
            && !self.core.batcher.has_requests()
            && !self.core.exchange.has_follow_ups
            && !self.core.batcher.decoder.is_muted()
            && self.pause.presence.is_some()
            && requests.iter().all(is_plain)
    }

    /// Encodes the decoded commands back into the input, which moves with the connection.
    fn encode_back_into_input(&mut self) {
        let mut input = BytesMut::new();
        for request in self.core.batcher.requests.drain(..) {
            let commands = request.transaction().into_iter().flat_map(|it| it.parts().commands());
            commands.for_each(|words| put_command(words, &mut input));
        }
        self.core.connection.inbox = Inbox::new(input);
        self.core.exchange.is_rest = false;
    }

    /// Delivers replies whose refusals have already been converted to the errors that the client
    /// should see.
    fn deliver_converted(&mut self, now: Duration, out: Replies) {
        self.core.connection.read_at = now;
        if !out.is_empty() {
            scan::record_errors(&out, &[], &self.core.connection.config.counters.error_stats);
            self.pipeline.deliver(now, self.core, (&[], out), Delivery::Pending);
        }
    }
}
