//! The *delivery index*, which sorts a group's pending entries from the longest idle to the most
//! recently delivered. `XREADGROUP ... CLAIM` claims them in this order.
//!
//! Maintaining the index makes every delivery and acknowledgment slower, so a group gets it only
//! when a client first uses `CLAIM` or `XNACK` on it. Each index key has three parts:
//!
//! 1. The *slot*, which is unrelated to the hash slots of shards. It is 0 for a *released* entry,
//!    meaning one that its consumer gave up with `XNACK`, so those entries sort first. For any other
//!    entry, it is the delivery time in milliseconds plus 1.
//!
//! 2. The *order number*, which is higher for an entry that was delivered or released later within
//!    the same slot. New entries that are delivered together share one order number, and those
//!    delivered before the group got its index all have 0.
//!
//! 3. The entry's id, which breaks the remaining ties.

use super::groups::{BY_DELIVERY, Group, Pending};
use super::id::{StreamId, encode_numbers, take_ordered};
use super::log::Stream;
use crate::entry::Entry;
use crate::types::hashed::Key;

impl Pending {
    /// Returns the entry's *slot*, the first number in its index key. Slot 0 is reserved for
    /// released entries, so any other entry's slot is its delivery time plus 1.
    pub(super) fn slot(&self) -> u64 {
        if self.is_released() { 0 } else { self.delivered_ms.saturating_add(1) }
    }

    pub(super) fn index_key(&self, group: &Group) -> Key {
        self.id.key(&group.key(BY_DELIVERY, &encode_numbers(&[self.slot(), self.order])))
    }
}

/// Decodes the slot, the order number and the id from the part of an index key after its prefix.
fn decode(mut rest: &[u8]) -> (u64, u64, StreamId) {
    (take_ordered(&mut rest), take_ordered(&mut rest), StreamId::decode(rest))
}

/// Methods for the delivery index.
impl Stream {
    /// Gives the group `name` a delivery index, unless it has one.
    pub fn index_deliveries(&mut self, name: &[u8], group: &mut Group) {
        if std::mem::replace(&mut group.is_indexed, true) {
            return;
        }
        self.store_group(name, group);
        let pending = self.pending_range(group, None, StreamId::MIN..=StreamId::MAX);
        let mut keys: Vec<_> = pending.map(|it| it.index_key(group)).collect();
        keys.sort_unstable();
        let at = self.collection.rank(&group.key(BY_DELIVERY, &[]));
        self.splice(at..at, keys.iter().map(|key| Entry::new(key, &[])));
    }

    /// Iterates over the ids of the indexed entries that were released, or were last delivered at
    /// or before `until_ms`. The longest idle entry comes first.
    pub fn delivered_until(
        &self,
        group: &Group,
        until_ms: u64,
    ) -> impl ExactSizeIterator<Item = StreamId> + use<'_> {
        let prefix = group.key(BY_DELIVERY, &[]);
        let ranks = self.collection.rank(&prefix)..self.slot_end(group, until_ms.saturating_add(1));
        self.collection.range(ranks).map(move |entry| decode(&entry.key[prefix.len()..]).2)
    }

    /// Returns the earliest delivery time after `after_ms` among the indexed entries.
    pub fn first_delivery_after(&self, group: &Group, after_ms: u64) -> Option<u64> {
        let next = self.collection.at(self.slot_end(group, after_ms.saturating_add(1)))?;
        let (slot, ..) = decode(next.key.strip_prefix(&group.key(BY_DELIVERY, &[])[..])?);
        // Convert the slot back to a delivery time.
        slot.checked_sub(1)
    }

    /// Removes an entry from the index, but leaves it pending. This is for entries that were
    /// deleted from the stream, which `CLAIM` would otherwise have to skip again and again.
    pub fn unindex(&mut self, group: &Group, pending: &Pending) {
        if group.is_indexed {
            self.collection.remove(&pending.index_key(group));
        }
    }

    /// Returns the order number that places an entry after all others in `slot`.
    pub(super) fn next_order(&self, group: &Group, slot: u64) -> u64 {
        let last = self.slot_end(group, slot).checked_sub(1).and_then(|at| self.collection.at(at));
        let prefix = group.key(BY_DELIVERY, &encode_numbers(&[slot]));
        let rest = last.and_then(|entry| entry.key.strip_prefix(&prefix[..]));
        rest.map_or(0, |mut rest| take_ordered(&mut rest).saturating_add(1))
    }

    /// Returns the position in the collection directly after the index entries of `slot` and all
    /// earlier slots.
    fn slot_end(&self, group: &Group, slot: u64) -> usize {
        self.collection.rank(&group.key(BY_DELIVERY, &encode_numbers(&[slot.saturating_add(1)])))
    }
}
