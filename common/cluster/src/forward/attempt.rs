//! Decides what a forwarder does with a batch after each attempt to send it. A *forwarder* is a
//! load balancer, a server that is not the leader, or the client library.
//!
//! For example, a load balancer sends `incr n 1` to the leader, and the link breaks before the
//! reply arrives. The write may have been executed. Because the load balancer assigned ids to the
//! write, it can immediately resend it to the next leader with the same ids, marked as *possibly
//! executed*. That leader either applies the write or finds it already applied, and the reply is
//! the same in both cases.
//!
//! This table lists all cases of [`Attempt::next_step`]. Each row is a way in which an attempt can
//! end, and each cell is the next step. The column "only reads" applies to batches without writes.
//! The last three columns apply to batches with writes, depending on who assigned the write ids:
//! this forwarder, the sender from which it received the batch, or nobody. A cell in code font is
//! the error with which the batch fails.
//!
//! | how the attempt ended | only reads | this forwarder | the sender | no ids |
//! | --- | --- | --- | --- | --- |
//! | not executed: refused, or never sent | park | park | park | park |
//! | session unknown | park | retry, new ids | `session unknown, not executed` | unknown |
//! | session unknown, marked | park | unknown | `session unknown, outcome unknown` | unknown |
//! | lost: the server does not know | park | park, marked | park, marked | unknown |
//! | unanswered: link or leader gone | retry | retry, marked | retry, marked | unknown |
//! | deadline reached | `no leader, not executed` | unknown | unknown | unknown |
//!
//! - *Retry*: resend immediately.
//! - *Park*: wait for a state change or a short delay, because an immediate retry would get the
//!   same reply.
//! - *Unknown*: fail the writes with `outcome unknown`.
//! - *Marked*: the writes count as possibly executed.

use model::response::Refusal;

use super::session::Reservation;
use super::{Rejection, WriteIds};

/// What a forwarder knows about a batch in flight, across all attempts to send it.
#[derive(Debug, Default)]
pub struct Attempt {
    /// The ids of the first unanswered request. Session 0 means that the writes have no ids.
    pub(super) ids: WriteIds,
    /// Set if the ids were assigned by this forwarder's own session.
    pub(super) reservation: Option<Reservation>,
}

/// How an attempt to send a batch ended without replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AttemptOutcome {
    /// The batch was certainly not executed: it was refused, or never sent.
    NotExecuted,
    /// The batch was not executed, because the session of its writes is not open.
    SessionUnknown,
    /// The session is not open, and the receiver has itself forwarded the batch more than once, so
    /// the writes may have been executed.
    SessionOver,
    /// The receiver cannot say whether the batch was executed.
    Lost,
    /// No reply will arrive, because the link is gone or the leader has changed.
    Unanswered,
    /// The deadline passed before a reply arrived.
    Overdue,
}

/// The next step for a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NextStep {
    /// Send the batch again at once.
    Retry,
    /// Send the batch again after a state change or a short delay.
    Park,
    /// Fail the batch with these refusals.
    Fail(Failure),
}

/// The refusals with which the requests of a failed batch are answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The refusal for each write.
    pub writes: Refusal,
    /// The refusal for each other request that needs a server.
    pub others: Refusal,
}

impl Failure {
    /// The writes may have taken effect.
    pub const UNKNOWN: Failure =
        Failure { writes: Refusal::OutcomeUnknown, others: Refusal::NoLeader };

    /// Creates a failure that reports that nothing was executed, for the reason `why`.
    pub fn not_executed(why: Refusal) -> Self {
        Failure { writes: why, others: why }
    }
}

impl From<Rejection> for AttemptOutcome {
    fn from(why: Rejection) -> Self {
        match why {
            Rejection::NotLeader => AttemptOutcome::NotExecuted,
            Rejection::SessionUnknown => AttemptOutcome::SessionUnknown,
            Rejection::Lost => AttemptOutcome::Lost,
        }
    }
}

impl AttemptOutcome {
    /// Classifies a refusal as the outcome of an attempt. Returns `None` if the refusal is the
    /// final reply, for example because the value is too large.
    pub fn from_refusal(refusal: Refusal) -> Option<Self> {
        match refusal {
            Refusal::NoLeader
            | Refusal::ShuttingDown
            | Refusal::DiskFull
            | Refusal::NotLogged
            | Refusal::DataDiffer
            | Refusal::Busy
            | Refusal::TooManySessions
            | Refusal::OtherShard => Some(AttemptOutcome::NotExecuted),
            Refusal::SessionUnknown => Some(AttemptOutcome::SessionUnknown),
            Refusal::SessionOver => Some(AttemptOutcome::SessionOver),
            Refusal::OutcomeUnknown => Some(AttemptOutcome::Lost),
            Refusal::TooLarge
            | Refusal::OutOfMemory
            | Refusal::ReplyTooLarge
            | Refusal::NotUpgraded
            | Refusal::Sharded
            | Refusal::NotServing
            | Refusal::Moving => None,
        }
    }

