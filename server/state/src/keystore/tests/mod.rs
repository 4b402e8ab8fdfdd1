//! Compares the keystore with a plain map.

mod bursts;
mod databases;
mod eviction;
mod expiry;
mod fields;
mod history;
mod items;
mod listing;
mod locks;
mod longest;
mod marks;
mod prefixes;
mod restart;
mod retention;
mod spread;
mod strings;
mod table;
mod trees;
mod undo;
mod write_count;

use std::collections::BTreeMap;

use model::item::{EventId, Marks, SCRIPTS_DB, Stamp};
use model::operation::{
    Arithmetic, Delete, DeletePrefix, Delta, Fetch, Flush, OpenSession, Operation, Outcome, Store,
    StoreVerb, Touch, pack_key,
};
use proptest::prelude::*;

use super::sessions::Sessions;
use super::*;
use crate::command::{Action, Command, RequestId};
use crate::keystore::items::{DatabaseId, ItemFields, Scratch, Usage};
use restart::there_and_back;

type Twin = BTreeMap<Vec<u8>, (u32, u64, u64, Vec<u8>)>;

/// A minimal reference implementation of the keystore's semantics.
#[derive(Default)]
struct Model {
    items: Twin,
    /// The index of the entry that stored each item.
    stored_at: BTreeMap<Vec<u8>, u64>,
    /// The index of the current entry.
    index: u64,
    cas: u64,
    clock_ms: u64,
    flush_at_ms: Option<u64>,
}

impl Model {
    /// Advances the clock and removes expired items immediately.
    fn pass(&mut self, clock_ms: u64) {
        self.clock_ms = clock_ms;
        if self.flush_at_ms.is_some_and(|at| at <= clock_ms) {
            self.flush();
        }
        self.items.retain(|_, item| item.2 == 0 || item.2 > clock_ms);
    }

    fn flush(&mut self) {
        self.flush_at_ms = None;
        self.items.clear();
    }

    fn deadline(&self, exptime: i64) -> u64 {
        match exptime {
            0 => 0,
            1..=100 => (self.clock_ms + exptime as u64 * 1000).div_ceil(500) * 500,
            _ if exptime < 0 => 1,
            _ => exptime as u64 * 1000,
        }
    }

    fn apply(&mut self, index: u64, operation: &Operation<&[u8]>) -> Outcome {
        self.index = index;
        let outcome = self.change(operation);
        if matches!(outcome, Outcome::Stored | Outcome::Number(_)) {
            self.cas += 1;
            let key = operation.key().expect("what is stored has a key");
            self.items.get_mut(key).unwrap().1 = self.cas;
            self.stored_at.insert(key.to_vec(), index);
        }
        outcome
    }

    fn change(&mut self, operation: &Operation<&[u8]>) -> Outcome {
        match *operation {
            Operation::Store(Store { verb, key, flags, exptime, value }) => {
                let old = self.items.get(key).cloned();
                let (flags, deadline_ms, value) = match (verb, old) {
                    (StoreVerb::Add, Some(_)) => return Outcome::NotStored,
                    (StoreVerb::Replace | StoreVerb::Append(_) | StoreVerb::Prepend(_), None) => {
                        return Outcome::NotStored;
                    }
                    (StoreVerb::Cas(_), None) => return Outcome::NotFound,
                    (StoreVerb::Cas(token), Some(old)) if old.1 != token => return Outcome::Exists,
                    (StoreVerb::Append(_), Some(old)) => (old.0, old.2, [&old.3, value].concat()),
                    (StoreVerb::Prepend(_), Some(old)) => (old.0, old.2, [value, &old.3].concat()),
                    _ => (flags, self.deadline(exptime), value.to_vec()),
                };
                self.items.insert(key.to_vec(), (flags, 0, deadline_ms, value));
                Outcome::Stored
            }
            Operation::Touch(touch) => {
                let deadline_ms = self.deadline(touch.exptime);
                let mut outcome = Outcome::NotFound;
                for key in touch.keys() {
                    if let Some(item) = self.items.get_mut(key) {
                        item.2 = deadline_ms;
                        self.stored_at.insert(key.to_vec(), self.index);
                        outcome = Outcome::Touched;
                    }
                }
                outcome
            }
            Operation::Flush(Flush { exptime: 0 }) => {
                self.flush();
                Outcome::Flushed
            }
            Operation::Flush(Flush { exptime }) => {
                self.flush_at_ms = Some(self.deadline(exptime));
                Outcome::Flushed
            }
            Operation::DeletePrefix(DeletePrefix { prefix }) => {
                self.items.retain(|key, _| !key.starts_with(prefix));
                Outcome::Flushed
            }
            Operation::OpenSession(_) => Outcome::Opened,
            Operation::Refresh(_) | Operation::Meta(_) => {
                panic!("their rules have tests of their own")
            }
            Operation::Delete(Delete { key }) => match self.items.remove(key) {
                Some(_) => Outcome::Deleted,
                None => Outcome::NotFound,
            },
            Operation::Arithmetic(Arithmetic { key, delta, .. }) => {
                let Some(item) = self.items.get_mut(key) else { return Outcome::NotFound };
                let Some(number) = number(&item.3) else { return Outcome::NonNumeric };
                let number = match delta {
                    Delta::Incr(delta) => number.wrapping_add(delta),
                    Delta::Decr(delta) => number.saturating_sub(delta),
                };
                item.3 = number.to_string().into_bytes();
                Outcome::Number(number)
            }
        }
    }

