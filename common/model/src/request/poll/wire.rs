//! The released encodings of polls and their answers. Nodes of different releases exchange them, so
//! no byte may change. A reader ignores further elements at the end of an answer.
//!
//! ```text
//! changes.poll AFTER COUNT WAIT_MS PREFIX*  ->  [events, through, is_current, at_risk_before, cluster]
//! waiters.poll TERM NUMBER WAIT_MS WORD+    ->  [term, number, is_ready, was_empty, ids]
//! waiters.poll STAY_MS 0 0 WORD+            ->  the same
//! waiters.poll TERM NUMBER 0                ->  OK
//! channels.poll PORT AFTER                  ->  [messages, cluster]
//! changes.keys [AFTER]                      ->  [changes, through, log, newest]
//! ```
//!
//! Format 4 ignores `STAY_MS`. Since format 5, `knows_pop` follows `ids` if it is true.

use std::time::Duration;

use bytes::Bytes;

use super::{
    Answer, Changed, ChangesAnswer, ChangesPoll, EventsAnswer, EventsPoll, KeysAnswer, KeysPoll,
    MessagesAnswer, MessagesPoll, PORT_WAIT, Poll, PollKind, QueueTicket, TooOld, WaiterStage,
};
use crate::commands::integer;
use crate::limits::{MAX_POLL_WAIT, MAX_WATCHED_BYTES, MAX_WATCHED_PREFIXES};
use crate::operation::{EventFormat, EventId, Messages};
use crate::request::waiter::{self, Blocking};
use crate::request::{channels, watch};
use crate::transaction::Reply::{self, Array, Boolean, Bulk, Integer};
use crate::transaction::{ReplyForm, Transaction, Words};

const EVENTS: &str = "changes.poll";
const KEYS: &str = "waiters.poll";
const MESSAGES: &str = "channels.poll";
const CHANGES: &str = "changes.keys";

const MALFORMED_WAITER: Reply = Reply::fixed_error("ERR the poll of a waiter is malformed");
const MISSED: Reply = Reply::fixed_error("TOOOLD the messages after this place are gone");

/// The kind of a poll, and its words.
#[inline]
fn recognize(transaction: &Transaction) -> Option<(PollKind, Words<'_>)> {
    let words = transaction.is_standalone().then(|| transaction.parts().commands().next())??;
    let name = { words }.next()?;
    [
        (EVENTS, PollKind::Events),
        (KEYS, PollKind::Keys),
        (MESSAGES, PollKind::Messages),
        (CHANGES, PollKind::Changes),
    ]
    .into_iter()
    .find_map(|(it, kind)| name.eq_ignore_ascii_case(it.as_bytes()).then_some((kind, words)))
}

impl Poll {
    /// Parses a transaction, within its client's scope. `None` if it is to run as an ordinary one.
    #[inline]
    pub fn of(transaction: &Transaction) -> Option<Result<Poll, Reply>> {
        let (kind, words) = recognize(transaction)?;
        Some(match kind {
            PollKind::Events => EventsPoll::parse(transaction, words).map(Poll::Events),
            PollKind::Keys => KeysPoll::parse(transaction, words).map(Poll::Keys),
            PollKind::Messages => Ok(Poll::Messages(MessagesPoll::parse(transaction, words)?)),
            PollKind::Changes => Ok(Poll::Changes(ChangesPoll::parse(transaction, words)?)),
        })
    }

    /// The [wait](Poll::wait) of a transaction that is a poll. It does not parse a waiter's keys.
    pub fn wait_of(transaction: &Transaction) -> Option<Duration> {
        let (kind, mut words) = recognize(transaction)?;
        Some(match kind {
            PollKind::Events => EventsPoll::parse(transaction, words).unwrap_or_default().wait,
            PollKind::Keys => KeysPoll::parse_head(&mut words)?.1,
            PollKind::Messages | PollKind::Changes => PORT_WAIT,
        })
    }
}

impl PollKind {
    /// The kind of a transaction that is a poll.
    #[inline]
    pub fn of(transaction: &Transaction) -> Option<PollKind> {
        recognize(transaction).map(|(kind, _)| kind)
    }
}

