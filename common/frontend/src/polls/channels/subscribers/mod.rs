//! The subscribers of a port's Pub/Sub hub. The hub reports their counts to the cluster in requests
//! called *registrations*. Subscription changes are processed in rounds, so that many share one
//! registration, and thus one log entry. Each change passes through three states:
//!
//! 1. It is *waiting* until the next round starts.
//! 2. It is *admitted* once it is included in the counts that are being registered.
//! 3. It is *confirmed* once the registration has taken effect. From then on, messages are routed
//!    accordingly, and the client gets the replies to its commands.
//!
//! The hub reads messages from the *ring*, the cluster's ring buffer of published messages, and
//! `delivery` distributes them to the subscribers.
//!
//! A *port* is a node's listener for clients, and a *topic* is a channel, a pattern or a shard
//! channel. The cluster stores the counts in its *registry*, with one *field* per topic. A *feed*
//! reads the ring of one cluster. A subscriber that cannot be served is *dismissed*: its pending
//! output is discarded, and its connection gets a [`DropReason`] instead.
//!
//! A *position* is an `EventId` in a ring: the revision of a log entry, and the number of a message
//! within that entry. A subscriber's position is the point up to which it has received its
//! messages.
//!
//! During a restart, a subscriber *departs* from the old process and is *adopted* by the next one.

mod client;
mod delivery;
mod saved;

use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;

use bytes::Bytes;
use model::collections::packing::take_bytes;
use model::item::EventId;
use model::limits::MAX_PORT_SUBSCRIBED_BYTES;
use model::message::{Omission, TopicKind};
use model::shards::ShardId;
use protocol::{Change, Topic};

use client::Client;

pub use client::{DropReason, Mail};
pub(super) use delivery::STEP_BYTES;
pub(super) use saved::SavedPosition;
pub use saved::SavedSubscriber;

/// The maximum number of counts in one registration. With typical names, the leader processes that
/// many in one turn of its loop.
pub(super) const MAX_COUNTS: usize = 256;

/// Identifies a source of messages: [`OWN_FEED`], or the id of another shard.
pub type FeedId = ShardId;

/// The feed of the port's own cluster.
pub const OWN_FEED: FeedId = 0;

/// A field of the cluster's registry, with the kind of topic that it counts.
pub(super) type Field = (TopicKind, Bytes);

/// The number of subscribers for each field of the cluster's registry.
#[derive(Default)]
struct Counts {
    all: BTreeMap<Field, usize>,
    /// The fields whose counts have changed since the last [`Subscribers::take_changed`].
    dirty: BTreeSet<Field>,
    /// The total size of all subscriptions.
    bytes: usize,
}

impl Counts {
    /// Adds `more`, which may be negative, to the count of `topic`. A pattern's field includes the
    /// user's `prefix`, because that affects which messages it matches.
    fn add(&mut self, prefix: &[u8], topic: &Topic, more: isize) {
        let key = (topic.kind, Bytes::from(topic.kind.field(prefix, &topic.name)));
        let count = self.all.remove(&key).unwrap_or(0).saturating_add_signed(more);
        if count > 0 {
            self.all.insert(key.clone(), count);
        }
        self.dirty.insert(key);
        self.bytes = self.bytes.saturating_add_signed(more * topic.bytes().cast_signed());
    }
}

#[derive(Default)]
pub(super) struct Subscribers {
    /// The clients, indexed by id.
    pub(super) clients: Vec<Client>,
    free_ids: Vec<usize>,
    /// For each kind of topic, the clients that receive the messages for each name.
    pub(super) routes: [BTreeMap<Bytes, BTreeSet<usize>>; 3],
    counts: Counts,
    waiting: BTreeMap<usize, Change>,
    admitted: BTreeMap<usize, Change>,
    /// For each feed, the highest position with which a client was adopted from the previous
    /// process. An adopted client may already have the messages up to this position, so `fan_out`
    /// delivers those one at a time and skips the clients that have them. Later messages are new to
    /// all clients, and can be delivered in batches.
    latest_arrival: BTreeMap<FeedId, EventId>,
    /// The size of the subscriptions that the next process takes over. They remain in the counts.
    departed_bytes: usize,
}

