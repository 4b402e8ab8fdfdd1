//! Enforces this server's memory limit and the limit on sessions. Only the leader checks them,
//! before it proposes. Once an entry is in the log, all servers apply it regardless of their
//! limits. In this module, a *store* is a write that stores a value.
//!
//! The limits are checked against the state at the end of the log, so the writes of earlier batches
//! count whether or not they are committed.
//!
//! If a store requires evictions, the leader proposes them in a separate entry after the store's
//! entry. An item that the store depends on, such as the target of an `append`, is therefore not
//! evicted before the store runs.
//!
//! **A write can use the space that earlier writes of its batch free.** For a transaction, the
//! effects show how much space that is. For memcached writes, it is not known in advance, so a
//! store that finds no space waits until the earlier writes are applied.
//!
//! **A refusal is sent before any later write of its batch is proposed.** No entry records the
//! refusal. If it were lost, the batch would be resent, and the refused write would run after the
//! later one.
//!
//! Deleting a key prefix frees memory gradually, as a background *sweep* visits the keystore. Until
//! the sweep is complete, the amount of free memory is unknown. A store that needs space advances
//! the sweep itself. If that frees too little, the store does not wait for the rest of the sweep,
//! and may exceed the limit slightly instead. See [`OVERSHOOT_DIVISOR`].

use std::collections::VecDeque;

use bytes::Bytes;
use model::item::Stamp;
use model::operation::{OpenSession, Operation};
use model::response::{Prefetcher, Refusal};
use raft::{Index, Term, Time};
use state::command::Action;
use state::keystore::sessions::{Sessions, WriteStatus};
use state::keystore::{Keystore, KeystoreLimits, Victims, WorkShare, item_bytes};

use super::expiry::MAX_SWEEP_SLOTS;
use crate::requests::job::Job;
use crate::requests::local::{LocalState, Node, Now};

/// The state that a leader keeps to enforce its limits.
#[derive(Default)]
pub(crate) struct Admission {
    pub(crate) evictions: Evictions,
    /// Tracks the recently used sessions, which must not be evicted in favor of new ones.
    pub(crate) activity: SessionActivity,
}

impl Admission {
    /// Refuses the memcached writes of a batch that exceed a limit. Returns the position from which
    /// the writes must wait until the others are applied.
    pub(crate) fn admit(&mut self, now: Now, local: &mut LocalState, job: &mut Job) -> usize {
        let LocalState { node, keystore, telemetry, .. } = local;
        if job.writes().any(|(_, write)| opened_by(write).is_some()) {
            let idle_through = self.activity.idle_through(now, node, keystore);
            let is_spared = |last: u64| idle_through.is_none_or(|idle| last > idle);
            let clock_ms =
                keystore.session_clock_ms(Stamp { clock_ms: now.wall_ms, ..keystore.stamp() });
            refuse_sessions(clock_ms, keystore.sessions(), is_spared, job);
        }
        let mut end = usize::MAX;
        // A write that may have been executed before can no longer be refused.
        if keystore.limits().memory_bytes.is_some() && !job.attempt.may_have_executed() {
            let refused = self.check_memory_limit(keystore, job, &mut end);
            if !refused.is_empty() {
                telemetry.count_out_of_memory(now, refused.len() as u64, keystore);
            }
            let first = refused.first().copied();
            job.refuse(refused, Refusal::OutOfMemory);
            if let Some(first) = first.filter(|_| job.attempt.has_ids()) {
                job.split_before_write_from(first);
            }
        }
        end
    }

    /// Returns whether there is space for a transaction that grows the keystore by `growth` bytes,
    /// which is negative if it frees memory.
    pub(crate) fn admit_effects(&mut self, keystore: &mut Keystore, growth: i64) -> bool {
        let need = MemoryNeed { key: b"", item_bytes: growth.unsigned_abs(), growth };
        growth <= 0 || self.make_space(keystore, need, 0)
    }

