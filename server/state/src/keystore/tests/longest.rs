//! Tests of finding the longest queues when there are more queues than the keystore can track.

use super::fields::{NOW_MS, run};
use super::restart::there_and_back;
use super::*;

/// Advances the clock by a second, runs one survey step, and returns the reported keys with their
/// lengths.
fn surveyed(keystore: &mut Keystore) -> Vec<String> {
    keystore.set_estimated_time(keystore.now_ms() + 1000);
    keystore.survey_longest();
    keystore
        .longest_queues()
        .iter()
        .map(|it| format!("{} {}", it.key.escape_ascii(), it.length))
        .collect()
}

#[test]
fn lengths_follow_the_items() {
    let mut keystore = Keystore::seeded(KeystoreLimits::default(), 1);
    for (line, expected) in [
        ("rpush a 1; rpush b 1 2; sadd set 1 2 3", &["b 2", "a 1"][..]),
        ("rpush a 2 3; xadd s * f v; xgroup create s g 0", &["a 3", "b 2", "s 1"]),
        ("rename s a; set b text", &["a 1"]),
        ("zadd z 1 x 2 y", &["a 1", "z 2"]),
        ("flushall", &[]),
    ] {
        run(&mut keystore, line);
        assert_eq!(surveyed(&mut keystore), expected, "{line}");
    }
}

#[test]
fn longest_queues_are_found_immediately_and_displaced_ones_after_a_walk() {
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

#[test]
fn longer_queues_displace_no_public_one() {
    let mut keystore = Keystore::seeded(KeystoreLimits::default(), 1);
    for number in 0..300 {
        run(&mut keystore, &format!("rpush q{} job; rpush other{number} 1 2 3 4", number % 100));
    }
    for (pattern, count) in [("", 0), ("q*", 100), ("q7", 1)] {
        for _ in 0..5 {
            keystore.set_estimated_time(keystore.now_ms() + 1000);
            keystore.data.indexes.longest.survey(&keystore.data.keyspace, pattern);
        }
        assert_eq!(keystore.longest_queues().len(), 10 + count);
        assert!(
            keystore.longest_queues()[10..].iter().all(|it| it.key[0] == b'q' && it.length == 3)
        );
    }
}

#[test]
fn longer_streams_displace_none_whose_group_is_behind() {
    let mut keystore = Keystore::seeded(KeystoreLimits::default(), 1);
    for number in 0..3000 {
        run(&mut keystore, &format!("xadd log{} * f v", number % 300));
    }
    run(&mut keystore, "xadd orders * f v; xgroup create orders billing 0");
    assert!((0..5).any(|_| surveyed(&mut keystore).last().is_some_and(|it| it == "orders 1")));
}

#[test]
fn a_queue_is_undrained_while_something_waits_and_nothing_is_taken() {
    let mut keystore = Keystore::seeded(KeystoreLimits::default(), 1);
    let now_s = NOW_MS / 1000;
    for (line, waiting, secs) in [
        ("lpush q a b", 2, 0),
        ("lpush q c", 3, 1),
        ("rpush q urgent", 4, 2),
        ("rpop q; lpush q d e", 5, 0),
        ("set other 1", 5, 1),
        ("lpop q", 4, 0),
        (&format!("del q; zadd q {} later", now_s + 100), 0, 0),
        ("set other 1", 0, 0),
        (&format!("zadd q {now_s} a"), 1, 0),
        (&format!("zadd q {now_s} b"), 2, 1),
        (&format!("zpopmin q; zadd q {now_s} c"), 2, 0),
        (&format!("del q; zadd q {} later", (NOW_MS + 100_000) * 4096), 0, 0),
        ("del q; zadd q 1 first 2 second", 2, 0),
        ("del q; xadd q 1 f v; xadd q 2 f v", 0, 0),
        ("xgroup create q fast 0; xgroup create q slow 0", 2, 0),
        ("xreadgroup group fast c noack streams q >", 2, 1),
        ("xtrim q maxlen 1", 1, 2),
        ("xreadgroup group slow c streams q >", 1, 0),
        ("xadd q 3 f v", 2, 1),
        ("xack q slow 2; xgroup destroy q fast", 1, 0),
    ] {
        run(&mut keystore, line);
        surveyed(&mut keystore);
        let backlog = &keystore.longest_queues()[0].backlog;
        assert_eq!((backlog.waiting, backlog.undrained_secs), (waiting, secs), "{line}");
    }
}
