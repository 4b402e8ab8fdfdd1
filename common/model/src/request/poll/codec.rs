//! The encoding of polls in frames between nodes.
//!
//! ```text
//! events    0:u8 after:position db:u8 5:u8 count:number wait_ms:number prefixes:list
//! keys      1:u8 db:u8 term:number ticket:number wait_ms:number hold_ms:number tag:number
//!           args:list
//! messages  2:u8 after:position version:number port:bytes
//! changes   3:u8 [after:position]
//! position  revision:number number:number
//! list      (length:u32 bytes)*
//! ```
//!
//! The first byte selects the kind of [`Poll`]. A `number` is a variable-length integer, and a
//! field of type `bytes` is preceded by its length as a `number`. A `list` extends to the end of
//! the input. Ticket 0 means that the poll has no ticket yet.
//!
//! This release ignores the constant in an events poll, and the sender's newest `version` in a
//! messages poll. Servers of format 8 need both, or they withhold some events and messages.

use std::time::Duration;

use bytes::{Buf, Bytes};
use collections::packing::{put_bytes, put_number, take_bytes, take_number, take_u8};

use super::{ChangesPoll, EventsPoll, KeysPoll, MessagesPoll, Poll, QueueTicket};
use crate::item::EventId;
use crate::limits::MAX_POLL_WAIT;
use crate::version::NEWEST;

impl Poll {
    /// Appends the encoded poll to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Poll::Events(EventsPoll { db, prefixes, after, count, wait }) => {
                out.push(0);
                put_position(*after, out);
                out.extend([*db, 5]);
                put_number(u64::from(*count), out);
                put_number(wait.as_millis() as u64, out);
                put_list(prefixes, out);
            }
            Poll::Keys(KeysPoll { ticket, wait, hold, tag, db, args }) => {
                out.extend([1, *db]);
                let QueueTicket { term, number } = ticket.unwrap_or_default();
                for field in [term, number, wait.as_millis() as u64, hold.as_millis() as u64, *tag]
                {
                    put_number(field, out);
                }
                put_list(args, out);
            }
            Poll::Messages(MessagesPoll { port, after }) => {
                out.push(2);
                put_position(*after, out);
                put_number(NEWEST.into(), out);
                put_bytes(port, out);
            }
            Poll::Changes(ChangesPoll { after }) => {
                out.push(3);
                after.iter().for_each(|after| put_position(*after, out));
            }
        }
    }

    /// Decodes a poll. Keys and prefixes are slices of `encoded`. Returns `None` if the input is
    /// malformed.
    pub fn decode(encoded: &Bytes) -> Option<Poll> {
        let input = &mut &encoded[..];
        let poll = match take_u8(input)? {
            0 => Poll::Events(EventsPoll {
                after: take_position(input)?,
                db: input.split_off(..2)?[0],
                count: take_number(input)?.try_into().ok()?,
                wait: take_duration(input)?,
                prefixes: take_list(encoded, input)?,
            }),
            1 => Poll::Keys(KeysPoll {
                db: take_u8(input)?,
                ticket: Some(QueueTicket {
                    term: take_number(input)?,
                    number: take_number(input)?,
                })
                .filter(|ticket| ticket.number != 0),
                wait: take_duration(input)?,
                hold: take_duration(input)?,
                tag: take_number(input)?,
                args: take_list(encoded, input)?,
            }),
            2 => {
                let after = take_position(input)?;
                let _version = take_number(input)?;
                Poll::Messages(MessagesPoll { after, port: encoded.slice_ref(take_bytes(input)?) })
            }
            3 if input.is_empty() => Poll::Changes(ChangesPoll { after: None }),
            3 => Poll::Changes(ChangesPoll { after: Some(take_position(input)?) }),
            _ => return None,
        };
        input.is_empty().then_some(poll)
    }
}

fn put_position(position: EventId, out: &mut Vec<u8>) {
    put_number(position.revision, out);
    put_number(u64::from(position.number), out);
}

fn take_position(input: &mut &[u8]) -> Option<EventId> {
    Some(EventId { revision: take_number(input)?, number: take_number(input)?.try_into().ok()? })
}

fn take_duration(input: &mut &[u8]) -> Option<Duration> {
    Some(Duration::from_millis(take_number(input)?).min(MAX_POLL_WAIT))
}

fn put_list(list: &[Bytes], out: &mut Vec<u8>) {
    for bytes in list {
        out.extend((bytes.len() as u32).to_le_bytes());
        out.extend_from_slice(bytes);
    }
}

fn take_list(encoded: &Bytes, input: &mut &[u8]) -> Option<Vec<Bytes>> {
    let mut list = Vec::new();
    while !input.is_empty() {
        let length = input.try_get_u32_le().ok()? as usize;
        list.push(encoded.slice_ref(input.split_off(..length)?));
    }
    Some(list)
}
