//! The state machine of the *hub*, which serves all Pub/Sub subscribers of a port.
//!
//! A *port* is a node's listener for clients. A cluster keeps its published messages in a ring
//! buffer, which a [`Feed`] reads. The hub has a feed for the port's own cluster, and in a sharded
//! deployment one for each other shard. A feed also *registers* the port's subscriber counts with
//! its cluster. The cluster then appends a *marker* to the ring buffer, which shows where among the
//! messages those counts took effect.
//!
//! Subscription changes take effect in *rounds*:
//!
//! 1. The hub *admits* the waiting changes by adding them to its counts, and each affected feed
//!    registers the new counts.
//! 2. A feed that reaches the marker of that registration is *held*: it delivers no later message.
//! 3. Once all feeds have reached their markers, the changes take effect and the feeds continue.
//!
//! A subscriber therefore gets exactly the messages after the marker of each shard. A round does
//! not wait for another shard whose feed is [late](super::feed::LATE_AFTER), so that one shard's
//! outage does not block the others. The subscriber may then miss messages of that shard.
//!
//! During a restart, the old process hands its subscribers over to the next process. Such a
//! subscriber *departs* from the old hub, and the new hub *adopts* it. It stays in the old hub's
//! counts, so that the cluster keeps its messages in the meantime.

use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;

use super::feed::{Feed, HubRequest, Round};
use super::subscribers::{FeedId, MAX_COUNTS, Mail, OWN_FEED, SavedSubscriber, Subscribers};
use crate::batch::FinishedBatch;
use crate::polls::poller::Call;

/// Registrations are numbered. During a restart, the old process may keep sending them after it has
/// handed a subscriber over. This is an upper bound on how many it can send. The new process skips
/// this many numbers, so that it never reuses one.
const MAX_REGISTRATIONS_PER_DRAIN: u64 = 1 << 24;

pub(super) struct Hub {
    pub(super) subscribers: Subscribers,
    /// Wakes the task that drives the hub.
    pub(super) waker: Waker,
    /// Whether the port is a replica of a shard.
    pub(super) is_replica: bool,
    serves_cluster_clients: bool,
    /// The port's name, which is unique within the deployment.
    port: Bytes,
    /// The feed of the port's own cluster, followed by those of the other shards.
    feeds: Vec<Feed>,
    /// The initial registration number for new feeds. It is at least as high as any number that the
    /// previous process can have used.
    inherited_number: u64,
    /// The time of the last call to `poll`.
    now: Duration,
}

impl Hub {
    pub(super) fn new(port: Bytes) -> Hub {
        Hub {
            subscribers: Subscribers::default(),
            waker: Waker::noop().clone(),
            is_replica: false,
            serves_cluster_clients: false,
            feeds: vec![Feed::new(OWN_FEED, &port)],
            port,
            inherited_number: 0,
            now: Duration::ZERO,
        }
    }

    /// Returns the feed with the given id, adding it if necessary.
    pub(super) fn ensure_feed(&mut self, id: FeedId) -> &mut Feed {
        let index = self.feeds.iter().position(|feed| feed.id == id).unwrap_or_else(|| {
            let mut feed = Feed::new(id, &self.port);
            feed.number = self.inherited_number;
            feed.serves_cluster_clients = self.serves_cluster_clients;
            feed.restart_registration(&self.subscribers);
            self.feeds.push(feed);
            self.waker.wake_by_ref();
            self.feeds.len() - 1
        });
        &mut self.feeds[index]
    }

    pub(super) fn remove_feed(&mut self, id: FeedId) {
        self.feeds.retain(|feed| feed.id == OWN_FEED || feed.id != id);
        self.waker.wake_by_ref();
    }

    /// Changes whether shard channels stay within their shard. The other shards then get all counts
    /// again, with or without those of shard channels.
    pub(super) fn set_cluster_clients(&mut self, is_on: bool) {
        if std::mem::replace(&mut self.serves_cluster_clients, is_on) != is_on {
            for feed in &mut self.feeds[1..] {
                feed.serves_cluster_clients = is_on;
                feed.restart_registration(&self.subscribers);
            }
            self.waker.wake_by_ref();
        }
    }

