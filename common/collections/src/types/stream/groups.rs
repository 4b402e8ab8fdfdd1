//! A stream's consumer groups, with their consumers and pending entries.
//!
//! Groups and consumers are identified by numbers, so that pending entries do not have to repeat
//! their names. A [`Group`] or [`Consumer`] value is a copy, and changes to it take effect only
//! when it is stored.
//!
//! A *pending* entry has been delivered to a consumer but not yet acknowledged. A *released*
//! entry is a pending entry that has no owner, because its consumer gave it up with `XNACK`. The
//! [parent module](super) shows the layout of the keys.
//!
//! A group may have a *delivery index*, which sorts its pending entries for `XREADGROUP ... CLAIM`.
//! The index sorts first by *slot*, which is 0 for a released entry and otherwise the delivery time
//! plus 1, and is unrelated to hash slots. Within a slot, it sorts by an *order number*.
//!
//! All of this data is stored in the stream's sorted collection. A key's *rank* is its position
//! there, and a *splice* is one edit that replaces a range of ranks.

use std::ops::RangeInclusive;

use super::id::{StreamId, decode_numbers, encode_numbers, put_ordered, take_ordered};
use super::log::Stream;
use crate::entry::Entry;
use crate::types::hashed::{self, Key};

// The first byte of a group's own key, and of the keys of its consumers and pending entries.
pub(super) const GROUPS: u8 = 1;
pub(super) const GROUP_DATA: u8 = 2;

// The sections within a group: consumers by name, their names by number, the pending ids that each
// consumer owns, all pending entries by id, and the delivery index.
pub(super) const CONSUMERS: u8 = b'C';
const NAMES: u8 = b'N';
const OWNED: u8 = b'O';
pub(super) const PENDING: u8 = b'P';
pub(super) const BY_DELIVERY: u8 = b'T';

/// The owner of released entries. Consumers are numbered from 1.
const NO_OWNER: u64 = 0;

/// A consumer group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Group {
    number: u64,
    /// The last delivered id. Only entries after it are new to the group.
    pub last_id: StreamId,
    /// The number of entries added to the stream up to `last_id`, if known.
    pub entries_read: Option<u64>,
    /// Whether the group has a [delivery index](super::delivery_order).
    pub(super) is_indexed: bool,
}

/// A consumer of a group.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Consumer {
    number: u64,
    /// The time at which the consumer last asked for entries, in Unix milliseconds.
    pub seen_ms: u64,
    /// The time at which the consumer last received a pending entry, in Unix milliseconds.
    pub active_ms: Option<u64>,
}

/// An entry that has been delivered but not yet acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pending {
    /// The id of the entry, which may have been deleted since.
    pub id: StreamId,
    owner: u64,
    /// The time of the last delivery in Unix milliseconds, or 0 if the entry was released.
    pub delivered_ms: u64,
    /// The number of times the entry has been delivered.
    pub deliveries: u64,
    /// The entry's order number in the [delivery index](super::delivery_order).
    pub(super) order: u64,
}

impl Group {
    pub(super) fn decode(value: &[u8]) -> Group {
        let [number, ms, sequence, read, is_indexed] = decode_numbers(value);
        let last_id = StreamId { ms, sequence };
        Group { number, last_id, entries_read: read.checked_sub(1), is_indexed: is_indexed != 0 }
    }

    /// Returns whether [`Stream::index_deliveries`] has been called for the group.
    pub fn is_indexed(&self) -> bool {
        self.is_indexed
    }

    /// Returns the common key prefix of the group's consumers and pending entries.
    fn prefix(&self) -> Key {
        let mut prefix = Key::new();
        prefix.push(GROUP_DATA);
        put_ordered(self.number, &mut prefix);
        prefix
    }

    pub(super) fn key(&self, section: u8, rest: &[u8]) -> Key {
        let mut key = self.prefix();
        key.push(section);
        if !rest.is_empty() {
            key.extend_from_slice_copy(rest);
        }
        key
    }

    fn consumer_key(&self, section: u8, consumer: u64) -> Key {
        let mut key = self.key(section, &[]);
        put_ordered(consumer, &mut key);
        key
    }

    /// Returns the key prefix of the pending ids of `consumer`, or of the entire group if it is
    /// `None`.
    fn pending_prefix(&self, consumer: Option<&Consumer>) -> Key {
        consumer.map_or_else(|| self.key(PENDING, &[]), |it| self.consumer_key(OWNED, it.number))
    }
}

