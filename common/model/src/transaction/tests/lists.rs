//! Tests for lists: comparison with a reference model, the size of effects, limits, and the
//! blocking commands.

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::*;
use crate::limits::MAX_LONG_KEY_BYTES;

fn shown(elements: &[String]) -> String {
    format!("[{}]", elements.join(", "))
}

/// Applies a random change to the reference model `twin`, and returns the equivalent command and
/// its expected reply.
fn change(twin: &mut Vec<String>, grows: bool, rng: &mut TestRng) -> (String, String) {
    let mut below = |bound: usize| rng.next_u32() as usize % bound;
    let mut element = || format!("{:0>1$}", below(9), [1, 1, 30, 300][below(4)]);
    let [a, b] = [element(), element()];
    let len = twin.len();
    let at = below(len.max(1));
    let count = below(4).min(len);
    let matches: Vec<_> = (0..len).filter(|at| twin[*at] == a).collect();
    match if len == 0 || grows && below(2) == 0 { below(2) } else { 2 + below(8) } {
        0 => {
            twin.splice(0..0, [b.clone(), a.clone()]);
            (format!("lpush l {a} {b}"), twin.len().to_string())
        }
        1 => {
            twin.extend([a.clone(), b.clone()]);
            (format!("rpush l {a} {b}"), twin.len().to_string())
        }
        2 => (format!("lpop l {count}"), shown(&Vec::from_iter(twin.drain(..count)))),
        3 => (format!("rpop l {count}"), shown(&Vec::from_iter(twin.drain(len - count..).rev()))),
        4 => {
            twin[at] = a.clone();
            (format!("lset l -{} {a}", len - at), "OK".to_owned())
        }
        5 => {
            let new_len =
                matches.first().map(|at| twin.insert(at + 1, b.clone())).map(|()| len + 1);
            (format!("linsert l after {a} {b}"), new_len.map_or("-1".into(), |it| it.to_string()))
        }
        6 => {
            let removed = matches.iter().rev().take(3).map(|at| twin.remove(*at)).count();
            (format!("lrem l -3 {a}"), removed.to_string())
        }
        7 => {
            twin.pop();
            twin.drain(..count.min(len - 1));
            (format!("ltrim l {count} -2"), "OK".to_owned())
        }
        8 => {
            twin.rotate_right(1);
            ("rpoplpush l l".to_owned(), twin[0].clone())
        }
        _ => {
            let ranks: Vec<_> = matches.iter().rev().skip(1).map(usize::to_string).collect();
            (format!("lpos l {a} rank -2 count 0"), shown(&ranks))
        }
    }
}

#[test]
fn packed_and_tree_lists_match_reference_model() {
    for seed in 1..4 {
        let mut rng = TestRng::from_seed(RngAlgorithm::XorShift, &[seed; 16]);
        let mut store = Store::new();
        let mut twin = Vec::new();
        let mut forms = [false; 2];
        for step in 0..900 {
            let (command, reply) = change(&mut twin, step < 500, &mut rng);
            assert_eq!(store.ask(&command), reply, "seed {seed}: {command}");
            assert_eq!(store.ask("lrange l 0 -1"), shown(&twin), "seed {seed}: {command}");
            let stored = store.get(0, b"l");
            assert_eq!(stored.is_none(), twin.is_empty());
            stored.inspect(|stored| forms[usize::from(stored.tree.is_some())] = true);
        }
        assert_eq!(forms, [true; 2]);
    }
}

#[test]
fn editing_long_list_needs_little_work_and_small_entry() {
    let mut store = Store::new();
    let elements: Vec<_> = (0..50_000).map(|number| number.to_string()).collect();
    store.play(&format!("rpush l {} -> 50000", elements.join(" ")));
    for line in [
        "lpush l a",
        "rpop l",
        "lset l 25000 a",
        "linsert l before 3 a",
        "lrem l -1 49990",
        "lmove l m left right",
        "blmpop 0 2 none l right count 3",
        "ltrim l 0 -1",
        "ltrim l 20000 20009",
    ] {
        let words: Vec<_> = line.split(' ').collect();
        let done = store.run(&store.transaction(ReplyShape::Single, &[&words]));
        assert!((1..200).contains(&done.effects(None, &[]).changes.len()), "{line}");
        assert!(done.work_bytes < 20_000, "{line}");
    }
    store.play("llen l; lindex l 0; lindex l -1 -> [10, 19999, 20008]");
}

#[test]
fn rejected_list_command_loses_no_element() {
    let long = "k".repeat(MAX_LONG_KEY_BYTES + 1);
    Store { max_value_bytes: 4, ..Store::new() }.play(&format!(
        "rpush l 1234 5678; set s 1; expire l 9 -> [2, OK, 1]
         rpush l a 12345 -> STORELIMIT string exceeds...
         lset l 0 12345 -> STORELIMIT string exceeds...
         linsert l before 1234 12345 -> STORELIMIT string exceeds...
         lmove l {long} left left -> STORELIMIT the key is longer...
         rpoplpush l s -> WRONGTYPE...
         lrange l -9223372036854775808 9223372036854775807 -> [1234, 5678]
         lpop l; rpoplpush l l; ttl l -> [1234, 5678, 9]
         lpop l 9223372036854775807; exists l -> [[5678], 0]"
    ));
}

#[test]
fn blocking_list_commands_reply_immediately_in_transactions() {
    Store::new().play(
        "blpop a b 0; blmpop 0 1 a left; brpoplpush a b 0.1 -> [NilArray, NilArray, nil]
         rpush b 1 2 3; brpop a b 0; blmove b a left left 0 -> [3, [b, 3], 1]
         blpop b -1 -> ERR timeout is negative
         blpop b nan -> ERR timeout is not a float or out of range
         blpop b 9223372036854775 -> ERR timeout is out of range
         blpop b -0.0001 -> [b, 2]",
    );
}
