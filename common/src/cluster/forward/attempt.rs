//! What to do with a batch after each sending.
//!
//! An example: a load balancer sends `incr n 1` to the leader, and the link breaks before the
//! answer. The write may have been executed. But the load balancer has given it ids, so it sends
//! the write to the next leader at once, with the same ids, as *exposed*. That leader applies it,
//! or finds it applied already. The answer is the same.
//!
//! All cases ([`Attempt::on`]), by who gave the ids to the writes:
//!
//! | how the sending ended | only reads | this forwarder | the sender | no ids |
//! | --- | --- | --- | --- | --- |
//! | not executed: refused, or never sent | park | park | park | park |
//! | session unknown | park | retry, new ids | `session unknown, not executed` | unknown |
//! | session unknown, exposed | park | unknown | `session unknown, outcome unknown` | unknown |
//! | lost: the server does not know | park | park, exposed | park, exposed | unknown |
//! | unanswered: link or leader gone | retry | retry, exposed | retry, exposed | unknown |
//! | deadline reached | `no leader, not executed` | unknown | unknown | unknown |
//!
//! - *Retry*: send again at once.
//! - *Park*: wait until something has changed, or a moment has passed. An immediate retry would get
//!   the same answer.
//! - *Unknown*: answer the writes with `outcome unknown`.

use super::session::Ticket;
use super::{Refusal, WriteIds};
use crate::protocol::memcached::{Fate, NO_LEADER, SESSION_OVER, SESSION_UNKNOWN, UNKNOWN};

/// What is known of a batch on its way, over all its sendings.
#[derive(Debug, Default)]
pub struct Attempt {
    /// The ids of the first unanswered request. Session 0 means that the writes have no ids.
    pub(super) ids: WriteIds,
    /// Set if a session of this forwarder gave the ids.
    pub(super) ticket: Option<Ticket>,
}

/// How a sending of a batch ended without replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ended {
    /// The batch was certainly not executed: it was refused, or never sent.
    NotExecuted,
    /// The batch was not executed, because the session of its writes is not open.
    SessionUnknown,
    /// The session is not open, and the receiver has itself sent the batch on more than once.
    SessionOver,
    /// The receiver cannot say whether the batch was executed.
    Lost,
    /// No answer will come: the link is gone, or another server leads.
    Unanswered,
    /// The deadline came before an answer.
    Overdue,
}

/// The next step for a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next {
    /// Send it again at once.
    Retry,
    /// Send it again when something has changed, or in a moment.
    Park,
    /// Answer it with these lines.
    Fail(Failure),
}

/// The lines that answer a batch without replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The line for each write.
    pub writes: &'static str,
    /// The line for each other request that needs a server.
    pub others: &'static str,
}

impl Failure {
    /// The writes may have taken effect.
    pub const UNKNOWN: Failure = Failure { writes: UNKNOWN, others: NO_LEADER };

    /// Nothing was executed, for the reason `why`.
    pub fn not_executed(why: &'static str) -> Self {
        Failure { writes: why, others: why }
    }
}

impl From<Refusal> for Ended {
    fn from(why: Refusal) -> Self {
        match why {
            Refusal::NotLeader => Ended::NotExecuted,
            Refusal::SessionUnknown => Ended::SessionUnknown,
            Refusal::Lost => Ended::Lost,
        }
    }
}

impl Ended {
    /// Reads the text of a `SERVER_ERROR`. `None` means that the error is the answer, for example
    /// because the value is too large.
    pub fn of_text(text: &[u8]) -> Option<Self> {
        match Fate::of(text)? {
            Fate::NotExecuted | Fate::Busy | Fate::NoMoreSessions => Some(Ended::NotExecuted),
            Fate::SessionUnknown => Some(Ended::SessionUnknown),
            Fate::SessionOver => Some(Ended::SessionOver),
            Fate::Unknown => Some(Ended::Lost),
            Fate::TooLarge | Fate::NoMemory | Fate::ReplyTooLarge => None,
        }
    }