    /// Computes the contents hash from the items.
    fn contents(&self) -> u64 {
        let hash = |(key, item): (&Vec<u8>, &(u32, u64, u64, Vec<u8>))| {
            let (flags, cas, deadline_ms, ref value) = *item;
            let marks = Marks::default();
            let item =
                ItemView { key, flags, cas, deadline_ms, marks, value, ..ItemView::default() };
            let head = ItemFields { item, database: DatabaseId(0), index: self.stored_at[key] };
            Scratch::default().write(&head, b"", Usage::UNKNOWN).borrowed().content_hash()
        };
        self.items.iter().map(hash).fold(0, u64::wrapping_add)
    }

    fn memory_bytes(&self) -> u64 {
        self.items.iter().map(|(key, item)| item_bytes(key.len() + item.3.len(), item.2 != 0)).sum()
    }
}

/// Parses the number at the start of a value, following the rules of C.
fn number(value: &[u8]) -> Option<u64> {
    let is_space = |c: char| matches!(c, '\t'..='\r' | ' ');
    let text: String = value.iter().map(|byte| char::from(*byte)).collect();
    let text = text.trim_start_matches(is_space);
    let (negative, text) = match text.strip_prefix('-') {
        Some(text) => (true, text),
        None => (false, text.trim_prefix('+')),
    };
    let digits = text.split(|c: char| is_space(c) || c == '\0').next()?;
    let number = digits.parse().ok().filter(|_| !digits.starts_with('+'))?;
    if !negative {
        return Some(number);
    }
    Some(0_u64.wrapping_sub(number)).filter(|number| *number < 1 << 63)
}

fn contents(frozen: &FrozenKeystore) -> Twin {
    let items = frozen.items();
    items.map(|i| (i.key.to_vec(), (i.flags, i.cas, i.deadline_ms, i.value.to_vec()))).collect()
}

/// One step of a randomized test.
#[derive(Clone, Debug)]
enum Step {
    Store(u8, u64, u8, u32, Vec<u8>),
    Delete(u8),
    Arithmetic(bool, u8, u64),
    Touch(Vec<u8>, usize),
    Flush(i64),
    DeletePrefix(u8, usize),
    Wait(u64),
    Sweep,
    Freeze,
    Thaw,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let value = prop_oneof![
        "[0-9]{0,21}".prop_map(String::into_bytes),
        any::<u64>().prop_map(|number| number.to_string().into_bytes()),
        proptest::collection::vec(any::<u8>(), 0..40),
    ];
    let delta = prop_oneof![0..20u64, any::<u64>()];
    let step = prop_oneof![
        8 => (0..6u8, 0..40u64, 0..12u8, any::<u32>(), value)
            .prop_map(|(verb, cas, key, flags, value)| Step::Store(verb, cas, key, flags, value)),
        2 => (0..12u8).prop_map(Step::Delete),
        4 => (any::<bool>(), 0..12u8, delta).prop_map(|(up, key, by)| Step::Arithmetic(up, key, by)),
        2 => (proptest::collection::vec(0..12u8, 1..4), 0..EXPTIMES.len())
            .prop_map(|(keys, time)| Step::Touch(keys, time)),
        1 => (0..3i64).prop_map(Step::Flush),
        2 => (0..12u8, 1..4usize).prop_map(|(key, length)| Step::DeletePrefix(key, length)),
        2 => (0..3000u64).prop_map(Step::Wait),
        1 => Just(Step::Sweep),
        1 => Just(Step::Freeze),
        1 => Just(Step::Thaw),
    ];
    proptest::collection::vec(step, 0..120)
}

