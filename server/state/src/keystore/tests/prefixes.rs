//! Tests of prefix deletes whose items have not been swept yet.

use model::operation::{DeletePrefix, Flush};

use super::{Operation, set};
use crate::command::Command;
use crate::keystore::{Keystore, KeystoreLimits};

pub(super) fn delete_prefix(keystore: &mut Keystore, prefix: &[u8]) {
    let operation = Operation::DeletePrefix(DeletePrefix { prefix });
    keystore.apply(keystore.applied() + 1, &Command::write(5, None, operation));
}

pub(super) fn flush(keystore: &mut Keystore) {
    let operation = Operation::Flush(Flush { exptime: 0 });
    keystore.apply(keystore.applied() + 1, &Command::write(5, None, operation));
}

#[test]
fn tombstones_are_bounded_however_fast_they_come() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    // Store enough items that nearly every subtable is occupied.
    for number in 0..100_000u32 {
        set(&mut keystore, format!("kept/{number}").as_bytes(), b"x");
    }
    let mut most = 0;
    for number in 0..70_000u32 {
        let key = number.to_be_bytes();
        set(&mut keystore, &key, b"x");
        delete_prefix(&mut keystore, &key);
        assert!(keystore.get(&key).is_none());
        most = most.max(keystore.data.keyspace.tombstones.len());
    }
    assert!((30_000..=65_536).contains(&most), "{most}");
    assert!(keystore.len() < 170_000, "{} are still there", keystore.len());
    keystore.sweep(usize::MAX);
    assert_eq!((keystore.len(), keystore.needs_sweep()), (100_000, false));
}

#[test]
fn prefix_delete_is_atomic_while_it_is_swept() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    let key =
        |number: u32| format!("{}/{number}", if number.is_multiple_of(3) { "old" } else { "kept" });
    for number in 0..30_000 {
        set(&mut keystore, key(number).as_bytes(), b"x");
    }
    delete_prefix(&mut keystore, b"old/");
    set(&mut keystore, b"old/3", b"new");
    let mut steps = 0;
    while !keystore.is_settled() {
        let seen = (0..30_000).filter(|number| keystore.get(key(*number).as_bytes()).is_some());
        assert_eq!(seen.count(), 20_001);
        keystore.sweep(5_000);
        steps += 1;
    }
    assert!(steps > 5, "{steps}");
    assert_eq!(keystore.len(), 20_001);
}

#[test]
fn digest_is_independent_of_sweep_progress() {
    let limits = KeystoreLimits::default();
    let mut replicas = [0, 700, usize::MAX].map(|slots| (slots, Keystore::seeded(limits, 7)));
    let mut digests: Vec<Vec<(u64, u64)>> = vec![Vec::new(); 3];
    for step in 0..3000_u32 {
        let key = format!("{}/{}", step % 7, step * 7919 % 400);
        for ((slots, keystore), digests) in replicas.iter_mut().zip(&mut digests) {
            match step % 100 {
                13 => delete_prefix(keystore, &key.as_bytes()[..2]),
                // Only one digest can be pending at a time. A replica that has not swept completes
                // it at the end.
                50 if step == 2950 => keystore.begin_digest(),
                77 if step == 1377 => flush(keystore),
                _ => {
                    set(keystore, key.as_bytes(), key.as_bytes());
                }
            }
            keystore.sweep(*slots);
            digests.extend(keystore.take_digest());
        }
    }
    for ((_, keystore), digests) in replicas.iter_mut().zip(&mut digests) {
        keystore.sweep(usize::MAX);
        digests.extend(keystore.take_digest());
    }
    assert_eq!(digests[0].len(), 1);
    assert_eq!(digests[0], digests[1]);
    assert_eq!(digests[0], digests[2]);
}
