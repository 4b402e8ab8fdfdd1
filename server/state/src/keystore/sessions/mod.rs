//! Exactly-once writes: the table of applied writes that may be sent again, with their outcomes.
//!
//! Load balancers, servers that forward writes, and clients that number their own writes
//! each open a *session*, and number the writes in it. The
//! table is part of the replicated state. Only log entries change it, it expires by their clock,
//! and it is in checkpoints and snapshots. So all replicas agree on whether a write is a repetition
//! (Raft dissertation, section 6.3).
//!
//! - A session exists once an entry has opened it. A write in an unknown or expired session is not
//!   applied. If the sender has sent it only once, it then knows that the write was not executed.
//! - A write that was applied before gets the same outcome again.
//! - Each write has a number `done_below`. The sender no longer needs the outcomes of writes below
//!   that number, so they are removed.
//! - A write is refused if its entry was stamped longer ago than sessions live. So a very late
//!   entry cannot open an expired session again.
//!
//! The table is limited: [`MAX_SESSIONS`], [`MAX_REPLIES`] for each, and [`MAX_ALL_REPLIES`] in
//! all. If there is no room, the session that was unused for longest is dropped. The order of use
//! is that of the log: each session has the index of the last entry that used it, which does not
//! depend on clocks.
//!
//! The outcome of a transaction is its whole reply. These replies have a budget of bytes
//! ([`MAX_REPLY_BYTES`]). Beyond it, those of the session that was unused for longest are dropped. Such
//! a transaction is still not applied again, but its sender gets an unknown outcome.
//!
//! New sessions of clients must not push out those that are in use. The leader decides about that
//! before it proposes a session, by its own monotonic clock (`server/replica/src/requests/writes/admission.rs`).
//!
//! # A clock that is wrong
//!
//! The replicated clock never goes back, but it jumps ahead if the clocks of a majority do.
//!
//! - With any clock, a write is applied once and always gets the same outcome, all replicas have
//!   the same table, and the same sessions are dropped.
//! - A jump ahead is a pause, which hardly counts. Before format 4, a long one ends all
//!   sessions, even those in use. Then a write that is sent again gets an unknown outcome, and is
//!   not applied. A write that was sent only once gets another session.
//! - The times of entries never decrease along the log. So only a leader that violates this can
//!   cause an entry to be refused as too old.

mod body;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use model::operation::{Outcome, Stamp};
use model::version::{COLLECTIONS, LARGE_VALUES};

use super::items::hash;
use crate::command::RequestId;

pub(crate) use body::{Body, ReferringReply};

/// A session expires after this time without use, in milliseconds of the replicated clock.
pub const SESSION_TTL_MS: u64 = model::limits::SESSION_TTL.as_millis() as u64;

/// Most sessions in the table.
pub const MAX_SESSIONS: usize = 4096;

/// Most outcomes that a session keeps. Senders have fewer unanswered writes.
pub const MAX_REPLIES: usize = model::limits::MAX_UNANSWERED_WRITES as usize;

/// Most outcomes of all sessions together.
pub const MAX_ALL_REPLIES: usize = 1 << 20;

/// Most memory for the replies to transactions in all sessions together, in bytes. The longest
/// string fits beside others.
pub const MAX_REPLY_BYTES: usize = 640 * 1024 * 1024;

/// The same before [`LARGE_VALUES`].
const FORMAT_4_REPLY_BYTES: usize = 64 * 1024 * 1024;

/// From [`LARGE_VALUES`] on, a digest leaves the replies out if they are longer. It must fit into a turn.
const DIGESTED_BYTES: usize = 8 * 1024 * 1024;

/// The memory of such a reply besides its bytes.
const REPLY_OVERHEAD_BYTES: usize = 48;

/// The time of the last use is rounded to this, in milliseconds, so that a busy session does not
/// change it with every write.
const USE_STEP_MS: u64 = 1000;

/// A new session of a client pushes out no session that was used within this time, in microseconds.
/// Nobody asks for the outcome of a write for longer.
pub const SPARED_US: u64 = 10_000_000;

/// The limits of the table, equal on all replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Most sessions.
    pub sessions: usize,
    /// Most outcomes of all sessions together.
    pub replies: usize,
    /// Most memory for the replies to transactions, in bytes.
    pub reply_bytes: usize,
    /// A new session of a client pushes out no session that was used within this time, in
    /// microseconds.
    pub spared_us: u64,
}

impl Default for Limits {
    fn default() -> Self {
        let (replies, reply_bytes) = (MAX_ALL_REPLIES, MAX_REPLY_BYTES);
        Limits { sessions: MAX_SESSIONS, replies, reply_bytes, spared_us: SPARED_US }
    }
}

