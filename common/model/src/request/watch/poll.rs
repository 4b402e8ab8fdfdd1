//! One step of a watch: the events after a place, as soon as there are any.
//!
//! ```text
//! changes.poll AFTER COUNT WAIT_MS PREFIX*
//! ```

use std::time::Duration;

use bytes::Bytes;

use super::{MALFORMED, events_of, id_of, id_reply, is_of_format_3, narrow, transaction};
use crate::commands::integer;
use crate::limits::{MAX_POLL_WAIT, MAX_WATCHED_BYTES, MAX_WATCHED_PREFIXES};
use crate::operation::{Event, EventId, Events};
use crate::transaction::{Reply, Transaction};

/// Asks for the events of some prefixes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Poll {
    /// The database.
    pub db: u8,
    /// The prefixes. Without any, the answer comes at once, and is through the newest revision.
    pub prefixes: Vec<Bytes>,
    /// Only later events are wanted. This place may be in the future.
    pub after: EventId,
    /// The answer ends with the transaction in which it reaches so many events; 0 for no limit.
    pub count: u32,
    /// How long the server may wait for an event, up to [`MAX_POLL_WAIT`]. It may answer earlier.
    pub wait: Duration,
    /// Whether the watcher knows only the types of format 3.
    pub is_of_format_3: bool,
}

impl Poll {
    /// The poll that a transaction asks for, within its scope. `None` if it is none.
    pub fn of(transaction: &Transaction) -> Option<Result<Poll, Reply>> {
        let words = transaction.watch("changes.poll")?;
        let is_of_format_3 = is_of_format_3(words);
        let mut words = words.skip(1);
        let mut read = || {
            let after = words.next().and_then(EventId::parse).ok_or(MALFORMED)?;
            let mut number = || u32::try_from(integer(words.next()?)?).ok();
            let (count, wait_ms) = number().zip(number()).ok_or(MALFORMED)?;
            if words.len() > MAX_WATCHED_PREFIXES {
                let text = format!("ERR a watch has at most {MAX_WATCHED_PREFIXES} prefixes");
                return Err(Reply::error(text));
            }
            let prefixes = words.by_ref().map(|prefix| narrow(prefix, &transaction.scope));
            let prefixes = prefixes.collect::<Result<Vec<Bytes>, _>>()?;
            if prefixes.iter().map(Bytes::len).sum::<usize>() > MAX_WATCHED_BYTES {
                let text = format!("ERR a watch has at most {MAX_WATCHED_BYTES} bytes of prefixes");
                return Err(Reply::error(text));
            }
            let wait = Duration::from_millis(wait_ms.into()).min(MAX_POLL_WAIT);
            Ok(Poll { db: transaction.parts().db, prefixes, after, count, wait, is_of_format_3 })
        };
        Some(read())
    }

    /// The transaction that asks for it.
    ///
    /// # Errors
    /// The reply if the prefixes are far beyond their limits.
    pub fn transaction(&self) -> Result<Transaction, Reply> {
        let wait_ms = self.wait.min(MAX_POLL_WAIT).as_millis();
        let numbers = [self.after.to_string(), self.count.to_string(), wait_ms.to_string()];
        let mut words =
            vec![if self.is_of_format_3 { &b"changes.poll"[..] } else { b"CHANGES.POLL" }];
        words.extend(numbers.iter().map(String::as_bytes));
        words.extend(self.prefixes.iter().map(|prefix| &prefix[..]));
        transaction(self.db, &words)
    }

    /// Whether an event concerns one of its prefixes.
    #[inline]
    pub fn matches(&self, event: Event<'_>) -> bool {
        self.prefixes.iter().any(|prefix| event.for_prefix(self.db, prefix).is_some())
    }
}

/// The answer to a [`Poll`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Polled {
    /// The encoded events: see [`Polled::events`].
    pub encoded: Bytes,
    /// The bookmark: the answer has all wanted events up to this place. The next poll begins there.
    ///
    /// It is inside of a revision only after an expiry, before the first wanted event of a long
    /// transaction, or if one revision exceeds a whole reply.
    pub through: EventId,
    /// Whether that includes all writes that were acknowledged before the poll was sent.
    pub is_current: bool,
    /// Places before this one are in the oldest quarter of a full history: too old soon.
    pub at_risk_before: EventId,
    /// The id of the cluster. The revisions of two clusters have nothing to do with each other.
    pub cluster: Bytes,
}

impl Polled {
    /// The events in their order. [`Event::for_prefix`] gives a watcher's view of each.
    pub fn events(&self) -> Events<'_> {
        Events(&self.encoded)
    }

    /// The answer as a reply.
    pub fn into_reply(self) -> Reply {
        Reply::Array(vec![
            Reply::Bulk(self.encoded),
            id_reply(self.through),
            Reply::Boolean(self.is_current),
            id_reply(self.at_risk_before),
            Reply::Bulk(self.cluster),
        ])
    }

    /// Reads a reply. `None` if it is an error, such as [`TooOld`], or malformed.
    pub fn of(reply: &Reply) -> Option<Polled> {
        let Reply::Array(parts) = reply else { return None };
        let [events, through, Reply::Boolean(is_current), at_risk, Reply::Bulk(cluster), ..] =
            &parts[..]
        else {
            return None;
        };
        Some(Polled {
            encoded: events_of(events)?,
            through: id_of(through)?,
            is_current: *is_current,
            at_risk_before: id_of(at_risk)?,
            cluster: cluster.clone(),
        })
    }
}

/// The history no longer has all events after the place of a [`Poll`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TooOld {
    /// The oldest place after which it has them all.
    pub oldest: EventId,
}

impl TooOld {
    /// The error. Its second word is the oldest place.
    pub fn reply(self) -> Reply {
        Reply::error(format!(
            "TOOOLD {} is the oldest id that a watch can resume after: list the items again, or \
             raise the setting history-size",
            self.oldest
        ))
    }

    /// Reads a reply. `None` if it is another one.
    pub fn of(reply: &Reply) -> Option<TooOld> {
        let Reply::Error(text) = reply else { return None };
        let oldest = text.strip_prefix(b"TOOOLD ")?.split(|byte| *byte == b' ').next()?;
        Some(TooOld { oldest: EventId::parse(oldest)? })
    }
}
