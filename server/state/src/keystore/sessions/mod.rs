//! Exactly-once writes, implemented by a table of the applied writes that may be retried, with
//! their outcomes.
//!
//! Each load balancer, forwarding server and client that numbers its own writes opens a *session*
//! and gives its writes sequence numbers within it. The table is part of the replicated state: only
//! log entries change it, it expires by their clock, and it is included in checkpoints and
//! snapshots. All replicas therefore agree on whether a write is a duplicate (Raft dissertation,
//! section 6.3).
//!
//! - A session exists once an entry has opened it. A write in an unknown or expired session is not
//!   applied. A sender that sent the write only once then knows that it was not executed.
//! - A write that has already been applied gets the same outcome again.
//! - Each write carries a number `done_below`. The sender no longer needs the outcomes of writes
//!   below that number, so they are removed.
//! - A write is rejected if its entry's stamp is older than the lifetime of a session, so that a
//!   very late entry cannot reopen an expired session.
//!
//! The table is limited to [`MAX_SESSIONS`] sessions, [`MAX_REPLIES`] outcomes per session and
//! [`MAX_ALL_REPLIES`] outcomes in total. When it is full, the least recently used session is
//! dropped. Recency is measured by the index of the last entry that used each session, so it does
//! not depend on clocks.
//!
//! The outcome of a transaction is its entire reply. These replies have a byte budget
//! ([`MAX_REPLY_BYTES`]), beyond which the replies of the least recently used session are dropped.
//! Such a transaction is still not applied twice, but its sender gets an unknown outcome.
//!
//! New client sessions must not evict sessions that are in use. The leader checks this with its own
//! monotonic clock before it proposes a session
//! (`server/replica/src/requests/writes/admission.rs`).
//!
//! # Incorrect clocks
//!
//! The replicated clock never goes backward, but it jumps ahead if the clocks of a majority do.
//!
//! - Whatever the clock does, a write is applied once and always gets the same outcome, all
//!   replicas have the same table, and they drop the same sessions.
//! - A jump ahead is treated as a pause, which barely counts toward a session's age. Before format
//!   4, a long jump expires all sessions, even those in use. A retried write then gets an unknown
//!   outcome and is not applied, while a write that was sent only once moves to a new session.
//! - Entry times never decrease along the log, so an entry can be rejected as too old only if a
//!   leader violates that rule.

mod body;
#[cfg(test)]
mod tests;
mod undo;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use model::item::Stamp;
use model::operation::Outcome;

use super::items::hash;
use crate::command::RequestId;
use crate::semantics::Semantics;

pub(crate) use body::{Body, ReferringReply};
use undo::Record;
pub(crate) use undo::SessionUndo;

/// The time after which an unused session expires, in milliseconds of the replicated clock.
pub const SESSION_TTL_MS: u64 = model::limits::SESSION_TTL.as_millis() as u64;

/// The maximum number of sessions in the table.
pub const MAX_SESSIONS: usize = 4096;

/// The maximum number of outcomes that a session keeps. Senders have fewer unanswered writes than
/// this.
pub const MAX_REPLIES: usize = model::limits::MAX_UNANSWERED_WRITES as usize;

/// The maximum number of outcomes across all sessions.
pub const MAX_ALL_REPLIES: usize = 1 << 20;

/// The maximum memory for transaction replies across all sessions, in bytes. This is enough for the
/// longest possible string alongside other replies.
pub const MAX_REPLY_BYTES: usize = 640 * 1024 * 1024;

/// The maximum memory for transaction replies without [`Semantics::has_large_replies`].
const SMALL_REPLY_BYTES: usize = 64 * 1024 * 1024;

/// With [`Semantics::has_large_replies`], the digest omits the replies if their total size exceeds
/// this, because it must be computed within one turn.
const MAX_DIGESTED_REPLY_BYTES: usize = 8 * 1024 * 1024;

/// The memory overhead of each stored transaction reply.
const REPLY_OVERHEAD_BYTES: usize = 48;

/// The granularity of a session's last-use time in milliseconds, so that a busy session does not
/// update it on every write.
const USE_STEP_MS: u64 = 1000;

/// How long a session is protected after its last use, in microseconds. During this time, a new
/// client session cannot evict it. No sender asks for the outcome of a write for longer than this.
pub const EVICTION_GRACE_US: u64 = 10_000_000;

