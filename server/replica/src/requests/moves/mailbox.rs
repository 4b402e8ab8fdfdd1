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

/// The initial delay before the next message after the target has postponed or refused one.
const MIN_DELAY_US: Time = 1_000;

/// The delay doubles with each further postponement or refusal, up to this limit.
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
    /// Set while the target's last answer was [`Answer::Later`] or [`Answer::Refused`]. After the
    /// handover, a move cannot fail, so the leader repeats even a message that was refused.
    backoff: Option<Backoff>,
    /// The cluster's Unix time when the courier that brought the last answer fetched the message.
    /// The target has read its clock after this time, which lets the source measure the clock skew.
    pub(super) sent_ms: u64,
}

/// Delays messages to a target that has postponed or refused the last one.
struct Backoff {
    /// The earliest time at which a message may be handed to a courier.
    until: Time,
    /// The length of the current delay.
    delay: Time,
    /// The reason that the target gave.
    reason: String,
}

/// A message that the target has not answered yet, or has only postponed.
struct Outgoing {
    message: Message,
    data: Bytes,
    /// The start of the target's current silence, which is when the message was posted or last
    /// postponed. Both events set this to `None`, and the next call to `serve` fills in the time.
    heard_at: Option<Time>,
}

impl Mailbox {
    pub(super) fn new(term: Term) -> Self {
        let (envelope, outgoing, answer, courier, backoff) = Default::default();
        Mailbox { term, count: 0, envelope, outgoing, answer, courier, backoff, sent_ms: 0 }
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

    /// Forgets the current message, its answer, and any delay that the target has caused.
    pub(super) fn clear(&mut self) {
        self.outgoing = None;
        self.answer = None;
        self.backoff = None;
    }

    /// Returns whether no message is waiting for its answer to arrive or to be taken.
    pub(super) fn is_free(&self) -> bool {
        self.outgoing.is_none() && self.answer.is_none()
    }

    /// Sends a message. The mailbox must be [free](Mailbox::is_free).
    pub(super) fn post(&mut self, body: Body, data: Vec<u8>) {
        let message =
            Message { body, ..self.envelope.clone().expect("the mailbox has an address") };
        self.outgoing = Some(Outgoing { message, data: data.into(), heard_at: None });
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

    /// Returns why the current message is delayed, if the target has postponed or refused it, or
    /// has been silent for too long. The text is shown to the operator, and "it" in the text is the
    /// target.
    pub(super) fn delay_reason(&self, now: Now) -> Option<String> {
        match self.silence_us(now) {
            SILENT_AFTER_US.. => Some("it does not answer".to_owned()),
            _ => self.backoff.as_ref().map(|backoff| backoff.reason.clone()),
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let (_, deadline) = self.courier.as_ref()?;
        Some(self.due_at().map_or(*deadline, |due_at| due_at.min(*deadline)))
    }

    /// Returns the earliest time at which the current message may be handed to a courier, or `None`
    /// if there is no message.
    fn due_at(&self) -> Option<Time> {
        self.outgoing.as_ref()?;
        Some(self.backoff.as_ref().map_or(0, |backoff| backoff.until))
    }

    /// Returns the ticket for a courier that fetches the current message at `unix_ms`. The courier
    /// returns the ticket with the answer.
    ///
    /// The term and the count identify the message among those of all leaders, so that answers to
    /// earlier messages can be ignored. The ticket also contains the time, because several couriers
    /// may fetch the same message, and the one that answers first need not be the last of them.
    fn ticket(&self, unix_ms: u64) -> String {
        format!("{}-{}-{unix_ms}", self.term, self.count)
    }

    /// Returns the time in a [ticket](Mailbox::ticket), or `None` if the ticket is not for the
    /// current message.
    fn time_in_ticket(&self, ticket: &[u8]) -> Option<u64> {
        let ticket = str::from_utf8(ticket).ok()?;
        let unix_ms = ticket.rsplit_once('-')?.1.parse().ok()?;
        (ticket == self.ticket(unix_ms)).then_some(unix_ms)
    }

    /// Handles a courier's poll, which may carry the answer to the current message. The poll then
    /// waits for a message, and replaces any poll that was waiting before.
    pub(super) fn handle_courier(&mut self, now: Now, job: Box<Job>) {
        // After the command's name come the ticket of the last delivered message, and its answer.
        let args = job.only_transaction().and_then(|it| it.single_command(NEXT_MESSAGE));
        let mut args = args.into_iter().flatten().skip(1);
        if let Some(ticket) = args.next()
            && let Some(answer) = args.next().and_then(|it| serde_json::from_slice(it).ok())
        {
            self.record_answer(now, ticket, answer);
        }
        drop(args);
        self.dismiss_courier();
        self.courier = Some((job, now.mono_us + POLL_US));
    }

    /// Records the target's answer, if the ticket is for the message that awaits one.
    fn record_answer(&mut self, now: Now, ticket: &[u8], answer: Answer) {
        let Some(sent_ms) = self.time_in_ticket(ticket) else { return };
        let Some(outgoing) = &mut self.outgoing else { return };
        self.backoff = match &answer {
            Answer::Later(reason) | Answer::Refused(reason) => {
                let previous = self.backoff.as_ref();
                let delay = previous.map_or(MIN_DELAY_US, |it| MAX_DELAY_US.min(2 * it.delay));
                Some(Backoff { until: now.mono_us + delay, delay, reason: reason.clone() })
            }
            _ => None,
        };
        if matches!(answer, Answer::Later(_)) {
            outgoing.heard_at = None;
        } else {
            self.outgoing = None;
            self.answer = Some(answer);
            self.sent_ms = sent_ms;
        }
    }

    /// Replies to the waiting poll with the current message if that is due, or without a message if
    /// the poll has timed out. `unix_ms` is the cluster's time.
    pub(super) fn serve(&mut self, now: Now, unix_ms: u64) {
        if let Some(outgoing) = &mut self.outgoing {
            outgoing.heard_at.get_or_insert(now.mono_us);
        }
        if self.due_at().is_some_and(|due_at| due_at <= now.mono_us)
            && let Some(Outgoing { message, data, .. }) = &self.outgoing
            && let Some((job, _)) = self.courier.take()
        {
            let json = serde_json::to_string(message).expect("a message serializes to JSON");
            job.finish_with(&Reply::Array(vec![
                Reply::bulk(self.ticket(unix_ms)),
                Reply::count(message.to),
                Reply::bulk(json),
                Reply::Bulk(data.clone()),
            ]));
        } else if self.courier.as_ref().is_some_and(|(_, deadline)| *deadline <= now.mono_us) {
            self.dismiss_courier();
        }
    }

    /// Replies to the waiting poll, if there is one, without a message.
    pub(super) fn dismiss_courier(&mut self) {
        self.courier.take().into_iter().for_each(|(job, _)| job.finish_with(&Reply::Nil));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Now = Now { mono_us: 5_000_000, wall_ms: 0 };

    fn mailbox(term: Term) -> Mailbox {
        let envelope =
            Message { deployment: 1, from: 1, generation: 0, to: 2, epoch: 1, body: Body::Pops };
        Mailbox { envelope: Some(envelope), ..Mailbox::new(term) }
    }

    /// Posts a message unless one is in flight, and answers it. Returns the answer that the leader
    /// gets, and leaves a message in flight.
    fn exchange(mailbox: &mut Mailbox, answer: Answer) -> Option<Answer> {
        assert_eq!(mailbox.ask(|| Body::Pops), None);
        mailbox.record_answer(NOW, mailbox.ticket(0).as_bytes(), answer);
        let taken = mailbox.take_answer();
        assert_eq!(mailbox.ask(|| Body::Pops), None);
        taken
    }

    #[test]
    fn answer_has_the_sending_time_of_the_courier_that_brings_it() {
        let mut mailbox = mailbox(3);
        mailbox.post(Body::Pops, Vec::new());
        let [stalled, replacement] = [10_000, 15_000].map(|unix_ms| mailbox.ticket(unix_ms));
        mailbox.record_answer(NOW, stalled.as_bytes(), Answer::Done);
        mailbox.record_answer(NOW, replacement.as_bytes(), Answer::Declined);
        assert_eq!((mailbox.take_answer(), mailbox.sent_ms), (Some(Answer::Done), 10_000));
    }

    #[test]
    fn answers_with_other_tickets_are_ignored() {
        let mut earlier_leader = mailbox(2);
        let mut mailbox = mailbox(3);
        mailbox.post(Body::Pops, Vec::new());
        let earlier_message = mailbox.ticket(7);
        mailbox.clear();
        mailbox.post(Body::Pops, Vec::new());
        earlier_leader.count = mailbox.count;
        for ticket in [&earlier_message, &earlier_leader.ticket(7), "", "3-2", "3-2-x"] {
            mailbox.record_answer(NOW, ticket.as_bytes(), Answer::Done);
            assert_eq!(mailbox.take_answer(), None, "{ticket}");
        }
        assert_eq!(exchange(&mut mailbox, Answer::Done), Some(Answer::Done));
    }

    #[test]
    fn postponed_and_refused_messages_are_repeated_with_backoff() {
        let refused = Answer::Refused("it is full".to_owned());
        let postponed = Answer::Later("it is full".to_owned());
        for (answer, taken) in [(&refused, Some(&refused)), (&postponed, None)] {
            let mut mailbox = mailbox(1);
            for delay_ms in [1, 2, 4, 8, 16, 32, 64, 100, 100] {
                assert_eq!(exchange(&mut mailbox, answer.clone()).as_ref(), taken);
                assert_eq!(mailbox.due_at(), Some(NOW.mono_us + 1000 * delay_ms));
                assert_eq!(mailbox.delay_reason(NOW).as_deref(), Some("it is full"));
            }
            assert_eq!(exchange(&mut mailbox, Answer::Done), Some(Answer::Done));
            assert_eq!((mailbox.due_at(), mailbox.delay_reason(NOW)), (Some(0), None));
        }
    }
}
