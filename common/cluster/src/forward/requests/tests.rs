use bytes::BytesMut;
use model::operation::strategies::operation;
use model::operation::{Store, StoreVerb};
use model::response::refusal::Refusal;
use model::transaction::{Builder, Shape};
use proptest::prelude::*;

use super::*;

fn encoded(requests: &[Request]) -> Bytes {
    let mut frame = BytesMut::new();
    encode_requests(requests, NEWEST, &mut frame);
    frame.freeze()
}

fn key() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 1..250).prop_map(Bytes::from)
}

fn request() -> impl Strategy<Value = Request> {
    let value = prop::collection::vec(any::<u8>(), 0..300).prop_map(Bytes::from);
    let confirm = prop::sample::select(vec![
        Confirm::Nothing,
        Confirm::Outcome,
        Confirm::Typed,
        Confirm::TooLarge,
        Confirm::Meta(Bytes::from_static(b" k O1")),
    ]);
    let form = prop::sample::select(vec![Form::Lines, Form::LinesWithCas, Form::Typed]);
    prop_oneof![
        4 => (operation(), confirm)
            .prop_map(|(operation, confirm)| Request::Write { operation, confirm }),
        4 => (prop::collection::vec(key(), 1..20), form)
            .prop_map(|(keys, form)| Request::Get { keys: keys.iter().collect(), form }),
        1 => (key(), value.clone(), 0..3).prop_map(|(key, flags, kind)| {
            memcached::meta_get(key, flags, kind == 1, kind == 2)
        }),
        1 => (value.clone(), value.clone(), any::<u32>(), value.clone(), 0..4).prop_map(
            |(prefix, after, count, flags, form)| {
                let form = match form {
                    0 => ListForm::Metadump,
                    1 => ListForm::Mgdump,
                    2 => ListForm::Cachedump,
                    _ => ListForm::Keys(flags),
                };
                Request::List(memcached::list(prefix, after, count, form))
            }
        ),
        1 => Just(Request::Version),
        1 => Just(Request::Quit),
        1 => value.prop_map(|what| Request::Stats { what }),
        1 => any::<bool>().prop_map(|noreply| Request::Verbosity { level: None, noreply }),
        1 => any::<bool>().prop_map(|elasticache| Request::Discover { elasticache }),
        1 => (prop::sample::select(memcached::ANSWERS), any::<bool>(), any::<bool>())
            .prop_map(|(reply, silent, close)| Request::Answered { reply, silent, close }),
    ]
}

#[test]
fn a_set_costs_23_bytes_besides_key_and_value() {
    let (key, value) = (Bytes::from_static(b"key"), Bytes::from_static(b"value"));
    let store = Store { verb: StoreVerb::Set, key, flags: 0, exptime: 0, value };
    let set = Request::Write { operation: Operation::Store(store), confirm: Confirm::Outcome };
    assert_eq!(encoded(&[set]).len(), 3 + 5 + 19 + 4);
}

#[test]
fn damaged_frames_are_refused() {
    let decode = |bytes: &'static [u8]| decode_requests(Bytes::from_static(bytes));
    assert_eq!(decode(b""), Err(DecodeError::Short(0)));
    assert_eq!(decode(b"\0\0\0\0"), Ok(vec![]));
    assert_eq!(decode(b"\0\0\0\0xy"), Err(DecodeError::Trailing(2)));
    assert_eq!(decode(b"\x02\0\0\0\x04"), Err(DecodeError::Short(1)));
    assert_eq!(decode(b"\x01\0\0\0\x7f"), Err(DecodeError::UnknownKind(0, 0x7f)));
    assert_eq!(decode(b"\xff\xff\xff\xff\x01\xff\xff\xff\xff\x01k"), Err(DecodeError::Short(0)));
    let get = |keys: &[u8]| {
        let frame = [&b"\x01\0\0\0\x01"[..], &(keys.len() as u32).to_le_bytes(), keys].concat();
        decode_requests(Bytes::from(frame))
    };
    let refused = |error| Err(DecodeError::Operation(0, error));
    assert_eq!(get(b""), refused(OperationError::Short), "no keys");
    assert_eq!(get(b"\x00"), refused(OperationError::KeyLength(0)));
    assert_eq!(get(b"\x01k\x02k"), refused(OperationError::Short));
    let longest = [&[251][..], &[b'k'; 251]].concat();
    assert_eq!(get(&longest), refused(OperationError::KeyLength(251)));
    assert!(get(b"\x03a b").is_ok(), "keys of the binary protocol");
    assert_eq!(decode(b"\x01\0\0\0\x03\x02\0\0\0\x07\x00"), refused(OperationError::KeyLength(0)));
}

