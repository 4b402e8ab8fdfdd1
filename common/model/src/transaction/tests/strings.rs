//! Tests for chunked strings, which are compared with unchunked strings.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::limits::MAX_STRING_BYTES;
use crate::transaction::{Condition, Predicate};

/// Command templates. `K` and `O` stand for the two keys, `AT` and `TO` for byte offsets, and `BIT`
/// and `END` for bit offsets.
const TEMPLATES: &[&str] = &[
    "set K TEXT",
    "set K TEXT get",
    "set K x ifeq TEXT",
    "append K TEXT",
    "append K x",
    "setrange K AT TEXT",
    "setrange K TO xyz",
    "setbit K BIT 1",
    "setbit K END 0",
    "bitfield K set i64 BIT -77 incrby u13 END 5 get u9 BIT overflow fail incrby u2 END 9",
    "bitfield_ro K get i64 BIT",
    "getbit K BIT; strlen K; getrange K AT TO; getrange K -TO -1",
    "bitcount K; bitcount K AT TO; bitcount K BIT END bit",
    "bitpos K 1 AT; bitpos K 0; bitpos K 1 BIT END bit",
    "bitop and K K O",
    "bitop xor O K O",
    "bitop not K O",
    "rename K O",
    "copy K O replace",
    "move K 1; select 1; append K x; move K 0; select 0",
    "expire K 100",
    "getex K persist",
    "getdel K",
    "flushdb",
    "incr K; incrbyfloat K 1; pfcount K",
    "dump K; item.get K; object encoding K; memory usage K",
    "set short bcd; lcs short K",
    "sadd keys K; sort keys by nosort get *",
];

fn command() -> impl Strategy<Value = String> {
    let length = prop_oneof![1..600_usize, Just(4890), Just(40_000)];
    let parts =
        (prop::sample::select(TEMPLATES), 0..2_usize, 0..50_000_usize, 0..9000_usize, length);
    parts.prop_map(|(template, key, bit, span, length)| {
        let text: String = ('a'..='w').cycle().take(length).collect();
        let numbers =
            [("AT", bit / 8), ("TO", (bit + span) / 8), ("BIT", bit), ("END", bit + span)];
        let line = template.replace("TEXT", &text);
        let line =
            numbers.iter().fold(line, |line, (name, it)| line.replace(name, &it.to_string()));
        line.replace('K', ["a", "b"][key]).replace('O', ["b", "a"][key])
    })
}

fn exec(store: &Store, line: &str) -> Transaction {
    let commands: Vec<Vec<_>> = line.split("; ").map(|it| it.split(' ').collect()).collect();
    store.transaction(ReplyShape::Exec, &Vec::from_iter(commands.iter().map(Vec::as_slice)))
}

fn with_large_values() -> Store {
    Store { max_value_bytes: MAX_STRING_BYTES, ..Store::new() }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn chunked_and_flat_strings_behave_identically(transactions in vec(vec(command(), 1..4), 20)) {
        let mut stores = [Store::new(), Store::new()];
        for line in transactions.iter().flat_map(|it| [it.join("; "), "mget a b; pttl a".into()]) {
            let [chunked, flat] = stores.each_mut().map(|store| store.run(&exec(store, &line)).reply);
            assert!(chunked == flat, "{line:.200}");
            for item in stores[1].items.values_mut().filter(|item| item.tree.is_some()) {
                item.value = item.string().full_slice().to_vec().into();
                item.tree = None;
            }
        }
    }
}

#[test]
fn a_small_change_or_read_costs_the_same_at_any_length() {
    let lines = [
        "setbit s 40000 1",
        "bitfield s incrby u16 1300 257",
        "setrange s 700 abc",
        "append s abc",
        "getbit s 9; strlen s; getrange s 500 600; bitcount s 5 90; bitpos s 1 600 800",
        "incr s; incrbyfloat s 1; delifeq s x; object encoding s; memory usage s",
        "expire s 100",
        "copy s t",
        "rename s u",
        "move u 1",
    ];
    let [short, long] = [10_000, 3_000_000].map(|length| {
        let mut store = with_large_values();
        store.ask(&format!("setrange s {length} x"));
        lines.map(|line| {
            let done = store.run(&exec(&store, line));
            assert!(done.effects(None, &[]).changes.len() < 400, "{line}");
            done.work_bytes
        })
    });
    assert_eq!(short, long);
}

#[test]
fn first_edit_of_flat_string_logs_small_entry() {
    for line in ["setbit s 0 1", "append s x", "rename s t", "copy s t", "expire s 9; move s 1"] {
        let mut store = Store::new();
        store.reply(&["set", "s", &"v".repeat(500_000)]);
        assert!(store.get(0, b"s").unwrap().tree.is_none());
        let done = store.run(&exec(&store, line));
        assert!((1..200).contains(&done.effects(None, &[]).changes.len()), "{line}");
    }
}

#[test]
fn setting_string_above_item_size_logs_small_changes() {
    let mut store = with_large_values();
    let value = "0123456".repeat(300_000);
    let done = store.run(&exec(&store, &format!("set s {value} ex 100")));
    assert!(done.effects(None, &[]).iter_with_sizes().all(|(_, bytes)| bytes < 33_000));
    assert!(store.ask("get s; ttl s") == format!("[{value}, 100]"));
    let has = |value| Condition { db: 0, key: b"s", test: Predicate::Value(value) }.holds(&store);
    let other = value.replacen('6', "7", 1);
    assert!(has(value.as_bytes()) && !has(other.as_bytes()));
}

#[test]
fn work_on_entire_long_string_exceeds_turn_budget() {
    let mut store = with_large_values();
    store.ask("setrange s 3000000 x");
    store.ask("setrange s 5000000 x; sadd keys s");
    for line in [
        "get s",
        "getrange s 1 -1",
        "item.get s",
        "dump s",
        "bitcount s",
        "bitop not t s",
        "sort keys by nosort get *",
        "setbit s 4294967295 1",
        "setrange t 536870911 x",
    ] {
        let done = exec(&store, line).run(&store, &mut Lines, Budget::TURN);
        assert!(done.is_unfinished && !done.has_effects(), "{line}");
    }
    store.play(
        "setrange s 536870912 x -> ERR string exceeds maximum allowed size (proto-max-bulk-len)
         setbit s 4294967296 1 -> ERR bit offset is not an integer or out of range",
    );
}

#[test]
fn chunked_numbers_and_sketches_are_readable() {
    let mut store = Store::new();
    store.ask(&format!("append n {}1.5", "0".repeat(4500)));
    let elements: String = (0..3000).map(|number| format!(" {number}")).collect();
    store.ask(&format!("pfadd p{elements}"));
    let count = store.ask("pfcount p");
    store.ask("setrange p 0 HYLL");
    assert!(store.items.values().all(|item| item.tree.is_some()));
    store.play(&format!("incrbyfloat n 1; pfcount p; pfadd p 7 -> [2.5, {count}, 0]"));
}
