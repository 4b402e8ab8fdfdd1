//! Tests the parsing of `txn`.

use model::limits::{MAX_COMMANDS, MAX_PLAIN_TRANSACTION_BYTES};
use model::request::RequestKind;
use model::transaction::{Builder, ReplyEncoding, ReplyShape};

use super::*;
use crate::memcached::refusals::TOO_LARGE;
use crate::memcached::texts::{BAD_FORMAT, BAD_WRITE_ID};

fn txn(body: &[u8], token: &str) -> Vec<u8> {
    [format!("txn {}{token}\r\n", body.len()).as_bytes(), body, b"\r\n"].concat()
}

fn gets(count: usize) -> bytes::Bytes {
    let mut builder = Builder::default();
    (0..count).for_each(|_| builder.then(&["get", "k"]));
    builder.body(ReplyShape::Branch, 0)
}

#[test]
fn a_transaction_with_a_write_id_gets_an_entry_even_if_it_only_reads() {
    for (token, kind, sequence) in
        [("", RequestKind::Read, None), (" @f.7.1", RequestKind::Write, Some(7))]
    {
        let mut parser = Parser::new(MAX_VALUE_BYTES);
        let bytes = txn(&gets(2), token);
        let Parsed::Request(request) = parser.next(&mut bytes[..].into()) else { panic!() };
        let transaction = request.transaction().unwrap();
        assert_eq!((transaction.body(), transaction.form), (&gets(2), ReplyEncoding::Packed));
        assert_eq!(transaction.max_value_bytes, MAX_VALUE_BYTES);
        assert_eq!((request.kind(), parser.ids().map(|ids| ids.first_sequence)), (kind, sequence));
        assert_eq!(run(bytes.chunks(1)), [request]);
    }
}

#[test]
fn the_block_of_a_refused_transaction_is_skipped() {
    let too_long = vec![b'\n'; MAX_PLAIN_TRANSACTION_BYTES + 1];
    for (bytes, error) in [
        (txn(b"version", ""), BAD_FORMAT),
        (txn(&gets(1), " noreply"), BAD_FORMAT),
        (txn(&gets(1), " @0"), BAD_WRITE_ID),
        (txn(&gets(MAX_COMMANDS + 1), ""), TOO_LARGE),
        (txn(&too_long, ""), TOO_LARGE),
        (b"txn\r\n".to_vec(), BAD_FORMAT),
    ] {
        let requests = run([&bytes[..], b"version\r\n"]);
        assert_eq!(requests, [Request::answered(error, false), Request::Version]);
    }
}

#[test]
fn oversized_transaction_reserves_no_memory() {
    let most = MAX_PLAIN_TRANSACTION_BYTES;
    for (mut parser, most) in [(Parser::new(MAX_VALUE_BYTES), most), (Parser::before_login(), 1024)]
    {
        let mut input = BytesMut::from(&*format!("txn {}\r\n", most + 1));
        let refused = parser.next(&mut input);
        assert!(matches!(refused, Parsed::Request(Request::Answered { reply: TOO_LARGE, .. })));
        assert!(input.capacity() < 100);
    }
}
