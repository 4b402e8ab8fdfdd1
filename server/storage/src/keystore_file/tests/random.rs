//! Checks that a keystore that restarts from its checkpoint after every command stays equal to one
//! that never restarts.

use bytes::Bytes;
use model::item::{LOCK_SUFFIX, Stamp};
use model::operation::{DeletePrefix, Flush, strategies};
use proptest::prelude::*;

use super::*;

fn key() -> impl Strategy<Value = Bytes> {
    let lock = format!("a{LOCK_SUFFIX}").into_bytes();
    prop::sample::select(vec![b"a".to_vec(), b"ab".to_vec(), b"b".to_vec(), lock])
        .prop_map(Bytes::from)
}

/// Generates mostly writes to a few keys, with deadlines that pass during the test.
fn operation() -> impl Strategy<Value = Operation<Bytes>> {
    let store = |(key, exptime)| {
        let value = Bytes::from_static(b"7");
        Operation::Store(Store { verb: StoreVerb::Set, key, flags: 1, exptime, value })
    };
    prop_oneof![
        6 => (key(), 0..4_i64).prop_map(store),
        1 => (0..3_i64).prop_map(|exptime| Operation::Flush(Flush { exptime })),
        1 => key().prop_map(|prefix| Operation::DeletePrefix(DeletePrefix { prefix })),
        2 => strategies::operation(),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn restarts_change_nothing(
        steps in prop::collection::vec((operation(), 0..900_u64), 1..30),
        version in 1..=2_u32,
    ) {
        let [mut steady, mut restarted] = [(); 2].map(|()| Keystore::new(KeystoreLimits::default()));
        let mut now_ms = 1_700_000_000_000;
        for (index, (operation, pause_ms)) in (1..).zip(&steps) {
            now_ms += pause_ms;
            let stamp = Stamp { version, ..Stamp::from(now_ms) };
            let command = Command::write(stamp, None, operation.borrowed());
            prop_assert_eq!(restarted.apply(index, &command), steady.apply(index, &command));
            let (bytes, _) = write_to(Vec::new(), &restarted.freeze(), &meta(&restarted)).unwrap();
            restarted = read_bytes(&bytes).unwrap().0;
            steady.sweep(usize::MAX);
            // After a prefix delete, the digest is only known once the sweep has finished.
            steady.settle();
            prop_assert_eq!(restarted.digest(), steady.digest());
            prop_assert_eq!(contents(&restarted).0, contents(&steady).0);
        }
    }
}