/// What the table knows about a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Known {
    /// The write was not applied yet. Apply it and [record](Sessions::record) its outcome.
    New,
    /// The write was applied before, with this outcome.
    Applied(Outcome),
    /// The session is unknown or has expired. Do not apply the write.
    NoSession,
    /// The write was answered, and the sender no longer needs its outcome. Do not apply it.
    Forgotten,
}

/// The table. A clone shares the sessions until one of them changes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Sessions {
    table: BTreeMap<u64, Slot>,
    /// Number of outcomes in the table.
    replies: usize,
    /// The memory of all bodies.
    body_bytes: usize,
    pub(super) limits: Limits,
}

/// A session in the table. The fields that change with every use are outside of the shared part, so
/// that a use copies nothing.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct Slot {
    used_index: u64,
    session: Arc<Session>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct Session {
    used_ms: u64,
    done_below: u64,
    /// The outcomes by number, ascending.
    replies: VecDeque<(u64, Outcome)>,
    /// The replies for the outcomes [`Outcome::Replied`], in the same way.
    bodies: VecDeque<(u64, Body)>,
    body_bytes: usize,
}

impl Sessions {
    /// Opens `session` by the entry at `index`, unless it is open. `stamp_ms` is the entry's own
    /// time, `clock_ms` the replicated clock. Returns false if the entry is too old.
    pub fn open(&mut self, session: u64, stamp_ms: u64, clock_ms: u64, index: u64) -> bool {
        if is_stale(stamp_ms, clock_ms) || session == 0 {
            return false;
        }
        if !self.is_open(session, clock_ms) {
            self.table.retain(|_, slot| !is_stale(slot.session.used_ms, clock_ms));
            self.replies = self.table.values().map(|slot| slot.session.replies.len()).sum();
            self.body_bytes = self.table.values().map(|slot| slot.session.body_bytes).sum();
            if self.table.len() >= self.limits.sessions {
                self.remove_oldest_but(session);
            }
            self.table.insert(session, Slot::default());
        }
        self.touch(session, clock_ms, index);
        true
    }

    /// Notes that the entry at `index` uses `session`, if that exists.
    pub(super) fn touch(&mut self, session: u64, clock_ms: u64, index: u64) {
        let Some(slot) = self.table.get_mut(&session) else { return };
        slot.used_index = index;
        if slot.session.is_used_later(clock_ms) {
            Arc::make_mut(&mut slot.session).used_ms = clock_ms;
        }
    }

    /// Takes a pause off the age of all sessions.
    #[inline]
    pub(crate) fn discount_pause(&mut self, pause_ms: u64) {
        if pause_ms > 0 {
            for slot in self.table.values_mut() {
                let session = Arc::make_mut(&mut slot.session);
                session.used_ms = session.used_ms.saturating_add(pause_ms);
            }
        }
    }

    /// Whether `session` is open.
    pub fn is_open(&self, session: u64, clock_ms: u64) -> bool {
        self.find(session, clock_ms).is_some()
    }

    /// The time since an entry has last used `session`, if that is open.
    pub fn age_ms(&self, session: u64, clock_ms: u64) -> Option<u64> {
        Some(clock_ms.saturating_sub(self.find(session, clock_ms)?.used_ms))
    }

    /// How many sessions can be opened without dropping one.
    pub fn free(&self) -> usize {
        self.limits.sessions.saturating_sub(self.table.len())
    }

    /// How many sessions can be opened at `clock_ms` without dropping one that `is_spared`, given
    /// the index of its last use. Examines all of them.
    pub fn room(&self, clock_ms: u64, is_spared: impl Fn(u64) -> bool) -> usize {
        let may_go =
            |slot: &&Slot| is_stale(slot.session.used_ms, clock_ms) || !is_spared(slot.used_index);
        self.free() + self.table.values().filter(may_go).count()
    }

    /// Looks up the write `id`.
    pub fn look(&self, id: RequestId, stamp_ms: u64, clock_ms: u64) -> Known {
        if is_stale(stamp_ms, clock_ms) {
            return Known::NoSession;
        }
        let Some(session) = self.find(id.session, clock_ms) else { return Known::NoSession };
        if id.sequence < session.done_below {
            return Known::Forgotten;
        }
        match session.replies.get(position_of(id.sequence, &session.replies)) {
            Some((sequence, outcome)) if *sequence == id.sequence => Known::Applied(*outcome),
            Some(_) | None => Known::New,
        }
    }

    /// Records the outcome of a write that was just applied by the entry at `index`.
    pub fn record(&mut self, id: RequestId, outcome: Outcome, clock_ms: u64, index: u64) {
        self.record_with(id, outcome, None, clock_ms, index);
    }

    /// The reply of a write whose outcome is [`Outcome::Replied`], unless it was dropped.
    pub fn reply_to(&self, id: RequestId) -> Option<Bytes> {
        self.table.get(&id.session)?.session.body(id.sequence).map(Body::to_bytes)
    }

