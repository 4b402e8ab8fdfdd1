//! Tests the removal of shards, and its races with moves and cancellations.

use super::super::balance::Layouts;
use super::super::removal::{self, Departure, Step};
use super::*;

/// Returns the layouts of three shards, of which the third has no slots.
fn deployment() -> Layouts {
    let mut candidates = empty(3);
    form(&mut candidates[..2]).unwrap();
    form(&mut candidates).unwrap();
    (1..).zip(candidates.into_iter().map(|it| it.layout.unwrap())).collect()
}

/// Like `deployment`, but the third shard is unreachable.
fn without_third() -> Layouts {
    deployment().into_iter().take(2).collect()
}

/// Stores `next` as a shard would. Returns whether the shard accepts the change.
fn store(layouts: &mut Layouts, next: &Layout) -> bool {
    let old = &layouts[&next.own];
    let is_accepted = old.revision + 1 == next.revision
        && Layout::check_change(Some(old), Some(next), Contents::default).is_ok();
    if is_accepted {
        layouts.insert(next.own, next.to_string().parse().unwrap());
    }
    is_accepted
}

/// Stores at most `limit` steps of `plan`, and returns the step that follows them.
fn advance(
    layouts: &mut Layouts,
    limit: usize,
    plan: impl Fn(&Layouts) -> Result<Step, String>,
) -> Result<Step, String> {
    for _ in 0..limit {
        let Step::Store(next) = plan(layouts)? else { break };
        assert!(store(layouts, &next), "{next}");
    }
    plan(layouts)
}

fn remove_third(layouts: &Layouts) -> Result<Step, String> {
    removal::next_step(layouts, &[3], false)
}

/// Stores a plan for the third shard at `source`, without the checks of the command.
fn plan_move(layouts: &mut Layouts, source: ShardId) -> bool {
    let mut next = layouts[&source].next(Stage::Active);
    next.moves.plan = vec![Transfer { to: 3, slots: next.held_slots().hash_slots().split_off(1) }];
    store(layouts, &next)
}

fn is_third_removed(layout: &Layout) -> bool {
    layout.members[2].is_removed
}

#[test]
fn a_shard_without_slots_is_removed_whether_or_not_it_is_reachable() {
    for mut layouts in [deployment(), without_third()] {
        assert_eq!(advance(&mut layouts, 20, remove_third), Ok(Step::Done));
        assert!(layouts.values().all(|it| is_third_removed(it) && it.moves.departures.is_empty()));
        assert!(layouts.get(&3).is_none_or(|it| it.stage == Stage::Removed));
    }
}

#[test]
fn removal_of_a_shard_that_the_others_do_not_know_fails() {
    let refusal = removal::next_step(&deployment(), &[4], false).unwrap_err();
    assert!(refusal.contains("do not know shard 4"), "{refusal}");
}

#[test]
fn a_handover_at_any_step_of_a_removal_fails_exactly_one_of_them() {
    for (steps, source) in (0..6).flat_map(|steps| [(steps, 1), (steps, 2)]) {
        let mut layouts = without_third();
        let pending = advance(&mut layouts, steps, remove_third).unwrap();
        let has_moved = plan_move(&mut layouts, source);
        if has_moved {
            let layout = layouts.get_mut(&source).unwrap();
            let slots = layout.moves.plan.remove(0).slots;
            layout.slots.grant(&slots, 3, 10);
            layout.revision += 1;
        }
        if let Step::Store(next) = pending {
            store(&mut layouts, &next);
        }
        assert_eq!(advance(&mut layouts, 20, remove_third).is_err(), has_moved, "{steps}");
        assert!(layouts.values().all(|it| is_third_removed(it) != has_moved));
    }
}

