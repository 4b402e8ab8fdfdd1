//! A batch on its way to the service and back. The service may answer it in several parts.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use model::request::Request;
use model::response::Refusal;
use model::transaction::Transaction;
use protocol::resp::Refused;
use protocol::{Codec, Notice, Protocol, Replies};

use super::fenced::Shown;
use super::{Connection, Ending, Step, needs_data};
use crate::batch::{Batch, Finish, Finished};
use crate::config::{INITIAL_BYTES, KEEP_BYTES};
use crate::polls::watch;

/// What the origin of a batch has done with its replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delivery {
    /// It has written all of them, which it may do if none is a refusal.
    Written,
    /// It leaves some or all to the connection.
    Pending,
    /// It leaves them and their requests as they are, because there is a refusal among them.
    HasRefusals,
}

/// The state of the current batch.
#[derive(Default)]
pub(super) struct Exchange {
    /// The service has it.
    pub(super) is_out: bool,
    /// It begins with the second half of a request.
    pub(super) is_second_half: bool,
    /// It is what the service has left of an earlier one.
    pub(super) is_rest: bool,
    /// Its last request has no reply, so a failure may not show.
    is_silent: bool,
    /// The requests that earlier parts have answered.
    earlier: usize,
    /// The requests of this part.
    count: usize,
    /// When the service got it.
    pub(super) began: Duration,
    /// The node's count of replaced bytes at that time.
    replaced: u64,
    /// What its replies show, if the client gets invalidations.
    shown: Option<Shown>,
    /// The buffer for the next replies.
    out: BytesMut,
}

/// The origin of a batch whose replies the codec frames before they leave.
struct Framed<C: Codec> {
    origin: Arc<dyn Finish>,
    framing: Arc<C::Framing>,
    /// The requests that earlier parts of the batch have answered.
    earlier: usize,
}

impl<C: Codec> Finish for Framed<C> {
    fn finish(&self, mut finished: Finished) {
        if finished.complete {
            let later = finished.rest.requests.len();
            C::frame(&self.framing, self.earlier, later, &mut finished.out);
        }
        self.origin.finish(finished);
    }
}

impl<C: Codec> Connection<C> {
    /// The batch for the service, right after [`Step::Call`]. It returns to `origin`, and from there
    /// to [`Connection::handle_finished`].
    #[inline]
    pub fn take_batch(&mut self, now: Duration, mut origin: Arc<dyn Finish>) -> Batch {
        let Connection { exchange, decoder, config, .. } = self;
        if !exchange.is_rest {
            self.inbox.shrink(decoder.bytes);
            self.framing = decoder.codec.take_framing().map(Arc::new);
            exchange.earlier = 0;
        }
        let mut requests = std::mem::take(&mut decoder.requests);
        // An error behind the first values would look like a value.
        let breaks = exchange.is_second_half
            || C::hides_errors(self.framing.as_deref(), exchange.earlier, &requests);
        if let Some(framing) = self.framing.clone() {
            origin = Arc::new(Framed::<C> { origin, framing, earlier: exchange.earlier });
        }
        if let Some(caching) = &mut self.caching {
            origin = caching.send(now, &mut requests, origin);
        }
        exchange.is_out = true;
        exchange.is_silent = requests.last().is_some_and(Request::noreply);
        exchange.count = requests.len();
        exchange.began = if self.is_confirmed { now } else { self.read_at };
        exchange.replaced = config.counters.replaced_bytes();
        let mut batch =
            Batch::new(requests, std::mem::take(&mut exchange.out), decoder.bytes, origin)
                .named(decoder.ids)
                .after(now.saturating_sub(self.read_at))
                .within(config.answer_within)
                .with_items(config.items_in_an_answer());
        batch.breaks_on_error = breaks;
        batch.protocol = self.protocol;
        if !self.is_confirmed || self.pipeline.refuses_rest() || self.behind_subscription != 0 {
            refuse_data(&mut decoder.codec, &mut batch);
        }
        if self.gets_invalidations() {
            self.exchange.shown = Shown::by(&batch.requests);
        }
        self.lend_patience(now, &mut batch);
        batch
    }

