//! Answers writes that turn out to change nothing, without logging them. Examples are an `LPOP` of
//! an empty list, a failed `SET NX`, a script that only reads, and a command that fails.
//!
//! Such a transaction is effectively a read of the *lookahead*, the leader's prediction of the
//! state at the end of its log. Its reply waits here until that read is linearizable, which
//! requires that:
//!
//! 1. A majority has confirmed this leader since the batch arrived, so its log contained all
//!    acknowledged writes. A lease would make this depend on clocks, so all writes are logged when
//!    leases are enabled.
//! 2. The entries that the transaction saw are applied, in the same term, and with the predicted
//!    effects.
//! 3. No item expires between the time of the last of those entries and the transaction's own time.
//!    Otherwise the transaction could treat an item as expired although no entry records that, and
//!    a later leader could still return the item.
//!
//! If the applied state differs from what the batch saw, the batch runs again and is logged.
//!
//! **Invariant.** If a client receives such a reply, no attempt of its write ever takes effect.
//! Normally the session detects a repeated write, but it has no record of an unlogged one. Each
//! risk is therefore prevented separately:
//!
//! | Risk | Prevention |
//! | --- | --- |
//! | An earlier attempt is logged or in flight. | A retry is marked as possibly executed, and is always logged. |
//! | A later attempt takes effect. | The sender accepts only the reply to its latest attempt. |
//! | This attempt arrives twice. | A link delivers each frame once, and a relaying server never resends one. |
//! | A client retries a write under its own ID. | Only `txn` requests have such IDs, and they are always logged. |
//! | A retry runs the write after later writes of its batch. | The write is either logged with those writes or answered before they run. |
//! | The session expires while in use. | A write is logged if its session needs a refresh. |
//!
//! A session needs a refresh if no entry has used it for `SESSION_REFRESHED_AFTER`.
//!
//! An unlogged write leaves a gap in its session's sequence numbers. That is harmless, because
//! reads leave gaps too.

use std::collections::VecDeque;

use frontend::Wait;
use model::item::Stamp;
use model::limits::SESSION_REFRESHED_AFTER;
use model::transaction::{ReplyEncoding, RunOutput, Transaction};
use raft::{Index, Term};
use state::keystore::Keystore;

use crate::requests::job::{Job, Jobs};
use crate::requests::local::{LocalState, Node, Now};

/// The ids of this module's read index requests begin here, far above those of `reads`.
const FIRST_REQUEST: u64 = 1 << 63;

/// Returns whether the batch's next transactions may skip the log, provided that they change
/// nothing.
pub(super) fn may_skip_log(local: &LocalState, job: &Job, stamp: Stamp) -> bool {
    let LocalState { node, keystore, .. } = local;
    let is_of_redis_client = |it: &Transaction| it.form != ReplyEncoding::Packed;
    let has_fresh_session = || {
        let clock_ms = keystore.session_clock_ms(stamp);
        let age_ms = keystore.sessions().age_ms(job.attempt.ids().session, clock_ms);
        age_ms.is_some_and(|ms| u128::from(ms) < SESSION_REFRESHED_AFTER.as_millis())
    };
    !job.attempt.may_have_executed()
        && !job.needs_entries
        && !node.uses_leases()
        && job.transactions().all(is_of_redis_client)
        && (!job.attempt.has_ids() || has_fresh_session())
        && keystore.nothing_expires_by(stamp.clock_ms)
}

/// The results of a batch's unlogged transactions.
pub(crate) enum Results {
    /// The result of each transaction, with its position in the batch.
    Short(Vec<(usize, RunOutput)>),
    /// The result of a long transaction, which is in the batch's `encoded_reply`.
    Long,
}

/// Identifies the state against which a batch's transactions ran.
#[derive(Clone, Copy)]
pub(super) struct ObservedState {
    term: Term,
    through: Index,
    guard: Option<u64>,
    clock_ms: u64,
}

