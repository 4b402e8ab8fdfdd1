use bytes::BytesMut;
use proptest::prelude::*;

use super::strategies::operation;
use super::*;
use crate::item::Marks;

const NOW: u64 = 1_800_000_000_000;

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(200) })]

    #[test]
    fn operations_round_trip(operation in operation()) {
        let mut bytes = BytesMut::new();
        operation.encode(&mut bytes);
        prop_assert_eq!(bytes.len(), operation.encoded_bytes());
        let bytes = bytes.freeze();
        let shared = Operation::decode(bytes.clone());
        prop_assert_eq!(shared.as_ref(), Ok(&operation));
        let borrowed = Operation::decode(&bytes[..]);
        prop_assert_eq!(borrowed, Ok(operation.borrowed()));
        let has_rest = matches!(
            operation,
            Operation::Store(_)
                | Operation::Touch(_)
                | Operation::Meta(Meta { write: Plain::Store(_), .. })
        );
        if !has_rest {
            // Storage commands and touches are excluded, because their value or keys extend to the
            // end of the input.
            prop_assert!(Operation::decode(&bytes[..bytes.len() - 1]).is_err());
            let longer = [&bytes[..], b"x"].concat();
            prop_assert_eq!(Operation::decode(&longer[..]), Err(OperationError::Long(1)));
        }
    }

    #[test]
    fn decode_never_panics(bytes in prop::collection::vec(prop_oneof![any::<u8>(), 0..20_u8], 0..60)) {
        let _ = Operation::decode(&bytes[..]);
    }
}

#[test]
fn decode_rejects_malformed_operations() {
    let decode = |bytes: &'static [u8]| Operation::decode(bytes).unwrap_err();
    assert_eq!(decode(b""), OperationError::Short);
    assert_eq!(decode(b"\xff"), OperationError::Unknown(0xff));
    assert_eq!(decode(b"\x07\x00"), OperationError::KeyLength(0));
    assert_eq!(decode(b"\x07\xff"), OperationError::KeyLength(255));
    assert_eq!(decode(b"\x07\x02k"), OperationError::Short);
    assert_eq!(decode(b"\x10\0\0\0\0\0\0\0\0"), OperationError::NoSession);
}

