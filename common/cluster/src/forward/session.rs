//! The session in which a forwarder numbers its writes, so that a resent write takes effect only
//! once. A *forwarder* is a load balancer, a server that is not the leader, or the client library.
//! This module performs no I/O.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use model::limits::{MAX_UNANSWERED_WRITES, SESSION_RENEWED_AFTER};

use super::{Attempt, AttemptOutcome, NextStep, WriteIds};

/// The initial time after which an unanswered request to open a session is repeated.
const OPEN_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The maximum delay before a request to open a session is repeated. The delay doubles with each
/// unanswered request.
///
/// The delay must grow because only the reply to the latest request counts. If a commit took longer
/// than a fixed delay, every reply would arrive after the next request had been sent. No session
/// would ever open, so no write could be sent.
const MAX_REPEAT_AFTER: Duration = Duration::from_secs(4);

/// A forwarder's session and the sequence numbers that it has assigned. `L` identifies the link or
/// server that is asked to open the session.
///
/// Each attempt to open a session uses a new id. Otherwise, a delayed request could reopen a
/// session that has ended. The cluster would have forgotten that session's writes, and might apply
/// them again.
#[derive(Debug)]
pub struct Session<L> {
    state: SessionPhase<L>,
    /// The id of the open session, or of the one most recently requested.
    id: u64,
    /// The state of the generator for ids.
    rng_state: u64,
    next_sequence: u64,
    /// The first sequence number of each unanswered batch.
    unanswered: BTreeSet<u64>,
    /// The batches that have completed since the last call to `remove_completed`.
    completed: CompletedBatches,
    /// When the session was opened, or last assigned ids.
    last_used: Duration,
}

/// The session id and first sequence number of each completed batch.
type CompletedBatches = Arc<Mutex<Vec<(u64, u64)>>>;

/// A guard that marks its batch as answered when dropped, however the batch ends.
#[derive(Debug)]
pub(super) struct Reservation {
    batch: (u64, u64),
    completed: CompletedBatches,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.completed.lock().unwrap_or_else(PoisonError::into_inner).push(self.batch);
    }
}

/// The reason why ids cannot be assigned to a batch yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AssignError {
    /// No session is open. One must be opened first.
    NoSession,
    /// Too many writes are unanswered.
    Full,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SessionPhase<L> {
    Closed,
    /// A request to open the session was sent to `over` at time `at`, as attempt `number`.
    Opening {
        over: L,
        number: u64,
        at: Duration,
        repeat_after: Duration,
    },
    Open,
}

impl<L: Copy + PartialEq> Session<L> {
    /// Creates a closed session. All ids are derived from `seed`, which must be random, because ids
    /// must not repeat between forwarders or across restarts.
    pub fn new(seed: u64) -> Self {
        Session {
            state: SessionPhase::Closed,
            id: 0,
            rng_state: seed,
            next_sequence: 1,
            unanswered: BTreeSet::new(),
            completed: CompletedBatches::default(),
            last_used: Duration::ZERO,
        }
    }

    /// Returns whether the session can assign ids. A session that has been idle for a long time is
    /// closed, because it might expire while a write is awaiting its reply.
    pub fn is_open(&mut self, now: Duration) -> bool {
        if self.state == SessionPhase::Open && now >= self.last_used + SESSION_RENEWED_AFTER {
            self.state = SessionPhase::Closed;
        }
        self.state == SessionPhase::Open
    }

    /// Returns the id of a new session, if one should be opened now. The caller must then send the
    /// request to `over` as attempt `number`.
    pub fn open(&mut self, now: Duration, over: L, number: u64) -> Option<u64> {
        let repeat_after = match self.state {
            SessionPhase::Closed => OPEN_RETRY_DELAY,
            SessionPhase::Opening { at, repeat_after, .. } if now >= at + repeat_after => {
                (repeat_after * 2).min(MAX_REPEAT_AFTER)
            }
            SessionPhase::Opening { .. } | SessionPhase::Open => return None,
        };
        self.id = next_random_id(&mut self.rng_state);
        self.next_sequence = 1;
        self.unanswered.clear();
        self.state = SessionPhase::Opening { over, number, at: now, repeat_after };
        Some(self.id)
    }

