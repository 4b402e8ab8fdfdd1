//! Encodes polls and listings as internal commands. The client library and the links between
//! shards send this encoding, so it must not change in any way.
//!
//! ```text
//! Changes.poll AFTER COUNT WAIT_MS PREFIX*
//! Changes.list PREFIX [AFTER]
//! CHANGES.list PREFIX [AFTER]
//! waiters.poll TERM NUMBER WAIT_MS ARG*
//! waiters.poll HOLD_MS 0 0 ARG+
//! channels.poll PORT AFTER
//! changes.keys [AFTER]
//! ```
//!
//! `waiters.poll` is the poll of a blocking command, whose name and arguments are the `ARG`s. In
//! the first form, `TERM` and `NUMBER` are the waiter's ticket, which is its position in the
//! queues. Without `ARG`s, the waiter leaves the queues. The second form is a first poll, which has
//! no ticket yet.
//!
//! Keep the capitalization of the names. `CHANGES.list` requests a listing without values, and
//! servers of format 8 report all types of items only for the spellings above.

use std::time::Duration;

use bytes::Bytes;

use super::{ChangesPoll, EventsPoll, KeysPoll, MessagesPoll, Poll, QueueTicket};
use crate::commands::integer;
use crate::item::EventId;
use crate::limits::{MAX_POLL_WAIT, MAX_WATCHED_PREFIXES};
use crate::request::waiter::{self};
use crate::transaction::Reply::{self};
use crate::transaction::{Args, ReplyEncoding, Transaction};

use crate::request::watch::{ListItems, MALFORMED, narrow_prefix, transaction};

const EVENTS: &str = "changes.poll";
const KEYS: &str = "waiters.poll";
const MESSAGES: &str = "channels.poll";
const CHANGES: &str = "changes.keys";

const MALFORMED_WAITER: Reply = Reply::static_error("ERR the poll of a waiter is malformed");

/// The spelling of the command name that requests a listing without values.
const WITHOUT_VALUES: &[u8] = b"CHANGES.list";

impl Poll {
    /// Decodes the poll that a transaction represents, restricted to the client's scope. Returns
    /// `None` for an ordinary transaction.
    #[inline]
    pub fn from_transaction(transaction: &Transaction) -> Option<Result<Poll, Reply>> {
        if !transaction.is_standalone() || transaction.form != ReplyEncoding::Packed {
            return None;
        }
        if let Some(words) = transaction.single_command(EVENTS) {
            Some(EventsPoll::parse(transaction, words).map(Poll::Events))
        } else if let Some(words) = transaction.single_command(KEYS) {
            Some(KeysPoll::parse(transaction, words).map(Poll::Keys))
        } else if let Some(words) = transaction.single_command(MESSAGES) {
            Some(Ok(Poll::Messages(MessagesPoll::parse(transaction, words)?)))
        } else {
            Some(Ok(Poll::Changes(ChangesPoll::parse(
                transaction,
                transaction.single_command(CHANGES)?,
            )?)))
        }
    }

    /// Encodes the poll as a transaction.
    ///
    /// # Errors
    /// Returns an error reply if the poll is so large that it exceeds the limits of a transaction.
    pub fn transaction(&self) -> Result<Transaction, Reply> {
        match self {
            Poll::Events(poll) => poll.transaction(),
            Poll::Keys(poll) => poll.transaction(),
            Poll::Messages(MessagesPoll { port, after }) => {
                transaction(0, &[MESSAGES.as_bytes(), port, after.to_string().as_bytes()])
            }
            Poll::Changes(ChangesPoll { after: None }) => transaction(0, &[CHANGES.as_bytes()]),
            Poll::Changes(ChangesPoll { after: Some(after) }) => {
                transaction(0, &[CHANGES.as_bytes(), after.to_string().as_bytes()])
            }
        }
    }
}

impl EventsPoll {
    /// Encodes the poll as a transaction.
    ///
    /// # Errors
    /// Returns an error reply if the prefixes are so large that they exceed the limits of a
    /// transaction.
    pub fn transaction(&self) -> Result<Transaction, Reply> {
        let wait_ms = self.wait.min(MAX_POLL_WAIT).as_millis();
        let numbers = [self.after.to_string(), self.count.to_string(), wait_ms.to_string()];
        let mut words = vec![&b"Changes.poll"[..]];
        words.extend(numbers.iter().map(String::as_bytes));
        words.extend(self.prefixes.iter().map(|prefix| &prefix[..]));
        transaction(self.db, &words)
    }

