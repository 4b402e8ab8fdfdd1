//! Tests of databases, item types, keys of any length, and the effects and replies of transactions.

use model::item::{CHANNELS_DB, Db, ItemType};
use model::limits::MAX_LONG_KEY_BYTES;
use model::operation::{DeletePrefix, Flush, Store, StoreVerb};
use model::request::poll::EventsPoll;
use model::response::ItemSource;
use model::settings::EvictionPolicy;
use model::transaction::{
    Condition, Edit, Effect, Effects, Flushes, OwnedFlushes, Predicate, Put, Reply, ServerInfo,
    Source, Swap,
};

use super::restart::there_and_back;
use super::*;
use crate::command::RequestId;

pub(super) const NOW: Stamp = Stamp { clock_ms: 1_800_000_000_000, offset_ms: 0, version: 3 };

pub(super) fn put(middle: &[u8]) -> Put<'_> {
    let item_type = ItemType::String;
    Put {
        deadline_ms: 0,
        item_type,
        flags: 0,
        token: 1,
        front: 0,
        back: 0,
        middle,
        further: model::transaction::Hunks::NONE,
    }
}

fn keystore() -> Keystore {
    Keystore::seeded(KeystoreLimits::default(), 1)
}

fn act(keystore: &mut Keystore, id: Option<RequestId>, action: Action<'_>) -> Applied {
    let mut bytes = Vec::new();
    Command::new(NOW, id, action).encode(&mut bytes);
    keystore.apply(keystore.applied() + 1, &Command::decode(&bytes).unwrap())
}

fn change(keystore: &mut Keystore, flushes: &[Db], edits: &[(Db, &[u8], Edit<'_>)]) {
    let mut changes = Vec::new();
    edits.iter().for_each(|&(db, key, edit)| Effect { db, key, edit }.encode(&mut changes));
    let flushes: OwnedFlushes = flushes.iter().copied().collect();
    let effects = Effects {
        guard: None,
        flushes: flushes.view(),
        reply: Reply::ENCODED_OK,
        changes: &changes,
    };
    assert_eq!(act(keystore, None, Action::Effects(effects)), Applied::Done(Outcome::Stored));
}

fn value<'a>(keystore: &'a Keystore, db: Db, key: &[u8]) -> Option<&'a [u8]> {
    keystore.get_in(db, key).map(|item| item.value)
}

fn view(keystore: &Keystore) -> View<'_> {
    View { keystore, is_next_entry: false, now: NOW, facts: &ServerInfo::default }
}

#[test]
fn each_database_has_its_own_keys_of_any_length() {
    let mut keystore = keystore();
    let long = vec![0; MAX_LONG_KEY_BYTES];
    let keys = [&b""[..], b"k", &long[..250], &long[..251], &long];
    let all = || (0..=SCRIPTS_DB).flat_map(|db| keys.map(|key| (db, key)));
    all().for_each(|(db, key)| {
        change(&mut keystore, &[], &[(db, key, Edit::Put(put(&db.to_le_bytes())))]);
    });
    for keystore in [&keystore, &there_and_back(&keystore.freeze())] {
        all().for_each(|(db, key)| {
            assert_eq!(value(keystore, db, key), Some(&db.to_le_bytes()[..]));
        });
        assert_eq!((keystore.len(), keystore.size(7).items), (256 * 5, 5));
    }

    act(&mut keystore, None, Action::Write(Operation::Flush(Flush { exptime: 0 })));
    change(&mut keystore, &[3], &[(3, b"k", Edit::Put(put(b"new")))]);
    let prefix = &b"k"[..];
    act(&mut keystore, None, Action::Write(Operation::DeletePrefix(DeletePrefix { prefix })));
    keystore.settle();
    assert_eq!([0, 1, 3].map(|db| keystore.size(db).items), [0, 5, 1]);
    assert_eq!(
        [0, 1, 3].map(|db| value(&keystore, db, b"k")),
        [None, Some(&[1, 0][..]), Some(b"new")]
    );
    assert_eq!(there_and_back(&keystore.freeze()).digest(), keystore.digest());
}

#[test]
fn memcached_treats_a_hash_as_absent() {
    let mut keystore = keystore();
    let hash = Put { item_type: ItemType::Hash, ..put(b"\x01a\x01b") };
    change(&mut keystore, &[], &[(0, b"h", Edit::Put(hash))]);
    assert!(keystore.get(b"h").is_none() && keystore.lookup(b"h", true).is_err());
    let mut store = |verb| {
        let store = Store { verb, key: &b"h"[..], flags: 0, exptime: 0, value: b"x" };
        act(&mut keystore, None, Action::Write(Operation::Store(store)))
    };
    assert_eq!(store(StoreVerb::APPEND), Applied::Done(Outcome::NotStored));
    assert_eq!(store(StoreVerb::Add), Applied::Done(Outcome::Stored));
    assert_eq!((keystore.get(b"h").unwrap().value, keystore.len()), (&b"x"[..], 1));
}