fn item(value: &'static str) -> ItemView<'static> {
    let marks = Marks { stale: true, claimed: false };
    ItemView {
        key: b"k",
        flags: 7,
        cas: 42,
        deadline_ms: 99,
        marks,
        value: value.as_bytes(),
        ..ItemView::default()
    }
}

fn store(verb: StoreVerb, old: Option<ItemView<'_>>) -> (Change<'static>, Outcome) {
    Store { verb, key: &b"k"[..], flags: 1, exptime: 5, value: &b"new"[..] }.apply(old, NOW.into())
}

#[test]
fn storage_commands_check_their_conditions() {
    let old = Some(item("old"));
    let deadline_ms = NOW + 5000;
    let value = NewValue::Whole(b"new");
    let marks = Marks::default();
    let cas = None;
    let stored = (Change::Put { flags: 1, deadline_ms, marks, cas, value }, Outcome::Stored);
    for (verb, absent, present) in [
        (StoreVerb::Set, stored, stored),
        (StoreVerb::Add, stored, (Change::Keep, Outcome::NotStored)),
        (StoreVerb::Replace, (Change::Keep, Outcome::NotStored), stored),
        (StoreVerb::Cas(42), (Change::Keep, Outcome::NotFound), stored),
        (StoreVerb::Cas(41), (Change::Keep, Outcome::NotFound), (Change::Keep, Outcome::Exists)),
    ] {
        assert_eq!(store(verb, None), absent, "{verb:?} without an item");
        assert_eq!(store(verb, old), present, "{verb:?} with one");
    }
}

#[test]
fn append_and_prepend_keep_flags_and_expiry() {
    for (verb, value) in [
        (StoreVerb::Append(100), NewValue::Appended(b"new")),
        (StoreVerb::Prepend(100), NewValue::Prepended(b"new")),
    ] {
        assert_eq!(store(verb, None), (Change::Keep, Outcome::NotStored));
        let marks = Marks::default();
        let cas = None;
        let put = Change::Put { flags: 7, deadline_ms: 99, marks, cas, value };
        assert_eq!(store(verb, Some(item("old"))), (put, Outcome::Stored));
        let longest = [b'x'; 97];
        let longest = ItemView { value: &longest, ..item("") };
        assert_eq!(store(verb, Some(longest)).1, Outcome::Stored);
        let too_long = [b'x'; 98];
        let too_long = ItemView { value: &too_long, ..item("") };
        assert_eq!(store(verb, Some(too_long)), (Change::Keep, Outcome::NotStored));
    }
}

#[test]
fn incr_wraps_and_decr_stops_at_0() {
    let by = |delta| Arithmetic { key: &b"k"[..], delta, initial: None };
    let count = |value, delta| by(delta).apply(Some(item(value)), 0.into()).1;
    assert_eq!(count("18446744073709551615", Delta::Incr(2)), Outcome::Number(1));
    assert_eq!(count("5", Delta::Decr(6)), Outcome::Number(0));
    assert_eq!(count("007", Delta::Incr(1)), Outcome::Number(8));
    // memcached 1.6.18 reads all of these as 1.
    for value in [" 1", "1 ", "\t+1\r", "1 x", "1\0", "00000000000000000000000001"] {
        assert_eq!(count(value, Delta::Incr(1)), Outcome::Number(2), "{value:?}");
    }
    for value in ["", " ", "-1", "+", "- 1", "1x", "0x1", "18446744073709551616"] {
        assert_eq!(count(value, Delta::Incr(1)), Outcome::NonNumeric, "{value:?}");
    }
    let incr = by(Delta::Incr(1));
    assert_eq!(incr.apply(None, 0.into()), (Change::Keep, Outcome::NotFound));
    let incr = Arithmetic { initial: Some(Initial { number: 7, exptime: 2 }), ..incr };
    let marks = Marks::default();
    let cas = None;
    let value = NewValue::Number(7);
    let made = Change::Put { flags: 0, deadline_ms: 2500, marks, cas, value };
    assert_eq!(incr.apply(None, 500.into()), (made, Outcome::Number(7)));
    assert_eq!(incr.apply(Some(item("5")), 500.into()).1, Outcome::Number(6));
}

#[test]
fn delete_removes_only_existing_items() {
    let delete = Delete { key: &b"k"[..] };
    assert_eq!(delete.apply(Some(item("old"))), (Change::Remove, Outcome::Deleted));
    assert_eq!(delete.apply(None), (Change::Keep, Outcome::NotFound));
}

/// Applies an operation, and returns a text summary of the resulting change along with the outcome.
fn left(operation: Operation<&[u8]>, old: Option<ItemView<'_>>) -> (String, Outcome) {
    let (change, outcome) = operation.apply(old, NOW);
    let seconds = |deadline_ms: u64| deadline_ms.saturating_sub(NOW) / 1000;
    let marked = |marks: Marks| {
        [if marks.stale { "stale" } else { "good" }, if marks.claimed { " claimed" } else { "" }]
            .concat()
    };
    let left = match change {
        Change::Keep => "keep".to_owned(),
        Change::Remove => "remove".to_owned(),
        Change::Mark { deadline_ms, marks } => {
            format!("{} {}", seconds(deadline_ms), marked(marks))
        }
        Change::Put { flags, deadline_ms, marks, cas, value } => {
            format!("{flags} {} {} {cas:?} {value:?}", seconds(deadline_ms), marked(marks))
        }
    };
    (left, outcome)
}

#[test]
fn refresh_lets_only_one_client_win() {
    let item = |deadline_s: u64, stale, claimed| {
        let deadline_ms = NOW + deadline_s * 1000;
        let marks = Marks { stale, claimed };
        Some(ItemView { deadline_ms, marks, ..item("old") })
    };
    let refresh = Refresh::of(&b"k"[..]);
    let ask = |refresh, old| left(Operation::Refresh(refresh), old);
    let recache = Refresh { recache: Some(30), ..refresh };
    for (refresh, old, expected) in [
        (refresh, None, ("keep", Outcome::NotFound)),
        (refresh, item(9, false, false), ("keep", Outcome::Found)),
        (refresh, item(9, true, false), ("9 stale claimed", Outcome::Won)),
        (refresh, item(9, true, true), ("keep", Outcome::Found)),
        (recache, item(9, false, false), ("9 good claimed", Outcome::Won)),
        (recache, item(9, false, true), ("keep", Outcome::Found)),
        (recache, item(60, false, false), ("keep", Outcome::Found)),
        (
            Refresh { exptime: Some(5), ..refresh },
            item(9, false, true),
            ("5 good claimed", Outcome::Found),
        ),
    ] {
        let (left, outcome) = ask(refresh, old);
        assert_eq!((left.as_str(), outcome), expected, "{refresh:?} {old:?}");
    }
    let vivify = Refresh { vivify: Some(30), cas: Some(7), ..refresh };
    let made = "0 30 good claimed Some(7) Whole([])".to_owned();
    assert_eq!(ask(vivify, None), (made, Outcome::Won));
}

#[test]
fn meta_writes_honor_their_terms() {
    let key = &b"k"[..];
    let value = &b"new"[..];
    let store = |verb| Plain::Store(Store { verb, key, flags: 1, exptime: 5, value });
    let delete = Plain::Delete(Delete { key });
    let count = Plain::Arithmetic(Arithmetic { key, delta: Delta::Incr(1), initial: None });
    let terms = Terms::default();
    let compare = |token| Terms { compare: Some(token), ..terms };
    let stale = Terms { stale: true, ..terms };
    let in_30_s = Terms { exptime: Some(30), ..terms };
    let put = |text: &str| text.to_owned();
    for (write, terms, old, expected) in [
        (delete, compare(42), true, (put("remove"), Outcome::Deleted)),
        (delete, compare(41), true, (put("keep"), Outcome::Exists)),
        (delete, compare(41), false, (put("keep"), Outcome::NotFound)),
        (delete, stale, true, (put("7 0 stale None Appended([])"), Outcome::Deleted)),
        (delete, stale, false, (put("keep"), Outcome::NotFound)),
        (
            delete,
            Terms { stale: true, ..in_30_s },
            true,
            (put("7 30 stale None Appended([])"), Outcome::Deleted),
        ),
        (
            delete,
            Terms { empty: true, ..terms },
            true,
            (put("0 0 good None Whole([])"), Outcome::Deleted),
        ),
        (store(StoreVerb::APPEND), compare(41), true, (put("keep"), Outcome::Exists)),
        (
            store(StoreVerb::APPEND),
            in_30_s,
            false,
            (put("1 30 good None Whole([110, 101, 119])"), Outcome::Stored),
        ),
        (
            store(StoreVerb::Cas(41)),
            stale,
            true,
            (put("1 0 stale None Whole([110, 101, 119])"), Outcome::Stored),
        ),
        (store(StoreVerb::Cas(43)), stale, true, (put("keep"), Outcome::Exists)),
        (
            store(StoreVerb::Set),
            Terms { cas: Some(9), ..terms },
            true,
            (put("1 5 good Some(9) Whole([110, 101, 119])"), Outcome::Stored),
        ),
        (count, in_30_s, true, (put("7 30 stale None Number(2)"), Outcome::Number(2))),
    ] {
        let old = old.then(|| item("1"));
        assert_eq!(left(write.on(terms), old), expected, "{write:?} {terms:?}");
    }
}