    /// Returns the rejection that reports this outcome to the upstream forwarder, which then
    /// decides for itself whether to retry.
    pub fn rejection(self) -> Rejection {
        match self {
            AttemptOutcome::NotExecuted => Rejection::NotLeader,
            AttemptOutcome::SessionUnknown => Rejection::SessionUnknown,
            AttemptOutcome::SessionOver
            | AttemptOutcome::Lost
            | AttemptOutcome::Unanswered
            | AttemptOutcome::Overdue => Rejection::Lost,
        }
    }
}

impl Attempt {
    /// Starts tracking a batch with `ids` from its sender. Session 0 means that the writes have no
    /// ids.
    pub fn with_ids(ids: WriteIds) -> Self {
        Attempt { ids, reservation: None }
    }

    /// Returns the ids of the first unanswered request. Session 0 means that the writes have no
    /// ids.
    pub fn ids(&self) -> WriteIds {
        self.ids
    }

    /// Returns the ids of the request that is `ahead` places after the first unanswered one, or
    /// `None` if the writes have no ids.
    pub fn ids_at(&self, ahead: usize) -> Option<WriteIds> {
        let first_sequence = self.ids.first_sequence.wrapping_add(ahead as u64);
        self.has_ids().then_some(WriteIds { first_sequence, ..self.ids })
    }

    /// Returns whether the writes have ids.
    pub fn has_ids(&self) -> bool {
        self.ids.session != 0
    }

    /// Returns whether the ids were assigned by this forwarder's own session.
    pub fn has_local_ids(&self) -> bool {
        self.reservation.is_some()
    }

    /// Returns whether an earlier attempt may have executed the writes.
    pub fn may_have_executed(&self) -> bool {
        self.ids.is_retry
    }

    /// Advances the ids past this many requests, which have been answered.
    pub fn advance(&mut self, requests: usize) {
        self.ids.first_sequence = self.ids.first_sequence.wrapping_add(requests as u64);
    }

    /// Reverses [`Attempt::advance`], for requests whose replies were withdrawn.
    pub fn retreat(&mut self, requests: usize) {
        self.ids.first_sequence = self.ids.first_sequence.wrapping_sub(requests as u64);
    }

    /// Decides the next step according to the table in the module documentation. `has_writes` is
    /// whether the unanswered requests include a write.
    pub fn next_step(&mut self, ended: AttemptOutcome, has_writes: bool) -> NextStep {
        let may_be_executed = matches!(ended, AttemptOutcome::Lost | AttemptOutcome::Unanswered);

        // Servers cannot recognize a retry of a write without ids, so it might be applied twice.
        if has_writes && !self.has_ids() && ended != AttemptOutcome::NotExecuted {
            return NextStep::Fail(Failure::UNKNOWN);
        }

        self.ids.is_retry |=
            has_writes && (may_be_executed || ended == AttemptOutcome::SessionOver);
        match ended {
            AttemptOutcome::Unanswered => NextStep::Retry,
            AttemptOutcome::NotExecuted | AttemptOutcome::Lost => NextStep::Park,
            AttemptOutcome::Overdue => NextStep::Fail(match has_writes {
                true => Failure::UNKNOWN,
                false => Failure::not_executed(Refusal::NoLeader),
            }),
            AttemptOutcome::SessionUnknown | AttemptOutcome::SessionOver if !has_writes => {
                NextStep::Park
            }
            // The session belongs to the sender, so only the sender can replace it.
            AttemptOutcome::SessionUnknown | AttemptOutcome::SessionOver
                if !self.has_local_ids() =>
            {
                let writes = if self.may_have_executed() {
                    Refusal::SessionOver
                } else {
                    Refusal::SessionUnknown
                };
                NextStep::Fail(Failure { writes, others: Refusal::NoLeader })
            }
            // The writes may have been executed, and new ids could apply them a second time.
            AttemptOutcome::SessionUnknown | AttemptOutcome::SessionOver
                if self.may_have_executed() =>
            {
                NextStep::Fail(Failure::UNKNOWN)
            }
            // Nothing was executed. Drop the ids, so that the retry gets new ones.
            AttemptOutcome::SessionUnknown | AttemptOutcome::SessionOver => {
                *self = Attempt::default();
                NextStep::Retry
            }
        }
    }

