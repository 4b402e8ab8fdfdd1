//! A push and the pop of its waiter share one sync.
//!
//! ```text
//! at once     push | sync ........ | sync ........ | reply
//!                   wake --> pop --^
//! held back   push  wake --> pop | sync ........ | reply
//! ```
//!
//! So a leader that has woken a waiter holds back the core's output until the pop is there. It does so
//! only if its log was at rest. Otherwise, the entries gather behind the current sync anyway.

use raft::{Index, Time};

use crate::requests::local::Node;

/// The longest hold.
const HOLD_US: Time = 1000;

/// If a pop takes longer, waiters are far away or busy. Nothing is held back for so long.
const PAUSE_US: Time = 200_000;

/// Whether the core's output is held back.
#[derive(Default)]
pub(super) struct SharedSync {
    pub(super) held_until: Option<Time>,
    paused_until: Time,
    /// The end of the log when output was last taken.
    released: Index,
}

impl SharedSync {
    /// Decides for this moment. `awaits_pop`: a woken waiter has not sent its pop yet.
    #[inline]
    pub(super) fn holds(&mut self, now: Time, node: &Node, awaits_pop: bool) -> bool {
        self.held_until = match self.held_until {
            _ if !awaits_pop || now < self.paused_until => None,
            None => {
                let was_at_rest = node.commit() == self.released;
                (was_at_rest && node.last_index() > self.released).then_some(now + HOLD_US)
            }
            Some(until) if now < until => Some(until),
            Some(_) => {
                self.paused_until = now + PAUSE_US;
                None
            }
        };
        if self.held_until.is_none() {
            self.released = node.last_index();
        }
        self.held_until.is_some()
    }
}