    /// Returns the positions of the stores for which there is no memory. Sets `end` to the position
    /// of a store that must wait for the earlier writes.
    fn check_memory_limit(
        &mut self,
        keystore: &mut Keystore,
        job: &Job,
        end: &mut usize,
    ) -> Vec<usize> {
        let mut refused = Vec::new();
        let mut earlier = 0;
        let mut may_free = false;
        let mut previous = None;
        let mut prefetcher = Prefetcher::new(job.writes().filter_map(|(_, write)| write.key()));
        for (position, write) in job.writes() {
            let follows_refusal = !refused.is_empty() && job.attempt.has_ids();
            // The writes after a refused one are postponed to a later batch. Stop here, so that
            // they do not cause evictions now.
            if follows_refusal
                && (keystore.limits().policy.evicts() || refused.last() != previous.as_ref())
            {
                break;
            }
            previous = Some(position);
            let Some(key) = write.key() else {
                may_free |= opened_by(write).is_none();
                continue;
            };
            prefetcher.step(keystore);
            let (old, new) = memory_before_and_after(keystore, key, write);
            may_free |= new < old;
            let Some(item_bytes) = new else { continue };
            let growth = item_bytes.saturating_sub(old.unwrap_or(0));
            let need = MemoryNeed { key, item_bytes, growth: growth.cast_signed() };
            if growth == 0 || self.make_space(keystore, need, earlier) {
                earlier += growth.cast_signed();
            } else if may_free {
                // An earlier write of the batch may free space, so postpone the rest of the batch.
                *end = position;
                break;
            } else {
                refused.push(position);
            }
        }
        refused
    }

    /// Returns whether there is space for a write in addition to the `earlier` bytes that its batch
    /// adds before it. The space may be granted on credit. Deleted items are swept first, while the
    /// turn's budget lasts.
    fn make_space(&mut self, keystore: &mut Keystore, need: MemoryNeed<'_>, earlier: i64) -> bool {
        let KeystoreLimits { memory_bytes: Some(limit), policy, .. } = keystore.limits() else {
            return true;
        };
        loop {
            match keystore.excess_after(need.growth + earlier) {
                0 => return true,
                _ if !keystore.is_settled() && keystore.slots_left(WorkShare::Background) > 0 => {
                    keystore.sweep(MAX_SWEEP_SLOTS);
                }
                _ if policy.evicts() && !is_hopeless(keystore, need, limit) => {
                    return self.evictions.make_space(keystore, need.key, need.growth, earlier);
                }
                missing => return !keystore.is_settled() && missing <= limit / OVERSHOOT_DIVISOR,
            }
        }
    }
}

/// Returns whether a write would empty the cache and still not fit, because it is larger than the
/// entire `limit` or than what the protected databases leave of it. A small write always evicts, so
/// that it is refused only once the cache is empty.
fn is_hopeless(keystore: &Keystore, need: MemoryNeed<'_>, limit: u64) -> bool {
    let growth = u64::try_from(need.growth).unwrap_or(0);
    need.item_bytes > limit
        || (growth > limit / LARGE_WRITE_DIVISOR
            && !keystore.limits().databases.is_all()
            && keystore.is_settled()
            && keystore.protected_bytes() + growth > limit)
}

/// Returns the memory of the item at `key` before a memcached write, and an upper bound after it.
/// The latter is `None` if the write cannot make a value longer. As in Redis, merely setting an
/// expiry time needs no space.
#[inline]
pub(super) fn memory_before_and_after(
    keystore: &Keystore,
    key: &[u8],
    write: &Operation<Bytes>,
) -> (Option<u64>, Option<u64>) {
    let old = keystore.get(key).map(|item| (item.string().len(), item.deadline_ms != 0));
    let expires = old.map_or_else(|| write.store().is_none_or(|it| it.exptime != 0), |old| old.1);
    let memory = |value_bytes: usize| item_bytes(key.len() + value_bytes, expires);
    let old = old.map(|old| old.0);
    (old.map(memory), write.value_bytes(old).map(memory))
}

/// Refuses to open sessions when all slots are held by recently used sessions. A flood of new
/// clients could otherwise evict the sessions of pending writes.
fn refuse_sessions(
    clock_ms: u64,
    sessions: &Sessions,
    is_spared: impl Fn(u64) -> bool,
    job: &mut Job,
) {
    // A server or load balancer that forwards requests uses one session for the writes of many
    // clients, so its session is never refused.
    let is_forwarder = job.forwarded.is_some() && !job.attempt.has_ids();
    let is_exempt = is_forwarder || job.attempt.may_have_executed();
    // Computed at most once, and only when no slot is free.
    let mut capacity = None;
    let mut has_capacity_for = |count: usize| {
        let count_slots = || sessions.available_slots(clock_ms, &is_spared);
        count <= sessions.free_slots() || count <= *capacity.get_or_insert_with(count_slots)
    };
    let mut opens = 0;
    let mut refused = Vec::new();
    for (position, write) in job.writes() {
        match opened_by(write) {
            Some(session) if !sessions.is_open(session, clock_ms) => {
                if is_exempt || has_capacity_for(opens + 1) {
                    opens += 1;
                } else {
                    refused.push(position);
                }
            }
            _ => {}
        }
    }
    job.refuse(refused, Refusal::TooManySessions);
}