    /// Whether the service has a batch.
    #[inline]
    pub fn is_batch_out(&self) -> bool {
        self.exchange.is_out
    }

    /// Whether the connection has something to do when its batch returns with its replies written.
    /// If not, that may wait until the client sends more.
    #[inline]
    pub(crate) fn awaits_batch(&self) -> bool {
        !self.inbox.is_starved()
            || self.is_readable
            || self.decoder.codec.has_subscriptions()
            || self.decoder.codec.is_monitor()
            || self.has_redirected()
            || self.has_input_ended
            || self.undecoded_bytes() > INITIAL_BYTES
            || self.stops_at.is_some()
            || self.draining.is_some()
            || self.config.idle_timeout.is_some()
            || self.decoder.gate.is_outdated()
    }

    /// The batch is back.
    #[inline]
    pub fn handle_finished(&mut self, now: Duration, finished: Finished, delivery: Delivery) {
        let Finished { mut requests, mut out, mut rest, complete, waits } = finished;
        if (waits.has_lacked_leader || self.pause.has_begun()) && self.max_pause().is_some() {
            self.pause.note_wait(now, self.exchange.began);
        }
        if let Some(shown) = self.exchange.shown.take() {
            self.fence_replies(now, shown, delivery);
        }
        self.exchange.is_out = false;
        let goes_on = complete && self.ending.is_none();
        if delivery == Delivery::HasRefusals {
            let refusals = C::count_refusals_among(&out, requests.len());
            out = self.decoder.codec.word_limits(&requests, out);
            if goes_on {
                let Err(plain) = self.pause_refused(now, (&mut requests, &mut rest), out) else {
                    return;
                };
                out = plain;
            }
            self.config.counters.failed(refusals);
        }
        if !goes_on {
            // Unread requests would cause a reset, which libmemcached takes for a miss.
            self.ending.get_or_insert(match self.protocol {
                Protocol::Memcached => Ending::Lingering,
                Protocol::Resp => Ending::Orderly,
            });
            return;
        }
        self.pause.end();
        self.exchange.is_rest = !rest.requests.is_empty();
        self.exchange.is_second_half = rest.is_halved;
        if self.exchange.is_rest {
            let answered = self.exchange.count.saturating_sub(rest.requests.len());
            self.decoder.ids.first_sequence += answered as u64;
            self.decoder.requests = rest.requests;
            self.exchange.earlier += answered;
        }
        // Each part has the whole time of a request, and so has a batch in a queue that moves.
        if self.exchange.is_rest || (delivery != Delivery::HasRefusals && !self.exchange.is_silent)
        {
            self.read_at = now;
        }
        self.deliver(now, &requests, out, delivery);
        if !self.exchange.is_rest {
            requests.clear();
            self.decoder.requests = requests;
        }
    }

    /// The step of a watch, if that is the next batch.
    #[inline]
    pub fn watch(&self) -> Option<&Transaction> {
        let [only] = &self.decoder.requests[..] else { return None };
        only.transaction().filter(|it| it.is_standalone())
    }

    /// Whether that step may wait for an event.
    pub(super) fn is_watching(&self) -> bool {
        self.watch().is_some_and(watch::may_wait)
    }