    /// Returns the refusals for a batch that is abandoned for the reason `why`. If an earlier
    /// attempt may have executed the writes, their outcome is reported as unknown.
    pub fn abandon(&self, why: Refusal) -> Failure {
        Failure {
            writes: if self.may_have_executed() { Refusal::OutcomeUnknown } else { why },
            others: why,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use model::response::Refusal;

    use super::super::Session;
    use super::*;

    const ALL: [AttemptOutcome; 6] = [
        AttemptOutcome::NotExecuted,
        AttemptOutcome::SessionUnknown,
        AttemptOutcome::SessionOver,
        AttemptOutcome::Lost,
        AttemptOutcome::Unanswered,
        AttemptOutcome::Overdue,
    ];

    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    enum By {
        Here,
        Sender,
        Nobody,
    }

    fn attempt(by: By, exposed: bool) -> Attempt {
        let ids = WriteIds { session: 5, first_sequence: 7, done_below: 7, is_retry: exposed };
        match by {
            By::Here => {
                let mut session = Session::new(1);
                session.open(Duration::ZERO, 7, 1);
                session.on_open_reply(Duration::ZERO, true);
                let mut attempt = Attempt::default();
                session.assign_ids(Duration::ZERO, &mut attempt, 1).unwrap();
                attempt.ids.is_retry = exposed;
                attempt
            }
            By::Sender => Attempt::with_ids(ids),
            By::Nobody => Attempt::default(),
        }
    }

    /// Returns what the table in the module documentation prescribes: the next step, and whether
    /// the writes then count as possibly executed.
    fn expected(
        ended: AttemptOutcome,
        by: By,
        exposed: bool,
        has_writes: bool,
    ) -> (NextStep, bool) {
        let fail = |writes| NextStep::Fail(Failure { writes, others: Refusal::NoLeader });
        match (ended, by) {
            (AttemptOutcome::Overdue, _) if !has_writes => (fail(Refusal::NoLeader), exposed),
            (AttemptOutcome::Unanswered, _) if !has_writes => (NextStep::Retry, exposed),
            _ if !has_writes => (NextStep::Park, exposed),
            (AttemptOutcome::NotExecuted, _) => (NextStep::Park, exposed),
            (_, By::Nobody) => (fail(Refusal::OutcomeUnknown), exposed),
            (AttemptOutcome::SessionUnknown, By::Here) if !exposed => (NextStep::Retry, false),
            (AttemptOutcome::SessionUnknown, By::Sender) if !exposed => {
                (fail(Refusal::SessionUnknown), false)
            }
            (AttemptOutcome::SessionUnknown | AttemptOutcome::SessionOver, By::Here) => {
                (fail(Refusal::OutcomeUnknown), true)
            }
            (AttemptOutcome::SessionUnknown | AttemptOutcome::SessionOver, By::Sender) => {
                (fail(Refusal::SessionOver), true)
            }
            (AttemptOutcome::Lost, _) => (NextStep::Park, true),
            (AttemptOutcome::Unanswered, _) => (NextStep::Retry, true),
            (AttemptOutcome::Overdue, _) => (fail(Refusal::OutcomeUnknown), exposed),
        }
    }

    #[test]
    fn on_matches_the_documented_table() {
        for ended in ALL {
            for by in [By::Here, By::Sender, By::Nobody] {
                // Writes without ids are never retried, so they are never marked.
                for exposed in [false, true].into_iter().take(1 + usize::from(by != By::Nobody)) {
                    for has_writes in [false, true] {
                        let mut attempt = attempt(by, exposed);
                        let next = attempt.next_step(ended, has_writes);
                        let case = (ended, by, exposed, has_writes);
                        let found = (next, attempt.may_have_executed());
                        assert_eq!(found, expected(ended, by, exposed, has_writes), "{case:?}");
                        let renamed =
                            next == NextStep::Retry && ended == AttemptOutcome::SessionUnknown;
                        assert_eq!(attempt.has_ids(), by != By::Nobody && !renamed, "{case:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn give_up_reports_unknown_outcome_only_for_exposed_writes() {
        let end = |exposed| attempt(By::Sender, exposed).abandon(Refusal::Busy);
        assert_eq!(end(false), Failure::not_executed(Refusal::Busy));
        assert_eq!(end(true), Failure { writes: Refusal::OutcomeUnknown, others: Refusal::Busy });
    }

    #[test]
    fn refusals_and_rejections_map_to_the_same_outcomes() {
        let of = AttemptOutcome::from_refusal;
        assert_eq!(of(Refusal::NoLeader), Some(AttemptOutcome::NotExecuted));
        assert_eq!(of(Refusal::Busy), Some(AttemptOutcome::NotExecuted));
        assert_eq!(of(Refusal::OutcomeUnknown), Some(AttemptOutcome::Lost));
        assert_eq!(of(Refusal::SessionUnknown), Some(AttemptOutcome::SessionUnknown));
        assert_eq!(of(Refusal::SessionOver), Some(AttemptOutcome::SessionOver));
        assert_eq!(of(Refusal::TooLarge), None);
        for why in [Rejection::NotLeader, Rejection::SessionUnknown, Rejection::Lost] {
            assert_eq!(AttemptOutcome::from(why).rejection(), why);
        }
    }

    #[test]
    fn pass_advances_the_ids_past_answered_requests() {
        let mut attempt = attempt(By::Sender, false);
        attempt.advance(2);
        let sequence = |ahead| attempt.ids_at(ahead).map(|ids| ids.first_sequence);
        assert_eq!((sequence(0), sequence(3)), (Some(9), Some(12)));
        assert_eq!(Attempt::default().ids_at(0), None);
    }
}
