//! Tests what happens to a history of values when a cluster that has had no watch is upgraded.

use model::version::KEY_HISTORY;

use super::databases::NOW;
use super::*;

fn set(keystore: &mut Keystore, version: u32) {
    let store =
        Store { verb: StoreVerb::Set, key: &b"k"[..], flags: 0, exptime: 0, value: &[7; 1000] };
    let command = Command::write(Stamp { version, ..NOW }, None, Operation::Store(store));
    keystore.apply(keystore.applied() + 1, &command);
}

fn started(mut keystore: Keystore, records_watches_since: u32) -> Keystore {
    keystore.set_history_policy(HistoryPolicy { has_explicit_size: false, records_watches_since });
    keystore.set_default_history_limit(64 * 1024);
    keystore
}

fn upgraded(records_watches_since: u32) -> Keystore {
    let mut keystore = started(Keystore::new(KeystoreLimits::default()), records_watches_since);
    set(&mut keystore, KEY_HISTORY - 1);
    assert!(keystore.history().has_values());
    set(&mut keystore, KEY_HISTORY);
    keystore
}

#[test]
fn upgrade_drops_values_that_are_known_to_be_unwatched() {
    let keystore = upgraded(crate::semantics::records_watches_since(true));
    assert!(!keystore.history().has_values() && keystore.history().bytes() < 100);
}

#[test]
fn inherited_history_keeps_values_until_its_events_are_displaced() {
    let mut keystore = started(there_and_back(&upgraded(KEY_HISTORY).freeze()), KEY_HISTORY);
    assert_eq!(keystore.history().oldest(), EventId::default());
    for written in 0..80 {
        assert!(keystore.history().has_values() || written > 55, "{written}");
        set(&mut keystore, KEY_HISTORY);
    }
    assert!(!keystore.history().has_values() && keystore.history().bytes() < 2000);
    assert_eq!(there_and_back(&keystore.freeze()).history().bytes(), 0);
}
