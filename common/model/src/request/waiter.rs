//! How the connection of a blocking command asks the leader for its turn.
//!
//! ```text
//! connection                                leader
//! poll without a ticket: BLPOP jobs 0  -->  confirms it like a read: empty, ticket 7
//! poll with ticket 7, for 20 s         -->  keeps it, until a push: ready
//! BLPOP jobs 0, as an ordinary write   -->  pops
//! ticket 7 leaves                      -->  may wake the next waiter
//! ```
//!
//! Polls change nothing, so they can be lost or repeated. Only the pop decides who gets an element.
//!
//! ```text
//! waiters.poll TERM NUMBER WAIT_MS WORD*       without words, the waiter leaves
//! ```

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::commands::{Demand, NO_PERMISSION, Spec, integer};
use crate::limits::{MAX_AWAITED_BYTES, MAX_AWAITED_KEYS, MAX_POLL_WAIT};
use crate::transaction::{Reply, ReplyForm, Transaction, Words, put_single};

pub(super) const NAME: &str = "waiters.poll";

/// The words of a poll before those of its command.
pub(super) const HEAD_WORDS: usize = 4;

const MALFORMED: Reply = Reply::fixed_error("ERR the poll of a waiter is malformed");

/// A waiter's place in all queues: the lowest one is served first. It is unique, and stays valid
/// under later leaders.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Ticket {
    /// The term of the leader that has issued it.
    pub term: u64,
    /// Its number at that leader, from 1 on.
    pub number: u64,
}

/// A blocking command with valid arguments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blocking {
    /// The command as it runs.
    pub transaction: Transaction,
    /// How long it waits; [`Duration::MAX`] is no limit.
    pub timeout: Duration,
    words: Vec<Bytes>,
}

impl Blocking {
    /// The blocking command that a transaction is. `None` if that is answered at once; an error if it
    /// is too large to wait.
    pub fn of(transaction: &Transaction) -> Option<Result<Blocking, Reply>> {
        let words = transaction.may_block().then(|| transaction.parts().commands().next())??;
        Some(parse(transaction, words)?.map(|(words, Demand { timeout, .. })| Blocking {
            transaction: transaction.clone(),
            timeout,
            words,
        }))
    }

    /// A poll that waits for up to this time.
    pub fn poll(&self, ticket: Option<Ticket>, wait: Duration) -> Transaction {
        self.request(ticket.unwrap_or_default(), wait, &self.words)
    }

    /// The request which says that this waiter needs nothing more.
    pub fn leave(&self, ticket: Ticket) -> Transaction {
        self.request(ticket, Duration::ZERO, &[])
    }

    /// Replaces the ids of an `XREAD` by [those of the leader](Turn::ids).
    pub fn set_ids(&mut self, ids: &[Bytes]) {
        if ids.len() < self.words.len() && !self.words.ends_with(ids) {
            self.words.truncate(self.words.len() - ids.len());
            self.words.extend_from_slice(ids);
            let words: Vec<_> = self.words.iter().map(|word| &word[..]).collect();
            self.transaction = self.single(&words, self.transaction.form);
        }
    }

    fn request(&self, ticket: Ticket, wait: Duration, command: &[Bytes]) -> Transaction {
        let wait_ms = wait.min(MAX_POLL_WAIT).as_micros().div_ceil(1000) as u64;
        let numbers = [ticket.term, ticket.number, wait_ms].map(|number| number.to_string());
        let mut words = vec![NAME.as_bytes()];
        words.extend(numbers.iter().map(String::as_bytes));
        words.extend(command.iter().map(|word| &word[..]));
        self.single(&words, ReplyForm::Packed)
    }

    fn single(&self, words: &[&[u8]], form: ReplyForm) -> Transaction {
        let mut body = BytesMut::with_capacity(64 + self.transaction.body().len());
        put_single(self.transaction.parts().db, words.iter().copied(), &mut body);
        let mut single = Transaction::new(body.freeze(), form, self.transaction.max_value_bytes)
            .expect("a command that waits is far below the limits");
        single.scope = self.transaction.scope.clone();
        single
    }
}