/// The limits of the session table, which must be equal on all replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum number of sessions.
    pub sessions: usize,
    /// The maximum number of outcomes across all sessions.
    pub replies: usize,
    /// The maximum memory for transaction replies, in bytes.
    pub reply_bytes: usize,
    /// How long a session is protected from eviction by a new client session after its last use, in
    /// microseconds.
    pub eviction_grace_us: u64,
}

impl Default for Limits {
    fn default() -> Self {
        let replies = MAX_ALL_REPLIES;
        let reply_bytes = MAX_REPLY_BYTES;
        Limits {
            sessions: MAX_SESSIONS,
            replies,
            reply_bytes,
            eviction_grace_us: EVICTION_GRACE_US,
        }
    }
}

/// What the table knows about a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteStatus {
    /// The write has not been applied yet. Apply it and [record](Sessions::record) its outcome.
    New,
    /// The write was applied before, with this outcome.
    Applied(Outcome),
    /// The session is unknown or has expired. Do not apply the write.
    NoSession,
    /// The session no longer tracks this sequence number, normally because the sender has already
    /// received the reply. Do not apply the write.
    Forgotten,
}

/// The session table. A clone shares each session until that session changes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Sessions {
    table: BTreeMap<u64, Slot>,
    /// The number of outcomes in the table.
    replies: usize,
    /// The total memory of the stored transaction replies.
    body_bytes: usize,
    pub(super) limits: Limits,
}

/// An entry in the session table. `used_index` changes on every use, so it is kept outside the
/// shared part to avoid a copy.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct Slot {
    /// The index of the last log entry that used the session.
    used_index: u64,
    session: Arc<Session>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct Session {
    /// The time of the last use on the replicated clock, accurate to [`USE_STEP_MS`].
    used_ms: u64,
    /// The outcomes of writes with lower sequence numbers have been dropped.
    done_below: u64,
    /// The outcomes, in ascending order of sequence number.
    replies: VecDeque<(u64, Outcome)>,
    /// The transaction replies for the [`Outcome::Replied`] outcomes, in ascending order of
    /// sequence number.
    bodies: VecDeque<(u64, Body)>,
    body_bytes: usize,
}

impl Sessions {
    /// Opens `session` for the entry at `index`, unless it is already open. `stamp_ms` is the
    /// entry's own time, and `clock_ms` is the replicated clock. Returns `false` if the entry is
    /// too old or `session` is 0.
    pub fn open(&mut self, session: u64, stamp_ms: u64, clock_ms: u64, index: u64) -> bool {
        if is_stale(stamp_ms, clock_ms) || session == 0 {
            return false;
        }
        if !self.is_open(session, clock_ms) {
            // Make space for the new session by removing all expired sessions and, if the table is
            // still full, the least recently used one.
            self.table.retain(|_, slot| !is_stale(slot.session.used_ms, clock_ms));
            self.recount();
            if self.table.len() >= self.limits.sessions {
                self.remove_oldest_except(session);
            }
            self.table.insert(session, Slot::default());
        }
        self.touch(session, clock_ms, index);
        true
    }

    /// Computes the totals from the sessions.
    fn recount(&mut self) {
        self.replies = self.table.values().map(|slot| slot.session.replies.len()).sum();
        self.body_bytes = self.table.values().map(|slot| slot.session.body_bytes).sum();
    }

    /// Marks `session` as used by the entry at `index`, if the session exists.
    pub(super) fn touch(&mut self, session: u64, clock_ms: u64, index: u64) {
        let Some(slot) = self.table.get_mut(&session) else { return };
        slot.used_index = index;
        if slot.session.should_update_used_ms(clock_ms) {
            Arc::make_mut(&mut slot.session).used_ms = clock_ms;
        }
    }

    /// Subtracts a pause from the age of all sessions.
    #[inline]
    pub(crate) fn discount_pause(&mut self, pause_ms: u64, undo: &mut SessionUndo) {
        if pause_ms > 0 {
            undo.record_table(self);
            for slot in self.table.values_mut() {
                let session = Arc::make_mut(&mut slot.session);
                session.used_ms = session.used_ms.saturating_add(pause_ms);
            }
        }
    }

    /// Returns whether `session` exists and has not expired.
    pub fn is_open(&self, session: u64, clock_ms: u64) -> bool {
        self.find(session, clock_ms).is_some()
    }

    /// Returns the time since an entry last used `session`, or `None` if it is not open.
    pub fn age_ms(&self, session: u64, clock_ms: u64) -> Option<u64> {
        Some(clock_ms.saturating_sub(self.find(session, clock_ms)?.used_ms))
    }