#[test]
fn error_texts_become_static_again_and_unknown_ones_stay_errors() {
    for reply in ["CLIENT_ERROR bad data chunk", memcached::line_of(Refusal::TooLarge)] {
        let request = Request::Answered { reply, silent: false, close: false };
        assert_eq!(decode_requests(encoded(std::slice::from_ref(&request))), Ok(vec![request]));
    }
    let newer = Request::Answered { reply: "CLIENT_ERROR new", silent: true, close: true };
    assert_eq!(
        decode_requests(encoded(&[newer])),
        Ok(vec![Request::Answered { reply: "ERROR", silent: true, close: true }])
    );
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(100) })]

    #[test]
    fn batches_survive_the_way(requests in prop::collection::vec(request(), 0..20)) {
        let frame = encoded(&requests);
        prop_assert_eq!(decode_requests(frame.clone()), Ok(requests.clone()));
        if !requests.is_empty() {
            let cut = frame.slice(..frame.len() - 1);
            prop_assert!(decode_requests(cut).is_err());
        }
    }

    #[test]
    fn any_bytes_are_survived(
        count in 0..4_u8,
        bytes in prop::collection::vec(prop_oneof![any::<u8>(), 0..20_u8], 0..200),
    ) {
        let mut frame = vec![count, 0, 0, 0];
        frame.extend(bytes);
        let _ = decode_requests(Bytes::from(frame));
    }
}

#[test]
fn a_large_transaction_is_not_copied_and_keeps_its_needs() {
    for words in [&["get", "k"][..], &["set", "k", "v"], &["eval", "return 1", "0"], &["keys", "*"]]
    {
        let mut builder = Builder::default();
        (0..10_001).for_each(|_| builder.then(words));
        let large = Transaction::new(builder.body(Shape::Exec, 0), ReplyForm::Resp2, 9).unwrap();
        assert!(large.needs().long_work);
        let requests = [Request::Transaction(large), Request::Quit];
        let mut frame = Replies::default();
        share_requests(&requests, NEWEST, &mut frame);
        assert!(frame.own_bytes() < 1000);
        assert!(decode_requests(frame.into_text().freeze()).unwrap() == requests, "{words:?}");
    }
}

/// A batch with one transaction of so many `GET`s, for a receiver of this version.
fn forwarded(commands: usize, origin: u32, version: u32) -> Bytes {
    let mut builder = Builder::default();
    (0..commands).for_each(|_| builder.then(&["get", "k"]));
    let body = builder.body(Shape::Exec, 0);
    let mut transaction = Transaction::of_origin(origin, body, ReplyForm::Resp3, 9).unwrap();
    transaction.scope = Scope { prefix: "k".into(), is_read_only: true };
    let mut frame = Vec::new();
    encode_requests(&[Request::Transaction(transaction)], version, &mut frame);
    frame.into()
}

#[test]
fn a_transaction_has_the_bytes_of_its_receivers_format() {
    let rest = b"\x09\0\0\0\x01\0\0\0k\x0b\0\0\0\x01\0\0\0\x02\x03get\x01k";
    for (origin, version, head) in [
        (3, 3, &[22, 2, 0x01][..]),
        (3, 4, &[22, 2, 0x01]),
        (4, 4, &[22, 2, 0x81]),
        (5, 3, &[22, 2, 0x81]),
        (5, 4, &[22, 2, 0x81]),
        (3, 5, &[24, 3, 2, 0x01]),
        (5, 5, &[24, 5, 2, 0x01]),
    ] {
        let expected = Bytes::from([&[1, 0, 0, 0], head, rest].concat());
        assert_eq!(forwarded(1, origin, version), expected, "from {origin} to {version}");
    }
    assert_eq!(forwarded(10_001, 5, 4)[4..7], [22, 2, 0x8d]);
}

#[test]
fn an_origin_is_never_newer_than_a_node_on_its_way() {
    for (origin, version, expected) in
        [(3, 4, 3), (4, 4, 4), (5, 4, 4), (3, 5, 3), (4, 5, 4), (5, 5, 5), (255, 5, NEWEST)]
    {
        for commands in [1, 10_001] {
            let requests = decode_requests(forwarded(commands, origin, version)).unwrap();
            assert_eq!(requests[0].transaction().unwrap().origin(), expected);
        }
    }
}
