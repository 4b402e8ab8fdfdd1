//! Checks database swaps. Unlike the production code, the model swaps databases by moving every
//! item.
//!
//! Each change to a counter must add one to the value that the preceding swaps left under its key.

use std::collections::BTreeMap;

use model::transaction::{Effects, Swap};

use super::model::Item;
use super::transactions::Entry;
use super::{Model, Violation};
use crate::history::{Key, db_of, key_in};
use crate::jobs::{COUNTER, SWAPPED};

/// The items after a swap.
pub(super) fn swapped(items: BTreeMap<Key, Item>, swap: Swap<'_>) -> BTreeMap<Key, Item> {
    let new = |old| swap.changed().find(|db| swap.origin(*db) == old).unwrap_or(old);
    items.into_iter().map(|(key, item)| (key_in(new(db_of(key)), key), item)).collect()
}

/// Checks an entry that takes effect. The model has the items before it.
pub(super) fn check(entry: &Entry, effects: &Effects<'_>, model: &Model) -> Result<(), Violation> {
    let count = |items: &BTreeMap<Key, Item>, db| {
        items
            .get(&key_in(db, COUNTER))
            .map_or(Some(0_u64), |item| str::from_utf8(&item.value).ok()?.parse().ok())
    };
    for db in SWAPPED.into_iter().filter(|db| entry.changed.contains(&key_in(*db, COUNTER))) {
        let origin = effects.swap().map_or(db, |swap| swap.origin(db));
        let old = count(&model.items, origin);
        let new = count(&entry.items, db);
        if old.zip(new).is_none_or(|(old, new)| new != old + 1) {
            let what = format!("entry {} counts from {old:?} to {new:?}", model.applied);
            return Err(Violation::new("a write sees the swaps before it", what));
        }
    }
    Ok(())
}
