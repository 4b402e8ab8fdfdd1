//! A sorted set against a sorted vector.

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::*;

const SCORES: [f64; 12] = [
    f64::NEG_INFINITY,
    -1e300,
    -36_028_797_018_963_968.0,
    -129.0,
    -5e-324,
    0.0,
    0.1,
    128.0,
    7_372_800_000_004_097.0,
    36_028_797_018_963_968.0,
    1e19,
    f64::INFINITY,
];

#[test]
fn both_forms_keep_a_score() {
    assert!(SCORES.map(ordered).is_sorted_by(|a, b| a < b));
    assert_eq!(SCORES.map(|score| of_ordered(&ordered(score))), SCORES);
    assert_eq!(SCORES.map(|score| of_compact(&compact(score))), SCORES);
    assert_eq!(SCORES.map(|score| compact(score).len()), [8, 8, 7, 2, 8, 0, 8, 2, 7, 8, 8, 8]);
    assert_eq!((ordered(-0.0), compact(-0.0)), (ordered(0.0), compact(0.0)));
}

fn assert_has(set: &SortedSet, expected: &[Scored<'_>]) {
    assert_eq!(set.members().collect::<Vec<_>>(), expected);
    let (mut scanned, mut cursor) = (Vec::new(), Some(0));
    while let Some((members, next)) = cursor.map(|cursor| set.page(cursor, 7)) {
        scanned.extend(members);
        cursor = Some(next).filter(|next| *next != 0);
    }
    scanned.sort_by(SortedSet::order);
    assert_eq!(scanned, expected);
}

#[test]
fn it_agrees_with_a_sorted_vector() {
    for seed in 1..=6 {
        let mut rng = TestRng::from_seed(RngAlgorithm::XorShift, &[seed; 16]);
        let mut below = |bound: usize| rng.next_u32() as usize % bound;
        let scores = if seed % 2 == 0 { &SCORES[..] } else { &[1.5] };
        let paddings = [0, 29, if seed > 4 { 300 } else { 50 }];
        let names = (0..400).map(|n| format!("{}{}", "x".repeat(paddings[n % 3]), n / 3));
        let names: Vec<_> = names.collect();
        let (mut set, mut twin) = (SortedSet::default(), Vec::<Scored<'_>>::new());
        for step in 0..1000 {
            let (member, score) = (names[below(400)].as_bytes(), scores[below(scores.len())]);
            let found = twin.iter().position(|it| it.0 == member).map(|at| (at, twin[at].1));
            assert_eq!(set.rank(member), found);
            for or_equal in [false, true] {
                let lower = twin.iter().filter(|it| it.1 < score || or_equal && it.1 == score);
                assert_eq!(set.count_below_score(score, or_equal), lower.count());
                let lower = twin.iter().filter(|it| it.0 < member || or_equal && it.0 == member);
                let counted = set.count_below_member(member, or_equal);
                assert!(scores.len() > 1 || counted == lower.count());
            }
            match below(50) {
                0 => {
                    let start = below(twin.len() + 1);
                    set.remove_range(start..start + 9);
                    twin.drain(start..twin.len().min(start + 9));
                }
                1..10 => {
                    assert_eq!(set.remove(member), found.map(|it| twin.remove(it.0)).is_some());
                }
                _ => {
                    assert_eq!(set.insert(member, score), found.map(|it| twin.remove(it.0).1));
                    let at = twin.partition_point(|it| (it.1, it.0) < (score, member));
                    twin.insert(at, (member, score));
                }
            }
            if step % 100 == 10 {
                assert_has(&set, &twin);
                assert_has(&SortedSet::of_members(twin.iter().rev().copied().collect()), &twin);
            }
        }
        assert!(!set.entries.is_packed());
        set.remove_range(0..usize::MAX);
        assert!(set.is_empty());
    }
}

#[test]
fn members_that_rise_with_their_scores_are_counted_by_their_bytes() {
    let names: Vec<_> = (0..300).map(|n| format!("{n:03}")).collect();
    let members = names.iter().zip(0..).map(|(name, n)| (name.as_bytes(), f64::from(n)));
    let set = SortedSet::of_members(members.collect());
    assert_eq!([false, true].map(|it| set.count_below_member(b"200", it)), [200, 201]);
}

#[test]
fn a_long_member_is_stored_once() {
    for distinct_scores in [1, 200] {
        let mut set = SortedSet::default();
        for n in 0..200 {
            set.insert(format!("{n:<500}").as_bytes(), f64::from(n % distinct_scores));
        }
        assert!(set.entries.bytes() <= 200 * (500 + 64), "{}", set.entries.bytes());
    }
}
