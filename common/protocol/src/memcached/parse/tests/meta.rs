//! Tests the parsing of meta commands. `tests/processes/protocol.rs` compares the replies with
//! memcached's.

use bytes::{Bytes, BytesMut};
use model::operation::{
    Arithmetic, Delete, DeletePrefix, Delta, Initial, Operation, Plain, Refresh, Store, StoreVerb,
    Terms,
};
use model::request::{AckFormat, ListFormat, Request};

use super::{MAX_VALUE_BYTES, run, shown};
use crate::Parsed;
use crate::memcached::refusals::TOO_LARGE;
use crate::memcached::{Parser, list};

fn write(line: &str) -> (Operation<Bytes>, String) {
    let requests = run([line.as_bytes()]);
    assert_eq!(requests, run(line.as_bytes().chunks(1)), "{line}");
    match &requests[..] {
        [Request::Write { operation, confirm: AckFormat::Meta(flags) }] => {
            (operation.clone(), String::from_utf8(flags.to_vec()).unwrap())
        }
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn mg_is_a_write_only_with_modifying_flags() {
    assert_eq!(shown(b"mg k v t O1\r\n"), ["mg k v t O1"]);
    assert_eq!(shown(b"mg  a2V5 b  k\r\n"), ["mg key b  k"]);
    assert_eq!(shown(b"me k v\r\nme a2V5 b\r\nmn\r\n"), ["me k", "me key b", "! MN"]);
    let key = Bytes::from_static(b"k");
    let refresh = Refresh { recache: Some(30), ..Refresh::of(key.clone()) };
    assert_eq!(write("mg k v R30\r\n"), (Operation::Refresh(refresh), " v R30".to_owned()));
    for (line, vivify) in [("mg k N-1 T5 E9\r\n", 5), ("mg k T5 E9 N-1\r\n", -1)] {
        let vivify = Some(vivify);
        let exptime = Some(5);
        let cas = Some(9);
        let refresh = Refresh { vivify, exptime, cas, ..Refresh::of(key.clone()) };
        assert_eq!(write(line).0, Operation::Refresh(refresh), "{line}");
    }
}

/// If the value were not skipped, anyone who controls a key could inject commands through it.
#[test]
fn value_after_an_overlong_key_is_skipped() {
    let set = format!("ms {} 9\r\nflush_all\r\nmn\r\n", "k".repeat(251));
    assert_eq!(shown(set.as_bytes()), ["! CLIENT_ERROR bad command line format", "! MN"]);
}

#[test]
fn flags_become_the_terms_of_a_write() {
    let key = Bytes::from_static(b"k");
    let value = Bytes::from_static(b"hi");
    let set = |verb, flags, exptime| {
        Plain::Store(Store { verb, key: key.clone(), flags, exptime, value: value.clone() })
    };
    let terms = Terms::default();
    let count = |delta, initial| Plain::Arithmetic(Arithmetic { key: key.clone(), delta, initial });
    let delete = || Plain::Delete(Delete { key: key.clone() });
    for (line, plain, terms) in [
        ("ms k 2 F7 T9 k q", set(StoreVerb::Set, 7, 9), terms),
        ("ms aw== 2 b", set(StoreVerb::Set, 0, 0), terms),
        ("ms k 2 ME C5", set(StoreVerb::Add, 0, 0), terms),
        ("ms k 2 MR", set(StoreVerb::Replace, 0, 0), terms),
        ("ms k 2 MR C5", set(StoreVerb::Cas(5), 0, 0), terms),
        (
            "ms k 2 C5 I E6",
            set(StoreVerb::Cas(5), 0, 0),
            Terms { cas: Some(6), stale: true, ..terms },
        ),
        ("ms k 2 C0 I", set(StoreVerb::Cas(0), 0, 0), terms),
        (
            "ms k 2 MA C5 N8",
            set(StoreVerb::Append(1024), 0, 0),
            Terms { compare: Some(5), exptime: Some(8), ..terms },
        ),
        ("ms k 2 MP C0", set(StoreVerb::Prepend(1024), 0, 0), terms),
        ("md k T30 E5", delete(), terms),
        ("md k C0", delete(), Terms { compare: Some(0), ..terms }),
        ("md k I T30", delete(), Terms { stale: true, exptime: Some(30), ..terms }),
        ("md k x", delete(), Terms { empty: true, ..terms }),
        ("ma k", count(Delta::Incr(1), None), terms),
        (
            "ma k M- D7 N30 J13",
            count(Delta::Decr(7), Some(Initial { number: 13, exptime: 30 })),
            terms,
        ),
        (
            "ma k T30 C4",
            count(Delta::Incr(1), None),
            Terms { compare: Some(4), exptime: Some(30), ..terms },
        ),
    ] {
        let block = if line.starts_with("ms") { "\r\nhi\r\n" } else { "\r\n" };
        assert_eq!(write(&format!("{line}{block}")).0, plain.on(terms), "{line}");
    }
}

#[test]
fn mx_rejects_unsupported_flags() {
    let delete = Operation::DeletePrefix(DeletePrefix { prefix: Bytes::from_static(b"key") });
    assert_eq!(write("mx key\r\n"), (delete.clone(), String::new()));
    assert_eq!(write("mx a2V5 b k q O7\r\n"), (delete, " b k q O7".to_owned()));
    assert_eq!(shown(b"mx\r\nmx \r\n"), ["! ERROR", "! ERROR"]);
    for flag in ["T30", "I", "C5", "v", "Z"] {
        let line = format!("mx key {flag}\r\nversion\r\n");
        assert_eq!(shown(line.as_bytes()), ["! CLIENT_ERROR invalid flag", "version"], "{flag}");
    }
}

#[test]
fn ml_parses_paging_and_data_flags() {
    let list = |after: &'static str, count, form| {
        let after = Bytes::from_static(after.as_bytes());
        format!("{:?}", list::list(Bytes::from_static(b"key"), after, count, form))
    };
    let keys = |flags: &'static str| ListFormat::Keys(Bytes::from_static(flags.as_bytes()));
    for (line, expected) in [
        ("ml key", list("", u32::MAX, keys(""))),
        ("ml a2V5 b s t c f h l", list("", u32::MAX, keys(" b s t c f h l"))),
        ("ml key N20 Ca2V5MQ==", list("key1", 20, keys(" N20 Ca2V5MQ=="))),
        ("ml", "! ERROR".to_owned()),
        ("ml key N0", "! CLIENT_ERROR bad token in command line format".to_owned()),
        ("ml key C?", "! CLIENT_ERROR bad token in command line format".to_owned()),
        ("ml key s s", "! CLIENT_ERROR duplicate flag".to_owned()),
        ("ml key v", "! CLIENT_ERROR invalid flag".to_owned()),
        ("lru_crawler metadump 1", "! BADCLASS invalid class id".to_owned()),
        ("lru_crawler mgdump", "! ERROR".to_owned()),
    ] {
        let input = format!("{line}\r\nversion\r\n");
        assert_eq!(shown(input.as_bytes()), [&expected, "version"], "{line}");
    }
    let all = list::all(keys(" b"));
    assert_eq!(shown(b"ml * b\r\n"), [format!("{all:?}")]);
    for (line, form) in
        [("metadump all", ListFormat::Metadump), ("mgdump hash", ListFormat::Mgdump)]
    {
        let input = format!("lru_crawler {line}\r\n");
        assert_eq!(shown(input.as_bytes()), [format!("{:?}", list::all(form))]);
    }
}

#[test]
fn p_flag_carries_the_write_id() {
    for (line, sequence) in [
        ("mx k q P@5.2.1\r\n", Some(2)),
        ("flush_all 0 @5.2.1\r\n", Some(2)),
        ("md k q P@5.2.1\r\n", Some(2)),
        ("ms k 2 P@5.3.1!\r\nhi\r\n", Some(3)),
        ("mg k T5 P@5.4.1\r\n", Some(4)),
        ("mg k v P@5.5.1\r\n", None),
        ("ma k P5\r\n", None),
    ] {
        let mut parser = Parser::new(MAX_VALUE_BYTES);
        assert!(matches!(parser.next(&mut BytesMut::from(line)), Parsed::Request(_)));
        assert_eq!(parser.ids().map(|ids| ids.first_sequence), sequence, "{line}");
    }
    let refused = ["! CLIENT_ERROR bad write id", "version"];
    assert_eq!(shown(b"md k P@5\r\nversion\r\n"), refused);
    assert_eq!(shown(b"ms k 2 P@5\r\nhi\r\nversion\r\n"), refused);
}

#[test]
fn oversized_ms_deletes_the_old_value() {
    let value = "v".repeat(MAX_VALUE_BYTES + 1);
    let input = format!("ms k {} q\r\n{value}\r\nmn\r\n", value.len());
    assert_eq!(shown(input.as_bytes()), ["too large, k", "! MN"]);
    // A mode that might not have replaced the item does not delete it.
    let input = format!("ms k {} q ME\r\n{value}\r\nmn\r\n", value.len());
    assert_eq!(shown(input.as_bytes())[0], format!("! {TOO_LARGE}"));
}