impl WaiterStage {
    /// The stage of a transaction that is the poll of a waiter.
    #[inline]
    pub fn of(transaction: &Transaction) -> Option<WaiterStage> {
        let (PollKind::Keys, mut words) = recognize(transaction)? else { return None };
        Some(match KeysPoll::parse_head(&mut words) {
            Some(_) if words.len() == 0 => WaiterStage::Leaves,
            Some((QueueTicket { number: 0, .. }, _)) => WaiterStage::Joins,
            Some(_) | None => WaiterStage::Waits,
        })
    }
}

impl EventsPoll {
    /// The transaction that asks for it.
    ///
    /// # Errors
    /// The reply if the prefixes are far beyond their limits.
    pub fn transaction(&self) -> Result<Transaction, Reply> {
        let wait_ms = self.wait.min(MAX_POLL_WAIT).as_millis();
        let numbers = [self.after.to_string(), self.count.to_string(), wait_ms.to_string()];
        let name = match self.format {
            EventFormat::V3 => EVENTS,
            EventFormat::V4 => "CHANGES.POLL",
            EventFormat::V5 => "Changes.poll",
        };
        let mut words = vec![name.as_bytes()];
        words.extend(numbers.iter().map(String::as_bytes));
        words.extend(self.prefixes.iter().map(|prefix| &prefix[..]));
        watch::transaction(self.db, &words)
    }

    fn parse(transaction: &Transaction, words: Words<'_>) -> Result<Self, Reply> {
        let format = watch::format_of(words);
        let mut words = words.skip(1);
        let after = words.next().and_then(EventId::parse).ok_or(watch::MALFORMED)?;
        let mut number = || u32::try_from(integer(words.next()?)?).ok();
        let (count, wait_ms) = number().zip(number()).ok_or(watch::MALFORMED)?;
        if words.len() > MAX_WATCHED_PREFIXES {
            let text = format!("ERR a watch has at most {MAX_WATCHED_PREFIXES} prefixes");
            return Err(Reply::error(text));
        }
        let prefixes = words.map(|prefix| watch::narrow(prefix, &transaction.scope));
        let prefixes = prefixes.collect::<Result<Vec<Bytes>, _>>()?;
        if prefixes.iter().map(Bytes::len).sum::<usize>() > MAX_WATCHED_BYTES {
            let text = format!("ERR a watch has at most {MAX_WATCHED_BYTES} bytes of prefixes");
            return Err(Reply::error(text));
        }
        let wait = Duration::from_millis(wait_ms.into()).min(MAX_POLL_WAIT);
        Ok(EventsPoll { db: transaction.parts().db, prefixes, after, count, wait, format })
    }
}

impl KeysPoll {
    /// The transaction that asks for the turn of `command`, and waits for up to this time.
    pub fn waiting(command: &Blocking, ticket: Option<QueueTicket>, wait: Duration) -> Transaction {
        let head = ticket.map_or([ms_of(wait), 0, 0], |it| [it.term, it.number, ms_of(wait)]);
        Self::encode(command, head, &command.words)
    }

    /// The poll that repeats `first` after its receipt. `None` if that is no first poll.
    pub fn after_receipt(first: &Transaction, receipt: &KeysAnswer) -> Option<Transaction> {
        let (PollKind::Keys, mut words) = recognize(first)? else { return None };
        let timeout = stay_of(Self::parse_head(&mut words)?.0)?;
        let words = words.map(|word| first.body().slice_ref(word)).collect();
        let mut command = Blocking { transaction: first.clone(), timeout, words };
        command.set_ids(&receipt.ids);
        let mut next = Self::waiting(&command, Some(receipt.ticket), timeout);
        next.delivery_tag = first.delivery_tag;
        Some(next)
    }

    /// The transaction that gives up a ticket.
    pub fn leaving(command: &Blocking, ticket: QueueTicket) -> Transaction {
        Self::encode(command, [ticket.term, ticket.number, 0], &[])
    }