    /// Returns whether the feed of the port's own cluster can stop: the hub has no subscribers, and
    /// the cluster knows that. A hub with departed subscribers is never idle. It must keep polling,
    /// or the cluster would drop the registration that the next process takes over.
    fn is_idle(&self) -> bool {
        self.is_done() && !self.subscribers.has_departed()
    }

    /// Returns whether the task that drives the hub may exit once it is asked to stop: no
    /// subscribers remain in this process, and the port's own cluster has the current counts.
    /// Unlike `is_idle`, this can be true after subscribers have departed.
    pub(super) fn is_done(&self) -> bool {
        self.feeds[0].is_settled() && self.subscribers.is_empty()
    }

    /// Removes the subscriber `id` for handover to the next process, and returns its remaining
    /// output and saved state. Returns `None` if it cannot be handed over right now.
    pub(super) fn depart(&mut self, id: usize) -> Option<(Mail, SavedSubscriber)> {
        let client = &self.subscribers.clients[id];
        let save = |feed: &Feed| feed.save(client.inherited_position(feed.id));
        let own = save(&self.feeds[0])?;
        let others = self.feeds[1..].iter().filter(|feed| feed.has_cursor());
        let mut departure = SavedSubscriber {
            port: self.port.to_vec(),
            number: self.feeds.iter().map(|feed| feed.number).max().unwrap_or_default(),
            cluster: own.cluster,
            is_unlisted: own.is_unlisted,
            after: own.after,
            other_shards: others.map(save).collect::<Option<_>>()?,
            prefix: client.prefix.to_vec(),
            is_resp3: client.is_resp3,
            names: Default::default(),
        };
        let mail = self.subscribers.take_last(id)?;
        for topic in self.subscribers.depart(id) {
            departure.names[topic.kind as usize].push(topic.name.into());
        }
        Some((mail, departure))
    }

    /// Adds a subscriber that the previous process saved, and returns its id. The hub takes over
    /// that process's port name, and moves its feeds back to the subscriber's positions if
    /// necessary.
    pub(super) fn adopt(&mut self, departure: &mut SavedSubscriber) -> usize {
        departure.number += MAX_REGISTRATIONS_PER_DRAIN;
        self.inherited_number = self.inherited_number.max(departure.number);
        self.port = Bytes::copy_from_slice(&departure.port);
        for position in departure.positions() {
            self.ensure_feed(position.feed).adopt(&departure.port, &position);
        }
        self.feeds.iter_mut().for_each(|feed| feed.number = feed.number.max(departure.number));
        self.subscribers.adopt(departure)
    }

    /// Delivers received messages, ends or starts a round if possible, and returns the next request
    /// to send, if one is due.
    pub(super) fn poll(&mut self, now: Duration) -> Option<(HubRequest, Call)> {
        self.now = now;
        self.deliver();
        if self.is_round_complete() {
            self.subscribers.confirm();
            self.end_round();
            self.deliver();
        }

        // All clients of a round may have left before it was complete.
        if !self.subscribers.has_admitted() {
            self.end_round();
        }
        self.distribute_changes();
        self.stop_unused_feeds();
        let own = &self.feeds[0];
        // Start a round only if the own feed has no registration in flight and its backlog of
        // counts fits into one. With cluster clients, changes that affect only shard channels
        // involve no other feed.
        if !own.is_registering()
            && own.dirty.len() <= MAX_COUNTS
            && self.subscribers.admit_waiting()
        {
            let affects_others =
                !self.serves_cluster_clients || self.subscribers.has_changed_plain_topics();
            self.distribute_changes();
            let count = if affects_others { self.feeds.len() } else { 1 };
            self.feeds[..count].iter_mut().for_each(Feed::begin_round);
        }
        self.feeds.iter_mut().find_map(|feed| {
            feed.register_if_needed(now, &self.subscribers);
            feed.poll(now)
        })
    }