impl Consumer {
    pub(super) fn decode(value: &[u8]) -> Consumer {
        let [number, seen_ms, active] = decode_numbers(value);
        Consumer { number, seen_ms, active_ms: active.checked_sub(1) }
    }

    /// Creates a pending entry that is owned by this consumer.
    pub fn pending(&self, id: StreamId, delivered_ms: u64, deliveries: u64) -> Pending {
        Pending { id, owner: self.number, delivered_ms, deliveries, order: 0 }
    }
}

impl Pending {
    /// Creates a released entry.
    pub fn released(id: StreamId, deliveries: u64) -> Pending {
        Pending { id, owner: NO_OWNER, delivered_ms: 0, deliveries, order: 0 }
    }

    /// Returns whether the entry has no owner.
    pub fn is_released(&self) -> bool {
        self.owner == NO_OWNER
    }

    /// If the entry is released, returns a number that is higher for those released later.
    pub fn release_order(&self) -> Option<u64> {
        self.is_released().then_some(self.order)
    }

    pub(super) fn decode(id: StreamId, value: &[u8]) -> Pending {
        let [owner, delivered_ms, deliveries, order] = decode_numbers(value);
        Pending { id, owner, delivered_ms, deliveries, order }
    }

    fn encode(&self) -> Key {
        let numbers = [self.owner, self.delivered_ms, self.deliveries, self.order];
        // An order number of 0 is omitted, because a missing number decodes as 0.
        encode_numbers(&numbers[..3 + usize::from(self.order != 0)])
    }
}

fn group_key(name: &[u8]) -> Key {
    hashed::join([GROUPS], name)
}

/// Encodes `None` as 0 and `Some(n)` as `n + 1`.
fn encode_optional(number: Option<u64>) -> u64 {
    number.map_or(0, |number| number.saturating_add(1))
}

/// Methods for groups and consumers.
impl Stream {
    /// Iterates over all groups, sorted by name.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], Group)> {
        self.entries_with_prefix(group_key(b"")).map(|(name, value)| (name, Group::decode(value)))
    }

    /// Returns the group with the given name.
    pub fn group(&self, name: &[u8]) -> Option<Group> {
        self.collection.get(&group_key(name)).map(Group::decode)
    }

    /// Adds a group. No group with this name may exist yet.
    pub fn add_group(&mut self, name: &[u8], last_id: StreamId, entries_read: Option<u64>) {
        let group = Group { number: self.next_number(), last_id, entries_read, is_indexed: false };
        self.store_group(name, &group);
    }

    /// Stores `group` under `name`.
    pub fn store_group(&mut self, name: &[u8], group: &Group) {
        let Group { number, last_id, entries_read, is_indexed } = *group;
        // The final 1 is the `is_indexed` flag. It is omitted if false, and then decodes as 0.
        let numbers = [number, last_id.ms, last_id.sequence, encode_optional(entries_read), 1];
        self.insert(&group_key(name), &encode_numbers(&numbers[..4 + usize::from(is_indexed)]));
    }

    /// Removes a group with its consumers and pending entries. Returns whether the group existed.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        let Some(group) = self.group(name) else { return false };
        self.collection.remove_range(self.collection.prefix_ranks(&group.prefix()));
        self.collection.remove(&group_key(name))
    }

    /// Iterates over a group's consumers, sorted by name.
    pub fn consumers(&self, group: &Group) -> impl ExactSizeIterator<Item = (&[u8], Consumer)> {
        self.entries_with_prefix(group.key(CONSUMERS, &[]))
            .map(|(name, value)| (name, Consumer::decode(value)))
    }

    /// Returns the consumer with the given name.
    pub fn consumer(&self, group: &Group, name: &[u8]) -> Option<Consumer> {
        self.collection.get(&group.key(CONSUMERS, name)).map(Consumer::decode)
    }

    /// Returns the named consumer, creating it if necessary, with its seen time set to `seen_ms`.
    /// The caller must store the result.
    pub fn touch_consumer(&mut self, group: &Group, name: &[u8], seen_ms: u64) -> Consumer {
        if let Some(consumer) = self.consumer(group, name) {
            return Consumer { seen_ms, ..consumer };
        }
        let number = self.next_number();
        self.insert(&group.consumer_key(NAMES, number), name);
        Consumer { number, seen_ms, active_ms: None }
    }

    /// Stores `consumer` under `name`.
    pub fn store_consumer(&mut self, group: &Group, name: &[u8], consumer: &Consumer) {
        let value = encode_numbers(&[
            consumer.number,
            consumer.seen_ms,
            encode_optional(consumer.active_ms),
        ]);
        self.insert(&group.key(CONSUMERS, name), &value);
    }

    /// Removes a consumer. This takes up to two splices for each of its pending entries.
    pub fn remove_consumer(&mut self, group: &Group, name: &[u8]) {
        let Some(consumer @ Consumer { number, .. }) = self.consumer(group, name) else { return };
        let owned = group.consumer_key(OWNED, number);
        let pending = group.pending_prefix(None);
        let key = |(id, _): (&[u8], _)| [&pending[..], id].concat();
        let mut keys: Vec<_> = self.entries_with_prefix(owned.clone()).map(key).collect();
        if group.is_indexed {
            let entries = self.pending_range(group, Some(&consumer), StreamId::MIN..=StreamId::MAX);
            keys.extend(entries.map(|entry| entry.index_key(group).to_vec()));
        }
        self.collection.remove_keys(keys);
        self.collection.remove_range(self.collection.prefix_ranks(&owned));
        self.collection.remove(&group.consumer_key(NAMES, number));
        self.collection.remove(&group.key(CONSUMERS, name));
    }

    /// Iterates over the entries whose keys start with `prefix`, yielding the rest of each key and
    /// its value.
    fn entries_with_prefix(&self, prefix: Key) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> {
        let entries = self.collection.range(self.collection.prefix_ranks(&prefix));
        entries.map(move |entry| (entry.key.get(prefix.len()..).unwrap_or_default(), entry.value))
    }
}

