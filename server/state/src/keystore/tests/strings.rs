//! Compares strings in all their representations with a plain vector, using the commands of both
//! protocols.

use model::item::{Event, EventKind, Events, lock_value};
use model::operation::{Plain, Terms};
use model::transaction::Source;

use super::trees::{NOW, apply, command, events, keystore, run, view, watching};
use super::*;
use crate::keystore::items::hash::chained;

fn store(verb: StoreVerb, value: &[u8], cas: Option<u64>) -> Operation<&[u8]> {
    let store = Store { verb, key: &b"s"[..], flags: 0, exptime: 0, value };
    Plain::Store(store).on(Terms { cas, ..Terms::default() })
}

fn touch(exptime: i64) -> Operation<&'static [u8]> {
    Operation::Touch(Touch { keys: b"\x01s", exptime, fetch: Fetch::Outcome })
}

fn operate(keystore: &mut Keystore, operation: Operation<&[u8]>) -> Applied {
    keystore.apply(keystore.applied() + 1, &Command::write(NOW, None, operation))
}

/// A write in either protocol.
enum Write<'a> {
    Redis(String),
    Memcached(Operation<&'a [u8]>),
}

/// Generates a write to the key `s`, whose current cas token is `token`, and applies it to the
/// reference value `twin`.
fn random_write<'a>(draw: usize, text: &'a str, token: u64, twin: &mut Vec<u8>) -> Write<'a> {
    let bytes = text.as_bytes();
    let at = draw / 12 % 20_000;
    let chosen = [None, None, None, Some(token), Some(token / 2 + 1)][at % 5];
    let (write, replaced) = match draw % 12 {
        0 => (Write::Memcached(store(StoreVerb::Set, bytes, chosen)), 0..usize::MAX),
        1 => (Write::Memcached(store(StoreVerb::PREPEND, bytes, chosen)), 0..0),
        2 | 3 => {
            (Write::Memcached(store(StoreVerb::APPEND, bytes, chosen)), twin.len()..usize::MAX)
        }
        4 => (Write::Redis(format!("append s {text}")), twin.len()..usize::MAX),
        5..8 => (Write::Redis(format!("setrange s {at} {text}")), at..at + text.len()),
        8 => return Write::Redis("rename s t; copy t s; del t".into()),
        9 => return Write::Redis(format!("expire s {}", 100 + at)),
        10 => return Write::Memcached(touch(at as i64)),
        _ => {
            let terms = Terms { stale: true, cas: chosen, ..Terms::default() };
            return Write::Memcached(Plain::Delete(Delete { key: &b"s"[..] }).on(terms));
        }
    };
    twin.resize(twin.len().max(replaced.start), 0);
    twin.splice(replaced.start..replaced.end.min(twin.len()), text.bytes());
    write
}

#[test]
fn replicas_and_watchers_see_the_same_bytes() {
    let mut detached = 0;
    for seed in 0..8 {
        let mut replicas = [keystore(), keystore()];
        replicas.iter_mut().for_each(|replica| _ = apply(replica, "set s v"));
        let [leader, restarted] = &mut replicas;
        let mut twin = b"v".to_vec();
        let mut versions = vec![twin.clone()];
        for step in 0..120_u64 {
            let draw = chained(&step.to_le_bytes(), seed) as usize;
            let text = format!("{step:03}").repeat([1, 1, 9, 170, 170, 2000, 23_000][draw % 7]);
            let done;
            let entry = match random_write(draw, &text, leader.get(b"s").unwrap().cas, &mut twin) {
                Write::Memcached(operation) => Command::write(NOW, None, operation),
                Write::Redis(line) => {
                    done = run(&view(leader), &line);
                    command(&done)
                }
            };
            let before = view(leader).get(0, b"s").map(|it| it.string().full_slice().into_owned());
            assert!(leader.try_run_ahead(Some(&entry)));
            leader.apply(step + 2, &entry);
            leader.rewind();
            let undone = leader.get(b"s").map(|it| it.string().full_slice().into_owned());
            assert!(undone == before, "{seed} {step}");
            leader.apply(step + 2, &entry);
            restarted.apply(step + 2, &entry);
            assert!(view(restarted).get(0, b"s") == view(leader).get(0, b"s"), "{seed} {step}");
            assert!(restarted.get(b"s").unwrap().string().equals(&twin), "{seed} {step}");
            let expires = leader.get(b"s").is_some_and(|item| item.deadline_ms != 0);
            assert_eq!(leader.memory_bytes(), item_bytes(1 + twin.len(), expires));
            let item = leader.data.keyspace.get(0, b"s").unwrap();
            if item.detached_value().is_some() || step % 30 == 0 {
                detached += usize::from(item.detached_value().is_some());
                *restarted = there_and_back(&restarted.freeze());
                assert_eq!(leader.digest(), restarted.digest(), "{seed} {step}");
            }
            versions.push(twin.clone());
        }
        let told = events(restarted, &watching("s"));
        for event in Events(&told).filter(|event| event.kind == EventKind::Set) {
            assert!(event.value == versions[event.id.revision as usize - 1], "{seed} {}", event.id);
        }
        assert!(told.len() as u64 > 2 * leader.history().bytes(), "few events were deferred");
    }
    assert!(detached > 10, "{detached}");
}

