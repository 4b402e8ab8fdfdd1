//! Tells which sessions were used lately. The leader notes which entry it had applied at which time
//! of its monotonic clock. No wall clock plays a part: not the leader's, nor another server's, nor
//! the replicated one.
//!
//! A leader knows nothing about the time before its term. It treats everything that was applied
//! before as used when its term began, and so spares every session during its first seconds.

use std::collections::VecDeque;

use raft::{Index, Term, Time};
use state::keystore::Keystore;

use crate::requests::local::{Node, Now};

/// The resolution: the measured span has so many steps.
const STEPS: Time = 10;

/// The index of the last applied entry over the last moments.
#[derive(Default)]
pub(crate) struct SessionActivity {
    /// The term that the notes belong to.
    term: Term,
    /// The last applied entry and its time, for each step in which an entry was applied; oldest
    /// first.
    steps: VecDeque<(Time, Index)>,
    /// The last applied entry, and its time.
    last: (Time, Index),
}

impl SessionActivity {
    /// If this server leads a new term, begins its notes.
    pub(crate) fn note_leading(&mut self, now: Now, node: &Node, keystore: &Keystore) {
        if node.is_leader() && self.term != node.term() {
            self.begin(node.term(), now.mono_us, keystore.applied());
        }
    }

    /// Notes the command that was just applied.
    pub(crate) fn note_applied(&mut self, now: Now, node: &Node, keystore: &Keystore) {
        if node.is_leader() {
            self.note_leading(now, node, keystore);
            self.note(now.mono_us, keystore.applied(), spared_us(keystore));
        }
    }

    /// The index that separates recent from older uses: a session was used lately if its last use
    /// has a higher one. `None`: all sessions may have been used lately.
    pub(crate) fn idle_through(
        &mut self,
        now: Now,
        node: &Node,
        keystore: &Keystore,
    ) -> Option<Index> {
        self.note_leading(now, node, keystore);
        self.applied_before(now.mono_us, spared_us(keystore))
    }

    fn begin(&mut self, term: Term, now: Time, applied: Index) {
        *self = SessionActivity { term, steps: VecDeque::new(), last: (now, applied) };
    }

    fn note(&mut self, now: Time, index: Index, span: Time) {
        let step = (span / STEPS).max(1);
        if now / step != self.last.0 / step {
            self.steps.push_back(self.last);
            // Of the steps that are older than `span`, only the newest is needed.
            while self.steps.get(1).is_some_and(|(at, _)| at.saturating_add(span) <= now) {
                self.steps.pop_front();
            }
        }
        self.last = (now, index);
    }

    /// The last entry that was applied at least `span` ago, exact to one step. `None`: not known
    /// here.
    fn applied_before(&self, now: Time, span: Time) -> Option<Index> {
        let known = self.steps.iter().chain([&self.last]).rev();
        known.copied().find(|(at, _)| at.saturating_add(span) <= now).map(|(_, index)| index)
    }
}

fn spared_us(keystore: &Keystore) -> Time {
    keystore.sessions().limits().spared_us
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPAN: Time = 1_000;

    fn led_from(now: Time, applied: Index) -> SessionActivity {
        let mut activity = SessionActivity::default();
        activity.begin(1, now, applied);
        activity
    }

    #[test]
    fn what_was_before_the_term_counts_from_its_beginning() {
        let activity = led_from(5_000, 70);
        assert_eq!(activity.applied_before(5_999, SPAN), None);
        assert_eq!(activity.applied_before(6_000, SPAN), Some(70));
        assert_eq!(led_from(0, 70).applied_before(999, SPAN), None, "the clock has just begun");
    }

    #[test]
    fn what_was_applied_is_known_to_one_step() {
        let mut activity = led_from(0, 0);
        for index in 1..=10_000 {
            activity.note(index * 7, index, SPAN);
            let now = index * 7 + 3;
            let Some(behind) = activity.applied_before(now, SPAN) else { continue };
            assert!(behind * 7 + SPAN <= now, "{behind} was used lately at {now}");
            assert!(behind * 7 + SPAN + 2 * SPAN / STEPS > now, "{behind} is long ago at {now}");
            assert!(activity.steps.len() as Time <= STEPS + 2);
        }
    }

    #[test]
    fn nothing_is_used_lately_after_a_rest() {
        let mut activity = led_from(0, 0);
        for index in 1..=50 {
            activity.note(100_000 + index, index, SPAN);
        }
        assert_eq!(activity.applied_before(101_049, SPAN), Some(0));
        assert_eq!(activity.applied_before(101_050, SPAN), Some(50));
        // One write after a long time says when the ones before it were not.
        activity.note(200_000, 51, SPAN);
        assert_eq!(activity.applied_before(200_001, SPAN), Some(50));
        assert_eq!(activity.applied_before(201_000, SPAN), Some(51));
    }
}