/// Methods for pending entries.
impl Stream {
    /// Iterates over the pending entries within `ids` that belong to `consumer`, or to the entire
    /// group if it is `None`.
    pub fn pending_range(
        &self,
        group: &Group,
        consumer: Option<&Consumer>,
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = Pending> + ExactSizeIterator + use<'_> {
        let prefix = group.pending_prefix(consumer);

        // A consumer's section holds only ids. The delivery data is in the group's section.
        let group_prefix = consumer.map(|_| group.pending_prefix(None));
        self.collection.range(self.ranks(&prefix, ids)).map(move |entry| {
            let id = StreamId::decode(entry.key.get(prefix.len()..).unwrap_or_default());
            let value = match &group_prefix {
                Some(prefix) => self.collection.get(&id.key(prefix)).unwrap_or_default(),
                None => entry.value,
            };
            Pending::decode(id, value)
        })
    }

    /// Returns the highest id that is pending in `group`.
    pub fn last_pending_id(&self, group: &Group) -> Option<StreamId> {
        // `PENDING + 1` sorts directly after all keys of the `PENDING` section.
        let after = self.collection.rank(&group.key(PENDING + 1, &[]));
        let last = self.collection.at(after.checked_sub(1)?)?;
        last.key.strip_prefix(&group.pending_prefix(None)[..]).map(StreamId::decode)
    }

    /// Returns the number of pending entries of `consumer`, or of the entire group if it is `None`.
    pub fn pending_count(&self, group: &Group, consumer: Option<&Consumer>) -> usize {
        self.collection.prefix_ranks(&group.pending_prefix(consumer)).len()
    }

    /// Returns the number of released entries in `group`.
    pub fn released_count(&self, group: &Group) -> usize {
        self.collection.prefix_ranks(&group.consumer_key(OWNED, NO_OWNER)).len()
    }

    /// Like [`Stream::consumers`], but also yields each consumer's number of pending entries. A
    /// search is needed only for consumers that have many.
    pub fn consumers_with_counts(
        &self,
        group: &Group,
    ) -> impl ExactSizeIterator<Item = (&[u8], Consumer, usize)> {
        const MAX_SCANNED: usize = 32;
        let prefix = group.key(OWNED, &[]);
        let mut owned = self.collection.range(self.collection.prefix_ranks(&prefix));
        let mut counts: Vec<(u64, usize)> = Vec::new();

        // The entries are sorted by owner. Count short runs by scanning them. For a long run,
        // search for its end and continue from there.
        while let Some(entry) = owned.next() {
            let owner = take_ordered(&mut entry.key.get(prefix.len()..).unwrap_or_default());
            match counts.last_mut().filter(|(last, _)| *last == owner) {
                None => counts.push((owner, 1)),
                Some((_, count)) if *count < MAX_SCANNED => *count += 1,
                Some((_, count)) => {
                    let ranks = self.collection.prefix_ranks(&group.consumer_key(OWNED, owner));
                    *count = ranks.len();
                    // Compute the end of the section: the iterator has consumed `MAX_SCANNED + 1`
                    // entries of this run, and has `owned.len()` entries left.
                    let end = ranks.start + MAX_SCANNED + 1 + owned.len();
                    owned = self.collection.range(ranks.end..end);
                }
            }
        }
        self.consumers(group).map(move |(name, consumer)| {
            let found = counts.binary_search_by_key(&consumer.number, |(owner, _)| *owner);
            (name, consumer, found.map_or(0, |at| counts[at].1))
        })
    }

