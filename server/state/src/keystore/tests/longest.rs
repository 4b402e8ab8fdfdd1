//! The longest lists and streams, among more than a keystore can follow.

use super::fields::run;
use super::restart::there_and_back;
use super::*;

/// The keys and lengths after one more step, a second later.
fn surveyed(keystore: &mut Keystore) -> Vec<String> {
    keystore.see_time(keystore.now_ms() + 1000);
    keystore.survey_longest();
    keystore.longest().iter().map(|it| format!("{} {}", it.key.escape_ascii(), it.length)).collect()
}

#[test]
fn lengths_follow_the_items() {
    let mut keystore = Keystore::seeded(KeystoreLimits::default(), 1);
    for (line, expected) in [
        ("rpush a 1; rpush b 1 2; sadd set 1 2 3", &["b 2", "a 1"][..]),
        ("rpush a 2 3; xadd s * f v; xgroup create s g 0", &["a 3", "b 2", "s 1"]),
        ("rename s a; set b text", &["a 1"]),
        ("flushall", &[]),
    ] {
        run(&mut keystore, line);
        assert_eq!(surveyed(&mut keystore), expected, "{line}");
    }
}

#[test]
fn the_longest_of_many_are_known_at_once_and_the_next_ones_after_a_walk() {
    let mut keystore = Keystore::seeded(KeystoreLimits::default(), 1);
    for length in (0..600).map(|number| 1 + number * 7 % 600) {
        run(&mut keystore, &format!("rpush l{length}{}", " element".repeat(length)));
    }
    let up_to = |most: usize| Vec::from_iter((most - 9..=most).rev().map(|n| format!("l{n} {n}")));
    assert_eq!(surveyed(&mut keystore), up_to(600));
    let mut keystore = there_and_back(&keystore.freeze());
    assert_eq!(surveyed(&mut keystore), up_to(600));
    for length in 201..=600 {
        run(&mut keystore, &format!("del l{length}"));
    }
    assert_ne!(surveyed(&mut keystore), up_to(200), "these have lost their places");
    assert!((0..5).any(|_| surveyed(&mut keystore) == up_to(200)));
}
