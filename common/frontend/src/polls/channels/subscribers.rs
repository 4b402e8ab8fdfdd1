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
//! this module distributes them to the subscribers.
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

use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;

use bytes::{Bytes, BytesMut};
use model::collections::packing::take_bytes;
use model::commands::draft::subject;
use model::commands::glob;
use model::limits::{MAX_ITEM_BYTES, MAX_PORT_SUBSCRIBED_BYTES, MAX_UNREAD_MESSAGE_BYTES};
use model::operation::{Audience, EventId, Message, Messages, Omission, TopicKind};
use model::shards::ShardId;
use protocol::resp::encode::put_message_head;
use protocol::{Change, Topic};
use serde::{Deserialize, Serialize};

/// The maximum number of counts in one registration. With typical names, the leader processes that
/// many in one turn of its loop.
pub(super) const MAX_COUNTS: usize = 256;

/// Identifies a source of messages: [`OWN_FEED`], or the id of another shard.
pub type FeedId = ShardId;

/// The feed of the port's own cluster.
pub const OWN_FEED: FeedId = 0;

/// A field of the cluster's registry, with the kind of topic that it counts.
pub(super) type Field = (TopicKind, Bytes);

/// The reason why a hub dropped a subscriber.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DropReason {
    /// The subscriber has too many unread messages.
    #[error("it has too many unread messages: read faster, or publish less")]
    Behind,
    /// The ring no longer holds the port's next message.
    #[error(
        "the cluster no longer has the next messages for this node: check the link between them"
    )]
    PortBehind,
    /// One log entry published more than `MAX_ENTRY_MESSAGE_BYTES` of messages, so the ring omitted
    /// some, including messages for a topic of this subscriber.
    #[error("one transaction has published too much for it: publish less at once")]
    Flooded,
    /// The port has reached its limit on subscriptions.
    #[error("this node has too many subscriptions: use patterns, or more load balancers")]
    PortFull,
    /// The port has reached its limit on `CLIENT TRACKING` prefixes.
    #[error("this node tracks too many prefixes: use fewer, or more load balancers")]
    TooManyPrefixes,
}

/// The pending output of a subscriber.
#[derive(Default, Debug)]
pub struct Mail {
    /// Encoded messages and replies, which other clients may share.
    pub pieces: Vec<Bytes>,
    /// This client's share of the memory used by `pieces`.
    pub share_bytes: usize,
    /// Whether a subscription change is still pending.
    pub is_changing: bool,
    /// Whether the client has any subscription. Meaningful only if no change is pending.
    pub is_subscribed: bool,
}

#[derive(Default)]
pub(super) struct Client {
    /// The prefix to which the user's keys and channels are limited, or empty if there is no such
    /// limit. The client receives only messages whose channel starts with it, or keyspace
    /// notifications whose key does.
    pub(super) prefix: Bytes,
    pub(super) is_resp3: bool,
    /// The client's subscriptions, including those that are admitted but not confirmed yet.
    topics: BTreeSet<Topic>,
    mail: Mail,
    /// The size of the output queued since the client last took its mail.
    unread_bytes: usize,
    /// Replaces [`MAX_UNREAD_MESSAGE_BYTES`] as the limit for `unread_bytes`.
    pub(super) max_unread_bytes: Option<usize>,
    pub(super) dismissal: Option<DropReason>,
    pub(super) waker: Option<Waker>,
    /// For each feed, the position up to which the previous process delivered this client's
    /// messages.
    inherited: BTreeMap<FeedId, EventId>,
}

impl Client {
    #[inline]
    pub(super) fn inherited_position(&self, feed: FeedId) -> EventId {
        self.inherited.get(&feed).copied().unwrap_or_default()
    }

    /// Queues encoded output for the client, or dismisses the client if it has fallen too far
    /// behind. `share_bytes` is its share of the memory of `piece`.
    #[inline]
    pub(super) fn post(&mut self, piece: Bytes, share_bytes: usize) {
        if self.unread_bytes > self.max_unread_bytes.unwrap_or(MAX_UNREAD_MESSAGE_BYTES) {
            self.dismiss(DropReason::Behind);
        }
        if self.dismissal.is_none() {
            if self.mail.pieces.is_empty() {
                self.wake();
            }
            // Cap the size that a piece counts for, so that one large message does not by itself
            // make the client appear to be behind.
            self.unread_bytes += piece.len().min(MAX_ITEM_BYTES);
            self.mail.share_bytes += share_bytes;
            self.mail.pieces.push(piece);
        }
    }

