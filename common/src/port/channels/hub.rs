//! Follows the ring, and keeps the cluster's counts up to date. At most one poll and one registration
//! are under way. Both are repeated for as long as it takes.

use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use model::operation::{Audience, EventId, Messages};
use model::request::channels::Registration;
use model::request::poll::{Answer, MessagesPoll, PollKind};
use model::response::refusal::Refusal;
use model::transaction::{Reply, Transaction};

use super::fan_out::STEP_BYTES;
use super::subscribers::{Dismissal, Subscribers};

/// The pause before a request that has failed is sent again.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Names a request of a hub.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ticket(u64);

/// The state of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sending {
    DueAt(Duration),
    Sent(Ticket),
    Answered,
}

impl Sending {
    const NOW: Sending = Sending::DueAt(Duration::ZERO);

    fn due_at(self) -> Option<Duration> {
        if let Sending::DueAt(at) = self { Some(at) } else { None }
    }

    /// The next of the `tickets`, if the request is to be sent now.
    fn send(&mut self, now: Duration, tickets: &mut u64) -> Option<Ticket> {
        self.due_at().filter(|at| *at <= now)?;
        *tickets += 1;
        *self = Sending::Sent(Ticket(*tickets));
        Some(Ticket(*tickets))
    }
}

/// A registration whose receipt has not come yet.
struct Registering {
    transaction: Transaction,
    sending: Sending,
    /// Whether it has the last counts of the admitted changes.
    is_last: bool,
}

struct Cursor {
    /// The last message that was received.
    after: EventId,
    /// The received messages that are not delivered yet.
    undelivered: Bytes,
    /// The first of them is delivered to all before this pattern.
    next_pattern: Option<Bytes>,
    cluster: Option<Bytes>,
    sending: Sending,
}

pub(super) struct Hub {
    pub(super) subscribers: Subscribers,
    /// Wakes its owner.
    pub(super) waker: Waker,
    port: Bytes,
    tickets: u64,
    /// The number of the last registration.
    number: u64,
    /// Whether the next one can build on that.
    is_registered: bool,
    registering: Option<Registering>,
    cursor: Option<Cursor>,
}

impl Hub {
    pub(super) fn new(port: Bytes) -> Hub {
        Hub {
            subscribers: Subscribers::default(),
            waker: Waker::noop().clone(),
            port,
            tickets: 0,
            number: 0,
            is_registered: false,
            registering: None,
            cursor: None,
        }
    }

    /// Whether it has no subscribers, and the cluster knows that.
    pub(super) fn is_idle(&self) -> bool {
        self.registering.is_none() && self.subscribers.are_none()
    }

    pub(super) fn poll(&mut self, now: Duration) -> Option<(Ticket, Transaction)> {
        self.deliver();
        if self.is_idle() {
            self.stop();
        }
        if self.registering.is_none() {
            self.registering = self.next_registration();
        }
        if let Some(Registering { transaction, sending, .. }) = &mut self.registering
            && let Some(ticket) = sending.send(now, &mut self.tickets)
        {
            return Some((ticket, transaction.clone()));
        }
        let cursor = self.cursor.as_mut().filter(|cursor| cursor.undelivered.is_empty())?;
        let ticket = cursor.sending.send(now, &mut self.tickets)?;
        Some((ticket, MessagesPoll { port: self.port.clone(), after: cursor.after }.transaction()))
    }

    pub(super) fn timeout(&self) -> Option<Duration> {
        let registering = self.registering.iter().map(|it| it.sending);
        registering.chain(self.cursor.iter().map(|it| it.sending)).filter_map(Sending::due_at).min()
    }

    pub(super) fn handle_answer(
        &mut self,
        now: Duration,
        ticket: Ticket,
        answer: Result<Reply, Refusal>,
    ) {
        let sent = Sending::Sent(ticket);
        let again = Sending::DueAt(now + RETRY_AFTER);
        if let Some(cursor) = self.cursor.as_mut().filter(|it| it.sending == sent) {
            match answer.ok().and_then(|reply| Answer::of(PollKind::Messages, &reply)) {
                None => cursor.sending = again,
                Some(Answer::Messages(polled))
                    if cursor.cluster.iter().all(|it| *it == polled.cluster) =>
                {
                    cursor.after =
                        Messages(&polled.encoded).last().map_or(cursor.after, |it| it.id);
                    cursor.undelivered = polled.encoded;
                    cursor.cluster = Some(polled.cluster);
                    cursor.sending = Sending::NOW;
                }
                Some(_) => self.fail(Dismissal::PortBehind),
            }
        } else if let Some(it) = self.registering.as_mut().filter(|it| it.sending == sent) {
            match answer {
                Ok(Reply::Integer(index)) => {
                    it.sending = Sending::Answered;
                    self.cursor.get_or_insert(Cursor {
                        after: EventId::end_of(index.unsigned_abs()),
                        undelivered: Bytes::new(),
                        next_pattern: None,
                        cluster: None,
                        sending: Sending::NOW,
                    });
                }
                Ok(Reply::Nil) => self.register_anew(),
                Ok(_) | Err(Refusal::NotUpgraded) if self.cursor.is_none() => {
                    self.fail(Dismissal::NotUpgraded);
                }
                Ok(_) | Err(_) => it.sending = again,
            }
        }
    }

    fn next_registration(&mut self) -> Option<Registering> {
        let counts = self.subscribers.next_counts()?;
        self.number += 1;
        let replaces = !std::mem::replace(&mut self.is_registered, true);
        let registration =
            Registration { port: self.port.clone(), number: self.number, replaces, counts };
        Some(Registering {
            transaction: registration.transaction(),
            sending: Sending::NOW,
            is_last: self.subscribers.are_all_told(),
        })
    }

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
                work_bytes += self.subscribers.fan_out(message, &mut messages, &mut next_pattern);
                if next_pattern.is_some() {
                    messages = before;
                }
            } else if message.channel == self.port {
                self.take_receipt(message.payload);
            }
        }
        if let Some(cursor) = &mut self.cursor {
            cursor.undelivered = encoded.slice_ref(messages.0);
            cursor.next_pattern = next_pattern;
        }
    }

    fn take_receipt(&mut self, number: &[u8]) {
        if number.is_empty() {
            self.register_anew();
        } else if number == self.number.to_string().as_bytes()
            && self.registering.take().is_some_and(|it| it.is_last)
        {
            self.subscribers.confirm();
        }
    }

    /// The leader has taken this port for dead.
    fn register_anew(&mut self) {
        self.is_registered = false;
        self.registering = None;
        self.subscribers.tell_again();
    }

    fn fail(&mut self, why: Dismissal) {
        self.subscribers.dismiss_all(why);
        self.stop();
    }

    /// Without polls, the leader soon drops what is left of this port.
    fn stop(&mut self) {
        self.is_registered = false;
        self.registering = None;
        self.cursor = None;
    }
}
