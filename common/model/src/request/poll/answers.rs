//! Encodes the answers to polls as packed replies. Decoders ignore additional trailing elements.
//!
//! ```text
//! events    [events, through, is_current, at_risk_before, cluster]
//! keys      [term, number, is_ready, was_empty, ids, knows_pop]
//! messages  [messages, cluster]
//! changes   [changes, through, log, newest]
//! ```
//!
//! Each line shows the array that answers one kind of [poll](super). The elements correspond to the
//! fields of the answer's struct. `knows_pop` is omitted if it is false. A waiter that leaves its
//! queues gets `OK` instead, and a poll whose position is too old gets a `TOOOLD` error.

use super::{
    ChangedKey, ChangesReply, EventsReply, KeysReply, MessagesReply, PollKind, PollReply,
    QueueTicket, TooOld,
};
use crate::item::EventId;
use crate::message::Messages;
use crate::request::watch;
use crate::transaction::Reply::{self, Array, Boolean, Bulk, Integer};

const MISSED: Reply = Reply::static_error("TOOOLD the messages after this place are gone");

impl PollReply {
    /// Converts the answer to a reply.
    pub fn into_reply(self) -> Reply {
        match self {
            PollReply::Events(answer) => {
                let parts = [
                    Bulk(answer.encoded),
                    encode_id(answer.through),
                    Boolean(answer.is_current),
                    encode_id(answer.at_risk_before),
                    Bulk(answer.cluster),
                ];
                Array(parts.into_iter().chain(answer.is_shard.then_some(Boolean(true))).collect())
            }
            PollReply::TooOld(TooOld { oldest }) => Reply::error(format!(
                "TOOOLD {oldest} is the oldest id that a watch can resume after: list the items \
                 again, or raise the setting history-size"
            )),
            PollReply::Keys(answer) => {
                let parts = [
                    Reply::count(answer.ticket.term),
                    Reply::count(answer.ticket.number),
                    Boolean(answer.is_ready),
                    Boolean(answer.was_empty),
                    Array(answer.ids.into_iter().map(Bulk).collect()),
                ];
                Array(parts.into_iter().chain(answer.knows_pop.then_some(Boolean(true))).collect())
            }
            PollReply::Left => Reply::OK,
            PollReply::Messages(answer) => Array(vec![Bulk(answer.encoded), Bulk(answer.cluster)]),
            PollReply::Missed => MISSED,
            PollReply::Changes(ChangesReply { encoded, through, log, newest }) => {
                Array(vec![Bulk(encoded), encode_id(through), Bulk(log), encode_id(newest)])
            }
        }
    }

    /// Decodes the reply to a poll of the given kind. Returns `None` if the reply is malformed or
    /// an unrelated error.
    pub fn from_reply(kind: PollKind, reply: &Reply) -> Option<PollReply> {
        match (kind, reply) {
            (PollKind::Events, Array(_)) => EventsReply::from_reply(reply).map(PollReply::Events),
            (PollKind::Events, _) => TooOld::from_reply(reply).map(PollReply::TooOld),
            (PollKind::Keys, Array(parts)) => decode_keys_answer(parts).map(PollReply::Keys),
            (PollKind::Keys, _) => (*reply == Reply::OK).then_some(PollReply::Left),
            (PollKind::Messages, Array(parts)) => {
                decode_messages_answer(parts).map(PollReply::Messages)
            }
            (PollKind::Messages, _) => (*reply == MISSED).then_some(PollReply::Missed),
            (PollKind::Changes, _) => decode_changes_answer(reply).map(PollReply::Changes),
        }
    }
}

impl EventsReply {
    /// Decodes a reply. Returns `None` if it is malformed or an error, such as [`TooOld`].
    pub fn from_reply(reply: &Reply) -> Option<EventsReply> {
        let Array(parts) = reply else { return None };
        let [events, through, Boolean(is_current), at_risk, Bulk(cluster), rest @ ..] = &parts[..]
        else {
            return None;
        };
        Some(EventsReply {
            encoded: watch::decode_events(events)?,
            through: decode_id(through)?,
            is_current: *is_current,
            at_risk_before: decode_id(at_risk)?,
            cluster: cluster.clone(),
            is_shard: matches!(rest, [Boolean(true), ..]),
        })
    }
}

impl TooOld {
    /// Decodes a `TOOOLD` error. Returns `None` for any other reply.
    pub fn from_reply(reply: &Reply) -> Option<TooOld> {
        let Reply::Error(text) = reply else { return None };
        let oldest = text.strip_prefix(b"TOOOLD ")?.split(|byte| *byte == b' ').next()?;
        Some(TooOld { oldest: EventId::parse(oldest)? })
    }
}

fn decode_keys_answer(parts: &[Reply]) -> Option<KeysReply> {
    let [Integer(term), Integer(number), Boolean(is_ready), Boolean(was_empty), Array(ids), ..] =
        parts
    else {
        return None;
    };
    let id = |id: &Reply| if let Bulk(id) = id { Some(id.clone()) } else { None };
    Some(KeysReply {
        ticket: QueueTicket { term: term.cast_unsigned(), number: number.cast_unsigned() },
        is_ready: *is_ready,
        was_empty: *was_empty,
        ids: ids.iter().map(id).collect::<Option<_>>()?,
        knows_pop: parts.get(5) == Some(&Boolean(true)),
    })
}

fn decode_messages_answer(parts: &[Reply]) -> Option<MessagesReply> {
    let [Bulk(encoded), Bulk(cluster), ..] = parts else { return None };
    let answer = MessagesReply { encoded: encoded.clone(), cluster: cluster.clone() };
    Messages(encoded).are_whole().then_some(answer)
}

fn decode_changes_answer(reply: &Reply) -> Option<ChangesReply> {
    let Array(parts) = reply else { return None };
    let [Bulk(encoded), through, Bulk(log), newest, ..] = &parts[..] else { return None };
    let mut rest = &encoded[..];
    while !rest.is_empty() {
        ChangedKey::decode(&mut rest)?;
    }
    Some(ChangesReply {
        encoded: encoded.clone(),
        through: decode_id(through)?,
        log: log.clone(),
        newest: decode_id(newest)?,
    })
}

fn encode_id(id: EventId) -> Reply {
    Reply::bulk([&id.revision.to_le_bytes()[..], &id.number.to_le_bytes()].concat())
}

fn decode_id(reply: &Reply) -> Option<EventId> {
    let Bulk(bytes) = reply else { return None };
    let (revision, number) = bytes.split_first_chunk()?;
    let number = u32::from_le_bytes(number.try_into().ok()?);
    Some(EventId { revision: u64::from_le_bytes(*revision), number })
}
