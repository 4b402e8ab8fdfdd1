//! Tests for sets: comparison with a reference model, member order, randomness, work and limits.

use std::collections::BTreeSet;

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::*;
use crate::limits::MAX_LONG_KEY_BYTES;

/// Parses the members of a formatted reply, and asserts that they are distinct.
#[track_caller]
fn members(reply: &str) -> BTreeSet<String> {
    let parts = reply.split(['[', ']', ',', ' ']).filter(|part| !part.is_empty());
    let members: BTreeSet<_> = parts.clone().map(str::to_owned).collect();
    assert_eq!(members.len(), parts.count(), "{reply}");
    members
}

fn numbers(numbers: impl Iterator<Item = usize>, separator: &str) -> String {
    numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(separator)
}

#[test]
fn packed_and_tree_sets_match_reference_model() {
    for (seed, prefix) in [(1, ""), (2, "m"), (3, &"long".repeat(20))] {
        let mut rng = TestRng::from_seed(RngAlgorithm::XorShift, &[seed; 16]);
        let mut below = |bound: usize| rng.next_u32() as usize % bound;
        let mut store = Store::new();
        let mut twins = [BTreeSet::new(), BTreeSet::new()];
        for _ in 0..150 {
            let key = below(2);
            let some: Vec<_> =
                (0..=below(80)).map(|_| format!("{prefix}{}", below(1500))).collect();
            let twin = &mut twins[key];
            let (name, changes) = match below(4) {
                0 => ("srem", some.iter().filter(|it| twin.remove(*it)).count()),
                _ => ("sadd", some.iter().filter(|it| twin.insert(it.to_string())).count()),
            };
            store.play(&format!("{name} {key} {} -> {changes}", some.join(" ")));
            let count = below(5).min(twin.len());
            let popped = members(&store.ask(&format!("spop {key} {count}")));
            assert_eq!(popped.iter().filter(|it| twin.remove(*it)).count(), count);

            let [a, b] = &twins;
            let (name, expected) = match below(3) {
                0 => ("sinter", a & b),
                1 => ("sunion", a | b),
                _ => ("sdiff", a - b),
            };
            assert_eq!(members(&store.ask(&format!("{name} 0 1"))), expected);
            store.play(&format!("{name}store result 0 1 -> {}", expected.len()));
            assert_eq!(members(&store.ask("sinter result result")), expected);
            let is_member = u8::from(expected.contains(&some[0]));
            store.play(&format!("sismember result {} -> {is_member}", some[0]));
        }
        assert!(store.get(0, b"0").unwrap().tree.is_some());
        assert_eq!(members(&store.ask("smembers 0")), twins[0]);
    }
}

#[test]
fn small_set_order_matches_redis() {
    let mut store = Store::new();
    store.play(&format!(
        "sadd a 10 -3 9 x 1 07; smembers a -> [6, [-3, 9, 10, x, 1, 07]]
         sadd b {}; smembers b -> [512, [{}]]",
        numbers((0..512).rev(), " "),
        numbers(0..512, ", ")
    ));
    assert!(store.get(0, b"b").unwrap().tree.is_none());
    store.play("sadd b 512 -> 1");
    assert!(store.get(0, b"b").unwrap().tree.is_some());
}

#[test]
fn new_key_gets_the_same_elements_in_one_command_as_in_many() {
    let commands = [
        ("sadd", "#", "smembers"),
        ("sadd", "m#", "smembers"),
        ("hset", "f# v#", "hgetall"),
        ("zadd", "-0 m#", "zscan"),
        ("zadd", "# m#", "zscan"),
    ];
    for (add, template, read) in commands {
        // The second modulus repeats elements.
        for (count, modulus) in [4, 128, 129, 512, 520].into_iter().flat_map(|n| [(n, n), (n, 3)]) {
            let mut store = Store::new();
            let element = |n: usize| template.replace('#', &(n * 7 % modulus).to_string());
            let elements = Vec::from_iter((0..count).map(element));
            store.play(&format!("{add} all {} -> {modulus}", elements.join(" ")));
            for element in &elements {
                store.ask(&format!("{add} one {element}"));
            }
            let cursor = if read == "zscan" { " 0 count 1000" } else { "" };
            let [all, one] = ["all", "one"].map(|key| store.ask(&format!("{read} {key}{cursor}")));
            assert_eq!(all, one, "{add} of {count} times {template}");
        }
    }
}

