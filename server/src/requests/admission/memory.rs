//! The memory limit of this server, and the limit on sessions. Only a leader checks them, before it
//! proposes. An entry in the log is applied on all servers, whatever their limits.
//!
//! A leader that evicts makes room for a store by an entry of its own, behind that of the store. So
//! the items that the store needs, as an `append` does, are not evicted under it.
//!
//! After a delete of a prefix, nobody knows how much memory is free until the sweep has passed the
//! whole keystore. Stores sweep a part of it themselves. If they find too little, they do not wait for
//! the rest, but may exceed the limit a little: see [`CREDIT`].

use bytes::Bytes;
use model::operation::{OpenSession, Operation};
use model::refusal::Refusal;
use model::response::Prefetcher;
use state::keystore::sessions::Sessions;
use state::keystore::{ITEM_OVERHEAD_BYTES, Keystore, KeystoreLimits, Victims};

use super::session_activity::SessionActivity;
use crate::requests::job::Job;
use crate::requests::proposals::Cost;
use crate::requests::time::expiry::SWEPT_SLOTS;
use crate::requests::{Node, Now};

/// What a leader remembers to stay within its limits.
#[derive(Default)]
pub(crate) struct Admission {
    /// The items to evict.
    victims: Vec<Victims>,
    /// The sessions that must not end for others.
    pub(crate) activity: SessionActivity,
}

impl Admission {
    /// Refuses the writes of a batch that exceed a limit. Returns the cost of the others, and how many
    /// stores were refused for want of memory. What is `under_way` was proposed and is not applied
    /// yet: it counts as applied.
    pub(crate) fn refuse(
        &mut self,
        now: Now,
        node: &Node,
        keystore: &mut Keystore,
        under_way: Cost,
        job: &mut Job,
    ) -> (Cost, u64) {
        let (mut cost, mut without_memory) = (Cost::default(), 0);
        if job.writes().any(|(_, write)| opened_by(write).is_some()) {
            let lately_behind = self.activity.lately_behind(now, node, keystore);
            let is_spared = |last: u64| lately_behind.is_none_or(|behind| last > behind);
            cost.opens = refuse_sessions(now, keystore.sessions(), is_spared, under_way, job);
        }
        // A write that may have been executed before can no longer be refused.
        if keystore.limits().memory_bytes.is_some() && !job.attempt.is_exposed() {
            let (growth, refused) =
                beyond_memory(keystore, under_way.growth, job, &mut self.victims);
            without_memory = refused.len() as u64;
            job.refuse(refused, Refusal::OutOfMemory);
            cost.growth = growth;
        }
        (cost, without_memory)
    }

    /// Whether there is room for the effects of a transaction, which make the keystore grow by
    /// `growth` bytes, beside those `under_way`.
    pub(crate) fn admit(&mut self, keystore: &mut Keystore, growth: u64, under_way: u64) -> bool {
        let (need, sweeps) = (Need { key: b"", item_bytes: growth, growth }, &mut { MOST_SWEEPS });
        growth == 0 || make_room(keystore, need, under_way, sweeps, &mut self.victims)
    }

    /// Takes the evictions that were chosen since the last call.
    pub(crate) fn take_victims(&mut self) -> Vec<Victims> {
        std::mem::take(&mut self.victims)
    }
}

/// Refuses to open sessions when all places are taken by sessions in recent use. Otherwise a crowd of
/// new clients could end the sessions of pending writes. Returns how many sessions the batch opens.
fn refuse_sessions(
    now: Now,
    sessions: &Sessions,
    is_spared: impl Fn(u64) -> bool,
    under_way: Cost,
    job: &mut Job,
) -> usize {
    let clock_ms = now.wall_ms;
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

/// Steps of the sweep that a batch of stores may take. All of a large keystore would take longer than
/// the followers wait for heartbeats.
const MOST_SWEEPS: u32 = 32;

/// While the keystore is not [settled](Keystore::is_settled), stores may exceed the memory limit by one
/// part in this many.
const CREDIT: u64 = 64;

/// Finds the stores for which there is no memory, even by evicting `victims`. Returns by how many
/// bytes the others may make the keystore grow, and the positions of those without room.
fn beyond_memory(
    keystore: &mut Keystore,
    under_way: u64,
    job: &Job,
    victims: &mut Vec<Victims>,
) -> (u64, Vec<usize>) {
    let (mut growth, mut refused, mut sweeps) = (0, Vec::new(), MOST_SWEEPS);
    let mut prefetcher = Prefetcher::new(job.writes().filter_map(|(_, write)| write.key()));
    for (position, write) in job.writes() {
        let Some(key) = write.key() else { continue };
        prefetcher.step(keystore);
        let old = keystore.get(key).map(|item| item.value.len());
        let Some(bytes) = write.value_bytes(old) else { continue };
        let more = match old {
            Some(old) => bytes.saturating_sub(old) as u64,
            None => ITEM_OVERHEAD_BYTES + (key.len() + bytes) as u64,
        };
        let item_bytes = ITEM_OVERHEAD_BYTES + (key.len() + bytes) as u64;
        let need = Need { key, item_bytes, growth: more };
        if more == 0 || make_room(keystore, need, under_way + growth, &mut sweeps, victims) {
            growth += more;
        } else {
            refused.push(position);
        }
    }
    (growth, refused)
}

/// The memory that a write needs.
#[derive(Clone, Copy)]
struct Need<'a> {
    /// Its key, which is not evicted for it.
    key: &'a [u8],
    /// The memory of what it stores.
    item_bytes: u64,
    /// The same without what that replaces.
    growth: u64,
}

/// Whether there is room for a write beside `under_way` bytes of others, maybe on credit. Deleted
/// items that are in the way are swept first, if `sweeps` allows it, then others are chosen for
/// eviction.
///
/// A store evicts no more than about twice its own size. So if the limit was lowered by gigabytes,
/// the keystore shrinks with each store, and none of them waits for all of that.
fn make_room(
    keystore: &mut Keystore,
    Need { key, item_bytes, growth }: Need<'_>,
    under_way: u64,
    sweeps: &mut u32,
    victims: &mut Vec<Victims>,
) -> bool {
    let KeystoreLimits { memory_bytes: limit, evicts } = keystore.limits();
    // For an item that is larger than all memory, nothing needs to go.
    let may_evict = evicts && limit.is_some_and(|limit| item_bytes <= limit);
    let (at_most, mut freed) = (2 * item_bytes, 0);
    loop {
        match keystore.missing_for(growth + under_way) {
            0 => return true,
            _ if freed >= at_most => return true,
            _ if !keystore.is_settled() && *sweeps > 0 => {
                *sweeps -= 1;
                keystore.sweep(SWEPT_SLOTS);
            }
            missing if !may_evict => {
                let has_credit = !evicts && !keystore.is_settled();
                return has_credit && limit.is_some_and(|limit| missing <= limit / CREDIT);
            }
            missing => match keystore.choose_victims(missing.min(at_most), key) {
                Some(chosen) => {
                    freed += chosen.bytes;
                    victims.push(chosen);
                }
                // What is under way can be evicted as soon as it is there.
                None => return keystore.missing_for(growth) == 0,
            },
        }
    }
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
        keystore.set_limits(KeystoreLimits { memory_bytes, evicts: false });
        let has_room = |keystore: &mut Keystore, bytes: u64| {
            let growth = ITEM_OVERHEAD_BYTES + 3 + bytes;
            make_room(
                keystore,
                Need { key: b"new", item_bytes: growth, growth },
                0,
                &mut 0,
                &mut Vec::new(),
            )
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