#[test]
fn eviction_takes_items_of_all_databases_but_no_scripts() {
    let mut keystore = keystore();
    let long = [7; 300];
    let items = [(0, &b"plain"[..]), (0, &long), (255, b""), (SCRIPTS_DB, b"script")];
    change(&mut keystore, &[], &items.map(|(db, key)| (db, key, Edit::Put(put(b"v")))));
    keystore.set_limits(KeystoreLimits {
        memory_bytes: Some(1),
        policy: EvictionPolicy::Lru,
        ..Default::default()
    });
    let Victims { up_to, keys, .. } = keystore.choose_victims(1 << 20, b"other").unwrap();
    act(&mut keystore, None, Action::Evict { up_to, keys: &keys });
    assert_eq!(
        items.map(|(db, key)| value(&keystore, db, key).is_some()),
        [false, false, false, true]
    );
}

#[test]
fn was_stored_after_detects_a_removed_key_among_many_others() {
    let mut keystore = keystore();
    let come_and_go = |keystore: &mut Keystore, key: &[u8]| {
        change(keystore, &[], &[(1, key, Edit::Put(put(b"v")))]);
        change(keystore, &[], &[(1, key, Edit::Remove)]);
    };
    come_and_go(&mut keystore, b"before");
    let since = keystore.applied();
    come_and_go(&mut keystore, b"deleted");
    change(&mut keystore, &[], &[(2, b"flushed", Edit::Put(put(b"v")))]);
    change(&mut keystore, &[2], &[(1, b"in one entry", Edit::Remove)]);
    let keys = [(1, "before"), (1, "never"), (1, "deleted"), (2, "flushed"), (1, "in one entry")];
    let stored =
        |it: &Keystore| keys.map(|(db, key)| view(it).was_stored_after(db, key.as_bytes(), since));
    assert_eq!(stored(&keystore), [false, false, true, true, true]);
    (0..2000_u32).for_each(|other| come_and_go(&mut keystore, &other.to_le_bytes()));
    keystore.sweep(usize::MAX);
    assert_eq!(stored(&keystore), [false, false, true, true, true]);
    assert_eq!(stored(&there_and_back(&keystore.freeze())), [true; 5], "a checkpoint cannot tell");
}

fn swap(keystore: &mut Keystore, both: [Db; 2]) {
    change(keystore, &[], &[(CHANNELS_DB, b"", Edit::Swap(Swap::NONE.followed_by(both).view()))]);
}

#[test]
fn a_swap_changes_the_watched_keys_that_either_database_has() {
    let mut keystore = keystore();
    let items = [(0, b"0"), (1, b"1"), (2, b"2")];
    change(&mut keystore, &[], &items.map(|(db, key)| (db, &key[..], Edit::Put(put(b"v")))));
    let since = keystore.applied();
    for _ in 0..2 {
        swap(&mut keystore, [0, 1]);
        let watched = [(0, b"0", true), (0, b"1", false), (0, b"2", false), (2, b"2", true)];
        let holds = watched.map(|(db, key, existed)| {
            Condition { db, key, test: Predicate::Unchanged { since, existed } }
                .holds(&view(&keystore))
        });
        assert_eq!(holds, [false, false, true, true]);
    }
}

#[test]
fn a_swap_ends_only_the_watches_of_its_databases_also_after_a_restart() {
    let mut keystore = keystore();
    let before = keystore.history_end();
    change(&mut keystore, &[], &[(2, b"k", Edit::Put(put(b"v")))]);
    swap(&mut keystore, [0, 1]);
    let after = keystore.history_end();
    change(&mut keystore, &[], &[(0, b"k", Edit::Put(put(b"v")))]);
    for keystore in [&keystore, &there_and_back(&keystore.freeze())] {
        let has_event = [(0, before), (1, before), (2, before), (0, after)].map(|(db, place)| {
            let poll = EventsPoll { db, prefixes: vec!["k".into()], ..EventsPoll::default() };
            keystore.excerpt(&poll, place).ok().map(|excerpt| !excerpt.encoded.is_empty())
        });
        assert_eq!(has_event, [None, None, Some(true), Some(true)]);
    }
}

#[test]
fn swap_invalidates_chosen_victims() {
    let mut keystore = keystore();
    let mortal = Put { deadline_ms: NOW.clock_ms + 9000, ..put(b"cached") };
    change(&mut keystore, &[], &[(0, b"k", Edit::Put(mortal)), (1, b"k", Edit::Put(put(b"kept")))]);
    let policy = EvictionPolicy::VolatileLru;
    keystore.set_limits(KeystoreLimits { memory_bytes: Some(1), policy, ..Default::default() });
    let Victims { up_to, keys, .. } = keystore.choose_victims(1, b"").unwrap();
    swap(&mut keystore, [0, 1]);
    let mut restarted = there_and_back(&keystore.freeze());
    for keystore in [&mut keystore, &mut restarted] {
        act(keystore, None, Action::Evict { up_to, keys: &keys });
        assert_eq!((keystore.len(), keystore.chosen_victims()), (2, 0));
    }
    assert_eq!(restarted.digest(), keystore.digest());
    let Victims { up_to, keys, .. } = keystore.choose_victims(1, b"").unwrap();
    act(&mut keystore, None, Action::Evict { up_to, keys: &keys });
    let frozen = keystore.freeze();
    assert!(frozen.items().map(|item| (item.db, item.value)).eq([(0, &b"kept"[..])]));
}

