//! Tests for bit operations, HyperLogLogs and `LCS`.

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::*;

#[test]
fn setbit_rejects_large_offset_before_allocating() {
    let mut store = Store { max_value_bytes: 4, ..Store::new() };
    store.play(
        "setbit a 31 1 -> 0
         setbit a 32 1 -> STORELIMIT string exceeds maximum allowed size...
         bitfield a set u8 0 7 set u8 25 1 -> STORELIMIT string exceeds maximum allowed size...
         setbit a 4294967296 1 -> ERR bit offset is not an integer or out of range
         bitfield a get i8 #2305843009213693952 -> ERR bit offset is not...
         bitfield a get u32 0 get i64 4294967295; getbit a 4294967295 -> [[1, 0], 0]",
    );
    let done =
        store.run(&store.transaction(ReplyShape::Single, &[&["setbit", "a", "4294967295", "1"]]));
    assert!(done.reply.is_error() && done.work_bytes < 1024);
}

#[test]
fn setbit_logs_only_the_changed_region() {
    let mut store = Store::new();
    store.play("setbit a 7999999 1; pexpire a 500 -> [0, 1]");
    let setbit = store.transaction(ReplyShape::Single, &[&["setbit", "a", "4000000", "1"]]);
    assert!(store.run(&setbit).effects(None, &[]).changes.len() < 200);
    assert!(!store.run(&setbit).has_effects());
    store.play("bitcount a; bitpos a 1; bitpos a 1 4000001 -1 bit -> [2, 4000000, 7999999]");
    store.play("pttl a -> 500");
}

#[test]
fn bitfield_handles_overflow_at_both_bounds() {
    Store::new().play(
        "bitfield a overflow sat set i8 0 -9223372036854775808 get i8 0 -> [0, -128]
         bitfield a overflow sat set u8 0 -1 get u8 0 -> [128, 255]
         bitfield b set i64 3 9223372036854775807 incrby i64 3 1 -> [0, -9223372036854775808]
         bitfield b overflow fail incrby i64 3 -1 incrby i64 3 1 -> [nil, -9223372036854775807]",
    );
}

/// The expected lengths, counts and SHA-1 prefixes come from Redis 7.2.
#[test]
fn hyperloglog_bytes_and_counts_match_redis() {
    let mut store = Store::new();
    let mut added = 0;
    for (elements, bytes, count, sha) in [
        (0, 18, 0, 0xe2c2_a4d6_f667),
        (7, 39, 7, 0x3d77_a1a3_a02b),
        (1000, 1923, 1001, 0x4b30_3e06_b0d6),
        (1600, 2926, 1611, 0x3069_24b5_29f2),
        (1700, 12304, 1709, 0xd7ba_ad56_ba18),
        (30000, 12304, 29850, 0xbd60_54ab_9765),
    ] {
        let words = ["pfadd", "h"].map(String::from).into_iter();
        store.reply(&words.chain((added..elements).map(|n| n.to_string())).collect::<Vec<_>>());
        added = elements;
        let Reply::Bulk(value) = &store.reply(&["get", "h"]) else { panic!("no string") };
        assert_eq!(value.len(), bytes);
        let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, value);
        assert_eq!(hash.as_ref()[..6], u64::to_be_bytes(sha)[2..]);
        assert_eq!(store.reply(&["pfcount", "h"]), Reply::Integer(count));
    }
}

#[test]
fn pfadd_edits_dense_sketch_by_chunk_and_invalidates_cached_count() {
    let mut store = Store::new();
    store.reply(&[&b"set"[..], b"h", &[&b"HYLL\0\0\0\0\x07"[..], &[0; 12295]].concat()]);
    store.play("pfadd h; pfcount h -> [0, 7]");
    for element in ["a", "b"] {
        let done = store.run(&store.transaction(ReplyShape::Single, &[&["pfadd", "h", element]]));
        assert!((1..400).contains(&done.effects(None, &[]).changes.len()));
    }
    store.play("pfadd h a b; pfcount h; strlen h -> [0, 2, 12304]");
}

#[test]
fn pfcount_trusts_a_cached_count_and_writes_none() {
    let mut store = Store::new();
    store.reply(&[&b"set"[..], b"h", b"HYLL\x01\0\0\0\x07\0\0\0\0\0\0\0\x7f\xff"]);
    store.play("pfcount h; pfcount h h; pfadd h a; pfcount h -> [7, 0, 1, 1]");
    assert!(!store.transaction(ReplyShape::Single, &[&["pfcount", "h"]]).needs().entry);
}

#[test]
fn commands_that_fail_on_corrupt_hyperloglog_have_no_effect() {
    let mut whole = Store::new();
    whole.play("pfadd h a b c d e f g h i j k l -> 1");
    let value = whole.items[&(0, b"h".to_vec())].value.to_vec();
    let mut errors = 0;
    for _ in 0..300 {
        let mut damaged = value[..value.len() - whole.random() as usize % 3].to_vec();
        let at = whole.random() as usize % damaged.len();
        damaged[at] = whole.random() as u8;
        for words in [&["pfadd", "h", "x", "y", "z"][..], &["pfcount", "h"], &["pfmerge", "h"]] {
            let mut store = Store::new();
            store.reply(&[&b"set"[..], b"h", &damaged]);
            let done = store.run(&store.transaction(ReplyShape::Single, &[words]));
            assert!(!(done.reply.is_error() && done.has_effects()));
            errors += usize::from(done.reply.is_error());
        }
    }
    assert!(errors > 300, "{errors}");
}

/// Computes the longest common subsequence with the textbook algorithm.
fn naive_lcs(first: &[u8], second: &[u8]) -> Vec<u8> {
    let mut table = vec![vec![0; second.len() + 1]; first.len() + 1];
    for (i, a) in first.iter().enumerate() {
        for (j, b) in second.iter().enumerate() {
            let longer = table[i][j + 1].max(table[i + 1][j]);
            table[i + 1][j + 1] = if a == b { table[i][j] + 1 } else { longer };
        }
    }
    let mut i = first.len();
    let mut j = second.len();
    let mut found = Vec::new();
    while i > 0 && j > 0 {
        if first[i - 1] == second[j - 1] {
            found.insert(0, first[i - 1]);
            (i, j) = (i - 1, j - 1);
        } else if table[i - 1][j] > table[i][j - 1] {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    found
}

#[test]
fn lcs_agrees_with_the_textbook() {
    let mut store = Store::new();
    for round in 0..150 {
        let letter = |_| (store.random() % (2 + round % 30)) as u8;
        let text = || (0..store.random() % 200).map(letter).collect::<Vec<_>>();
        let first = text();
        let second = text();
        store.reply(&[&b"mset"[..], b"a", &first, b"b", &second]);
        assert_eq!(store.reply(&["lcs", "a", "b"]), Reply::bulk(naive_lcs(&first, &second)));
    }
}

#[test]
fn long_lcs_exceeds_turn_budget_and_huge_lcs_is_rejected() {
    let mut store = Store::new();
    store.play("setrange a 9999 x; setrange b 19999 x -> [10000, 20000]");
    let long = store.transaction(ReplyShape::Single, &[&["lcs", "a", "a"]]);
    assert!(long.run(&store, &mut Lines, Budget::TURN).is_unfinished);
    store.play("lcs a b len -> ERR Insufficient memory, transient memory for LCS...");
}
