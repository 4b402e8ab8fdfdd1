//! Servers rely on the properties that the command table declares. These tests verify them for
//! every command by running it with random arguments.

use std::collections::BTreeSet;

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::*;
use crate::commands::{Access, Spec};
use crate::item::Db;
use crate::limits::MAX_LONG_KEY_BYTES;
use crate::settings::{CLUSTER_CLIENTS, Change, Source::Options};

const KEYS: &[&str] = &["string", "hash", "list", "set", "zset", "stream", "missing"];
const NUMBERS: &[&str] = &["0", "1", "1", "7", "-1", "1.5", "9223372036854775807"];
const OTHERS: &[&str] = &[
    "nx",
    "xx",
    "get",
    "keepttl",
    "ifeq",
    "ifne",
    "ifdne",
    "ex",
    "pxat",
    "persist",
    "gt",
    "db",
    "replace",
    "match",
    "*",
    "sync",
    "",
    "\x01",
    "ping",
    "a value that is too long",
];

/// Valid examples of commands for which random arguments would almost never be valid.
const EXAMPLES: &[&str] = &[
    "bitop xor missing string string",
    "blmove list missing left right 0",
    "blmpop 0 2 missing list left",
    "bzmpop 0 2 missing zset max",
    "channels.register 1 7 all channels string 1",
    "config get *",
    "config set maxmemory 7mb",
    "settings.change acl setuser app on",
    "function list withcode",
    "geoadd zset 7 1 0",
    "georadius zset 1 1 1e9 km store missing",
    "georadius_ro zset 1 1 1e9 km",
    "georadiusbymember zset 1 7 km storedist string",
    "georadiusbymember_ro zset 1 7 km",
    "geosearch zset frommember 1 bybox 7 7 m",
    "geosearchstore hash zset frommember 1 byradius 7 m",
    "item.echo \x01",
    "item.put missing string 7 1 -1",
    "hexpire hash 7 fields 1 1",
    "hexpireat hash 7 fields 1 1",
    "hexpiretime hash fields 1 1",
    "hgetdel hash fields 1 1",
    "hgetex hash ex 7 fields 1 1",
    "hsetex hash ex 7 fields 1 1 7",
    "hpersist hash fields 1 1",
    "hpexpire hash 7 fields 1 1",
    "hpexpireat hash 7 fields 1 1",
    "hpexpiretime hash fields 1 1",
    "hpttl hash fields 1 1",
    "httl hash fields 1 1",
    "linsert list before 7 1",
    "lmove list missing left right",
    "lmpop 2 missing list right count 7",
    "lset list 1 7",
    "memory usage hash",
    "move.hold take 7 1",
    "move.note 1 7",
    "msetex 2 string 1 missing 7 ex 7",
    "object encoding set",
    "stream.consumer stream 1 7 1 -1",
    "stream.pending stream 1 7 7 1 1",
    "stream.idempotency stream 7 7 1 1",
    "stream.receipt stream 1 7 1",
    "stream.released stream 1 7 1 1",
    "increx string byint 7 ubound 1 saturate ex 7",
    "xcfgset stream idmp-maxsize 7",
    "xidmprecord stream 1 7 1",
    "xnack stream 1 fail ids 1 1 force",
    "unacked.settle 11111111 77777777",
    "xackdel stream 1 ids 1 1",
    "xdelex stream delref ids 1 1",
    "xautoclaim stream 1 7 0 0",
    "xclaim stream 1 7 0 1 7 force",
    "xgroup create missing 1 0 mkstream",
    "xgroup createconsumer stream 1 0",
    "xgroup delconsumer stream 1 1",
    "xgroup destroy stream 1",
    "xgroup setid stream 1 0",
    "xinfo consumers stream 1",
    "xpending stream 1 0 7 7",
    "xread streams stream missing 0 0",
    "xreadgroup group 1 7 streams stream stream > 0",
    "xsetid stream 7",
    "xtrim stream maxlen 1",
    "zlexcount zset - +",
    "zmpop 2 missing zset min count 7",
    "zrangebylex zset - [7",
    "zremrangebylex zset (1 +",
    "zrevrangebylex zset + -",
];

