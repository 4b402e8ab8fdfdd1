//! The replies are compared with those of memcached 1.6.18, except for the cas tokens.

use bytes::{BufMut, BytesMut};
use model::operation::{ItemView, Marks, Outcome};

use super::*;
use crate::Replies;
use crate::memcached::{Parser, line_of};

const MAX_VALUE_BYTES: usize = 1000;

/// A frame with the opaque 7; `status` is 0 in requests.
fn frame(magic: u8, opcode: u8, status: u16, cas: u64, parts: [&[u8]; 3]) -> Vec<u8> {
    let [extras, key, value] = parts;
    let mut out = vec![magic, opcode];
    out.put_u16(key.len() as u16);
    out.put_u8(extras.len() as u8);
    out.put_u8(0);
    out.put_u16(status);
    out.put_u32((extras.len() + key.len() + value.len()) as u32);
    out.put_u32(7);
    out.put_u64(cas);
    parts.iter().for_each(|part| out.put_slice(part));
    out
}

fn answer(opcode: u8, status: u16, cas: u64, parts: [&[u8]; 3]) -> Vec<u8> {
    frame(0x81, opcode, status, cas, parts)
}

fn failed(opcode: u8, status: u16, text: &str) -> Vec<u8> {
    answer(opcode, status, 0, [b"", b"", text.as_bytes()])
}

fn ask(opcode: u8, parts: [&[u8]; 3]) -> Vec<u8> {
    frame(0x80, opcode, 0, 0, parts)
}

/// The requests in `input`, which arrives in pieces of `size` bytes.
fn parse(input: &[u8], size: usize) -> (Vec<Request>, Vec<Asked>, bool) {
    let mut parser = Parser::new(MAX_VALUE_BYTES);
    let (mut buffer, mut requests) = (BytesMut::new(), Vec::new());
    for piece in input.chunks(size) {
        buffer.extend_from_slice(piece);
        loop {
            match parser.next(&mut buffer) {
                Parsed::Incomplete => break,
                other @ (Parsed::Login(_) | Parsed::Shutdown { .. }) => panic!("{other:?}"),
                Parsed::Broken => return (requests, parser.take_asked().unwrap(), true),
                Parsed::Request(request) => requests.push(request),
            }
        }
    }
    (requests, parser.take_asked().unwrap_or_default(), false)
}

fn parse_one(input: &[u8]) -> (Request, Vec<Asked>) {
    let (mut requests, asked, _) = parse(input, input.len());
    assert_eq!((requests.len(), asked.len()), (1, 1));
    assert_eq!(parse(input, 1).0, requests, "byte by byte");
    (requests.remove(0), asked)
}

fn reply(opcode: u8, parts: [&[u8]; 3], answer: &[u8]) -> Vec<u8> {
    let (_, asked) = parse_one(&ask(opcode, parts));
    write_replies(&asked, &mut BytesMut::from(answer).into()).into_text().to_vec()
}

/// An item with the flags 5 and the token 9, up to its value.
fn head(value: &[u8]) -> BytesMut {
    let (key, marks) = (&b"k"[..], Marks::default());
    let mut head = BytesMut::new();
    put_item(
        &ItemView { key, flags: 5, cas: 9, deadline_ms: 0, marks, value, ..ItemView::default() },
        &mut head,
    );
    head
}

#[test]
fn a_value_comes_with_its_head_or_apart_from_it() {
    let (_, asked) = parse_one(&ask(0x00, [b"", b"k", b""]));
    let value = "v".repeat(100_000);
    // From a keystore here, and from another server.
    let mut apart = Replies::from(head(value.as_bytes()));
    apart.share(Bytes::from(value.clone()));
    let mut whole = Replies::default();
    whole.append(Bytes::from([&head(value.as_bytes()), value.as_bytes()].concat()));
    for replies in [&mut apart, &mut whole] {
        let framed = write_replies(&asked, replies);
        assert!(framed.text.len() < 100, "the value is not copied");
        let expected = frame(0x81, 0x00, 0, 9, [&5u32.to_be_bytes(), b"", value.as_bytes()]);
        assert_eq!(framed.into_text(), expected[..]);
    }
}

