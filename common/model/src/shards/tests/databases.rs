//! Tests the slots of whole databases.

use super::super::balance::{Goal, Holdings};
use super::*;
use crate::item::Db;

fn databases(numbers: impl IntoIterator<Item = Db>) -> Slots {
    numbers.into_iter().fold(Slots::default(), |all, db| &all | &Slots::of_database(db))
}

/// Returns the layout of the first of three shards.
fn first_layout(grows: bool) -> Layout {
    let mut candidates = empty(3);
    run(&mut candidates, Request { grows, ..Request::default() }, 1_000).unwrap();
    candidates.swap_remove(0).layout.unwrap()
}

fn check(old: &Layout, change: impl FnOnce(&mut Layout)) -> Result<(), String> {
    let mut new = old.next(Stage::Active);
    change(&mut new);
    Layout::check_change(Some(old), Some(&new), Contents::default)
}

#[test]
fn sets_with_databases_are_described_but_not_parsed() {
    let slots = &set("0-99") | &databases([3, 4, 255]);
    assert_eq!(slots.to_string(), "0-99,db3-4,db255");
    assert_eq!(slots.describe(), "the slots 0-99 and the databases 3-4,255");
    assert_eq!(databases([3]).describe(), "database 3");
    assert_eq!(Vec::from_iter(slots.databases()), [3, 4, 255]);
    assert!(slots.contains_key(3, b"foo") && !slots.contains_key(0, b"foo"));
    for invalid in ["16385", "16383-16385", "db3"] {
        invalid.parse::<Slots>().unwrap_err();
    }
}

#[test]
fn only_a_cluster_in_use_keeps_database_0_whole() {
    let [grown, new] = [true, false].map(first_layout);
    assert_eq!((grown.held_slots(), grown.is_whole, grown.is_grown), (Slots::all(), true, true));
    assert_eq!(format_slots(&grown.databases_of(1)), "0-255");
    assert_eq!((new.is_whole, new.is_grown), (false, false));
    assert_eq!(format_slots(&new.databases_of(1)), "1-255");
}

#[test]
fn a_layout_of_format_8_keeps_its_text_until_it_gets_databases() {
    let mut old = first_layout(false);
    old.slots = SlotMap::even(3);
    let text = old.to_string();
    assert!(!text.contains("is_whole") && !text.contains("16384") && !old.forwards(), "{text}");
    assert_eq!(text.parse(), Ok(old.clone()));

    check(&old, |new| new.slots = new.slots.clone().with_databases_on(1)).unwrap();
    check(&first_layout(false), |new| new.slots = SlotMap::even(3)).unwrap_err();
}

#[test]
fn a_whole_database_moves_only_as_a_whole_and_is_spread_only_once() {
    let whole = first_layout(true);
    let plan = |slots| move |new: &mut Layout| new.moves.plan = vec![Transfer { to: 2, slots }];
    check(&whole, plan(databases([0, 7]))).unwrap();
    assert!(check(&whole, plan(set("0-99"))).unwrap_err().contains("store shards spread"));

    check(&whole, |new| new.is_whole = false).unwrap();
    let spread = Layout { is_whole: false, ..whole };
    check(&spread, plan(set("0-99"))).unwrap();
    check(&spread, |new| new.is_whole = true).unwrap_err();
}

#[test]
fn the_databases_of_a_leaving_shard_stay_together() {
    let holdings = Holdings::from([
        (1, &set("0-8191") | &databases([1, 2])),
        (2, set("8192-16383")),
        (3, databases(3..=255)),
    ]);
    let plans = Goal::Drained(vec![1]).plan(&holdings, false, false);
    let plan = plans[&1].iter().map(|it| (it.to, it.slots.to_string()));
    assert_eq!(Vec::from_iter(plan), [(3, "0-8191".to_owned()), (3, "db1-2".to_owned())]);

    let holdings = Holdings::from([(1, Slots::all()), (2, databases([])), (3, databases([]))]);
    let plans = Goal::Drained(vec![1]).plan(&holdings, false, true);
    assert_eq!(plans[&1], [Transfer { to: 2, slots: Slots::all() }]);
    assert!(Goal::Even.plan(&holdings, false, true).is_empty());
}