#[test]
fn small_changes_cost_a_server_and_its_history_little() {
    for length in [900_000, 3_000_000] {
        let mut keystore = keystore();
        apply(&mut keystore, &format!("set s {}", "v".repeat(length)));
        let history_bytes = keystore.history().bytes();
        for step in 0..40 {
            keystore.end_turn();
            match step {
                0..10 => _ = operate(&mut keystore, touch(100 + step)),
                10..20 => _ = operate(&mut keystore, store(StoreVerb::APPEND, b"x", None)),
                _ => _ = apply(&mut keystore, &format!("setbit s {} 1", 8000 * step)),
            }
            let changes_form = length < 1 << 20 && matches!(step, 0 | 10);
            assert!(changes_form || keystore.end_turn().spent < 20, "{length} {step}");
            assert!(keystore.data.keyspace.get(0, b"s").unwrap().encoded_bytes() < 100);
        }
        assert!(keystore.history().bytes() < history_bytes + 2000);
    }
}

#[test]
fn format_4_entries_never_turn_a_string_into_a_tree() {
    let mut keystore = keystore();
    let long = [b'v'; 50_000];
    for write in
        [store(StoreVerb::Set, &long, None), store(StoreVerb::APPEND, b"x", None), touch(9)]
    {
        let entry = Command::write(Stamp { version: 4, ..NOW }, None, write);
        keystore.apply(keystore.applied() + 1, &entry);
        assert!(keystore.data.keyspace.get(0, b"s").unwrap().tree().is_none());
    }
}

#[test]
fn the_event_of_a_string_above_the_item_size_has_no_value() {
    let mut keystore = keystore();
    apply(&mut keystore, "setrange s 1048575 x");
    apply(&mut keystore, "append s x");
    let encoded = events(&keystore, &watching(""));
    let told = |it: Event<'_>| (it.kind, it.value.len(), it.omits_value);
    let seen = Vec::from_iter(Events(&encoded).map(told));
    assert_eq!(seen, [(EventKind::Set, 1 << 20, false), (EventKind::Set, 0, true)]);
}

#[test]
fn a_string_in_chunks_can_be_a_number_or_a_lock() {
    let mut keystore = keystore();
    apply(&mut keystore, &format!("append s {}41", "0".repeat(5000)));
    let incr = Arithmetic { key: &b"s"[..], delta: Delta::Incr(1), initial: None };
    assert_eq!(
        operate(&mut keystore, Operation::Arithmetic(incr)),
        Applied::Done(Outcome::Number(42))
    );

    let value = lock_value(&"h".repeat(5040), 7);
    operate(&mut keystore, store(StoreVerb::APPEND, value.as_bytes(), None));
    apply(&mut keystore, "rename s a.lock; expire a.lock 100; flushdb");
    apply(&mut keystore, "flushdb");
    assert!(keystore.get(b"a.lock").unwrap().tree.is_some());
    let told = events(&keystore, &watching("a"));
    assert!(Events(&told).last().unwrap().value.ends_with(value.as_bytes()));
}
