//! Applies the effects of collection commands, and checks that the keystore, its history and
//! its checkpoints agree.

use collections::Entries;
use model::item::{Event, EventKind, Events, ItemType};
use model::limits::MAX_STRING_BYTES;
use model::request::poll::EventsPoll;
use model::transaction::{
    Aborted, Budget, Builder, CommandCallback, Interpreter, Reply, ReplyEncoding, ReplyShape,
    RunOutput, Script, ServerInfo, Source, Transaction,
};

use super::restart::there_and_back;
use super::*;

pub(super) const NOW: Stamp =
    Stamp { clock_ms: 1_800_000_000_000, offset_ms: 0, version: model::version::NEWEST };

pub(super) struct NoScripts;

impl Interpreter for NoScripts {
    fn compile(&mut self, _: &str, _: &[u8]) -> Result<(), Reply> {
        unreachable!("no test has a script")
    }

    fn run(&mut self, _: Script<'_>, _: &mut CommandCallback<'_>) -> Result<Reply, Aborted> {
        unreachable!("no test has a script")
    }
}

pub(super) fn view(keystore: &Keystore) -> View<'_> {
    View { keystore, is_next_entry: false, now: NOW, facts: &ServerInfo::default }
}

/// Runs commands separated by `; ` as one `MULTI` transaction.
pub(super) fn run(view: &View<'_>, line: &str) -> RunOutput {
    let mut builder = Builder::default();
    line.split("; ").for_each(|it| builder.then(&Vec::from_iter(it.split(' '))));
    let transaction =
        Transaction::new(builder.body(ReplyShape::Exec, 0), ReplyEncoding::Resp2, MAX_STRING_BYTES);
    let budget = Budget::full(std::time::Duration::ZERO);
    let done = transaction.unwrap().run(view, &mut NoScripts, budget);
    assert!(!done.is_unfinished, "{:?}", done.reply);
    done
}

pub(super) fn command(done: &RunOutput) -> Command<'_> {
    Command::new(NOW, None, Action::Effects(done.effects(None, Reply::ENCODED_OK)))
}

/// Runs and applies `line`. Returns the encoded length of its changes.
pub(super) fn apply(keystore: &mut Keystore, line: &str) -> usize {
    let done = run(&view(keystore), line);
    keystore.apply(keystore.applied() + 1, &command(&done));
    done.effects(None, &[]).changes.len()
}

pub(super) fn repeated(beginning: &str, count: usize, each: impl Fn(usize) -> String) -> String {
    (0..count).fold(beginning.to_owned(), |line, number| line + " " + &each(number))
}

pub(super) fn keystore() -> Keystore {
    Keystore::seeded(KeystoreLimits::default(), 43)
}

pub(super) fn random_line(number: u64) -> String {
    let draw = |salt: u64, bound: u64| {
        crate::keystore::items::hash::chained(&number.to_le_bytes(), salt) % bound
    };
    let key = draw(1, 2);
    let element = format!("{:0>90}", draw(2, 80));
    match draw(3, 40) {
        0 => format!("rename h{key} t; rename h{} h{key}; rename t h{}", 1 - key, 1 - key),
        1 if draw(4, 8) == 0 => format!("del h{key} l{key}"),
        2 => format!("copy l{key} l{} replace; rpush l{key} x", 1 - key),
        3 => format!("expire h{key} 1000; expire z{key} 1000"),
        4 => repeated(&format!("hset h{key}"), 70, |n| format!("{n} {number}")),
        5 => format!("ltrim l{key} 3 -4; spop s{key} 2; zpopmin z{key}"),
        6..10 => format!("hdel h{key} {element}; lpop l{key}"),
        10..20 => format!("hset h{key} {element} {number}; hincrby h{key} count 1"),
        20..26 => format!("rpush l{key} {element} {element}"),
        26..32 => format!("sadd s{key} {element}; xadd x{key} maxlen 60 * f {element}"),
        _ => format!("zadd z{key} {} {element}", draw(4, 9)),
    }
}

pub(super) fn events(keystore: &Keystore, poll: &EventsPoll) -> Vec<u8> {
    let mut place = poll.after;
    let mut encoded = Vec::new();
    loop {
        let excerpt = keystore.excerpt(poll, place).unwrap();
        encoded.extend(excerpt.encoded);
        place = excerpt.through;
        if excerpt.is_last {
            return encoded;
        }
    }
}

