//! Tests for size limits, work budgets and scopes.

use super::*;
use crate::commands::glob;
use crate::limits::MAX_LONG_KEY_BYTES;
use crate::version::{NEWEST, OLDEST_PEER};

const TOO_MUCH_WORK: &str = "STORELIMIT the transaction or script reads or writes too much";

#[test]
fn commands_enforce_key_and_value_size_limits() {
    let mut store = Store { max_value_bytes: 8, ..Store::new() };
    let long = "k".repeat(MAX_LONG_KEY_BYTES + 1);
    store.play(&format!(
        "set a 1234567; append a 8; hset h f 12345 -> [OK, 8, 1]
         append a 9 -> STORELIMIT string exceeds maximum allowed size (max-item-size, 8)
         set a 123456789 -> STORELIMIT string exceeds...
         setrange a 8 x -> STORELIMIT string exceeds...
         setrange b 9223372036854775807 x -> ERR string exceeds maximum allowed size (proto-...
         incrbyfloat a 0.5 -> STORELIMIT string exceeds...
         hset h g 123456789 -> STORELIMIT string exceeds...
         mset b 1 {long} 2 -> STORELIMIT the key is longer than 65536 bytes
         rename a {long} -> STORELIMIT the key is longer...
         get {long}; del {long}; hdel {long} f -> [nil, 0, 0]
         mget a b; hgetall h -> [[12345678, nil], [f=12345]]
         set {} 1 -> OK",
        &long[1..]
    ));
}

#[test]
fn store_specific_limit_cancels_entire_transaction() {
    let long = "k".repeat(2 * MAX_LONG_KEY_BYTES);
    let large = "v".repeat(101);
    for (version, refused) in [
        (NEWEST, format!("set a {large}")),
        (NEWEST, "setbit a 800 1".into()),
        (NEWEST, format!("hset h f {large}")),
        (NEWEST, format!("rpush l {large}")),
        (NEWEST, format!("xadd s * f {large}")),
        (NEWEST, format!("publish c {large}")),
        (NEWEST, format!("sadd {long} m")),
        (NEWEST, format!("publish {long} m")),
        (NEWEST, format!("keys {long}")),
        (NEWEST, "xadd changes:a * f v".into()),
        (NEWEST, "xread streams changes:a 0".into()),
        (OLDEST_PEER, "cluster countkeysinslot 1".into()),
    ] {
        let mut store = Store { version, max_value_bytes: 100, ..Store::new() };
        let script = format!("set within 1\n{refused}\nset later 1");
        let eval = ["eval", &script, "0"];
        let words: Vec<_> = refused.split(' ').collect();
        for transaction in [
            store.transaction(ReplyShape::Single, &[&eval]),
            store.transaction(ReplyShape::Exec, &[&["incr", "n"], &words[..], &["incr", "m"]]),
            store.transaction(ReplyShape::Exec, &[&["incr", "n"], &eval[..]]),
        ] {
            let done = store.run(&transaction);
            assert!(done.reply.is_limit_error() && !done.has_effects(), "{refused:.40}: {done:?}");
        }
    }
}

#[test]
fn redis_limit_fails_only_its_command() {
    Store::new().play(
        "incr n; setrange a 536870912 x; incr n -> [1, ERR string exceeds maximum allowed size...
         incr n; setbit a 4294967296 1; incr n -> [3, ERR bit offset is not an integer...
         get n -> 4",
    );
}

/// Builds a command from `beginning`, followed by the arguments that `each` returns for every
/// number below `count`.
fn repeated(beginning: &str, count: usize, each: impl Fn(usize) -> String) -> String {
    (0..count).fold(beginning.to_owned(), |line, number| line + " " + &each(number))
}

#[test]
fn many_fields_of_a_large_hash_take_little_work() {
    let mut store = Store::new();
    let fields = |name| repeated(name, 20_000, |n| format!("f{n}"));
    let pairs = repeated("hset h", 20_000, |n| format!("f{n} {n}"));
    assert_eq!([store.ask(&pairs), store.ask(&pairs)], ["20000", "0"]);
    assert!(store.ask(&fields("hmget h")).ends_with("19998, 19999]"));
    assert!(!store.ask(&["hlen h"; 1000].join("; ")).starts_with(TOO_MUCH_WORK));
    assert_eq!([store.ask(&fields("hdel h")), store.ask("exists h")], ["20000", "0"]);
}

#[test]
fn exceeding_work_or_reply_budget_has_no_effect() {
    let mut store = Store::new();
    store.play("setrange a 1000000 x -> 1000001");
    for costly in ["bitcount a", "bitop not b a", "incrbyfloat n 1e4900"] {
        let reply = store.ask(&[costly; 2000].join("; "));
        assert!(reply.starts_with(TOO_MUCH_WORK), "{costly}: {reply:.99}");
    }
    assert!(
        store.ask(&repeated("mget", 99, |_| "a".into())).starts_with("STORELIMIT the reply is too")
    );
    store.play("strlen a; dbsize -> [1000001, 1]");
}

#[test]
fn scan_stops_after_enough_keys_or_enough_work() {
    let mut store = Store::new();
    store.ask(&repeated("mset", 21_000, |n| format!("k{n:05} v")));
    store.play(
        "scan 0 -> [500, [k00000, k00001...
         scan 0 count 501 -> [1000, [k00000...
         scan 0 match k00777 -> [1000, [k00777]]
         scan 0 match none count 300 -> [3000, []]
         scan 0 type hash count 9999999 -> [20000, []]
         del k20998; hset k2099x f v; keys k2099[7-z] -> [1, 1, [k20997, k20999, k2099x]]",
    );
}

#[test]
fn pattern_matching_work_is_bounded() {
    let text = "a".repeat(4096);
    let mut work_bytes = 0;
    let stars = "*a".repeat(500) + "b";
    assert!(!glob::matches_counting(stars.as_bytes(), text.as_bytes(), &mut work_bytes));
    assert!(work_bytes < BUDGET.work_bytes / 1000, "{work_bytes}");

    let mut store = Store::new();
    let worst = format!("*[{}]b", "a".repeat(1000));
    store.ask(&repeated("mset", 100, |n| format!("{n:02}{} v", &text[2..])));
    store.ask(&repeated("hset h", 100, |n| format!("{n:02}{} v", &text[2..])));
    store.play(&format!(
        "keys {worst} -> {TOO_MUCH_WORK}...
         keys {text} -> STORELIMIT the pattern is longer than 1024 bytes
         scan 0 match {text} -> STORELIMIT the pattern is longer than 1024 bytes
         hscan h 0 count 100 match {worst} -> {TOO_MUCH_WORK}..."
    ));
}

#[test]
fn a_scope_limits_keys_and_writes() {
    let mut store = Store::new();
    store.play("mset my/a 1 other 2 -> OK");
    // Each case lists whether the command is allowed for a user with a prefix and for a read-only
    // user.
    for (line, allowed) in [
        ("get my/a", [true, true]),
        ("get other", [false, true]),
        ("mget my/a other", [false, true]),
        ("mset my/a other my/b other", [true, false]),
        ("mset my/a 1 other 2", [false, false]),
        ("copy my/a my/b db 3", [true, false]),
        ("rename my/a other", [false, false]),
        ("getex my/a", [true, false]),
        ("eval other 1 my/a other", [true, true]),
        ("eval x 2 my/a other", [false, true]),
        ("eval x 9223372036854775807 other", [false, true]),
        ("item.watch my/a other", [false, true]),
        ("item.put other string v 0 -1", [false, false]),
        ("flushdb", [false, false]),
        ("flushall", [false, false]),
        ("script flush", [false, false]),
        ("script load x", [true, true]),
    ] {
        let found = [("my/", false), ("", true)].map(|(prefix, is_read_only)| {
            store.scope = Scope { prefix: prefix.into(), is_read_only, rules: None };
            store
                .transaction(ReplyShape::Single, &[&line.split(' ').collect::<Vec<_>>()])
                .check(&store.scope)
                .is_ok()
        });
        assert_eq!(found, allowed, "{line}");
    }
    store.scope = Scope { prefix: "my/".into(), is_read_only: false, rules: None };
    store.play("keys *; scan 0 -> [[my/a], [0, [my/a]]]");
}