#[test]
fn a_scan_skips_flushed_items_and_other_databases() {
    let mut keystore = keystore();
    for key in 0..2000_u16 {
        change(&mut keystore, &[], &[(key as Db % 2, &key.to_le_bytes(), Edit::Put(put(b"")))]);
    }
    change(&mut keystore, &[0], &[(0, b"k", Edit::Put(put(b"")))]);
    for keystore in [&keystore, &there_and_back(&keystore.freeze())] {
        let mut keys = Vec::new();
        let (cursor, _) = view(keystore).scan(0, 0, &mut |key, _| keys.push(key.to_vec()));
        assert_eq!(keys, [b"k"]);
        assert_eq!(view(keystore).scan(0, cursor, &mut |_, _| {}), (0, 0));
    }
}

#[test]
fn cursor_from_another_server_restarts_the_scan() {
    let [one, other] = [1, 2].map(|seed| {
        let mut keystore = Keystore::seeded(KeystoreLimits::default(), seed);
        (0..=255).for_each(|key| {
            change(&mut keystore, &[], &[(Db::from(key % 2), &[key], Edit::Put(put(b"")))]);
        });
        keystore
    });
    let mut cursor = 0;
    let mut seen = std::collections::BTreeSet::new();
    for server in std::iter::repeat_n(&one, 100).chain(std::iter::repeat(&other)) {
        cursor = view(server).scan(1, cursor, &mut |key, _| drop(seen.replace(key.to_vec()))).0;
        assert!(cursor < 1 << 53);
        if cursor == 0 {
            break;
        }
    }
    assert!(seen.into_iter().eq((1..=255).step_by(2).map(|key| vec![key])));
}

#[test]
fn retry_gets_the_original_reply_within_the_reply_budget() {
    let mut keystore = keystore();
    keystore.limit_sessions(sessions::Limits { reply_bytes: 2500, ..Default::default() });
    let run = |keystore: &mut Keystore, session, text: &[u8]| {
        let open = Operation::OpenSession(OpenSession { session });
        act(keystore, None, Action::Write(open));
        let mut reply = Vec::new();
        let mut changes = Vec::new();
        Reply::bulk(text).encode(&mut reply);
        Effect { db: 0, key: b"k", edit: Edit::Put(put(text)) }.encode(&mut changes);
        let effects =
            Effects { guard: None, flushes: Flushes::NONE, reply: &reply, changes: &changes };
        let id = Some(RequestId { session, sequence: 1, done_below: 1 });
        let Applied::Done(outcome) = act(keystore, id, Action::Effects(effects)) else { panic!() };
        keystore.reply_to(&Command::new(NOW, id, Action::Effects(effects)), &effects, outcome)
    };
    for session in 1..=3 {
        let text = [session as u8; 1000];
        assert_eq!(run(&mut keystore, session, &text), Some(Reply::bulk(text)));
    }
    let mut restarted = there_and_back(&keystore.freeze());
    assert_eq!(restarted.digest(), keystore.digest());
    for keystore in [&mut keystore, &mut restarted] {
        assert_eq!(run(keystore, 1, b"again"), None, "the oldest has made room");
        assert_eq!(run(keystore, 2, b"again"), Some(Reply::bulk([2; 1000])));
        assert_eq!(value(keystore, 0, b"k"), Some(&[3; 1000][..]), "neither is applied again");
    }
}

#[test]
fn high_databases_keep_their_swapped_numbers_over_a_restart() {
    let mut keystore = keystore();
    let items = [(0, b"a"), (16, b"b"), (255, b"c"), (SCRIPTS_DB, b"d")];
    change(&mut keystore, &[], &items.map(|(db, it)| (db, &b"k"[..], Edit::Put(put(it)))));
    swap(&mut keystore, [0, 255]);
    swap(&mut keystore, [16, 255]);
    let restored = there_and_back(&keystore.freeze());
    assert_eq!(restored.digest(), keystore.digest());
    let mut found = Vec::from_iter(restored.freeze().items().map(|it| (it.db, it.value[0])));
    found.sort_unstable();
    assert_eq!(found, [(0, b'c'), (16, b'a'), (255, b'b'), (SCRIPTS_DB, b'd')]);
    for (db, _) in items {
        assert_eq!(view(&restored).scan(db, 0, &mut |key, _| assert_eq!(key, b"k")).1, 1);
    }
}