    fn encode(of: &Blocking, head: [u64; 3], tail: &[Bytes]) -> Transaction {
        let numbers = head.map(|number| number.to_string());
        let mut words = vec![KEYS.as_bytes()];
        words.extend(numbers.iter().map(String::as_bytes));
        words.extend(tail.iter().map(|word| &word[..]));
        of.in_same_scope(&words, ReplyForm::Packed)
    }

    fn parse(transaction: &Transaction, mut words: Words<'_>) -> Result<Self, Reply> {
        let (ticket, wait) = Self::parse_head(&mut words).ok_or(MALFORMED_WAITER)?;
        let demand = match words.len() {
            0 => None,
            _ => Some(waiter::parse(transaction, words).ok_or(MALFORMED_WAITER)??.1),
        };
        Ok(KeysPoll {
            ticket: (ticket.number != 0).then_some(ticket),
            wait,
            stay: stay_of(ticket).unwrap_or_default(),
            tag: transaction.delivery_tag,
            db: transaction.parts().db,
            demand,
        })
    }

    /// Takes the words before those of the blocking command.
    fn parse_head(words: &mut Words<'_>) -> Option<(QueueTicket, Duration)> {
        words.next();
        let mut number = || u64::try_from(integer(words.next()?)?).ok();
        let ticket = QueueTicket { term: number()?, number: number()? };
        let wait = Duration::from_millis(number()?).min(MAX_POLL_WAIT);
        Some((ticket, wait))
    }
}

fn ms_of(wait: Duration) -> u64 {
    wait.min(MAX_POLL_WAIT).as_micros().div_ceil(1000) as u64
}

/// What a first poll has in place of a ticket.
fn stay_of(ticket: QueueTicket) -> Option<Duration> {
    (ticket.number == 0).then(|| Duration::from_millis(ticket.term).min(MAX_POLL_WAIT))
}

impl MessagesPoll {
    /// The transaction that asks for it.
    pub fn transaction(&self) -> Transaction {
        channels::transaction(&[MESSAGES.as_bytes(), &self.port, self.after.to_string().as_bytes()])
    }

    /// `None` if it is invalid. It then gets its error from the table of commands.
    fn parse(transaction: &Transaction, mut words: Words<'_>) -> Option<Self> {
        let port = transaction.body().slice_ref(words.nth(1)?);
        let after = EventId::parse(words.next()?)?;
        // A port of an earlier release lets anybody send this command.
        transaction.scope.prefix.is_empty().then_some(MessagesPoll { port, after })
    }
}

impl ChangesPoll {
    /// The transaction that asks for it.
    pub fn transaction(&self) -> Transaction {
        let mut words = vec![CHANGES.to_owned()];
        words.extend(self.after.map(|after| after.to_string()));
        channels::transaction(&words)
    }

    /// As [`MessagesPoll::parse`].
    fn parse(transaction: &Transaction, mut words: Words<'_>) -> Option<Self> {
        let after = words.nth(1).map_or(Some(None), |word| EventId::parse(word).map(Some))?;
        transaction.scope.prefix.is_empty().then_some(ChangesPoll { after })
    }
}

impl Answer {
    /// Encodes the answer.
    pub fn into_reply(self) -> Reply {
        match self {
            Answer::Events(answer) => Array(vec![
                Bulk(answer.encoded),
                id_reply(answer.through),
                Boolean(answer.is_current),
                id_reply(answer.at_risk_before),
                Bulk(answer.cluster),
            ]),
            Answer::TooOld(TooOld { oldest }) => Reply::error(format!(
                "TOOOLD {oldest} is the oldest id that a watch can resume after: list the items \
                 again, or raise the setting history-size"
            )),
            Answer::Keys(answer) => {
                let parts = [
                    Reply::count(answer.ticket.term),
                    Reply::count(answer.ticket.number),
                    Boolean(answer.is_ready),
                    Boolean(answer.was_empty),
                    Array(answer.ids.into_iter().map(Bulk).collect()),
                ];
                Array(parts.into_iter().chain(answer.knows_pop.then_some(Boolean(true))).collect())
            }
            Answer::Left => Reply::OK,
            Answer::Messages(answer) => Array(vec![Bulk(answer.encoded), Bulk(answer.cluster)]),
            Answer::Missed => MISSED,
            Answer::Changes(it) => {
                let mut parts = vec![Bulk(it.encoded), id_reply(it.through), Bulk(it.log)];
                parts.extend(it.newest.map(id_reply));
                Array(parts)
            }
        }
    }