    /// Returns how many sessions can be opened without dropping an existing one.
    pub fn free_slots(&self) -> usize {
        self.limits.sessions.saturating_sub(self.table.len())
    }

    /// Returns how many sessions can be opened at `clock_ms` without dropping a protected one.
    /// `is_spared` decides whether a session is protected, given the index of its last use. This
    /// examines all sessions.
    pub fn available_slots(&self, clock_ms: u64, is_spared: impl Fn(u64) -> bool) -> usize {
        let is_evictable =
            |slot: &&Slot| is_stale(slot.session.used_ms, clock_ms) || !is_spared(slot.used_index);
        self.free_slots() + self.table.values().filter(is_evictable).count()
    }

    /// Looks up the write `id`.
    pub fn lookup(&self, id: RequestId, stamp_ms: u64, clock_ms: u64) -> WriteStatus {
        if is_stale(stamp_ms, clock_ms) {
            return WriteStatus::NoSession;
        }
        let Some(session) = self.find(id.session, clock_ms) else { return WriteStatus::NoSession };
        if id.sequence < session.done_below {
            return WriteStatus::Forgotten;
        }
        match session.replies.get(position_of(id.sequence, &session.replies)) {
            Some((sequence, outcome)) if *sequence == id.sequence => WriteStatus::Applied(*outcome),
            Some(_) | None => WriteStatus::New,
        }
    }

    /// Records the outcome of a write that was just applied by the entry at `index`.
    pub fn record(&mut self, id: RequestId, outcome: Outcome, clock_ms: u64, index: u64) {
        self.record_with(id, (outcome, None), clock_ms, index, &mut SessionUndo::default());
    }

    /// Returns the reply of a write whose outcome is [`Outcome::Replied`], unless the reply has
    /// been dropped.
    pub fn reply_to(&self, id: RequestId) -> Option<Bytes> {
        self.table.get(&id.session)?.session.body(id.sequence).map(Body::to_bytes)
    }

    /// Like [`Sessions::record`]. `body` is the reply of a transaction.
    #[inline]
    pub(super) fn record_with(
        &mut self,
        id: RequestId,
        (outcome, body): (Outcome, Option<Body>),
        clock_ms: u64,
        index: u64,
        undo: &mut SessionUndo,
    ) {
        let Some(slot) = self.table.get_mut(&id.session) else { return };
        let used_index = std::mem::replace(&mut slot.used_index, index);
        let session = Arc::make_mut(&mut slot.session);
        let Session { used_ms, done_below, .. } = *session;
        let sequence = id.sequence;
        undo.record(|| Record::Added {
            session: id.session,
            sequence,
            used_index,
            used_ms,
            done_below,
        });
        if session.should_update_used_ms(clock_ms) {
            session.used_ms = clock_ms;
        }
        let before = session.replies.len();
        let bytes_before = session.body_bytes;
        session.insert(id.sequence, outcome, body);
        // Always keep the write's own outcome, because it may be needed again.
        session.forget_below(id.session, id.done_below.min(id.sequence), undo);

        // Enforce the limit per session by dropping the outcomes with the lowest numbers.
        if session.replies.len() > MAX_REPLIES {
            let (lowest, _) = session.replies[session.replies.len() - MAX_REPLIES];
            session.forget_below(id.session, lowest, undo);
        }

        // Update the totals, and enforce the limit of the table by evicting other sessions.
        self.replies = self.replies - before + session.replies.len();
        self.body_bytes = self.body_bytes - bytes_before + session.body_bytes;
        while self.replies > self.limits.replies && self.table.len() > 1 {
            undo.record_table(self);
            self.remove_oldest_except(id.session);
        }
    }

    /// Keeps the transaction replies within the budget of the format.
    #[inline]
    pub(super) fn limit_bodies(&mut self, semantics: Semantics, undo: &mut SessionUndo) {
        let format_limit = if semantics.has_large_replies { usize::MAX } else { SMALL_REPLY_BYTES };
        let budget = self.limits.reply_bytes.min(format_limit);
        if self.body_bytes > budget {
            undo.record_table(self);
            self.drop_bodies(budget);
        }
    }

