//! Tests for streams: time, approximate trimming, permissions, reserved change stream names, and
//! the size of effects.

use super::*;

/// Returns a store whose stream `s` contains the entries `1-0` to `count-0`.
fn filled(count: usize, value: &str) -> Store {
    let mut store = Store::new();
    let adds: Vec<_> = (1..=count).map(|ms| format!("xadd s {ms} name {value}")).collect();
    adds.chunks(500).for_each(|adds| drop(store.ask(&adds.join("; "))));
    store
}

fn single(store: &Store, line: &str) -> Transaction {
    store.transaction(ReplyShape::Single, &[&line.split(' ').collect::<Vec<_>>()])
}

#[test]
fn generated_ids_follow_clock_and_never_decrease() {
    let mut store = Store::new();
    store.play("xadd s * a 1; xadd s * b 2 -> [1800000000000-0, 1800000000000-1]");
    store.now_ms -= 5;
    store.play(
        "xdel s 1800000000000-1; xadd s * a 3 -> [1, 1800000000000-2]
         xrange s - + -> [[1800000000000-0, [a, 1]], [1800000000000-2, [a, 3]]]
         xtrim s maxlen 0; exists s; xadd s * c 4 -> [2, 1, 1800000000000-3]",
    );
    store.now_ms += 6;
    store.play("xadd s * a 5 -> 1800000000001-0");
}

#[test]
fn pending_entries_and_consumers_grow_idle() {
    let mut store = filled(2, "x");
    store.play(
        "xgroup create s g 0; xgroup createconsumer s g bob -> [OK, 1]
         xreadgroup group g ann count 1 streams s > -> [[s, [[1-0, [name, x]]]]]",
    );
    store.now_ms += 100;
    store.play(
        "xpending s g idle 100 - + 9; xpending s g idle 101 - + 9 -> [[[1-0, ann, 100, 1]], []]
         xclaim s g bob 101 1; xautoclaim s g bob 101 - -> [[], [0-0, [], []]]
         xinfo consumers s g -> [[name=ann, pending=1, idle=100, inactive=100], \
                                 [name=bob, pending=0, idle=0, inactive=-1]]
         xclaim s g bob 100 1 idle 7 justid; xpending s g - + 9 -> [[1-0], [[1-0, bob, 7, 1]]]
         xclaim s g bob 0 1 time 1799999999999 justid -> [1-0]
         xpending s g - + 9 -> [[1-0, bob, 101, 1]]
         xautoclaim s g ann 101 - -> [0-0, [[1-0, [name, x]]], []]
         xpending s g - + 9 -> [[1-0, ann, 0, 2]]
         xread block 0 streams s $ -> NilArray
         xreadgroup group g ann block 0 streams s 1 -> [[s, []]]",
    );
}

#[test]
fn approximate_trimming_spares_only_the_first_node_of_redis() {
    filled(1000, "x").play(
        "xtrim s maxlen ~ 950 -> 0
         xtrim s maxlen ~ 555 limit 50 -> 0
         xtrim s maxlen ~ 555 limit 250 -> 250
         xtrim s maxlen ~ 555 limit 0 -> 195
         xtrim s maxlen ~ 554 -> 1
         xadd s minid ~ 650 1001 a b; xlen s -> [1001-0, 352]
         xtrim s maxlen ~ 0 -> 352",
    );
    filled(9, &"x".repeat(5000)).play("xtrim s maxlen ~ 2 -> 7");
    filled(10_200, "x").play("xtrim s maxlen ~ 0 -> 10000");
}

#[test]
fn effects_on_a_long_stream_are_a_few_short_splices() {
    let mut store = filled(3000, "x");
    store.play("xgroup create s g 0; xgroup createconsumer s g c -> [OK, 1]");
    for (line, splices, most_bytes) in [
        ("xadd s * name y", 1, 50),
        ("xtrim s maxlen 2500", 1, 50),
        ("xadd s maxlen 2500 * name y", 2, 70),
        ("xreadgroup group g c count 1000 streams s >", 4, 30_000),
        ("xack s g 600", 2, 50),
        ("xgroup destroy s g", 2, 50),
    ] {
        let done = store.run(&single(&store, line));
        let effects = done.effects(None, &[]);
        let Edit::Splice(spliced) = effects.iter().next().unwrap().edit else { panic!("{line}") };
        assert_eq!(spliced.splices.count(), splices, "{line}");
        assert!(effects.changes.len() <= most_bytes, "{line}: {}", effects.changes.len());
    }
}

