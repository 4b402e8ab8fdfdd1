//! Compares a shard with a plain map, while copies of it stay as they are in frozen keystores.

use std::collections::BTreeMap;

use model::operation::{ItemView, Marks};
use proptest::prelude::*;

use crate::keystore::items::hash::KeyHasher;
use crate::keystore::items::table::Shard;
use crate::keystore::items::{DatabaseId, Head, Item};

const HASHER: KeyHasher = KeyHasher::with_seed(5);

#[derive(Clone, Debug)]
enum Step {
    Put(u8, u8),
    Remove(u8),
    Freeze,
    Thaw,
}

fn step() -> impl Strategy<Value = Step> {
    let key = || 0..20u8;
    prop_oneof![
        6 => (key(), any::<u8>()).prop_map(|(key, value)| Step::Put(key, value)),
        1 => key().prop_map(Step::Remove),
        1 => Just(Step::Freeze),
        1 => Just(Step::Thaw),
    ]
}

fn item(key: u8, value: u8) -> Item {
    let (key, value) = (&[key], &[value]);
    let marks = Marks { stale: false, claimed: false };
    let item =
        ItemView { key, flags: 0, cas: 1, deadline_ms: 0, marks, value, ..ItemView::default() };
    Item::build(&mut Vec::new(), &Head { item, database: DatabaseId(0), index: 1, now_ms: 0 }, b"")
}

fn put(shard: &mut Shard, key: u8, value: u8) {
    let hash = HASHER.hash(&[key]);
    match shard.get_mut(hash, &[key], HASHER) {
        Some(old) => *old = item(key, value),
        None => shard.insert(hash, item(key, value), HASHER),
    }
}

/// The items of a shard. Each must be there once.
fn contents(shard: &Shard) -> BTreeMap<u8, u8> {
    let mut items = BTreeMap::new();
    for item in shard.items(HASHER) {
        let item = item.view();
        assert_eq!(items.insert(item.key[0], item.value[0]), None, "{:?} is there twice", item.key);
    }
    items
}

proptest! {
    #[test]
    fn a_shard_and_its_frozen_copies_are_plain_maps(steps in prop::collection::vec(step(), 0..200)) {
        let (mut shard, mut model) = (Shard::default(), BTreeMap::new());
        let mut frozen = Vec::new();
        for step in steps {
            match step {
                Step::Put(key, value) => {
                    put(&mut shard, key, value);
                    model.insert(key, value);
                }
                Step::Remove(key) => {
                    let removed = shard.remove(HASHER.hash(&[key]), &[key], HASHER);
                    prop_assert_eq!(removed.map(|item| item.view().value[0]), model.remove(&key));
                }
                Step::Freeze => frozen.push((shard.clone(), model.clone())),
                Step::Thaw => drop(frozen.pop()),
            }
            prop_assert_eq!(&contents(&shard), &model);
            for key in 0..20 {
                let found = shard.get(HASHER.hash(&[key]), &[key]);
                prop_assert_eq!(found.map(|item| item.view().value[0]), model.get(&key).copied());
            }
        }
        for (shard, model) in &frozen {
            prop_assert_eq!(&contents(shard), model);
        }
    }
}

#[test]
fn a_write_to_a_frozen_shard_leaves_its_other_items_alone() {
    let mut shard = Shard::default();
    (0..3).for_each(|key| put(&mut shard, key, 0));
    let frozen = shard.clone();
    put(&mut shard, 1, 1);
    let other = shard.get(HASHER.hash(&[2]), &[2]).unwrap();
    assert!(!other.is_shared(), "nobody has counted a reference to it");
    drop(frozen);
    put(&mut shard, 1, 2);
    assert_eq!(contents(&shard), BTreeMap::from([(0, 0), (1, 2), (2, 0)]));
    assert_eq!(shard.len(), 3, "there is one layer again");
}
