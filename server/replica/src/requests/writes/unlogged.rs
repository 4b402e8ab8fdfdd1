//! Answers writes that turn out to change nothing, without logging them. Examples are an `LPOP` of
//! an empty list, a failed `SET NX`, a script that only reads, and a command that fails.
//!
//! Such a transaction is effectively a read of the state at the end of the leader's log. Its reply
//! waits here until that read is linearizable, which requires that:
//!
//! 1. A majority has confirmed this leader since the batch arrived, so its log contained all
//!    acknowledged writes. A lease would make this depend on clocks, so all writes are logged when
//!    leases are enabled.
//! 2. The entries that the transaction saw are committed in the same term.
//! 3. No item expires between the time of the last of those entries and the transaction's own time.
//!    Otherwise the transaction could treat an item as expired although no entry records that, and
//!    a later leader could still return the item.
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
use model::transaction::{ReplyEncoding, Transaction};
use raft::{Index, Term};

use crate::requests::job::{Job, JobMark, Jobs};
use crate::requests::local::{LocalState, Node, Now};

/// The ids of this module's read index requests begin here, far above those of `reads`.
const FIRST_REQUEST: u64 = 1 << 63;

/// Returns whether the batch's next transactions may skip the log, provided that they change
/// nothing. The keystore must reflect the entire log.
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

struct Waiting {
    job: Box<Job>,
    /// The batch's progress before its unlogged replies.
    mark: JobMark,
    term: Term,
    /// The last entry that the transactions saw.
    through: Index,
    request: u64,
}

impl Waiting {
    /// Returns the batch without its unlogged replies, as one that was not executed.
    fn withdraw(mut self) -> Box<Job> {
        self.job.rewind(self.mark);
        self.job
    }
}

/// The batches whose unlogged replies are waiting, in the order in which they ran.
#[derive(Default)]
pub(crate) struct Unlogged {
    waiting: VecDeque<Waiting>,
    /// The number of read index requests made so far.
    request_count: u64,
    /// The last read index request that Raft has confirmed. It confirms the earlier requests of its
    /// term, too.
    confirmed: u64,
}

impl Unlogged {
    /// Keeps a batch whose replies since `mark` are unlogged, and asks Raft to confirm this leader
    /// with a read index request.
    pub(super) fn wait(&mut self, now: Now, node: &mut Node, mut job: Box<Job>, mark: JobMark) {
        self.request_count += 1;
        let request = FIRST_REQUEST + self.request_count;
        node.read(now.mono_us, request);
        job.waits.begin(Wait::Majority, now.mono());
        let (term, through) = (node.term(), node.last_index());
        self.waiting.push_back(Waiting { job, mark, term, through, request });
    }

    /// Records a read index request that Raft has confirmed. Requests from `reads` have lower IDs,
    /// and confirm nothing here.
    #[inline]
    pub(crate) fn confirmed(&mut self, request: u64) {
        self.confirmed = self.confirmed.max(request);
    }

    /// Removes and returns the next batch that has finished waiting. If this server has lost the
    /// leadership, the batch has lost its unlogged replies.
    pub(crate) fn take_due(&mut self, local: &LocalState) -> Option<Box<Job>> {
        let first = self.waiting.front()?;
        if !local.node.is_leader() || local.node.term() != first.term {
            return self.waiting.pop_front().map(Waiting::withdraw);
        }
        let is_due = first.request <= self.confirmed && first.through <= local.keystore.applied();
        self.waiting.pop_front_if(|_| is_due).map(|due| due.job)
    }

    /// Removes and returns the matching batches, which were not executed.
    pub(crate) fn take_if(&mut self, matches: impl Fn(&Job) -> bool) -> Jobs {
        let mut taken = Jobs::new();
        for mut waiting in std::mem::take(&mut self.waiting) {
            match waiting.job.as_of(Some(waiting.mark), &matches) {
                true => taken.push_back(waiting.withdraw()),
                false => self.waiting.push_back(waiting),
            }
        }
        taken
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}