    /// The answer to a [`Step::Watch`], or the reply to a blocking command. These have had their pause.
    pub fn handle_watched(&mut self, now: Duration, mut out: Replies) {
        let refusals = C::inspect(&out, 1, &self.config.counters.error_stats);
        self.pause.end();
        self.exchange.began = now;
        self.exchange.replaced = self.config.counters.replaced_bytes();
        self.read_at = now;
        let requests = std::mem::take(&mut self.decoder.requests);
        if self.gets_invalidations() {
            self.fence_unblocked(now, &requests, &out);
        }
        // A client that has sent too much behind its command has met no outage.
        if refusals > 0 && self.max_pause().is_some() && self.may_read_ahead() {
            match Refused::of(&requests, out) {
                Ok(refused) => return self.give_up(now, refused),
                Err(plain) => out = plain,
            }
        }
        self.config.counters.failed(refusals);
        let delivery = if refusals > 0 { Delivery::HasRefusals } else { Delivery::Pending };
        self.deliver(now, &requests, out, delivery);
    }

    /// While a watch waits for events, the connection reads on, to notice that its client leaves.
    #[cold]
    pub(super) fn offer_watch(&mut self, now: Duration) -> Option<Step> {
        let Some(waiting) = self.watch().filter(|it| watch::may_wait(it)) else {
            return Some(Step::Watch);
        };
        if !self.may_read_ahead() {
            self.handle_watched(now, watch::encode(waiting, &Err(Refusal::Busy)));
            return None;
        }
        if self.has_input_ended || self.stops_at.is_some() || self.draining.is_some() {
            return self.end(Ending::Orderly);
        }
        self.is_parked = true;
        Some(Step::Watch)
    }

    #[cold]
    pub(super) fn release_withheld(&mut self, now: Duration) {
        if let Some(replies) = self.pipeline.poll(now, self.has_more()) {
            self.queue(now, replies);
        }
        self.timeout = self.pipeline.withheld_until;
    }

    #[inline]
    fn deliver(&mut self, now: Duration, requests: &[Request], out: Replies, delivery: Delivery) {
        self.active_at = now;
        self.pipeline.batches += 1;
        self.permit_contended = None;
        // The time of a long `MULTI` goes on.
        self.held.half_sent.take_if(|_| self.decoder.codec.held_bytes() <= INITIAL_BYTES);
        match delivery {
            Delivery::Written if out.text.capacity() <= KEEP_BYTES => self.exchange.out = out.text,
            Delivery::Written => {}
            _ if self.decoder.codec.is_muted() && self.exchange.is_rest => {}
            _ if self.decoder.codec.is_muted() => self.decoder.codec.end_muted_batch(),
            Delivery::HasRefusals if self.protocol == Protocol::Resp => {
                C::record_errors(&out, &self.config.counters.error_stats);
                let since = self.exchange.began.min(self.read_at);
                let is_late = now - since >= self.config.answer_within / 2;
                let has_more = self.has_more();
                if let Some(out) = self.pipeline.refused(now, (requests, out), has_more, is_late) {
                    self.queue(now, out);
                }
            }
            Delivery::Pending | Delivery::HasRefusals => self.queue(now, out),
        }
    }

    /// Delivers replies whose refusals are as the client may see them.
    pub(super) fn deliver_worded(&mut self, now: Duration, out: Replies) {
        self.read_at = now;
        if !out.is_empty() {
            C::record_errors(&out, &self.config.counters.error_stats);
            self.deliver(now, &[], out, Delivery::Pending);
        }
    }

    pub(super) fn queue(&mut self, now: Duration, out: Replies) {
        // The requests of a batch count once, with its last part.
        let requests = if self.exchange.is_rest { 0 } else { self.decoder.bytes };
        self.outbox.push(now, out, requests, self.exchange.replaced);
    }
}

/// Answers the requests for data as if no leader had taken them.
fn refuse_data(codec: &mut impl Codec, batch: &mut Batch) {
    let why = if batch.ids.again { Refusal::OutcomeUnknown } else { Refusal::NoLeader };
    for request in &mut batch.requests {
        if needs_data(request) {
            *request = codec.answer(Notice::Refused(why), request.noreply());
        }
    }
    // The refusal of a first half answers the whole request.
    if batch.rest.is_halved {
        batch.rest.drop_second_half();
    }
}
