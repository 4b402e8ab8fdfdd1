//! The memory limit of this server, and the limit on sessions. Only a leader checks them, before it
//! proposes. An entry in the log is applied on all servers, whatever their limits.
//!
//! A leader that evicts makes room for a store by an entry of its own, behind that of the store. So
//! the items that the store needs, as an `append` does, are not evicted under it.
//!
//! **A write can use the room that earlier ones of its batch free.** A transaction's effects tell how
//! much that is. A store of memcached that finds no room waits until those writes are applied.
//!
//! **A refusal leaves before any later write of its batch is proposed.** No entry records the refusal.
//! If it were lost, the batch would come again, and the refused write would run after the later one.
//!
//! After a delete of a prefix, nobody knows how much memory is free until the sweep has passed the
//! whole keystore. Stores sweep a part of it themselves. If they find too little, they do not wait for
//! the rest, but may exceed the limit a little: see [`CREDIT`].

pub(crate) mod evictions;
pub(crate) mod repeats;
mod session_activity;

use bytes::Bytes;
use model::operation::{OpenSession, Operation, Stamp};
use model::response::Prefetcher;
use model::response::refusal::Refusal;
use state::keystore::sessions::Sessions;
use state::keystore::{ITEM_OVERHEAD_BYTES, Keystore, KeystoreLimits, Share};

use super::expiry::SWEPT_SLOTS;
use super::proposals::{Admitted, Cost};
use crate::requests::job::Job;
use crate::requests::local::{LocalState, Now};
use evictions::Evictions;
use session_activity::SessionActivity;

/// What a leader remembers to stay within its limits.
#[derive(Default)]
pub(crate) struct Admission {
    pub(crate) evictions: Evictions,
    /// The sessions that must not end for others.
    pub(crate) activity: SessionActivity,
}

impl Admission {
    /// Refuses the writes of a batch that exceed a limit. What is `under_way` was proposed and is not
    /// applied yet: it counts as applied.
    pub(crate) fn admit(
        &mut self,
        now: Now,
        local: &mut LocalState,
        under_way: Cost,
        job: &mut Job,
    ) -> Admitted {
        let LocalState { node, keystore, telemetry, .. } = local;
        let mut cost = Cost::default();
        if job.writes().any(|(_, write)| opened_by(write).is_some()) {
            let idle_through = self.activity.idle_through(now, node, keystore);
            let is_spared = |last: u64| idle_through.is_none_or(|idle| last > idle);
            let clock_ms =
                keystore.session_clock_ms(Stamp { clock_ms: now.wall_ms, ..keystore.stamp() });
            cost.opens = refuse_sessions(clock_ms, keystore.sessions(), is_spared, under_way, job);
        }
        let mut admitted = Admitted::all(cost);
        // A write that may have been executed before can no longer be refused.
        if keystore.limits().memory_bytes.is_some() && !job.attempt.is_exposed() {
            let refused = self.beyond_memory(keystore, under_way.growth, job, &mut admitted);
            if !refused.is_empty() {
                telemetry.count_out_of_memory(now, refused.len() as u64, keystore);
            }
            let first = refused.first().copied();
            job.refuse(refused, Refusal::OutOfMemory);
            if let Some(first) = first.filter(|_| job.attempt.is_named()) {
                job.split_before_write_behind(first);
            }
        }
        admitted
    }

    /// Whether there is room for the effects of a transaction, which make the keystore grow by
    /// `growth` bytes, beside those `under_way`. Both are negative if they free memory.
    pub(crate) fn admit_effects(
        &mut self,
        keystore: &mut Keystore,
        growth: i64,
        under_way: i64,
    ) -> bool {
        let need = Need { key: b"", item_bytes: growth.unsigned_abs(), growth };
        growth <= 0 || self.make_room(keystore, need, under_way)
    }

    /// Returns the positions of the stores for which there is no memory, and adds the others to
    /// `admitted`.
    fn beyond_memory(
        &mut self,
        keystore: &mut Keystore,
        under_way: u64,
        job: &Job,
        admitted: &mut Admitted,
    ) -> Vec<usize> {
        let (mut refused, mut may_free) = (Vec::new(), false);
        let mut previous = None;
        let mut prefetcher = Prefetcher::new(job.writes().filter_map(|(_, write)| write.key()));
        for (position, write) in job.writes() {
            let follows_refusal = !refused.is_empty() && job.attempt.is_named();
            // A write that is left for later must evict nothing now.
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
            let old = keystore.get(key).map(|item| item.string().len());
            let new = write.value_bytes(old);
            may_free |= new < old;
            let Some(bytes) = new else { continue };
            let item_bytes = ITEM_OVERHEAD_BYTES + (key.len() + bytes) as u64;
            let growth = old.map_or(item_bytes, |old| bytes.saturating_sub(old) as u64);
            let need = Need { key, item_bytes, growth: growth.cast_signed() };
            let under_way = (under_way + admitted.cost.growth).cast_signed();
            if growth == 0 || self.make_room(keystore, need, under_way) {
                admitted.cost.growth += growth;
            } else if may_free {
                admitted.end = position;
                break;
            } else {
                refused.push(position);
            }
        }
        refused
    }

