//! Tests a stream against a naive reference model as it grows from the packed form into a tree.

use std::collections::BTreeMap;

use super::*;
use crate::types::CollectionType;

const ALL: std::ops::RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

/// The owner that the reference model gives a released entry.
const RELEASED: &[u8] = b"released";

type Fields = Vec<[Vec<u8>; 2]>;

/// Maps each pending id to its consumer, delivery time and delivery count.
type Deliveries = BTreeMap<StreamId, (Vec<u8>, u64, u64)>;

#[derive(Default)]
struct Twin {
    entries: BTreeMap<StreamId, Fields>,
    last_id: StreamId,
    max_deleted_id: StreamId,
    added: u64,
    groups: BTreeMap<Vec<u8>, Deliveries>,
}

struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        (self.0 >> 33) % bound
    }

    /// Returns one of a few names, each of which is a prefix of the next.
    fn name(&mut self) -> Vec<u8> {
        vec![0xff; self.below(3) as usize]
    }

    fn id(&mut self, twin: &Twin) -> StreamId {
        let at = self.below(twin.entries.len() as u64 + 1) as usize;
        twin.entries.keys().nth(at).copied().unwrap_or(twin.last_id)
    }
}

fn change_entries(stream: &mut Stream, twin: &mut Twin, random: &mut Random) {
    let id = random.id(twin);
    match random.below(40) {
        0 => {
            let count = random.below(8) as usize;
            stream.trim(count);
            twin.entries = std::mem::take(&mut twin.entries).into_iter().skip(count).collect();
        }
        1..8 => {
            let was_there = twin.entries.remove(&id).is_some();
            assert_eq!(stream.remove(id), was_there);
            if was_there {
                twin.max_deleted_id = twin.max_deleted_id.max(id);
            }
        }
        _ => {
            let later = StreamId { ms: twin.last_id.ms + (1 << random.below(40)), sequence: 0 };
            twin.last_id = if random.below(2) == 0 { later } else { twin.last_id.next().unwrap() };
            let count = 1 + random.below(2);
            let field = |_| [random.name(), vec![7; random.below(3) as usize * 9]];
            let fields: Fields = (0..count).map(field).collect();
            stream.add(twin.last_id, &fields);
            twin.entries.insert(twin.last_id, fields);
            twin.added += 1;
        }
    }
}

fn change_groups(stream: &mut Stream, twin: &mut Twin, random: &mut Random) {
    let id = random.id(twin);
    let [group_name, name] = [random.name(), random.name()];
    let Some(mut group) = stream.group(&group_name) else {
        stream.add_group(&group_name, id, None);
        return assert!(twin.groups.insert(group_name, Deliveries::new()).is_none());
    };
    let pending = twin.groups.get_mut(&group_name).unwrap();
    let now_ms = 1 << random.below(30);
    let consumer = stream.touch_consumer(&group, &name, now_ms);
    stream.store_consumer(&group, &name, &consumer);
    match random.below(40) {
        0 => {
            assert_eq!(stream.remove_group(&group_name), twin.groups.remove(&group_name).is_some());
        }
        1 => {
            stream.remove_consumer(&group, &name);
            pending.retain(|_, (owner, ..)| *owner != name);
            assert_eq!(stream.consumer(&group, &name), None);
        }
        2..10 => {
            let is_new = |id: &StreamId| pending.keys().next_back().is_none_or(|last| id > last);
            let ids: Vec<_> = twin.entries.keys().copied().filter(is_new).take(9).collect();
            stream.append_pending(&group, &consumer, &ids);
            pending.extend(ids.iter().map(|id| (*id, (name.clone(), now_ms, 1))));
        }
        10 => stream.index_deliveries(&group_name, &mut group),
        11..14 if group.is_indexed() => {
            stream.store_pending(&group, &Pending::released(id, 7));
            pending.insert(id, (RELEASED.to_vec(), 0, 7));
            let is_released = |id: &StreamId| pending[id].0 == RELEASED;
            assert_eq!(stream.delivered_until(&group, 0).filter(is_released).last(), Some(id));
        }
        11..25 => assert_eq!(stream.acknowledge(&group, id), pending.remove(&id).is_some()),
        deliveries => {
            stream.store_pending(&group, &consumer.pending(id, now_ms, deliveries));
            pending.insert(id, (name, now_ms, deliveries));
        }
    }
}