    /// Like [`Sessions::record`]. `body` is the reply of a transaction.
    #[inline]
    pub(super) fn record_with(
        &mut self,
        id: RequestId,
        outcome: Outcome,
        body: Option<Body>,
        clock_ms: u64,
        index: u64,
    ) {
        let Some(slot) = self.table.get_mut(&id.session) else { return };
        slot.used_index = index;
        let session = Arc::make_mut(&mut slot.session);
        if session.is_used_later(clock_ms) {
            session.used_ms = clock_ms;
        }
        let (before, bytes_before) = (session.replies.len(), session.body_bytes);
        session.insert(id.sequence, outcome, body);
        // The write's own outcome stays, because it may be needed again.
        session.forget_below(id.done_below.min(id.sequence));
        if session.replies.len() > MAX_REPLIES {
            let (lowest, _) = session.replies[session.replies.len() - MAX_REPLIES];
            session.forget_below(lowest);
        }
        self.replies = self.replies - before + session.replies.len();
        self.body_bytes = self.body_bytes - bytes_before + session.body_bytes;
        while self.replies > self.limits.replies && self.table.len() > 1 {
            self.remove_oldest_but(id.session);
        }
    }

    /// Keeps the replies within the budget of this version.
    #[inline]
    pub(super) fn limit_bodies(&mut self, version: u32) {
        let most = if version < LARGE_VALUES { FORMAT_4_REPLY_BYTES } else { usize::MAX };
        let budget = self.limits.reply_bytes.min(most);
        if self.body_bytes > budget {
            self.drop_bodies(budget);
        }
    }

    /// Frees an eighth of the budget in advance, so that not every write has to look for the oldest.
    #[cold]
    fn drop_bodies(&mut self, budget: usize) {
        let has_bodies = |slot: &&mut Slot| slot.session.body_bytes > 0;
        let mut slots: Vec<_> = self.table.values_mut().filter(has_bodies).collect();
        slots.sort_by_key(|slot| slot.used_index);
        let most = budget - budget / 8;
        for slot in slots {
            while self.body_bytes > most && slot.session.body_bytes > 0 {
                self.body_bytes -= Arc::make_mut(&mut slot.session).drop_first_body();
            }
        }
    }

    fn remove_oldest_but(&mut self, spared: u64) {
        let others = self.table.iter().filter(|(id, _)| **id != spared);
        if let Some((&oldest, _)) = others.min_by_key(|(id, slot)| (slot.used_index, **id))
            && let Some(gone) = self.table.remove(&oldest)
        {
            self.replies -= gone.session.replies.len();
            self.body_bytes -= gone.session.body_bytes;
        }
    }

    /// The limits of the table.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Number of sessions. It includes expired ones until their place is needed.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether there are no sessions.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Number of outcomes in all sessions.
    pub fn replies(&self) -> usize {
        self.replies
    }

    fn find(&self, session: u64, clock_ms: u64) -> Option<&Session> {
        let session = &*self.table.get(&session)?.session;
        (!is_stale(session.used_ms, clock_ms)).then_some(session)
    }

    /// Appends the table in ascending order of session ids:
    ///
    /// ```text
    /// table    count:u32 session*
    /// session  id:u64 used_index:u64 used_ms:u64 done_below:u64 count:u32 reply*
    /// reply    sequence:u64 outcome [length:u32 bytes, if it is `Replied`; none if they were dropped]
    /// ```
    /// Integers are little-endian.
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u32_le(self.table.len() as u32);
        for (id, slot) in &self.table {
            slot.encode(*id, true, out);
        }
    }

    /// A hash of the whole table. It begins with 0, and takes each session into account: the next
    /// value is the XXH3-64 of its bytes in [`Sessions::encode`], with the previous value as seed.
    /// The time grows with the number of outcomes.
    pub(super) fn digest(&self, version: u32) -> u64 {
        let with_bodies = version < LARGE_VALUES || self.body_bytes <= DIGESTED_BYTES;
        let mut bytes = Vec::new();
        self.table.iter().fold(0, |before, (id, slot)| {
            bytes.clear();
            slot.encode(*id, with_bodies, &mut bytes);
            hash::chained(&bytes, before)
        })
    }

    /// Decodes the result of [`Sessions::encode`]. `None` if the bytes are invalid.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut sessions = Sessions::default();
        for _ in 0..bytes.try_get_u32_le().ok()? {
            let id = bytes.try_get_u64_le().ok()?;
            let used_index = bytes.try_get_u64_le().ok()?;
            let session = Session::decode(&mut bytes)?;
            let ascends = sessions.table.last_key_value().is_none_or(|(before, _)| *before < id);
            if !ascends || id == 0 {
                return None;
            }
            sessions.replies += session.replies.len();
            sessions.body_bytes += session.body_bytes;
            sessions.table.insert(id, Slot { used_index, session: Arc::new(session) });
        }
        bytes.is_empty().then_some(sessions)
    }
}