    /// Drops the replies of the least recently used sessions. An extra eighth of the budget is
    /// freed, so that not every write has to search for the oldest session.
    #[cold]
    fn drop_bodies(&mut self, budget: usize) {
        let has_bodies = |slot: &&mut Slot| slot.session.body_bytes > 0;
        let mut slots: Vec<_> = self.table.values_mut().filter(has_bodies).collect();
        slots.sort_by_key(|slot| slot.used_index);
        let target_bytes = budget - budget / 8;
        for slot in slots {
            while self.body_bytes > target_bytes && slot.session.body_bytes > 0 {
                self.body_bytes -= Arc::make_mut(&mut slot.session)
                    .take_first_body()
                    .map_or(0, |(_, body)| REPLY_OVERHEAD_BYTES + body.len());
            }
        }
    }

    /// Removes the least recently used session other than `spared`.
    fn remove_oldest_except(&mut self, spared: u64) {
        let others = self.table.iter().filter(|(id, _)| **id != spared);
        if let Some((&oldest, _)) = others.min_by_key(|(id, slot)| (slot.used_index, **id))
            && let Some(gone) = self.table.remove(&oldest)
        {
            self.replies -= gone.session.replies.len();
            self.body_bytes -= gone.session.body_bytes;
        }
    }

    /// Returns the limits of the table.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Returns the number of sessions, including expired ones that have not been removed yet.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Returns whether there are no sessions.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Returns the number of outcomes across all sessions.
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

    /// Returns a hash of the entire table, in time proportional to the number of outcomes.
    ///
    /// The hash starts at 0. Each session replaces it with the XXH3-64 of that session's bytes in
    /// [`Sessions::encode`], seeded with the previous value.
    pub(super) fn digest(&self, semantics: Semantics) -> u64 {
        let with_bodies =
            !semantics.has_large_replies || self.body_bytes <= MAX_DIGESTED_REPLY_BYTES;
        let mut bytes = Vec::new();
        self.table.iter().fold(0, |before, (id, slot)| {
            bytes.clear();
            slot.encode(*id, with_bodies, &mut bytes);
            hash::chained(&bytes, before)
        })
    }

    /// Decodes the output of [`Sessions::encode`]. Returns `None` if the bytes are invalid.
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
    /// Returns whether `clock_ms` is late enough to update the coarse time of last use.
    fn should_update_used_ms(&self, clock_ms: u64) -> bool {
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

    /// Removes and returns the reply with the lowest sequence number.
    fn take_first_body(&mut self) -> Option<(u64, Body)> {
        let first = self.bodies.pop_front()?;
        self.body_bytes -= REPLY_OVERHEAD_BYTES + first.1.len();
        Some(first)
    }

    /// Drops the outcomes and replies of the writes before `sequence`. `session` is this session's
    /// id.
    fn forget_below(&mut self, session: u64, sequence: u64, undo: &mut SessionUndo) {
        if sequence <= self.done_below {
            return;
        }
        self.done_below = sequence;
        while let Some(row) = self.replies.pop_front_if(|(lowest, _)| *lowest < sequence) {
            undo.record(|| Record::Outcome { session, row });
        }
        while self.bodies.front().is_some_and(|(lowest, _)| *lowest < sequence)
            && let Some(row) = self.take_first_body()
        {
            undo.record(|| Record::Body { session, row });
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

/// Returns the number of `rows` with a lower sequence number. The last row is checked first,
/// because a new write nearly always has the highest number.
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

/// Returns whether more than a session's lifetime has passed since `then_ms`.
fn is_stale(then_ms: u64, clock_ms: u64) -> bool {
    then_ms.saturating_add(SESSION_TTL_MS) < clock_ms
}

// A long pause between two entries counts as only `LONGEST_PAUSE_MS` toward a session's age.
// Sessions therefore survive hours without a leader, and a sender that retries a pop afterwards
// still gets the original reply:
//
// ```text
// entry 7   at 12:00:00   a pop in session 3
// entry 8   at 15:00:00   the same pop again: session 3 was last used 10 s ago
// ```
//
// This has been one of the rules for applying entries since format 4.

/// The maximum time between two entries that counts toward a session's age, in milliseconds.
pub const LONGEST_PAUSE_MS: u64 = 10_000;

/// Returns the part of the pause between the replicated clock and the next entry that does not
/// count toward a session's age.
#[inline]
pub(crate) fn uncounted_ms(clock_ms: u64, next: Stamp) -> u64 {
    let pause_ms = next.clock_ms.saturating_sub(clock_ms);
    let is_discounted = Semantics::of(next.version).discounts_pauses;
    if is_discounted { pause_ms.saturating_sub(LONGEST_PAUSE_MS) } else { 0 }
}
