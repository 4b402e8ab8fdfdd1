mod databases;
mod removals;

use super::setup::{Candidate, Request, Step, next_step};
use super::*;

fn candidate(number: u8, items: u64) -> Candidate {
    let address = ([10, 0, 0, number], 5002).into();
    Candidate {
        label: format!("host-{number}"),
        cluster: format!("cluster-{number}"),
        hosts: vec![Host { client: address, peer: address }],
        names: Vec::new(),
        layout: None,
        contents: Contents { items, obstacle: None },
        was_shard: false,
    }
}

fn empty(count: u8) -> Vec<Candidate> {
    (1..=count).map(|number| candidate(number, 0)).collect()
}

/// Carries out at most `limit` setup steps, and asserts that each passes [`Layout::check_change`].
/// Returns the number of steps taken.
fn run(candidates: &mut [Candidate], request: Request, limit: usize) -> Result<usize, String> {
    for count in 0..limit {
        let request = Request { new_deployment: request.new_deployment + count as u64, ..request };
        let Some(Step { index, layout }) = next_step(candidates, request)? else {
            return Ok(count);
        };
        let it = &mut candidates[index];
        Layout::check_change(it.layout.as_ref(), layout.as_ref(), || it.contents.clone()).unwrap();
        it.layout = layout.map(|layout| layout.to_string().parse().unwrap());
    }
    Ok(limit)
}

fn form(candidates: &mut [Candidate]) -> Result<usize, String> {
    run(candidates, Request { new_deployment: 1_000, ..Request::default() }, 1_000)
}

fn slots(candidates: &[Candidate]) -> Vec<String> {
    let layouts = candidates.iter().map(|it| it.layout.as_ref().unwrap());
    assert!(layouts.clone().all(|layout| layout.stage == Stage::Active));
    layouts.map(|layout| layout.held_slots().hash_slots().to_string()).collect()
}

const THIRDS: [&str; 3] = ["0-5460", "5461-10922", "10923-16383"];

#[test]
fn keys_hash_to_the_slots_of_the_specification() {
    let keys = ["123456789", "", "foo", "a{foo}{b}", "}{foo}"];
    assert_eq!(keys.map(|key| slot_of(key.as_bytes())), [0x31c3, 0, 12182, 12182, 12182]);
    assert_ne!(slot_of(b"{}{foo}"), slot_of(b"foo"));
    assert_eq!([b"{foo}:", b"{foo:x"].map(|prefix| slot_of_prefix(prefix)), [Some(12182), None]);
}

#[test]
fn even_division_covers_all_slots_without_gaps() {
    for count in 1..=MAX_SHARDS {
        let parts = Vec::from_iter((0..count).map(|index| SlotRange::even_part(index, count)));
        assert_eq!(count_slots(&parts), usize::from(SLOTS));
        assert!(parts.windows(2).all(|pair| pair[0].last + 1 == pair[1].first));
    }
}

#[test]
fn empty_clusters_divide_the_slots_evenly() {
    let mut candidates = empty(3);
    form(&mut candidates).unwrap();
    assert_eq!(slots(&candidates), THIRDS);
    assert_eq!(form(&mut candidates), Ok(0));
    candidates.reverse();
    assert_eq!(form(&mut candidates), Ok(0));
}

#[test]
fn a_first_cluster_with_data_keeps_all_slots() {
    let mut candidates = vec![candidate(1, 5), candidate(2, 0)];
    form(&mut candidates).unwrap();
    assert_eq!(slots(&candidates), ["0-16383", "none"]);
}

#[test]
fn setup_rejects_data_outside_the_first_cluster_before_changing_anything() {
    let mut candidates = vec![candidate(1, 0), candidate(2, 5)];
    assert!(
        form(&mut candidates).unwrap_err().contains("host-2 cannot become a shard: it holds 5")
    );
    assert!(candidates.iter().all(|it| it.layout.is_none()));
}

#[test]
fn a_setup_that_is_interrupted_at_any_step_can_be_completed_with_another_list() {
    for limit in 0..form(&mut empty(3)).unwrap() {
        let mut candidates = empty(3);
        run(&mut candidates, Request::default(), limit).unwrap();
        candidates.swap(1, 2);
        form(&mut candidates).unwrap();
        let mut owned = slots(&candidates);
        owned.sort_by_key(|it| THIRDS.iter().position(|third| third == it));
        assert_eq!(owned, THIRDS, "after {limit} steps");
    }
}

#[test]
fn setup_releases_its_reservations_if_a_cluster_gains_data() {
    let mut candidates = empty(3);
    run(&mut candidates, Request::default(), 3).unwrap();
    assert_eq!(candidates[1].layout.as_ref().unwrap().stage, Stage::Reserved);
    candidates[2].contents.items = 1;
    form(&mut candidates).unwrap_err();
    assert!(candidates.iter().all(|it| it.layout.is_none()));
}

