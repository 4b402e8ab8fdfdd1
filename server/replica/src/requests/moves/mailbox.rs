//! Exchanges messages with the target, the shard that is receiving slots. Only one message is in
//! flight at a time.
//!
//! Servers have no links to other shards, so a load balancer acts as the *courier*. It fetches the
//! current message with a long poll, delivers it, and brings the answer with its next poll. The
//! courier keeps no state. If it fails or is replaced, the message is handed out again.

use bytes::Bytes;
use model::commands::NEXT_MESSAGE;
use model::shards::messages::{Answer, Body, Message};
use model::shards::{Export, Layout};
use model::transaction::Reply;
use raft::{Term, Time};

use crate::requests::job::Job;
use crate::requests::local::Now;

/// How long a courier waits for a message before it must poll again.
const POLL_US: Time = 500_000;

/// The maximum delay before repeating a message that the target has postponed with
/// [`Answer::Later`].
const MAX_DELAY_US: Time = 100_000;

/// After this long without an answer, the move's status reports that the target does not answer.
const SILENT_AFTER_US: Time = 3_000_000;

pub(super) struct Mailbox {
    /// The leader's term. Together with `count`, it forms the [ticket](Mailbox::ticket).
    term: Term,
    /// The number of messages posted.
    count: u64,
    /// The template for the messages of the current attempt. Each message replaces only its body.
    envelope: Option<Message>,
    outgoing: Option<Outgoing>,
    answer: Option<Answer>,
    /// The courier's waiting poll, and its deadline.
    courier: Option<(Box<Job>, Time)>,
    /// The cluster's Unix time when a message was last handed to a courier. Unless an earlier
    /// courier brings the answer, the target has read its clock after this time, which lets the
    /// source measure the clock skew.
    pub(super) sent_ms: u64,
}

/// A message that the target has not answered yet, or has only postponed.
struct Outgoing {
    message: Message,
    data: Bytes,
    /// The earliest time at which the message may be handed to a courier.
    due_at: Time,
    /// The delay after the next postponement. It doubles each time, up to [`MAX_DELAY_US`].
    delay: Time,
    /// The start of the target's current silence, which is when the message was posted or last
    /// postponed. Both events set this to `None`, and the next call to `serve` fills in the time.
    heard_at: Option<Time>,
    /// The reason that the target gave for its last postponement.
    postponed_for: Option<String>,
}

impl Mailbox {
    pub(super) fn new(term: Term) -> Self {
        let (envelope, outgoing, answer, courier) = Default::default();
        Mailbox { term, count: 0, envelope, outgoing, answer, courier, sent_ms: 0 }
    }

    /// Addresses later messages to the target of `export`.
    pub(super) fn address(&mut self, layout: &Layout, export: &Export) {
        self.envelope = Some(Message {
            deployment: layout.deployment,
            from: layout.own,
            generation: layout.own_member().generation,
            to: export.transfer.to,
            epoch: export.epoch,
            // A placeholder, which `post` replaces.
            body: Body::Pops,
        });
    }

    /// Forgets the current message and its answer.
    pub(super) fn clear(&mut self) {
        (self.outgoing, self.answer) = (None, None);
    }

    /// Returns whether no message is waiting for its answer to arrive or to be taken.
    pub(super) fn is_free(&self) -> bool {
        self.outgoing.is_none() && self.answer.is_none()
    }

    /// Sends a message. The mailbox must be [free](Mailbox::is_free).
    pub(super) fn post(&mut self, body: Body, data: Vec<u8>) {
        let message =
            Message { body, ..self.envelope.clone().expect("the mailbox has an address") };
        let (data, heard_at, postponed_for) = (data.into(), None, None);
        self.outgoing =
            Some(Outgoing { message, data, due_at: 0, delay: 1_000, heard_at, postponed_for });
        self.count += 1;
    }

    /// Takes the answer to the last message, once it has arrived. It is never [`Answer::Later`].
    pub(super) fn take_answer(&mut self) -> Option<Answer> {
        self.answer.take()
    }