    /// The same outcome for the forwarder that sent the batch here. That forwarder decides for
    /// itself what to do.
    pub fn refusal(self) -> Refusal {
        match self {
            Ended::NotExecuted => Refusal::NotLeader,
            Ended::SessionUnknown => Refusal::SessionUnknown,
            Ended::SessionOver | Ended::Lost | Ended::Unanswered | Ended::Overdue => Refusal::Lost,
        }
    }
}

impl Attempt {
    /// An attempt for a batch with ids from its sender. Session 0 means that it has none.
    pub fn named(ids: WriteIds) -> Self {
        Attempt { ids, ticket: None }
    }

    /// The ids of the first unanswered request. Session 0 means that it has none.
    pub fn ids(&self) -> WriteIds {
        self.ids
    }

    /// The ids of the request that is `ahead` places after the first unanswered one.
    pub fn id_of(&self, ahead: usize) -> Option<WriteIds> {
        let first_sequence = self.ids.first_sequence.wrapping_add(ahead as u64);
        self.is_named().then_some(WriteIds { first_sequence, ..self.ids })
    }

    /// Whether the writes have ids.
    pub fn is_named(&self) -> bool {
        self.ids.session != 0
    }

    /// Whether a session of this forwarder gave the ids.
    pub fn is_named_here(&self) -> bool {
        self.ticket.is_some()
    }

    /// Whether an earlier sending may have taken effect.
    pub fn is_exposed(&self) -> bool {
        self.ids.again
    }

    /// Moves on by this many requests, which have been answered.
    pub fn pass(&mut self, requests: usize) {
        self.ids.first_sequence = self.ids.first_sequence.wrapping_add(requests as u64);
    }

    /// Decides by the table at the top of this file. `has_writes` says whether the unanswered
    /// requests include a write.
    pub fn on(&mut self, ended: Ended, has_writes: bool) -> Next {
        let may_be_executed = matches!(ended, Ended::Lost | Ended::Unanswered);
        if has_writes && !self.is_named() && ended != Ended::NotExecuted {
            return Next::Fail(Failure::UNKNOWN);
        }
        self.ids.again |= has_writes && (may_be_executed || ended == Ended::SessionOver);
        match ended {
            Ended::Unanswered => Next::Retry,
            Ended::NotExecuted | Ended::Lost => Next::Park,
            Ended::Overdue => Next::Fail(match has_writes {
                true => Failure::UNKNOWN,
                false => Failure::not_executed(NO_LEADER),
            }),
            Ended::SessionUnknown | Ended::SessionOver if !has_writes => Next::Park,
            Ended::SessionUnknown | Ended::SessionOver if !self.is_named_here() => {
                let writes = if self.is_exposed() { SESSION_OVER } else { SESSION_UNKNOWN };
                Next::Fail(Failure { writes, others: NO_LEADER })
            }
            Ended::SessionUnknown | Ended::SessionOver if self.is_exposed() => {
                Next::Fail(Failure::UNKNOWN)
            }
            Ended::SessionUnknown | Ended::SessionOver => {
                *self = Attempt::default();
                Next::Retry
            }
        }
    }