#[test]
fn an_added_shard_owns_no_slots() {
    let mut candidates = empty(3);
    form(&mut candidates[..2]).unwrap();
    form(&mut candidates).unwrap();
    assert_eq!(slots(&candidates), ["0-8191", "8192-16383", "none"]);
}

#[test]
fn setup_can_add_a_cluster_that_was_reserved_by_an_abandoned_setup() {
    let mut candidates = empty(3);
    run(&mut candidates, Request::default(), 5).unwrap();
    assert_eq!(candidates[2].layout.as_ref().unwrap().stage, Stage::Reserved);
    form(&mut candidates[..2]).unwrap();
    form(&mut candidates).unwrap();
    assert_eq!(slots(&candidates), ["0-8191", "8192-16383", "none"]);
}

#[test]
fn setup_rejects_missing_duplicate_and_foreign_shards() {
    let (mut ours, mut theirs) = (empty(2), vec![candidate(8, 0)]);
    form(&mut ours).unwrap();
    run(&mut theirs, Request::default(), 10).unwrap();
    let refusal = |list: &[&Candidate]| form(&mut Vec::from_iter(list.iter().copied().cloned()));
    assert!(refusal(&[&ours[0]]).unwrap_err().contains("shard 2, last seen at 10.0.0.2:5002"));
    assert!(refusal(&[&ours[0], &ours[0]]).unwrap_err().contains("the same cluster"));
    assert!(refusal(&[&ours[0], &theirs[0]]).unwrap_err().contains("different deployments"));
    assert!(refusal(&[&ours[0], &candidate(9, 0)]).unwrap_err().contains("--replace 2"));
}

#[test]
fn a_restored_shard_serves_only_after_its_readmission_and_suspends_the_original() {
    let mut candidates = empty(2);
    form(&mut candidates).unwrap();
    let mut original = candidates[1].layout.clone().unwrap();
    candidates[1] = Candidate { layout: original.for_copy(), ..candidate(9, 5) };
    assert!(form(&mut candidates).unwrap_err().contains("--readmit"));

    run(&mut candidates, Request { readmits: true, ..Request::default() }, 10).unwrap();
    assert_eq!(slots(&candidates), ["0-8191", "8192-16383"]);
    original.learn(&candidates[0].layout.as_ref().unwrap().members[1]);
    assert_eq!(original.stage, Stage::Suspended);
}

#[test]
fn slots_of_a_move_that_a_restore_cut_off_are_missing_at_the_target() {
    let mut candidates = empty(3);
    form(&mut candidates).unwrap();
    // Only the third shard remembers that the first has handed the slots over to the second.
    let layout = candidates[0].layout.as_ref().unwrap().for_copy();
    candidates[0] = Candidate { layout, ..candidate(4, 0) };
    candidates[2].layout.as_mut().unwrap().slots.grant(&set("7-9"), 2, 1_000);

    run(&mut candidates, Request { readmits: true, ..Request::default() }, 1_000).unwrap();
    assert_eq!(slots(&candidates), ["0-6,10-5460", THIRDS[1], THIRDS[2]]);
    let moves = |index: usize| &candidates[index].layout.as_ref().unwrap().moves;
    assert_eq!([&moves(0).kept, &moves(1).missing], [&set("7-9"); 2]);

    // Between the two steps of accepting the loss, the leader deletes any outdated items.
    let request = Request { accepts_loss: true, ..Request::default() };
    run(&mut candidates, request, 1_000).unwrap();
    candidates[1].layout.as_mut().unwrap().moves.leftovers = Slots::default();
    run(&mut candidates, request, 1_000).unwrap();
    assert_eq!(slots(&candidates)[1], "7-9,5461-10922");
}

#[test]
fn an_empty_cluster_can_replace_a_lost_shard() {
    let mut candidates = empty(3);
    form(&mut candidates).unwrap();
    candidates[0] = candidate(9, 0);
    run(&mut candidates, Request { replaces: Some(1), ..Request::default() }, 10).unwrap();
    assert_eq!(slots(&candidates), THIRDS);
}

#[test]
fn a_lost_shard_can_be_replaced_after_a_lower_number_was_removed() {
    let mut candidates = empty(3);
    form(&mut candidates[..1]).unwrap();
    form(&mut candidates).unwrap();
    let first = candidates[0].layout.as_mut().unwrap();
    first.learn(&first.members[1].removed());
    candidates.splice(1.., [candidate(9, 0)]);
    run(&mut candidates, Request { replaces: Some(3), ..Request::default() }, 10).unwrap();
    assert_eq!(slots(&candidates), ["0-16383", "none"]);
    assert_eq!(candidates[1].layout.as_ref().unwrap().own, 3);
}