    /// Takes the answer if it has arrived. Otherwise posts the message that `body` returns, unless
    /// a message is already in flight. Call this repeatedly until it returns an answer.
    pub(super) fn ask(&mut self, body: impl FnOnce() -> Body) -> Option<Answer> {
        if self.is_free() {
            self.post(body(), Vec::new());
        }
        self.take_answer()
    }

    /// Returns how long the current message has gone without any answer. A postponement counts as
    /// an answer.
    pub(super) fn silence_us(&self, now: Now) -> Time {
        let heard_at = self.outgoing.as_ref().and_then(|outgoing| outgoing.heard_at);
        heard_at.map_or(0, |at| now.mono_us.saturating_sub(at))
    }

    /// Returns why the current message is delayed, if the target has postponed it or has been
    /// silent for too long. The text is shown to the operator, and "it" in the text is the target.
    pub(super) fn delay_reason(&self, now: Now) -> Option<String> {
        match self.silence_us(now) {
            SILENT_AFTER_US.. => Some("it does not answer".to_owned()),
            _ => self.outgoing.as_ref()?.postponed_for.clone(),
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let (_, deadline) = self.courier.as_ref()?;
        Some(self.outgoing.as_ref().map_or(*deadline, |outgoing| outgoing.due_at.min(*deadline)))
    }

    /// Returns the ID of the current message, which is unique among all leaders. The courier
    /// returns it with the answer, so that answers to earlier messages can be ignored.
    fn ticket(&self) -> String {
        format!("{}-{}", self.term, self.count)
    }

    /// Handles a courier's poll, which may carry the answer to the current message. The poll then
    /// waits for a message, and replaces any poll that was waiting before.
    pub(super) fn handle_courier(&mut self, now: Now, job: Box<Job>) {
        // After the command's name come the ticket of the last delivered message, and its answer.
        let args = job.only_transaction().and_then(|it| it.single_command(NEXT_MESSAGE));
        let mut args = args.into_iter().flatten().skip(1);
        let is_current = args.next() == Some(self.ticket().as_bytes());
        let answer =
            args.next().filter(|_| is_current).and_then(|it| serde_json::from_slice(it).ok());
        drop(args);
        match (answer, &mut self.outgoing) {
            (None, _) | (_, None) => {}
            (Some(Answer::Later(why)), Some(outgoing)) => {
                outgoing.due_at = now.mono_us + outgoing.delay;
                outgoing.delay = MAX_DELAY_US.min(2 * outgoing.delay);
                (outgoing.heard_at, outgoing.postponed_for) = (None, Some(why));
            }
            (answer, Some(_)) => (self.outgoing, self.answer) = (None, answer),
        }
        self.dismiss_courier();
        self.courier = Some((job, now.mono_us + POLL_US));
    }

    /// Replies to the waiting poll with the current message if that is due, or without a message if
    /// the poll has timed out. `unix_ms` is the cluster's time.
    pub(super) fn serve(&mut self, now: Now, unix_ms: u64) {
        if let Some(outgoing) = &mut self.outgoing {
            outgoing.heard_at.get_or_insert(now.mono_us);
        }
        if let Some(Outgoing { message, data, .. }) =
            self.outgoing.as_ref().filter(|outgoing| outgoing.due_at <= now.mono_us)
            && let Some((job, _)) = self.courier.take()
        {
            let json = serde_json::to_string(message).expect("a message serializes to JSON");
            let (ticket, to) = (Reply::bulk(self.ticket()), Reply::count(message.to));
            job.finish_with(&Reply::Array(vec![
                ticket,
                to,
                Reply::bulk(json),
                Reply::Bulk(data.clone()),
            ]));
            self.sent_ms = unix_ms;
        } else if self.courier.as_ref().is_some_and(|(_, deadline)| *deadline <= now.mono_us) {
            self.dismiss_courier();
        }
    }

    /// Replies to the waiting poll, if there is one, without a message.
    pub(super) fn dismiss_courier(&mut self) {
        self.courier.take().into_iter().for_each(|(job, _)| job.finish_with(&Reply::Nil));
    }
}
