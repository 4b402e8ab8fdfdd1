//! The Pub/Sub state of a handler. Messages (*mail*) come from the *hub*, which serves all
//! subscribers of the port. They are added to the output only while no batch is in flight, so a
//! message never precedes the reply to the command that published it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use model::limits::{LARGE_MESSAGES_BYTES, MAX_ITEM_BYTES, MAX_UNREAD_MESSAGE_BYTES};
use protocol::{Change, Topic};

use crate::commands::RedisDecoder;
use crate::config::{PortConfig, SMALL_BUFFER_BYTES};
use crate::handler::core::Core;
use crate::introspection::Counters;
use crate::polls::channels::pending::PendingSubscription;
use crate::polls::channels::{DropReason, Mail, SavedSubscriber, Subscriber};

/// The retry interval for handing a subscriber over to the next process. The handover fails while
/// the hub is partway through delivering a message, which never lasts long.
const HANDOVER_RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// A client's membership in the hub. The client counts as a subscriber of its port until this is
/// dropped.
struct Subscribed {
    subscriber: Subscriber,
    counters: Arc<Counters>,
    /// The user's prefix, which filters the client's messages.
    prefix: Bytes,
    /// The number of commands waiting for a pending change, if there is one.
    changing: Option<usize>,
    /// False until this process has checked the permissions of an inherited client.
    is_admitted: bool,
    /// The total size of the large messages that the client may not have read yet.
    large_bytes: usize,
    /// The limit on unread messages that was last passed to the hub.
    max_unread_bytes: usize,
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
            max_unread_bytes: MAX_UNREAD_MESSAGE_BYTES,
        })
    }
}

impl Drop for Subscribed {
    fn drop(&mut self) {
        self.counters.subscribers.sub(1);
    }
}

/// A handler's connection to its port's Pub/Sub hub.
#[derive(Default)]
pub(super) struct Subscription {
    subscribed: Option<Box<Subscribed>>,
    /// The topics that the client is in the process of subscribing to.
    subscribing: BTreeMap<Topic, PendingSubscription>,
}

impl Subscription {
    /// Sets the waker that is woken when messages arrive.
    pub(super) fn set_waker(&self, waker: &Waker) {
        self.subscribed.iter().for_each(|it| it.subscriber.set_waker(waker.clone()));
    }

    /// Returns whether the client has subscriptions, or pending ones that other clients may be
    /// waiting for.
    #[inline]
    pub(super) fn is_in_use(&self) -> bool {
        self.is_subscribed() || !self.subscribing.is_empty()
    }

    /// Returns the number of the newest pending subscription that this client may wait for:
    /// `newest`, or less if the client has pending subscriptions of its own. It may wait only for
    /// those that arrived before its own, or else two clients could wait for each other.
    pub(super) fn newest_before_own(&self, newest: u64) -> u64 {
        self.subscribing.values().map(|it| it.number - 1).fold(newest, u64::min)
    }

    /// Returns whether the client has subscriptions or is waiting for its first.
    #[inline]
    pub(super) fn is_subscribed(&self) -> bool {
        self.subscribed.is_some()
    }

    #[inline]
    pub(super) fn is_changing(&self) -> bool {
        self.subscribed.as_ref().is_some_and(|it| it.changing.is_some())
    }

    /// Starts the subscription change that the last batch requested.
    #[cold]
    pub(super) fn change(&mut self, core: &mut Core<RedisDecoder>, now: Duration, change: Change) {
        if self.subscribed.is_none() && change.topics.is_empty() {
            return core.queue(now, change.replies.into());
        }
        let subscribed = self.subscribed.get_or_insert_with(|| {
            let subscriber = core
                .connection
                .config
                .channels
                .join(change.prefix.clone(), core.connection.waker.clone());
            Subscribed::new(subscriber, change.prefix.clone(), &core.connection.config.counters)
        });
        subscribed.changing = Some(change.commands);
        subscribed.subscriber.change(change);
    }

    /// Tells the port which topics this client is about to subscribe to. If the client `is_stuck`,
    /// they are withdrawn so that nobody waits for them.
    #[inline(never)]
    pub(super) fn update_pending(&mut self, core: &Core<RedisDecoder>, is_stuck: bool) {
        if is_stuck {
            return self.subscribing.clear();
        }
        let next = core.batcher.decoder.next_topics(core.connection.inbox.peek());
        if !self.is_changing() {
            self.subscribing.retain(|topic, _| next.contains(topic));
        }
        let pending = &core.connection.config.pending_subscriptions;
        for topic in next {
            self.subscribing.entry(topic).or_insert_with_key(|it| pending.add(it));
        }
    }