#[test]
fn frames_become_the_requests_of_their_texts() {
    let write = |operation| Request::Write { operation, confirm: Confirm::Typed };
    let (key, value) = (Bytes::from_static(b"a b\r\n"), Bytes::from_static(b"v"));
    let stored = [0, 0, 0, 5, 0, 0, 0, 9];
    let store = |verb, flags, exptime| {
        let (key, value) = (key.clone(), value.clone());
        write(Operation::Store(Store { verb, key, flags, exptime, value }))
    };
    for (opcode, verb) in [
        (0x01, StoreVerb::Set),
        (0x02, StoreVerb::Add),
        (0x03, StoreVerb::Replace),
        (0x11, StoreVerb::Set),
    ] {
        let (request, _) = parse_one(&ask(opcode, [&stored, &key, &value]));
        assert_eq!(request, store(verb, 5, 9));
        let (request, _) = parse_one(&frame(0x80, opcode, 0, 77, [&stored, &key, &value]));
        assert_eq!(request, store(StoreVerb::Cas(77), 5, 9));
    }
    for (opcode, verb) in [(0x0e, StoreVerb::Append(1000)), (0x1a, StoreVerb::Prepend(1000))] {
        assert_eq!(parse_one(&ask(opcode, [b"", &key, &value])).0, store(verb, 0, 0));
    }
    for opcode in [0x00, 0x09, 0x0c, 0x0d] {
        let get = Request::Get { keys: Keys::One(key.clone()), form: Form::Typed };
        assert_eq!(parse_one(&ask(opcode, [b"", &key, b""])).0, get);
    }
    let mut counting = [0; 20];
    (counting[7], counting[15], counting[19]) = (3, 41, 60);
    let count = |initial| {
        write(Operation::Arithmetic(Arithmetic {
            key: key.clone(),
            delta: Delta::Decr(3),
            initial,
        }))
    };
    let initial = Initial { number: 41, exptime: 60 };
    assert_eq!(parse_one(&ask(0x06, [&counting, &key, b""])).0, count(Some(initial)));
    counting[16..].fill(0xff);
    assert_eq!(parse_one(&ask(0x06, [&counting, &key, b""])).0, count(None));
    assert_eq!(
        parse_one(&ask(0x18, [&[0, 0, 0, 2], b"", b""])).0,
        write(Operation::Flush(Flush { exptime: 2 }))
    );
    assert_eq!(parse_one(&ask(0x07, [b"", b"", b""])).0, Request::Quit);
    let terms = Terms { compare: Some(9), ..Terms::default() };
    let delete = Plain::Delete(Delete { key: key.clone() }).on(terms);
    assert_eq!(parse_one(&frame(0x80, 0x04, 0, 9, [b"", &key, b""])).0, write(delete));
}

#[test]
fn what_makes_no_sense_is_refused_and_shifts_nothing() {
    let noop = ask(0x0a, [b"", b"", b""]);
    let refused = |reply, close| Request::Answered { reply, silent: false, close };
    let removed = || {
        let operation = Operation::Delete(Delete { key: Bytes::from_static(b"k") });
        Request::Write { operation, confirm: Confirm::TooLarge }
    };
    let long = [b'k'; MAX_KEY_BYTES + 1];
    let large = [b'v'; MAX_VALUE_BYTES + 1];
    let huge = [b'v'; 5 * MAX_VALUE_BYTES];
    for (input, expected) in [
        (ask(0x70, [b"", b"k", b"value"]), refused(ERROR, false)),
        (ask(0x00, [b"", b"", b""]), refused(BAD_FORMAT, true)),
        (ask(0x00, [b"", b"k", b"v"]), refused(BAD_FORMAT, true)),
        (ask(0x00, [b"", &long, b""]), refused(BAD_FORMAT, true)),
        (ask(0x01, [b"", b"k", b"v"]), refused(BAD_FORMAT, true)),
        (ask(0x0a, [b"", b"k", b""]), refused(BAD_FORMAT, true)),
        (ask(0x02, [&[0; 8], b"k", &large]), refused(TOO_LARGE, false)),
        (ask(0x01, [&[0; 8], b"k", &large]), removed()),
        (ask(0x11, [&[0; 8], b"k", &huge]), removed()),
    ] {
        for size in [1, 25, usize::MAX] {
            let (requests, asked, broken) = parse(&[&input[..], &noop].concat(), size);
            assert!(!broken && asked.len() == 2, "{expected:?}");
            assert_eq!(
                requests,
                [expected.clone(), Request::Verbosity { level: None, noreply: false }]
            );
        }
    }
    // The lengths contradict each other, so the next frame cannot be found.
    let mut lie = ask(0x00, [b"", b"k", b""]);
    lie[3] = 9;
    assert_eq!(parse_one(&lie).0, refused(ERROR, true));
    assert!(parse(&[&noop[..], b"get k\r\n"].concat(), 5).2, "text is no frame");
}

