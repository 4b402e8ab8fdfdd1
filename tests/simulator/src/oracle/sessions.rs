//! A naive reference model of the keystore's session table. It decides which retried writes take
//! effect, and remembers every sequence number for the lifetime of its session.
//!
//! Sessions end frequently in the simulation. In three runs out of four, the real table has space
//! for only a few replies, and for barely more sessions than there are servers and load balancers.
//! Clocks may also jump ahead by up to an hour. The replicated clock then stands still for the
//! rest of the run.

use std::collections::{BTreeMap, BTreeSet};

use model::operation::{OpenSession, Operation};
use raft::Index;
use state::command::{Action, Command, RequestId};
use state::keystore::sessions::{LONGEST_PAUSE_MS, Limits, SESSION_TTL_MS};

/// The time of the last use is rounded to this, in milliseconds.
const USE_STEP_MS: u64 = 1000;

pub(super) struct Sessions {
    limits: Limits,
    clock_ms: u64,
    open: BTreeMap<u64, Session>,
}

#[derive(Default)]
struct Session {
    used: Index,
    used_ms: u64,
    done_below: u64,
    applied: BTreeSet<u64>,
}

impl Sessions {
    pub(super) fn new(limits: Limits) -> Self {
        Sessions { limits, clock_ms: 0, open: BTreeMap::new() }
    }

    /// Whether the entry is a repeat, or has no session. Call it for all entries in the order of the
    /// log.
    pub(super) fn skips(&mut self, command: &Command<'_>) -> bool {
        let pause_ms = command.clock_ms.saturating_sub(self.clock_ms + LONGEST_PAUSE_MS);
        self.open.values_mut().for_each(|session| session.used_ms += pause_ms);
        self.clock_ms = self.clock_ms.max(command.clock_ms);
        command.id.is_some_and(|id| self.is_over(command.clock_ms) || !self.is_first(id))
    }

    /// Applies the entry at `index`, which is not skipped. Returns whether it may change items.
    pub(super) fn admits(&mut self, index: Index, command: &Command<'_>) -> bool {
        let stale = self.is_over(command.clock_ms);
        if let Some(id) = command.id {
            self.touch(id.session, index);
        }
        let opens = match command.action {
            Action::Write(Operation::OpenSession(OpenSession { session })) => Some(session),
            _ => None,
        };
        if let Some(session) = opens.filter(|_| !stale) {
            self.open(session, index);
        }
        if let Some(id) = command.id {
            self.record(id);
        }
        opens.is_none()
    }

    fn is_over(&self, then_ms: u64) -> bool {
        is_over(then_ms, self.clock_ms)
    }

    /// Whether the write with these ids has had no effect yet, and can have one.
    fn is_first(&self, id: RequestId) -> bool {
        self.open.get(&id.session).is_some_and(|session| {
            !self.is_over(session.used_ms)
                && id.sequence >= session.done_below
                && !session.applied.contains(&id.sequence)
        })
    }

    fn touch(&mut self, session: u64, index: Index) {
        let clock_ms = self.clock_ms;
        let session = self.open.entry(session).or_default();
        session.used = index;
        if clock_ms >= session.used_ms + USE_STEP_MS {
            session.used_ms = clock_ms;
        }
    }

    fn open(&mut self, session: u64, index: Index) {
        let is_open = self.open.get(&session).is_some_and(|open| !self.is_over(open.used_ms));
        if !is_open {
            let clock_ms = self.clock_ms;
            self.open.retain(|_, open| !is_over(open.used_ms, clock_ms));
            if self.open.len() >= self.limits.sessions {
                self.push_out(session);
            }
        }
        self.touch(session, index);
    }

    fn record(&mut self, id: RequestId) {
        let Some(session) = self.open.get_mut(&id.session) else { return };
        session.applied.insert(id.sequence);
        session.done_below = session.done_below.max(id.done_below.min(id.sequence));
        while self.replies() > self.limits.replies && self.open.len() > 1 {
            self.push_out(id.session);
        }
    }

    fn replies(&self) -> usize {
        self.open.values().map(|open| open.applied.range(open.done_below..).count()).sum()
    }

    /// Drops the session that was unused for longest, except `but`.
    fn push_out(&mut self, but: u64) {
        let others = self.open.iter().filter(|(id, _)| **id != but);
        let first = others.min_by_key(|(id, open)| (open.used, **id));
        if let Some(id) = first.map(|(id, _)| *id) {
            self.open.remove(&id);
        }
    }
}

fn is_over(then_ms: u64, clock_ms: u64) -> bool {
    then_ms + SESSION_TTL_MS < clock_ms
}
