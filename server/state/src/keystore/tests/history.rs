//! Tests that events match the changes, are identical on all replicas, and can be read without
//! omissions.

use model::item::{Db, Event, EventKind, Events, ItemType};
use model::operation::pack_any_key;
use model::request::poll::{EventsPoll, TooOld};
use model::request::watch::ListItems;
use model::transaction::{Edit, Effect, Effects, OwnedFlushes, Put, Reply};
use proptest::sample::select;

use super::databases::{NOW, put};
use super::*;

const KEYS: [&str; 6] = ["a/1", "a/2", "a/x.lock", "ab", "b", ""];
const HOLDER: &str = "web-1 (pid 7) #0123456789abcdef";

/// A change to one key. Deadlines are given in milliseconds from now.
#[derive(Clone, Copy, Debug)]
enum Change {
    Put(ItemType, Option<u64>),
    Deadline(Option<u64>),
    Remove,
}

#[derive(Clone, Debug)]
enum Step {
    Transaction(OwnedFlushes, BTreeMap<(Db, &'static str), Change>),
    Store(StoreVerb, &'static str, i64),
    Touch(&'static str, i64),
    Flush(i64),
    DeletePrefix(&'static str),
    Evict(&'static str),
    Wait(u64),
}

fn steps() -> impl Strategy<Value = Vec<(Step, u8)>> {
    let plain = || select(&KEYS[..5]);
    let exptime = || select(&[0, 1, 2, -1][..]);
    let life = || select(&[None, Some(0), Some(300), Some(301), Some(1500)][..]);
    let change = prop_oneof![
        4 => (select(&[ItemType::String, ItemType::Hash][..]), life())
            .prop_map(|(item_type, life)| Change::Put(item_type, life)),
        1 => life().prop_map(Change::Deadline),
        1 => Just(Change::Remove),
    ];
    let key = (select(&[0, 0, 1, SCRIPTS_DB][..]), select(&KEYS[..]));
    let verbs = vec![StoreVerb::Set, StoreVerb::Add, StoreVerb::APPEND];
    let flushes = vec![0..0, 0..0, 0..0, 0..0, 0..0, 1..2, 0..2];
    let step = prop_oneof![
        6 => (select(flushes), proptest::collection::btree_map(key, change, 1..5))
            .prop_map(|(flushes, changes)| Step::Transaction(flushes.collect(), changes)),
        6 => (select(verbs), plain(), exptime()).prop_map(|(a, b, c)| Step::Store(a, b, c)),
        2 => (plain(), exptime()).prop_map(|(key, exptime)| Step::Touch(key, exptime)),
        1 => (0..2i64).prop_map(Step::Flush),
        1 => select(&["a", "a/", "b"][..]).prop_map(Step::DeletePrefix),
        1 => plain().prop_map(Step::Evict),
        4 => select(&[1, 299, 300, 900][..]).prop_map(Step::Wait),
    ];
    proptest::collection::vec((step, 0..12u8), 0..60)
}

/// Applies `step` as the next entry.
fn play(keystore: &mut Keystore, step: &Step) {
    let mut clock_ms = keystore.clock_ms().max(NOW.clock_ms);
    let mut packed = Vec::new();
    let action = match *step {
        Step::Transaction(ref flushes, ref changes) => {
            let at = |life: Option<u64>| life.map_or(0, |ms| clock_ms + ms);
            for (&(db, key), change) in changes {
                let edit = match *change {
                    Change::Put(item_type, life) => {
                        Edit::Put(Put { item_type, deadline_ms: at(life), ..put(b"v") })
                    }
                    Change::Deadline(life) => Edit::Deadline(at(life)),
                    Change::Remove => Edit::Remove,
                };
                Effect { db, key: key.as_bytes(), edit }.encode(&mut packed);
            }
            Action::Effects(Effects {
                guard: None,
                flushes: flushes.view(),
                reply: Reply::ENCODED_OK,
                changes: &packed,
            })
        }
        Step::Store(verb, key, exptime) => {
            let key = key.as_bytes();
            let value = HOLDER.as_bytes();
            Action::Write(Operation::Store(Store { verb, key, flags: 0, exptime, value }))
        }
        Step::Touch(key, exptime) => {
            pack_key(key.as_bytes(), &mut packed);
            Action::Write(Operation::Touch(Touch { fetch: Fetch::Outcome, exptime, keys: &packed }))
        }
        Step::Flush(exptime) => Action::Write(Operation::Flush(Flush { exptime })),
        Step::DeletePrefix(prefix) => {
            Action::Write(Operation::DeletePrefix(DeletePrefix { prefix: prefix.as_bytes() }))
        }
        Step::Evict(key) => {
            pack_any_key(0, key.as_bytes(), &mut packed);
            Action::Evict { up_to: u64::MAX, keys: &packed }
        }
        Step::Wait(ms) => {
            clock_ms += ms;
            Action::Clock
        }
    };
    keystore.apply(keystore.applied() + 1, &Command::new(Stamp { clock_ms, ..NOW }, None, action));
}

type Items = BTreeMap<(u8, Vec<u8>), (ItemType, u64, u64, Vec<u8>)>;

/// Applies an event to a copy of the items. Panics if a single-key event other than `set` names a
/// key that the copy lacks.
fn follow(copy: &mut Items, event: Event<'_>) {
    let Event { db, key, item_type, cas, deadline_ms, value, .. } = event;
    let name = (db, key.to_vec());
    match event.kind {
        EventKind::Set => drop(copy.insert(name, (item_type, cas, deadline_ms, value.to_vec()))),
        EventKind::Deadline => {
            assert_ne!(
                std::mem::replace(&mut copy.get_mut(&name).unwrap().2, deadline_ms),
                deadline_ms
            );
        }
        EventKind::Delete | EventKind::Expire | EventKind::Evict => {
            copy.remove(&name).unwrap();
        }
        EventKind::Flush | EventKind::DeletePrefix => {
            copy.retain(|(of, other), _| *of != db || !other.starts_with(key));
        }
    }
}

fn page(keystore: &mut Keystore, list: ListItems) -> model::request::watch::Page {
    keystore.index_keys(&index_key(list.db, &list.prefix));
    keystore.work_on_index(usize::MAX);
    let mut listing = ItemListing::new(keystore, list);
    std::iter::repeat_with(|| listing.advance(keystore, 5)).flatten().next().unwrap()
}

fn listed(keystore: &mut Keystore) -> Items {
    let mut items = Items::new();
    for db in [0, 1] {
        let page = page(keystore, ListItems { db, ..ListItems::default() });
        assert_eq!((page.revision, page.has_more), (keystore.applied(), false));
        page.items().for_each(|item| follow(&mut items, item));
    }
    items
}

fn events(keystore: &Keystore, after: EventId) -> Vec<Event<'_>> {
    keystore.history().events_after(after).unwrap().collect()
}

fn keystore(seed: u64) -> Keystore {
    Keystore::seeded(KeystoreLimits::default(), seed)
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(100)
    })]

    /// The second replica has a different hash seed, and is also swept, frozen and restarted.
    #[test]
    fn replicas_emit_identical_events_that_reproduce_the_items(steps in steps()) {
        let mut one = keystore(1);
        let mut other = keystore(2);
        let mut copy = Items::new();
        let mut frozen = None;
        for (step, upset) in &steps {
            let before = one.history_end();
            play(&mut one, step);
            play(&mut other, step);
            let new = events(&one, before);
            prop_assert_eq!(&new, &events(&other, before));
            for (number, event) in (0..).zip(new) {
                prop_assert_eq!(event.id, EventId { revision: one.applied(), number });
                follow(&mut copy, event);
            }
            prop_assert_eq!(&copy, &listed(&mut one));
            match upset {
                0 => other.sweep(usize::MAX),
                1 => drop(frozen.replace(other.freeze())),
                2 => other = there_and_back(&other.freeze()),
                _ => {}
            }
        }
        prop_assert_eq!(events(&one, EventId::default()), events(&other, EventId::default()));
        play(&mut other, &Step::Wait(10_000));
        prop_assert_eq!(other.next_expiry_ms(), None);
    }

    #[test]
    fn small_history_is_complete_after_its_oldest_position(steps in steps(), limit in 0..2000u64) {
        let mut whole = keystore(1);
        let mut small = keystore(1);
        small.set_default_history_limit(limit);
        for (step, _) in &steps {
            play(&mut whole, step);
            play(&mut small, step);
            let history = small.history();
            let oldest = small.history().oldest();
            prop_assert_eq!(events(&small, oldest), events(&whole, oldest));
            prop_assert!(history.bytes() <= limit + limit / 16 + 2048 && history.at_risk_before() >= oldest);
            for event in events(&whole, EventId::default()).iter().filter(|it| it.id < oldest) {
                prop_assert_eq!(history.events_after(event.id).err(), Some(TooOld { oldest }));
            }
        }
    }

    #[test]
    fn excerpts_miss_nothing_and_split_no_transaction(steps in steps(), count in 0..4u32) {
        let mut keystore = keystore(1);
        steps.iter().for_each(|(step, _)| play(&mut keystore, step));
        let poll = EventsPoll { prefixes: vec!["a/".into(), "b".into()], count, ..EventsPoll::default() };
        let mut place = EventId::default();
        let mut read = Vec::new();
        let mut wanted = events(&keystore, place);
        wanted.retain(|event| poll.matches(*event));
        while place < keystore.history_end() {
            let Excerpt { encoded, through, is_last, .. } = keystore.excerpt(&poll, place).unwrap();
            prop_assert!(through > place && is_last == (through == keystore.history_end()));
            read.extend(encoded);
            place = through;
            let (done, next) = wanted.split_at(wanted.partition_point(|event| event.id <= place));
            prop_assert_eq!(&Events(&read).collect::<Vec<_>>(), done);
            if let (Some(last), Some(next)) = (done.last(), next.first()) {
                let may_split = events(&keystore, EventId::default()).iter().any(|event| {
                    event.id == place && event.kind == EventKind::Expire
                });
                prop_assert!(last.id.revision < next.id.revision || may_split);
            }
        }
    }
}

fn told(keystore: &mut Keystore, step: &Step) -> String {
    let before = keystore.history_end();
    play(keystore, step);
    let words = |event: &Event<'_>| format!("{} {}", event.kind.name(), event.key.escape_ascii());
    events(keystore, before).iter().map(words).collect::<Vec<_>>().join(", ")
}

#[test]
fn each_change_emits_the_expected_events() {
    let mut keystore = keystore(1);
    for (step, expected) in [
        (Step::Store(StoreVerb::Set, "b", 2), "set b"),
        (Step::Store(StoreVerb::Add, "b", 0), ""),
        (Step::Store(StoreVerb::Set, "a/1", 2), "set a/1"),
        (Step::Touch("b", 2), ""),
        (Step::Touch("a/1", 1), "deadline a/1"),
        (Step::Wait(999), ""),
        (Step::Wait(5000), "expire a/1, expire b"),
        (Step::Store(StoreVerb::Set, "b", -1), ""),
        (Step::Store(StoreVerb::Set, "b", 0), "set b"),
        (Step::Touch("b", -1), "expire b"),
        (Step::Store(StoreVerb::Set, "b", 0), "set b"),
        (Step::Evict("b"), "evict b"),
        (Step::Store(StoreVerb::Set, "a/2", 1), "set a/2"),
        (Step::Store(StoreVerb::Add, "a/x.lock", 60), "set a/x.lock"),
        (Step::DeletePrefix("a"), "delete-prefix a, set a/x.lock"),
        (Step::Flush(1), ""),
        (Step::Wait(2000), "flush , set a/x.lock"),
    ] {
        assert_eq!(told(&mut keystore, &step), expected, "{step:?}");
    }
}

#[test]
fn excerpt_from_a_future_position_is_empty() {
    let mut keystore = keystore(1);
    play(&mut keystore, &Step::Store(StoreVerb::Set, "b", 0));
    let poll = EventsPoll { prefixes: vec!["".into()], ..EventsPoll::default() };
    let excerpt = keystore.excerpt(&poll, EventId::end_of(9)).unwrap();
    assert_eq!((excerpt.encoded.len(), excerpt.through), (0, EventId::end_of(9)));
}

#[test]
fn a_large_prefix_is_listed_in_pages() {
    let mut keystore = keystore(1);
    let value = vec![0; 5 << 20];
    for (index, key) in (1..).zip(["a/3", "a/1", "b", "a/2"]) {
        let verb = StoreVerb::Set;
        let key = key.as_bytes();
        let store = Store { verb, key, flags: 0, exptime: 0, value: &value[..] };
        keystore.apply(index, &Command::write(NOW, None, Operation::Store(store)));
    }
    for (after, keys, has_more) in
        [(None, &["a/1", "a/2"][..], true), (Some("a/2"), &["a/3"], false)]
    {
        let list = ListItems {
            db: 0,
            prefix: "a/".into(),
            after: after.map(Into::into),
            ..ListItems::default()
        };
        let page = page(&mut keystore, list);
        assert!(page.items().map(|item| item.key).eq(keys.iter().map(|key| key.as_bytes())));
        assert_eq!(page.has_more, has_more);
    }
}