/// Expiry times for never, soon, already expired and the far future.
const EXPTIMES: [i64; 5] = [0, 1, 2, -1, 4_000_000_000];

/// Returns a test key. Three of the keys are prefixes of others.
fn key_of(number: u8) -> Vec<u8> {
    let rest = vec![b'a' + number; usize::from(number % 4) * 80];
    [&[b'a' + number / 4], &rest[..]].concat()
}

fn verb_of(verb: u8, cas: u64, old: Option<ItemView<'_>>) -> StoreVerb {
    match verb {
        0 => StoreVerb::Set,
        1 => StoreVerb::Add,
        2 => StoreVerb::Replace,
        3 => StoreVerb::APPEND,
        4 => StoreVerb::PREPEND,
        // Use the current token half of the time.
        _ if cas.is_multiple_of(2) => StoreVerb::Cas(old.map_or(cas, |item| item.cas)),
        _ => StoreVerb::Cas(cas),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(200) })]

    #[test]
    fn keystore_matches_a_plain_map(steps in steps()) {
        let mut keystore = Keystore::new(KeystoreLimits::default());
        let mut model = Model::default();
        let mut frozen: Vec<(FrozenKeystore, Twin)> = Vec::new();
        let mut clock_ms = 1_800_000_000_000;
        for (step, index) in steps.iter().zip(1..) {
            let (key, fetch);
            let operation = match step {
                Step::Freeze => {
                    frozen.push((keystore.freeze(), model.items.clone()));
                    keystore.advance(index);
                    continue;
                }
                Step::Thaw => {
                    frozen.pop();
                    keystore.advance(index);
                    continue;
                }
                Step::Wait(ms) => {
                    clock_ms += ms;
                    keystore.apply(index, &Command::new(clock_ms, None, Action::Clock));
                    model.pass(clock_ms);
                    continue;
                }
                Step::Sweep => {
                    keystore.sweep(usize::MAX);
                    keystore.advance(index);
                    prop_assert_eq!(keystore.unswept_items(), 0);
                    continue;
                }
                Step::Touch(numbers, time) => {
                    let mut keys = Vec::new();
                    numbers.iter().for_each(|number| pack_key(&key_of(*number), &mut keys));
                    (key, fetch) = (keys, Fetch::Outcome);
                    Operation::Touch(Touch { fetch, exptime: EXPTIMES[*time], keys: &key[..] })
                }
                Step::Flush(exptime) => Operation::Flush(Flush { exptime: *exptime }),
                Step::DeletePrefix(number, length) => {
                    key = key_of(*number);
                    let prefix = &key[..key.len().min(*length)];
                    Operation::DeletePrefix(DeletePrefix { prefix })
                }
                Step::Store(verb, cas, number, flags, value) => {
                    key = key_of(*number);
                    let verb = verb_of(*verb, *cas, keystore.get(&key));
                    let exptime = EXPTIMES[*flags as usize % EXPTIMES.len()];
                    Operation::Store(Store { verb, key: &key[..], flags: *flags, exptime, value })
                }
                Step::Delete(number) => {
                    key = key_of(*number);
                    Operation::Delete(Delete { key: &key[..] })
                }
                Step::Arithmetic(up, number, delta) => {
                    key = key_of(*number);
                    let delta = if *up { Delta::Incr(*delta) } else { Delta::Decr(*delta) };
                    Operation::Arithmetic(Arithmetic { key: &key[..], delta, initial: None })
                }
            };
            model.pass(clock_ms);
            let applied = keystore.apply(index, &Command::write(clock_ms, None, operation));
            prop_assert_eq!(applied, Applied::Done(model.apply(index, &operation)));
            model.pass(clock_ms);
            prop_assert_eq!(keystore.applied(), index);
            prop_assert_eq!(keystore.cas_counter(), model.cas);
            let sum = keystore.freeze().with_exact_sums().position().sum;
            let expected = (model.items.len() as u64, model.memory_bytes(), model.contents());
            prop_assert_eq!((sum.items, sum.memory_bytes, sum.contents), expected);
            for number in 0..12 {
                let key = key_of(number);
                let item = keystore.get(&key)
                    .map(|i| (i.flags, i.cas, i.deadline_ms, i.value.to_vec()));
                prop_assert_eq!(item.as_ref(), model.items.get(&key));
            }
        }
        prop_assert_eq!(&contents(&keystore.freeze()), &model.items);
        let restored = there_and_back(&keystore.freeze());
        keystore.sweep(usize::MAX);
        // A restore omits flushed items, so it needs no record of the flush.
        let mut expected = keystore.position().clone();
        expected.alive.flushed = Default::default();
        prop_assert_eq!(restored.position(), &expected);
        prop_assert_eq!(restored.digest(), keystore.digest());
        prop_assert_eq!(&contents(&restored.freeze()), &model.items);
        for (frozen, then) in &frozen {
            prop_assert_eq!(&contents(frozen), then);
            prop_assert_eq!(frozen.clone().with_exact_sums().len(), then.len() as u64);
            prop_assert_eq!(&contents(&there_and_back(frozen).freeze()), then);
        }
    }
}