pub(super) fn watching(prefix: &'static str) -> EventsPoll {
    EventsPoll { prefixes: vec![prefix.into()], ..EventsPoll::default() }
}

#[test]
fn replicas_agree_through_restarts() {
    let mut leader = keystore();
    let mut twin = keystore();
    let mut frozen = Vec::new();
    for number in 0..1500 {
        let done = run(&view(&leader), &random_line(number));
        leader.apply(number + 1, &command(&done));
        twin.apply(number + 1, &command(&done));
        for item in twin.freeze().items() {
            assert_eq!(view(&leader).get(0, item.key), view(&twin).get(0, item.key), "{number}");
        }
        if number % 70 == 0 {
            assert_eq!(leader.digest(), twin.digest(), "{number}");
            frozen.push((leader.freeze(), leader.digest()));
            twin = there_and_back(&twin.freeze());
        }
    }
    assert!(leader.freeze().items().filter(|item| item.tree.is_some()).count() >= 7);
    for (frozen, digest) in frozen {
        assert_eq!(there_and_back(&frozen).digest(), digest, "a checkpoint sees no later change");
    }
}

#[test]
fn hash_events_carry_the_fields_as_of_their_revision() {
    let mut keystore = keystore();
    let mut expected = Vec::new();
    let short = repeated("hset h-packed", 300, |n| format!("field-{n} 0"));
    for number in 0..900 {
        let line = match number {
            0 => short.clone(),
            700 => "flushdb".to_owned(),
            _ if number % 9 == 0 => format!("hincrby h-packed field-{} 7", number % 300),
            _ => random_line(number),
        };
        let before = keystore.history_end();
        apply(&mut keystore, &line);
        let new = events(&keystore, &EventsPoll { after: before, ..watching("h") });
        for event in Events(&new).filter(|event| event.kind == EventKind::Set) {
            let all = format!("hgetall {}", str::from_utf8(event.key).unwrap());
            let pair = |(name, value)| (Reply::bulk(name), Reply::bulk(value));
            let fields = Reply::Map(Entries(event.value).pairs().map(pair).collect());
            assert_eq!(run(&view(&keystore), &all).reply, Reply::Array(vec![fields]));
        }
        expected.extend(new);
        keystore.sweep(usize::MAX);
        if number % 200 == 199 {
            keystore = there_and_back(&keystore.freeze());
        }
    }
    assert!(expected.len() as u64 > 5 * keystore.history().bytes(), "few events were deferred");
    assert!(events(&keystore, &watching("h")) == expected);
}

#[test]
fn changes_of_a_long_hash_cost_the_history_little() {
    for (fields, bytes) in [(500, 100), (450, 60)] {
        let mut keystore = keystore();
        keystore.set_default_history_limit(1 << 20);
        apply(&mut keystore, "set other 1");
        apply(&mut keystore, &repeated("hset h", fields, |n| format!("f{n} {n:0>bytes$}")));
        (0..1000).for_each(|_| _ = apply(&mut keystore, "hincrby h count 1"));
        assert_eq!(Events(&events(&keystore, &watching("other"))).count(), 1);
        let first = keystore.excerpt(&watching("h"), EventId::default()).unwrap().encoded;
        assert_eq!(Entries(Events(&first).next().unwrap().value).count(), fields);
    }
}

#[test]
fn small_changes_of_a_long_hash_leave_nothing_for_the_sweep() {
    let mut keystore = keystore();
    apply(&mut keystore, &repeated("hset h", 700, |n| format!("f{n} {n:0>100}")));
    (0..100).for_each(|_| _ = apply(&mut keystore, "hincrby h count 1"));
    assert!(!keystore.needs_sweep());
}

