//! A connection with subscriptions. Its mail joins the output while the service has no batch, so a
//! message never comes before the reply to the command that has published it.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use model::limits::{LARGE_MESSAGES_BYTES, MAX_ITEM_BYTES, MAX_UNREAD_MESSAGE_BYTES};
use model::request::Request;
use model::transaction::Transaction;
use protocol::Codec;

use super::{Connection, Ending, Step};
use crate::config::KEEP_BYTES;
use crate::introspection::Counters;
use crate::polls::channels::{Change, Departure, Dismissal, Subscriber};

/// The hub is in the middle of a message only for moments.
const DEPART_AGAIN_AFTER: Duration = Duration::from_millis(1);

/// It counts as a subscriber of its port until this is dropped.
pub(super) struct Subscribed {
    subscriber: Subscriber,
    counters: Arc<Counters>,
    /// The prefix by which its messages are chosen.
    prefix: Bytes,
    /// The number of commands that wait for a change, if one is under way.
    changing: Option<usize>,
    /// False until this process has checked the rights of a client that has moved here.
    is_admitted: bool,
    /// The bytes of large messages that its client may not have read yet.
    large_bytes: usize,
}

impl Subscribed {
    fn new(subscriber: Subscriber, prefix: Bytes, counters: &Arc<Counters>) -> Box<Self> {
        counters.subscribers.add(1);
        let counters = Arc::clone(counters);
        Box::new(Subscribed {
            subscriber,
            counters,
            prefix,
            changing: None,
            is_admitted: true,
            large_bytes: 0,
        })
    }
}

impl Drop for Subscribed {
    fn drop(&mut self) {
        self.counters.subscribers.sub(1);
    }
}

impl<C: Codec> Connection<C> {
    /// `waker` is woken when messages have come, so that the connection is polled.
    pub fn set_waker(&mut self, waker: Waker) {
        if let Some(subscribed) = &self.subscribed {
            subscribed.subscriber.set_waker(waker.clone());
        }
        self.waker = waker;
    }

    /// Whether the client has subscriptions, or waits for its first.
    #[inline]
    pub fn is_subscribed(&self) -> bool {
        self.subscribed.is_some()
    }

    #[inline]
    pub(super) fn is_changing_subscriptions(&self) -> bool {
        self.subscribed.as_ref().is_some_and(|it| it.changing.is_some())
    }

    /// Begins the change that the last batch has asked for.
    #[cold]
    pub(super) fn change_subscriptions(&mut self, now: Duration, change: Change) {
        if self.subscribed.is_none() && change.topics.is_empty() {
            return self.queue(now, change.replies.into());
        }
        let subscribed = self.subscribed.get_or_insert_with(|| {
            let subscriber = self.config.channels.join(change.prefix.clone(), self.waker.clone());
            Subscribed::new(subscriber, change.prefix.clone(), &self.config.counters)
        });
        subscribed.changing = Some(change.commands);
        subscribed.subscriber.change(change);
    }

    /// A change waits for a leader to the end of a pause, or else however long that takes.
    /// The connection reads on, to notice that its
    /// client leaves. One that has only closed its own half gets the time of a request.
    #[cold]
    pub(super) fn await_change(&mut self, now: Duration) -> Option<Step> {
        let cannot_read = self.has_input_ended || !self.may_read_ahead();
        if cannot_read && self.is_due(now, self.read_at + self.config.answer_within) {
            return self.end(Ending::Orderly);
        }
        if self.max_pause().is_some_and(|most| self.is_due(now, self.read_at + most)) {
            return self.end(Ending::Lingering);
        }
        self.is_parked = true;
        Some(Step::Wait)
    }

    /// Tells the port which topics this client is subscribing to.
    #[inline(never)]
    pub(super) fn update_pending_subscriptions(&mut self) {
        // Nobody must wait for a client that does not get on.
        let is_blocked = self.blocked.is_some() || self.watch().is_some();
        if self.ending.is_some() || is_blocked || (self.outbox.is_blocked && !self.may_run()) {
            return self.subscribing.clear();
        }
        let next = self.decoder.codec.next_topics(self.inbox.peek());
        if !self.is_changing_subscriptions() {
            self.subscribing.retain(|topic, _| next.contains(topic));
        }
        let pending = &self.config.pending_subscriptions;
        for topic in next {
            self.subscribing.entry(topic).or_insert_with_key(|it| pending.add(it));
        }
    }

    /// Whether the batch must wait for a subscription that another client began earlier. It does so at
    /// most as long as for a leader. Then it is refused if it would publish.
    #[cold]
    pub(super) fn awaits_subscription(&mut self, now: Duration) -> bool {
        // Others may wait for this client's own subscriptions, so it waits only for earlier ones.
        let own = self.subscribing.values().map(|it| it.number - 1);
        let newest = own.fold(self.behind_subscription, u64::min);
        let pending = &self.config.pending_subscriptions;
        let mut transactions = self.decoder.requests.iter().filter_map(Request::transaction);
        let is_blocked = transactions.any(|it| pending.blocks(it, newest, &self.waker));
        let waits = is_blocked
            && !match self.may_publish() {
                true => self.has_waited_in_vain(now, self.read_at),
                false => self.is_due(now, self.read_at + self.config.answer_within),
            };
        if waits {
            return true;
        }
        if !is_blocked || !self.may_publish() {
            self.behind_subscription = 0;
        }
        false
    }

    /// Whether the next batch may send messages.
    #[inline]
    fn may_publish(&self) -> bool {
        self.decoder.requests.iter().filter_map(Request::transaction).any(Transaction::may_publish)
    }

