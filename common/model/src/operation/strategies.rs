//! Strategies that generate random operations for property tests in this and other crates.

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

use super::*;
use crate::limits::MAX_KEY_BYTES;

fn key() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 1..=MAX_KEY_BYTES).prop_map(Bytes::from)
}

/// Returns a strategy that generates any valid operation.
pub fn operation() -> impl Strategy<Value = Operation<Bytes>> {
    let value = prop::collection::vec(any::<u8>(), 0..300).prop_map(Bytes::from);
    let verb = prop_oneof![
        Just(StoreVerb::Set),
        Just(StoreVerb::Add),
        Just(StoreVerb::Replace),
        any::<u32>().prop_map(StoreVerb::Append),
        any::<u32>().prop_map(StoreVerb::Prepend),
        any::<u64>().prop_map(StoreVerb::Cas),
    ];
    let store = (verb, key(), any::<u32>(), any::<i64>(), value)
        .prop_map(|(verb, key, flags, exptime, value)| Store { verb, key, flags, exptime, value });
    let delta = prop_oneof![any::<u64>().prop_map(Delta::Incr), any::<u64>().prop_map(Delta::Decr)];
    let initial = (any::<u64>(), any::<i64>());
    let initial =
        prop::option::of(initial.prop_map(|(number, exptime)| Initial { number, exptime }));
    let fetch = prop_oneof![Just(Fetch::Outcome), Just(Fetch::Items), Just(Fetch::ItemsWithCas)];
    let plain = prop_oneof![
        4 => store.prop_map(Plain::Store),
        1 => key().prop_map(|key| Plain::Delete(Delete { key })),
        1 => (delta, key(), initial).prop_map(|(delta, key, initial)| {
            Plain::Arithmetic(Arithmetic { key, delta, initial })
        }),
    ];
    let option = || prop::option::of(any::<u64>());
    let time = || prop::option::of(any::<i64>());
    let terms = (option(), option(), time(), any::<bool>(), any::<bool>()).prop_map(
        |(compare, cas, exptime, stale, empty)| Terms { compare, cas, exptime, stale, empty },
    );
    let terms = prop_oneof![2 => Just(Terms::default()), 1 => terms];
    prop_oneof![
        6 => (plain, terms).prop_map(|(plain, terms)| plain.on(terms)),
        1 => (key(), time(), time(), time(), option()).prop_map(
            |(key, exptime, vivify, recache, cas)| {
                Operation::Refresh(Refresh { key, exptime, vivify, recache, cas })
            }
        ),
        1 => (fetch, any::<i64>(), prop::collection::vec(key(), 1..5)).prop_map(
            |(fetch, exptime, keys)| {
                let mut bytes = BytesMut::new();
                keys.iter().for_each(|key| pack_key(key, &mut bytes));
                Operation::Touch(Touch { fetch, exptime, keys: bytes.freeze() })
            }
        ),
        1 => any::<i64>().prop_map(|exptime| Operation::Flush(Flush { exptime })),
        1 => key().prop_map(|prefix| Operation::DeletePrefix(DeletePrefix { prefix })),
        1 => (1..=u64::MAX).prop_map(|session| Operation::OpenSession(OpenSession { session })),
    ]
}
