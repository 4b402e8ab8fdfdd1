//! Recognising copies by chains of incarnations.

use super::*;

#[test]
fn each_start_is_a_run_of_the_next_count() {
    let mut incarnations = Incarnations::default();
    assert_eq!(incarnations.last(), None);
    assert_eq!(incarnations.begin(7), Incarnation { count: 1, nonce: 7 });
    assert_eq!(incarnations.begin(9), Incarnation { count: 2, nonce: 9 });
    assert_eq!(incarnations.last(), Some(Incarnation { count: 2, nonce: 9 }));
    assert_eq!(
        incarnations.chain(),
        [Incarnation { count: 1, nonce: 7 }, Incarnation { count: 2, nonce: 9 }]
    );
}

#[test]
fn a_confirmed_run_confirms_those_before_it() {
    let mut incarnations = Incarnations::default();
    let [first, second, third] = [1, 2, 3].map(|nonce| incarnations.begin(nonce));
    assert!(incarnations.confirm(second));
    assert!(!incarnations.confirm(second) && !incarnations.confirm(first), "no news");
    assert!(
        !incarnations.confirm(Incarnation { nonce: 8, ..third }),
        "another folder's incarnation"
    );
    assert_eq!(
        incarnations,
        Incarnations { confirmed: vec![first, second], unconfirmed: vec![third] }
    );
}

#[test]
fn what_is_kept_is_bounded_and_unconfirmed_runs_push_nothing_out() {
    let mut incarnations = Incarnations::default();
    for nonce in 1..=100 {
        let incarnation = incarnations.begin(nonce);
        assert!(incarnations.confirm(incarnation));
    }
    let parted = incarnations.last().unwrap();
    let counts = incarnations.chain().into_iter().map(|incarnation| incarnation.count);
    assert!(counts.eq(100 - MAX_CONFIRMED as u64 + 1..=100));
    for nonce in 200..300 {
        let begun = incarnations.begin(nonce);
        assert!(begun.count <= parted.count + MAX_UNCONFIRMED as u64);
        assert_eq!(incarnations.last(), Some(begun));
    }
    assert!(incarnations.chain().contains(&parted));
    assert_eq!(incarnations.chain().len(), MAX_CONFIRMED + MAX_UNCONFIRMED);
    // After a confirmation, new starts draw new incarnations.
    let last = incarnations.last().unwrap();
    assert!(incarnations.confirm(last));
    assert_eq!(incarnations.begin(5).count, last.count + 1);
}

/// The server was started again and again, and the leader noted each incarnation. But the server
/// has not applied any of these notes.
#[test]
fn one_that_was_dismissed_draws_a_new_run_however_many_were_unconfirmed() {
    let mut incarnations = Incarnations::default();
    for nonce in 1..=2 * MAX_UNCONFIRMED as u64 {
        incarnations.begin(nonce);
    }
    let dismissed = incarnations.last().unwrap();
    assert_eq!(incarnations.begin(100), dismissed, "no new one is drawn");
    assert!(incarnations.confirm_last());
    assert_eq!(incarnations.begin(101), Incarnation { count: dismissed.count + 1, nonce: 101 });
    assert!(incarnations.chain().contains(&dismissed));
    assert!(!Incarnations::default().confirm_last());
}

/// A folder after this many starts, each noted by the cluster.
fn folder(starts: u64) -> Incarnations {
    let mut incarnations = Incarnations::default();
    for nonce in 1..=starts {
        let incarnation = incarnations.begin(nonce);
        incarnations.confirm(incarnation);
    }
    incarnations
}

#[test]
fn a_folder_that_nobody_copied_is_taken_by_those_who_lag() {
    let mut incarnations = folder(100);
    incarnations.begin(1_000);
    let chain = incarnations.chain();
    assert_eq!(stale(None, &chain), None);
    for count in 1..=100 {
        // A note that is older than the chain proves nothing.
        assert_eq!(stale(Some(Incarnation { count, nonce: count }), &chain), None, "{count}");
    }
    assert_eq!(stale(Some(Incarnation { count: 101, nonce: 1_000 }), &chain), None);
}

#[test]
fn of_two_copies_only_the_one_that_was_noted_is_taken() {
    for starts in [1, 5, 60] {
        let (mut one, mut other) = (folder(starts), folder(starts));
        let noted = one.begin(1_000);
        other.begin(2_000);
        assert_eq!(stale(Some(noted), &one.chain()), None);
        assert_eq!(stale(Some(noted), &other.chain()), Some(Stale::Copy));
        // Many starts of the copy do not help it, and do not push out the point where the chains
        // part.
        for nonce in 3_000..3_100 {
            other.begin(nonce);
            assert_eq!(stale(Some(noted), &other.chain()), Some(Stale::Copy));
        }
        // The same if the original has been started again.
        for nonce in 4_000..4_100 {
            let noted = one.begin(nonce);
            one.confirm(noted);
            assert!(stale(Some(noted), &other.chain()).is_some());
        }
        // A copy that has the noted incarnation is valid, until the two part again.
        let (mut copy, noted) = (one.clone(), one.begin(5_000));
        assert_eq!(stale(Some(noted), &copy.chain()), Some(Stale::Older));
        copy.begin(6_000);
        assert_eq!(stale(Some(noted), &copy.chain()), Some(Stale::Copy));
    }
}

#[test]
fn a_folder_that_was_put_back_is_turned_away() {
    let mut before = folder(3);
    let mut incarnations = before.clone();
    for nonce in 100..110 {
        let noted = incarnations.begin(nonce);
        incarnations.confirm(noted);
    }
    let noted = incarnations.last();
    assert_eq!(stale(noted, &before.chain()), Some(Stale::Older));
    before.begin(200);
    assert_eq!(stale(noted, &before.chain()), Some(Stale::Older));
    assert_eq!(stale(noted, &[]), Some(Stale::Older), "one that knows of no incarnations");
}

#[test]
fn only_so_much_of_a_chain_is_looked_at_and_its_gaps_are_no_runs() {
    let chain: Vec<_> = (1..=1_000).map(|count| Incarnation { count, nonce: count }).collect();
    assert_eq!(newest(&chain).len(), MAX_CHAIN);
    assert_eq!(newest(&chain).last(), chain.last());
    let (first, third) = (Incarnation { count: 1, nonce: 1 }, Incarnation { count: 3, nonce: 3 });
    assert_eq!(stale(Some(Incarnation { count: 2, nonce: 2 }), &[first, third]), Some(Stale::Copy));
}

#[test]
fn what_is_noted_never_goes_back() {
    let incarnation = |count, nonce| Incarnation { count, nonce };
    assert!(
        is_newer(incarnation(1, 1), None) && is_newer(incarnation(3, 1), Some(incarnation(2, 9)))
    );
    assert!(
        !is_newer(incarnation(2, 1), Some(incarnation(2, 9)))
            && !is_newer(incarnation(1, 1), Some(incarnation(2, 9)))
    );
}

#[test]
fn who_is_turned_away_is_told_what_leads_on_without_load_balancers_too() {
    for stale in [Stale::Copy, Stale::Older] {
        let why = stale.explain("srv-2", ServerId(2));
        let told =
            ["server 2 (srv-2)", "move this folder away", "`store backup`", "`store restore`"];
        assert!(told.iter().all(|words| why.contains(words)), "{why}");
    }
}