/// The words of a command within this transaction, and what they wait for.
fn parse(within: &Transaction, words: Words<'_>) -> Option<Result<(Vec<Bytes>, Demand), Reply>> {
    let spec = Spec::of(words)?;
    let is_huge = words.len() > 3 * MAX_AWAITED_KEYS || within.body().len() > 2 * MAX_AWAITED_BYTES;
    if is_huge
        || spec.keys_of(words).count() > MAX_AWAITED_KEYS
        || spec.keys_of(words).map(<[u8]>::len).sum::<usize>() > MAX_AWAITED_BYTES
    {
        return Some(Err(Reply::error(format!(
            "ERR a blocking command has at most {MAX_AWAITED_KEYS} keys, with {MAX_AWAITED_BYTES} \
             bytes: spread them over several connections"
        ))));
    }
    if !spec.is_allowed(words, &within.scope) {
        return Some(Err(NO_PERMISSION));
    }
    let words: Vec<_> = words.map(|word| within.body().slice_ref(word)).collect();
    spec.demand(&words).map(|demand| Ok((words, demand)))
}

/// The poll of a waiter, as the leader reads it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WaiterPoll {
    /// `None` in its first poll.
    pub ticket: Option<Ticket>,
    /// How long the leader may keep it.
    pub wait: Duration,
    /// The database.
    pub db: u8,
    /// `None` if the waiter leaves.
    pub demand: Option<Demand>,
}

impl WaiterPoll {
    /// The poll that a transaction is, within its scope. `None` if it is none.
    pub fn of(transaction: &Transaction) -> Option<Result<WaiterPoll, Reply>> {
        let mut words = transaction.watch(NAME)?;
        let mut read = || {
            let (ticket, wait) = take_head(&mut words).ok_or(MALFORMED)?;
            let demand = match words.len() {
                0 => None,
                _ => Some(parse(transaction, words).ok_or(MALFORMED)??.1),
            };
            Ok(WaiterPoll { ticket, wait, db: transaction.parts().db, demand })
        };
        Some(read())
    }

    /// Only the ticket and the time of such a poll.
    pub fn head_of(transaction: &Transaction) -> Option<(Option<Ticket>, Duration)> {
        take_head(&mut transaction.watch(NAME)?)
    }
}

fn take_head(words: &mut Words<'_>) -> Option<(Option<Ticket>, Duration)> {
    words.next();
    let mut number = || u64::try_from(integer(words.next()?)?).ok();
    let ticket = Ticket { term: number()?, number: number()? };
    let wait = Duration::from_millis(number()?).min(MAX_POLL_WAIT);
    Some(((ticket.number != 0).then_some(ticket), wait))
}

/// The answer to the poll of a waiter.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Turn {
    /// The ticket for its next polls.
    pub ticket: Ticket,
    /// Whether it is to run its command now.
    pub is_ready: bool,
    /// Whether a linearizable read has found nothing for it. Only a first poll makes that read.
    pub was_empty: bool,
    /// After the first poll of an `XREAD`: its ids, with a number in place of each `$`.
    pub ids: Vec<Bytes>,
}

impl Turn {
    /// The answer as a reply.
    pub fn into_reply(self) -> Reply {
        Reply::Array(vec![
            Reply::count(self.ticket.term),
            Reply::count(self.ticket.number),
            Reply::Boolean(self.is_ready),
            Reply::Boolean(self.was_empty),
            Reply::Array(self.ids.into_iter().map(Reply::Bulk).collect()),
        ])
    }

    /// Reads a reply. `None` if it is an error, or malformed.
    pub fn of(reply: &Reply) -> Option<Turn> {
        use Reply::{Array, Boolean, Bulk, Integer};
        let Array(parts) = reply else { return None };
        let [Integer(term), Integer(number), Boolean(is_ready), Boolean(was_empty), Array(ids), ..] =
            &parts[..]
        else {
            return None;
        };
        let id = |id: &Reply| if let Bulk(id) = id { Some(id.clone()) } else { None };
        Some(Turn {
            ticket: Ticket { term: term.cast_unsigned(), number: number.cast_unsigned() },
            is_ready: *is_ready,
            was_empty: *was_empty,
            ids: ids.iter().map(id).collect::<Option<_>>()?,
        })
    }
}
