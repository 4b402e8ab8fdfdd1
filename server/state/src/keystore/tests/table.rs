//! Compares the table with a plain map, and checks that its frozen copies do not change.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use model::item::ItemView;
use proptest::prelude::*;

use crate::keystore::items::{
    DatabaseId, Garbage, ItemFields, KeyHasher, SUBTABLES_PER_PARTITION, Scratch, Table, Usage,
    partition_of,
};

const HASHER: KeyHasher = KeyHasher::with_seed(5);

/// Keys that all fall into one partition, so that they share its slabs.
static KEYS: LazyLock<Vec<[u8; 4]>> = LazyLock::new(|| {
    let all = (0..).map(u32::to_le_bytes);
    all.filter(|key| partition_of(HASHER.hash(key)) == 0).take(40).collect()
});

/// The reference map from keys to values. Each item's usage is set to the first byte of its value.
type Twin = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Clone, Debug)]
enum Step {
    Put(usize, Vec<u8>),
    Remove(usize),
    Freeze,
    Thaw(usize),
    Merge(usize),
    Defragment(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let key = || 0..KEYS.len();
    // A page holds eight items of 3,500 bytes. Items of 5,000 bytes are boxed.
    let length =
        prop_oneof![3 => 1..10_usize, 3 => Just(3500), 1 => Just(5000), 1 => 4070..4100_usize];
    prop_oneof![
        12 => (key(), any::<u8>(), length).prop_map(|(key, byte, length)| Step::Put(key, vec![byte; length])),
        4 => key().prop_map(Step::Remove),
        1 => Just(Step::Freeze),
        2 => (0..3_usize).prop_map(Step::Thaw),
        1 => (1..9_usize).prop_map(Step::Merge),
        1 => prop_oneof![0..4_usize, 0..SUBTABLES_PER_PARTITION].prop_map(Step::Defragment),
    ]
}

fn put(table: &mut Table, key: &[u8], value: &[u8]) {
    let item = ItemView { key, value, ..ItemView::default() };
    let head = ItemFields { item, database: DatabaseId(0), index: 1 };
    let hash = table.hash(key);
    let mut scratch = Scratch::default();
    let new = scratch.write(&head, b"", Usage(value[0].into()));
    table.put((hash, table.locate(hash, key)), new, &mut Garbage::default());
}

fn is_like(table: &Table, twin: &Twin) -> bool {
    let has = |key: &[u8; 4]| match (table.get_in(0, key), twin.get(&key[..])) {
        (Some(item), Some(value)) => {
            item.view().value == value && item.usage.get() == Usage(value[0].into())
        }
        (item, value) => item.is_none() && value.is_none(),
    };
    let mut keys: Vec<_> = table.items().map(|it| it.key()).collect();
    keys.sort_unstable();
    KEYS.iter().all(has) && twin.keys().eq(keys)
}

fn slots(table: &Table) -> usize {
    table.occupied_partitions().map(|(_, partition)| partition.slots()).sum()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]
    #[test]
    fn a_table_and_its_frozen_copies_are_plain_maps(steps in prop::collection::vec(step(), 0..300)) {
        let mut table = Table::new(HASHER);
        let mut twin = Twin::new();
        let mut garbage = Garbage::default();
        let mut frozen = Vec::new();
        for step in steps {
            match step {
                Step::Put(key, value) => {
                    put(&mut table, &KEYS[key], &value);
                    twin.insert(KEYS[key].to_vec(), value);
                }
                Step::Remove(key) => {
                    let place = table.locate(table.hash(&KEYS[key]), &KEYS[key]);
                    place.into_iter().for_each(|place| table.remove(place, &mut garbage));
                    twin.remove(&KEYS[key][..]);
                }
                Step::Freeze => frozen.push((table.clone(), twin.clone())),
                Step::Thaw(at) if at < frozen.len() => {
                    let (table, twin) = frozen.remove(at);
                    prop_assert!(is_like(&table, &twin));
                }
                Step::Thaw(_) => {}
                Step::Merge(most) => _ = table.merge(most, &mut garbage),
                Step::Defragment(subtable) => _ = table.defragment(subtable, &mut [0; 2]),
            }
            prop_assert!(is_like(&table, &twin));
        }
        prop_assert!(frozen.into_iter().all(|(table, twin)| is_like(&table, &twin)));
        while table.merge(3, &mut garbage).is_some() {}
        prop_assert!(is_like(&table, &twin));
        prop_assert_eq!(slots(&table), twin.len());
    }
}

#[test]
fn a_flushed_item_that_is_overwritten_in_its_place_is_scanned_again() {
    let mut table = Table::new(HASHER);
    let key = &KEYS[0];
    put(&mut table, key, &[1; 5000]);
    table.skip_in_scans(DatabaseId(0));
    let scanned = |table: &Table| table.next_items_of(DatabaseId(0), 0).1.count();
    assert_eq!(scanned(&table), 0);
    assert!(table.boxed_mut(table.locate(table.hash(key), key).unwrap(), DatabaseId(0)).is_some());
    assert_eq!(scanned(&table), 1);
}

#[test]
fn a_write_to_a_frozen_table_copies_no_other_item() {
    let mut table = Table::new(HASHER);
    KEYS.iter().for_each(|key| put(&mut table, key, b"old"));
    let frozen = table.clone();
    put(&mut table, &KEYS[0], b"new");
    let place = |table: &Table| table.get_in(0, &KEYS[1]).unwrap().key().as_ptr();
    assert_eq!((place(&table), slots(&table)), (place(&frozen), KEYS.len() + 1));
    drop(frozen);
    put(&mut table, &KEYS[0], b"newer");
    assert_eq!(slots(&table), KEYS.len());
}