    /// Records that `link` is busy with long-running work. This postpones repeating an open request
    /// that is queued there, because each new request would go to the back of the queue.
    pub fn on_progress(&mut self, now: Duration, link: L) {
        if let SessionPhase::Opening { over, at, .. } = &mut self.state
            && *over == link
        {
            *at = now;
        }
    }

    /// Returns whether a reply from `by` to attempt `answer` belongs to the latest open request.
    pub fn is_opening(&self, by: L, answer: u64) -> bool {
        matches!(self.state, SessionPhase::Opening { over, number, .. } if (over, number) == (by, answer))
    }

    /// Returns whether `by` was asked to open `session` and has not replied yet.
    pub fn has_asked_for(&self, by: L, session: u64) -> bool {
        self.id == session && matches!(self.state, SessionPhase::Opening { over, .. } if over == by)
    }

    /// Handles the reply to the open request. `is_open` is whether the request succeeded.
    pub fn on_open_reply(&mut self, now: Duration, is_open: bool) {
        self.state = if is_open { SessionPhase::Open } else { SessionPhase::Closed };
        self.last_used = now;
    }

    /// Handles the loss of `link`, by abandoning any open request that was sent over it.
    pub fn link_lost(&mut self, link: L) {
        if matches!(self.state, SessionPhase::Opening { over, .. } if over == link) {
            self.state = SessionPhase::Closed;
        }
    }

    /// Abandons a pending open request unless it was sent to `over`.
    pub fn cancel_open_unless_sent_to(&mut self, over: L) {
        if matches!(self.state, SessionPhase::Opening { over: other, .. } if other != over) {
            self.state = SessionPhase::Closed;
        }
    }

    /// Returns the ids for a batch of `requests` requests that is about to be sent.
    ///
    /// New ids are assigned unless the batch must keep its current ones, which is the case if the
    /// client supplied them or an earlier attempt may have taken effect.
    ///
    /// # Errors
    /// Fails if no session is open, or too many writes are unanswered.
    pub fn assign_ids(
        &mut self,
        now: Duration,
        attempt: &mut Attempt,
        requests: usize,
    ) -> Result<WriteIds, AssignError> {
        self.remove_completed();
        let has_sender_ids = attempt.has_ids() && !attempt.has_local_ids();
        if !has_sender_ids && !attempt.may_have_executed() && !self.owns_ids(&attempt.ids) {
            if !self.is_open(now) {
                return Err(AssignError::NoSession);
            }
            *attempt = self.reserve_sequences(now, requests as u64).ok_or(AssignError::Full)?;
        }

        // This forwarder only knows which batches are complete for its current session.
        let done_below = match attempt.ids.session == self.id {
            true => self.done_below(),
            false => attempt.ids.done_below,
        };
        Ok(WriteIds { done_below, ..attempt.ids })
    }

    /// Like [`Session::assign_ids`], but for a single write that is logged locally instead of being
    /// sent. The complete ids are stored in `attempt`.
    ///
    /// # Errors
    /// Fails if no session is open, or too many writes are unanswered.
    pub fn assign_ids_for_local_log(
        &mut self,
        now: Duration,
        attempt: &mut Attempt,
    ) -> Result<(), AssignError> {
        attempt.ids = self.assign_ids(now, attempt, 1)?;
        Ok(())
    }

    /// Returns ids for a read-only batch, which belongs to no session.
    pub fn read_only_ids(&mut self) -> WriteIds {
        WriteIds { first_sequence: next_random_id(&mut self.rng_state), ..WriteIds::default() }
    }

    /// Decides what to do with a batch after a failed attempt (see [`Attempt::next_step`]), and
    /// closes the session if the receiver no longer knows it.
    pub fn on_attempt_failed(
        &mut self,
        attempt: &mut Attempt,
        ended: AttemptOutcome,
        has_writes: bool,
    ) -> NextStep {
        let is_over = matches!(ended, AttemptOutcome::SessionUnknown | AttemptOutcome::SessionOver);
        if is_over && self.owns_ids(&attempt.ids) {
            self.state = SessionPhase::Closed;
        }
        attempt.next_step(ended, has_writes)
    }