impl ObservedState {
    /// Describes the state at the end of this leader's log.
    pub(super) fn at_end(node: &Node, stamp: Stamp, guard: Option<u64>) -> Self {
        ObservedState {
            term: node.term(),
            through: node.last_index(),
            guard,
            clock_ms: stamp.clock_ms,
        }
    }

    /// Returns whether the keystore is now in the state that the transactions saw.
    fn matches(&self, keystore: &Keystore) -> bool {
        keystore.applied() == self.through
            && self.guard.is_none_or(|guard| guard == keystore.position().skips)
            && keystore.nothing_expires_by(self.clock_ms)
    }
}

struct Waiting {
    job: Box<Job>,
    results: Results,
    seen: ObservedState,
    request: u64,
}

/// The batches whose unlogged replies are waiting, in the order in which they ran.
#[derive(Default)]
pub(crate) struct Unlogged {
    /// The batches whose observed state was compared with the keystore.
    checked: VecDeque<Waiting>,
    /// The batches that have seen entries which are not applied yet.
    unchecked: VecDeque<Waiting>,
    /// The number of read index requests made so far.
    request_count: u64,
    /// The last read index request that Raft has confirmed. It confirms the earlier requests of its
    /// term, too.
    confirmed: u64,
}

impl Unlogged {
    /// Keeps a batch, and asks Raft to confirm this leader with a read index request.
    pub(super) fn wait(
        &mut self,
        now: Now,
        node: &mut Node,
        mut job: Box<Job>,
        results: Results,
        seen: ObservedState,
    ) {
        self.request_count += 1;
        let request = FIRST_REQUEST + self.request_count;
        node.read(now.mono_us, request);
        job.waits.begin(Wait::Majority, now.mono());
        self.unchecked.push_back(Waiting { job, results, seen, request });
    }

    /// Records a read index request that Raft has confirmed. Requests from `reads` have lower IDs,
    /// and confirm nothing here.
    #[inline]
    pub(crate) fn confirmed(&mut self, request: u64) {
        self.confirmed = self.confirmed.max(request);
    }

    /// Compares the keystore with the state that the waiting batches saw. Must be called between
    /// any two applied entries.
    #[inline]
    pub(crate) fn check(&mut self, keystore: &Keystore) {
        while self.unchecked.front().is_some_and(|it| it.seen.through <= keystore.applied())
            && let Some(mut waiting) = self.unchecked.pop_front()
        {
            waiting.job.needs_entries = !waiting.seen.matches(keystore);
            self.checked.push_back(waiting);
        }
    }

    /// Removes and returns the next batch that has finished waiting. A batch returned without
    /// results was not executed.
    pub(crate) fn take_due(&mut self, local: &LocalState) -> Option<(Box<Job>, Option<Results>)> {
        self.check(&local.keystore);
        let first = self.checked.front().or(self.unchecked.front())?;
        let is_deposed = !local.node.is_leader() || local.node.term() != first.seen.term;
        let must_run_again = is_deposed || first.job.needs_entries;
        let is_confirmed = first.request <= self.confirmed;
        let is_applied = !self.checked.is_empty();
        if !(must_run_again || (is_confirmed && is_applied)) {
            return None;
        }
        let first = self.checked.pop_front().or_else(|| self.unchecked.pop_front())?;
        Some((first.job, (!must_run_again).then_some(first.results)))
    }

    /// Removes and returns the matching batches, which were not executed.
    pub(crate) fn take_if(&mut self, matches: impl Fn(&Job) -> bool) -> Jobs {
        let mut taken = Jobs::new();
        for queue in [&mut self.checked, &mut self.unchecked] {
            for waiting in std::mem::take(queue) {
                match matches(&waiting.job) {
                    true => taken.push_back(waiting.job),
                    false => queue.push_back(waiting),
                }
            }
        }
        taken
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.checked.is_empty() && self.unchecked.is_empty()
    }
}