#[test]
fn check_change_rejects_unsafe_changes_to_an_active_shard() {
    let mut candidates = empty(2);
    form(&mut candidates).unwrap();
    let old = candidates[0].layout.clone().unwrap();
    let [mut taken, mut dropped] = [(); 2].map(|()| old.next(Stage::Active));
    taken.slots.grant(&set("9000"), 1, 5);
    dropped.moves.discard(&set("1"));
    let others = [old.next(Stage::Proposed), old.next(Stage::Removed), old.clone()];
    for new in [taken, dropped].into_iter().chain(others).map(Some).chain([None]) {
        Layout::check_change(Some(&old), new.as_ref(), Contents::default).unwrap_err();
    }
}

#[test]
fn layouts_with_gaps_or_overlaps_do_not_parse() {
    let mut candidates = empty(2);
    form(&mut candidates).unwrap();
    let json = candidates[0].layout.as_ref().unwrap().to_string();
    for (from, to) in
        [("8191", "8190"), ("8191", "8192"), ("16383", "65535"), ("\"own\":1", "\"own\":3")]
    {
        json.replace(from, to).parse::<Layout>().unwrap_err();
    }
}

fn set(list: &str) -> Slots {
    list.parse().unwrap()
}

#[test]
fn sets_of_slots_combine_and_parse() {
    let (mut one, other) = (set("5-9, 0-2,3,16383"), set("2-6"));
    let results = [one.clone(), &one | &other, &one & &other, &one - &other];
    let expected = ["0-3,5-9,16383", "0-9,16383", "2-3,5-6", "0-1,7-9,16383"];
    assert_eq!(results.map(|it| it.to_string()), expected);
    assert_eq!(one.split_off(3), set("8-9,16383"));
    for invalid in ["", "16384", "3-2", "1-", "a", "1-2-3", "-1", "65535"] {
        invalid.parse::<Slots>().unwrap_err();
    }
}

#[test]
fn merging_grants_in_any_order_gives_the_same_slot_map() {
    let grants = [("0-9000", 2, 4), ("8000-12000", 3, 6), ("100", 1, 8)];
    let [mut forward, mut backward] = [(); 2].map(|()| SlotMap::even(3));
    for (one, other) in grants.iter().zip(grants.iter().rev()) {
        forward.grant(&set(one.0), one.1, one.2);
        backward.grant(&set(other.0), other.1, other.2);
    }
    assert_eq!(forward, backward);
    assert_eq!(
        [1, 2, 3].map(|id| forward.slots_of(id).to_string()),
        ["100", "0-99,101-7999", "8000-16383"]
    );
}

#[test]
fn merging_grants_agrees_with_merging_each_slot() {
    let (mut map, mut owners) = (SlotMap::even(1), vec![(0, 1); usize::from(SLOTS)]);
    let bounds = [0, 1, 2, 3, 5, 6, 9, SLOTS - 2, SLOTS - 1];
    for step in 0..400 {
        let [one, other] = [step * 7 % 9, step * step % 11 % 9].map(|index| bounds[index]);
        let range = SlotRange { first: one.min(other), last: one.max(other) };
        let (epoch, shard) = ((step / 20 + step % 3) as Epoch, (step % 2 + 1) as ShardId);
        let before = owners.clone();
        for owner in &mut owners[usize::from(range.first)..=usize::from(range.last)] {
            *owner = (epoch, shard).max(*owner);
        }
        assert_eq!(map.merge(Grant { range, shard, epoch }), owners != before);
        let runs = owners.chunk_by(|one, other| one == other).map(|run| (run[0], run.len()));
        let grants = map.owned_grants().map(|it| ((it.epoch, it.shard), count_slots(&[it.range])));
        assert!(map.is_complete() && grants.eq(runs), "{map:?}");
    }
}

#[test]
fn granting_and_learning_scattered_slots_takes_little_time() {
    let mut candidates = empty(2);
    form(&mut candidates).unwrap();
    let [mut source, mut other] = [0, 1].map(|index| candidates[index].layout.clone().unwrap());
    let scattered = Slots::from_iter((0..SLOTS).step_by(2).map(SlotRange::single));
    let began = std::time::Instant::now();
    source.slots.grant(&scattered, 1, 5);
    other.learn_grants(source.slots.grants());
    source.slots.grants().iter().for_each(|grant| other.learn_grant(*grant));
    assert_eq!((&other.slots, other.moves.kept.count()), (&source.slots, 4096));
    // Rebuilding the map for each range takes minutes.
    assert!(began.elapsed().as_secs() < 10);
}

