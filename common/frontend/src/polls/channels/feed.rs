//! A *feed* reads the published messages of one cluster for a [hub](super::hub), which serves all
//! subscribers of a *port*, a node's listener for clients. With shards, the hub has one feed for
//! each shard.
//!
//! The feed polls the cluster's ring buffer of published messages (the *ring*). It also reports the
//! port's subscriber counts to that cluster, in requests called *registrations*. Each registration
//! puts a *marker* into the ring, which shows where the new counts took effect. At most one poll
//! and one registration are in flight, and both are retried indefinitely.
//!
//! The cluster stores the counts in its *registry*, with one *field* for each channel or pattern. A
//! registration proceeds as follows:
//!
//! 1. The feed sends up to `MAX_COUNTS` changed counts. Any others wait for the next registration.
//!    The first registration replaces all of the port's counts, and later ones update them.
//! 2. The reply is a log index before the marker. A feed without a cursor starts polling there.
//! 3. The registration is complete when delivery reaches its marker.
//!
//! The hub confirms a change of subscriptions to the client once the feeds have reached their
//! markers. A feed that gets there first pauses its delivery, so one slow feed can delay the
//! others.
//!
//! The cluster drops the registration of a port that has stopped polling. If a feed learns that
//! this has happened to its port, it registers all counts again.
//!
//! During a burst, the ring may drop messages and store an *omission* in their place. The omission
//! names the registered channels and patterns that lost messages, so that only their subscribers
//! need to be disconnected.
//!
//! When a node restarts, the old process *hands over* its client connections to the new process.
//! Each subscriber carries its position in the ring, so that the new feed can continue from there.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use model::item::EventId;
use model::message::{Audience, Messages, TopicKind};
use model::request::channels::{OTHER_SHARD_PORT, Registration};
use model::request::poll::{MessagesPoll, Poll, PollKind, PollReply};
use model::transaction::{Reply, Transaction};

use super::subscribers::{
    DropReason, FeedId, Field, MAX_COUNTS, OWN_FEED, STEP_BYTES, SavedPosition, Subscribers,
};
use crate::batch::FinishedBatch;
use crate::polls::poller::{Call, Outcome, Poller};

/// A feed reports its progress whenever it has received this many bytes of messages. Each report is
/// a small write, and lets the servers free the messages that all ports have delivered.
pub(super) const REPORT_AFTER_BYTES: usize = 1024 * 1024;

/// A feed that has waited this long for the marker of its registration is *late*, and no longer
/// delays the other feeds. This is longer than a failover takes, and shorter than the lease after
/// which a cluster drops the registration of a port that does not poll.
pub(super) const LATE_AFTER: Duration = Duration::from_secs(2);

/// The two kinds of request that a hub sends, each with the feed that sends it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HubRequest {
    /// Reports the port's subscriber counts to the cluster.
    Registration(FeedId),
    /// Asks for new messages.
    Poll(FeedId),
}

impl HubRequest {
    /// Returns the feed whose cluster must receive the request.
    pub fn feed(self) -> FeedId {
        let (HubRequest::Registration(feed) | HubRequest::Poll(feed)) = self;
        feed
    }
}

/// A feed's state in the current [round](super::hub) of subscription changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Round {
    /// There is no round, or it does not affect this feed.
    Uninvolved,
    /// The changes take effect at a marker that the feed has not reached yet.
    AwaitsMarker,
    /// The feed has reached the marker at which the round's changes take effect.
    AtMarker,
}

/// A registration whose marker has not appeared in the ring yet.
struct Registering {
    transaction: Transaction,
    poller: Poller,
    /// Whether this registration includes all remaining changed counts, so that no further one is
    /// needed.
    is_last: bool,
    /// Whether the registration includes the changes of the current round.
    is_in_round: bool,
    /// Whether this registration replaces all earlier counts instead of updating them.
    replaces: bool,
}

/// The feed's position in the ring.
struct Cursor {
    /// The id of the last message received.
    after: EventId,
    /// The messages that were received but not delivered yet.
    undelivered: Bytes,
    /// The pattern at which delivery of the first undelivered message resumes.
    next_pattern: Option<Bytes>,
    /// Identifies the cluster whose ring is being read. `None` until a reply, or a subscriber
    /// inherited from the previous process, names it.
    cluster: Option<Bytes>,
    poller: Poller,
}

impl Cursor {
    fn new(now: Duration, after: EventId) -> Self {
        let poller = Poller::new(now, Some(PollKind::Messages));
        Cursor { after, undelivered: Bytes::new(), next_pattern: None, cluster: None, poller }
    }

