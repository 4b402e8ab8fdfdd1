//! Tests of postponed and exact deadlines, and of the miss reasons for removed items.

use model::response::{ItemSource, MissReason};

use super::prefixes::{delete_prefix, flush};
use super::*;
use crate::keystore::items::HashedKey;

#[test]
fn postponed_items_expire_at_their_new_deadline() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    let key = |name: &'static str| name.as_bytes();
    for (name, exptime) in [("ever", 0), ("short", 10), ("long", 100)] {
        let verb = StoreVerb::Set;
        let key = key(name);
        let value = b"v".as_slice();
        let store = Operation::Store(Store { verb, key, flags: 7, exptime, value });
        let index = keystore.applied() + 1;
        keystore.apply(index, &Command::write(1_800_000_000_000, None, store));
    }
    let cas = keystore.get(key("short")).unwrap().cas;
    keystore.postpone_deadlines(3_600_000);
    let restored = there_and_back(&keystore.freeze());
    assert_eq!(restored.digest(), keystore.digest());
    let short = keystore.get(key("short")).unwrap();
    assert_eq!((short.flags, short.cas, short.value), (7, cas, b"v".as_slice()));
    keystore.advance_clock(1_800_003_609_000);
    assert_eq!(keystore.len(), 3);
    keystore.advance_clock(1_800_003_611_000);
    assert_eq!((keystore.len(), keystore.get(key("short"))), (2, None));
    keystore.advance_clock(1_800_003_701_000);
    assert!(keystore.get(key("ever")).is_some() && keystore.len() == 1);
}

fn delete(keystore: &mut Keystore, key: &[u8]) {
    let command = Command::write(5, None, Operation::Delete(Delete { key }));
    keystore.apply(keystore.applied() + 1, &command);
}

#[test]
fn a_miss_has_the_same_reason_before_and_after_the_sweep() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    set(&mut keystore, b"flushed", b"v");
    flush(&mut keystore);
    for key in ["kept", "deleted", "prefix/1", "expired", "replaced"] {
        set(&mut keystore, key.as_bytes(), b"v");
    }
    for key in [&b"expired"[..], b"replaced"] {
        let at = HashedKey { db: 0, key, hash: keystore.hash(key) };
        keystore.data.set_deadline_and_marks(at, 1000, None);
    }
    assert!(keystore.lookup(b"expired", true).is_ok());
    keystore.advance_clock(1000);
    set(&mut keystore, b"replaced", b"new");
    delete(&mut keystore, b"deleted");
    delete_prefix(&mut keystore, b"prefix/");
    for _ in 0..2 {
        for (key, why) in [
            ("kept", None),
            ("replaced", None),
            ("never", Some(MissReason::Absent)),
            ("deleted", Some(MissReason::Absent)),
            ("prefix/1", Some(MissReason::Absent)),
            ("expired", Some(MissReason::Expired)),
            ("flushed", Some(MissReason::Flushed)),
        ] {
            assert_eq!(keystore.lookup(key.as_bytes(), true).err(), why, "{key}");
        }
        keystore.sweep(usize::MAX);
        assert!(!keystore.needs_sweep());
    }
    assert_eq!(keystore.take_reclaimed(), Reclaimed { items: 3, unread: 1 });
    assert_eq!(keystore.take_reclaimed(), Reclaimed::default());

    // A key that was stored again and then deleted no longer counts as expired.
    set(&mut keystore, b"expired", b"again");
    delete(&mut keystore, b"expired");
    assert_eq!(keystore.lookup(b"expired", true).err(), Some(MissReason::Absent));
}

const NOON_MS: u64 = 1_800_000_000_000;

/// Stores an item with a format 2 entry, which gives it a millisecond-exact deadline.
fn set_exactly(keystore: &mut Keystore, key: &[u8], exptime: i64, clock_ms: u64, offset_ms: u64) {
    let store = Store { verb: StoreVerb::Set, key, flags: 0, exptime, value: b"v".as_slice() };
    let stamp = Stamp { clock_ms, offset_ms, version: 2 };
    keystore.apply(keystore.applied() + 1, &Command::write(stamp, None, Operation::Store(store)));
}

#[test]
fn an_exact_deadline_takes_two_bytes_and_no_sum_of_its_own() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    let bytes = |keystore: &Keystore, key: &[u8]| {
        keystore.data.keyspace.get(0, key).unwrap().encoded_bytes()
    };
    set_exactly(&mut keystore, b"never", 0, NOON_MS, 0);
    for ms in 0..200 {
        let key = format!("{ms:05}");
        set_exactly(&mut keystore, key.as_bytes(), 60, NOON_MS + 5 * ms, 0);
        assert_eq!(keystore.get(key.as_bytes()).unwrap().deadline_ms, NOON_MS + 5 * ms + 60_001);
        assert_eq!(bytes(&keystore, key.as_bytes()), bytes(&keystore, b"never") + 2);
    }
    let mut sums = 0;
    while let Some(step_ms) = keystore.next_deadline_ms() {
        keystore.advance_clock(step_ms);
        sums += 1;
    }
    assert_eq!((sums, keystore.len()), (2, 1));
}

#[test]
fn replicas_agree_between_a_deadline_and_its_step_whether_swept_or_restored() {
    let play = |between: fn(Keystore) -> Keystore| {
        let mut keystore = Keystore::new(KeystoreLimits::default());
        for key in [b"a", b"b", b"c"] {
            set_exactly(&mut keystore, key, 1, NOON_MS + 100, 77);
        }
        set_exactly(&mut keystore, b"dead", -1, NOON_MS + 1_100, 77);
        assert!(keystore.get(b"a").is_some());
        set_exactly(&mut keystore, b"dead", -1, NOON_MS + 1_101, 77);
        let mut keystore = between(keystore);
        assert_eq!((keystore.get(b"a"), keystore.freeze().items().count()), (None, 0));
        assert_eq!(keystore.stamp().offset_ms, 77);
        let before = keystore.digest();
        set_exactly(&mut keystore, b"b", 0, NOON_MS + 1_200, 77);
        set_exactly(&mut keystore, b"d", 0, NOON_MS + 1_500, 77);
        (before, keystore.digest(), keystore.len())
    };
    let swept = |mut keystore: Keystore| {
        keystore.sweep(usize::MAX);
        keystore
    };
    let expected = play(|keystore| keystore);
    assert_eq!(expected.2, 2);
    assert_eq!([play(swept), play(|it| there_and_back(&it.freeze()))], [expected; 2]);
}
