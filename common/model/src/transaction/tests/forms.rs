//! Tests that the binary encodings round-trip, and that no input makes a decoder panic.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::item::ItemType;
use crate::limits::DEFAULT_MAX_VALUE_BYTES;
use crate::transaction::OwnedFlushes;
use crate::transaction::*;

fn transaction(body: Bytes) -> Result<Transaction, TransactionError> {
    Transaction::new(body, ReplyEncoding::Packed, DEFAULT_MAX_VALUE_BYTES)
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop_oneof![0..6_u8, any::<u8>()], 0..40)
}

fn reply() -> impl Strategy<Value = Reply> {
    let with_bytes = [Reply::Status, Reply::Error, Reply::Bulk, Reply::Double, Reply::Text];
    let leaf = prop_oneof![
        prop::sample::select(vec![Reply::OK, Reply::Nil, Reply::NilArray]),
        any::<bool>().prop_map(Reply::Boolean),
        any::<i64>().prop_map(Reply::Integer),
        (0..5_usize, bytes()).prop_map(move |(kind, bytes)| with_bytes[kind](bytes.into())),
    ];
    leaf.prop_recursive(3, 20, 4, |part| {
        prop_oneof![
            prop::collection::vec(part.clone(), 0..4).prop_map(Reply::Array),
            prop::collection::vec(part.clone(), 0..4).prop_map(Reply::Set),
            prop::collection::vec((part.clone(), part), 0..4).prop_map(Reply::Map),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(35), ..ProptestConfig::default() })]

    #[test]
    fn replies_round_trip(reply in reply()) {
        let mut encoded = Vec::new();
        reply.encode(&mut encoded);
        prop_assert!(encoded.len() <= reply.bytes());
        prop_assert_eq!(Reply::decode(&encoded[..encoded.len() - 1]), None);
        prop_assert_eq!(Reply::decode(&encoded), Some(reply));
    }

    #[test]
    fn effects_round_trip(
        (key, middle, guard) in (bytes(), bytes(), any::<Option<u64>>()),
        (deadline_ms, flags, token, front, back) in (any::<u64>(), any::<u32>(), 1_u32.., 0_usize.., 0_usize..),
    ) {
        let item_type = ItemType::Hash;
        let middle = &middle[..];
        let put = Put { deadline_ms, item_type, flags, token, front, back, middle, further: crate::transaction::Hunks::NONE };
        let edits = [Edit::Remove, Edit::Deadline(deadline_ms), Edit::Put(put)];
        let all = edits.map(|edit| Effect { db: 255, key: &key, edit });
        let mut changes = Vec::new();
        let mut encoded = Vec::new();
        all.iter().for_each(|effect| effect.encode(&mut changes));
        let flushes = OwnedFlushes::from_iter([1, 16]);
        let effects = Effects { guard, flushes: flushes.view(), reply: &key, changes: &changes };
        effects.encode(&mut encoded);
        prop_assert!(encoded.len() <= effects.encoded_bytes());
        prop_assert_eq!(Effects::decode(&encoded), Some(effects));
        prop_assert!(effects.iter().eq(all) && effects.flushed().eq([1, 16]));
    }

    #[test]
    fn bodies_round_trip(key in bytes(), since: u64, words in prop::collection::vec(bytes(), 1..4)) {
        let unchanged = Predicate::Unchanged { since, existed: since % 2 == 0 };
        let tests = [Predicate::Exists, Predicate::Missing, Predicate::Token(since), Predicate::Value(&key), unchanged];
        let conditions = tests.map(|test| Condition { db: 15, key: &key, test });
        let mut builder = Builder::default();
        conditions.into_iter().for_each(|condition| builder.when(condition));
        builder.then(&words);
        builder.otherwise(&["get", "k"]);
        let read = transaction(builder.body(ReplyShape::Branch, 3)).unwrap();
        let Parts { shape, db, mut then, otherwise, .. } = read.parts();
        prop_assert!(read.parts().conditions().eq(conditions));
        prop_assert!(then.next().unwrap().eq(&words));
        prop_assert_eq!((shape, db, then.count(), otherwise.count()), (ReplyShape::Branch, 3, 0, 1));
    }

    #[test]
    fn decoders_never_panic(bytes in bytes()) {
        let _ = (Reply::decode(&bytes), Effects::decode(&bytes).map(|it| it.iter().count()));
        let _ = transaction(bytes.into()).map(|it| (it.keys().count(), it.check(&Scope { prefix: "k".into(), ..Scope::default() })));
    }
}

#[test]
fn a_transaction_over_a_limit_is_refused() {
    let many = |commands, words: &[&[u8]]| {
        let mut builder = Builder::default();
        (0..commands).for_each(|_| builder.then(words));
        transaction(builder.body(ReplyShape::Exec, 0)).is_ok()
    };
    assert!(many(MAX_COMMANDS, &[b"ping"]) && !many(MAX_COMMANDS + 1, &[b"ping"]));
    assert!(
        many(MAX_TRANSACTION_ARGS / 20, &[&b"del"[..]; 20])
            && !many(MAX_TRANSACTION_ARGS / 20, &[&b"del"[..]; 21])
    );
    let set: [&[u8]; 3] = [b"set", b"k", &vec![0; DEFAULT_MAX_VALUE_BYTES]];
    assert!(many(64, &set) && !many(65, &set));
}

#[test]
fn a_reply_that_is_nested_too_deeply_is_refused() {
    let nested = |depth| [[11, 1].repeat(depth), vec![1]].concat();
    assert!(Reply::decode(&nested(crate::limits::MAX_REPLY_DEPTH + 3)).is_some());
    assert_eq!(Reply::decode(&nested(100_000)), None);
}
