//! A connection with subscriptions. Its mail joins the output while the service has no batch, so a
//! message never comes before the reply to the command that has published it.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use model::limits::MAX_UNREAD_MESSAGE_BYTES;
use model::request::Request;

use super::{Connection, Ending, Step};
use crate::port::config::KEEP_BYTES;
use crate::port::introspection::Counters;
use crate::port::polls::channels::{Change, Dismissal, Subscriber};
use crate::protocol::Codec;

/// It counts as a subscriber of its port until this is dropped.
pub(super) struct Subscribed {
    subscriber: Subscriber,
    counters: Arc<Counters>,
    /// The prefix by which its messages are chosen.
    prefix: Bytes,
    /// The number of commands that wait for a change, if one is under way.
    changing: Option<usize>,
}

impl Drop for Subscribed {
    fn drop(&mut self) {
        self.counters.subscribers.sub(1);
    }
}

impl<C: Codec> Connection<C> {
    /// `waker` is woken when messages have come, so that the connection is polled.
    pub fn set_waker(&mut self, waker: Waker) {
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
            self.config.counters.subscribers.add(1);
            Box::new(Subscribed {
                subscriber: self.config.channels.join(change.prefix.clone(), self.waker.clone()),
                counters: self.config.counters.clone(),
                prefix: change.prefix.clone(),
                changing: None,
            })
        });
        subscribed.changing = Some(change.commands);
        subscribed.subscriber.change(change);
    }

    /// A change waits for a leader however long that takes. The connection reads on, to notice that its
    /// client leaves. One that has only closed its own half gets the time of a request.
    #[cold]
    pub(super) fn await_change(&mut self, now: Duration) -> Option<Step> {
        let cannot_read = self.has_input_ended || !self.may_read_ahead();
        if cannot_read && self.is_due(now, self.read_at + self.config.answer_within) {
            return self.end(Ending::Orderly);
        }
        self.is_parked = true;
        Some(Step::Wait)
    }

    /// Tells the port which channels this client is subscribing to.
    #[inline(never)]
    pub(super) fn update_pending_subscriptions(&mut self) {
        // Nobody must wait for a client that does not get on.
        let is_blocked = self.blocked.is_some() || self.watch().is_some();
        if self.ending.is_some() || is_blocked || (self.outbox.is_blocked && !self.may_run()) {
            return self.subscribing.clear();
        }
        let next = self.decoder.codec.next_channels(self.inbox.peek());
        if !self.is_changing_subscriptions() {
            self.subscribing.retain(|channel, _| next.contains(channel));
        }
        let pending = &self.config.pending_subscriptions;
        for channel in next {
            self.subscribing.entry(channel).or_insert_with_key(|it| pending.add(it.clone()));
        }
    }

    /// Whether the batch names a channel that another client began to subscribe to earlier. It waits
    /// for that at most as long as for a leader.
    #[cold]
    pub(super) fn awaits_subscription(&mut self, now: Duration) -> bool {
        let pending = &self.config.pending_subscriptions;
        let blocks = |word| pending.blocks(word, self.behind_subscription, &self.waker);
        let mut transactions = self.decoder.requests.iter().filter_map(Request::transaction);
        // A client that others may wait for does not wait itself.
        let waits = self.subscribing.is_empty()
            && transactions.any(|it| it.parts().commands().flatten().any(blocks))
            && !self.is_due(now, self.read_at + self.config.answer_within);
        if !waits {
            self.behind_subscription = 0;
        }
        waits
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
        if gate.is_outdated() {
            return;
        }
        let prefix = gate.user().map(|(_, it)| it.prefix).or(gate.is_open().then(Bytes::new));
        // Its patterns would go on with other messages, and it could not notice.
        if prefix.is_some_and(|prefix| prefix != subscribed.prefix) {
            self.subscribed = None;
            self.ending = Some(Ending::Revoked);
            return;
        }
        let mail = match subscribed.subscriber.take() {
            Ok(mail) => mail,
            Err(why) => return self.dismiss(now, why),
        };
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
        if self.outbox.bytes() > most_bytes {
            return self.dismiss(now, Dismissal::Behind);
        }
        self.outbox.push_mail(now, mail, counters.replaced_bytes());
    }

    #[cold]
    fn dismiss(&mut self, now: Duration, why: Dismissal) {
        let commands = self.subscribed.take().and_then(|it| it.changing).unwrap_or(0);
        self.decoder.codec.forget_subscriptions();
        match why {
            Dismissal::NotUpgraded if commands > 0 => {}
            Dismissal::NotUpgraded | Dismissal::PortFull => {
                self.ending = Some(Ending::Dismissed(why));
            }
            Dismissal::Behind | Dismissal::PortBehind => {
                self.config.counters.cut_off_connections.add(1);
                return self.abort(Ending::Dismissed(why));
            }
        }
        let errors = format!("-ERR {why}\r\n").repeat(commands);
        self.queue(now, bytes::BytesMut::from(errors.as_str()).into());
    }
}