    /// Returns the position up to which all subscribers have their messages, or `None` if a message
    /// is partly delivered.
    fn delivered(&self) -> Option<EventId> {
        let before = |EventId { revision, number }| match number {
            0 => EventId::end_of(revision - 1),
            _ => EventId { revision, number: number - 1 },
        };
        let next = Messages(&self.undelivered).next();
        self.next_pattern.is_none().then(|| next.map_or(self.after, |it| before(it.id)))
    }
}

/// Reads the published messages of one cluster, and registers the port's subscriber counts there.
pub(super) struct Feed {
    pub(super) id: FeedId,
    /// Whether the feed is that of another shard, which keeps some messages to its own subscribers
    /// because it serves cluster clients.
    pub(super) serves_cluster_clients: bool,
    /// The name under which the cluster knows this port.
    port: Bytes,
    /// The sequence number of the last registration.
    pub(super) number: u64,
    /// Whether the cluster has the earlier counts, so that the next registration needs to carry
    /// only changes.
    is_registered: bool,
    /// Whether the cluster's registry may be missing some of this port's subscriptions at the
    /// cursor's position. An omission does not name unregistered subscriptions, so while this is
    /// true, any omission disconnects all subscribers.
    is_unlisted: bool,
    /// The fields whose counts have changed since they were last registered.
    pub(super) dirty: BTreeSet<Field>,
    pub(super) round: Round,
    registering: Option<Registering>,
    /// The time at which the feed began to wait for a marker.
    waiting_since: Option<Duration>,
    cursor: Option<Cursor>,
    /// The size of the messages received since the feed last reported its progress.
    unreported_bytes: usize,
    /// The last reported progress, which every registration repeats.
    reported: Option<u64>,
}

impl Feed {
    /// Creates a feed for the port with the name `port`.
    pub(super) fn new(id: FeedId, port: &[u8]) -> Feed {
        let prefix = if id == OWN_FEED { b"" } else { OTHER_SHARD_PORT };
        Feed {
            id,
            serves_cluster_clients: false,
            port: [prefix, port].concat().into(),
            number: 0,
            is_registered: false,
            is_unlisted: false,
            dirty: BTreeSet::new(),
            round: Round::Uninvolved,
            registering: None,
            waiting_since: None,
            cursor: None,
            unreported_bytes: 0,
            reported: None,
        }
    }

    /// Returns whether the feed carries messages for topics of this kind.
    pub(super) fn carries(&self, kind: TopicKind) -> bool {
        !self.serves_cluster_clients || kind != TopicKind::Shard
    }

    pub(super) fn is_registering(&self) -> bool {
        self.registering.is_some()
    }

    /// Returns whether the cluster has the current counts.
    pub(super) fn is_settled(&self) -> bool {
        self.registering.is_none() && self.dirty.is_empty()
    }

    /// Returns when the feed becomes late, if it is waiting for a marker.
    pub(super) fn late_at(&self) -> Option<Duration> {
        Some(self.waiting_since? + LATE_AFTER)
    }

    pub(super) fn is_late(&self, now: Duration) -> bool {
        self.late_at().is_some_and(|at| at <= now)
    }

    /// Starts a round. A registration that is already in flight lacks the round's changes, so its
    /// marker does not count for the round.
    pub(super) fn begin_round(&mut self) {
        self.round = Round::AwaitsMarker;
        self.registering.iter_mut().for_each(|it| it.is_in_round = false);
    }

    pub(super) fn has_cursor(&self) -> bool {
        self.cursor.is_some()
    }

    /// Returns the position from which the next process must continue for a subscriber. `inherited`
    /// is the position up to which the previous process had already delivered to that subscriber.
    /// Returns `None` if the feed has no cursor, or if a message is partly delivered.
    pub(super) fn save(&self, inherited: EventId) -> Option<SavedPosition> {
        let cursor = self.cursor.as_ref()?;
        let after = cursor.delivered()?.max(inherited);
        Some(SavedPosition {
            feed: self.id,
            cluster: cursor.cluster.as_deref().map(<[u8]>::to_vec),
            is_unlisted: self.is_unlisted,
            after: (after.revision, after.number),
        })
    }

