//! Tests that an entry with very many events is spread over several turns, and breaks only the
//! watches that match those events.

use model::item::Events;
use model::request::poll::{EventsPoll, TooOld};
use model::transaction::{Edit, Effect, Effects, Flushes, Put, Reply};

use super::databases::{NOW, put};
use super::*;

const LATER: Stamp = Stamp { clock_ms: NOW.clock_ms + 1000, ..NOW };

/// Stores `count` items under `a/` and `z/` in one transaction, with three different deadlines.
fn store_many(keystore: &mut Keystore, count: u64) {
    let mut changes = Vec::new();
    for number in 0..count {
        let key = format!("{}/{number}", ["a", "z"][number as usize % 2]);
        let edit = Edit::Put(Put { deadline_ms: NOW.clock_ms + 1 + number % 3, ..put(b"") });
        Effect { db: 0, key: key.as_bytes(), edit }.encode(&mut changes);
    }
    let effects = Effects {
        guard: None,
        flushes: Flushes::NONE,
        reply: Reply::ENCODED_OK,
        changes: &changes,
    };
    keystore.apply(keystore.applied() + 1, &Command::new(NOW, None, Action::Effects(effects)));
}

fn set_config(stamp: Stamp) -> Command<'static> {
    let key = &b"config/a"[..];
    let store = Store { verb: StoreVerb::Set, key, flags: 0, exptime: 0, value: b"" };
    Command::write(stamp, None, Operation::Store(store))
}

/// Returns the number of events that a watch on `prefix` receives after `place`.
fn watched(keystore: &Keystore, prefix: &str, mut place: EventId) -> Result<usize, TooOld> {
    let poll = EventsPoll { prefixes: vec![prefix.to_owned().into()], ..EventsPoll::default() };
    let mut events = 0;
    while place < keystore.history_end() {
        let excerpt = keystore.excerpt(&poll, place)?;
        events += Events(&excerpt.encoded).count();
        place = excerpt.through;
    }
    Ok(events)
}

#[test]
fn prepared_expiries_match_direct_ones_and_stay_invisible_until_applied() {
    for slots in [4, 8, 12, 100, 4800] {
        let [mut at_once, mut in_turns] =
            [1, 2].map(|seed| Keystore::seeded(KeystoreLimits::default(), seed));
        store_many(&mut at_once, 600);
        store_many(&mut in_turns, 600);
        in_turns.limit_work(slots);
        let before = (in_turns.digest(), in_turns.history().newest());
        while !in_turns.prepare(2, &set_config(LATER)) {
            assert_eq!(in_turns.end_turn(), Work { spent: slots, overdraft: 0 });
            assert_eq!((in_turns.digest(), in_turns.history().newest()), before);
        }
        at_once.apply(2, &set_config(LATER));
        in_turns.apply(2, &set_config(LATER));
        assert!(in_turns.end_turn().spent < slots);
        assert_eq!(watched(&in_turns, "", EventId::end_of(1)), Ok(601));
        let [one, other] = [&at_once, &in_turns].map(|it| it.history().pieces().flat_map(Events));
        assert!(one.eq(other));
    }
}

#[test]
fn a_burst_beyond_the_history_ends_only_the_watches_of_its_keys() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    keystore.set_default_history_limit(16 * 1024);
    keystore.apply(1, &set_config(NOW));
    store_many(&mut keystore, 5000);
    assert_eq!(watched(&keystore, "config/", EventId::default()), Ok(1));
    let oldest = EventId { revision: 2, number: 4999 };
    for prefix in ["", "a", "z/", "a/1000", "z/4999"] {
        assert_eq!(watched(&keystore, prefix, EventId::end_of(1)), Err(TooOld { oldest }));
    }
    // All items expire at the entry of an unrelated write.
    keystore.apply(3, &set_config(LATER));
    assert_eq!(watched(&keystore, "config/", oldest), Ok(1));
    let oldest = watched(&keystore, "a/", oldest).unwrap_err().oldest;
    assert_eq!(watched(&keystore, "", oldest), Ok(1));
    assert!(keystore.history().bytes() <= 17 * 1024);

    let restarted = there_and_back(&keystore.freeze());
    assert_eq!(watched(&restarted, "a/", EventId::end_of(2)), Err(TooOld { oldest }));
    assert_eq!(watched(&restarted, "", oldest), Ok(1));
}

#[test]
fn excerpt_skips_a_long_unrelated_transaction_in_steps() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    store_many(&mut keystore, 20_000);
    for (prefix, is_last) in [("config/", false), ("a/0", true)] {
        let poll = EventsPoll { prefixes: vec![prefix.into()], ..EventsPoll::default() };
        assert_eq!(keystore.excerpt(&poll, EventId::default()).unwrap().is_last, is_last);
    }
}

#[test]
fn a_shrunk_history_is_freed_in_steps() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    let value = vec![0; 32 * 1024];
    let store = Store { verb: StoreVerb::Set, key: &b"a"[..], flags: 0, exptime: 0, value: &value };
    for index in 1..=300 {
        keystore.apply(index, &Command::write(NOW, None, Operation::Store(store)));
    }
    keystore.limit_work(400);
    keystore.set_default_history_limit(0);
    let mut turns = 0;
    while keystore.needs_sweep() {
        keystore.sweep(usize::MAX);
        assert!(keystore.end_turn().spent <= 400);
        turns += 1;
    }
    assert!(turns > 5 && keystore.history().bytes() == 0, "{turns}");
}
