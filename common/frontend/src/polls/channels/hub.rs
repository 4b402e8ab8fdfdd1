//! The state machine of the *hub*, which serves all Pub/Sub subscribers of a port.
//!
//! The hub polls the cluster's ring buffer of published messages (the *ring*). It also reports its
//! subscriber counts to the cluster, in requests called *registrations*. Each registration puts a
//! *marker* into the ring, which shows the hub where the new counts took effect. At most one poll
//! and one registration are in flight, and both are retried indefinitely.

use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use model::operation::{Audience, EventId, Messages};
use model::request::channels::Registration;
use model::request::poll::{MessagesPoll, Poll, PollKind, PollReply};
use model::response::Refusal;
use model::transaction::{Reply, Transaction};
use model::version::NEWEST;

use super::subscribers::{DropReason, Mail, STEP_BYTES, SavedSubscriber, Subscribers};
use crate::batch::FinishedBatch;
use crate::polls::poller::{Call, Outcome, Poller};

/// Registrations are numbered. During a restart, the old process may keep sending them after it has
/// handed a subscriber over. This is an upper bound on how many it can send. The new process skips
/// this many numbers, so that it never reuses one.
const MAX_REGISTRATIONS_PER_DRAIN: u64 = 1 << 24;

/// The hub reports its progress whenever it has received this many bytes of messages. Each report
/// is a small write, and lets the servers free the messages that all ports have delivered.
pub(super) const REPORT_AFTER_BYTES: usize = 1024 * 1024;

/// The two kinds of request that a hub sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HubRequest {
    /// Reports the port's subscriber counts to the cluster.
    Registration,
    /// Asks for new messages.
    Poll,
}

/// A registration whose marker has not appeared in the ring yet.
struct Registering {
    transaction: Transaction,
    poller: Poller,
    /// Whether no changed counts were left over for a later registration. If so, this
    /// registration's marker confirms the subscription changes in progress.
    is_last: bool,
    /// Whether this registration replaces all earlier counts instead of updating them.
    replaces: bool,
}

/// The hub's position in the ring.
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

pub(super) struct Hub {
    pub(super) subscribers: Subscribers,
    /// Wakes the task that drives the hub.
    pub(super) waker: Waker,
    /// The name under which the cluster knows this port.
    port: Bytes,
    /// The sequence number of the last registration.
    number: u64,
    /// Whether the cluster has the earlier counts, so that the next registration needs to carry
    /// only changes.
    is_registered: bool,
    /// Whether the cluster's registry may be missing some of this port's subscriptions at the
    /// cursor's position. The ring may then omit their messages.
    is_unlisted: bool,
    registering: Option<Registering>,
    cursor: Option<Cursor>,
    /// The size of the messages received since the hub last reported its progress.
    unreported_bytes: usize,
    /// The last reported progress, which every registration repeats.
    reported: Option<u64>,
}

impl Hub {
    pub(super) fn new(port: Bytes) -> Hub {
        Hub {
            subscribers: Subscribers::default(),
            waker: Waker::noop().clone(),
            port,
            number: 0,
            is_registered: false,
            is_unlisted: false,
            registering: None,
            cursor: None,
            unreported_bytes: 0,
            reported: None,
        }
    }

    /// Returns whether the hub has no subscribers and the cluster knows that.
    fn is_idle(&self) -> bool {
        self.is_done() && !self.subscribers.has_departed()
    }

    /// Like `is_idle`, but ignores the subscribers that the next process takes over.
    pub(super) fn is_done(&self) -> bool {
        self.registering.is_none() && self.subscribers.is_empty()
    }

    /// Removes the subscriber `id` for handover to the next process, and returns its remaining
    /// output and saved state. Returns `None` if it cannot be handed over right now.
    pub(super) fn depart(&mut self, id: usize) -> Option<(Mail, SavedSubscriber)> {
        let cursor = self.cursor.as_ref()?;
        let delivered = cursor.delivered()?;
        let mail = self.subscribers.take_last(id)?;
        let client = &self.subscribers.clients[id];
        let after = delivered.max(client.after);
        let mut departure = SavedSubscriber {
            port: self.port.to_vec(),
            number: self.number,
            cluster: cursor.cluster.as_deref().map(<[u8]>::to_vec),
            is_unlisted: self.is_unlisted,
            after: (after.revision, after.number),
            prefix: client.prefix.to_vec(),
            is_resp3: client.is_resp3,
            names: Default::default(),
        };
        for topic in self.subscribers.depart(id) {
            departure.names[topic.kind as usize].push(topic.name.into());
        }
        Some((mail, departure))
    }

    /// Adds a subscriber that the previous process saved, and returns its id. The hub takes over
    /// that process's port name, and moves its cursor back to the subscriber's position if
    /// necessary.
    pub(super) fn adopt(&mut self, departure: &mut SavedSubscriber) -> usize {
        departure.number += MAX_REGISTRATIONS_PER_DRAIN;
        self.number = self.number.max(departure.number);
        self.port = Bytes::copy_from_slice(&departure.port);
        self.is_unlisted |= departure.is_unlisted;
        let cursor = self.cursor.get_or_insert(Cursor::new(Duration::ZERO, departure.after()));
        cursor.after = cursor.after.min(departure.after());
        cursor.cluster = cursor.cluster.take().or(departure.cluster.clone().map(Bytes::from));
        self.subscribers.adopt(departure)
    }