impl Slot {
    fn encode(&self, id: u64, with_bodies: bool, out: &mut impl BufMut) {
        let Slot { used_index, session } = self;
        for number in [id, *used_index, session.used_ms, session.done_below] {
            out.put_u64_le(number);
        }
        out.put_u32_le(session.replies.len() as u32);
        for (sequence, reply) in &session.replies {
            out.put_u64_le(*sequence);
            reply.encode(out);
            if *reply == Outcome::Replied {
                let body = session.body(*sequence);
                out.put_u32_le(body.map_or(0, Body::len) as u32);
                body.into_iter().filter(|_| with_bodies).for_each(|body| body.encode(out));
            }
        }
    }
}

impl Session {
    /// Whether the rounded time of its last use changes.
    fn is_used_later(&self, clock_ms: u64) -> bool {
        clock_ms >= self.used_ms.saturating_add(USE_STEP_MS)
    }

    fn insert(&mut self, sequence: u64, reply: Outcome, body: Option<Body>) {
        insert_in_order(sequence, reply, &mut self.replies);
        if let Some(body) = body.filter(|body| body.len() > 0) {
            self.body_bytes += REPLY_OVERHEAD_BYTES + body.len();
            insert_in_order(sequence, body, &mut self.bodies);
        }
    }

    fn body(&self, sequence: u64) -> Option<&Body> {
        let at = self.bodies.binary_search_by_key(&sequence, |(sequence, _)| *sequence).ok()?;
        Some(&self.bodies[at].1)
    }

    /// Returns its memory.
    fn drop_first_body(&mut self) -> usize {
        let bytes = self.bodies.pop_front().map_or(0, |(_, it)| REPLY_OVERHEAD_BYTES + it.len());
        self.body_bytes -= bytes;
        bytes
    }

    fn forget_below(&mut self, sequence: u64) {
        if sequence <= self.done_below {
            return;
        }
        self.done_below = sequence;
        while self.replies.front().is_some_and(|(lowest, _)| *lowest < sequence) {
            self.replies.pop_front();
        }
        while self.bodies.front().is_some_and(|(lowest, _)| *lowest < sequence) {
            self.drop_first_body();
        }
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let used_ms = bytes.try_get_u64_le().ok()?;
        let done_below = bytes.try_get_u64_le().ok()?;
        let count = bytes.try_get_u32_le().ok()? as usize;
        let mut session = Session { used_ms, done_below, ..Session::default() };
        for _ in 0..count {
            let sequence = bytes.try_get_u64_le().ok()?;
            let reply = Outcome::decode(bytes)?;
            let ascends = session.replies.back().is_none_or(|(before, _)| *before < sequence);
            if !ascends || sequence < done_below {
                return None;
            }
            let length = if reply == Outcome::Replied { bytes.try_get_u32_le().ok()? } else { 0 };
            session.insert(sequence, reply, Some(bytes.split_off(..length as usize)?.into()));
        }
        Some(session)
    }
}

/// How many of `rows` have a lower number. A new write nearly always has the highest.
#[inline]
fn position_of<T>(sequence: u64, rows: &VecDeque<(u64, T)>) -> usize {
    let is_lower = |(number, _): &(u64, T)| *number < sequence;
    if rows.back().is_none_or(is_lower) { rows.len() } else { rows.partition_point(is_lower) }
}

#[inline]
fn insert_in_order<T>(sequence: u64, value: T, rows: &mut VecDeque<(u64, T)>) {
    match position_of(sequence, rows) {
        end if end == rows.len() => rows.push_back((sequence, value)),
        position => rows.insert(position, (sequence, value)),
    }
}

/// Whether more time than the lifetime of a session has passed since `then_ms`.
fn is_stale(then_ms: u64, clock_ms: u64) -> bool {
    then_ms.saturating_add(SESSION_TTL_MS) < clock_ms
}

// Sessions hardly age while the cluster writes nothing. So the sender of a pop still gets its reply
// after hours without a leader.
//
// ```text
// entry 7   at 12:00:00   a pop in session 3
// entry 8   at 15:00:00   the same pop again: session 3 was last used 10 s ago
// ```
//
// This is a rule of applying entries, since format 4.

/// The time between two entries counts only up to this, in milliseconds.
pub const LONGEST_PAUSE_MS: u64 = 10_000;

/// How much of the pause between the replicated clock and the next entry does not count.
#[inline]
pub(crate) fn uncounted_ms(clock_ms: u64, next: Stamp) -> u64 {
    let pause_ms = next.clock_ms.saturating_sub(clock_ms);
    if next.version >= COLLECTIONS { pause_ms.saturating_sub(LONGEST_PAUSE_MS) } else { 0 }
}