    /// Decodes the reply to a poll of this kind. `None` if it is another error, or malformed.
    pub fn of(kind: PollKind, reply: &Reply) -> Option<Answer> {
        match (kind, reply) {
            (PollKind::Events, Array(_)) => EventsAnswer::of(reply).map(Answer::Events),
            (PollKind::Events, _) => TooOld::of(reply).map(Answer::TooOld),
            (PollKind::Keys, Array(parts)) => keys_answer(parts).map(Answer::Keys),
            (PollKind::Keys, _) => (*reply == Reply::OK).then_some(Answer::Left),
            (PollKind::Messages, Array(parts)) => messages_answer(parts).map(Answer::Messages),
            (PollKind::Messages, _) => (*reply == MISSED).then_some(Answer::Missed),
            (PollKind::Changes, _) => changes_answer(reply).map(Answer::Changes),
        }
    }
}

impl EventsAnswer {
    /// Reads a reply. `None` if it is an error, such as [`TooOld`], or malformed.
    pub fn of(reply: &Reply) -> Option<EventsAnswer> {
        let Array(parts) = reply else { return None };
        let [events, through, Boolean(is_current), at_risk, Bulk(cluster), ..] = &parts[..] else {
            return None;
        };
        Some(EventsAnswer {
            encoded: watch::events_of(events)?,
            through: id_of(through)?,
            is_current: *is_current,
            at_risk_before: id_of(at_risk)?,
            cluster: cluster.clone(),
        })
    }
}

impl TooOld {
    /// Reads a reply. `None` if it is another one.
    pub fn of(reply: &Reply) -> Option<TooOld> {
        let Reply::Error(text) = reply else { return None };
        let oldest = text.strip_prefix(b"TOOOLD ")?.split(|byte| *byte == b' ').next()?;
        Some(TooOld { oldest: EventId::parse(oldest)? })
    }
}

fn keys_answer(parts: &[Reply]) -> Option<KeysAnswer> {
    let [Integer(term), Integer(number), Boolean(is_ready), Boolean(was_empty), Array(ids), ..] =
        parts
    else {
        return None;
    };
    let id = |id: &Reply| if let Bulk(id) = id { Some(id.clone()) } else { None };
    Some(KeysAnswer {
        ticket: QueueTicket { term: term.cast_unsigned(), number: number.cast_unsigned() },
        is_ready: *is_ready,
        was_empty: *was_empty,
        ids: ids.iter().map(id).collect::<Option<_>>()?,
        knows_pop: parts.get(5) == Some(&Boolean(true)),
    })
}

fn messages_answer(parts: &[Reply]) -> Option<MessagesAnswer> {
    let [Bulk(encoded), Bulk(cluster), ..] = parts else { return None };
    let answer = MessagesAnswer { encoded: encoded.clone(), cluster: cluster.clone() };
    Messages(encoded).are_whole().then_some(answer)
}

fn changes_answer(reply: &Reply) -> Option<ChangesAnswer> {
    let Array(parts) = reply else { return None };
    let [Bulk(encoded), through, Bulk(log), ..] = &parts[..] else { return None };
    let mut rest = &encoded[..];
    while !rest.is_empty() {
        Changed::take(&mut rest)?;
    }
    Some(ChangesAnswer {
        encoded: encoded.clone(),
        through: id_of(through)?,
        log: log.clone(),
        newest: parts.get(3).and_then(id_of),
    })
}

fn id_reply(id: EventId) -> Reply {
    Reply::bulk([&id.revision.to_le_bytes()[..], &id.number.to_le_bytes()].concat())
}

fn id_of(reply: &Reply) -> Option<EventId> {
    let Bulk(bytes) = reply else { return None };
    let (revision, number) = bytes.split_first_chunk()?;
    let number = u32::from_le_bytes(number.try_into().ok()?);
    Some(EventId { revision: u64::from_le_bytes(*revision), number })
}