/// While the keystore is not [settled](Keystore::is_settled), stores may exceed the memory limit by
/// one part in this many.
const OVERSHOOT_DIVISOR: u64 = 64;

/// A write counts as large if it needs more than one part in this many of the memory limit.
const LARGE_WRITE_DIVISOR: u64 = 16;

/// The memory that a write needs.
#[derive(Clone, Copy)]
struct MemoryNeed<'a> {
    /// The write's key, which is never evicted to make space for it.
    key: &'a [u8],
    /// The memory of the item that the write stores.
    item_bytes: u64,
    /// The net growth: `item_bytes` minus the memory of the item that is replaced.
    growth: i64,
}

/// Returns the session that this operation opens, if any.
fn opened_by(write: &Operation<Bytes>) -> Option<u64> {
    let Operation::OpenSession(OpenSession { session }) = write else { return None };
    Some(*session)
}

/// Writes wait while the eviction debt exceeds this many bytes. The debt is the memory of the
/// admitted writes minus the memory of the victims chosen for them. If more victims were chosen
/// than needed, the surplus counts for at most the same amount.
const MAX_DEBT_BYTES: i64 = 1 << 20;

/// Background eviction pauses while this many chosen victims are waiting to be applied.
const MAX_CHOSEN_VICTIMS: usize = 16 * 1024;

/// The interval between eviction steps, unless writes are waiting for them.
const INTERVAL_US: Time = 1000;

/// Evicts in steps, so that no turn takes long regardless of how much must be evicted.
///
/// A write chooses its own victims while the turn's budget lasts. Otherwise it is admitted on
/// credit, and later turns pay off the debt. Writes wait only while the debt is large, which keeps
/// them from outrunning eviction. After the limit is lowered, the same steps continue until the
/// keystore is within it.
#[derive(Default)]
pub(crate) struct Evictions {
    /// The victims that are chosen but not yet proposed.
    victims: Vec<Victims>,
    /// The bytes chosen for eviction minus the bytes admitted, since the keystore was last within
    /// its limit.
    balance: i64,
    /// The time of the next step, while the keystore exceeds its limit.
    next_deadline: Option<Time>,
}

impl Evictions {
    /// Returns whether a write to `key` may add `growth` bytes, in addition to the `earlier`
    /// bytes that its batch adds before it.
    fn make_space(
        &mut self,
        keystore: &mut Keystore,
        key: &[u8],
        growth: i64,
        earlier: i64,
    ) -> bool {
        loop {
            let missing = keystore.excess_after(growth + earlier);
            if missing == 0 {
                self.balance = 0;
                return true;
            }

            // Admit the write if earlier victims cover it, or on credit if this turn has no budget
            // left for choosing more.
            let has_time = keystore.slots_left(WorkShare::Choosing) > 0;
            if self.balance >= growth || (!has_time && keystore.may_find_victims()) {
                self.balance -= growth;
                return true;
            }
            let needed = missing.min(growth.unsigned_abs());
            if !self.choose(keystore, needed, key) && !keystore.may_find_victims() {
                // Nothing more can be evicted now. Admit the write if it fits without counting the
                // earlier writes, because their items can be evicted as soon as they are applied.
                return keystore.excess_after(growth) == 0;
            }
        }
    }

    /// Chooses victims worth `bytes`, never the key `spared`. Returns whether any were found.
    fn choose(&mut self, keystore: &mut Keystore, bytes: u64, spared: &[u8]) -> bool {
        let Some(victims) = keystore.choose_victims(bytes, spared) else { return false };
        self.balance = self.balance.saturating_add_unsigned(victims.bytes).min(MAX_DEBT_BYTES);
        self.victims.push(victims);
        true
    }

    /// Chooses further victims if that is due. Returns whether it has found some.
    fn choose_if_due(&mut self, now: Now, keystore: &mut Keystore) -> bool {
        if self.next_deadline.is_some_and(|at| at > now.mono_us) {
            return false;
        }
        self.next_deadline = Some(now.mono_us + INTERVAL_US);
        // Normally wait for the sweep, which may show that a deleted prefix has freed enough space.
        (keystore.is_settled() || self.is_behind())
            && keystore.chosen_victims() < MAX_CHOSEN_VICTIMS
            && self.choose(keystore, 1, b"")
    }