/// Returns random arguments, or the command's example with some arguments replaced at random.
fn varied_words(spec: &Spec, long_key: &'static str, rng: &mut TestRng) -> Vec<&'static str> {
    let random = random_words(spec, long_key, rng);
    let beginning = spec.name.replace('|', " ") + " ";
    let example = EXAMPLES.iter().find(|line| line.starts_with(&beginning));
    let Some(example) = example else { return random };
    let vary = |(at, word)| *random.get(at).filter(|_| rng.next_u32() < 1 << 30).unwrap_or(&word);
    example.split(' ').enumerate().map(vary).collect()
}

fn random_words(spec: &Spec, long_key: &'static str, rng: &mut TestRng) -> Vec<&'static str> {
    let mut below = |bound: usize| rng.next_u32() as usize % bound;
    let mut words: Vec<_> = spec.name.split('|').collect();
    let count = spec.arity.unsigned_abs() as usize + if spec.arity < 0 { below(4) } else { 0 };
    while words.len() < count {
        let kind = if words.len() == 1 && below(2) == 0 { 0 } else { below(16) };
        let choice = match kind {
            0..4 => KEYS,
            4..10 => NUMBERS,
            10..15 => OTHERS,
            _ => &[long_key],
        };
        words.push(choice[below(choice.len())]);
    }
    words
}

#[test]
fn every_command_behaves_as_its_spec_declares() {
    let mut settings = ClusterSettings::default();
    settings.apply(1, Change::of(Options, CLUSTER_CLIENTS, Some(true.to_string())));
    let mut filled = Store { max_value_bytes: 20, settings: Some(settings), ..Store::new() };
    filled.play("set string 1 ex 9; hset hash 1 7 string value -> [OK, 2]");
    filled.play("rpush list 1 7 0; sadd set 1 7 -> [3, 2]");
    filled.play("zadd zset 1 1 7 7 -> 2");
    filled.play(
        "xadd stream 1 1 7; xadd stream 7 1 7; xgroup create stream 1 0 -> [1-0, 7-0, OK]
         xreadgroup group 1 1 count 1 streams stream > -> [[stream, [[1-0, [1, 7]]]]]",
    );
    let long_key = "k".repeat(MAX_LONG_KEY_BYTES + 1).leak();
    let mut rng = TestRng::from_seed(RngAlgorithm::XorShift, &[35; 16]);
    let mut never_succeeded = BTreeSet::new();
    for spec in Spec::with_internal().flat_map(|spec| spec.subcommands().chain([spec])) {
        let is_of_connection = |spec: &Spec| {
            spec.verb.is_some_and(|verb| verb != crate::commands::Verb::Save)
                && !spec.is_allowed_in_scripts()
        };
        if !is_of_connection(spec) && !spec.subcommands().any(is_of_connection) {
            never_succeeded.insert(spec.name);
        }
        for _ in 0..600 {
            let mut store = filled.clone();
            let words = varied_words(spec, long_key, &mut rng);
            let mut transaction = store.transaction(ReplyShape::Single, &[&words]);
            let needs = transaction.needs();
            // Force a log entry, because otherwise changes made by a supposedly read-only command
            // would go unnoticed.
            transaction.force_log_entry();
            let done = store.run(&transaction);
            let effects = done.effects(None, &[]);
            let is_unchanged = effects.flushes.is_empty() && effects.changes.is_empty();
            let is_named = |db, key| {
                db == crate::item::CHANNELS_DB
                    || transaction
                        .keys()
                        .map(|(db, key)| (Db::from(db), key))
                        .any(|named| named == (db, key))
            };

            assert!(needs.entry || is_unchanged, "{words:?} writes");
            assert!(needs.any_key || effects.iter().all(|it| is_named(it.db, it.key)), "{words:?}");
            if !done.reply.is_error() {
                never_succeeded.remove(spec.name);
            } else if spec.access != Access::Script {
                assert!(is_unchanged, "{words:?} has failed and changed something");
            }
        }
    }
    assert!(never_succeeded.remove("channels.poll") && never_succeeded.remove("pubsub"));
    // The server answers these commands without running their rules.
    assert!(never_succeeded.remove("save") && never_succeeded.remove("changes.keys"));
    // No random argument is a payload with a valid checksum.
    assert!(never_succeeded.remove("restore"));
    // Random arguments never form a valid shard layout or slot move message.
    assert!(never_succeeded.remove("shards.set") && never_succeeded.remove("shards.receive"));
    // No random argument is a library or the name of one.
    let of_functions =
        "fcall fcall_ro function|delete function|kill function|load function|restore";
    assert!(of_functions.split(' ').all(|name| never_succeeded.remove(name)));
    // No random argument is the SHA-1 of a script, and no script is running.
    let of_scripts = ["evalsha", "evalsha_ro", "script|kill", "script|show"];
    // Watch commands cannot run as part of a transaction.
    let of_watches = ["changes.list", "changes.poll", "waiters.poll"];
    assert_eq!(never_succeeded, of_scripts.into_iter().chain(of_watches).collect());
}

#[test]
fn every_command_is_found_by_its_name() {
    for spec in Spec::with_internal() {
        let found = Spec::named(spec.name.to_uppercase().as_bytes());
        assert!(found.is_some_and(|found| std::ptr::eq(found, spec)), "{}", spec.name);
    }
    assert!(Spec::all().all(|spec| !spec.name.contains('.')));
}