    /// Takes over the previous process's port name, and moves the cursor back to `position` if
    /// necessary.
    pub(super) fn adopt(&mut self, port: &[u8], position: &SavedPosition) {
        self.port = Feed::new(self.id, port).port;
        self.is_unlisted |= position.is_unlisted;
        let cursor = self.cursor.get_or_insert(Cursor::new(Duration::ZERO, position.after()));
        cursor.after = cursor.after.min(position.after());
        cursor.cluster = cursor.cluster.take().or(position.cluster.clone().map(Bytes::from));
    }

    /// Returns the feed's next request, if one is due.
    pub(super) fn poll(&mut self, now: Duration) -> Option<(HubRequest, Call)> {
        if let Some(it) = self.registering.as_mut().filter(|it| it.poller.is_due(now)) {
            let call = it.poller.send(it.transaction.clone());
            return Some((HubRequest::Registration(self.id), call));
        }
        let cursor =
            self.cursor.as_mut().filter(|it| it.undelivered.is_empty() && it.poller.is_due(now))?;
        let poll = MessagesPoll { port: self.port.clone(), after: cursor.after };
        Some((HubRequest::Poll(self.id), cursor.poller.send(Poll::Messages(poll))))
    }

    /// Returns when the feed next has work to do. If `is_held` is true, the feed is waiting for
    /// other feeds to reach their markers, so its undelivered messages do not count as work.
    pub(super) fn timeout(&self, is_held: bool) -> Option<Duration> {
        let registering = self.registering.iter().map(|it| &it.poller);
        let cursor = self.cursor.iter().filter(|it| !is_held || it.undelivered.is_empty());
        registering.chain(cursor.map(|it| &it.poller)).filter_map(Poller::due_at).min()
    }

    /// Handles the reply to a poll. Fails if the subscribers would miss messages.
    pub(super) fn handle_polled(
        &mut self,
        now: Duration,
        finished: FinishedBatch,
        subscribers: &Subscribers,
    ) -> Result<(), DropReason> {
        let Some(cursor) = self.cursor.as_mut().filter(|it| it.poller.is_sent()) else {
            return Ok(());
        };
        let Outcome::Answered(answer) = cursor.poller.handle_reply(now, finished) else {
            return Ok(());
        };
        match answer {
            PollReply::Messages(next) if cursor.cluster.iter().all(|it| *it == next.cluster) => {
                cursor.after = Messages(&next.encoded).last().map_or(cursor.after, |it| it.id);
                self.unreported_bytes += next.encoded.len();
                cursor.undelivered = next.encoded;
                cursor.cluster = Some(next.cluster);
            }
            // No subscription has taken effect yet, so nobody has missed a message.
            PollReply::Missed if cursor.cluster.is_none() => {
                self.cursor = None;
                self.restart_registration(subscribers);
            }
            // The ring no longer has the next messages, or the reply is from a different cluster.
            _ => return Err(DropReason::PortBehind),
        }
        Ok(())
    }

    /// Handles the reply to a registration.
    pub(super) fn handle_registered(
        &mut self,
        now: Duration,
        finished: FinishedBatch,
        subscribers: &Subscribers,
    ) {
        let Some(it) = self.registering.as_mut().filter(|it| it.poller.is_sent()) else { return };
        match it.poller.handle_reply(now, finished) {
            // The registration succeeded, and completes when its marker appears in the ring.
            Outcome::Replied(Reply::Integer(index)) => {
                it.poller.stop();
                self.cursor.get_or_insert(Cursor::new(now, EventId::end_of(index.unsigned_abs())));
            }
            // The registration carried only changes, but the cluster has dropped the port and no
            // longer has the counts that they update.
            Outcome::Replied(Reply::Nil) => self.restart_registration(subscribers),
            // The poller retries the registration.
            Outcome::Answered(_) | Outcome::Replied(_) | Outcome::Refused(_) => {}
        }
    }

    /// Returns the index of the last log entry whose messages this port will never need again.
    /// Returns `None` once a subscriber has been handed over, because the next process continues
    /// from that subscriber's position.
    fn delivered_index(&self, subscribers: &Subscribers) -> Option<u64> {
        let cursor = self.cursor.as_ref().filter(|_| !subscribers.has_departed())?;
        // `revision` is the index of the log entry of the last delivered message. That entry may
        // have further messages, so only the entry before it is certainly finished.
        cursor.delivered()?.revision.checked_sub(1)
    }