    /// Returns whether `ids` belong to the open session.
    fn owns_ids(&self, ids: &WriteIds) -> bool {
        self.state == SessionPhase::Open && ids.session == self.id
    }

    /// Reserves consecutive sequence numbers for a batch. Returns `None` if they would extend more
    /// than [`MAX_UNANSWERED_WRITES`] past the start of the oldest unanswered batch.
    fn reserve_sequences(&mut self, now: Duration, requests: u64) -> Option<Attempt> {
        if self.next_sequence + requests - self.done_below() > MAX_UNANSWERED_WRITES {
            return None;
        }
        self.last_used = now;
        let session = self.id;
        let first_sequence = self.next_sequence;
        self.next_sequence += requests;
        self.unanswered.insert(first_sequence);
        let batch = (session, first_sequence);
        let reservation = Some(Reservation { batch, completed: Arc::clone(&self.completed) });
        let ids = WriteIds { session, first_sequence, ..WriteIds::default() };
        Some(Attempt { ids, reservation })
    }

    fn remove_completed(&mut self) {
        for (session, first) in
            self.completed.lock().unwrap_or_else(PoisonError::into_inner).drain(..)
        {
            if session == self.id {
                self.unanswered.remove(&first);
            }
        }
    }

    /// Returns the sequence number below which all requests have been answered.
    fn done_below(&self) -> u64 {
        self.unanswered.first().copied().unwrap_or(self.next_sequence)
    }
}