    /// Returns the pending entry with the given id.
    pub fn pending(&self, group: &Group, id: StreamId) -> Option<Pending> {
        let value = self.collection.get(&id.key(&group.pending_prefix(None)))?;
        Some(Pending::decode(id, value))
    }

    /// Returns the name of the consumer that owns a pending entry. It is empty for a released
    /// entry.
    pub fn owner(&self, group: &Group, pending: &Pending) -> &[u8] {
        self.collection.get(&group.consumer_key(NAMES, pending.owner)).unwrap_or_default()
    }

    /// Stores a pending entry, taking it away from its previous owner if there is one.
    ///
    /// If the group has a delivery index, the entry sorts after all others with the same delivery
    /// time, or after all other released entries if it is released. Before storing a released
    /// entry, call `index_deliveries`, because the order of releases is recorded only for a group
    /// with an index.
    pub fn store_pending(&mut self, group: &Group, pending: &Pending) {
        // The order number breaks ties within a slot of the index. Without an index, it is 0.
        let order = if group.is_indexed { self.next_order(group, pending.slot()) } else { 0 };
        self.replace_pending(group, &Pending { order, ..*pending });
    }

    /// Stores a released entry with the given [order](Pending::release_order). The group must have
    /// a delivery index.
    pub fn restore_released(&mut self, group: &Group, id: StreamId, deliveries: u64, order: u64) {
        self.replace_pending(group, &Pending { order, ..Pending::released(id, deliveries) });
    }

    fn replace_pending(&mut self, group: &Group, pending: &Pending) {
        let Pending { id, owner, .. } = *pending;
        let old = self.pending(group, id);
        if let Some(old) = &old {
            self.unindex(group, old);
        }
        if group.is_indexed {
            self.insert(&pending.index_key(group), &[]);
        }
        let old_owner = old.map(|old| old.owner);
        if old_owner != Some(owner) {
            if let Some(old_owner) = old_owner {
                self.collection.remove(&id.key(&group.consumer_key(OWNED, old_owner)));
            }
            self.insert(&id.key(&group.consumer_key(OWNED, owner)), &[]);
        }
        self.insert(&id.key(&group.pending_prefix(None)), &pending.encode());
    }

    /// Adds `ids` as pending for `consumer`, each delivered once at the consumer's seen time. The
    /// ids must be ascending and greater than all ids that are pending in the group. This takes one
    /// splice for each section.
    pub fn append_pending(&mut self, group: &Group, consumer: &Consumer, ids: &[StreamId]) {
        let Some(first) = ids.first() else { return };
        let mut delivery = consumer.pending(*first, consumer.seen_ms, 1);
        if group.is_indexed {
            delivery.order = self.next_order(group, delivery.slot());
            self.insert_run(ids, |id| Pending { id, ..delivery }.index_key(group), &[]);
        }
        for (owner, value) in [(None, &delivery.encode()[..]), (Some(consumer), &[])] {
            let prefix = group.pending_prefix(owner);
            self.insert_run(ids, |id| id.key(&prefix), value);
        }
    }

    /// Inserts the key of each id with `value`. No existing key may sort between them.
    fn insert_run(&mut self, ids: &[StreamId], key: impl Fn(StreamId) -> Key, value: &[u8]) {
        let keys: Vec<_> = ids.iter().copied().map(key).collect();
        let at = self.collection.rank(&keys[0]);
        self.splice(at..at, keys.iter().map(|key| Entry::new(key, value)));
    }

    /// Removes a pending entry. Returns whether it was pending.
    pub fn acknowledge(&mut self, group: &Group, id: StreamId) -> bool {
        let key = id.key(&group.pending_prefix(None));
        let Ok((rank, value)) = self.collection.search(&key) else { return false };
        let pending = Pending::decode(id, value);
        self.collection.remove_range(rank..rank + 1);
        self.collection.remove(&id.key(&group.consumer_key(OWNED, pending.owner)));
        self.unindex(group, &pending);
        true
    }
}