    fn dismiss(&mut self, why: DropReason) {
        self.dismissal.get_or_insert(why);
        self.mail = Mail::default();
        self.wake();
    }

    fn wake(&self) {
        self.waker.iter().for_each(Waker::wake_by_ref);
    }
}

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

// Handing a subscriber over to the node's next process.
//
// The new process's hub takes over the name under which the port is registered. The cluster
// therefore never stops counting the subscriber, and keeps storing its messages. The new hub starts
// at the earliest position of all inherited subscribers, and gives each only the messages after its
// own position.

/// The saved state of a subscriber, which the next process reads as JSON.
#[derive(Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct SavedSubscriber {
    pub(super) port: Vec<u8>,
    /// The sequence number of the port's last registration.
    pub(super) number: u64,
    /// Identifies the cluster to whose ring `after` refers, or `None` if no reply has named it yet.
    /// If the next process gets messages from a different cluster, it dismisses the subscribers.
    pub(super) cluster: Option<Vec<u8>>,
    /// Whether the cluster's registry may be missing some of the port's subscriptions.
    pub(super) is_unlisted: bool,
    /// The position up to which the subscriber has received its messages.
    pub(super) after: (u64, u32),
    /// The subscriber's positions in the messages of other shards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) other_shards: Vec<SavedPosition>,
    pub(super) prefix: Vec<u8>,
    pub(super) is_resp3: bool,
    /// The subscribed names, indexed by `TopicKind`.
    pub(super) names: [Vec<Vec<u8>>; 3],
}

impl SavedSubscriber {
    /// Returns the subscriber's topics.
    pub fn topics(&self) -> impl Iterator<Item = Topic> {
        TopicKind::ALL.into_iter().zip(&self.names).flat_map(|(kind, names)| {
            names.iter().map(move |name| Topic { kind, name: Bytes::copy_from_slice(name) })
        })
    }

    /// Returns the user's prefix, which filters the subscriber's messages.
    pub fn prefix(&self) -> Bytes {
        Bytes::copy_from_slice(&self.prefix)
    }

    /// Returns the subscriber's position in each feed.
    pub(super) fn positions(&self) -> Vec<SavedPosition> {
        let SavedSubscriber { is_unlisted, after, .. } = *self;
        let own =
            SavedPosition { feed: OWN_FEED, cluster: self.cluster.clone(), is_unlisted, after };
        [&[own], &self.other_shards[..]].concat()
    }
}

/// A saved subscriber's position in one feed. `cluster`, `is_unlisted` and `after` mean the same as
/// in [`SavedSubscriber`], but refer to the cluster that `feed` reads.
#[derive(Clone, Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct SavedPosition {
    pub(super) feed: FeedId,
    pub(super) cluster: Option<Vec<u8>>,
    pub(super) is_unlisted: bool,
    pub(super) after: (u64, u32),
}

impl SavedPosition {
    pub(super) fn after(&self) -> EventId {
        EventId { revision: self.after.0, number: self.after.1 }
    }
}

// Delivery of messages to subscribers. Consecutive messages of one channel form a *run*, which is
// encoded once per RESP version and shared by all of the channel's subscribers.

/// The work budget of one delivery step, expressed as the number of bytes that could be copied in
/// the same time.
pub(super) const STEP_BYTES: usize = 4 * 1024 * 1024;

/// The size at which a run is cut off.
const RUN_BYTES: usize = 128 * 1024;

/// The cost of one lookup, or of posting one piece to one client, expressed in copied bytes.
const PIECE_BYTES: usize = 64;

/// The maximum framing overhead that RESP adds to a message.
const FRAMING_BYTES: usize = 48;