    pub(super) fn poll(&mut self, now: Duration) -> Option<(HubRequest, Call)> {
        self.deliver();
        if self.is_idle() {
            self.stop();
        }
        if self.registering.is_none() {
            self.registering = self.next_registration(now);
        }
        if let Some(it) = self.registering.as_mut().filter(|it| it.poller.is_due(now)) {
            return Some((HubRequest::Registration, it.poller.send(it.transaction.clone())));
        }
        let cursor =
            self.cursor.as_mut().filter(|it| it.undelivered.is_empty() && it.poller.is_due(now))?;
        let poll = MessagesPoll { port: self.port.clone(), after: cursor.after, origin: NEWEST };
        Some((HubRequest::Poll, cursor.poller.send(Poll::Messages(poll))))
    }

    pub(super) fn timeout(&self) -> Option<Duration> {
        let registering = self.registering.iter().map(|it| &it.poller);
        registering.chain(self.cursor.iter().map(|it| &it.poller)).filter_map(Poller::due_at).min()
    }

    pub(super) fn handle_polled(&mut self, now: Duration, finished: FinishedBatch) {
        let Some(cursor) = self.cursor.as_mut().filter(|it| it.poller.is_sent()) else { return };
        let Outcome::Answered(answer) = cursor.poller.handle_reply(now, finished) else { return };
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
                self.restart_registration();
            }
            _ => self.fail(DropReason::PortBehind),
        }
    }

    pub(super) fn handle_registered(&mut self, now: Duration, finished: FinishedBatch) {
        let Some(it) = self.registering.as_mut().filter(|it| it.poller.is_sent()) else { return };
        match it.poller.handle_reply(now, finished) {
            // The registration succeeded, and completes when its marker appears in the ring.
            Outcome::Replied(Reply::Integer(index)) => {
                it.poller.stop();
                self.cursor.get_or_insert(Cursor::new(now, EventId::end_of(index.unsigned_abs())));
            }
            Outcome::Replied(Reply::Nil) => self.restart_registration(),
            Outcome::Replied(_) | Outcome::Refused(Refusal::NotUpgraded)
                if self.cursor.is_none() =>
            {
                self.fail(DropReason::NotUpgraded);
            }
            // The poller retries the registration.
            Outcome::Answered(_) | Outcome::Replied(_) | Outcome::Refused(_) => {}
        }
    }

    /// Returns the index of the last log entry whose messages this port will never need again.
    /// Returns `None` once a subscriber has been handed over, because the next process continues
    /// from that subscriber's position.
    fn delivered_index(&self) -> Option<u64> {
        let cursor = self.cursor.as_ref().filter(|_| !self.subscribers.has_departed())?;
        // The entry of the last delivered message may have further messages.
        cursor.delivered()?.revision.checked_sub(1)
    }

    fn next_registration(&mut self, now: Duration) -> Option<Registering> {
        let delivered =
            self.delivered_index().filter(|_| self.unreported_bytes >= REPORT_AFTER_BYTES);
        let counts = self.subscribers.next_counts().or(delivered.map(|_| Vec::new()))?;
        if delivered.is_some() {
            self.unreported_bytes = 0;
            self.reported = delivered;
        }
        self.number += 1;
        let replaces = !std::mem::replace(&mut self.is_registered, true);
        let registration = Registration {
            port: self.port.clone(),
            number: self.number,
            replaces,
            counts,
            delivered: self.reported,
        };
        Some(Registering {
            transaction: registration.transaction(),
            poller: Poller::new(now, None),
            is_last: self.subscribers.is_clean(),
            replaces,
        })
    }

    /// Passes received messages to the subscribers, and handles the markers between them. Stops
    /// after `STEP_BYTES` of work, and continues at the next call.
    fn deliver(&mut self) {
        let Some(cursor) = &mut self.cursor else { return };
        let encoded = cursor.undelivered.clone();
        let mut next_pattern = cursor.next_pattern.take();
        let mut messages = Messages(&encoded);
        let mut work_bytes = 0;
        while work_bytes < STEP_BYTES
            && let before = messages
            && let Some(message) = messages.next()
        {
            if message.audience != Audience::Port {
                work_bytes +=
                    self.subscribers.fan_out(&encoded, message, &mut messages, &mut next_pattern);
                // The message is only partly delivered, so keep it for the next step.
                if next_pattern.is_some() {
                    messages = before;
                }
            } else if message.channel == self.port {
                self.take_marker(message.payload);
            } else if let Some(omission) = message.omission() {
                self.subscribers.handle_omission(message.id, omission, self.is_unlisted);
            }
        }
        if let Some(cursor) = &mut self.cursor {
            cursor.undelivered = encoded.slice_ref(messages.0);
            cursor.next_pattern = next_pattern;
        }
    }

    /// Handles a marker for this port. An empty `number` means that the cluster has dropped the
    /// port's registration, so the hub registers again. The number of the latest registration means
    /// that it has taken effect. Older markers are ignored.
    fn take_marker(&mut self, number: &[u8]) {
        if number.is_empty() {
            self.is_unlisted = true;
            self.restart_registration();
        } else if number == self.number.to_string().as_bytes()
            && let Some(Registering { is_last, replaces, .. }) = self.registering.take()
        {
            self.is_unlisted = !is_last && (self.is_unlisted || replaces);
            if is_last {
                self.subscribers.confirm();
            }
        }
    }

    /// Starts over with a full registration, for example after the leader has presumed this port
    /// dead.
    fn restart_registration(&mut self) {
        self.is_registered = false;
        self.registering = None;
        self.subscribers.mark_all_dirty();
    }

    fn fail(&mut self, why: DropReason) {
        self.subscribers.dismiss_all(why);
        self.stop();
    }

    /// Stops polling. The leader soon drops the remaining state of a port that does not poll.
    fn stop(&mut self) {
        self.is_registered = false;
        self.is_unlisted = false;
        self.registering = None;
        self.cursor = None;
        self.unreported_bytes = 0;
        self.reported = None;
    }
}