#[test]
fn outcomes_become_the_replies_of_their_frames() {
    let store: [&[u8]; 3] = [&[0; 8], b"k", b"v"];
    let join: [&[u8]; 3] = [b"", b"k", b"v"];
    let delete: [&[u8]; 3] = [b"", b"k", b""];
    let count: [&[u8]; 3] = [&[0; 20], b"k", b""];
    let number = 42_u64.to_be_bytes();
    for (opcode, parts, outcome, cas, expected) in [
        (0x01, store, Outcome::Stored, Some(17), answer(0x01, 0, 17, [b"", b"", b""])),
        (0x01, store, Outcome::Stored, None, answer(0x01, 0, 0, [b"", b"", b""])),
        (0x11, store, Outcome::Stored, Some(17), Vec::new()),
        (0x01, store, Outcome::Exists, None, failed(0x01, 2, "Data exists for key.")),
        (0x01, store, Outcome::NotFound, None, failed(0x01, 1, "Not found")),
        (0x02, store, Outcome::NotStored, None, failed(0x02, 2, "Data exists for key.")),
        (0x12, store, Outcome::NotStored, None, failed(0x12, 2, "Data exists for key.")),
        (0x03, store, Outcome::NotStored, None, failed(0x03, 1, "Not found")),
        (0x0e, join, Outcome::NotStored, None, failed(0x0e, 5, "Not stored.")),
        (0x04, delete, Outcome::Deleted, None, answer(0x04, 0, 0, [b"", b"", b""])),
        (0x05, count, Outcome::Number(42), Some(9), answer(0x05, 0, 9, [b"", b"", &number])),
        (
            0x05,
            count,
            Outcome::NonNumeric,
            None,
            failed(0x05, 6, "Non-numeric server-side value for incr or decr"),
        ),
    ] {
        let (_, asked) = parse_one(&ask(opcode, parts));
        let mut text = BytesMut::new();
        put_outcome(outcome, cas, &mut text);
        let frame = write_replies(&asked, &mut text.into()).into_text();
        assert_eq!(frame, expected[..], "{opcode:#x} {outcome:?}");
    }
}

#[test]
fn texts_become_the_replies_of_their_frames() {
    let store: [&[u8]; 3] = [&[0; 8], b"k", b"v"];
    for (opcode, text, expected) in [
        (0x01, "SERVER_ERROR object too large for cache\r\n", failed(0x01, 3, "Too large.")),
        (
            0x11,
            "SERVER_ERROR no leader, not executed\r\n",
            failed(0x11, 0x86, "no leader, not executed"),
        ),
        (
            0x01,
            "SERVER_ERROR timeout, outcome unknown\r\n",
            failed(0x01, 0x84, "timeout, outcome unknown"),
        ),
        // A temporary failure would be a miss to some clients.
        (0x00, "SERVER_ERROR busy, not executed\r\n", failed(0x00, 0x84, "busy, not executed")),
    ] {
        assert_eq!(reply(opcode, store, text.as_bytes()), expected, "{opcode:#x} {text}");
    }
    assert_eq!(
        reply(0x0b, [b"", b"", b""], b"VERSION 1.6.18\r\n"),
        answer(0x0b, 0, 0, [b"", b"", b"1.6.18"])
    );
    assert_eq!(reply(0x17, [b"", b"", b""], b""), b"");
    assert_eq!(reply(0x07, [b"", b"", b""], b""), answer(0x07, 0, 0, [b"", b"", b""]));
    let stats = [
        answer(0x10, 0, 0, [b"", b"pid", b"5"]),
        answer(0x10, 0, 0, [b"", b"version", b"1 2"]),
        answer(0x10, 0, 0, [b"", b"", b""]),
    ];
    assert_eq!(
        reply(0x10, [b"", b"", b""], b"STAT pid 5\r\nSTAT version 1 2\r\nEND\r\n"),
        stats.concat()
    );
}

#[test]
fn items_are_framed_whatever_they_hold() {
    let (key, value) = (b"a 1 2\r\n", b"v\r\nEND\r\n");
    let hit = [&head(value)[..], value].concat();
    let mut miss = BytesMut::new();
    put_outcome(Outcome::NotFound, None, &mut miss);
    let get = |opcode, answer: &[u8]| reply(opcode, [b"", key, b""], answer);
    let flags = [0, 0, 0, 5];
    for opcode in [0x00, 0x09] {
        assert_eq!(get(opcode, &hit), answer(opcode, 0, 9, [&flags, b"", value]));
    }
    for opcode in [0x0c, 0x0d] {
        assert_eq!(get(opcode, &hit), answer(opcode, 0, 9, [&flags, key, value]));
    }
    assert_eq!(get(0x00, &miss), answer(0x00, 1, 0, [b"", b"", b"Not found"]));
    assert_eq!(get(0x0c, &miss), answer(0x0c, 1, 0, [b"", key, b""]));
    assert_eq!(get(0x09, &miss), b"");
    let error = format!("{}\r\n", line_of(model::response::refusal::Refusal::ReplyTooLarge));
    assert_eq!(get(0x0d, error.as_bytes())[6..8], [0, 0x84], "errors are never kept quiet");
    // The answer to a touch has flags and token; that to a `gat` also has the value.
    let touch = |opcode| reply(opcode, [&[0; 4], key, b""], &hit);
    assert_eq!(touch(0x1c), answer(0x1c, 0, 9, [&flags, b"", b""]));
    assert_eq!(touch(0x1d), answer(0x1d, 0, 9, [&flags, b"", value]));
}