#[test]
fn sscan_returns_every_member_present_throughout() {
    let mut store = Store::new();
    store.ask(&format!("sadd s {}", numbers(0..2000, " ")));
    let mut found = BTreeSet::new();
    let mut cursor = "0".to_owned();
    for page in 0.. {
        let reply = store.ask(&format!("sscan s {cursor} count 50"));
        let (next, parts) = reply[1..].split_once(',').unwrap();
        found.extend(members(parts));
        store.ask(&format!("srem s {}; sadd s new{page}", 1000 + page));
        cursor = next.to_owned();
        if cursor == "0" {
            assert!(page > 30);
            break;
        }
    }
    assert!((0..1000).all(|number| found.contains(&number.to_string())));
}

#[test]
fn each_member_is_equally_likely() {
    let mut store = Store::new();
    store.play("sadd s a b c d; hset h a 1 b 2 c 3 d 4 -> [4, 4]");
    for (command, times) in [
        ("srandmember s", 2000),
        ("srandmember s 2", 1000),
        ("srandmember s -2000", 1),
        ("hrandfield h", 2000),
        ("hrandfield h 2", 1000),
    ] {
        let replies: String = (0..times).map(|_| store.ask(command)).collect();
        for member in ['a', 'b', 'c', 'd'] {
            assert!((420..580).contains(&replies.matches(member).count()), "{command}: {member}");
        }
    }
}

#[test]
fn huge_random_counts_do_not_allocate() {
    Store::new().play(
        "sadd s a; hset h f v -> [1, 1]
         srandmember s -9999999999 -> STORELIMIT the reply is too large...
         srandmember s -9223372036854775807 -> STORELIMIT the reply is too large...
         hrandfield h -9999999999 withvalues -> STORELIMIT the reply is too large...
         srandmember none -9999999999 -> []
         hrandfield h 9999999999 withvalues -> [f, v]
         srandmember s 9223372036854775807; spop s 9223372036854775807 -> [[a], [a]]",
    );
}

#[test]
fn large_set_commands_need_little_work_and_small_effects() {
    let mut store = Store::new();
    store.ask(&format!("sadd large {}; sadd small 1 2 x", numbers(0..20_000, " ")));
    for line in [
        "sinterstore result large small",
        "sdiffstore result small large",
        "sintercard 2 large large limit 3",
        "sadd large y",
        "srem large 7",
        "smove large small 8",
        "spop large 2",
        "srandmember large 3",
    ] {
        let words: Vec<_> = line.split(' ').collect();
        let done = store.run(&store.transaction(ReplyShape::Single, &[&words]));
        assert!(!done.reply.is_error() && done.work_bytes < 20_000, "{line}");
        assert!(done.effects(None, &[]).changes.len() < 200, "{line}");
    }
}

#[test]
fn rejected_set_command_loses_no_member() {
    let long = "k".repeat(MAX_LONG_KEY_BYTES + 1);
    Store { max_value_bytes: 4, ..Store::new() }.play(&format!(
        "sadd s 1234 5678; set t 1 ex 9 -> [2, OK]
         sadd s a 12345 -> STORELIMIT string exceeds...
         smove s {long} 1234 -> STORELIMIT the key is longer...
         smove s t 1234 -> WRONGTYPE...
         sunionstore t s; ttl t; smembers t -> [2, -1, [1234, 5678]]"
    ));
}

#[test]
fn trees_of_any_sizes_combine_like_plain_sets() {
    let mut store = Store::new();
    let sets = [1, 2, 7, 11, 100].map(|step| {
        let members: std::collections::BTreeSet<_> =
            (0..1500).step_by(step).map(|n| format!("m{}", n + step)).collect();
        store.ask(&format!("sadd {step} {}", Vec::from_iter(members.clone()).join(" ")));
        (step, members)
    });
    for ((a, one), (b, other)) in
        sets.iter().flat_map(|it| sets.iter().map(move |other| (it, other)))
    {
        for (name, right) in
            [("sinter", one & other), ("sdiff", one - other), ("sunion", one | other)]
        {
            let reply = store.ask(&format!("{name} {a} {b} {b} {b} {b}"));
            let mut found: Vec<_> =
                reply.split(['[', ']', ',', ' ']).filter(|it| !it.is_empty()).collect();
            found.sort_unstable();
            assert_eq!(found, Vec::from_iter(right), "{name} {a} {b}");
        }
    }
}
