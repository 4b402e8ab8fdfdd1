//! Tests a stream against a naive reference model as it grows from the packed form into a tree.

use std::collections::BTreeMap;

use super::*;
use crate::types::CollectionType;

const ALL: std::ops::RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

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
    let Some(group) = stream.group(&group_name) else {
        stream.add_group(&group_name, id, None);
        return assert!(twin.groups.insert(group_name, Deliveries::new()).is_none());
    };
    let pending = twin.groups.get_mut(&group_name).unwrap();
    let now_ms = random.below(1 << 30);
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
        10..25 => assert_eq!(stream.acknowledge(&group, id), pending.remove(&id).is_some()),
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
            let owner = |it: &Pending| stream.owner(&group, it).to_vec();
            let all = stream.pending_range(&group, Option::as_ref(&consumer), ALL);
            all.map(|it| (it.id, (owner(&it), it.delivered_ms, it.deliveries))).collect()
        };
        assert_eq!(pending(None), *expected);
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