    /// Removes the subscriptions from the hub for handover to the next process. If the client is
    /// still subscribed afterwards, it cannot move yet.
    pub(super) fn depart(
        &mut self,
        core: &mut Core<RedisDecoder>,
        now: Duration,
    ) -> Option<SavedSubscriber> {
        let subscribed = self.subscribed.as_ref()?;
        let is_settled = subscribed.is_admitted && subscribed.changing.is_none();
        let Some((mail, departure)) = is_settled.then(|| subscribed.subscriber.depart())? else {
            core.connection.wake_at(now + HANDOVER_RETRY_INTERVAL);
            return None;
        };
        self.subscribed = None;
        if !mail.pieces.is_empty() {
            core.connection.push_mail(now, mail);
        }
        Some(departure)
    }

    /// Restores the subscriptions inherited from the previous process.
    pub(super) fn resume(
        &mut self,
        core: &mut Core<RedisDecoder>,
        departure: &SavedSubscriber,
        subscriber: Subscriber,
    ) {
        core.batcher.decoder.restore_subscriptions(departure.topics());
        let mut subscribed =
            Subscribed::new(subscriber, departure.prefix(), &core.connection.config.counters);
        subscribed.is_admitted = false;
        self.subscribed = Some(subscribed);
    }

    /// Returns whether messages may be taken, which requires that the client is staying and that
    /// its permissions are known.
    pub(super) fn expects_mail(&mut self, core: &Core<RedisDecoder>) -> bool {
        let has_quit = core.batcher.ending.is_some() && !core.batcher.has_requests();
        self.subscribed
            .take_if(|it| core.connection.ending.is_some() || (has_quit && it.changing.is_none()));
        // Check the confirmation first. Settings are applied before they are marked as confirmed,
        // so this order cannot miss their rules.
        self.subscribed
            .as_ref()
            .is_some_and(|it| it.is_admitted || core.connection.config.access.is_confirmed())
            && !core.batcher.gate.is_outdated()
    }

    /// Returns whether the client's messages are filtered by a prefix other than its user's current
    /// `prefix`.
    pub(super) fn has_other_prefix(&self, prefix: Option<Bytes>) -> bool {
        self.subscribed
            .as_ref()
            .is_some_and(|it| prefix.map_or(!it.is_admitted, |prefix| prefix != it.prefix))
    }

    /// Leaves the hub. Returns the number of commands that were waiting for a change.
    pub(super) fn leave(&mut self) -> usize {
        self.subscribed.take().and_then(|it| it.changing).unwrap_or(0)
    }

    /// Takes the pending messages, interleaved with the replies to any change.
    ///
    /// # Errors
    /// Fails if the client would miss a message and must be disconnected.
    pub(super) fn take_mail(
        &mut self,
        core: &mut Core<RedisDecoder>,
        now: Duration,
    ) -> Result<Option<Mail>, DropReason> {
        let Some(subscribed) = &mut self.subscribed else { return Ok(None) };
        subscribed.is_admitted = true;
        let max_unread_bytes = max_unread_bytes(&core.connection.config);
        if std::mem::replace(&mut subscribed.max_unread_bytes, max_unread_bytes) != max_unread_bytes
        {
            subscribed.subscriber.set_max_unread_bytes(max_unread_bytes);
        }

        // If the pending change has taken effect, restart the deadline of the requests after it,
        // and leave the hub if no subscription remains.
        let mail = subscribed.subscriber.take()?;
        if subscribed.changing.take_if(|_| !mail.is_changing).is_some() {
            core.connection.read_at = now;
            self.subscribed.take_if(|_| !mail.is_subscribed);
        }
        if mail.pieces.is_empty() {
            return Ok(None);
        }

        // Dismiss a subscriber whose unread output exceeds the limit. Large messages get a bounded
        // extra allowance, so that one of them does not disconnect a client that keeps up.
        let counters = &core.connection.config.counters;
        let max_bytes =
            if counters.is_over_budget() { SMALL_BUFFER_BYTES } else { max_unread_bytes };
        let mut large_bytes = 0;
        if let Some(subscribed) = &mut self.subscribed {
            large_bytes = subscribed
                .large_bytes
                .min(core.connection.outbox.bytes())
                .min(LARGE_MESSAGES_BYTES);
            let large = mail.pieces.iter().map(Bytes::len).filter(|bytes| *bytes > MAX_ITEM_BYTES);
            subscribed.large_bytes = large_bytes + large.sum::<usize>();
        }
        if core.connection.outbox.bytes() > max_bytes + large_bytes {
            return Err(DropReason::Behind);
        }
        Ok(Some(mail))
    }
}

/// Returns the size of unread messages above which a subscriber is disconnected. The user can raise
/// the default with `client-output-buffer-limit pubsub`. Lower limits are enforced by
/// `handler/limits.rs`.
fn max_unread_bytes(config: &PortConfig) -> usize {
    let limit = config.access.directives.client_limits().and_then(|limits| limits.pubsub);
    let bytes = match limit.map(|limit| limit.hard_bytes) {
        None => return MAX_UNREAD_MESSAGE_BYTES,
        Some(0) => usize::MAX,
        Some(bytes) => usize::try_from(bytes).unwrap_or(usize::MAX),
    };
    bytes.min(config.max_pipeline_bytes).max(MAX_UNREAD_MESSAGE_BYTES)
}