#[test]
fn a_cancellation_at_any_step_of_a_removal_undoes_or_completes_it() {
    for (steps, cancel_steps) in (0..6).flat_map(|steps| (0..6).map(move |it| (steps, it))) {
        let mut layouts = without_third();
        let pending = advance(&mut layouts, steps, remove_third).unwrap();
        advance(&mut layouts, cancel_steps, removal::next_cancel_step).unwrap();
        if let Step::Store(next) = pending {
            store(&mut layouts, &next);
        }
        if layouts.values().any(is_third_removed) {
            assert!(!plan_move(&mut layouts, 1) && !plan_move(&mut layouts, 2));
        }
        assert_eq!(advance(&mut layouts, 20, removal::next_cancel_step), Ok(Step::Done));
        let is_removed = is_third_removed(&layouts[&1]);
        assert!([1, 2].iter().all(|source| plan_move(&mut layouts, *source) != is_removed));
    }
}

#[test]
fn removing_an_unreachable_target_cancels_the_move_to_it() {
    let mut layouts = without_third();
    assert!(plan_move(&mut layouts, 1));
    let moves = &mut layouts.get_mut(&1).unwrap().moves;
    moves.export =
        Some(Export { transfer: moves.plan[0].clone(), epoch: 10, handed_over_at: None });
    assert_eq!(advance(&mut layouts.clone(), 20, removal::next_cancel_step), Ok(Step::Done));
    assert_eq!(advance(&mut layouts, 20, remove_third), Ok(Step::Done));
    assert!(layouts[&1].moves.is_export_called_off() && layouts[&1].is_gone(3));
}

#[test]
fn the_slots_of_a_lost_shard_return_to_their_source_or_become_empty() {
    let mut layouts = without_third();
    layouts.get_mut(&2).unwrap().slots.grant(&set("9000-9999"), 3, 5);
    hand_over(layouts.get_mut(&1).unwrap(), "7-9", 3, 10);
    for plan in [remove_third, removal::next_cancel_step] {
        let why = advance(&mut layouts, 20, plan).unwrap_err();
        assert!(why.contains("7-9 return to") && why.contains("9000-9999 lose all"), "{why}");
    }

    let give_up = |layouts: &Layouts| removal::next_step(layouts, &[3], true);
    assert!(matches!(advance(&mut layouts, 20, give_up), Ok(Step::Wait(_))));
    // The source's leader takes the slots back.
    let source = layouts.get_mut(&1).unwrap();
    assert_eq!(source.moves.departures[&3], Departure::Lost);
    source.moves.export = None;
    source.acquire(&set("7-9"), 11, 1);
    assert!(matches!(advance(&mut layouts, 20, give_up), Ok(Step::Wait(_))));
    // The leader of the new owner deletes any outdated items.
    let leftovers = std::mem::take(&mut layouts.get_mut(&2).unwrap().moves.leftovers);
    assert_eq!(leftovers, set("9000-9999"));
    assert_eq!(advance(&mut layouts, 20, give_up), Ok(Step::Done));
    let held = [1, 2].map(|id| layouts[&id].held_slots().to_string());
    assert_eq!(held, ["0-8191,db1-255", "8192-16383"]);
}

#[test]
fn a_lost_shard_can_be_removed_while_other_slots_are_missing() {
    let mut layouts = without_third();
    layouts.get_mut(&2).unwrap().moves.missing = set("9000");
    let why = advance(&mut layouts, 20, remove_third).unwrap_err();
    assert!(why.contains("remove 3 --accept-loss") && why.contains("9000 lose all"), "{why}");
    assert_eq!(advance(&mut layouts, 20, |it| removal::next_step(it, &[3], true)), Ok(Step::Done));
    assert_eq!(layouts[&2].held_slots(), set("8192-16383"));
}

#[test]
fn a_shard_refuses_to_record_the_removal_of_an_owner_of_slots() {
    let mut layouts = deployment();
    let mut next = layouts[&1].next(Stage::Active);
    let removed = next.members[1].removed();
    next.learn(&removed);
    assert!(!next.members[1].is_removed);
    next.members[1] = removed;
    assert!(!store(&mut layouts, &next));
}