    /// Returns whether eviction is so far behind that writes must wait.
    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.balance < -MAX_DEBT_BYTES
    }

    /// Returns when the next eviction step is due.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.next_deadline
    }

    /// Returns how many groups of victims are chosen but not yet proposed.
    #[inline]
    pub(crate) fn pending_choices(&self) -> usize {
        self.victims.len()
    }

    /// Continues evicting, and proposes the victims that were chosen since the last call.
    #[inline]
    pub(crate) fn evict(&mut self, now: Now, local: &mut LocalState) {
        let keystore = &local.keystore;
        let has_begun =
            !self.victims.is_empty() || self.balance != 0 || self.next_deadline.is_some();
        if has_begun || keystore.excess_after(0) > 0 || keystore.has_too_many_scripts() {
            self.evict_more(now, local);
        }
    }

    fn evict_more(&mut self, now: Now, local: &mut LocalState) {
        if local.blocks_writes() {
            self.next_deadline = None;
            return;
        }
        let may_evict = local.node.is_leader() && local.obstacles.refusal_for_writes().is_none();
        if may_evict && local.keystore.has_too_many_scripts() {
            self.victims.push(local.keystore.choose_scripts_to_evict());
        }
        let is_caught_up = local.is_caught_up();
        let keystore = &mut local.keystore;

        // Choose more victims while the keystore exceeds the limit. If it lacks some entries, it may
        // lack evictions too, so wait for the next commit.
        if may_evict && !is_caught_up {
            self.next_deadline = None;
        } else if may_evict && keystore.excess_after(0) > 0 && keystore.may_find_victims() {
            if self.choose_if_due(now, keystore) && self.is_behind() {
                local.note_progress(now);
                self.next_deadline = Some(now.mono_us);
            }
        } else {
            (self.balance, self.next_deadline) = (0, None);
        }
        for Victims { up_to, keys, .. } in std::mem::take(&mut self.victims) {
            if !local.propose_internal(now, Action::Evict { up_to, keys: &keys }) {
                local.keystore.forget_victims();
            }
        }
    }
}

// Keeps the writes of a resent batch in order. If a store was refused for lack of memory and a
// later write of its batch is logged, the store must stay refused. Otherwise it would run after
// that later write.
//
// This can happen when a client assigns its own write IDs. The node that serves the client
// continues with the batch as soon as it receives the refusal. If the client loses its connection
// at that point, it resends the whole batch, including the refused store.

/// Refuses the stores of a resent batch that precede an already logged write but were not logged
/// themselves. Returns whether there are any.
#[cold]
pub(crate) fn refuse_overtaken(keystore: &Keystore, stamp: Stamp, job: &mut Job) -> bool {
    let is_new = |position: usize| {
        job.request_id_at(position)
            .is_some_and(|id| keystore.look_up_write(id, stamp) == WriteStatus::New)
    };
    let last_logged = job.entries().map(|(at, _)| at).filter(|at| !is_new(*at)).last();
    let stores = job.writes().filter(|(_, write)| write.value_bytes(None).is_some());
    let earlier = stores.map(|(at, _)| at).take_while(|at| Some(*at) < last_logged);
    let overtaken: Vec<usize> = earlier.filter(|at| is_new(*at)).collect();
    let has_any = !overtaken.is_empty();
    job.refuse(overtaken, Refusal::OutOfMemory);
    has_any
}

// Determines which sessions were used recently. The leader records which entry it had applied at
// which time on its monotonic clock. No wall clock is involved, neither a server's nor the
// replicated one.
//
// A leader knows nothing about the time before its term. It treats everything applied earlier as
// used at the start of its term, and so protects every session during its first seconds.

/// The number of steps into which the measured time span is divided.
const STEPS: Time = 10;

/// A short history of the applied index over time.
#[derive(Default)]
pub(crate) struct SessionActivity {
    /// The term that the history belongs to.
    term: Term,
    /// The measured time span is divided into `STEPS` intervals. For each interval in which entries
    /// were applied, this holds the time and index of the last one, oldest first.
    steps: VecDeque<(Time, Index)>,
    /// The time and index of the last applied entry.
    last: (Time, Index),
}