    /// Whether the next batch must not overtake a subscription that the port has only received.
    #[inline]
    pub(crate) fn follows_unread(&self) -> bool {
        let pending = &self.config.pending_subscriptions;
        let mut transactions = self.decoder.requests.iter().filter_map(Request::transaction);
        transactions.any(|it| it.may_publish() || pending.may_name_channel(it))
    }

    /// The other connections have read what they had received before this one's batch.
    pub(crate) fn handle_others_read(&mut self) {
        self.behind_subscription = self.config.pending_subscriptions.newest();
    }

    /// Whether a subscription in the socket would be read soon, so that publishers can wait for that.
    pub(crate) fn reads_soon(&self) -> bool {
        let is_blocked = self.blocked.is_some() || self.watch().is_some() || self.outbox.is_blocked;
        if is_blocked || self.awaits_login() || self.undecoded_bytes() > KEEP_BYTES {
            return false;
        }
        // The batch of a subscriber is usually its last `SUBSCRIBE`, which is back in a moment.
        let is_sent = self.exchange.is_out || self.decoder.has_requests();
        let waits = self.behind_subscription != 0 || self.follows_unread();
        let is_subscribing = is_sent && !waits && self.decoder.codec.has_subscriptions();
        self.wants_input() || is_subscribing
    }

    /// Takes the subscriptions out of the hub, for the next process. If the client is still subscribed
    /// afterwards, it cannot move yet.
    pub(super) fn depart(&mut self, now: Duration) -> Option<Departure> {
        let subscribed = self.subscribed.as_ref()?;
        let is_settled = subscribed.is_admitted && subscribed.changing.is_none();
        let Some((mail, departure)) = is_settled.then(|| subscribed.subscriber.depart())? else {
            self.wake_at(now + DEPART_AGAIN_AFTER);
            return None;
        };
        self.subscribed = None;
        if !mail.pieces.is_empty() {
            self.outbox.push_mail(now, mail, self.config.counters.replaced_bytes());
        }
        Some(departure)
    }

    /// Goes on with the subscriptions from the process before this one.
    pub(super) fn resume_subscriptions(&mut self, departure: &Departure, subscriber: Subscriber) {
        self.decoder.codec.restore_subscriptions(&mut departure.topics());
        let mut subscribed = Subscribed::new(subscriber, departure.prefix(), &self.config.counters);
        subscribed.is_admitted = false;
        self.subscribed = Some(subscribed);
    }

    /// Moves the mail to the output.
    #[inline(never)]
    pub(super) fn take_mail(&mut self, now: Duration) {
        let Some(subscribed) = &mut self.subscribed else { return };
        let has_quit = self.decoder.ending.is_some() && !self.decoder.has_requests();
        if self.ending.is_some() || (has_quit && subscribed.changing.is_none()) {
            self.subscribed = None;
            return;
        }
        let gate = &self.decoder.gate;
        // In this order: settings are in force before they count as confirmed.
        if !(subscribed.is_admitted || self.config.access.is_confirmed()) || gate.is_outdated() {
            return;
        }
        let prefix = gate.user().map(|(_, it)| it.prefix).or(gate.is_open().then(Bytes::new));
        // Its patterns would go on with other messages, and it could not notice.
        if prefix.map_or(!subscribed.is_admitted, |prefix| prefix != subscribed.prefix) {
            self.subscribed = None;
            self.ending = Some(Ending::Revoked);
            return;
        }
        subscribed.is_admitted = true;
        let mail = match subscribed.subscriber.take() {
            Ok(mail) => mail,
            Err(why) => return self.dismiss(now, why),
        };
        // With RESP2, an invalidation must not come before the reply to the first `SUBSCRIBE`.
        let may_fence = subscribed.changing.is_none() || self.caching.is_some();
        if subscribed.changing.take_if(|_| !mail.is_changing).is_some() {
            self.read_at = now;
            self.subscribed.take_if(|_| !mail.is_subscribed);
        }
        if mail.pieces.is_empty() {
            return;
        }
        let counters = &self.config.counters;
        let most_bytes =
            if counters.is_over_budget() { KEEP_BYTES } else { MAX_UNREAD_MESSAGE_BYTES };
        let mut large_bytes = 0;
        if let Some(subscribed) = &mut self.subscribed {
            large_bytes = subscribed.large_bytes.min(self.outbox.bytes()).min(LARGE_MESSAGES_BYTES);
            let large = mail.pieces.iter().map(Bytes::len).filter(|bytes| *bytes > MAX_ITEM_BYTES);
            subscribed.large_bytes = large_bytes + large.sum::<usize>();
        }
        if self.outbox.bytes() > most_bytes + large_bytes {
            return self.dismiss(now, Dismissal::Behind);
        }
        if may_fence && self.gets_invalidations() {
            self.fence(now, None);
        }
        self.outbox.push_mail(now, mail, self.config.counters.replaced_bytes());
    }

    #[cold]
    fn dismiss(&mut self, now: Duration, why: Dismissal) {
        let commands = self.subscribed.take().and_then(|it| it.changing).unwrap_or(0);
        self.decoder.codec.forget_subscriptions();
        match why {
            Dismissal::NotUpgraded if commands > 0 => {}
            Dismissal::NotUpgraded | Dismissal::PortFull | Dismissal::TooManyPrefixes => {
                self.ending = Some(Ending::Dismissed(why));
            }
            Dismissal::Behind | Dismissal::PortBehind | Dismissal::Flooded => {
                self.config.counters.cut_off_connections.add(1);
                return self.abort(Ending::Dismissed(why));
            }
        }
        let errors = format!("-STORELIMIT {why}\r\n").repeat(commands);
        self.queue(now, bytes::BytesMut::from(errors.as_str()).into());
    }
}