    /// The answer to a batch that is not sent again, for the reason `why`. Nothing of it was
    /// executed, unless by an earlier sending.
    pub fn give_up(&self, why: &'static str) -> Failure {
        Failure { writes: if self.is_exposed() { UNKNOWN } else { why }, others: why }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::Session;
    use super::*;
    use crate::protocol::memcached::{BUSY, TOO_LARGE};

    const ALL: [Ended; 6] = [
        Ended::NotExecuted,
        Ended::SessionUnknown,
        Ended::SessionOver,
        Ended::Lost,
        Ended::Unanswered,
        Ended::Overdue,
    ];

    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    enum By {
        Here,
        Sender,
        Nobody,
    }

    fn attempt(by: By, exposed: bool) -> Attempt {
        let ids = WriteIds { session: 5, first_sequence: 7, done_below: 7, again: exposed };
        match by {
            By::Here => {
                let mut session = Session::new(1);
                session.open(Duration::ZERO, 7, 1);
                session.opened(Duration::ZERO, true);
                let mut attempt = Attempt::default();
                session.name(Duration::ZERO, &mut attempt, 1).unwrap();
                attempt.ids.again = exposed;
                attempt
            }
            By::Sender => Attempt::named(ids),
            By::Nobody => Attempt::default(),
        }
    }

    /// The table of the page, row by row: what to do, and whether it is exposed then.
    fn expected(ended: Ended, by: By, exposed: bool, has_writes: bool) -> (Next, bool) {
        let fail = |writes| Next::Fail(Failure { writes, others: NO_LEADER });
        match (ended, by) {
            (Ended::Overdue, _) if !has_writes => (fail(NO_LEADER), exposed),
            (Ended::Unanswered, _) if !has_writes => (Next::Retry, exposed),
            _ if !has_writes => (Next::Park, exposed),
            (Ended::NotExecuted, _) => (Next::Park, exposed),
            (_, By::Nobody) => (fail(UNKNOWN), exposed),
            (Ended::SessionUnknown, By::Here) if !exposed => (Next::Retry, false),
            (Ended::SessionUnknown, By::Sender) if !exposed => (fail(SESSION_UNKNOWN), false),
            (Ended::SessionUnknown | Ended::SessionOver, By::Here) => (fail(UNKNOWN), true),
            (Ended::SessionUnknown | Ended::SessionOver, By::Sender) => (fail(SESSION_OVER), true),
            (Ended::Lost, _) => (Next::Park, true),
            (Ended::Unanswered, _) => (Next::Retry, true),
            (Ended::Overdue, _) => (fail(UNKNOWN), exposed),
        }
    }

    #[test]
    fn all_cases() {
        for ended in ALL {
            for by in [By::Here, By::Sender, By::Nobody] {
                // What nobody has named is not sent again, and so never exposed.
                for exposed in [false, true].into_iter().take(1 + usize::from(by != By::Nobody)) {
                    for has_writes in [false, true] {
                        let mut attempt = attempt(by, exposed);
                        let next = attempt.on(ended, has_writes);
                        let case = (ended, by, exposed, has_writes);
                        let found = (next, attempt.is_exposed());
                        assert_eq!(found, expected(ended, by, exposed, has_writes), "{case:?}");
                        let renamed = next == Next::Retry && ended == Ended::SessionUnknown;
                        assert_eq!(attempt.is_named(), by != By::Nobody && !renamed, "{case:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn what_is_given_up_was_not_executed_unless_it_is_exposed() {
        let end = |exposed| attempt(By::Sender, exposed).give_up(BUSY);
        assert_eq!(end(false), Failure::not_executed(BUSY));
        assert_eq!(end(true), Failure { writes: UNKNOWN, others: BUSY });
    }

    #[test]
    fn texts_say_the_same_as_frames() {
        let of =
            |line: &str| Ended::of_text(line.strip_prefix("SERVER_ERROR ").unwrap().as_bytes());
        assert_eq!(of(NO_LEADER), Some(Ended::NotExecuted));
        assert_eq!(of(BUSY), Some(Ended::NotExecuted));
        assert_eq!(of(UNKNOWN), Some(Ended::Lost));
        assert_eq!(of(SESSION_UNKNOWN), Some(Ended::SessionUnknown));
        assert_eq!(of(SESSION_OVER), Some(Ended::SessionOver));
        assert_eq!(of(TOO_LARGE), None);
        for why in [Refusal::NotLeader, Refusal::SessionUnknown, Refusal::Lost] {
            assert_eq!(Ended::from(why).refusal(), why);
        }
    }

    #[test]
    fn ids_go_with_the_requests_that_are_left() {
        let mut attempt = attempt(By::Sender, false);
        attempt.pass(2);
        let sequence = |ahead| attempt.id_of(ahead).map(|ids| ids.first_sequence);
        assert_eq!((sequence(0), sequence(3)), (Some(9), Some(12)));
        assert_eq!(Attempt::default().id_of(0), None);
    }
}