impl Subscribers {
    /// Delivers `first` and the messages of `later` that belong to its run. Returns the work done,
    /// in bytes. If matching the patterns exceeds one step, `next_pattern` records where to resume
    /// with the same message.
    pub(super) fn fan_out<'a>(
        &mut self,
        (feed, encoded): (FeedId, &'a Bytes),
        first: Message<'a>,
        later: &mut Messages<'a>,
        next_pattern: &mut Option<Bytes>,
    ) -> usize {
        let [channels, patterns, shards] = &self.routes;
        let is_shard = first.audience == Audience::Shard;
        let mut work_bytes = PIECE_BYTES;

        // Collect the routes: the channel's own subscribers, unless this call resumes an earlier
        // one, and those of each matching pattern.
        let from = next_pattern.take();
        let named = if is_shard { shards } else { channels }.get(first.channel);
        let mut routes = Vec::from_iter(named.filter(|_| from.is_none()).map(|ids| (None, ids)));
        for (pattern, ids) in
            patterns.range(from.clone().unwrap_or_default()..).take_while(|_| !is_shard)
        {
            if work_bytes >= STEP_BYTES {
                *next_pattern = Some(pattern.clone());
                break;
            }
            work_bytes += PIECE_BYTES;
            if glob::matches_channel(pattern, first.channel, &mut work_bytes) {
                routes.push((Some(&pattern[..]), ids));
                work_bytes += first.channel.len() + first.payload.len();
            }
        }
        // With several matching routes, deliver one message at a time, so that a client gets all
        // copies of a message before the next. Do the same while an adopted client may already have
        // this message, because the check below looks only at the first message of a run.
        let is_new_to_all = self.latest_arrival.get(&feed).is_none_or(|latest| first.id > *latest);
        let run = match routes.len() {
            0 => return work_bytes,
            1 if from.is_none() && next_pattern.is_none() && is_new_to_all => {
                take_run(first, later)
            }
            _ => vec![first],
        };

        // Encode the run once per route and RESP version. Skip clients that got it from the
        // previous process, or whose user's prefix excludes it.
        let subject = subject(first.channel, first.payload);
        for (pattern, ids) in routes {
            let mut pieces: [Option<Vec<Bytes>>; 2] = [None, None];
            for id in ids {
                let client = &mut self.clients[*id];
                let is_new =
                    client.dismissal.is_none() && first.id > client.inherited_position(feed);
                if is_new && subject.starts_with(&client.prefix) {
                    let pieces = pieces[usize::from(client.is_resp3)]
                        .get_or_insert_with(|| encode(encoded, &run, pattern, client.is_resp3));
                    pieces.iter().for_each(|it| client.post(it.clone(), it.len() / ids.len()));
                }
            }
            work_bytes += PIECE_BYTES * ids.len();
            work_bytes += pieces.iter().flatten().flatten().map(Bytes::len).sum::<usize>();
        }
        work_bytes
    }
}

/// Returns `first` and the following messages that have the same recipients, up to about
/// `RUN_BYTES`.
fn take_run<'a>(first: Message<'a>, later: &mut Messages<'a>) -> Vec<Message<'a>> {
    let address = |it: &Message<'a>| (it.audience, it.channel, subject(it.channel, it.payload));
    let end = later.0.len().saturating_sub(RUN_BYTES);
    let mut run = vec![first];
    while later.0.len() > end
        && let Some(next) = later.next_if(|next| address(next) == address(&first))
    {
        run.push(next);
    }
    run
}

/// Encodes a run for its subscribers. Large payloads are shared with `encoded` instead of copied.
fn encode(
    encoded: &Bytes,
    run: &[Message<'_>],
    pattern: Option<&[u8]>,
    is_resp3: bool,
) -> Vec<Bytes> {
    let added = FRAMING_BYTES + pattern.map_or(0, <[u8]>::len);
    let is_large = |it: &Message<'_>| it.payload.len() > MAX_ITEM_BYTES;
    let copied = run.iter().filter(|it| !is_large(it));
    let bytes = copied.map(|it| added + it.channel.len() + it.payload.len()).sum();
    let mut pieces = Vec::new();
    let mut out = BytesMut::with_capacity(bytes);
    for message in run {
        put_message_head(message, pattern, is_resp3, &mut out);
        match is_large(message) {
            true => pieces.extend([out.split().freeze(), encoded.slice_ref(message.payload)]),
            false => out.extend_from_slice(message.payload),
        }
        out.extend_from_slice(b"\r\n");
    }
    pieces.push(out.freeze());
    pieces
}
