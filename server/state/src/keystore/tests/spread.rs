//! Deadlines in more steps than have sums.

use super::*;

const START_MS: u64 = 1_700_000_000_000;

proptest! {
    #[test]
    fn few_steps_give_the_same_state_as_all(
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
