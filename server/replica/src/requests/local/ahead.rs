//! Tracks whether a leader may execute entries before they are committed, and who is waiting for it
//! to do so. `writes/engine.rs` does the executing.

use raft::{Index, Term, Time};

use super::{LocalState, Now};

/// How long the leader executes every entry at once after a component has found it behind. All
/// components try again within this time.
const WANTED_FOR_US: Time = 2_000_000;

/// A leader's state for running ahead of the commit index.
#[derive(Default)]
pub(crate) struct RunAhead {
    /// The term in which this server last tried to run ahead. `None` once it has been deposed and
    /// has undone its uncommitted entries.
    pub(crate) term: Option<Term>,
    /// The applied index at which commits stalled while reads were waiting. No entry is executed
    /// ahead until another one is applied.
    pub(crate) stalled_at: Option<Index>,
    /// Whether the next entry cannot be executed ahead in this turn, so that trying again is
    /// pointless.
    pub(crate) is_blocked: bool,
    /// Whether another turn must follow at once, because this turn's budget is spent or the clock
    /// is being advanced in steps.
    pub(crate) needs_next_turn: bool,
    /// See [`LocalState::is_state_wanted`].
    wanted_until: Time,
}

impl LocalState {
    /// Returns whether the keystore reflects every entry in the log.
    #[inline]
    pub(crate) fn is_caught_up(&self) -> bool {
        self.keystore.executed() == self.node.last_index() && !self.keystore.is_half_applied()
    }

    /// Like [`LocalState::is_caught_up`], for a caller that needs this state and will try again.
    #[inline]
    pub(crate) fn require_state(&mut self, now: Now) -> bool {
        let is_caught_up = self.is_caught_up();
        self.ahead.wanted_until = if is_caught_up { 0 } else { now.mono_us + WANTED_FOR_US };
        is_caught_up
    }

    /// Returns whether a component has recently [required](LocalState::require_state) the state at
    /// the end of the log in vain. Writes that could be logged without that state must then wait
    /// for it too, or a steady stream of them would starve the component.
    #[inline]
    pub(crate) fn is_state_wanted(&self, now: Now) -> bool {
        now.mono_us < self.ahead.wanted_until
    }

    /// Returns whether the next entry may be executed ahead, provided that it can be undone.
    ///
    /// A new leader first applies the entries of earlier terms. That decides the fate of all
    /// batches from those terms, so the remaining ones belong to entries in its log.
    #[inline]
    pub(crate) fn may_run_ahead(&self) -> bool {
        let is_in_own_term = || self.node.is_leader() && !self.has_earlier_terms_to_apply();
        (self.keystore.is_ahead() || is_in_own_term())
            && self.ahead.stalled_at != Some(self.keystore.applied())
            && self.keystore.has_undo_space()
            && !self.keystore.is_half_applied()
    }

    /// Returns whether this server has run ahead in a term that it no longer leads.
    #[inline]
    pub(crate) fn is_deposed(&self) -> bool {
        self.ahead.term.is_some_and(|term| term != self.node.term() || !self.node.is_leader())
    }
}