fn set(keystore: &mut Keystore, key: &[u8], value: &[u8]) -> Applied {
    let operation =
        Operation::Store(Store { verb: StoreVerb::Set, key, flags: 0, exptime: 0, value });
    let index = keystore.applied() + 1;
    keystore.apply(index, &Command::write(5, None, operation))
}

#[test]
fn frozen_keystore_is_unaffected_by_concurrent_writes() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    for number in 0..5000u32 {
        set(&mut keystore, &number.to_le_bytes(), b"old value");
    }
    let frozen = keystore.freeze();
    let reader = std::thread::spawn(move || {
        assert_eq!(frozen.applied(), 5000);
        (0..5).all(|_| {
            frozen.items().count() == 5000 && frozen.items().all(|item| item.value == b"old value")
        })
    });
    for number in 0..6000u32 {
        set(&mut keystore, &number.to_le_bytes(), b"new value");
    }
    assert!(reader.join().unwrap());
    assert!(keystore.freeze().items().all(|item| item.value == b"new value"));
    assert_eq!(keystore.len(), 6000);
}

#[test]
fn defragmenting_moves_items_but_changes_none() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    (0..500).for_each(|key| _ = set(&mut keystore, format!("{key}").as_bytes(), b"value"));
    let place = |it: &Keystore| it.data.keyspace.get(0, b"7").unwrap().key().as_ptr();
    let digest = keystore.digest();
    let before = place(&keystore);
    let items = contents(&keystore.freeze());
    for frozen in [Some(keystore.freeze()), None] {
        keystore.defragment();
        while keystore.needs_sweep() {
            keystore.sweep(1000);
        }
        assert_eq!(place(&keystore) == before, frozen.is_some());
        assert_eq!(keystore.digest(), digest);
        assert!(contents(&keystore.freeze()) == items);
    }
}

#[test]
fn append_and_prepend_respect_the_limit_in_their_entry() {
    let mut keystore =
        Keystore::new(KeystoreLimits { memory_bytes: Some(1), ..KeystoreLimits::default() });
    set(&mut keystore, b"k", &[b'x'; 99]);
    for (verb, expected) in [
        (StoreVerb::Append(100), Applied::Done(Outcome::Stored)),
        (StoreVerb::Append(100), Applied::Done(Outcome::NotStored)),
        (StoreVerb::Prepend(100), Applied::Done(Outcome::NotStored)),
    ] {
        let key = b"k".as_slice();
        let value = b"y".as_slice();
        let operation = Operation::Store(Store { verb, key, flags: 9, exptime: 0, value });
        let index = keystore.applied() + 1;
        assert_eq!(keystore.apply(index, &Command::write(0, None, operation)), expected);
    }
    assert_eq!(keystore.get(b"k").unwrap().value.len(), 100);
    assert_eq!(keystore.cas_counter(), 2);
    assert_eq!(keystore.clock_ms(), 5, "the clock never goes back");
}

