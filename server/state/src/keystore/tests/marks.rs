//! Tests of the stale and claimed marks, and of usage tracking.

use model::operation::{Delete, Flush, Plain, Refresh, Store, StoreVerb, Terms};
use model::response::ItemSource;

use super::{Operation, Outcome, set, there_and_back};
use crate::command::Command;
use crate::keystore::{Applied, Keystore, KeystoreLimits};

/// An item's marks must also survive a restore from a checkpoint.
#[test]
fn first_refresh_claims_a_stale_item() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    set(&mut keystore, b"k", b"old");
    assert!(!keystore.may_be_stale());
    let terms = Terms { stale: true, cas: Some(77), ..Terms::default() };
    let key = b"k".as_slice();
    let invalidate = Plain::Delete(Delete { key }).on(terms);
    let refresh = Operation::Refresh(Refresh::of(key));
    for (operation, expected, marks) in [
        (invalidate, Outcome::Deleted, (true, false)),
        (refresh, Outcome::Won, (true, true)),
        (refresh, Outcome::Found, (true, true)),
    ] {
        let index = keystore.applied() + 1;
        let applied = keystore.apply(index, &Command::write(5, None, operation));
        assert_eq!(applied, Applied::Done(expected));
        keystore = there_and_back(&keystore.freeze());
        let item = keystore.get(key).unwrap();
        assert_eq!((item.marks.stale, item.marks.claimed), marks);
        assert_eq!((item.cas, item.value), (77, &b"old"[..]));
        assert!(keystore.may_be_stale());
    }
    // A flush compares log indexes, so the cas token that a client has chosen does not matter.
    let flush = Operation::Flush(Flush { exptime: 0 });
    keystore.apply(10, &Command::write(5, None, flush));
    assert!(keystore.get(key).is_none());
    let verb = StoreVerb::Set;
    let store = Plain::Store(Store { verb, key, flags: 0, exptime: 0, value: key });
    let store = store.on(Terms { cas: Some(1), ..Terms::default() });
    keystore.apply(11, &Command::write(5, None, store));
    assert_eq!(keystore.get(key).unwrap().cas, 1);
}

#[test]
fn look_reports_idle_time_and_earlier_reads() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    let begin = 1_800_000_000_000;
    keystore.set_estimated_time(begin);
    set(&mut keystore, b"k", b"v");
    let mut look = |after_s: u64, reads| {
        keystore.set_estimated_time(begin + after_s * 1000);
        let found = keystore.lookup(b"k", reads).unwrap();
        (found.was_read, found.idle_s, found.ttl_s)
    };
    assert_eq!(look(3, false), (false, 3, None));
    assert_eq!(look(4, true), (false, 4, None));
    assert_eq!(look(9, true), (true, 5, None));
    set(&mut keystore, b"k", b"w");
    assert!(!keystore.lookup(b"k", true).unwrap().was_read, "another value");
}