fn compare(stream: &Stream, twin: &Twin, random: &mut Random) {
    assert_eq!((stream.len(), stream.entries_added()), (twin.entries.len(), twin.added));
    assert_eq!((stream.last_id(), stream.max_deleted_id()), (twin.last_id, twin.max_deleted_id));
    assert_eq!(stream.first_id(), twin.entries.keys().next().copied().unwrap_or_default());
    let ids = random.id(twin)..=random.id(twin);
    let fields = |it: StreamEntry<'_>| it.fields().map(|(a, b)| [a.into(), b.into()]).collect();
    let found: Vec<(_, Fields)> = stream.range(ids.clone()).map(|it| (it.id, fields(it))).collect();
    let expected = twin.entries.iter().filter(|(id, _)| ids.contains(id));
    assert!(found.iter().map(|(id, fields)| (id, fields)).eq(expected));
    assert_eq!(stream.count_below(*ids.end()), twin.entries.range(..ids.end()).count());
    assert!(stream.groups().map(|(name, _)| name).eq(twin.groups.keys()));
    for ((_, group), expected) in stream.groups().zip(twin.groups.values()) {
        let pending = |consumer| -> Deliveries {
            let owner = |it: &Pending| {
                if it.is_released() { RELEASED } else { stream.owner(&group, it) }.to_vec()
            };
            let all = stream.pending_range(&group, Option::as_ref(&consumer), ALL);
            all.map(|it| (it.id, (owner(&it), it.delivered_ms, it.deliveries))).collect()
        };
        assert_eq!(pending(None), *expected);
        let times = || expected.values().map(|(_, ms, _)| *ms).filter(|_| group.is_indexed());
        let until_ms = 1 << random.below(30);
        let mut idle: Vec<_> = times().filter(|ms| *ms <= until_ms).collect();
        idle.sort_unstable();
        assert!(stream.delivered_until(&group, until_ms).map(|id| expected[&id].1).eq(idle));
        let next_ms = times().filter(|ms| *ms > until_ms).min();
        assert_eq!(stream.first_delivery_after(&group, until_ms), next_ms);
        assert_eq!(stream.released_count(&group), times().filter(|ms| *ms == 0).count());
        for (name, consumer) in stream.consumers(&group) {
            let mut own = expected.clone();
            own.retain(|_, (owner, ..)| owner == name);
            assert_eq!(stream.pending_count(&group, Some(&consumer)), own.len());
            assert_eq!(pending(Some(consumer)), own);
        }
    }
}

#[test]
fn stream_matches_the_reference_model() {
    for seed in 0..8 {
        let mut random = Random(seed);
        let mut stream = Stream::default();
        let mut twin = Twin::default();
        for step in 0..600 {
            let change = if random.below(2) == 0 { change_entries } else { change_groups };
            change(&mut stream, &mut twin, &mut random);
            stream = Stream::of(stream.into_collection());
            if step < 50 || step % 10 == 0 {
                compare(&stream, &twin, &mut random);
            }
        }
        assert!(!stream.into_collection().is_packed());
    }
}

#[test]
fn receipts_match_the_reference_model() {
    let mut random = Random(1);
    let mut stream = Stream::default();
    let limits = Idempotency { duration_s: 1, max_receipts: 4, ..Idempotency::UNUSED };
    // The unexpired receipts, oldest first.
    let mut twin: Vec<([Vec<u8>; 2], StreamId)> = Vec::new();
    let mut now_ms = 1000;
    for sequence in 0..3000 {
        now_ms += random.below(3).pow(2) * random.below(50);
        twin.retain(|(_, id)| id.ms + 1000 > now_ms);
        let names = [random.name(), vec![0; random.below(7) as usize]];
        let [producer, message] = &names;
        let expected = twin.iter().find(|it| it.0 == names).map(|it| it.1);
        assert_eq!(stream.receipt(producer, message, now_ms), expected);
        if expected.is_none() {
            let id = StreamId { ms: now_ms, sequence };
            stream.remove_expired_receipts(now_ms, random.below(3) as usize);
            stream.add_receipt(Receipt { producer, message, id }, limits);
            let is_own = |it: &([Vec<u8>; 2], _)| it.0[0] == *producer;
            if twin.iter().filter(|it| is_own(it)).count() == 4 {
                twin.remove(twin.iter().position(is_own).unwrap());
            }
            twin.push((names, id));
        }
        stream = Stream::of(stream.into_collection());
        assert_eq!(stream.receipt_counts(now_ms).map(|it| it.1).sum::<usize>(), twin.len());
    }
    stream.remove_expired_receipts(u64::MAX, usize::MAX);
    assert_eq!(stream.into_collection().len(), 1, "only the header is left");
}

#[test]
fn a_receipt_that_is_restored_before_the_header_can_expire() {
    let mut stream = Stream::default();
    stream.store_receipt(Receipt { producer: b"p", message: b"m", id: StreamId::MIN });
    stream.set_idempotency(Idempotency::UNUSED);
    stream.remove_expired_receipts(u64::MAX, usize::MAX);
    assert_eq!(stream.receipts(0).count(), 0);
}

#[test]
fn encoded_ids_preserve_order() {
    let mut numbers: Vec<u64> = (0..64).flat_map(|bit| [(1 << bit) - 1, 1 << bit]).collect();
    numbers.push(u64::MAX);
    numbers.dedup();
    let ids = numbers.iter().flat_map(|&ms| numbers.iter().map(move |&it| (ms, it)));
    let mut last_key = vec![15];
    for id in ids.map(|(ms, sequence)| StreamId { ms, sequence }) {
        let key = id.key(&[]);
        assert!(*last_key < *key && StreamId::decode(&key) == id, "{id}");
        last_key = key.to_vec();
    }
}

#[test]
fn entry_overhead_is_nine_bytes_plus_one_per_value() {
    let mut stream = Stream::default();
    let mut bytes_after = |sequence| {
        let id = StreamId { ms: 1_800_000_000_000, sequence };
        stream.add(id, &[["sensor", "north"], ["temperature", "19.5"]]);
        stream.clone().into_collection().bytes()
    };
    let first = bytes_after(0);
    assert_eq!(bytes_after(127) - first, 9 + (5 + 1) + (4 + 1));
}