#[test]
fn digest_is_independent_of_seeds_and_restarts() {
    let mut replicas = [(); 2].map(|()| Keystore::new(KeystoreLimits::default()));
    for number in 0..500u32 {
        let value = vec![number as u8; number as usize % 50];
        let frozen = replicas[1].freeze();
        for keystore in &mut replicas {
            set(keystore, &(number % 90).to_le_bytes(), &value);
        }
        assert_eq!(replicas[0].digest(), replicas[1].digest());
        drop(frozen);
        if number % 100 == 50 {
            replicas[0] = there_and_back(&replicas[0].freeze());
        }
    }
    let before = replicas[0].digest();
    replicas[0].advance(501);
    assert_ne!(replicas[0].digest(), before, "the index belongs to it");
    replicas[1].advance(501);
    let [sound, rotten] = &mut replicas;
    assert!(rotten.corrupt_item(&7u32.to_le_bytes()) && !rotten.corrupt_item(b"nobody"));
    assert_eq!(sound.digest(), rotten.digest(), "nobody has looked at what lies there");
    for keystore in [&mut *sound, &mut *rotten] {
        set(keystore, &7u32.to_le_bytes(), b"new");
    }
    assert_ne!(sound.digest(), rotten.digest(), "it was looked at when it went");
}

#[test]
fn sessions_and_their_replies_belong_to_the_digest() {
    let mut replicas = [(); 2].map(|()| Keystore::new(KeystoreLimits::default()));
    let mut apply = |which: &[usize], index, id, operation| {
        for replica in which {
            replicas[*replica].apply(index, &Command::write(1000, id, operation));
        }
        replicas[0].digest() == replicas[1].digest()
    };
    let write = Operation::Delete(Delete { key: b"k".as_slice() });
    let id = |sequence| Some(RequestId { session: 5, sequence, done_below: 0 });
    assert!(apply(&[0, 1], 1, None, Operation::OpenSession(OpenSession { session: 5 })));
    assert!(apply(&[0, 1], 2, id(1), write));
    assert!(!apply(&[0], 3, id(2), write), "only one has the reply to 2");
    assert!(!apply(&[1], 3, id(3), write), "they have the replies to different writes");
}

#[test]
fn opening_a_session_does_not_evict_the_sending_session() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    keystore.limit_sessions(sessions::Limits { sessions: 2, ..sessions::Limits::default() });
    let mut open = |index, by: Option<u64>, session| {
        let id = by.map(|session| RequestId { session, sequence: 1, done_below: 1 });
        let operation = Operation::OpenSession(OpenSession { session });
        assert_eq!(
            keystore.apply(index, &Command::write(1000, id, operation)),
            Applied::Done(Outcome::Opened)
        );
        [5, 6, 7].map(|id| keystore.sessions().is_open(id, 1000))
    };
    open(1, None, 5);
    assert_eq!(open(2, None, 6), [true, true, false]);
    assert_eq!(open(3, Some(5), 7), [true, false, true], "though 6 was used later");
    assert_eq!(open(4, Some(5), 7), [true, false, true], "the answer is repeated");
}

#[test]
fn memory_kept_by_a_frozen_keystore_is_counted_until_it_is_released() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    for number in 0..2000u32 {
        set(&mut keystore, &number.to_le_bytes(), b"0123456789");
    }
    let frozen = keystore.freeze();
    let kept = frozen.retained_bytes();
    assert_eq!(kept.bytes(), 0);
    set(&mut keystore, &7u32.to_le_bytes(), b"9876543210");
    let item_bytes = 8 + 4 + 10;
    assert_eq!(kept.bytes(), item_bytes);
    set(&mut keystore, &7u32.to_le_bytes(), b"0000000000");
    assert_eq!(kept.bytes(), item_bytes, "the new one is nobody else's");
    let key = &9u32.to_le_bytes()[..];
    let delete = Operation::Delete(Delete { key });
    keystore.apply(2003, &Command::write(0, None, delete));
    assert_eq!(kept.bytes(), 2 * item_bytes);
    let mut items = 0;
    for (_, group) in frozen.into_groups() {
        items += group.items().count();
        drop(group);
    }
    assert_eq!(items, 2000);
    for number in 100..200u32 {
        set(&mut keystore, &number.to_le_bytes(), b"9876543210");
    }
    assert_eq!(kept.bytes(), 2 * item_bytes, "all partitions are the keystore's own again");
}