/// Records in `source` that it has handed `slots` over to the shard `to`.
fn hand_over(source: &mut Layout, slots: &str, to: ShardId, epoch: Epoch) {
    source.slots.grant(&set(slots), to, epoch);
    let transfer = Transfer { to, slots: set(slots) };
    source.moves.export = Some(Export { transfer, epoch, handed_over_at: Some(1) });
}

#[test]
fn a_restored_shard_lacks_slots_that_left_it_and_are_on_their_way_back() {
    let mut candidates = empty(2);
    form(&mut candidates).unwrap();
    let layout = candidates[0].layout.as_ref().unwrap().for_copy();
    candidates[0] = Candidate { layout, ..candidate(4, 0) };
    // Since the backup, the slots 1 to 9 have moved to shard 2. The return of 1 to 6 is complete.
    let source = candidates[1].layout.as_mut().unwrap();
    source.slots.grant(&set("1-6"), 1, 20);
    hand_over(source, "7-9", 1, 30);

    let request = Request { readmits: true, accepts_loss: true, ..Request::default() };
    run(&mut candidates, request, 1_000).unwrap();
    assert_eq!(slots(&candidates), ["0-6,10-8191", "8192-16383"]);
    assert_eq!(candidates[0].layout.as_ref().unwrap().moves.missing, set("7-9"));
}

/// Returns how many slots each shard has after `plans`, and how many have moved.
fn counts_after(mut holdings: balance::Holdings, plans: &balance::Plans) -> (Vec<usize>, usize) {
    let mut moved = 0;
    for (from, Transfer { to, slots }) in
        plans.iter().flat_map(|(from, plan)| plan.iter().map(move |it| (from, it)))
    {
        assert_eq!(&holdings[from] & slots, *slots);
        holdings.insert(*from, &holdings[from] - slots);
        holdings.insert(*to, &holdings[to] | slots);
        moved += slots.count();
    }
    (holdings.values().map(Slots::count).collect(), moved)
}

#[test]
fn plans_move_as_few_slots_as_possible() {
    let holdings =
        balance::Holdings::from_iter((1..=4).map(|id| (id, SlotMap::even(3).slots_of(id))));
    let after = |plans| counts_after(holdings.clone(), &plans);
    assert_eq!(after(balance::even_out(&holdings)), (vec![4096; 4], 4096));
    assert_eq!(after(balance::drain(&holdings, &[1])), (vec![0, 5462, 5461, 5461], 5461));
    assert_eq!(after(balance::drain(&holdings, &[2, 4])), (vec![8192, 0, 8192, 0], 5462));
    assert_eq!(
        after(balance::gather(&holdings, &set("5460-5461"), 2)),
        (vec![5460, 5463, 5461, 0], 1)
    );
}

#[test]
fn a_new_shard_serves_only_once_all_others_know_it() {
    let mut candidates = empty(4);
    form(&mut candidates[..3]).unwrap();
    while candidates[3].layout.as_ref().is_none_or(|it| it.stage != Stage::Active) {
        assert_eq!(run(&mut candidates, Request::default(), 1), Ok(1));
    }
    assert!(candidates.iter().all(|it| it.layout.as_ref().unwrap().member(4).is_some()));
}

#[test]
fn setup_does_not_bring_back_a_shard_that_is_removed_while_it_runs() {
    // The removal is recorded either by the shard itself, or by another one that cannot reach it.
    for recorder in [2, 0] {
        let mut candidates = empty(4);
        form(&mut candidates[..2]).unwrap();
        form(&mut candidates[..3]).unwrap();
        setup::mark_shards(&mut candidates);
        let removed = candidates[2].layout.as_ref().unwrap().own_member().removed();
        candidates[recorder].layout.as_mut().unwrap().learn(&removed);
        assert!(form(&mut candidates).unwrap_err().starts_with("host-3 was removed"));
    }
}

#[test]
fn a_removed_shard_can_return_and_its_number_is_reused() {
    for returns in [false, true] {
        let mut candidates = empty(3);
        form(&mut candidates[..2]).unwrap();
        form(&mut candidates).unwrap();
        let layout = candidates[2].layout.as_mut().unwrap();
        layout.learn(&layout.own_member().removed());
        assert_eq!(layout.stage, Stage::Removed);
        if !returns {
            let removed = layout.own_member().clone();
            candidates[0].layout.as_mut().unwrap().learn(&removed);
            candidates[2] = candidate(9, 0);
        }
        form(&mut candidates).unwrap();
        assert_eq!(slots(&candidates), ["0-8191", "8192-16383", "none"]);
        assert_eq!(candidates[2].layout.as_ref().unwrap().own, 3);
    }
}