#[test]
fn a_long_hash_moves_without_a_copy_and_watchers_get_each_version() {
    let mut keystore = keystore();
    apply(&mut keystore, &repeated("hset h0", 500, |n| format!("f{n} {n:0>1000}")));
    for line in ["rename h0 h1", "hdel h1 f7", "rename h1 h0", "hdel h0 f8", "move h0 1"] {
        keystore.end_turn();
        apply(&mut keystore, line);
        assert!(keystore.end_turn().spent < 20, "{line}");
    }
    for keystore in [there_and_back(&keystore.freeze()), keystore] {
        let encoded = events(&keystore, &watching("h"));
        let sets = Events(&encoded).filter(|event| event.kind == EventKind::Set);
        let fields = Vec::from_iter(sets.map(|event| Entries(event.value).count()));
        assert_eq!(fields, [500, 500, 499, 499, 498]);
    }
}

#[test]
fn lost_version_fails_only_the_watches_that_need_it() {
    let mut keystore = keystore();
    keystore.set_default_history_limit(64 << 10);
    apply(&mut keystore, "set other 1");
    for _ in 0..9 {
        apply(&mut keystore, &format!("del h; hset h f {}", "v".repeat(20_000)));
    }
    let oldest = keystore.excerpt(&watching("h"), EventId::default()).unwrap_err().oldest;
    assert_eq!(oldest.revision, 2);
    assert_eq!(Events(&events(&keystore, &watching("other"))).count(), 1);
}

#[test]
fn other_collections_have_no_value() {
    let mut keystore = keystore();
    let long = "v".repeat(600_000);
    apply(&mut keystore, &format!("rpush a 1; hset b f {long} g {long}; hset c f 1"));
    let encoded = events(&keystore, &watching(""));
    let told = |it: Event<'_>| (it.kind, it.item_type, it.value.len());
    let seen = Vec::from_iter(Events(&encoded).map(told));
    let set = |item_type, bytes| (EventKind::Set, item_type, bytes);
    assert_eq!(seen, [set(ItemType::List, 0), set(ItemType::Hash, 0), set(ItemType::Hash, 4)]);
}

#[test]
fn a_large_collection_is_changed_moved_and_freed_in_small_steps() {
    let fill = repeated("rpush l", 4000, |n| format!("{n:0>1000}"));
    let lines =
        ["del l", "set l 1", "ltrim l 5 9", "flushall", "pexpireat l 1", "rename l m; del m"];
    for line in lines {
        let mut keystore = keystore();
        apply(&mut keystore, &fill);
        assert!(keystore.memory_bytes() > 4_000_000);
        for line in ["lset l 2000 x", "rename l m", "expire m 9", "copy m l", "del m", line] {
            keystore.sweep(usize::MAX);
            keystore.end_turn();
            assert!(apply(&mut keystore, line) < 100, "{line}");
            assert!(keystore.end_turn().spent < 100, "{line}");
        }
        assert!(keystore.memory_bytes() < 10_000, "{line}");
        keystore.limit_work(100);
        let turns = std::iter::from_fn(|| {
            keystore.needs_sweep().then(|| (keystore.sweep(usize::MAX), keystore.end_turn()).1)
        });
        assert!(turns.inspect(|work| assert!(work.spent <= 100)).count() > 20, "{line}");
    }
}

#[test]
fn the_sweep_counts_the_versions_that_it_keeps() {
    let mut keystore = keystore();
    for key in 0..20 {
        apply(&mut keystore, &format!("hset h{key} f {}", "v".repeat(100_000)));
    }
    apply(&mut keystore, "flushdb");
    keystore.limit_work(100);
    while keystore.needs_sweep() {
        keystore.sweep(usize::MAX);
        assert_eq!(keystore.end_turn().overdraft, 0);
    }
}

#[test]
fn only_a_set_of_memcached_replaces_a_collection() {
    let mut keystore = keystore();
    let mut store = |version, verb| {
        apply(&mut keystore, "del h; hset h f 1");
        let store = Store { verb, key: &b"h"[..], flags: 0, exptime: 0, value: &b"v"[..] };
        let command = Command::write(Stamp { version, ..NOW }, None, Operation::Store(store));
        (keystore.apply(keystore.applied() + 1, &command), keystore.get(b"h").is_some())
    };
    let replaced = (Applied::Done(Outcome::Stored), true);
    assert_eq!(store(4, StoreVerb::Add), (Applied::Done(Outcome::NotStored), false));
    assert_eq!(store(4, StoreVerb::Set), replaced);
    assert_eq!(store(3, StoreVerb::Add), replaced, "an older entry keeps its meaning");
}