#[test]
fn stored_streams_cannot_use_changes_prefix() {
    const RESERVED: &str = "STORELIMIT a stream named changes:PREFIX";
    let mut store = filled(1, "x");
    for line in [
        "xadd changes:a * a b",
        "xgroup create changes:a g $ mkstream",
        "xrange changes:a - +",
        "xinfo stream changes:a full",
        "rename s changes:a",
        "copy s changes:a",
    ] {
        assert!(store.ask(line).starts_with(RESERVED), "{line}");
    }
    store.play(
        "exists s changes:a -> 1
         set changes:a 1; xinfo stream changes:a -> [OK, [length=0, ...
         ping; xread streams changes:a 0 -> STORELIMIT XREAD cannot be a part of a transaction...
         ping; xread streams s changes:a 0 0 -> STORELIMIT XREAD cannot read changes:PREFIX tog...",
    );
    assert!(single(&store, "xread count 1 streams changes:a 0").is_standalone());
    assert!(!single(&store, "xread streams s changes:a").is_standalone());
    let reply = store.reply(&["eval_ro", "xread streams s 0", "0"]);
    assert_eq!(show(&reply), "[[[s, [[1-0, [name, x]]]]]]");
}

#[test]
fn permissions_are_checked_for_every_named_stream() {
    let mut store = filled(1, "x");
    store.scope.prefix = "stream".into();
    for (line, is_allowed) in [
        ("xread streams stream changes:a 0 0", true),
        ("xread streams stream s 0 0", false),
        ("xinfo stream changes:", true),
        ("xinfo stream s", false),
        ("xgroup destroy s g", false),
        ("xreadgroup group streams streams streams stream >", true),
        ("xreadgroup count 1 group g streams streams s >", false),
    ] {
        assert_eq!(single(&store, line).check(&store.scope).is_ok(), is_allowed, "{line}");
    }
    // A format 3 load balancer lets these commands through, so the server must reject them.
    store.play(
        "xread streams s 0 -> NOPERM...
         xinfo stream s -> NOPERM...
         xinfo stream changes:other -> NOPERM...",
    );
}

#[test]
fn stream_command_over_limit_has_no_effect() {
    let mut store = Store { max_value_bytes: 4, ..filled(1, "x") };
    store.play(
        "xadd s * a 12345 -> STORELIMIT string exceeds maximum allowed size...
         xgroup create s 12345 0 -> STORELIMIT string exceeds maximum allowed size...
         xgroup create s g 0 -> OK
         xreadgroup group g 12345 streams s > -> STORELIMIT string exceeds maximum allowed size...
         xreadgroup group g c streams s missing > > -> NOGROUP No such key 'missing'...
         xlen s; xinfo consumers s g -> [1, []]
         xautoclaim s g c 0 - count 576460752303423487 -> [0-0, [], []]",
    );
}

#[test]
fn xpending_summary_counts_per_consumer_and_skips_idle_consumers() {
    let mut store = filled(400, "x");
    store.ask("xgroup create s g 0; xgroup create s later 0; xreadgroup group later c streams s >");
    for (name, count) in [("e", 1), ("d", 32), ("c", 33), ("b", 100), ("e", 1), ("a", 34)] {
        store.ask(&format!("xreadgroup group g {name} count {count} streams s >"));
    }
    let idle: Vec<_> = (0..3000).map(|n| format!("xgroup createconsumer s g idle{n}")).collect();
    idle.chunks(500).for_each(|idle| drop(store.ask(&idle.join("; "))));
    assert!(store.run(&single(&store, "xpending s g")).work_bytes < Budget::TURN.work_bytes / 10);
    store.play(
        "xpending s g -> [201, 1-0, 201-0, [[a, 34], [b, 100], [c, 33], [d, 32], [e, 2]]]
         xgroup delconsumer s g e; xgroup delconsumer s g b -> [2, 100]
         xpending s g -> [99, 2-0, 201-0, [[a, 34], [c, 33], [d, 32]]]",
    );
}

#[test]
fn receipts_expire_and_later_entries_free_their_memory() {
    let mut store = Store::new();
    store.play(
        "xadd s idmp p a * f 1; xcfgset s idmp-duration 2 -> [1800000000000-0, OK]
         xadd s idmp p a * f 1; xadd s idmp q a * f 1 -> [1800000000000-1, 1800000000000-2]",
    );
    store.now_ms += 1999;
    store.play("xtrim s maxlen 0; xadd s idmp p a * f 2; xlen s -> [3, 1800000000000-1, 0]");
    store.now_ms += 1;
    assert!(store.ask("xinfo stream s").contains("pids-tracked=0, iids-tracked=0"));
    store.play("xadd s idmp p a * f 3 -> 1800000002000-0");

    let bytes = |store: &mut Store| store.ask("memory usage s").parse::<usize>().unwrap();
    let before = bytes(&mut store);
    for producer in 0..320 {
        store.ask(&format!("xadd s idmp {producer:0100} m maxlen 1 * f 3"));
    }
    assert!(bytes(&mut store) > before + 320 * 300);
    store.now_ms += 2000;
    for _ in 0..21 {
        store.ask("xadd s maxlen 1 * f 3");
    }
    assert!(bytes(&mut store) < before + 1000);
}

#[test]
fn receipt_for_an_old_entry_displaces_another_receipt() {
    Store::new().play(
        "xadd s * f 0; xcfgset s idmp-maxsize 2 -> [1800000000000-0, OK]
         xadd s idmp p a * f 1; xadd s idmp p b * f 2 -> [1800000000000-1, 1800000000000-2]
         xidmprecord s p old 1800000000000-0 -> OK
         xadd s idmp p old * f 0; xadd s idmp p b * f 2 -> [1800000000000-0, 1800000000000-2]
         xlen s; xadd s idmp p a * f 1 -> [3, 1800000000000-3]",
    );
}

/// Adds a message to `s`, then 150 others, and returns whether its repetition is recognized.
fn recognizes_late_attempt(store: &mut Store) -> bool {
    let id = store.ask("xadd s idmp p late * f v");
    for number in 0..150 {
        store.ask(&format!("xadd s idmp p {number} * f v"));
    }
    store.ask("xadd s idmp p late * f v") == id
}

#[test]
fn number_of_receipts_limits_them_only_if_it_was_chosen() {
    for (setup, is_recognized) in [
        ("xlen s", true),
        ("xcfgset s idmp-duration 300", true),
        // A stream that comes from Redis, or from an earlier format.
        ("stream.idempotency s 100 100 7 0", true),
        ("stream.idempotency s 100 99 7 0", false),
        ("xcfgset s idmp-maxsize 100", false),
    ] {
        let mut store = Store::new();
        store.ask("xadd s * f v");
        assert!(!store.ask(setup).contains("ERR"), "{setup}");
        assert_eq!(recognizes_late_attempt(&mut store), is_recognized, "{setup}");
    }
}

#[test]
fn setting_a_raised_limit_back_keeps_the_newest_receipts() {
    let mut store = Store::new();
    store.ask("xadd s * f v; stream.idempotency s 100 100 7 0");
    let add = |store: &mut Store, number| store.ask(&format!("xadd s idmp p m{number} * f v"));
    let ids = Vec::from_iter((0..150).map(|number| add(&mut store, number)));
    assert_eq!(store.ask("xcfgset s idmp-maxsize 100"), "OK");
    assert_eq!([add(&mut store, 50), add(&mut store, 149)], [&*ids[50], &*ids[149]]);
    assert_ne!(add(&mut store, 49), ids[49]);
}

#[test]
fn restore_keeps_limits_that_equal_the_defaults_of_redis() {
    let mut store = Store::new();
    store.ask("xadd s * f v; xcfgset s idmp-duration 100 idmp-maxsize 100");
    let Reply::Bulk(payload) = store.reply(&["dump", "s"]) else { panic!("no payload") };
    assert_eq!(store.reply(&[&b"restore"[..], b"copy", b"0", &payload]), Reply::OK);
    assert_eq!(store.ask("xinfo stream copy"), store.ask("xinfo stream s"));
}

#[test]
fn idmpauto_ignores_only_the_order_of_fields() {
    let mut store = Store::new();
    for fields in ["a 1 b 2", "b 2 a 1", "a 2 b 1", "a1 b 2 x", "a 1 a 1", "b 2 b 2", "a 1", "a 1"]
    {
        store.ask(&format!("xadd s idmpauto p * {fields}"));
    }
    store.play("xlen s -> 6");
    // The digest is stored, so a later release must compute the same one.
    let digest = 0xabae_1398_c9f2_43ef_25af_b0a7_734c_9657_u128.to_le_bytes();
    let repeated = store.reply(&[&b"xadd"[..], b"s", b"idmp", b"p", &digest, b"*", b"x", b"y"]);
    assert_eq!(show(&repeated), "1800000000000-0");
}

#[test]
fn claim_steps_over_trimmed_entries_a_few_at_a_time() {
    let mut store = filled(601, "x");
    store.ask("xgroup create s g 0; xreadgroup group g dead streams s >; xtrim s maxlen 1");
    let claim = "xreadgroup group g c claim 0 streams s >";
    assert_eq!([store.ask(claim), store.ask(claim)], ["NilArray"; 2]);
    assert_eq!(store.ask(claim), "[[s, [[601-0, [name, x], 0, 1]]]]");
    store.play("xpending s g -> [601, 1-0, 601-0, [[c, 1], [dead, 600]]]");
}