    fn parse(transaction: &Transaction, words: Args<'_>) -> Result<Self, Reply> {
        let mut words = words.skip(1);
        let after = words.next().and_then(EventId::parse).ok_or(MALFORMED)?;
        let mut number = || u32::try_from(integer(words.next()?)?).ok();
        let (count, wait_ms) = number().zip(number()).ok_or(MALFORMED)?;

        let prefixes = words
            .take(MAX_WATCHED_PREFIXES + 1)
            .map(|prefix| narrow_prefix(prefix, &transaction.scope));
        let prefixes = prefixes.collect::<Result<Vec<Bytes>, _>>()?;

        let wait = Duration::from_millis(wait_ms.into()).min(MAX_POLL_WAIT);
        EventsPoll { db: transaction.parts().db, prefixes, after, count, wait }.within_limits()
    }
}

impl KeysPoll {
    fn transaction(&self) -> Result<Transaction, Reply> {
        // A first poll has no ticket. It sends ticket number 0, and its hold time in place of the
        // term.
        let QueueTicket { term, number } =
            self.ticket.unwrap_or(QueueTicket { term: self.hold.as_millis() as u64, number: 0 });
        let numbers = [term, number, self.wait.as_millis() as u64].map(|number| number.to_string());
        let mut words = vec![KEYS.as_bytes()];
        words.extend(numbers.iter().map(String::as_bytes));
        words.extend(self.args.iter().map(|word| &word[..]));
        let mut poll = transaction(self.db, &words)?;
        poll.delivery_tag = self.tag;
        Ok(poll)
    }

    fn parse(transaction: &Transaction, mut words: Args<'_>) -> Result<Self, Reply> {
        words.next();
        let mut next = || u64::try_from(integer(words.next()?)?).ok();
        let [Some(term), Some(number), Some(wait_ms)] = [next(), next(), next()] else {
            return Err(MALFORMED_WAITER);
        };
        let time = |ms| Duration::from_millis(ms).min(MAX_POLL_WAIT);
        Ok(KeysPoll {
            ticket: (number != 0).then_some(QueueTicket { term, number }),
            wait: time(wait_ms),
            hold: time(if number == 0 { term } else { 0 }),
            tag: transaction.delivery_tag,
            db: transaction.parts().db,
            args: match words.len() {
                0 => Vec::new(),
                _ => waiter::parse(transaction, words).ok_or(MALFORMED_WAITER)??.0,
            },
        })
    }
}

impl MessagesPoll {
    /// Returns `None` if the poll is invalid, in which case the command table supplies the error.
    fn parse(transaction: &Transaction, mut words: Args<'_>) -> Option<Self> {
        let port = transaction.body().slice_ref(words.nth(1)?);
        let after = EventId::parse(words.next()?)?;
        // The messages are not filtered, so a user who is confined to a prefix may not poll.
        transaction.scope.prefix.is_empty().then_some(MessagesPoll { port, after })
    }
}

impl ChangesPoll {
    /// Returns `None` if the poll is invalid, as [`MessagesPoll::parse`] does.
    fn parse(transaction: &Transaction, mut words: Args<'_>) -> Option<Self> {
        let after = words.nth(1).map_or(Some(None), |word| EventId::parse(word).map(Some))?;
        transaction.scope.prefix.is_empty().then_some(ChangesPoll { after })
    }
}

impl ListItems {
    /// Decodes the listing that a transaction requests, restricted to the client's scope. Returns
    /// `None` for any other transaction.
    pub fn from_transaction(transaction: &Transaction) -> Option<Result<ListItems, Reply>> {
        let words = transaction.standalone_command("changes.list")?;
        let skips_values = { words }.next() == Some(WITHOUT_VALUES);
        let mut words = words.skip(1);
        let prefix = words.next();
        let after = words.next().map(Bytes::copy_from_slice);
        let prefix = prefix.filter(|_| words.next().is_none()).ok_or(MALFORMED);
        let prefix = prefix.and_then(|prefix| narrow_prefix(prefix, &transaction.scope));
        Some(prefix.map(|prefix| ListItems {
            db: transaction.parts().db,
            prefix,
            after,
            skips_values,
        }))
    }

    /// Encodes the listing as a transaction.
    ///
    /// # Errors
    /// Returns an error reply if the prefix is so large that it exceeds the limits of a
    /// transaction.
    pub fn transaction(&self) -> Result<Transaction, Reply> {
        let name = if self.skips_values { WITHOUT_VALUES } else { b"Changes.list" };
        let mut words = vec![name, &self.prefix];
        words.extend(self.after.as_deref());
        transaction(self.db, &words)
    }
}