    /// Prepares the next registration, if one is needed and none is in flight.
    pub(super) fn register_if_needed(&mut self, now: Duration, subscribers: &Subscribers) {
        if self.registering.is_some() {
            return;
        }
        let is_report_due = self.unreported_bytes >= REPORT_AFTER_BYTES;
        let delivered = self.delivered_index(subscribers).filter(|_| is_report_due);
        if self.dirty.is_empty() && self.round != Round::AwaitsMarker && delivered.is_none() {
            return;
        }
        if delivered.is_some() {
            self.unreported_bytes = 0;
            self.reported = delivered;
        }
        let counts = std::iter::from_fn(|| self.dirty.pop_first()).take(MAX_COUNTS).map(|field| {
            let count = subscribers.count(&field);
            (field.0, field.1, count)
        });
        let counts = counts.collect();
        self.number += 1;
        let replaces = !std::mem::replace(&mut self.is_registered, true);
        let registration = Registration {
            port: self.port.clone(),
            number: self.number,
            replaces,
            counts,
            delivered: self.reported,
        };
        self.waiting_since.get_or_insert(now);
        self.registering = Some(Registering {
            transaction: registration.transaction(),
            poller: Poller::new(now, None),
            is_last: self.dirty.is_empty(),
            is_in_round: true,
            replaces,
        });
    }

    /// Passes received messages to the subscribers, and handles the markers between them. Stops at
    /// the marker of the current round or after `STEP_BYTES` of work, and continues at the next
    /// call. If the port `is_replica`, it skips the messages that only masters send.
    pub(super) fn deliver(&mut self, subscribers: &mut Subscribers, is_replica: bool) {
        let Some(cursor) = &mut self.cursor else { return };
        let encoded = cursor.undelivered.clone();
        let mut next_pattern = cursor.next_pattern.take();
        let mut messages = Messages(&encoded);
        let mut work_bytes = 0;
        let round = self.round;
        while work_bytes < STEP_BYTES
            && self.round == round
            && let before = messages
            && let Some(message) = messages.next()
        {
            // `Audience::Port` denotes control messages: the markers of all ports, and *omissions*,
            // which stand for messages that the ring dropped during a burst.
            if message.audience != Audience::Port {
                // Finish a partly delivered message even if the port has become a replica since.
                let is_skipped =
                    is_replica && next_pattern.is_none() && message.is_sent_only_by_masters();
                if !is_skipped && message.reaches_other_shards(self.serves_cluster_clients) {
                    let from = (self.id, &encoded);
                    work_bytes +=
                        subscribers.fan_out(from, message, &mut messages, &mut next_pattern);
                }
                // The message is only partly delivered, so keep it for the next step.
                if next_pattern.is_some() {
                    messages = before;
                }
            } else if message.channel == self.port {
                self.take_marker(message.payload, subscribers);
            } else if let Some(omission) = message.omission() {
                subscribers.handle_omission((self.id, message.id), omission, self.is_unlisted);
            }
        }
        if let Some(cursor) = &mut self.cursor {
            cursor.undelivered = encoded.slice_ref(messages.0);
            cursor.next_pattern = next_pattern;
        }
    }

    /// Handles a marker for this port. An empty `number` means that the cluster has dropped the
    /// port's registration, so the feed registers again. The number of the latest registration
    /// means that it has taken effect. Older markers are ignored.
    fn take_marker(&mut self, number: &[u8], subscribers: &Subscribers) {
        if number.is_empty() {
            self.is_unlisted = true;
            self.restart_registration(subscribers);
        } else if number == self.number.to_string().as_bytes()
            && let Some(Registering { is_last, is_in_round, replaces, .. }) =
                self.registering.take()
        {
            self.waiting_since = None;
            // After the last registration of a series, the registry has all counts. Before that, it
            // is incomplete if it already was, or if this registration replaced the port's counts
            // with only the first `MAX_COUNTS` of them.
            self.is_unlisted = !is_last && (self.is_unlisted || replaces);
            if is_last && is_in_round && self.round == Round::AwaitsMarker {
                self.round = Round::AtMarker;
            }
        }
    }

    /// Starts over with a full registration, for example after the leader has presumed this port
    /// dead.
    pub(super) fn restart_registration(&mut self, subscribers: &Subscribers) {
        self.is_registered = false;
        self.registering = None;
        self.dirty =
            subscribers.fields().filter(|(kind, _)| self.carries(*kind)).cloned().collect();
    }

    /// Stops polling. The leader soon drops the remaining state of a port that does not poll.
    pub(super) fn stop(&mut self) {
        self.is_registered = false;
        self.is_unlisted = false;
        self.dirty.clear();
        self.round = Round::Uninvolved;
        self.registering = None;
        self.waiting_since = None;
        self.cursor = None;
        self.unreported_bytes = 0;
        self.reported = None;
    }
}