    /// Whether there is room for a write beside `under_way` bytes of others, maybe on credit. Deleted
    /// items that are in the way are swept first, while the turn has time.
    fn make_room(&mut self, keystore: &mut Keystore, need: Need<'_>, under_way: i64) -> bool {
        let KeystoreLimits { memory_bytes: Some(limit), policy } = keystore.limits() else {
            return true;
        };
        loop {
            match keystore.excess_after(need.growth + under_way) {
                0 => return true,
                _ if !keystore.is_settled() && keystore.slots_left(Share::Background) > 0 => {
                    keystore.sweep(SWEPT_SLOTS);
                }
                // For an item that is larger than all memory, nothing needs to go.
                _ if policy.evicts() && need.item_bytes <= limit => {
                    return self.evictions.make_room(keystore, need.key, need.growth, under_way);
                }
                missing => return !keystore.is_settled() && missing <= limit / CREDIT,
            }
        }
    }
}

/// Refuses to open sessions when all places are taken by sessions in recent use. Otherwise a crowd of
/// new clients could end the sessions of pending writes. Returns how many sessions the batch opens.
fn refuse_sessions(
    clock_ms: u64,
    sessions: &Sessions,
    is_spared: impl Fn(u64) -> bool,
    under_way: Cost,
    job: &mut Job,
) -> usize {
    // A forwarder's own session carries the writes of many clients, so it is never refused.
    let is_forwarder = job.forwarded.is_some() && !job.attempt.is_named();
    let goes_first = is_forwarder || job.attempt.is_exposed();
    // Computed at most once, and only when no place is free.
    let mut room = None;
    let mut has_room_for = |count: usize| {
        let look = || sessions.room(clock_ms, &is_spared);
        count <= sessions.free() || count <= *room.get_or_insert_with(look)
    };
    let (mut opens, mut refused) = (0, Vec::new());
    for (position, write) in job.writes() {
        match opened_by(write) {
            Some(session) if !sessions.is_open(session, clock_ms) => {
                if goes_first || has_room_for(under_way.opens + opens + 1) {
                    opens += 1;
                } else {
                    refused.push(position);
                }
            }
            _ => {}
        }
    }
    job.refuse(refused, Refusal::TooManySessions);
    opens
}

/// While the keystore is not [settled](Keystore::is_settled), stores may exceed the memory limit by one
/// part in this many.
const CREDIT: u64 = 64;

/// The memory that a write needs.
#[derive(Clone, Copy)]
struct Need<'a> {
    /// Its key, which is not evicted for it.
    key: &'a [u8],
    /// The memory of what it stores.
    item_bytes: u64,
    /// The same without what that replaces.
    growth: i64,
}

/// The session that this operation opens, if any.
fn opened_by(write: &Operation<Bytes>) -> Option<u64> {
    let Operation::OpenSession(OpenSession { session }) = write else { return None };
    Some(*session)
}

#[cfg(test)]
mod tests {
    use model::operation::{DeletePrefix, Store, StoreVerb};

    use super::*;
    use state::command::Command;

    fn apply(keystore: &mut Keystore, operation: Operation<&[u8]>) {
        keystore.apply(keystore.applied() + 1, &Command::write(0, None, operation));
    }

    #[test]
    fn stores_do_not_wait_until_it_is_known_how_much_a_delete_has_freed() {
        let mut keystore = Keystore::new(KeystoreLimits::default());
        for number in 0..200 {
            let (verb, key, value) = (StoreVerb::Set, format!("kept/{number}"), b"x".as_slice());
            let store = Store { verb, key: key.as_bytes(), flags: 0, exptime: 0, value };
            apply(&mut keystore, Operation::Store(store));
        }
        let memory_bytes = Some(keystore.memory_bytes());
        keystore.set_limits(KeystoreLimits { memory_bytes, ..KeystoreLimits::default() });
        keystore.limit_work(4);
        let has_room = |keystore: &mut Keystore, bytes: u64| {
            let growth = (ITEM_OVERHEAD_BYTES + 3 + bytes).cast_signed();
            Admission::default().admit_effects(keystore, growth, 0)
        };
        assert!(!has_room(&mut keystore, 1));
        let prefix = b"nothing".as_slice();
        apply(&mut keystore, Operation::DeletePrefix(DeletePrefix { prefix }));
        assert!(has_room(&mut keystore, 1));
        assert!(!has_room(&mut keystore, 1000), "the credit is small");
        keystore.settle();
        assert!(!has_room(&mut keystore, 1));
    }
}
