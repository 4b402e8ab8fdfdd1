//! Tests with deadlines spread over more expiry steps than can have sums.

use super::fields::run;
use super::*;

const START_MS: u64 = 1_700_000_000_000;

proptest! {
    #[test]
    fn limiting_summed_steps_does_not_change_the_state(
        most_steps in 1..6_usize,
        writes in prop::collection::vec((0..40_u8, 0..60_i64, 0..4000_u64, any::<bool>()), 0..120),
    ) {
        let [mut few, mut all] = [(); 2].map(|()| Keystore::new(KeystoreLimits::default()));
        few.limit_steps(most_steps);
        let mut clock_ms = START_MS;
        for (index, (key, exptime, passed_ms, sweeps)) in (1..).zip(writes) {
            clock_ms += passed_ms;
            let store = Store { verb: StoreVerb::Set, key: &[key][..], flags: 0, exptime, value: &b"v"[..] };
            let command = Command::write(clock_ms, None, Operation::Store(store));
            for keystore in [&mut few, &mut all] {
                keystore.apply(index, &command);
            }
            few.sweep(usize::from(sweeps));
            let state = |it: &Keystore| (it.len(), it.memory_bytes(), it.digest());
            prop_assert_eq!(state(&few), state(&all));
        }
    }
}

/// The flush stores the lock again at a moment when many steps have just ended.
#[test]
fn a_later_flush_with_a_lock_lets_the_items_of_other_databases_expire() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    // Give each item its own step, and create more steps than can have sums. The number of items is
    // odd, so that the frontier passes the lock together with the last of them.
    for second in 1..20_000 {
        run(&mut keystore, &format!("SELECT 5; SET {second} v EX {second}"));
    }
    let key = &b"a.lock"[..];
    let value = &b"web-1 (pid 7) #0123456789abcdef"[..];
    let lock = Store { verb: StoreVerb::Add, key, flags: 0, exptime: 20_002, value };
    for operation in [Operation::Store(lock), Operation::Flush(Flush { exptime: 20_001 })] {
        keystore.apply(keystore.applied() + 1, &Command::write(keystore.stamp(), None, operation));
    }
    assert_eq!(keystore.len(), 20_000);

    let stamp = Stamp { clock_ms: keystore.clock_ms() + 20_001_500, ..keystore.stamp() };
    keystore.apply(keystore.applied() + 1, &Command::new(stamp, None, Action::Clock));
    assert!(keystore.get(key).is_some());
    assert_eq!(keystore.len(), 1);
    assert_eq!(there_and_back(&keystore.freeze()).digest(), keystore.digest());
}