    /// Returns when `poll` must be called next.
    pub(super) fn timeout(&self) -> Option<Duration> {
        let is_waiting = self.awaited_feeds().next().is_some();
        let is_held = |feed: &Feed| is_waiting && feed.round == Round::AtMarker;
        let due = self.feeds.iter().filter_map(|feed| feed.timeout(is_held(feed)));
        // Becoming late only releases other feeds, so a single feed needs no timer for it.
        let late = self.awaited_feeds().filter_map(Feed::late_at).filter(|_| self.feeds.len() > 1);
        due.chain(late).min()
    }

    /// Passes a reply to its feed. If the feed fails, dismisses all subscribers and stops all
    /// feeds.
    pub(super) fn handle_reply(&mut self, now: Duration, to: HubRequest, finished: FinishedBatch) {
        let Some(feed) = self.feeds.iter_mut().find(|feed| feed.id == to.feed()) else { return };
        let result = match to {
            HubRequest::Registration(_) => {
                return feed.handle_registered(now, finished, &self.subscribers);
            }
            HubRequest::Poll(_) => feed.handle_polled(now, finished, &self.subscribers),
        };
        if let Err(why) = result {
            self.subscribers.dismiss_all(why);
            self.feeds.iter_mut().for_each(Feed::stop);
        }
    }

    /// Iterates over the feeds that the current round is waiting for: those that have not reached
    /// their markers and are not late.
    fn awaited_feeds(&self) -> impl Iterator<Item = &Feed> {
        let is_awaited =
            |feed: &&Feed| feed.round == Round::AwaitsMarker && !feed.is_late(self.now);
        self.feeds.iter().filter(is_awaited)
    }

    /// Returns whether the round's changes can take effect. The feed of the port's own cluster must
    /// have reached its marker even if it is late.
    fn is_round_complete(&self) -> bool {
        self.feeds[0].round == Round::AtMarker && self.awaited_feeds().next().is_none()
    }

    fn end_round(&mut self) {
        self.feeds.iter_mut().for_each(|feed| feed.round = Round::Uninvolved);
    }

    /// Lets each feed that is not held deliver some of its messages.
    fn deliver(&mut self) {
        // While the port's own cluster has an outage, the round may last indefinitely. Stop holding
        // the other feeds in that case. A held feed stops polling, so its shard would eventually
        // drop the port's registration.
        let own = &self.feeds[0];
        let holds = own.round != Round::AwaitsMarker || !own.is_late(self.now);
        for feed in self.feeds.iter_mut().filter(|it| !holds || it.round != Round::AtMarker) {
            feed.deliver(&mut self.subscribers, self.is_replica);
        }
    }

    /// Marks the changed subscriber counts as dirty in each feed that carries their kind of topic.
    fn distribute_changes(&mut self) {
        for field in self.subscribers.take_changed() {
            for feed in self.feeds.iter_mut().filter(|feed| feed.carries(field.0)) {
                feed.dirty.insert(field.clone());
            }
        }
    }

    /// Stops the feeds that no subscriber needs. With cluster clients, the feeds of other shards
    /// are needed only for channels and patterns, not for shard channels (those of `SSUBSCRIBE`).
    fn stop_unused_feeds(&mut self) {
        if self.is_idle() {
            self.feeds[0].stop();
        }
        let is_needed = match self.serves_cluster_clients {
            true => self.subscribers.has_plain_topics(),
            false => self.subscribers.fields().len() > 0,
        };
        for feed in &mut self.feeds[1..] {
            let is_late = feed.is_late(self.now);
            if !is_needed && feed.round == Round::Uninvolved && (feed.is_settled() || is_late) {
                feed.stop();
            } else if is_late && feed.dirty.len() > self.subscribers.fields().len() + MAX_COUNTS {
                // Do not accumulate ended subscriptions for a shard that is unreachable.
                feed.restart_registration(&self.subscribers);
            }
        }
    }
}