/// Generates the next nonzero id with SplitMix64.
fn next_random_id(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut id = *state;
    id = (id ^ (id >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    id = (id ^ (id >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (id ^ (id >> 31)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOON: Duration = Duration::from_secs(1);

    /// Returns a session that server 7 has opened, and its id.
    fn open() -> (Session<u64>, u64) {
        let mut session = Session::new(5);
        let id = session.open(SOON, 7, 1).unwrap();
        session.on_open_reply(SOON, true);
        assert!(session.is_open(SOON));
        (session, id)
    }

    /// Assigns ids to a new batch of `requests` requests.
    fn send(
        session: &mut Session<u64>,
        requests: usize,
    ) -> Result<(Attempt, WriteIds), AssignError> {
        let mut attempt = Attempt::default();
        let ids = session.assign_ids(SOON, &mut attempt, requests)?;
        Ok((attempt, ids))
    }

    #[test]
    fn unanswered_opens_are_repeated_less_and_less_often() {
        let mut session = Session::new(5);
        let opens =
            (0..12_000).filter(|ms| session.open(Duration::from_millis(*ms), 7, *ms).is_some());
        assert_eq!(Vec::from_iter(opens), [0, 500, 1500, 3500, 7500, 11_500]);
    }

    #[test]
    fn every_attempt_to_open_has_an_id_of_its_own() {
        let mut session = Session::new(5);
        let first = session.open(SOON, 7, 1).unwrap();
        assert_eq!(session.open(SOON, 7, 2), None, "one at a time");
        let second = session.open(SOON + OPEN_RETRY_DELAY, 7, 3).unwrap();
        assert!(!session.is_opening(7, 1), "the first one's answer is late");
        session.link_lost(8);
        session.cancel_open_unless_sent_to(7);
        assert!(session.is_opening(7, 3));
        session.link_lost(7);
        let third = session.open(SOON, 8, 4).unwrap();
        session.cancel_open_unless_sent_to(9);
        let fourth = session.open(SOON, 9, 5).unwrap();
        session.on_open_reply(SOON, false);
        assert!(!session.is_open(SOON));
        assert_eq!(send(&mut session, 1).unwrap_err(), AssignError::NoSession);
        let fifth = session.open(SOON, 9, 6).unwrap();
        session.on_open_reply(SOON, true);
        session.cancel_open_unless_sent_to(7);
        assert!(session.is_open(SOON), "for all servers");
        let ids = BTreeSet::from([first, second, third, fourth, fifth]);
        assert_eq!(ids.len(), 5);
        assert!(!ids.contains(&0));
        assert_eq!(send(&mut session, 1).unwrap().1.session, fifth);
    }

    #[test]
    fn done_below_tracks_the_oldest_unanswered_batch() {
        let (mut session, _) = open();
        let [(a, _), (b, _), (mut c, ids)] =
            [2, 3, 1].map(|count| send(&mut session, count).unwrap());
        assert_eq!([&a, &b, &c].map(|batch| batch.ids.first_sequence), [1, 3, 6]);
        assert_eq!(ids.done_below, 1);
        let mut done_below = || session.assign_ids(SOON, &mut c, 1).unwrap().done_below;
        drop(b);
        assert_eq!(done_below(), 1);
        drop(a);
        assert_eq!(done_below(), 6);
        drop(c);
        assert_eq!(send(&mut session, 1).unwrap().1.done_below, 7);
    }

    #[test]
    fn exposed_and_sender_assigned_ids_are_kept_across_sessions() {
        let (mut session, id) = open();
        let ids = WriteIds { session: id + 1, first_sequence: 9, done_below: 8, is_retry: false };
        let mut of_sender = Attempt::with_ids(ids);
        let (mut once, _) = send(&mut session, 1).unwrap();
        let (mut twice, sent) = send(&mut session, 1).unwrap();
        assert_eq!(
            session.on_attempt_failed(&mut twice, AttemptOutcome::Lost, true),
            NextStep::Park
        );
        assert_eq!(session.assign_ids(SOON, &mut of_sender, 1), Ok(ids));

        // The receiver reports that a session has ended.
        assert_eq!(
            session.on_attempt_failed(&mut of_sender, AttemptOutcome::SessionUnknown, false),
            NextStep::Park
        );
        assert!(session.is_open(SOON), "another one was");
        let (mut unlucky, _) = send(&mut session, 1).unwrap();
        assert_eq!(
            session.on_attempt_failed(&mut unlucky, AttemptOutcome::SessionUnknown, true),
            NextStep::Retry
        );
        assert!(!session.is_open(SOON));
        let again = WriteIds { is_retry: true, done_below: 1, ..sent };
        assert_eq!(session.assign_ids(SOON, &mut twice, 1), Ok(again));
        assert_eq!(session.assign_ids(SOON, &mut of_sender, 1), Ok(ids));
        assert_eq!(session.assign_ids(SOON, &mut once, 1), Err(AssignError::NoSession));
        let next = session.open(SOON, 7, 2).unwrap();
        session.on_open_reply(SOON, true);
        assert_eq!(session.assign_ids(SOON, &mut once, 1).unwrap().session, next);
        // A late report about the old session does not affect the new one.
        assert_ne!(
            session.on_attempt_failed(&mut twice, AttemptOutcome::SessionUnknown, true),
            NextStep::Retry
        );
        drop(twice);
        assert!(session.is_open(SOON));
        assert_eq!(session.assign_ids(SOON, &mut once, 1).unwrap().done_below, 1);
    }

    #[test]
    fn idle_session_is_closed_and_replaced() {
        let (mut session, id) = open();
        session.assign_ids(2 * SOON, &mut Attempt::default(), 1).unwrap();
        assert!(session.is_open(SOON + SESSION_RENEWED_AFTER));
        let late = 2 * SOON + SESSION_RENEWED_AFTER;
        assert!(!session.is_open(late));
        assert_ne!(session.open(late, 7, 2).unwrap(), id);
    }

    #[test]
    fn name_fails_when_too_many_writes_are_unanswered() {
        let (mut session, _) = open();
        let first = send(&mut session, 1).unwrap();
        let most = send(&mut session, MAX_UNANSWERED_WRITES as usize - 1).unwrap();
        assert_eq!(send(&mut session, 1).unwrap_err(), AssignError::Full);
        drop(most);
        assert_eq!(send(&mut session, 1).unwrap_err(), AssignError::Full, "the oldest counts");
        drop(first);
        assert!(send(&mut session, 1).is_ok());
    }
}