impl Subscribers {
    /// Adds a client without subscriptions, and returns its id.
    pub(super) fn join(&mut self, prefix: Bytes, waker: Waker) -> usize {
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.clients.push(Client::default());
            self.clients.len() - 1
        });
        self.clients[id] = Client { prefix, waker: Some(waker), ..Client::default() };
        id
    }

    pub(super) fn change(&mut self, id: usize, change: Change) {
        if self.clients[id].dismissal.is_none() {
            self.waiting.insert(id, change);
        }
    }

    /// Takes the pending output of a client. Fails if the client was dismissed.
    pub(super) fn take(&mut self, id: usize) -> Result<Mail, DropReason> {
        let client = &mut self.clients[id];
        client.dismissal.map_or(Ok(()), Err)?;
        client.unread_bytes = 0;
        Ok(Mail {
            is_changing: self.waiting.contains_key(&id) || self.admitted.contains_key(&id),
            is_subscribed: !client.topics.is_empty(),
            ..std::mem::take(&mut client.mail)
        })
    }

    /// Removes a client, subtracts its subscriptions from the counts, and frees its id.
    pub(super) fn leave(&mut self, id: usize) {
        let Client { prefix, topics, .. } = std::mem::take(&mut self.clients[id]);
        topics.iter().for_each(|topic| self.counts.add(&prefix, topic, -1));
        // An unsubscription that is admitted but not confirmed has left `topics`, but still has a
        // route.
        let changed = self.admitted.remove(&id).unwrap_or_default().topics.into_keys();
        topics.into_iter().chain(changed).for_each(|topic| self.route(id, topic, false));
        self.waiting.remove(&id);
        self.free_ids.push(id);
    }

    /// Takes a client's mail, provided that it has no pending change and was not dismissed.
    pub(super) fn take_last(&mut self, id: usize) -> Option<Mail> {
        let is_changing = self.waiting.contains_key(&id) || self.admitted.contains_key(&id);
        if is_changing { None } else { self.take(id).ok() }
    }

    /// Stops routing messages to a client that moves to the next process, and returns its
    /// subscriptions. Unlike `leave`, this keeps them in the counts, so that the cluster continues
    /// to store their messages.
    pub(super) fn depart(&mut self, id: usize) -> BTreeSet<Topic> {
        let topics = std::mem::take(&mut self.clients[id].topics);
        for topic in &topics {
            self.departed_bytes += topic.bytes();
            self.route(id, topic.clone(), false);
        }
        topics
    }

    /// Adds a subscriber of the previous process, and returns its id. Its subscriptions are already
    /// registered, so they take effect without a round.
    pub(super) fn adopt(&mut self, departure: &SavedSubscriber) -> usize {
        let id = self.join(departure.prefix(), Waker::noop().clone());
        for topic in departure.topics() {
            self.counts.add(&departure.prefix, &topic, 1);
            self.route(id, topic.clone(), true);
            self.clients[id].topics.insert(topic);
        }
        self.clients[id].is_resp3 = departure.is_resp3;
        for position in departure.positions() {
            self.clients[id].inherited.insert(position.feed, position.after());
            let latest = self.latest_arrival.entry(position.feed).or_default();
            *latest = position.after().max(*latest);
        }
        id
    }

    /// Handles a notice, at position `at` of `feed`, that the cluster left messages out of its ring
    /// buffer. Dismisses the clients that subscribe to the topics that the notice lists.
    ///
    /// The notice can list only topics that are in the cluster's registry. `is_unlisted` means that
    /// the registry may lack some of this port's subscriptions, because the cluster has dropped the
    /// port's registration or has received only part of a new one. Any subscriber may then have
    /// missed a message, so all are dismissed. In both cases, an adopted client is spared if its
    /// position is already at or after `at`.
    pub(super) fn handle_omission(
        &mut self,
        (feed, at): (FeedId, EventId),
        it: Omission<'_>,
        is_unlisted: bool,
    ) {
        let Subscribers { clients, routes, .. } = self;
        let mut dismiss = |ids: &BTreeSet<usize>, prefix: Option<&[u8]>, why| {
            for id in ids {
                let client = &mut clients[*id];
                if at > client.inherited_position(feed)
                    && prefix.is_none_or(|it| client.prefix == it)
                {
                    client.dismiss(why);
                }
            }
        };
        for ids in routes.iter().filter(|_| is_unlisted).flat_map(BTreeMap::values) {
            dismiss(ids, None, DropReason::PortBehind);
        }
        for (kind, mut name) in it.topics() {
            // A pattern's field starts with a user's prefix. Only clients with that prefix have
            // missed messages.
            let prefix = if kind == TopicKind::Pattern { take_bytes(&mut name) } else { None };
            if let Some(ids) = routes[kind as usize].get(name) {
                dismiss(ids, prefix, DropReason::Flooded);
            }
        }
    }

    pub(super) fn dismiss_all(&mut self, why: DropReason) {
        let Subscribers { mut clients, free_ids, .. } = std::mem::take(self);
        for client in &mut clients {
            client.topics.clear();
            client.dismiss(why);
        }
        *self = Subscribers { clients, free_ids, ..Subscribers::default() };
    }

    /// Returns whether any subscription has been handed over to the next process.
    pub(super) fn has_departed(&self) -> bool {
        self.departed_bytes > 0
    }

    /// Returns whether no remaining client has a subscription and there is nothing to register.
    pub(super) fn is_empty(&self) -> bool {
        let has_changes = !self.waiting.is_empty() || !self.admitted.is_empty();
        self.counts.bytes == self.departed_bytes && self.counts.dirty.is_empty() && !has_changes
    }

    /// Iterates over the fields that have subscribers.
    pub(super) fn fields(&self) -> impl ExactSizeIterator<Item = &Field> {
        self.counts.all.keys()
    }

    pub(super) fn count(&self, field: &Field) -> usize {
        self.counts.all.get(field).copied().unwrap_or(0)
    }

    /// Returns whether any client subscribes to a *plain* topic, which is a channel or a pattern
    /// but not a shard channel.
    pub(super) fn has_plain_topics(&self) -> bool {
        // Shard channels sort last, so it is enough to check the first field.
        self.fields().next().is_some_and(|(kind, _)| *kind != TopicKind::Shard)
    }

    /// Returns whether [`Subscribers::take_changed`] would return a channel or a pattern.
    pub(super) fn has_changed_plain_topics(&self) -> bool {
        self.counts.dirty.first().is_some_and(|(kind, _)| *kind != TopicKind::Shard)
    }

    /// Returns the fields whose counts have changed since the last call.
    pub(super) fn take_changed(&mut self) -> BTreeSet<Field> {
        std::mem::take(&mut self.counts.dirty)
    }

    pub(super) fn has_admitted(&self) -> bool {
        !self.admitted.is_empty()
    }

    /// Admits the waiting changes, unless a round is in progress. Returns whether any were
    /// admitted, which starts a new round.
    pub(super) fn admit_waiting(&mut self) -> bool {
        if self.has_admitted() {
            return false;
        }
        std::mem::take(&mut self.waiting).into_iter().for_each(|(id, it)| self.admit(id, it));
        self.has_admitted()
    }

    /// Makes the admitted changes take effect, and sends their replies.
    pub(super) fn confirm(&mut self) {
        for (id, Change { topics, is_resp3, replies, .. }) in std::mem::take(&mut self.admitted) {
            topics.into_iter().for_each(|(topic, is_wanted)| self.route(id, topic, is_wanted));
            let bytes = replies.len();
            self.clients[id].is_resp3 = is_resp3;
            self.clients[id].post(replies.freeze(), bytes);
        }
    }

    /// Adds a change to the counts, or dismisses its client if the port's limit would be exceeded.
    fn admit(&mut self, id: usize, change: Change) {
        let client = &mut self.clients[id];
        let added = change.topics.iter().filter(|(_, is_wanted)| **is_wanted);
        let added_bytes: usize = added.map(|(topic, _)| topic.bytes()).sum();
        if self.counts.bytes + added_bytes > MAX_PORT_SUBSCRIBED_BYTES {
            return client.dismiss(DropReason::PortFull);
        }
        for (topic, is_wanted) in &change.topics {
            let more = match is_wanted {
                true if client.topics.insert(topic.clone()) => 1,
                false if client.topics.remove(topic) => -1,
                true | false => continue,
            };
            self.counts.add(&client.prefix, topic, more);
        }
        self.admitted.insert(id, change);
    }

    fn route(&mut self, id: usize, Topic { kind, name }: Topic, is_wanted: bool) {
        let routes = &mut self.routes[kind as usize];
        if is_wanted {
            routes.entry(name).or_default().insert(id);
        } else if routes.get_mut(&name).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            routes.remove(&name);
        }
    }
}