impl SessionActivity {
    /// Starts a new history if this server has become the leader of a new term.
    pub(crate) fn note_leading(&mut self, now: Now, node: &Node, keystore: &Keystore) {
        if node.is_leader() && self.term != node.term() {
            self.begin(node.term(), now.mono_us, keystore.applied());
        }
    }

    /// Records that entries were just applied.
    pub(crate) fn note_applied(&mut self, now: Now, node: &Node, keystore: &Keystore) {
        if node.is_leader() {
            self.note_leading(now, node, keystore);
            self.note(now.mono_us, keystore.applied(), session_protection_us(keystore));
        }
    }

    /// Returns the index that separates recent uses from older ones. A session was used recently if
    /// its last use has a higher index. Returns `None` if any session may have been used recently.
    pub(crate) fn idle_through(
        &mut self,
        now: Now,
        node: &Node,
        keystore: &Keystore,
    ) -> Option<Index> {
        self.note_leading(now, node, keystore);
        self.applied_before(now.mono_us, session_protection_us(keystore))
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

    /// Returns the last entry that was applied at least `span` ago, accurate to one step, or `None`
    /// if the history does not reach back that far.
    fn applied_before(&self, now: Time, span: Time) -> Option<Index> {
        let known = self.steps.iter().chain([&self.last]).rev();
        known.copied().find(|(at, _)| at.saturating_add(span) <= now).map(|(_, index)| index)
    }
}

/// Returns how long after its last use a session is protected from eviction.
fn session_protection_us(keystore: &Keystore) -> Time {
    keystore.sessions().limits().eviction_grace_us
}

#[cfg(test)]
mod tests {
    use model::operation::{DeletePrefix, Store, StoreVerb};
    use state::command::Command;

    use super::*;

    fn apply(keystore: &mut Keystore, operation: Operation<&[u8]>) {
        keystore.apply(keystore.applied() + 1, &Command::write(0, None, operation));
    }

    #[test]
    fn stores_get_small_credit_while_prefix_delete_is_swept() {
        let mut keystore = Keystore::new(KeystoreLimits::default());
        for number in 0..200 {
            let verb = StoreVerb::Set;
            let key = format!("kept/{number}");
            let value = b"x".as_slice();
            let store = Store { verb, key: key.as_bytes(), flags: 0, exptime: 0, value };
            apply(&mut keystore, Operation::Store(store));
        }
        let memory_bytes = Some(keystore.memory_bytes());
        keystore.set_limits(KeystoreLimits { memory_bytes, ..KeystoreLimits::default() });
        keystore.limit_work(4);
        let has_room = |keystore: &mut Keystore, bytes: usize| {
            let growth = item_bytes(3 + bytes, false).cast_signed();
            Admission::default().admit_effects(keystore, growth)
        };
        assert!(!has_room(&mut keystore, 1));
        let prefix = b"nothing".as_slice();
        apply(&mut keystore, Operation::DeletePrefix(DeletePrefix { prefix }));
        assert!(has_room(&mut keystore, 1));
        assert!(!has_room(&mut keystore, 1000), "the credit is small");
        keystore.settle();
        assert!(!has_room(&mut keystore, 1));
    }

    const SPAN: Time = 1_000;

    fn led_from(now: Time, applied: Index) -> SessionActivity {
        let mut activity = SessionActivity::default();
        activity.begin(1, now, applied);
        activity
    }

    #[test]
    fn earlier_entries_count_as_applied_at_start_of_term() {
        let activity = led_from(5_000, 70);
        assert_eq!(activity.applied_before(5_999, SPAN), None);
        assert_eq!(activity.applied_before(6_000, SPAN), Some(70));
        assert_eq!(led_from(0, 70).applied_before(999, SPAN), None, "the clock has just begun");
    }

    #[test]
    fn applied_before_is_accurate_to_one_step() {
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
    fn no_entry_is_recent_after_idle_period() {
        let mut activity = led_from(0, 0);
        for index in 1..=50 {
            activity.note(100_000 + index, index, SPAN);
        }
        assert_eq!(activity.applied_before(101_049, SPAN), Some(0));
        assert_eq!(activity.applied_before(101_050, SPAN), Some(50));
        // A write after a long pause must not make the earlier writes look recent.
        activity.note(200_000, 51, SPAN);
        assert_eq!(activity.applied_before(200_001, SPAN), Some(50));
        assert_eq!(activity.applied_before(201_000, SPAN), Some(51));
    }
}
